"""One variable chooses the seeds of all random tests."""

import re

import pytest
from support import ROOT, run_python
from support.seeds import VARIABLE, chosen_seed, fresh_seed

FOLDERS = ("bindings", "crates", "program", "src", "tests", "tests-c")
# Their random bytes only have to be incompressible.
FILLERS = {"tests/run/test_bytes.py"}


def sources(pattern):
    paths = (path for folder in FOLDERS for path in (ROOT / folder).rglob(pattern) if path.name != "test_seeds.py")
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def test_the_variable_moves_every_kind_of_seed(monkeypatch):
    monkeypatch.setenv(VARIABLE, "")
    assert (chosen_seed(3), chosen_seed("wal")) == (3, "wal")
    assert len({fresh_seed() for _ in range(5)}) > 1
    monkeypatch.setenv(VARIABLE, "7")
    assert (chosen_seed(3), chosen_seed("wal"), fresh_seed()) == (7_000_003, "wal 7000000", 7_000_000)
    for wrong in ("seven", "-1", "1..5", str(1 << 32)):
        monkeypatch.setenv(VARIABLE, wrong)
        with pytest.raises(ValueError, match=VARIABLE):
            chosen_seed(3)


def test_the_variable_of_a_test_takes_precedence(monkeypatch):
    monkeypatch.delenv("DQLITEPY_TEST_DISK_SEEDS", raising=False)
    code = "from library import test_damaged_member as a, test_disk_errors as b; print(a.SEED, b.FIRST)"
    assert run_python(code, variables={VARIABLE: "7", "DAMAGE_SEED": "5"}) == (0, "5 7000001\n", "")


@pytest.mark.parametrize(
    ("files", "generator", "choice"),
    [
        ("test_*.py", r"Random\((?![^()]*\)\.randbytes)", r"chosen_seed\("),
        ("*.c", r"random_state\(", r"chosen_seed\("),
        ("*.rs", r"\bRandom::new\(", r"chosen_seeds?\(|seeds_in\(|for_each_seed\("),
        ("*.rs", r"proptest!", r"properties\(\)"),
    ],
    ids=["Python", "C", "Rust", "proptest"],
)
def test_each_file_with_a_generator_asks_for_its_seed(files, generator, choice):
    found = {name: text for name, text in sources(files).items() if re.search(generator, text) and name not in FILLERS}
    assert found
    assert not [name for name, text in found.items() if not re.search(choice, text) or re.search(generator + r"\d+\)", text)]


def test_no_test_takes_a_new_seed_in_each_run():
    texts = sources("test_*.py") | sources("*.rs")
    assert [name for name, text in texts.items() if re.search(r"fresh_seed|RngSeed::Random|\bRandom\(\)", text)] == []


def test_no_test_has_a_generator_of_its_own():
    """Looks for the constants of the usual linear congruential generators, and for xorshift."""
    texts = sources("*.rs") | sources("*.c")
    usual = re.compile(r"6364136223846793005|1103515245|\^= \S+ << 13")
    assert [name for name, text in texts.items() if usual.search(text.replace("_", ""))] == ["tests-c/check.c"]
