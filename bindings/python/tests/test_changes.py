"""Waiting for changes: on members of every role, and without a node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from ctypes import byref, c_uint64

import pytest
from support import free_address

import libdqlitepy as db
from libdqlitepy import aio

TIMEOUT, NOLEADER = 100, 5


def await_in_c(connection, since):
    version = c_uint64()
    return db._lib.dqlitepy_session_await_change(c_uint64(connection._session), c_uint64(since), byref(version))


def follows_changes(watcher, writer):
    writer.executescript("CREATE TABLE IF NOT EXISTS t (a); DELETE FROM t")
    with ThreadPoolExecutor() as threads:
        for count in range(1, 4):
            version = watcher.database_version()
            assert watcher.wait_for_change(version, timeout=0.1) is None
            waiting = threads.submit(watcher.wait_for_change, version, timeout=120)
            writer.executescript("INSERT INTO t VALUES (1)")
            assert waiting.result(60) > version
            assert watcher.execute("SELECT count(*) FROM t").fetchone() == (count,)
    version = watcher.database_version()
    writer.executescript("DELETE FROM t")
    assert watcher.wait_for_change(version, timeout=0) > version


@pytest.mark.smoke
def test_on_the_leader(node, database, connection):
    follows_changes(db.connect(node, database), connection)


def test_without_a_node(node, database, connection):
    watcher = db.connect(addresses=node.address, database=database)
    follows_changes(watcher, connection)
    version = watcher.database_version()
    db.connect(node, f"other-{database}").executescript("CREATE TABLE t (a)")
    assert watcher.wait_for_change(version, timeout=0.2) is None


@pytest.fixture
def pair(tmp_path):
    """A leader, and a second node whose role the test chooses."""
    first, second = free_address(), free_address()
    nodes = [
        db.Node(address, tmp_path / address, cluster=[first], voters=1, standbys=0, timeout_ms=30_000)
        for address in (first, second)
    ]
    for node in nodes:
        node.start()
    yield nodes
    for node in nodes:
        node.close()


def test_on_a_spare_and_on_a_removed_member(pair):
    leader, other = pair
    writer, watcher = db.connect(leader), db.connect(other, read_mode="bounded:60000")
    with db.Client([leader.address]) as client:
        assert [member.role for member in client.cluster() if member.id == other.id] == [db.SPARE]
        follows_changes(watcher, writer)
        client.remove(other.id)
        follows_changes(watcher, writer)


def test_not_changed_is_reported_only_if_the_leader_confirms_it(pair):
    leader, other = pair
    writer, watcher = db.connect(leader), db.connect(other)
    version = watcher.database_version()
    db._lib.dqlitepy_session_set_timeout(watcher._session, 1)
    assert await_in_c(watcher, version) == TIMEOUT
    writer.executescript("CREATE TABLE t (a)")
    assert await_in_c(watcher, version) == 0
    version = watcher.database_version()
    leader.stop()
    assert await_in_c(watcher, version) == NOLEADER
    with pytest.raises(db.NoLeaderError, match="not known whether"):
        watcher.wait_for_change(version, timeout=0)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(watcher.wait_for_change, version, timeout=120)
        leader.start()
        db.connect(leader).executescript("DROP TABLE t")
        assert waiting.result(60) > version


def test_close_ends_a_wait_and_wrong_arguments_are_refused(node, database):
    connection = db.connect(node, database)
    for wrong in ({"since": -1}, {"since": None}, {"timeout": -1}):
        with pytest.raises(db.ProgrammingError):
            connection.wait_for_change(**wrong)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(connection.wait_for_change, 2**63, timeout=120)
        assert connection.wait_for_change(2**63, timeout=0.1) is None
        connection.close()
        with pytest.raises(db.ProgrammingError, match="closed"):
            waiting.result(60)


@pytest.mark.parametrize("has_node", [True, False])
def test_with_asyncio(node, database, has_node):
    async def main():
        target = {"node": node} if has_node else {"addresses": node.address}
        async with aio.connect(database=database, autocommit=True, **target) as connection:
            version = await connection.database_version()
            assert await connection.wait_for_change(version, timeout=0.1) is None
            waits = asyncio.gather(*(connection.wait_for_change(version) for _ in range(40)))
            await connection.execute("CREATE TABLE t (a)")
            assert min(await asyncio.wait_for(waits, 60)) > version
            waiting = asyncio.create_task(connection.wait_for_change(2**63))
            await asyncio.sleep(0)
        with pytest.raises(db.ProgrammingError, match="closed"):
            await waiting

    asyncio.run(main())
