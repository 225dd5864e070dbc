"""A missing tool skips its tests, and CI fails on such a skip."""

import os
import re
import subprocess
import sys

import pytest
from support import ROOT


def judge(log, strict):
    environment = os.environ | {"DQLITEPY_TEST_NO_SKIPS": "1" if strict else ""}
    return subprocess.run([ROOT / "scripts/skips", log], capture_output=True, text=True, env=environment)


def test_a_ruby_without_its_gem_is_a_skip_that_only_ci_refuses(tmp_path):
    (tmp_path / "ruby").write_text('#!/bin/sh\n[ "$1" != -rsqlite3 ]\n')
    (tmp_path / "ruby").chmod(0o755)
    (tmp_path / "test_it.py").write_text("import pytest\n@pytest.mark.needs('ruby')\ndef test_it(): assert False")
    command = [sys.executable, "-m", "pytest", "-q", "-rs", "-p", "support.plugin", "test_it.py"]
    output = subprocess.check_output(command, cwd=tmp_path, env=os.environ | {"PATH": str(tmp_path)})
    (tmp_path / "log").write_bytes(output)
    for strict in (False, True):
        done = judge(tmp_path / "log", strict)
        assert done.returncode == strict and "ruby is missing" in done.stdout
        assert "scripts/fetch-tools" in done.stdout.splitlines()[-1]


@pytest.mark.parametrize(
    ("line", "fails"),
    [
        ("disk: skip full: no mount here: Operation not permitted", True),
        ("raft, storage, streams: skip: lib.so was not built here", True),
        ("wheel: skipped, the reason is above", True),
        ("== style of C: skipped, the reason is above", True),
        ("turn: skip wakeups: a benchmark: make bench-counts", False),
        ("SKIPPED [2] tests/library/test_cgroup.py:9: swap would add to the limit", False),
        ("basic: 7 passed, 0 failed, 0 skipped", False),
    ],
    ids=range(7),
)
def test_the_skips_of_every_runner_are_judged(tmp_path, line, fails):
    (tmp_path / "log").write_text(f"before\n{line}\nafter\n")
    assert judge(tmp_path / "log", strict=True).returncode == fails


@pytest.mark.parametrize("name", ["prefix", "debian"])
def test_a_check_of_the_packages_reports_each_part_that_lacks_its_tool(tmp_path, name):
    parts = re.findall(r"(?ms)^if command -v .*?^(?:else [^\n]*; )?fi$", (ROOT / "packaging/checks" / name).read_text())
    assert parts
    for part in parts:
        (tmp_path / "log").write_bytes(subprocess.check_output(["bash", "-c", f"PATH=/nonexistent\n{part}"]))
        assert judge(tmp_path / "log", strict=True).returncode == 1, part


@pytest.mark.long
def test_a_resumed_run_repeats_only_the_cases_that_did_not_pass(tmp_path):
    (tmp_path / "test_it.py").write_text("def test_one(): pass\ndef test_two(): open('repaired').close()")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "support.plugin", "--record=times", "test_it.py"]
    for code, summary in (1, "1 failed, 1 passed"), (0, "1 passed, 1 deselected"), (0, "2 deselected"):
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == code and summary in done.stdout
        (tmp_path / "repaired").touch()
