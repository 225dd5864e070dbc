"""Programs that are correct with dqlitepy's own code keep their rows under the wheel's corrections, or get an error."""

import ast
import asyncio
import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import dqlitepy.sqlalchemy
import pytest
import sqlalchemy as sa
import support
from sqlalchemy import orm
from support.corrections import copy_dqlitepy, corrected
from support.paths import ROOT


@pytest.fixture
def dbapi():
    return corrected().dbapi


@pytest.fixture
def node(address, tmp_path):
    node = corrected().Node(address, tmp_path / "node")
    node.start()
    node.open_db("test.db")
    node.exec("CREATE TABLE t (a UNIQUE)")
    corrected().sqlalchemy.register_dqlite_node(node)
    yield node
    support.end(node)


@pytest.fixture
def connection(dbapi, node):
    return dbapi.connect(node, "test.db")


@pytest.fixture
def engine(node):
    engine = sa.create_engine("corrected:///test.db")
    yield engine
    engine.dispose()


@pytest.fixture
def other():
    """Another thread, which lives as long as the test."""
    with ThreadPoolExecutor(1) as pool:
        yield pool


def insert(value):
    return f"INSERT INTO t VALUES ({value})"


def stored(node):
    return [row["a"] for row in node.query("SELECT a FROM t ORDER BY a")]


def test_a_transaction_writes_after_another_commit_unless_its_reads_have_changed(dbapi, node, connection, other):
    execute, writer = connection.cursor().execute, dbapi.connect(node, "test.db")
    for number, (owner, run) in enumerate([(connection, execute), (node, node.exec)]):
        for offset, read in [(0, "SELECT * FROM t WHERE a < 0"), (10, "SELECT count(*) FROM t")]:
            other.submit(writer.begin).result()
            other.submit(writer.cursor().execute, insert(number + offset)).result()
            owner.begin()
            execute(read)
            other.submit(writer.commit).result()
            if offset:
                with pytest.raises((dbapi.Error, corrected().NodeError), match=r"locked.*BEGIN IMMEDIATE"):
                    run(insert(200))
            else:
                run(insert(100 + number))
            owner.commit()
    assert stored(node) == [0, 1, 10, 11, 100, 101]


def test_a_rollback_reports_the_writes_of_the_node_that_it_leaves(dbapi, node, connection, other):
    execute = connection.cursor().execute
    ends = [connection.rollback, lambda: execute("ROLLBACK"), lambda: connection.__exit__(KeyError, None, None)]
    node.exec(insert(0))
    connection.begin()
    node.query("SELECT '\nDELETE'")
    node.exec("PRAGMA cache_size = 100")
    other.submit(node.exec, insert(1)).result()
    connection.rollback()
    execute("SAVEPOINT s")
    node.query(insert(2) + " RETURNING a")
    with pytest.raises(dbapi.Error, match="stays stored"):
        execute("ROLLBACK TO s")
    connection.commit()
    for number, end in enumerate(ends, 3):
        connection.begin()
        node.exec(insert(number))
        execute(insert(9))
        with pytest.raises(dbapi.Error, match="stays stored"):
            end()
    # A transaction that has already ended leaves nothing to report.
    with pytest.raises(KeyError), dbapi.connect(node, "test.db") as failed:
        with pytest.raises(dbapi.Error, match="UNIQUE"):
            failed.cursor().execute(f"BEGIN; {insert(0)}; COMMIT")
        failed.cursor().execute("DELETE FROM t WHERE 0")
        node.exec(insert(9))
        raise KeyError
    assert stored(node) == [0, 1, 2, 3, 4, 5, 9]


