"""Reads run beside the transactions of other threads and tasks. One that waited would time out in these tests."""

import asyncio
import gc
import itertools
from contextlib import ExitStack, closing, suppress
from contextvars import Context

import pytest
import shared_connections
from interruptions import at_bytecode, press_ctrl_c
from shared_connections import INSERT, queued, stored, write, write_async
from support import free_address, wait_until

import libdqlitepy as db
from libdqlitepy._driver import spares
from libdqlitepy._library import check, lib

other, pool, run = shared_connections.other, shared_connections.pool, shared_connections.run  # fixtures

ALL, LOCAL_READS = "SELECT a FROM t", "dqlitepy_node_linearizable_reads_total"
VERSION = "SELECT * FROM pragma_data_version"  # a read-only transaction allows no PRAGMA statement
WIDE = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 50) SELECT i, zeroblob(30000) FROM n"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"


def in_snapshot(connection, sql=ALL):
    with connection.transaction(read_only=True) as tx:
        return tx.execute(sql).fetchall()


def download(connection):
    with connection.transaction(read_only=True):
        while True:
            yield stored(connection)


@pytest.mark.parametrize("form", ["transaction", "run_transaction"])
def test_reads_see_the_latest_commit(connection, other, pool, form):
    def work(it):
        it.execute(INSERT, [2])
        assert pool.submit(lambda: (stored(connection), in_snapshot(connection))).result() == ([1], [(1,)])
        assert pool.submit(cursor.execute, WIDE).result().fetchone()[0] == 0

    write(connection, 1)
    cursor = connection.cursor()
    write(connection.transaction(), then=lambda: work(connection)) if form == "transaction" else connection.run_transaction(
        work
    )
    cursor.execute(INSERT, [3]).connection.commit()
    assert stored(other) == [1, 2, 3]


@pytest.mark.parametrize("form", ["transaction", "block"])
def test_reads_pass_a_thread_that_waits_for_the_write_lock(connection, other, pool, form):
    unread = connection.execute(WIDE)
    with other.transaction():
        waiting = pool.submit(write, connection if form == "block" else connection.transaction(), 1)
        wait_until(lambda: connection._turns.running)
        assert (stored(connection), in_snapshot(connection), len(list(unread))) == ([], [], 50)
    assert (waiting.result(), stored(connection)) == (None, [1])


def test_reads_pass_a_task_that_waits_for_the_write_lock(other, run):
    async def work(shared):
        unread = await shared.execute(WIDE)
        with other.transaction():
            waiting = asyncio.create_task(write_async(shared.transaction(), 1))
            await asyncio.sleep(0)
            assert len(await unread.fetchall()) == 50
            assert await asyncio.gather(*(shared.execute_fetchall(ALL) for _ in range(20))) == [[]] * 20
        async with shared.transaction(read_only=True) as tx:
            before = await tx.execute_fetchall(ALL)
            await waiting
            assert await asyncio.create_task(shared.execute_fetchall(ALL)) == before
        assert await shared.execute_fetchall(ALL) == [(1,)]

    run(work)


def test_a_task_sees_the_commit_of_the_transaction_that_has_started_it(run):
    async def work(shared):
        async with shared.transaction() as tx:
            await tx.execute(INSERT, [1])
            task = asyncio.create_task(shared.execute_fetchall(ALL))
        return await task

    assert run(work) == [(1,)]


def test_abandoned_downloads_block_nobody_and_are_bounded(node, database, connection, pool):
    resumed = download(connection)
    assert next(resumed) == []
    write(connection.transaction(), 0)
    assert (next(resumed), stored(connection)) == ([], [0])
    gc.disable()
    try:
        for number in range(1, spares.FOR_SNAPSHOTS + 5):
            cycle = [download(connection)]
            cycle.append(cycle)
            assert next(cycle[0]) == list(range(number))
            write(connection, number) if number % 2 else pool.submit(write, connection.transaction(), number).result()
    finally:
        gc.enable()
    with db.Client([node.address]) as client:
        assert sum(it.database == database for it in client.sessions().sessions) == 2 + spares.FOR_SNAPSHOTS


