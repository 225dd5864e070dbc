"""docs/reference/environment.md lists exactly the DQLITEPY_ variables that the product and its build read."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SOURCES = (
    "src crates program tools bindings vendor packaging build.rs Makefile scripts/setup scripts/static-lib scripts/rustc"
).split()
NOT_THE_PRODUCT = re.compile(r"(^|/|_)test(s|ing)?(/|\.rs$|$)|^packaging/check|\.(md|pyc)$|^vendor/(dqlite|sqlite|\.fetch)/")
# A variable is read by its name in quotes, or by a shell's expansion.
READ = re.compile(r"""["'](DQLITEPY_[A-Z0-9_]+)["']|\$[{(]?(DQLITEPY_[A-Z0-9_]+)""")
# Macros that the build defines for the C compiler.
MACROS = {"DQLITEPY_SANITIZED"}
# Variables that have the name of one of the header's constants.
ALSO_CONSTANTS = {"DQLITEPY_SQL"}


def variables_in(text):
    return {quoted or expanded for quoted, expanded in READ.findall(text)}


def variables_that_are_read():
    found = (path for source in SOURCES for path in (ROOT / source, *(ROOT / source).rglob("*")))
    names = [str(path.relative_to(ROOT)) for path in found]
    files = [ROOT / name for name in names if not NOT_THE_PRODUCT.search(name) and (ROOT / name).is_file()]
    constants = set(re.findall(r"#define (DQLITEPY_\w+)", (ROOT / "include/dqlitepy.h").read_text())) - ALSO_CONSTANTS
    return {name for file in files for name in variables_in(file.read_text(errors="replace"))} - constants - MACROS


def test_the_search_finds_each_way_to_read_a_variable():
    text = "env::var(\"DQLITEPY_A\"); environ.get('DQLITEPY_B'); ${DQLITEPY_C-} $DQLITEPY_D $(DQLITEPY_E); return DQLITEPY_F"
    assert variables_in(text) == {f"DQLITEPY_{letter}" for letter in "ABCDE"}


def test_the_list_is_complete_and_has_no_unused_variable():
    listed = set(re.findall(r"`(DQLITEPY_\w+)`", (ROOT / "docs/reference/environment.md").read_text()))
    # A name that ends with an underscore is a prefix.
    assert not {name for name in variables_that_are_read() ^ listed if not name.endswith("_")}