def test_another_connection_of_the_thread_takes_no_silent_part(dbapi, node, connection):
    execute, helper = connection.cursor().execute, dbapi.connect(node, "test.db")
    connection.begin()
    execute("SELECT * FROM t")
    helper.cursor().execute(insert(1))
    with pytest.raises(dbapi.Error, match="cannot see what this thread"):
        execute("SELECT * FROM t")
    with pytest.raises(dbapi.Error, match="stays stored"):
        connection.rollback()
    connection.begin()
    execute(insert(2))
    with dbapi.connect(node, "test.db"):
        helper.commit()  # this one follows its own statement
    for idle in (helper, dbapi.connect(node, "test.db")):
        with pytest.raises(dbapi.OperationalError, match="that connection's commit"):
            idle.commit()
    connection.commit()
    helper.commit()
    connection.begin()
    execute("SELECT * FROM t")
    helper.begin()
    helper.cursor().execute(insert(3))
    helper.commit()
    with pytest.raises(dbapi.Error, match="cannot see what this thread"):
        execute("SELECT * FROM t")
    with pytest.raises(dbapi.Error, match="stays stored"):
        connection.rollback()
    assert stored(node) == [1, 2, 3]


@pytest.mark.parametrize("pool", [sa.StaticPool, sa.SingletonThreadPool])
def test_sessions_that_share_a_connection_lose_no_commit(node, pool):
    engine = sa.create_engine("corrected:///test.db", poolclass=pool)
    with orm.Session(engine) as first, orm.Session(engine) as second:
        first.execute(sa.text(insert(1)))
        second.execute(sa.text("SELECT * FROM t")).all()
        second.close()
        sa.inspect(engine).get_table_names()
        first.commit()
        assert stored(node) == [1]
        first.execute(sa.text(insert(2)))
        second.execute(sa.text(insert(3)))
        second.rollback()
        for step in (lambda: first.execute(sa.text(insert(4))), first.commit):
            with pytest.raises(sa.exc.DBAPIError, match="shares this connection"):
                step()
        first.rollback()
        first.execute(sa.text(insert(5)))
        first.commit()
        first.execute(sa.text(insert(6)))
        second.execute(sa.text("CREATE TABLE later (a)"))
        first.rollback()
        with pytest.raises(sa.exc.DBAPIError, match="shares this connection"):
            second.commit()
    engine.dispose()
    assert stored(node) == [1, 5]


@pytest.mark.every_case
@pytest.mark.parametrize("pool", [sa.StaticPool, sa.SingletonThreadPool, sa.QueuePool])
def test_a_rollback_reports_the_raw_write_of_another_user(node, pool):
    engine = sa.create_engine("corrected:///test.db", poolclass=pool)
    with orm.Session(engine) as session:
        session.execute(sa.text(insert(1)))
        session.connection().connection.cursor().execute(insert(2))
        session.rollback()
        if pool is not sa.QueuePool:
            with contextlib.closing(engine.raw_connection()) as raw:
                session.execute(sa.text(insert(3)))
                raw.cursor().execute(insert(4))
                with pytest.raises(sa.exc.DBAPIError, match="undone the write of a raw cursor"):
                    session.rollback()
                session.execute(sa.text(insert(5)))
                session.rollback()
        session.execute(sa.text(insert(6)))
        session.commit()
    engine.dispose()
    assert stored(node) == [6]


def test_a_read_does_not_miss_its_threads_uncommitted_change(dbapi, node, connection, engine, other):
    node.exec("CREATE TABLE u (a); INSERT INTO u VALUES (7); CREATE TEMP TABLE own (a)")
    second = dbapi.connect(node, "test.db").cursor()
    connection.begin()
    connection.cursor().execute(insert(1))
    for read in (node.query, second.execute, engine.connect().exec_driver_sql):
        with pytest.raises(Exception, match="would miss what this thread has changed"):
            read("SELECT count(*) FROM t")
    assert node.query("SELECT a, a FROM u") == [{"a:1": 7, "a": 7}]
    assert node.query("SELECT a FROM own") == second.execute("SELECT a FROM t WHERE a = 2").fetchall() == []
    assert other.submit(stored, node).result() == []
    connection.commit()

    async def in_another_task():
        return stored(node)

    async def write():
        connection.begin()
        connection.cursor().execute(insert(2))
        return await asyncio.create_task(in_another_task())

    assert asyncio.run(write()) == [1]
    connection.commit()
    other.submit(lambda: (connection.begin(), connection.cursor().execute(insert(3)))).result()
    assert stored(node) == [1, 2]
    connection.rollback()


