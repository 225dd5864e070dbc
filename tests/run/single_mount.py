"""Fixtures and statements for a mount on one host."""

import os
from contextlib import ExitStack, closing

import pytest
from support import PROGRAM
from support.harness import Cluster

from .hosts import Host, execute, unmount_below
from .mounts import DRIVERS, Connections

pytestmark = pytest.mark.needs("fuse", "sqlite3")
as_root = pytest.mark.needs("root")
CREATE, INSERT, COUNT = ("CREATE TABLE t(a)", "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t")
EXCLUSIVE, LOOK = ("PRAGMA locking_mode = EXCLUSIVE", "SELECT 1 FROM sqlite_schema WHERE 0")


@pytest.fixture(scope="module")
def mounted(tmp_path_factory):
    work = tmp_path_factory.mktemp("mounted")
    with Cluster(work, 1, node=Host) as cluster:
        yield cluster[1].start("--mount", "--except", "*.local").ready()
        print(cluster[1].log())
    unmount_below(work)


@pytest.fixture(scope="module", params=DRIVERS)
def program(request):
    pytest.importorskip(request.param, reason="needs Python 3.11, for APSW")
    with closing(Connections(request.param)) as connections:
        yield connections


@pytest.fixture
def path(mounted):
    return mounted.folder / f"{os.urandom(4).hex()}.db"


@pytest.fixture
def spawn():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(Connections()))


def in_cluster(host, path, statement):
    """Asks a session, which knows nothing of the mount."""
    (name,) = (it["database"] for it in host.listed() if it["path"] == path.name and not it["deleted"])
    return execute(PROGRAM, host.address, name, statement).stdout.strip()


def shell(host, script, **options):
    return execute("sh", "-ec", script, cwd=host.folder, **options)
