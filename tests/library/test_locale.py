"""No result depends on the locale of the host program."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import harness

# The functions of the C library that compare, classify or convert by the locale.
BY_LOCALE = re.compile(
    r"__ctype_\w+|strn?casecmp|strcasestr|tow?(lower|upper)|isw?(alnum|alpha|lower|upper|print|punct|space)|strto(d|f|ld)|atof"
    r"|str(coll|xfrm|ftime|ptime)|alphasort(64)?|regcomp|fnmatch|glob(64)?|mb\w*towcs?|(set|use)locale|localeconv|nl_langinfo"
)
PROGRAM = """
import locale, sys, support, libdqlitepy
locale.setlocale(locale.LC_ALL, sys.argv[1])
node = support.running_node(sys.argv[2], sys.argv[3])
node.exec("begin immediate; create table i(a datetime, b timestamp, c date, d boolean, e real, f text collate nocase); commit")
node.exec("insert into I values (1, '2020-01-02 03:04:05', 3, 1, '1.5', 'I')")
for sql in [
    "select * from i",
    "select upper('i'), lower(f), f like 'i', f = 'i', f regexp '(?i)i', e || '', printf('%.2f', e), json_array(e), 1e-7 from i",
    "pragma TABLE_INFO(i)",
]:
    print(ascii([node.query(sql), libdqlitepy.connect(node, "test.db").execute(sql).fetchall()]))
support.end(node)
"""


@pytest.mark.parametrize("name", ["libdqlitepy.so", "libdqlitepy_preload.so"])
def test_no_function_that_follows_the_locale_is_linked(name):
    listed = subprocess.check_output(["nm", "-D", "-u", Path(harness.LIBRARY).with_name(name)], text=True)
    functions = [line.split()[-1].split("@")[0] for line in listed.splitlines()]
    assert "__errno_location" in functions
    assert list(filter(BY_LOCALE.fullmatch, functions)) == []


@pytest.mark.needs("localedef", Path("/usr/share/i18n/locales/tr_TR"))
@pytest.mark.long
def test_results_are_the_same_in_turkish(tmp_path, address):
    """It has a decimal comma, and its capital of "i" is not "I"."""
    subprocess.run(["localedef", "-i", "tr_TR", "-f", "ISO-8859-9", tmp_path / "tr_TR"], check=True)
    environment = os.environ | {"LOCPATH": str(tmp_path), "PYTHONPATH": os.pathsep.join(sys.path)}
    usual, turkish = (
        subprocess.check_output(
            [sys.executable, "-c", PROGRAM, name, address, tmp_path / f"data-{name}"], env=environment, timeout=120
        )
        for name in ("C", "tr_TR")
    )
    assert b"1970-01-01T00:00:01Z" in usual
    assert turkish == usual
