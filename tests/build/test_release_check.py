"""Every case belongs to CI or to a part of the release check, whose runner records only what has really passed."""

import json
import os
import shutil
import subprocess
import sys

import pytest
from support import ROOT
from support.parts import ALWAYS_IN_CI, PARTS

pytestmark = pytest.mark.needs("git")

PLUGIN = """
import json, pathlib
from support.selection import homes, times_of
def pytest_collection_finish(session):
    cases = [(it.nodeid, home, *times_of(it), bool(it.get_closest_marker("alone"))) for it, home in homes(session.items).items()]
    pathlib.Path(__file__).with_name("cases").write_text(json.dumps(cases))
"""


def test_each_case_has_a_place_and_each_place_has_time_for_its_cases(tmp_path):
    (tmp_path / "lister.py").write_text(PLUGIN)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-p", "lister"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": f"{tmp_path}:{os.environ['PYTHONPATH']}"}, check=True)
    cases = json.loads((tmp_path / "cases").read_text())
    with_files = [name for name, part in PARTS.items() if part.cases != "$"]
    assert {home for _, home, *_ in cases} == {"ci", "upgrade", *with_files}
    in_ci = {name: processor for name, home, _, processor, _ in cases if home == "ci"}
    assert [start for start in ALWAYS_IN_CI if not any(name.startswith(start) for name in in_ci)] == []
    assert sum(in_ci.values()) < 1000, "CI would exceed 50 minutes. What to do: lower CI in durations.py"
    for name, part in PARTS.items():
        own = [case[2:] for case in cases if case[1] == name]
        seconds = sum(wall if is_alone else max(wall / part.workers, processor / 2) for wall, processor, is_alone in own)
        print(f"{name}: {len(own)} cases, {seconds / 60:.0f} minutes")
        assert seconds < 40 * 60, f"What to do: divide the part {name}"


# A repository with the real runner and harness, two small parts, and nothing to build.
PROJECT = {
    **dict.fromkeys(("scripts/cargo", "scripts/fetch-tools", "program/cli/build"), "#!/bin/sh"),
    **dict.fromkeys(("build/bin/python3", "target/release/libdqlitepy.so", "tests/support/__init__.py"), ""),
    "build/venv/bin/python": f'#!/bin/sh\nexec "{sys.executable}" "$@"',
    "Cargo.toml": 'version = "1.2.3"',
    "pytest.ini": "[pytest]\npythonpath = tests\naddopts = -p support.selection -p support.records\nmarkers = long",
    "tests/release-check.txt": "# heading",
    "tests/library/test_b.py": "import pytest\n@pytest.mark.long\ndef test_it(): pass",
    "tests/run/test_a.py": """
import os, pytest
def test_of_ci(): assert False
@pytest.mark.long
def test_long(): exec(os.environ.get("FAULT", "assert os.environ['DQLITEPY_TEST_SEED'] == '10203'"))
""",
}


@pytest.mark.parametrize("fault", ["1 / 0", "pytest.skip('no tool')"], ids=["failure", "skip"])
def test_only_a_part_that_has_passed_has_a_line(tmp_path, fault):
    for folder in ("scripts", "tests/support"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    shutil.copy(ROOT / "tests/basic-tools.txt", tmp_path / "tests")
    for name, text in PROJECT.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
        (tmp_path / name).chmod(0o755)
    with (tmp_path / "tests/support/parts.py").open("a") as file:
        print('PARTS = {"run": Part("", "tests/run/", workers=0), "library": Part("", "", workers=0)}', file=file)
    plain = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "xdist.plugin"}
    git = "git init -q; git -c user.name=a -c user.email=a@localhost commit -qm a --allow-empty; git rev-parse --short=8 HEAD"
    commit = subprocess.check_output(["sh", "-ec", git], cwd=tmp_path, env=plain, text=True).strip()

    def check(*words, **variables):
        """Returns the exit code and the recorded parts."""
        code = subprocess.call([tmp_path / "scripts/release-check", *words], env=plain | variables)
        _, *lines = map(str.split, (tmp_path / "tests/release-check.txt").read_text().splitlines())
        assert all(line[1:3] == [commit, "10203"] for line in lines)
        return code, *(line[0] for line in lines)

    assert check("nothing") == check(PYTEST_ADDOPTS="-k long") == (2,)
    assert check() == check(FAULT=fault) == (0, "run", "library")
    assert check("run", FAULT=fault) == (1, "library")
