"""The site's references have an entry for every public function, option and variable, and the site works in a browser.

The expected names do not come from the generators' inputs where there is another source: the library's symbols and the
completions. Only the long test needs Sphinx.
"""

import importlib
import os
import re
import subprocess
import sys
from contextlib import closing

import libdqlitepy
import pytest
from program.browser import Browser
from support import LIBRARY, PROGRAM, ROOT

TOOLS = ROOT / "tools/docs"


def output(*command):
    return subprocess.check_output(command, text=True)


def exported_functions():
    return set(re.findall(r" T (\w+)", output("nm", "--dynamic", "--defined-only", LIBRARY)))


def python_names():
    """Pairs of a module and a name. The package itself offers the names of dbapi."""
    files = (ROOT / "bindings/python/libdqlitepy").glob("[!_]*.py")
    modules = [libdqlitepy, *(importlib.import_module(f"libdqlitepy.{file.stem}") for file in files)]
    return {(module.__name__.removesuffix(".dbapi"), name) for module in modules for name in getattr(module, "__all__", [])}


def entries(folder, pattern):
    """Pairs of a page's title and a name."""
    pages = [page.read_text() for page in folder.iterdir()]
    return {(page[2:].partition("\n")[0], name) for page in pages for name in re.findall(pattern, page)}


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "bindings/python"), "DQLITEPY_LIBRARY": str(LIBRARY)}
    subprocess.run([sys.executable, TOOLS / "sources.py", PROGRAM, folder], env=environment, check=True)
    return folder / "docs/reference"


@pytest.mark.xdist_group("site")
class TestCompleteness:
    def test_c_functions(self, reference):
        assert {name for _, name in entries(reference / "c-api", r"\{c:function\} .*?(\w+)\(")} == exported_functions()

    def test_c_constants_and_types(self, reference):
        names = re.compile(r"\bdqlitepy_\w+\b(?!\.h)", re.IGNORECASE)
        signatures = " ".join(signature for _, signature in entries(reference / "c-api", r":::\{c:\w+\} (.*)"))
        assert set(names.findall(signatures)) == set(names.findall(output("cc", "-E", "-P", ROOT / "include/dqlitepy_ffi.h")))

    def test_python(self, reference):
        opens = {("libdqlitepy", "open"), ("libdqlitepy.aio", "open")}
        assert entries(reference / "python-api", r"\n\.\. \S+:: (\w+)") == python_names() | opens

    def test_options(self, reference):
        completed = re.findall(r'(\w+)\)\n\s*opts="(.*)"', output(PROGRAM, "completions", "bash"))
        options = {(re.sub("__(subcmd__)?", " ", command), word) for command, words in completed for word in words.split()}
        options = {(command, word) for command, word in options if word.startswith("--")}
        assert ("dqlitepy serve", "--backup-keep") in options
        hidden = {("dqlitepy init", "--attach")}  # which it refuses
        hidden |= {("dqlitepy init", "--private"), ("dqlitepy run", "--private")}  # the default on loopback
        hidden |= {("dqlitepy recover", "--configured-backup")}  # which the configuration file supplies
        assert options - hidden - entries(reference / "commands", r"\{option\} .*?(--[\w-]+)") == set()

    def test_variables_of_options(self, reference):
        """test_environment_list.py compares the same page with the source."""
        variables = {name for _, name in entries(reference / "commands", r"\[env: (\w+)")}
        assert variables
        assert variables - set(re.findall(r"`(\w+)`", (reference / "environment.md").read_text())) == set()


def test_an_entry_without_a_description_fails_the_build(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(TOOLS)
    monkeypatch.setattr(libdqlitepy.Cursor.fetchall, "__doc__", None)
    end = "/* dqlitepy:cdef:end */"
    header = (ROOT / "include/dqlitepy.h").read_text().replace(end, f"int dqlitepy_new(void);\n{end}")
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\necho 'About\n\nUsage: dqlitepy\n\nOptions:\n      --new <N>  [default: 1]\n  -h  Help'")
    program.chmod(0o755)
    for kind, arguments, name in [("c", [header], "dqlitepy_new"), ("python", [], "fetchall"), ("command", [program], "--new")]:
        with pytest.raises(SystemExit, match=f"{name}.* has no description"):
            importlib.import_module(f"{kind}_reference").pages(*arguments)


@pytest.mark.long
@pytest.mark.downloads
@pytest.mark.alone
@pytest.mark.needs("chromium", "npm")
def test_a_browser_searches_the_site_and_needs_no_other_host(tmp_path):
    subprocess.run([TOOLS / "build", tmp_path], check=True)
    site = tmp_path / "html"
    anchors = set(re.findall(r'\.html#([\w.]+)"', (site / "genindex.html").read_text()))
    assert {f"c.{name}" for name in exported_functions()} | {".".join(pair) for pair in python_names()} <= anchors
    with closing(Browser(tmp_path)) as browser:
        for words, result in [
            ("dqlitepy_rows_step", "C function"),
            ("in_transaction", "Connection.in_transaction"),
            ("--backup-keep", "--backup-keep"),
            ("DQLITEPY_TLS_READER_CA", "Environment variables"),
        ]:
            browser.call("Page.navigate", url=f"{site.as_uri()}/search.html?q={words}")
            browser.wait_for("ul.search li:first-child", result)
        browser.call("Page.navigate", url=f"{site.as_uri()}/docs/internals/architecture.html")
        browser.wait_for(".mermaid svg", "bindings/rust")
        browser.wait_for(".sidebar-tree a", "Troubleshooting")
        urls = [event["request"]["url"] for event in browser.reported("Network.requestWillBeSent")]
        assert urls
        assert [url for url in urls if not url.startswith((site.as_uri(), "data:"))] == []
