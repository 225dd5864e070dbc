"""`make test` gives the same result on every machine: it hides optional tools, checks rights, and leaves nothing behind."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import ROOT, durations
from support.durations import Times
from support.mounts import mounts_below


def run_quickly(folder, cases, *before):
    (folder / "test_it.py").write_text(f"import pytest\nfrom subprocess import check_call as call\n{cases}")
    options = ["-q", "-rs", "-p", "support.plugin", "--quick", f"--basetemp={folder}/temp", "test_it.py"]
    command = [*before, ROOT / "scripts/basic-tools", "env", f"PYTHONPATH={ROOT}/tests", sys.executable, "-m", "pytest", *options]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True).stdout


@pytest.mark.needs("/usr/bin/tac")
def test_an_installed_tool_is_out_of_reach_and_a_declared_one_leaves_its_case_out(tmp_path):
    cases = """
from support.tools import need
def test_by_name(): call(["tac", __file__])
def test_by_path(): call(["/usr/bin/tac", __file__])
def test_in_a_script(): call(["sh", "-c", "tac < /dev/null"])
def test_basic(): call(["sh", "-c", "! printenv DQLITEPY_TLS_SECRET && cat /dev/null"])
def test_asked_for(): need("tac"); assert False
@pytest.mark.needs("tac")
def test_marked(): assert False
"""
    assert "3 failed, 1 passed, 2 deselected" in run_quickly(tmp_path, cases, "env", "DQLITEPY_TLS_SECRET=of-the-user")


@pytest.mark.needs("mounts")
def test_unmarked_cases_skip_in_a_container_and_one_line_names_their_rights(tmp_path):
    cases = """
from support import PROGRAM
def test_fuse(): call([PROGRAM, "run", "--databases", "d", "--mount", "--", "true"])
def test_mount(tmp_path): call(["mount", "-t", "tmpfs", "none", tmp_path])
def test_user_namespace(): call(["unshare", "-r", "true"])
def test_time_namespace(): call(["env", "unshare", "--time", "true"])
def test_other_user(): call(["setpriv", "--reuid=7", "true"])
@pytest.mark.needs("ipv6")
def test_ipv6(): assert False
"""
    said = run_quickly(tmp_path, cases, ROOT / "scripts/as-container")
    assert "1 passed, 5 skipped" in said
    (tmp_path / "log").write_text(said)
    command = ["env", "DQLITEPY_TEST_NO_SKIPS=1", ROOT / "scripts/skips", "--rights", tmp_path / "log"]
    line = "== 5 cases were skipped, because they need: FUSE, IPv6, mounts, namespaces\n"
    assert subprocess.check_output(command, text=True) == line


@pytest.mark.needs("mounts")
def test_a_failed_case_leaves_no_mount(tmp_path):
    said = run_quickly(tmp_path, 'def test_it(tmp_path): call(["mount", "-t", "tmpfs", "none", tmp_path]); 1 / 0')
    assert "ZeroDivisionError" in said and not mounts_below(tmp_path)


@pytest.mark.parametrize(("end", "code"), [("exit 3", 3), ("kill $PPID; exec sleep 900", 143)], ids=["failed", "interrupted"])
def test_a_step_leaves_no_process(tmp_path, end, code):
    script = f"setsid sh -c 'sleep 900 & echo $! > pid'; {end}"
    assert subprocess.call([ROOT / "scripts/measure", "times", "600", "sh", "-c", script], cwd=tmp_path) == code
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()
    assert "processor" in (tmp_path / "times").read_text()


def test_new_and_cheap_cases_run_and_the_cheapest_of_other_files():
    times = {"a::cheap": Times(1, 0.1), "a::computes": Times(1, 1), "a::waits": Times(20, 0.1)}
    times |= {"b::first": Times(2, 2), "b::second": Times(1, 1)}
    assert durations.costly([*times, "a::new", "b::new"], times) == {"a::computes", "a::waits", "b::first"}


def test_a_function_keeps_its_cheapest_parameters_and_those_that_cost_next_to_nothing():
    times = {"a::f[1]": Times(1, 0.12), "a::f[2]": Times(1, 0.1), "a::g[1]": Times(0, 0), "a::g[2]": Times(0, 0.01)}
    assert durations.costly_variants([*times, "a::f[new]"], times) == {"a::f[1]"}


def test_make_help_shows_ten_targets_and_leads_to_the_others():
    def shown(target):
        said = subprocess.check_output(["make", "-s", target], cwd=ROOT, text=True, env={"PATH": os.environ["PATH"]})
        return {line.split()[1] for line in said.splitlines()}

    assert len(shown("help")) == 10 and {"help-all", "demo", "test"} < shown("help") < shown("help-all")
