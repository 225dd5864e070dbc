"""The page of known faults names each expected failure."""

import ast
import re

from support import ROOT

PAGE = (ROOT / "docs/reference/known-faults.md").read_text()
MARK = re.compile(r"\b(xfail|expectedFailure)\b")


def expected_failures(source):
    """Returns the top-level definitions with such a mark. A mark outside them hides its tests, so it gets no usable name."""
    parts = ast.parse(source).body if MARK.search(source) else []
    marked = (part for part in parts if any(MARK.fullmatch(getattr(it, "attr", getattr(it, "id", ""))) for it in ast.walk(part)))
    return [getattr(part, "name", f"line {part.lineno}") for part in marked]


def test_each_form_of_an_expected_failure_is_found():
    source = "M = pytest.mark.xfail\n@mark.xfail(strict=True)\ndef a(): pass\ndef b(): xfail()\ndef c(): 'xfail'"
    assert expected_failures(source) == ["line 1", "a", "b"]


def test_the_entries_name_exactly_the_expected_failures():
    modules = [module for folder in ("tests", "bindings/python/tests", "benches") for module in (ROOT / folder).rglob("*.py")]
    found = {(name, str(it.relative_to(ROOT))) for it in modules for name in expected_failures(it.read_text())}
    assert found == set(re.findall(r"^Test: `(\w+)` in `(.+)`", PAGE, re.MULTILINE))
