"""The pages of dangers and known faults name each expected failure, and the former backs each bold warning of the manual."""

import ast
import re

from support import ROOT

DANGERS = ROOT / "docs/reference/dangers.md"
PAGE = DANGERS.read_text()
FAULTS = (ROOT / "docs/internals/known-faults.md").read_text()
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
    assert found == set(re.findall(r"^  Test: `(\w+)` in `(.+)`", PAGE + FAULTS, re.MULTILINE))


def bold_passages(page):
    prose = re.sub(r"^```(?s:.*?)^```|`[^`\n]*`", "code", page.read_text(), flags=re.MULTILINE)
    return re.findall(r"\*\*(\S.*?)\*\*", prose, re.DOTALL)


def test_bold_type_marks_only_a_few_dangers():
    pages = [page for part in ("concepts", "using", "operating", "reference") for page in (ROOT / "docs" / part).glob("*.md")]
    bold = {page: found for page in pages if (found := bold_passages(page))}
    assert 0 < sum(map(len, bold.values())) <= 30, {page.name: len(found) for page, found in bold.items()}
    listed = {(DANGERS.parent / link).resolve() for link in re.findall(r"\]\(([^)#]+)", PAGE)}
    assert [page.name for page in bold if page not in listed] == []
