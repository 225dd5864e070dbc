"""A commit to several databases that the leader refuses changes none of them."""

import itertools
import random
import sqlite3
import struct
from contextlib import closing

import pytest
import support
from support import wire
from support.seeds import chosen_seed

from .hosts import Host, connect, marker, one

COMMIT_FENCED, PREPARES = 213, 3


@pytest.fixture
def address(tmp_path):
    """The address of a node whose databases can grow by about 1 MiB."""
    address = support.free_address()
    with Host(marker(tmp_path / "own.db", address=address, dir="node", memory_limit_mb=16, storage="memory")) as member:
        member.sql(f"CREATE TABLE t AS SELECT zeroblob({7 << 20})")
        yield address


@pytest.mark.parametrize("journal", ["delete", "memory", "truncate"])
def test_random_transactions_change_all_their_databases_or_none(tmp_path, address, journal):
    paths = [marker(tmp_path / name, cluster=address) for name in "abc"] + [tmp_path / "plain"]
    observers = {path: connect(path) for path in paths}
    for db in observers.values():
        db.execute("CREATE TABLE t AS SELECT 0 AS step, NULL AS filler")
    chance, model, refused, steps = random.Random(chosen_seed(journal)), dict.fromkeys(paths, 0), 0, itertools.count(1)
    for _ in range(10):
        schemas = dict(zip(["main", "x", "y", "z"], chance.sample(paths, 4), strict=True))
        with closing(connect(schemas["main"])) as db:
            for schema, path in schemas.items():
                if schema != "main":
                    db.execute("ATTACH ? AS ?", [str(path), schema])
                db.execute(f"PRAGMA {schema}.journal_mode = {journal}")
                db.execute(f"PRAGMA {schema}.synchronous = {chance.choice(['OFF', 'FULL', 'FULL'])}")
                db.execute(f"PRAGMA {schema}.cache_size = {chance.choice([10, 2000])}")
            for step in itertools.islice(steps, 5):
                changed, ends = chance.sample(list(schemas), chance.randint(1, 4)), chance.choice(["COMMIT"] * 5 + ["ROLLBACK"])
                # Each of two large parts would fit alone.
                large = [it for it in changed if schemas[it].name != "plain"][:2]
                overflows = len(large) == 2 and chance.random() < 0.6
                db.execute(chance.choice(["BEGIN", "BEGIN IMMEDIATE"]))
                for schema in changed:
                    size = 600_000 if overflows and schema in large else chance.randrange(50_000)
                    db.execute(f"UPDATE {schema}.t SET step = ?, filler = zeroblob(?)", [step, size])
                if overflows and ends == "COMMIT":
                    with pytest.raises(sqlite3.OperationalError, match="full"):
                        db.execute(ends)
                    refused += 1
                else:
                    db.execute(ends)
                    model |= {schemas[it]: step for it in changed if ends == "COMMIT"}
                assert {path: one(db, f"SELECT step FROM {schema}.t") for schema, path in schemas.items()} == model
                assert {path: one(other, "SELECT step FROM t") for path, other in observers.items()} == model
            assert one(db, "PRAGMA integrity_check") == "ok"
    assert refused > 5


def test_other_writers_cannot_take_reserved_room(tmp_path, address):
    other, grow = connect(marker(tmp_path / "other", cluster=address)), "CREATE TABLE t AS SELECT zeroblob(600000)"
    with closing(connect(tmp_path / "plain")) as db:
        db.executescript(f"PRAGMA journal_mode = WAL; {grow}")
    pages = (tmp_path / "plain").read_bytes()
    numbers = struct.pack(f"<{len(pages) // 4096}Q", *range(1, len(pages) // 4096 + 1))
    with wire.Wire(address).open("reserving") as reserving:
        reserving.execute("BEGIN IMMEDIATE")
        blobs = b"".join(wire.word(len(blob)) + blob for blob in (numbers, pages))
        reserving.call(COMMIT_FENCED, wire.word(PREPARES) + wire.text("") + blobs, wire.EMPTY)
        with pytest.raises(sqlite3.OperationalError, match="full"):
            other.execute(grow)
        reserving.execute("ROLLBACK")
        other.execute(grow)


@pytest.mark.needs("sqlite_errorcode")
def test_a_partial_commit_is_reported_as_an_unknown_outcome(tmp_path, address):
    """The first part changes the row of the second part's fence, so the second fails only after all checks."""
    db = connect(marker(tmp_path / "first", cluster=address))
    db.execute("CREATE TABLE rule AS SELECT 'live' AS state")
    db.execute("ATTACH ? AS second", [str(marker(tmp_path / "second", cluster=address, fence="first/2/1/0=live"))])
    with pytest.raises(sqlite3.OperationalError) as caught:
        db.executescript("BEGIN; UPDATE rule SET state = 'gone'; CREATE TABLE second.t(a); COMMIT")
    assert caught.value.sqlite_errorname == "SQLITE_IOERR_FSYNC"
    assert "committed to 1 of its other databases" in one(db, "PRAGMA second.dqlitepy_error")
    assert (one(db, "SELECT state FROM rule"), one(db, "SELECT count(*) FROM second.sqlite_schema")) == ("gone", 0)
    assert not list(tmp_path.glob("*-mj*"))


@pytest.mark.parametrize("way", ["attached", "two connections"])
def test_a_transaction_that_has_lost_one_of_its_locks_does_not_deadlock_with_the_new_holder(tmp_path, way):
    address = support.free_address()
    own = marker(tmp_path / "own.db", address=address, dir="node")
    first, second = (marker(tmp_path / name, cluster=address) for name in "ab")
    with Host(own) as member:
        member.sql("CREATE TABLE t(a)")
        db = connect(first)
        inner = db if way == "attached" else connect(":memory:")
        inner.execute("ATTACH ? AS second", [str(second)])
        inner.execute("CREATE TABLE second.u(a)")
        db.executescript("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES ('lost')")
    with Host(own) as member, Host(first) as successor:
        member.sql("SELECT * FROM t")
        inner.execute("SAVEPOINT inner")
        inner.execute("INSERT INTO u VALUES ('lost')")
        for sql in (f"ATTACH '{second}' AS second", "PRAGMA busy_timeout = 4500", "BEGIN", "INSERT INTO t VALUES ('kept')"):
            successor.sql(sql)
        successor.send("db.execute('INSERT INTO u SELECT * FROM t'); db.commit()")
        with pytest.raises(sqlite3.OperationalError):
            db.execute("COMMIT")
        inner.rollback()
        successor.receive()
        assert successor.sql("SELECT * FROM t, u") == [("kept", "kept")]


def test_a_transaction_locks_a_second_database_after_another_process_has_taken_the_node_over(tmp_path):
    settings = {"address": support.free_address(), "dir": "node"}
    first, second = (marker(tmp_path / name, **settings) for name in "ab")
    with Host(first) as keeper:
        keeper.sql("CREATE TABLE t(a)")
        with Host(first) as writer:
            for sql in (f"ATTACH '{second}' AS second", "CREATE TABLE second.u(a)", "BEGIN", "INSERT INTO t VALUES (1)"):
                writer.sql(sql)
            keeper.kill()
            for sql in ("PRAGMA busy_timeout = 1000", "INSERT INTO u VALUES (2)", "COMMIT"):
                writer.sql(sql)
            assert writer.sql("SELECT * FROM t, u") == [(1, 2)]