def test_more_snapshots_than_spares_take_turns(run):
    async def read(shared):
        async with shared.transaction(read_only=True) as tx:
            return await tx.execute_fetchall(ALL)

    assert run(lambda shared: asyncio.gather(*(read(shared) for _ in range(50)))) == [[]] * 50


def test_a_snapshot_is_a_transaction(connection):
    with connection.transaction(read_only=True) as tx:
        with connection, tx.transaction(read_only=True) as inner:
            rows = inner.execute(WIDE)
        assert (connection.in_transaction, connection.state().in_transaction) == (True, True)
        for change in (tx.execute, tx.executescript, connection.execute, connection.load_script):
            with pytest.raises(db.OperationalError, match="read_only"):
                change("DELETE FROM t")
        for end in (connection.commit, lambda: tx.execute("COMMIT"), lambda: connection.run_transaction(stored)):
            with pytest.raises(db.ProgrammingError):
                end()
    assert (connection.in_transaction, len(rows.fetchall())) == (False, 50)
    with pytest.raises(db.ProgrammingError, match="has ended"):
        stored(tx)
    with pytest.raises(db.OperationalError, match="has ended"):
        write(connection.transaction(read_only=True), then=connection.rollback)
    connection.execute(INSERT, [1])
    with pytest.raises(db.ProgrammingError, match="of its own"):
        in_snapshot(connection)


def test_spares_follow_the_settings(connection, pool):
    for size in (123, 456):
        connection.executescript(f"PRAGMA case_sensitive_like = {size % 2}; PRAGMA busy_timeout = {size}")
        assert in_snapshot(connection, "SELECT 'a' NOT LIKE 'A'") == [(size % 2,)]
        with connection.transaction():
            assert pool.submit(connection.execute, "SELECT 'a' NOT LIKE 'A'").result().fetchall() == [(size % 2,)]
    write(connection, 5)
    assert in_snapshot(connection, "SELECT last_insert_rowid()") == [(1,)]
    fence = "SELECT dqlitepy_lease_fence('')"
    assert in_snapshot(connection, fence)
    connection.restrict("own_database")
    with pytest.raises(db.DatabaseError, match=r"restrict|authori"):
        in_snapshot(connection, fence)


def test_reads_of_temporary_tables_wait(connection, pool):
    assert in_snapshot(connection) == []
    connection.executescript("CREATE TEMP TABLE t AS SELECT 7 AS a")
    with connection.transaction():
        waiting = queued(connection, pool, stored, connection)
    assert (waiting.result(), in_snapshot(connection)) == ([7], [(7,)])


def test_bounded_reads_see_the_connections_commits(steady, tmp_path):
    with db.Node(free_address(), tmp_path / "own", cluster=steady.addresses) as own:
        local = db.connect(own, read_mode="bounded:600000")
        local.executescript("CREATE TABLE t (a)")
        wait_until(lambda: stored(local) or own.metrics()["dqlitepy_node_bounded_reads_total"]["samples"][0]["value"])
        for number in range(30):
            write(local, number)
            assert in_snapshot(local, "SELECT max(a) FROM t") == [(number,)]


@pytest.mark.parametrize("end", ["interrupt", "close"])
def test_a_read_on_a_spare_can_be_ended(node, database, pool, end):
    connection = db.connect(node, database)
    running = pool.submit(in_snapshot, connection, ENDLESS)
    with closing(db.Client([node.address])) as client:
        wait_until(lambda: any(it.database == database and "RECURSIVE" in str(it) for it in client.sessions().sessions))
    getattr(connection, end)()
    assert isinstance(running.exception(20), db.Error)
    assert end == "close" or in_snapshot(connection) == []


