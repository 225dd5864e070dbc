"""Every case belongs to CI or to a part of the release check, whose runner records only what has really passed."""

import json
import os
import shutil
import subprocess
import sys

import pytest
from support import ROOT
from support.parts import PARTS
from support.selection import function_of

pytestmark = pytest.mark.needs("git")

PLUGIN = """
import json, pathlib
from support.selection import homes, times_of
collected = []
def pytest_itemcollected(item):
    collected.append(item)
def pytest_collection_finish(session):
    in_ci, home = set(session.items), homes(collected)
    cases = [
        dict(name=it.nodeid, in_ci=it in in_ci, home=home[it], marks=[mark.name for mark in it.iter_markers()])
        | times_of(it)._asdict()
        for it in collected
    ]
    pathlib.Path(__file__).with_name("cases").write_text(json.dumps(cases))
"""
# With these recorded processor seconds of Python cases, .ci/run takes about an hour on two slow cores.
CI_SECONDS = 1650


@pytest.fixture(scope="module")
def cases(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cases")
    (folder / "lister.py").write_text(PLUGIN)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-p", "lister", "--part", "ci"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": f"{folder}:{os.environ['PYTHONPATH']}"}, check=True)
    return json.loads((folder / "cases").read_text())


def test_only_a_mark_takes_a_function_out_of_ci(cases):
    short = [it for it in cases if "long" not in it["marks"]]
    assert {function_of(it["name"]) for it in cases if it["in_ci"]} == {function_of(it["name"]) for it in short}
    assert [it["name"] for it in short if not it["in_ci"] and ("every_case" in it["marks"] or "test_stored_" in it["name"])] == []


def test_each_case_has_a_place_and_each_place_has_time_for_its_cases(cases):
    with_files = [name for name, part in PARTS.items() if part.cases != "$"]
    assert {it["home"] for it in cases} == {"ci", "upgrade", *with_files}
    in_ci = sum(it["processor"] for it in cases if it["in_ci"])
    assert in_ci < CI_SECONDS, "CI would exceed 60 minutes. What to do: share set-ups, and then mark the slowest cases `long`"
    for name, part in PARTS.items():
        own = [(it["wall"], it["processor"], "alone" in it["marks"]) for it in cases if it["home"] == name]
        seconds = sum(wall if is_alone else max(wall / part.workers, processor / 2) for wall, processor, is_alone in own)
        print(f"{name}: {len(own)} cases, {seconds / 60:.0f} minutes")
        assert seconds < 40 * 60, f"What to do: divide the part {name}"


# A repository with the real runner and harness, two small parts, and nothing to build.
PROJECT = {
    **dict.fromkeys(("scripts/cargo", "scripts/fetch-tools", "scripts/fetch-cargo-deny", "program/cli/build"), "#!/bin/sh"),
    "scripts/audit": '#!/bin/sh\nexit "${AUDIT-0}"',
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
@pytest.mark.long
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
    assert check(AUDIT="1") == (1,)
    assert check() == check(FAULT=fault) == check(AUDIT="77") == (0, "run", "library")
    assert check(AUDIT="1") == (1, "run", "library")
    assert check("run", FAULT=fault) == (1, "library")
