"""Every case belongs to CI or to a part of the release check, whose runner records only what has really passed."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest
from support import ROOT
from support.parts import ALWAYS_IN_CI, FAILURES, PARTS, PREVIOUS_RELEASE

pytestmark = pytest.mark.needs("git")

PLUGIN = """
import json, pathlib
from support.selection import applies_to, homes, times_of
from support.parts import PREVIOUS_RELEASE
RELEASES = {"upgrade": [PREVIOUS_RELEASE], "older": [f"0.{minor}" for minor in range(2, int(PREVIOUS_RELEASE[2:]))]}
def pytest_collection_finish(session):
    for it, home in homes(session.items).items():
        assert home not in RELEASES or any(applies_to(it, release) for release in RELEASES[home]), f"no part runs {it.nodeid}"
    cases = [(it.nodeid, home, *times_of(it), bool(it.get_closest_marker("alone"))) for it, home in homes(session.items).items()]
    pathlib.Path(__file__).with_name("cases").write_text(json.dumps(cases))
"""


def test_each_case_has_a_place_and_each_place_has_time_for_its_cases(tmp_path):
    (tmp_path / "lister.py").write_text(PLUGIN)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-p", "lister"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": f"{tmp_path}:{os.environ['PYTHONPATH']}"}, check=True)
    cases = json.loads((tmp_path / "cases").read_text())
    with_files = [name for name, part in PARTS.items() if part.cases != "$"]
    assert {home for _, home, *_ in cases} == {"ci", "upgrade", "older", *with_files}
    in_ci = {name: processor for name, home, _, processor, _ in cases if home == "ci"}
    assert [start for start in ALWAYS_IN_CI if not any(name.startswith(start) for name in in_ci)] == []
    assert sum(in_ci.values()) < 1000, "CI would exceed 50 minutes. What to do: lower CI in durations.py"
    for name, part in PARTS.items():
        own = [case[2:] for case in cases if case[1] == name]
        seconds = sum(wall if is_alone else max(wall / part.workers, processor / 2) for wall, processor, is_alone in own)
        print(f"{name}: {len(own)} cases, {seconds / 60:.0f} minutes")
        assert seconds < 40 * 60, f"What to do: divide the part {name}"


def test_the_previous_release_is_the_second_of_the_changelog():
    assert re.findall(r"^## (\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1] == PREVIOUS_RELEASE


def test_each_recorded_failure_has_its_cause():
    assert [line for line in (ROOT / FAILURES).read_text().splitlines() if not re.search(r"(^| )# \w", line)] == []


def test_no_fixture_imports_a_module_of_cases():
    """The runner would not repeat the fixture's users after an edit of that module."""
    conftests = [*ROOT.glob("tests/**/conftest.py"), *ROOT.glob("bindings/python/tests/conftest.py")]
    pattern = re.compile(r"^ *(from|import) .*\btest_\w+", re.MULTILINE)
    assert conftests
    assert [file for file in [*conftests, *ROOT.glob("tests/support/*.py")] if pattern.search(file.read_text())] == []


class Project:
    """A repository with the real runner and harness, two small parts, and nothing to build."""

    FILES = {
        ".gitignore": "/build\n/target\n__pycache__",
        "Cargo.toml": 'version = "1.2.3"',
        "src/lib.rs": "",
        "src/tests.rs": "",
        "fuzz/corpus/rows/input": "",
        "tests/run/helper.py": "",
        "docs/sample.md": "",
        "docs/essay.md": "",
        "build/bin/python3": "",
        "target/release/libdqlitepy.so": "",
        "pytest.ini": "[pytest]\npythonpath = tests\naddopts = -p support.selection -p support.records\nmarkers = long",
        "tests/support/__init__.py": "",
        "tests/support/durations.txt": "9 9 tests/run/test_a.py::test_costly",
        "tests/library/test_b.py": "import pytest\n@pytest.mark.long\ndef test_it(): pass",
        "tests/library/test_imported.py": 'PAGE = "../docs/sample.md"[3:]\nMARK = dict(reason="docs/essay.md")',
        "tests/run/test_a.py": """
import os, pytest
from library.test_imported import PAGE
import helper
def test_of_ci(): assert False
def test_costly(): assert os.environ["DQLITEPY_TEST_SEED"] == "10203"
@pytest.mark.long
def test_long(): exec(os.environ.get("FAULT", ""))
""",
    }
    PARTS = 'PARTS = {"run": Part("", "tests/run/", workers=0), "library": Part("", "", workers=0, clones=True)}'

    def __init__(self, top):
        self.top = top
        for folder in ("scripts", "tests/support"):
            shutil.copytree(ROOT / folder, top / folder)
        shutil.copy(ROOT / "tests/basic-tools.txt", top / "tests")
        programs = dict.fromkeys(("scripts/cargo", "scripts/fetch-tools", "program/cli/build"), "#!/bin/sh")
        programs["build/venv/bin/python"] = f'#!/bin/sh\nexec "{sys.executable}" "$@"'
        for name, text in (self.FILES | programs).items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            (top / name).write_text(f"{text}\n")
            (top / name).chmod(0o755)
        self.append("tests/support/parts.py", self.PARTS)
        self.commit()

    def append(self, name, line="# more"):
        with (self.top / name).open("a") as file:
            print(line, file=file)

    def git(self, *words):
        identity = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
        subprocess.run(["git", *identity, *words], cwd=self.top, env={"PATH": os.environ["PATH"]}, check=True)

    def commit(self):
        for words in ["init", "-q"], ["add", "."], ["commit", "-qm", "Change"]:
            self.git(*words)

    def check(self, *words, **variables):
        """Returns the exit code and the states of both parts."""
        variables |= {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "xdist.plugin"}
        done = subprocess.run([self.top / "scripts/release-check", *words], env=variables, capture_output=True, text=True)
        self.said = done.stdout + done.stderr
        print(self.said)
        return done.returncode, *re.findall(r"^(?:run|library)  +(\w+)", done.stdout, re.MULTILINE)

    def column(self, name):
        """Returns the values that the record has for each part."""
        heading, *lines = (self.top / "tests/release-check.txt").read_text().splitlines()
        place = heading.partition("Columns:")[2].split().index(name)
        return {words[0]: words[place] for words in map(str.split, lines)}


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path / "project")


