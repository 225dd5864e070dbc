"""The leader accepts a commit only while the rows that its fences name have their values."""

import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import support
from support import wire
from support.program import servers, status
from support.seeds import chosen_seed

from .hosts import Host, connect, marker, one

READONLY_DBMOVED = 1032


def is_accepted(db, value=1):
    try:
        db.execute("INSERT INTO t VALUES (?)", [value])
    except sqlite3.OperationalError as error:
        assert error.sqlite_errorcode == READONLY_DBMOVED, one(db, "PRAGMA dqlitepy_error")
        assert not db.in_transaction
        return False
    return True


@pytest.fixture
def databases(tmp_path):
    """A database of rules, one of data, and a function that opens the latter behind a fence."""
    address = support.free_address()

    def opened(name, more=""):
        return connect(f"file:{tmp_path}/{name}?vfs=dqlitepy&alias=yes&cluster={address}{more}", uri=True, timeout=60)

    with Host(marker(tmp_path / "own.db", address=address, dir="node", storage="file")) as member:
        member.sql("CREATE TABLE t(a)")
        rules, data = opened("rules"), opened("data")
        rules.execute("CREATE TABLE rule(filler, state)")
        data.execute("CREATE TABLE t(a)")
        yield rules, data, lambda fence: closing(opened("data", f"&fence={fence}"))


@pytest.mark.needs("sqlite_errorcode")
def test_a_fence_holds_exactly_when_select_finds_its_row(databases):
    rules, data, fenced = databases
    chance, accepted = random.Random(chosen_seed(1)), 0
    rowids = [-(2**63), 2**63 - 1, *(chance.getrandbits(chance.randrange(1, 63)) * chance.choice([1, -1]) for _ in range(600))]
    for _ in range(6):
        rules.execute("BEGIN")
        for rowid in chance.sample(rowids, 400):
            filler = chance.choice([None, 0.5, rowid, bytes(chance.randrange(4040, 4070)), "x" * chance.randrange(13000)])
            state = chance.choice(["live", "live", "live", b"live", "lives", None])
            rules.execute("REPLACE INTO rule(rowid, filler, state) VALUES (?, ?, ?)", [rowid, filler, state])
        rules.execute("DELETE FROM rule WHERE rowid % 7 = ?", [chance.randrange(7)])
        rules.execute("COMMIT")
        for rowid in rowids[:2] + chance.sample(rowids, 30):
            holds = one(rules, "SELECT count(*) FROM rule WHERE rowid = ? AND state = 'live'", rowid)
            with fenced(f"rules/2/{rowid}/1=live") as db:
                assert is_accepted(db) == holds, rowid
                accepted += holds
                assert one(db, "SELECT count(*) FROM t") == accepted
    assert 40 < accepted == one(data, "SELECT count(*) FROM t") < 150


@pytest.mark.parametrize(("size", "rounds"), [(1, 40), (12 << 20, 3)])
@pytest.mark.needs("sqlite_errorcode")
def test_no_commit_follows_the_change_of_its_row(databases, size, rounds):
    """The large commits travel in several entries of the log."""
    rules, data, fenced = databases

    def write(token):
        with fenced(f"rules/2/1/1={token}") as db:
            return next(count for count in range(10_000) if not is_accepted(db, bytes(size)))

    rules.execute("INSERT INTO rule VALUES (NULL, '0')")
    with ThreadPoolExecutor() as pool:
        for token in range(rounds):
            writers = [pool.submit(write, token) for _ in range(2)]
            support.wait_until(lambda: one(data, "SELECT count(*) FROM t"), 60, "a commit")
            rules.execute("UPDATE rule SET state = ?", [str(token + 1)])
            seen = one(data, "SELECT count(*) FROM t")
            assert sum(writer.result() for writer in writers) == seen == one(data, "SELECT count(*) FROM t")
            data.execute("DELETE FROM t")


@pytest.mark.long
def test_commits_that_share_an_entry_do_not_follow_the_change_of_their_row(tmp_path):
    """They pass their fence and then gather while the disk is busy, so the change can overtake them."""

    insert = wire.message(wire.EXEC_SQL, wire.word(0) + wire.text("INSERT INTO t VALUES (dqlitepy_fence('rules/2/1/0=1'))"))
    with servers(tmp_path, 1) as cluster, ExitStack() as stack:
        rules, *writers = (stack.enter_context(wire.Wire(cluster.list).open(name)) for name in ["rules", *["data"] * 8])
        rules.execute("CREATE TABLE rule AS SELECT '1' AS state")
        writers[0].execute("CREATE TABLE t(a)")
        for _ in range(40):
            rules.execute("UPDATE rule SET state = '1'")
            # Only statements that run on the event loop can share a commit.
            for is_last in [*[False] * 5, True]:
                for session in writers:
                    session.send(insert)
                if is_last:
                    rules.execute("UPDATE rule SET state = '0'")
                assert {session.response()[0] for session in writers} == {wire.RESULT} or is_last
            versions = {it["name"]: it["version"] for it in status(cluster)["members"][0]["databases"]}
            assert versions["data"] < versions["rules"]


@pytest.mark.needs("sqlite_errorcode")
def test_a_fence_without_its_row_refuses_and_a_malformed_one_does_not_open(databases):
    rules, _, fenced = databases
    rules.execute("INSERT INTO rule VALUES (NULL, 'live')")
    for fence in ["missing/2/1", "rules/0/1", "rules/99/1", "rules/2/1/7=live", "rules/2/1/1=live,rules/2/2"]:
        with fenced(fence) as db:
            assert not is_accepted(db), fence
    with fenced("rules") as db, pytest.raises(sqlite3.OperationalError, match="unable to open"):
        db.execute("SELECT * FROM t")