@pytest.mark.parametrize("stride", [29, pytest.param(1, marks=pytest.mark.long)])
def test_ctrl_c_leaves_no_snapshot_behind(connection, stride):
    for number in itertools.count(1, stride):
        with suppress(KeyboardInterrupt), at_bytecode(number, press_ctrl_c) as counted:
            in_snapshot(connection)
        gc.collect(0)
        write(connection.transaction(), number)
        assert Context().run(in_snapshot, connection, "SELECT max(a) FROM t") == [(number,)]
        assert not connection._spares.snapshots, counted[number - 1 : number]
        if len(counted) < number:
            break


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT a AS data_version FROM t",
        "SELECT a FROM t WHERE a <> 'changes()' -- last_insert_rowid()",
        "WITH changes(a) AS (SELECT a FROM t) SELECT a FROM changes",
        "SELECT a AS exchanges, (a) FROM t",
    ],
)
def test_the_name_of_a_counter_does_not_take_a_query_out_of_its_snapshot(connection, other, sql):
    with connection.transaction(read_only=True) as tx:
        assert stored(tx) == []
        other.execute(INSERT, [1])
        assert tx.execute(sql).fetchall() == []


@pytest.mark.parametrize("place", ["leader", "copy"])
def test_a_snapshot_has_the_last_rowid_of_its_connection(steady, tmp_path, pool, place):
    with db.Node(free_address(), tmp_path / "own", cluster=steady.addresses) as own:
        local = db.connect(own, read_mode="leader" if place == "leader" else "linearizable")
        local.executescript("CREATE TABLE t (a); CREATE VIEW latest AS SELECT last_insert_rowid()")
        wait_until(lambda: place == "leader" or stored(local) or own.metrics()[LOCAL_READS]["samples"][0]["value"])
        for number in range(1, 4):
            write(local, number)
            with local.transaction(read_only=True) as tx:
                cursor = tx.execute("SELECT last_insert_rowid(*), * FROM latest")
                assert (cursor.description[0][0], cursor.fetchall()) == ("last_insert_rowid(*)", [(number, number)])
                if number == 2:  # from now on the spare has connections of its own
                    assert pool.submit(stored, local).result() == [1, 2]
            assert local.execute("SELECT last_insert_rowid()").fetchall() == [(number,)]


@pytest.mark.parametrize("sql", ["SELECT changes()", "SELECT a, [TOTAL_changes] ( ) FROM t", VERSION])
def test_a_snapshot_refuses_the_other_counters(connection, pool, sql):
    write(connection, 7)
    with pytest.raises(db.ProgrammingError, match="outside the read-only transaction"):
        in_snapshot(connection, sql)
    with connection.transaction():
        waiting = queued(connection, pool, connection.execute, sql)
    assert waiting.result().fetchone()[-1] >= 1


@pytest.mark.parametrize("counter", ["changes()", "total_changes()"])
@pytest.mark.parametrize("restriction", [None, "own_database"])
def test_a_view_never_shows_the_counters_of_a_spare(connection, pool, counter, restriction):
    view = "SELECT * FROM counted"
    if restriction:
        connection.restrict(restriction)
    connection.executescript(f"CREATE VIEW counted AS SELECT {counter}")
    write(connection, 7)
    with connection.transaction(read_only=True) as tx:
        assert tx.execute(view).fetchall() == [(1,)]  # on the borrowed connection
        pool.submit(bare_pair, connection).result()
        with pytest.raises(db.DatabaseError, match="not authorized to use function"):
            tx.execute(view)
    with connection.transaction(), pytest.raises(db.DatabaseError, match="not authorized to use function"):
        pool.submit(connection.execute, view).result()
    assert connection.execute(view).fetchall() == [(2 if counter == "changes()" else 3,)]


def bare_pair(connection):
    connection.execute("INSERT INTO t VALUES (1), (2)")
    connection.commit()