def test_a_part_resumes_and_stays_passed_until_the_product_changes(project, tmp_path):
    assert project.check(FAULT="pytest.skip('no tool')") == (1, "FAILED", "passed")
    assert project.check() == (0, "passed", "passed")
    assert "1 passed" in project.said and "==== library" not in project.said
    skip, step = (project.top / FAILURES).read_text().splitlines()
    assert skip.endswith(": no tool") and step == "10203 run step: Python tests, with skips"

    project.commit()
    project.git("clone", "-q", ".", tmp_path / "clone")
    project.top = tmp_path / "clone"
    for file, (state, *tests) in {
        "docs/essay.md": ("passed", "same", "same"),
        "tests/library/test_b.py": ("passed", "same", "edited"),
        "docs/sample.md": ("passed", "edited", "edited"),
        "scripts/test": ("passed", "edited", "edited"),
        "src/tests.rs": ("passed", "edited", "edited"),
        "scripts/rustc": ("outdated", "same", "same"),
        "src/lib.rs": ("outdated", "same", "same"),
        "src/new.rs": ("outdated", "same", "same"),
    }.items():
        project.append(file)
        assert project.check("--status") == (state == "outdated", state, state), file
        assert re.findall(rf" {state} +(\w+)", project.said) == tests, file
        project.git("checkout", "-q", ".")


@pytest.mark.long
def test_an_unfinished_part_repeats_edited_cases_and_after_a_change_of_the_product_all(project):
    project.append("tests/run/test_c.py", "import pytest\n@pytest.mark.long\ndef test_it(): assert False")
    assert project.check("run") == (1, "FAILED", "missing")
    for file, expected in {
        "tests/run/test_c.py": [],
        "tests/library/test_imported.py": ["2"],
        "docs/sample.md": [],
        "scripts/test": [],
        "tests/run/helper.py": [],
        "src/lib.rs": ["2"],
    }.items():
        project.append(file)
        assert project.check("run") == (1, "FAILED", "missing")
        assert re.findall(r"^1 failed, (\d+) passed", project.said, re.MULTILINE) == expected, file


@pytest.mark.long
def test_even_an_undone_edit_of_the_product_during_a_run_discards_its_cases(project):
    file = "src/lib.rs"
    assert project.check("run", FAULT=f"os.system('echo edit > {file}; echo > {file}')") == (1, "FAILED", "missing")
    project.git("diff", "--quiet")
    assert project.check("run") == (0, "passed", "missing")
    assert "2 passed" in project.said


@pytest.mark.long
@pytest.mark.parametrize(("end", "expected"), [("pass", (0, "passed")), ("1 / 0", (1, "FAILED"))], ids=["passed", "failed"])
def test_an_edit_of_the_running_script_does_not_change_the_result(project, end, expected):
    assert project.check("run", FAULT=f"open('scripts/test', 'w').close(); {end}")[:2] == expected


@pytest.mark.long
def test_the_record_counts_each_case_of_all_attempts_once(project):
    project.append("tests/run/test_a.py", "@pytest.mark.long\n@pytest.mark.xfail\ndef test_known(): assert False")
    project.append("tests/support/parts.py", 'PARTS["fuzzers"] = Part("")')
    shutil.copytree(project.top / "fuzz/corpus/rows", project.top / "fuzz/corpus/sql")
    summaries = "basic: 3 passed, 0 failed, 0 skipped\ntest result: ok. 20 passed; 0 failed;\n100 passed, 2 xfailed in 1.0s"
    (project.top / "scripts/fuzz").write_text(f'#!/bin/sh\necho "{summaries}"\n[ "$2" != "$FINDS" ]\n')
    assert project.check("run", "fuzzers", FAULT="1 / 0", FINDS="sql")[0] == 1
    assert project.check("run", "fuzzers", FINDS="rows")[0] == 0
    assert project.column("cases") == {"run": "2", "fuzzers": "246"}
    assert project.column("expected_failures") == {"run": "1", "fuzzers": "4"}
    assert project.column("parts_at_once") == {"run": "1", "fuzzers": "1"}


