"""Counts the round trips of a session to a leader on another host."""

import itertools
import socket
from contextlib import closing, suppress

import libdqlitepy
import pytest
import support
from support import wire
from support.forwarder import Forwarder, copy, in_background, requests

from .replaying import as_distant

NUMBERS = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s LIMIT ?) SELECT n FROM s"
names = (f"trips{number}.db" for number in itertools.count())


class Counter(Forwarder):
    """Keeps INTERRUPT back until the next request, so that a client which waits for its answer fails."""

    round_trips = 0

    def serve(self, client):
        with closing(self.connect(client)) as server:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            in_background(copy, server.socket, client)
            unsent = b""
            for kind, header, body in requests(client):
                unsent += header + body
                with suppress(BlockingIOError):
                    if kind == wire.INTERRUPT or client.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                        continue
                self.round_trips += 1
                server.send(unsent)
                unsent = b""

    def count(self, work):
        before = self.round_trips
        work()
        return self.round_trips - before


@pytest.fixture(scope="module")
def counter(tmp_path_factory):
    address, bind = support.free_address(), support.free_address()
    folder = tmp_path_factory.mktemp("node")
    with closing(Counter(address, bind)) as counter, libdqlitepy.Node(as_distant(address), folder, bind_address=bind):
        yield counter


@pytest.fixture
def db(counter):
    options = {"addresses": [as_distant(counter.address)], "database": next(names), "autocommit": True, "replay": True}
    with closing(libdqlitepy.connect(**options)) as db:
        db.executescript("CREATE TABLE t(a UNIQUE); BEGIN; INSERT INTO t VALUES (0)")
        yield db
        db.rollback()


# One more round trip may renew the connection's token, and a busy leader may leave a part of a bulk request to the next.
SPARE = 3


def test_a_batch_with_returning(counter, db):
    cursor, sets = db.cursor(), [[it] for it in range(1, 101)]
    assert counter.count(lambda: cursor.executemany("INSERT INTO t VALUES (?) RETURNING a", sets)) <= 2 + SPARE
    assert cursor.rowcount == 100
    with pytest.raises(libdqlitepy.IntegrityError):
        db.executemany("INSERT INTO t VALUES (? + 200) RETURNING a", [[1], [2], [1]])
    assert db.execute("SELECT count(*) FROM t").fetchall() == [(101,)]


def test_new_texts(counter, db):
    assert counter.count(lambda: [db.execute(f"INSERT INTO t VALUES ({it} + ?)", [1]) for it in range(400)]) <= 400 + SPARE
    assert db.execute("SELECT sum(a) FROM t").fetchall() == [(400 * 401 // 2,)]
    for run in (db.execute, db.execute, db.executemany):
        with pytest.raises(libdqlitepy.OperationalError, match="no such table"):
            run("INSERT INTO absent VALUES (1)", [])
    assert db.in_transaction


def test_errors_of_constraints(counter, db):
    def fail(conflict):
        with pytest.raises(libdqlitepy.IntegrityError):
            db.execute(f"INSERT OR {conflict} INTO t VALUES (?)", [0])

    assert counter.count(lambda: [fail("ABORT") for _ in range(20)]) <= 21 + SPARE
    assert db.in_transaction
    fail("ROLLBACK")
    assert not db.in_transaction


def test_many_statements_are_finalized_together(counter, db):
    db.commit()
    db.run_whole(["PRAGMA user_version = 1", *(f"INSERT INTO t VALUES ({it}) RETURNING a" for it in range(1, 401))])
    assert counter.count(lambda: db.execute("INSERT INTO t VALUES (?)", [-1])) <= 2 + SPARE


def test_results_need_one_round_trip_whether_they_are_read_or_closed(counter, db):
    def read(count):
        with closing(db.execute(NUMBERS, [12_000])) as cursor:
            assert cursor.fetchmany(count)[-1] == (count,)

    assert counter.count(lambda: [read(count) for count in [1, 1, 12_000] * 5]) == 15