@pytest.mark.parametrize("counter", ["changes()", "last_insert_rowid()"])
def test_a_view_never_shows_the_counters_of_the_local_copy(steady, tmp_path, counter):
    with db.Node(free_address(), tmp_path / "own", cluster=steady.addresses) as own:
        local = db.connect(own, read_mode="linearizable")
        local.executescript(f"CREATE TABLE t (a); CREATE VIEW counted AS SELECT {counter}")
        wait_until(lambda: stored(local) or own.metrics()[LOCAL_READS]["samples"][0]["value"])
        bare_pair(local)
        assert local.execute("SELECT * FROM counted").fetchall() == [(2,)]
        if counter == "changes()":
            with pytest.raises(db.DatabaseError, match="not authorized to use function"):
                in_snapshot(local, "SELECT * FROM counted")
        else:
            local.execute("BEGIN READ ONLY")
            assert local.execute("SELECT * FROM counted").fetchall() == [(2,)]


def test_a_node_serves_256_clients_that_have_run_a_read_only_transaction(tmp_path):
    with db.Node(address := free_address(), tmp_path / "node"), ExitStack() as stack:
        clients = [stack.enter_context(closing(db.connect(addresses=address, timeout=10))) for _ in range(256)]
        for client in clients:
            assert in_snapshot(client, "SELECT 1") == [(1,)]
        assert [client.execute("SELECT 2").fetchall() for client in clients] == [[(2,)]] * 256


def test_a_client_without_concurrent_calls_needs_one_session(node, database, connection, run):
    def sessions():
        with db.Client([node.address]) as client:
            return sum(it.database == database for it in client.sessions().sessions) - 1  # without the session of `other`

    async def work(shared):
        async with shared.transaction(read_only=True) as tx:
            assert (await tx.execute_fetchall(ALL), sessions()) == ([(0,), (1,), (2,)], 2)

    for number in range(3):
        write(connection, number)
        with connection.transaction(read_only=True) as tx:
            assert (stored(tx)[-1], sessions()) == (number, 1)
        assert (connection.execute("SELECT total_changes()").fetchall(), sessions()) == ([(number + 1,)], 1)
    run(work)


def test_a_replaced_spare_leaves_its_connection_alone(connection, other):
    in_snapshot(connection)
    connection.execute(INSERT, [1])
    connection._spares.close()
    connection.commit()
    assert stored(other) == [1]


def write_on_spare(connection, value):
    """The driver sends only queries to a spare, but the function of an extension can write inside a query."""
    connection._spares.at(0, connection)._run(f"INSERT INTO t VALUES ({value})")


def test_a_spare_has_the_fence_of_its_connection(connection, other):
    write_on_spare(connection, 1)
    with other.hold_lease("job") as lease:
        check(lib.dqlitepy_session_set_lease(connection._open(), lease._handle))
        write_on_spare(connection, 2)
    with pytest.raises(db.LeaseLostError):
        write_on_spare(connection, 3)
    check(lib.dqlitepy_session_set_lease(connection._open(), 0))
    write_on_spare(connection, 4)
    assert stored(other) == [1, 2, 4]


def test_a_spare_has_the_restriction_of_its_connection(connection, other):
    with connection.transaction(read_only=True), pytest.raises(db.ProgrammingError, match="transaction"):
        connection.restrict("read_only")
    write_on_spare(connection, 1)
    connection.restrict("read_only")
    with pytest.raises(db.OperationalError) as refusal:
        write_on_spare(connection, 2)
    assert (refusal.value.sqlite_errorname, stored(other)) == ("SQLITE_READONLY", [1])


def test_bounded_reads_work_without_a_majority(three, tmp_path):
    with db.Node(free_address(), tmp_path / "own", cluster=three.addresses) as own:
        local = db.connect(own, read_mode="bounded:600000", timeout=2)
        with closing(db.connect(own)) as writer:
            writer.executescript("CREATE TABLE t AS SELECT 1 AS a")
        wait_until(lambda: stored(local) and own.metrics()["dqlitepy_node_bounded_reads_total"]["samples"][0]["value"])
        for node in three.nodes:
            node.kill()
        assert in_snapshot(local, "SELECT a + 1 FROM t") == [(2,)]
        with pytest.raises(db.OperationalError):
            write(local.transaction(), 9)
        assert (stored(local), in_snapshot(local)) == ([1], [(1,)])