def test_a_spy_keeps_transactions_and_an_older_cursor_meets_a_mock(node, connection, engine):
    cursor = connection.cursor()
    with mock.patch.object(node, "exec", wraps=node.exec), orm.Session(engine) as session:
        session.execute(sa.text(insert(1)))
        session.rollback()
        assert stored(node) == []
        connection.begin()
        connection.cursor().execute(insert(2))
        connection.rollback()
    with mock.patch.object(node, "exec", return_value=(7, 1)) as fake:
        assert cursor.execute(insert(3)).lastrowid == 7
        assert cursor.executemany(insert("?"), [(it,) for it in range(10, 20)]).rowcount == 10
    with mock.patch.object(node, "query", return_value=[{"b": 2}]):
        assert (cursor.execute("SELECT a FROM t").fetchall(), cursor.description[0][0]) == ([(2,)], "b")
    assert (fake.call_count, stored(node)) == (11, [])


def test_a_savepoint_reports_only_the_later_writes_of_the_node(dbapi, node, connection):
    execute = connection.cursor().execute
    connection.begin()
    execute("SAVEPOINT s")
    node.exec(insert(1))
    execute(f'SAVEPOINT "S"; {insert(2)}')
    execute("ROLLBACK TO s")
    execute("RELEASE s")
    with pytest.raises(dbapi.Error, match="stays stored"):
        execute("ROLLBACK TRANSACTION TO SAVEPOINT s")
    connection.commit()
    assert stored(node) == [1]


def test_a_transaction_does_not_read_past_its_threads_write_through_the_node(dbapi, node, connection):
    execute = connection.cursor().execute
    for number, opening in enumerate([["BEGIN", "SELECT * FROM t WHERE a < 0"], ["BEGIN; SELECT * FROM t WHERE a < 0"]]):
        for sql in opening:
            execute(sql)
        node.exec(insert(number))
        with pytest.raises(dbapi.Error, match="cannot see what this thread"):
            execute("SELECT * FROM t")
        # A change repeats the reads under the lock, which brings the transaction up to date.
        execute(insert(10 + number))
        assert len(execute("SELECT * FROM t").fetchall()) == 2 * number + 2
        connection.commit()
    execute("CREATE TEMP TABLE copy (a)")
    execute("BEGIN; INSERT INTO copy SELECT * FROM t")
    node.exec(insert(2))
    with pytest.raises(dbapi.Error, match="cannot see what this thread"):
        execute("INSERT INTO copy SELECT * FROM t")
    connection.commit()


def test_another_threads_rollback_leaves_no_half_transaction(dbapi, node, connection, engine, other):
    errors = dbapi.Error, corrected().NodeError, sa.exc.DBAPIError
    execute = connection.cursor().execute

    def on_engine(sql):
        with engine.begin() as core:
            core.exec_driver_sql(sql)

    for number, (owner, commits) in enumerate([(node, False), (node, True), (connection, False), (connection, True)]):
        node.begin()
        node.exec(insert(10))
        other.submit(node.rollback).result()
        for run in (node.exec, execute, on_engine):
            with pytest.raises(errors, match="another thread has rolled back"):
                run(insert(11))
        if commits:
            with pytest.raises(errors, match="another thread has rolled back"):
                owner.commit()
        other.submit(node.exec, f"BEGIN; {insert(number)}").result()
        owner.rollback()
        other.submit(node.commit).result()
        execute("DELETE FROM t WHERE 0")
    assert stored(node) == [0, 1, 2, 3]


def test_a_reader_leaves_its_block_during_another_threads_transaction(dbapi, node, other):
    node.exec("PRAGMA busy_timeout = 0")
    with pytest.raises(dbapi.OperationalError, match="cannot join"), dbapi.connect(node, "test.db") as writer:
        other.submit(node.begin).result()
        other.submit(writer.cursor().execute, insert(1)).result()
    with dbapi.connect(node, "test.db") as reader:
        assert [column[0] for column in reader.cursor().execute("SELECT 1 a, 2 a").description] == ["a", "a"]
        with pytest.raises(dbapi.ProgrammingError, match="holds more: execute each statement"):
            reader.cursor().execute("SELECT 1; SELECT 2")
    other.submit(node.commit).result()


