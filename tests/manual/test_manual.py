"""The README and the manual agree with each other and with the messages in the source."""

import re

from support import ROOT

README = (ROOT / "README.md").read_text()
DOCS = ROOT / "docs"
# Of SQLite, the kernel, and the parser of the command line.
MESSAGES_OF_OTHERS = {"disk I/O error", "file is not a database", "invalid value", "Transport endpoint is not connected"}


def test_the_readme_is_short():
    assert len([word for word in README.split() if re.search(r"\w", word)]) <= 900


def test_the_readme_reads_as_plain_text():
    assert [line for line in README.splitlines() if len(line) > 100] == []


def test_the_figures_of_the_readme_are_those_of_the_performance_page():
    section = README.partition("\n## Speed\n")[2].partition("\n## ")[0]
    figures = re.findall(r"\d[\d,.]*\d(?: [um]?s\b)?", section)
    page = (DOCS / "reference/performance.md").read_text()
    assert figures
    assert [figure for figure in figures if not re.search(rf" {re.escape(figure)}[ ,;]", page)] == []


def test_the_index_lists_every_page():
    index = "".join(re.findall(r"^\|.*", (DOCS / "README.md").read_text(), re.MULTILINE))  # the site's navigation
    pages = [str(page.relative_to(DOCS)) for page in DOCS.glob("*/*.md")]
    assert [page for page in pages if f"]({page})" not in index] == []


def test_the_messages_of_the_troubleshooting_page_exist():
    folders = ("src", "program", "crates")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*.rs") if "tests" not in file.parts]
    files += (ROOT / "vendor/glue").rglob("*.c")
    source = re.sub(r"\\\n\s*", "", "".join(file.read_text() for file in files))
    page = (DOCS / "operating/troubleshooting.md").read_text()
    messages = re.findall(r'^\| [^|"]*"([^"]+)"', page, re.MULTILINE)
    assert messages
    assert {message for message in messages if message not in source} <= MESSAGES_OF_OTHERS


def test_only_the_page_on_upgrades_tells_users_of_older_versions():
    pages = [*DOCS.glob("using/*.md"), *DOCS.glob("operating/*.md")]
    pages += [DOCS / f"reference/{name}.md" for name in ("environment", "errors", "glossary", "limits", "performance")]
    code_or_figure = re.compile(r"^```(?s:.*?)^```|^    .*|\| [\d.]+ (?=\|)", re.MULTILINE)
    version = re.compile(r".{0,30}(?<![\d.])0\.[2-9](?:\.\d)?(?!\.?\d|\s*%|\s+(?:[mu]?s|[kKMG]i?B|million|times|of|to \d)\b)")
    found = {page.name: version.findall(code_or_figure.sub("", page.read_text())) for page in pages}
    assert found.pop("upgrades.md")
    assert {name: places for name, places in found.items() if places} == {}
