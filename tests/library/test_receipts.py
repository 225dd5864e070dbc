"""A write whose answer is lost is applied exactly once, and its call returns the original result."""

import asyncio
import contextlib
import ctypes
import importlib
import itertools
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import dqlitepy
import libdqlitepy
import pytest
import support
from support import godqlite, wire
from support.harness import voters
from support.metrics import metric_value, metric_values
from support.proxy import Proxy

aio = importlib.import_module("libdqlitepy.aio")
names = (f"receipts{number}.db" for number in itertools.count())
UNKNOWN, LEADERSHIP_LOST = 101, 10506
KILLS = int(os.environ.get("RECEIPT_KILLS", "6"))


@pytest.fixture(scope="module")
def leader(tmp_path_factory):
    address, bind = support.free_address(), support.free_address()
    with libdqlitepy.Node(address, tmp_path_factory.mktemp("node"), bind_address=bind) as node:
        node.proxy = Proxy(address, bind)
        yield node
        node.proxy.close()


@pytest.fixture
def proxy(leader):
    yield leader.proxy
    leader.proxy.always = None
    assert leader.proxy.fault is None, "the fault did not happen"
    while leader.proxy.held:
        leader.proxy.held.pop()[0].close()


@pytest.fixture
def db(leader):
    with closing(libdqlitepy.connect(addresses=[leader.address], database=next(names), autocommit=True)) as db:
        db.executescript("CREATE TABLE t(a UNIQUE); CREATE TABLE counter(n); INSERT INTO counter VALUES (0)")
        yield db


def value(db, sql="SELECT n FROM counter"):
    return db.execute(sql).fetchone()[0]


def metric(name):
    return metric_value(libdqlitepy.metrics(), f"{name}_writes_total")


lost = pytest.mark.parametrize("what", ["request", "answer"])


@lost
@pytest.mark.parametrize("begin", ["BEGIN; INSERT INTO t VALUES (1)", "SAVEPOINT s; INSERT INTO t VALUES (1)", "BEGIN READ ONLY"])
@pytest.mark.parametrize("call", ["statement", "function"])
def test_a_rollback_that_loses_its_connection_succeeds(db, proxy, what, begin, call):
    for sql in begin.split(";"):
        db.execute(sql)
    proxy.lose(what, "ROLLBACK")
    if call == "statement":
        db.execute("ROLLBACK")
    else:
        assert libdqlitepy._library.lib.dqlitepy_session_rollback(ctypes.c_uint64(db._session)) == 0
    assert not db.in_transaction and value(db, "SELECT count(*) FROM t") == 0


@pytest.mark.smoke
@lost
def test_a_statement_returns_its_own_result(db, proxy, what):
    counted = {"request": "repeated", "answer": "resolved"}[what]
    before = metric(counted)
    db.execute("INSERT INTO t (rowid, a) VALUES (40, 0)")
    proxy.lose(what, "INSERT")
    cursor = db.execute("INSERT INTO t VALUES (last_insert_rowid()), (?)", [7])
    assert (cursor.lastrowid, cursor.rowcount) == (42, 2)
    assert value(db, "SELECT last_insert_rowid()") == 42
    proxy.lose(what, "UPDATE")
    assert db.execute("UPDATE counter SET n = n + 1 RETURNING n, 'text'").fetchall() == [(1, "text")]
    assert (value(db), value(db, "SELECT group_concat(a) FROM t"), metric(counted)) == (1, "0,40,7", before + 2)
    proxy.lose(what, "CONFLICT")
    cursor = db.execute("INSERT INTO t (rowid, a) VALUES (40, 5) ON CONFLICT DO UPDATE SET a = 5")
    assert (cursor.lastrowid, cursor.rowcount, value(db, "SELECT last_insert_rowid()")) == (None, 1, 42)


@lost
def test_a_statement_that_fails_and_commits(db, proxy, what):
    proxy.lose(what, "INSERT")
    with pytest.raises(libdqlitepy.IntegrityError, match="UNIQUE constraint failed: t.a"):
        db.execute("INSERT OR FAIL INTO t VALUES (random()), (1), (1)")
    assert value(db, "SELECT count(*) FROM t") == 2


