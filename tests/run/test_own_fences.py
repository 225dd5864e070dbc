"""A fence that the program names in a URI applies beside those of `run`."""

import re
import sys

import pytest
from support import ROOT

from .hosts import execute

JOB = """
import sqlite3, sys
import libdqlitepy
with libdqlitepy.connect(addresses=sys.argv[1]).hold_lease("job", seconds=600) as lease:
    db = sqlite3.connect(sys.argv[2] + lease.status().fence, uri=True)
    db.execute("CREATE TABLE t(a)")
try:
    db.execute("DROP TABLE t")
except sqlite3.OperationalError as error:
    print(error)
"""


def manuals_uri():
    (uri,) = re.findall(r"file:app\.db\?\S*fence=", (ROOT / "docs/using/leases.md").read_text())
    return uri


def test_a_preloaded_program_fences_its_connection_with_a_lease(shared):
    for uri in "file:fenced.db?fence=", manuals_uri():
        assert "readonly database" in shared.attach(sys.executable, "-c", JOB, shared.address, uri).stdout
    assert sorted(it["path"] for it in shared.listed()) == ["app.db", "fenced.db"]


@pytest.mark.needs("fuse")
def test_the_manuals_uri_does_not_open_where_nothing_would_fence_it(host):
    host.start("--mount").ready()
    done = execute(sys.executable, "-c", JOB, host.address, manuals_uri(), cwd=host.folder, check=False)
    assert "no such vfs" in done.stderr and host.listed() == []
