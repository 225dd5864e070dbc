"""The page that leads to the header, the docstrings and the program's help names what is there."""

import pydoc
import re
import subprocess

from support import PROGRAM, ROOT


def rows_of(title):
    lines = (ROOT / "docs/reference/api.md").read_text().split(f"\n## {title}\n")[1].split("\n## ")[0].splitlines()
    return [line.strip("| ").split(" | ") for line in lines if line.startswith("|")][2:]


def test_the_page_of_commands_lists_each_command():
    overview = subprocess.check_output([PROGRAM, "help"], text=True)
    commands = set(re.findall(r"^  ([a-z]+)  ", overview, re.MULTILINE)) - {"help"}
    assert {name for row in rows_of("Commands") for name in re.findall(r"`([a-z]+)`", row[1])} == commands


def test_the_page_for_c_lists_each_group_of_the_header_with_its_own_functions():
    _, *parts = re.split(r"/\* =+ (.*?)(?:: .*| - .*)? =+ \*/", (ROOT / "include/dqlitepy.h").read_text())
    groups = {}
    for title, text in zip(parts[::2], parts[1::2], strict=True):
        groups.setdefault(title, set()).update(re.findall(r"^\w.*?(\w+)\(", text, re.MULTILINE))
    rows = rows_of("C")
    assert [row[0] for row in rows] == list(groups)
    assert [name for row in rows for name in re.findall(r"`(dqlitepy_\w+)`", row[-1]) if name not in groups[row[0]]] == []


def test_pydoc_finds_the_names_of_the_page_for_python():
    names = [name for row in rows_of("Python") for name in re.findall(r"`(\w+)`", row[0])]
    assert names
    assert [name for name in names if not ((found := pydoc.locate(f"libdqlitepy.{name}")) and found.__doc__)] == []