def test_rows_that_are_too_large_to_keep(db, proxy):
    before = metric("unknown")
    proxy.lose("answer", "UPDATE")
    with pytest.raises(libdqlitepy.OutcomeUnknownError, match="was applied.*do not repeat"):
        db.execute("UPDATE counter SET n = n + 1 RETURNING zeroblob(100000)").fetchall()
    assert (value(db), metric("unknown")) == (1, before + 1)


@pytest.mark.parametrize(("begin", "end"), [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
def test_a_commit_is_confirmed_or_refused(db, proxy, begin, end):
    proxy.lose("answer", end)
    db.executescript(f"{begin}; UPDATE counter SET n = n + 1; {end}")
    assert (value(db), db.in_transaction) == (1, False)
    for marker in (end, "UPDATE"):
        proxy.lose("request", marker)
        with pytest.raises(libdqlitepy.TransactionLostError, match="nothing of it was kept") as error:
            db.executescript(f"{begin}; UPDATE counter SET n = n + 1; {end}")
        assert "not known" not in str(error.value)
        db.rollback()
        assert value(db) == 1


@lost
@pytest.mark.parametrize("marker", ["BEGIN", "UPDATE", "COMMIT"])
def test_a_batch_runs_once(db, proxy, what, marker):
    proxy.lose(what, marker, meanwhile=lambda: proxy.held and marker == "UPDATE" and proxy.held.pop()[0].close())
    assert db.executemany("UPDATE counter SET n = n + ?", [[1], [10], [100]]).rowcount == 3
    assert value(db) == 111


def test_a_batch_in_a_temporary_file_is_repeated_whole(db, proxy):
    proxy.lose("request", "COMMIT")
    assert db.executemany("UPDATE counter SET n = n + length(?)", ([bytes(2**20)] for _ in range(10))).rowcount == 10
    assert value(db) == 10 * 2**20


def test_run_transaction_repeats_only_a_lost_transaction(leader, db, proxy):
    def increment(connection):
        connection.execute("UPDATE counter SET n = n + 1")
        return value(connection)

    def interrupted(connection):
        proxy.lose("answer", "UPDATE", connection.interrupt)
        return increment(connection)

    async def with_asyncio():
        async def increment(connection):
            return (await connection.execute("INSERT INTO t VALUES (random())")).rowcount

        async with aio.connect(addresses=[leader.address], database="asyncio.db") as connection:
            await connection.executescript("CREATE TABLE t(a)")
            proxy.lose("request", "COMMIT")
            assert await connection.run_transaction(increment) == 1
            assert await (await connection.execute("SELECT count(*) FROM t")).fetchall() == [(1,)]

    proxy.lose("answer", "UPDATE")
    assert db.run_transaction(increment) == 1
    with pytest.raises(ZeroDivisionError):
        db.run_transaction(lambda connection: increment(connection) / 0)
    with pytest.raises(libdqlitepy.Error, match="interrupted"):
        db.run_transaction(interrupted)
    assert (value(db), db.in_transaction) == (1, False)
    asyncio.run(with_asyncio())


@lost
def test_calls_through_a_queue_return_their_own_results(leader, proxy, what):
    async def run():
        async with aio.connect(addresses=[leader.address], database=next(names), autocommit=True) as db:
            await db.executescript("CREATE TABLE t(a)")
            proxy.lose(what, "INSERT")
            cursor = await db.execute("INSERT INTO t VALUES (?), (2)", [1])
            assert (cursor.lastrowid, cursor.rowcount) == (2, 2)
            proxy.lose(what, "UPDATE")
            assert await (await db.execute("UPDATE t SET a = a + 10 RETURNING a")).fetchall() == [(11,), (12,)]
            proxy.lose(what, "COMMIT")
            assert (await db.executemany("UPDATE t SET a = a + ?", [[100], [1000]])).rowcount == 4
            assert await (await db.execute("SELECT a FROM t")).fetchall() == [(1111,), (1112,)]

    asyncio.run(run())


def test_each_writer_of_a_shared_entry_gets_its_own_result(leader, proxy):
    """Every third answer is lost, and more than a hundred writes have no entry of their own."""
    database, numbers = next(names), itertools.count(1)
    connections = [
        libdqlitepy.connect(addresses=[leader.address], database=database, autocommit=True, check_same_thread=False)
        for _ in range(12)
    ]

    def write(db):
        for _ in range(15):
            number = next(numbers)
            tag = "kept" if number % 3 else "lost"
            cursor = db.execute(f"INSERT INTO t VALUES ({number}, '{tag}')")
            assert (cursor.lastrowid, cursor.rowcount) == (number, 1)

    def last_index():
        """The metrics leave the index out if the node's loop does not answer within half a second."""
        return support.wait_until(lambda: metric_values(libdqlitepy.metrics(), "node_last_index", address=leader.address))[0]

    connections[0].execute("CREATE TABLE t(id INTEGER PRIMARY KEY, tag)")
    proxy.always, first, before = b"'lost'", last_index(), metric("resolved")
    with ThreadPoolExecutor(len(connections)) as pool:

        def have_shared():
            list(pool.map(write, connections))
            return value(connections[0], "SELECT count(*) FROM t") > last_index() - first + 100

        support.wait_until(have_shared, 120)
    written = next(numbers) - 1
    assert (value(connections[0], "SELECT count(*) FROM t"), metric("resolved")) == (written, before + written // 3)
    for db in connections:
        db.close()


@lost
def test_both_sides_count_every_kind_of_request(db, proxy, what, tmp_path):
    """A difference of one would find the receipt of the write before, or none."""
    for number, before in enumerate(
        [
            lambda: db.executemany("INSERT INTO t VALUES (random() + ?)", [[1]] * 3),
            lambda: db.executemany("INSERT INTO t VALUES (random() + ?)", [[1]] * 300),
            lambda: db.executescript("BEGIN;" + "INSERT INTO t VALUES (random());" * 50 + "COMMIT"),
            lambda: db.execute("SELECT zeroblob(1000) FROM t").fetchall(),
            lambda: [db.execute(f"SELECT ?, {other}", [1]).fetchall() for other in range(150)],
            lambda: pytest.raises(libdqlitepy.Error, db.execute, "SELECT nothing"),
            lambda: db.dump(tmp_path / "copy.db"),
        ]
    ):
        before()
        db.execute("UPDATE counter SET n = n + 1")
        proxy.lose(what, "UPDATE")
        db.execute("UPDATE counter SET n = n + 1")
        assert (value(db), proxy.fault) == (2 * (number + 1), None)


def test_a_write_that_loses_its_leader_while_it_is_prepared_runs_again(db, proxy):
    proxy.failures[wire.PREPARE] = LEADERSHIP_LOST
    db.executescript("UPDATE counter SET n = n + 1 RETURNING n")
    assert (value(db), proxy.failures) == (1, {})


def test_a_node_that_cannot_tell_is_not_asked_for_ever(db, proxy):
    proxy.is_deposed = True
    proxy.lose("answer", "UPDATE")
    db.execute("UPDATE counter SET n = n + 1")
    assert (value(db), proxy.is_deposed) == (1, False)


def assert_held_request_is_refused(proxy):
    server, request = proxy.held[0]
    with pytest.raises(wire.Closed):
        server.send(request)
        server.response()


def test_a_request_that_arrives_after_the_question_never_runs(db, proxy):
    proxy.lose("request", "UPDATE")
    db.execute("UPDATE counter SET n = n + 1")
    assert_held_request_is_refused(proxy)
    assert value(db) == 1


@pytest.mark.parametrize(
    ("call", "marker", "sql"),
    [
        ("execute", "UPDATE", "UPDATE counter SET n = 1"),
        ("execute", "UPDATE", "UPDATE counter SET n = 1 RETURNING n"),
        ("executescript", "COMMIT", "BEGIN; UPDATE counter SET n = 1; COMMIT"),
        ("load_script", "COMMIT", "UPDATE counter SET n = 1;"),
    ],
)
def test_an_interrupted_write_never_arrives_after_the_next_call(db, proxy, call, marker, sql):
    proxy.lose("request", marker, db.interrupt)
    with pytest.raises(libdqlitepy.OutcomeUnknownError):
        getattr(db, call)(sql)
    db.rollback()
    assert value(db) == 0
    assert_held_request_is_refused(proxy)
    assert value(db) == 0


@pytest.mark.parametrize(("call", "marker", "parameters"), [("execute", "INSERT", [1]), ("executemany", "COMMIT", [[1], [2]])])
def test_a_write_of_a_queue_never_arrives_after_the_next_call(leader, proxy, call, marker, parameters):
    async def run():
        async with aio.connect(addresses=[leader.address], database=next(names), autocommit=True) as db:
            await db.executescript("CREATE TABLE t(a)")
            task = asyncio.create_task(getattr(db, call)("INSERT INTO t VALUES (?)", parameters))

            def cancel():
                task.get_loop().call_soon_threadsafe(task.cancel)
                support.wait_until(task.done)

            proxy.lose("request", marker, cancel)
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await db.execute_fetchall("SELECT a FROM t") == []
            assert_held_request_is_refused(proxy)

    asyncio.run(run())


@pytest.mark.parametrize(("threads", "marker"), [(1, "INSERT"), (4, "COMMIT")], ids=["alone", "group"])
def test_a_write_of_a_node_never_arrives_after_the_next_call(tmp_path, threads, marker):
    address, bind = support.free_address(), support.free_address()
    proxy, library = Proxy(address, bind), libdqlitepy._library.lib
    with (
        closing(proxy),
        libdqlitepy.Node(address, tmp_path / "leader", bind_address=bind),
        libdqlitepy.Node(support.free_address(), tmp_path / "follower", cluster=[address]) as node,
        ThreadPoolExecutor(threads) as pool,
    ):
        handle, codes, rows = libdqlitepy._library.Handle(node.handle), [], ctypes.c_void_p()

        def execute(sql):
            return library.dqlitepy_node_exec(handle, sql, None, None)

        def has_lost_a_request():
            codes.extend(pool.map(execute, [b"INSERT INTO t VALUES (1)"] * threads))
            return proxy.held

        assert library.dqlitepy_node_open_db(handle, b"app.db") == execute(b"CREATE TABLE t(a)") == 0
        proxy.lose("request", marker, lambda: library.dqlitepy_node_interrupt(handle))
        support.wait_until(has_lost_a_request)
        with closing(proxy.held[0][0]):
            assert codes.count(UNKNOWN) >= min(threads, 2)
            assert library.dqlitepy_node_query(handle, b"SELECT a FROM t", ctypes.byref(rows)) == 0
            assert len(json.loads(libdqlitepy._library.taken(rows.value))) == codes.count(0)
            assert_held_request_is_refused(proxy)


@lost
@pytest.mark.parametrize("statement", ["SELECT 1234", "BEGIN IMMEDIATE"])
def test_a_read_and_a_begin_are_repeated(db, proxy, what, statement):
    proxy.lose(what, statement)
    cursor = db.execute(statement)
    assert db.in_transaction or cursor.fetchall() == [(1234,)]


def test_a_session_keeps_its_state_or_says_so(db, proxy):
    def reconnect():
        proxy.lose("answer", "SELECT 1234")
        db.execute("SELECT 1234")

    db.executescript("PRAGMA foreign_keys = OFF; PRAGMA cache_size = 5; PRAGMA cache_size(77); PRAGMA secure_delete = 1")
    db.executescript("BEGIN; PRAGMA foreign_keys = ON; PRAGMA defer_foreign_keys = ON; INSERT INTO t VALUES (1); COMMIT")
    reconnect()
    assert [value(db, f"PRAGMA {name}") for name in ("foreign_keys", "cache_size", "secure_delete")] == [0, 77, 1]
    assert value(db, "SELECT last_insert_rowid()") == 1
    db.execute("INSERT INTO t VALUES (2) RETURNING a").fetchall()
    reconnect()
    assert db.execute("SELECT last_insert_rowid(), changes(), total_changes()").fetchall() == [(2, 1, 3)]
    proxy.lose("answer", "INSERT INTO t VALUES (3)")
    db.execute("INSERT INTO t VALUES (3)")
    for function in ("changes", "total_changes"):
        with pytest.raises(libdqlitepy.OperationalError, match=f"the value of {function}"):
            db.execute(f"SELECT {function}()")
    db.execute("CREATE TEMP TABLE mine(a)")
    with pytest.raises(libdqlitepy.OperationalError, match="temporary tables"):
        reconnect()
    assert value(db, "PRAGMA foreign_keys") == 0


@pytest.mark.parametrize("snapshots", [False, True])
@lost
def test_a_restart_between_write_and_question(tmp_path, what, snapshots):
    address, bind = support.free_address(), support.free_address()
    node, proxy = libdqlitepy.Node(address, tmp_path, bind_address=bind), Proxy(address, bind)

    def restart():
        if snapshots:
            with closing(libdqlitepy.connect(node, "other.db", autocommit=True)) as other:
                for number in range(12):
                    other.execute(f"CREATE TABLE t{number}(a)")
            support.wait_until(lambda: list(tmp_path.glob("snapshot-*.meta")))
        node.stop()
        node.start()

    if snapshots:
        assert libdqlitepy._library.lib.dqlitepy_node_set_snapshot_params(libdqlitepy._library.Handle(node.handle), 8, 64, 0) == 0
    with node, closing(proxy), closing(libdqlitepy.connect(addresses=[address], database="app.db", autocommit=True)) as db:
        db.executescript("CREATE TABLE counter(n); INSERT INTO counter VALUES (0)")
        proxy.lose(what, "UPDATE", restart)
        assert db.execute("UPDATE counter SET n = n + 1 RETURNING n").fetchall() == [(1,)]
        assert (value(db), proxy.fault) == (1, None)


class Writers:
    """Threads that each increment a counter of their own, and fail at their first error."""

    def __init__(self, members, ways):
        self.members, self.stop, self.counts = members, threading.Event(), [0] * len(ways)
        with closing(members.connect("app.db")) as db:
            db.execute("CREATE TABLE counter(id INTEGER PRIMARY KEY, n)")
            db.executemany("INSERT INTO counter VALUES (?, 0)", [[number] for number in range(len(ways))])
        self.pool = ThreadPoolExecutor(len(ways))
        self.running = [self.pool.submit(self.write, number, way) for number, way in enumerate(ways)]

    def write(self, number, way):
        with closing(self.members.connect("app.db")) as db:
            while not self.stop.is_set():
                way(db, f"UPDATE counter SET n = n + 1 WHERE id = {number}", self.counts[number] + 1)
                self.counts[number] += 1

    def wait_for_progress(self):
        before = list(self.counts)
        support.wait_until(
            lambda: not any(it.done() and it.result() for it in self.running) and all(map(int.__gt__, self.counts, before)), 30
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop.set()
        for future in self.running:
            future.result()
        with closing(self.members.connect("app.db")) as db:
            assert [n for (n,) in db.execute("SELECT n FROM counter ORDER BY id")] == self.counts


def plain(db, increment, _):
    assert db.execute(increment).rowcount == 1


def returning(db, increment, expected):
    assert db.execute(increment + " RETURNING n").fetchall() == [(expected,)]


def in_transaction(db, increment, expected):
    assert db.run_transaction(lambda db: db.execute(increment + " RETURNING n").fetchall()) == [(expected,)]


@pytest.mark.parametrize("ways", [[plain] * 6 + [returning] * 2, [in_transaction] * 8], ids=["statements", "transactions"])
def test_writers_see_no_error_while_leaders_are_killed(tmp_path, ways):
    before = metric("resolved") + metric("repeated")
    with voters(tmp_path, 3, snapshot_params=[1000, 1000, 0]) as members, Writers(members, ways) as writers:
        for _ in range(KILLS):
            writers.wait_for_progress()
            leader = members.settle()
            leader.kill()
            writers.wait_for_progress()
            leader.start()
    assert in_transaction in ways or metric("resolved") + metric("repeated") > before


def test_an_old_leader_that_returns_commits_nothing_twice(tmp_path):
    with voters(tmp_path, 3) as members, Writers(members, [plain] * 4 + [returning] * 2) as writers:
        for _ in range(2):
            writers.wait_for_progress()
            old = members.settle().worker
            old.pause()
            try:
                writers.wait_for_progress()
                writers.wait_for_progress()
            finally:
                old.resume()
        writers.wait_for_progress()


@pytest.mark.long
def test_threads_of_dqlitepy_see_no_error_on_a_follower(tmp_path):
    """Their statements are committed in groups, through dqlitepy_node_exec."""
    with voters(tmp_path, 3) as members:
        members.make_leader(members[1])
        members[3].kill()
        node = dqlitepy.Node(members[3].address, members[3].dir, node_id=3, cluster=members.addresses)
        try:
            node.start()
            node.open_db("app.db")
            library = dqlitepy._ffi.get_library()

            def through_node(_, increment, __):
                code = library.dqlitepy_node_exec(
                    node._handle, increment.encode(), dqlitepy._ffi.ffi.NULL, dqlitepy._ffi.ffi.NULL
                )
                assert code == 0, support.last_error()

            with Writers(members, [through_node] * 4) as writers:
                for leader in (members[1], members[2], members[1]):
                    members.wait_for_voters()
                    members.make_leader(leader, embedded=[members[3]])
                    writers.wait_for_progress()
                    leader.kill()
                    leader.start()
                    writers.wait_for_progress()
        finally:
            support.end(node)


@lost
def test_a_member_answers_while_go_dqlite_leads(go, tmp_path, what):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    address, bind = support.free_address(), support.free_address()
    with contextlib.ExitStack() as stack:
        stack.callback(demo.end)
        proxy = Proxy(address, bind)
        stack.enter_context(closing(proxy))
        ours = stack.enter_context(libdqlitepy.Node(address, tmp_path / "ours", cluster=[demo.address], bind_address=bind))
        stack.enter_context(libdqlitepy.Node(support.free_address(), tmp_path / "third", cluster=[demo.address]))
        client = stack.enter_context(libdqlitepy.Client([demo.address]))
        support.wait_until(lambda: [member.role for member in client.cluster()] == [0, 0, 0])
        theirs = next(member.id for member in client.cluster() if member.address == demo.address)
        client.transfer(ours.id)
        db = stack.enter_context(closing(libdqlitepy.connect(addresses=[address], database="app.db", autocommit=True)))
        db.executescript("CREATE TABLE counter(n); INSERT INTO counter VALUES (0); PRAGMA foreign_keys = OFF")
        proxy.lose(what, "UPDATE", lambda: client.transfer(theirs))
        assert db.execute("UPDATE counter SET n = n + 1").rowcount == 1
        assert (value(db), value(db, "PRAGMA foreign_keys"), db.leader) == (1, 0, demo.address)


def test_returning_is_refused_where_the_leader_would_lose_it(go, tmp_path):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    with contextlib.ExitStack() as stack:
        stack.callback(demo.end)
        db, other = (
            stack.enter_context(closing(libdqlitepy.connect(addresses=[demo.address], database="app.db", autocommit=True)))
            for _ in range(2)
        )
        db.executescript("CREATE TABLE counter(n); INSERT INTO counter VALUES (0)")
        increment = "UPDATE counter SET n = n + 1 RETURNING n"
        try:
            db.execute(increment).fetchall()
        except libdqlitepy.ProgrammingError as error:
            assert "Leave RETURNING out" in str(error)
            db.execute(increment.removesuffix(" RETURNING n"))
        assert value(other) == 1
