"""A session whose transaction can be lost, beside another writer."""

import ctypes
import itertools
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from libdqlitepy import TransactionLostError
from libdqlitepy._library import lib

from .replaying import metric, proxied_node

pytestmark = pytest.mark.filterwarnings("ignore:a transaction was rolled back")
names = (f"replay{number}.db" for number in itertools.count())
SCHEMA = "CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2); CREATE TABLE mark(m)"
NUMBERS = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 10) "
# Five messages, of which only the second depends on the table.
LONG = NUMBERS + "SELECT n, zeroblob(40000), iif(n = 3, (SELECT max(a) FROM t), 0) FROM s"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with proxied_node(tmp_path_factory.mktemp("node")) as node:
        yield node


class Scene:
    """`db` has replay and goes through the proxy; `other` does neither."""

    def __init__(self, node, stack):
        self.node, self.proxy, self.stack, self.name = node, node.proxy, stack, next(names)
        # The proxy's threads use this connection too.
        self.other = stack.enter_context(closing(libdqlitepy.connect(node, self.name, autocommit=True, check_same_thread=False)))
        self.other.executescript(SCHEMA)
        self.connect(replay=True)

    def connect(self, **options):
        self.db = libdqlitepy.connect(addresses=[self.node.address], database=self.name, autocommit=True, **options)
        self.stack.callback(self.db.close)

    def begin(self):
        self.db.execute("BEGIN")
        self.db.execute("INSERT INTO mark VALUES (1)")
        return self.db

    def commit(self, meanwhile=lambda: None):
        before = metric("replays")
        self.proxy.cut("COMMIT", meanwhile)
        self.db.execute("COMMIT")
        assert self.rows("SELECT m FROM mark") == [(1,)] and metric("replays") > before

    def fail(self, reason, meanwhile=lambda: None):
        with pytest.raises(TransactionLostError, match=reason):
            self.commit(meanwhile)
        self.check_lost()

    def check_lost(self):
        with pytest.raises(TransactionLostError):
            self.db.execute("INSERT INTO mark VALUES (2)")
        self.other.executescript("BEGIN IMMEDIATE; COMMIT")
        self.db.rollback()
        assert self.rows("SELECT m FROM mark") == []

    def rows(self, sql):
        return self.other.execute(sql).fetchall()


@pytest.fixture
def scene(node):
    with ExitStack() as stack:
        yield Scene(node, stack)
    unused = node.proxy.fault or node.proxy.countdowns
    node.proxy.fault, node.proxy.always, node.proxy.unknown, node.proxy.countdowns = None, None, None, []
    assert not unused, "the fault did not happen"


CHANGE = "UPDATE t SET a = 7 WHERE id = 2"


def open_rows(session, sql):
    rows = ctypes.c_uint64()
    assert lib.dqlitepy_session_query(ctypes.c_uint64(session), sql.encode(), ctypes.c_int64(-1), ctypes.byref(rows)) == 0
    return rows