def test_other_threads_cannot_take_part_in_a_transaction_of_the_node(dbapi, node, connection, engine, other):
    def on_engine():
        with engine.begin() as core:
            core.exec_driver_sql(insert(2))

    execute = connection.cursor().execute
    node.exec("PRAGMA busy_timeout = 5")
    node.begin()
    calls = [connection.begin, connection.commit, node.begin, on_engine, lambda: node.query(insert(2) + " RETURNING a")]
    for sql in (insert(2), "CREATE TABLE u (a)", "PRAGMA user_version = 1", "SAVEPOINT s"):
        calls += [lambda sql=sql: execute(sql), lambda sql=sql: node.exec(sql)]
    for call in calls:
        with pytest.raises((dbapi.Error, corrected().NodeError, sa.exc.DBAPIError), match="cannot join"):
            other.submit(call).result()
    execute(insert(1))
    assert other.submit(stored, node).result() == [1]
    other.submit(node.commit).result()
    # Any thread may continue the transaction of one that has ended.
    (thread := threading.Thread(target=node.begin)).start()
    thread.join()
    node.exec(insert(3))
    with pytest.raises(dbapi.OperationalError, match="cannot join"):
        connection.commit()
    node.rollback()
    assert stored(node) == [1]


def test_a_waiting_write_outlasts_a_rollback_and_precedes_the_next_transaction(node, connection, other):
    node.begin()
    write = other.submit(node.exec, insert(1))
    support.wait_until(lambda: write.done() or node._corrections.turns.waiting)
    node.exec(insert(2))
    node.rollback()
    node.begin()
    assert stored(node) == [1]
    write.result()
    write = other.submit(connection.cursor().execute, insert(3))
    connection.cursor().execute(insert(4))
    node.rollback()
    write.result()
    assert stored(node) == [1, 3]


def test_a_session_offers_its_lock_after_a_duplicate(node, engine):
    """It waits for the leader, but uses next to no processor time."""
    sessions = {}
    for name in ("writes", "has read", "commits", "reads later", "nests", "nests and writes", "rolls back"):
        node.open_db(name)
        node.exec("CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1)")
        sessions[name] = orm.Session(sa.create_engine(f"corrected:///{name}"))
    nested = [sessions[name].begin_nested() for name in ("nests", "nests and writes")]
    for session in sessions.values():
        with pytest.raises(sa.exc.DBAPIError, match="UNIQUE"):
            session.execute(sa.text(insert(1)))
    sessions["has read"].execute(sa.text("SELECT * FROM t")).all()
    with ThreadPoolExecutor(len(sessions)) as pool:
        cursors = [corrected().dbapi.connect(node, name).cursor() for name in list(sessions)[:-1]]
        node.open_db("rolls back")
        writes = pool.map(lambda cursor: cursor.execute(insert(2)), cursors)
        node.exec(insert(2))
        list(writes)
    sessions["rolls back"].rollback()
    sessions["nests and writes"].execute(sa.text(insert(3)))
    for savepoint in nested:
        savepoint.rollback()
    sessions["reads later"].execute(sa.text("SELECT * FROM t")).all()
    for name in ("writes", "reads later"):
        sessions[name].execute(sa.text(insert(3)))
        sessions[name].rollback()
    with pytest.raises(sa.exc.DBAPIError, match="may be outdated"):
        sessions["has read"].execute(sa.text(insert(3)))
    sessions["has read"].rollback()
    for name, session in sessions.items():
        session.commit()
        session.execute(sa.text(insert(4)))
        session.commit()
        session.close()
        session.bind.dispose()
        node.open_db(name)
        assert stored(node) == [1, 2, 4]


def test_a_transaction_continues_after_a_duplicate(node, engine):
    node.exec(insert(1))
    for failing, following in [(insert(1), [insert(2)]), ("INSERT OR FAIL INTO t VALUES (3), (1)", [])]:
        with engine.begin() as core:
            with pytest.raises(sa.exc.DBAPIError, match="UNIQUE"):
                core.exec_driver_sql(failing)
            for sql in ["SELECT * FROM t", *following]:
                core.exec_driver_sql(sql)
    assert stored(node) == [1, 2, 3]


