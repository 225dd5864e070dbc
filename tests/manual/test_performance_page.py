"""The commands of the performance page can be started, and benches/page.py writes their figures into its tables."""

import re
import runpy
import shlex
import shutil
import subprocess
import sys

import pytest
from support import ROOT, run_python

page = runpy.run_path(str(ROOT / "benches/page.py"))
TEXT = page["PAGE"].read_text()
COMMANDS = re.findall(r"^    (\S.*?)(?: +#.*)?$", TEXT, re.MULTILINE)
# Ends a script once it has accepted its arguments.
PARSE = """
import argparse, os, runpy, sys
parse = argparse.ArgumentParser.parse_args
argparse.ArgumentParser.parse_args = lambda parser: (parse(parser), print("accepted"), sys.exit())
del sys.argv[0]
sys.path[0] = os.path.dirname(sys.argv[0])
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: re.findall(r"(\w+)\.py|$", command)[0])
def test_a_command_starts_and_accepts_its_arguments(command):
    python, script, *arguments = shlex.split(command)
    assert python == "build/venv/bin/python"
    assert command in page["commands_of"](TEXT) or script == "benches/page.py"
    code, out, err = run_python(PARSE, ROOT / script, *arguments)
    assert (code, out) == (0, "accepted\n"), err


def test_its_make_targets_exist():
    named = {target for words in re.findall(r"`make ([a-z -]+)`", TEXT) for target in words.split()}
    assert named and named <= set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))


def test_each_figure_has_one_row_without_a_benchmarks_label():
    rows = [(top[0], cells[0]) for _, top, cells in page["rows_of"](TEXT.split("\n"))]
    assert rows and len(rows) == len(set(rows))
    assert [name for _, name in rows if re.search(r"target|ratio\b|\w-\w+-\w", name)] == []


def test_a_failed_command_spoils_only_its_rows_and_the_claim_of_one_run(tmp_path):
    benches, copy = tmp_path / "benches", tmp_path / page["PAGE"].relative_to(ROOT)
    benches.mkdir()
    copy.parent.mkdir(parents=True)
    script, table = shutil.copy(ROOT / "benches/page.py", benches), "| {} | a |\n| --- | --- |\n| x | {} |\n".format
    copy.write_text("# Title\n\nOld machine\n" + "".join(f"\n    cat benches/{it}\n\n{table(it, 0)}" for it in ("one", "two")))
    for name, is_complete in ("two", False), ("one", True):
        (benches / name).write_text(table(name, 7))
        done = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False, timeout=120)
        text = copy.read_text()
        assert table(name, 7) in text and table(name, 7) in done.stdout
        assert [done.returncode == 0, "one: x" not in done.stderr, "Old machine" not in text] == [is_complete] * 3


def test_a_row_is_written_only_if_its_table_has_printed_all_its_cells():
    old = "| time | a | b |\n| --- | --- | --- |\n| x | 0 | 0 |\n| y | 0 | 0 |\n| z | 0 | 0 |\n\nText\n"
    output = [
        "| time | b | c | a |\n| --- | --- | --- | --- |\n| w | 9 | 9 | 9 |\n| x | 2 | 3 | 1 |",
        "| time | a |\n| --- | --- |\n| y | 4 |",
        "| rate | a | b |\n| --- | --- | --- |\n| z | 5 | 6 |",
    ]
    assert page["fill"](old, "\n\n".join(output)) == (old.replace("x | 0 | 0", "x | 1 | 2"), ["time: y", "time: z"])
