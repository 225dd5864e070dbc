"""The README and the manual agree with each other and with the messages in the source."""

import re
import runpy
from urllib.parse import quote

from support import ROOT

README = (ROOT / "README.md").read_text()
DOCS = ROOT / "docs"
# Of SQLite, the kernel, and the parser of the command line.
MESSAGES_OF_OTHERS = {"disk I/O error", "file is not a database", "invalid value", "Transport endpoint is not connected"}


def test_the_figures_of_the_readme_are_those_of_the_performance_page():
    section = README.partition("\n## Speed\n")[2].partition("\n## ")[0]
    figures = re.findall(r"\d[\d,.]*\d(?: [um]?s\b)?", section)
    page = (DOCS / "reference/performance.md").read_text()
    assert figures
    assert [figure for figure in figures if not re.search(rf" {re.escape(figure)}[ ,;]", page)] == []


def parts_of(index):
    """Returns the pages of each row of an index, from which the site takes its navigation."""
    rows = re.findall(r"^\| (.*?) \| (\[.*) \|$", index.read_text(), re.MULTILINE)
    return {part: [(index.parent / link).resolve() for link in re.findall(r"\]\((.*?)\)", cell)] for part, cell in rows}


def test_every_page_is_in_one_index():
    indexes = (DOCS / "README.md", DOCS / "internals/README.md")
    listed = [page for index in indexes for pages in parts_of(index).values() for page in pages]
    assert [page for page in DOCS.glob("*/*.md") if listed.count(page) != 1] == []


def product_source():
    folders = ("src", "program", "crates")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*.rs") if "tests" not in file.parts]
    files += (ROOT / "vendor/glue").rglob("*.c")
    files += (ROOT / "bindings/python/libdqlitepy").rglob("*.py")
    files += (ROOT / "packaging/prometheus").glob("*.yml")
    return re.sub(r"\\\n\s*", "", "".join(file.read_text() for file in files))


def test_the_links_in_messages_and_comments_lead_somewhere(tmp_path):
    links = set(re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", product_source()))
    assert links
    page = tmp_path / "links.md"
    page.write_text("".join(f"[link]({quote(str(ROOT))}/{link})" for link in links))
    assert runpy.run_path(str(ROOT / "scripts/links"))["dead_links"](page) == []


def test_the_check_of_links_finds_missing_files_in_comments(tmp_path):
    sources = {
        "a.c": '/*\n * See src/db/gone.rs, here.rs and stdio.h.\n */\nchar *name = "text.rs";\n',
        "b.rs": "//! Serves `gone.c`.\n",
        "c.py": '"""See gone.md."""\n# Or gone.py.\n',
    }
    faults, found = runpy.run_path(str(ROOT / "scripts/links"))["faults"], []
    for name, text in sources.items():
        (tmp_path / name).write_text(text)
        found += [fault.split()[-1] for fault in faults(tmp_path / name, ["/src/here.rs"])]
    assert found == ["src/db/gone.rs", "gone.c", "gone.md", "gone.py"]


def test_the_messages_of_the_troubleshooting_page_exist():
    source = product_source()
    page = (DOCS / "operating/troubleshooting.md").read_text()
    messages = re.findall(r'^\| [^|"]*"([^"]+)"', page, re.MULTILINE)
    assert messages
    assert {message for message in messages if message not in source} <= MESSAGES_OF_OTHERS


def test_only_the_pages_on_upgrades_tell_users_of_older_versions():
    pages = [*DOCS.glob("concepts/*.md"), *DOCS.glob("using/*.md"), *DOCS.glob("operating/*.md")]
    pages += [DOCS / f"reference/{name}.md" for name in ("dangers", "environment", "errors", "glossary", "limits", "performance")]
    code_or_figure = re.compile(r"^```(?s:.*?)^```|^    .*|\| [\d.]+ (?=\|)", re.MULTILINE)
    version = re.compile(r".{0,30}(?<![\d.])0\.[2-9](?:\.\d)?(?!\.?\d|\s*%|\s+(?:[mu]?s|[kKMG]i?B|million|times|of|to \d)\b)")
    found = {page.name: version.findall(code_or_figure.sub("", page.read_text())) for page in pages}
    assert found.pop("upgrades.md") and found.pop("upgrade-steps.md")
    assert {name: places for name, places in found.items() if places} == {}