MANY_CONNECTIONS = """
import resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
import dqlitepy
node = dqlitepy.Node(sys.argv[1], sys.argv[2])
node.start()
def cursor(*statements):
    cursor = dqlitepy.dbapi.connect(node).cursor()
    for sql in statements:
        cursor.execute(sql)
    return cursor
written = cursor("CREATE TABLE t (a)", "INSERT INTO t VALUES (1), (2)")
kept = [
    (written, "SELECT changes()"),
    (cursor("PRAGMA cache_size = 77"), "PRAGMA cache_size"),
    (cursor("CREATE TEMP TABLE u AS SELECT 3"), "SELECT * FROM u"),
    (cursor("BEGIN", "UPDATE t SET a = 4"), "SELECT max(a) FROM t"),
]
idle = [cursor("SELECT 1") for _ in range(70)]
print([it.execute(sql).fetchone()[0] for it, sql in kept])
kept[-1][0].connection.commit()
idle = [cursor("DELETE FROM t WHERE 0") for _ in range(35)]
print(written.execute("SELECT last_insert_rowid()").fetchone()[0])
"""


def test_idle_connections_need_no_descriptors(address, tmp_path):
    copy_dqlitepy(tmp_path / "site/dqlitepy")
    variables = {"PYTHONPATH": f"{tmp_path}/site:{os.environ['PYTHONPATH']}"}
    code, out, err = support.run_python(MANY_CONNECTIONS, address, tmp_path / "data", variables=variables)
    assert (code, out) == (0, "[2, 77, 3, 4]\n2\n"), err


def test_a_mocked_node_gets_the_calls(dbapi, node, connection):
    @contextlib.contextmanager
    def patched():
        with mock.patch.multiple(node, **dict.fromkeys(["exec", "query", "begin", "commit"], mock.DEFAULT)):
            yield node

    for mocking in (*map(contextlib.nullcontext, (mock.MagicMock(), mock.Mock(spec=corrected().Node))), patched()):
        with mocking as fake:
            fake.query.return_value, fake.exec.return_value = [{"a": 1}], (7, 1)
            with dbapi.connect(fake, "test.db") as mocked:
                assert isinstance(mocked, dbapi.Connection)
                mocked.begin()
                assert mocked.cursor().execute("SELECT a FROM t").fetchall() == [(1,)]
                assert mocked.cursor().executemany(insert("?, ?"), [("?", "'")]).lastrowid == 7
            fake.exec.assert_called_once_with(insert("'?', ''''"))
            assert (fake.begin.call_count, fake.commit.call_count) == (1, 1)
            corrected().sqlalchemy.register_dqlite_node(fake)
            with sa.create_engine("corrected:///test.db").begin() as core:
                core.exec_driver_sql(insert(5))
                assert core.exec_driver_sql("SELECT a FROM t").scalar() == 1
            fake.exec.assert_called_with(insert(5))
    with mock.patch.object(node, "query", return_value=[{"a": 2}]):
        assert connection.cursor().execute("SELECT a FROM t").fetchall() == [(2,)]
    assert stored(node) == []


@pytest.mark.parametrize("module", [dqlitepy.dbapi, dqlitepy.sqlalchemy], ids=["dbapi", "sqlalchemy"])
def test_type_checkers_find_the_names_of_a_corrected_module(module):
    def names(body):
        found = {it.target.id for it in body if isinstance(it, ast.AnnAssign)}
        for it in body:
            if isinstance(it, ast.FunctionDef | ast.ClassDef):
                found.add(it.name)
            if isinstance(it, ast.ClassDef) and it.name in ("Connection", "Cursor"):
                found |= {f"{it.name}.{name}" for name in names(it.body) if name[0] != "_" or name[1] == "_"}
        return {name for name in found if name[0] != "_" or name[1] == "_"}

    stub = ROOT / "packaging/wheel-files" / module.__name__.replace(".", "/") / "__init__.pyi"
    declared, defined = (names(ast.parse(Path(it).read_text()).body) for it in (stub, module.__file__))
    assert declared >= defined | set(module.__all__)