@pytest.mark.long
def test_parts_that_overlap_count_each_other_and_none_runs_twice(project):
    assert project.check("run", FAULT="os.system('FAULT= scripts/release-check --again'); 1 / 0")[:2] == (1, "running")
    assert "another call is running it" in project.said
    assert project.check() == (0, "passed", "passed")
    assert project.column("parts_at_once") == {"run": "2", "library": "2"}


def test_simultaneous_calls_lose_no_line_of_the_record(project):
    script = """
import runpy, sys
runner = runpy.run_path("scripts/release-check")
for number in range(100):
    runner["write_record"](f"{sys.argv[1]}{number}", runner["Pass"](*"1234567"))
"""
    calls = [subprocess.Popen([sys.executable, "-c", script, name], cwd=project.top) for name in "abc"]
    assert [call.wait() for call in calls] == [0] * 3
    assert len(project.column("seed")) == 300


@pytest.mark.long
def test_a_failure_of_a_repeated_part_removes_its_record(project):
    assert project.check("run") == (0, "passed", "missing")
    for _ in range(2):
        assert project.check("--again", FAULT="1 / 0") == (1, "FAILED", "passed")
        assert "1 failed, 1 passed" in project.said
    assert project.check("--status") == (1, "missing", "passed")


def test_a_failure_stays_on_record_after_its_part_has_passed(project):
    other_suites = "print('reads: FAIL stale: why', '---- db::lost stdout ----', sep=os.linesep)"
    assert project.check("run", FAULT=f"{other_suites}; 1 / 0") == (1, "FAILED", "missing")
    assert project.check("run") == (0, "passed", "missing")
    failed = ["tests/run/test_a.py::test_long", "tests-c/reads::stale", "db::lost", "step: Python tests"]
    assert (project.top / FAILURES).read_text().splitlines() == [f"10203 run {case}" for case in failed]
    assert f"10203 run {failed[0]}" in project.said


@pytest.mark.parametrize(
    ("end", "remark"),
    [
        ("exit 1", ""),
        ("exit 77", ", skipped"),
        # The parent of scripts/measure is scripts/test. The sleep stands for a case that hangs.
        ("kill $(cut -d ' ' -f 4 /proc/$PPID/stat); exec sleep 60", ", interrupted"),
    ],
    ids=["failed", "skipped", "interrupted"],
)
def test_a_step_that_does_not_pass_records_the_cases_of_its_programs(project, end, remark):
    project.append("tests/support/parts.py", 'PARTS["fuzzers"] = Part("")')
    output = "fuzz: rows: FOUND something\nFAILED a.py::test_it[b c] - why"
    (project.top / "scripts/fuzz").write_text(f"#!/bin/sh\necho '{output}'\n{end}\n")
    assert project.check("fuzzers")[0] == 1
    failed = ["fuzz/rows", "a.py::test_it[b c]", f"step: fuzz target rows{remark}"]
    assert (project.top / FAILURES).read_text().splitlines() == [f"10203 fuzzers {case}" for case in failed]


@pytest.mark.long
@pytest.mark.parametrize(
    ("end", "reason"),
    [("kill $PPID", "ended outside its steps"), ("kill -9 $(cut -d ' ' -f 4 /proc/$PPID/stat) $PPID", "killed")],
    ids=["interrupted", "killed"],
)
def test_an_attempt_that_ends_before_its_first_step_is_recorded(project, end, reason):
    project.append("scripts/fetch-tools", 'eval "$END"')
    assert project.check("run") == (0, "passed", "missing")
    assert project.check("run", END=end)[0] != 0
    assert project.check("--status") == (1, "missing", "missing")
    assert project.check("run") == (0, "passed", "missing")
    assert (project.top / FAILURES).read_text() == f"10203 run attempt: {reason}\n"


def test_no_part_is_recorded_for_sources_that_it_has_not_tested(project):
    assert project.check("nothing") == project.check(PYTEST_ADDOPTS="-k costly") == (2,)
    assert project.check(FAULT="open('src/lib.rs', 'w').close()") == (1, "FAILED", "FAILED")
    assert "changed while it ran" in project.said and "commit src/lib.rs first" in project.said
    assert (project.top / FAILURES).read_text() == "10203 run attempt: src/lib.rs changed\n"
    assert project.check("--status") == (1, "missing", "missing")
