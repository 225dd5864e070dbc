"""The wheel's corrections of dqlitepy. test_corrected_parameters.py and test_corrected_transactions.py have the random tests."""

import array
import gc
import io
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import libdqlitepy
import pytest
import sqlalchemy as sa
import support
from sqlalchemy import orm
from support.corrections import copy_dqlitepy, corrected

INSERT = sa.text("INSERT INTO t VALUES (1)")


@pytest.fixture
def dbapi():
    return corrected().dbapi


def started(address, folder, **options):
    node = corrected().Node(address, folder, **options)
    node.start()
    node.open_db("test.db")
    node.exec("CREATE TABLE t (a UNIQUE)")
    corrected().sqlalchemy.register_dqlite_node(node)
    return node


@pytest.fixture
def node(address, tmp_path):
    node = started(address, tmp_path / "node")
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


def stored(node):
    return [row["a"] for row in node.query("SELECT a FROM t ORDER BY a")]


def rows(connection, sql):
    return connection.cursor().execute(sql).fetchall()


def elsewhere(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


@pytest.mark.parametrize("joins", [False, True])
def test_results_are_complete(node, connection, joins):
    if joins:
        node.begin()
    for sql in ("WITH replace AS (SELECT 1) SELECT * FROM replace", "VALUES (1)", "-- a\nSELECT 1;", "\ufeffSELECT 1"):
        assert rows(connection, sql) == [(1,)]
    assert rows(connection, "SELECT 1 a, 2 a") == [(1, 2)]
    assert rows(connection, "EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = ?")
    cursor = connection.cursor().execute("INSERT INTO t VALUES (7), (8) RETURNING a")
    assert (cursor.fetchall(), cursor.rowcount, cursor.lastrowid) == ([(7,), (8,)], 2, 2)
    assert [column[0] for column in cursor.execute("SELECT a, 1 AS b FROM t WHERE 0").description] == ["a", "b"]
    assert cursor.execute("CREATE TRIGGER r AFTER DELETE ON t BEGIN SELECT 1; END; DELETE FROM t").description is None
    assert cursor.rowcount == 2


def test_a_connection_keeps_its_database(dbapi, node, connection):
    rows(dbapi.connect(node, "b.db"), "CREATE TABLE b (a)")
    assert rows(connection, "SELECT * FROM t") == node.query("SELECT * FROM b") == []


def test_readers_pass_a_transaction_and_a_call_that_waits_for_it(dbapi, node, connection):
    connection.begin()
    rows(connection, "INSERT INTO t VALUES (1)")
    with pytest.raises(corrected().NodeError, match="that connection's commit"):
        node.commit()
    writer = threading.Thread(target=node.exec, args=["INSERT INTO t VALUES (2)"])
    writer.start()
    support.wait_until(lambda: not node._lock.acquire(blocking=False) or node._lock.release())
    with corrected().Client([node.address]) as client:
        client.leader()  # a round trip, during which the writer reaches the library
    with ThreadPoolExecutor(1) as reader:
        assert reader.submit(rows, dbapi.connect(node, "test.db"), "SELECT * FROM t").result() == []
        assert reader.submit(stored, node).result() == []
    connection.rollback()
    writer.join()
    assert stored(node) == [2]


@pytest.mark.parametrize("begin", ["BEGIN", "/* a */ begin immediate", "SAVEPOINT s", "DELETE FROM t; BEGIN"])
def test_only_its_own_thread_joins_a_transaction_of_the_node(dbapi, node, connection, engine, begin):
    node.exec(begin)
    rows(connection, "INSERT INTO t VALUES (2)")
    dbapi.connect(node, "b.db")
    with engine.connect() as core:
        core.execute(INSERT)
    assert stored(node) == [1, 2]
    assert elsewhere(rows, connection, "SELECT * FROM t") == []
    elsewhere(rows, connection, "PRAGMA busy_timeout = 0")
    with pytest.raises(dbapi.OperationalError, match="cannot join"):
        elsewhere(connection.commit)
    node.open_db("b.db")
    with pytest.raises(dbapi.ProgrammingError, match="still open"):
        rows(connection, "DELETE FROM t")
    node.open_db("test.db")
    with pytest.raises(corrected().NodeError):
        node.exec("INSERT OR ROLLBACK INTO t VALUES (1)")
    with engine.connect() as core:
        core.execute(INSERT)
        core.rollback()
    assert stored(node) == []


def test_a_lost_transaction_of_the_node_still_refuses_its_second_half(dbapi, node, connection):
    node.begin()
    rows(connection, "INSERT INTO t VALUES (1)")
    with libdqlitepy.Client([node.address]) as client:
        for session in client.sessions().sessions:
            client.end_session(session.id)
    for sql in ("INSERT INTO t VALUES (2); COMMIT", "INSERT INTO t VALUES (3)", "SELECT 1; COMMIT", "INSERT INTO t VALUES (4)"):
        with pytest.raises(dbapi.ProgrammingError):
            rows(connection, sql)
    node.rollback()
    assert stored(node) == []


def test_a_failed_commit_ends_the_transaction(dbapi, node, connection):
    node.exec("CREATE TABLE c (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)")
    rows(connection, "BEGIN; INSERT INTO t VALUES (1); INSERT INTO c VALUES (2)")
    for message in ("FOREIGN KEY", "earlier error"):
        with pytest.raises(dbapi.OperationalError, match=message):
            connection.commit()
    rows(connection, "INSERT INTO t VALUES (3)")
    assert stored(node) == [3]
    connection.commit()
    with pytest.raises(dbapi.OperationalError, match="no transaction"):
        connection.rollback()
    with pytest.raises(KeyError), connection:
        raise KeyError


def test_a_restart_keeps_settings_and_ends_transactions(dbapi, node, connection, engine):
    readonly, temporary, joining = (dbapi.connect(node, name) for name in ("test.db", "test.db", "b.db"))
    rows(readonly, "PRAGMA query_only = ON")
    rows(temporary, "CREATE TEMP TABLE t (a)")
    with engine.begin() as core:
        core.exec_driver_sql("CREATE TEMP TABLE t (a)")
    rows(connection, "BEGIN; INSERT INTO t VALUES (5)")
    node.open_db("b.db")
    node.begin()
    node.stop()
    node.start()
    for each, message in [(readonly, "readonly"), (temporary, "connect again"), (connection, "stopped"), (joining, "open_db")]:
        with pytest.raises(dbapi.ProgrammingError, match=message):
            rows(each, "INSERT INTO t VALUES (6)")
    with pytest.raises(dbapi.OperationalError):
        connection.commit()
    connection.rollback()
    node.open_db("b.db")
    rows(joining, "BEGIN; ROLLBACK")
    with pytest.raises(sa.exc.ProgrammingError, match="connect again"), engine.begin() as core:
        core.execute(INSERT)
    with engine.begin() as core:
        core.execute(INSERT)
    assert rows(connection, "SELECT * FROM t") == [(1,)]


def test_connections_have_the_busy_timeout_of_the_node(dbapi, address, tmp_path):
    node = started(address, tmp_path, busy_timeout_ms=20)
    first, second = dbapi.connect(node, "test.db"), dbapi.connect(node, "test.db")
    rows(first, "BEGIN IMMEDIATE")
    with ThreadPoolExecutor(1) as pool, pytest.raises(dbapi.ProgrammingError, match="locked"):
        pool.submit(rows, second, "INSERT INTO t VALUES (1)").result(timeout=8)  # the default is 10 s
    support.end(node)


@pytest.mark.parametrize("options", [{}, {"logging_token": "derived"}])
def test_closing_with_changes_raises(node, engine, options):
    engine = engine.execution_options(**options) if options else engine
    forgotten = r"commit\(\).*AUTOCOMMIT"
    with pytest.raises(sa.exc.InvalidRequestError, match=forgotten), engine.connect() as core:
        core.execute(INSERT)
    with pytest.raises(sa.exc.InvalidRequestError, match=forgotten), ExitStack() as stack:
        stack.callback((core := engine.connect()).close)
        core.execute(INSERT)
    try:
        raise KeyError
    except KeyError:
        with pytest.raises(sa.exc.InvalidRequestError, match=forgotten), engine.connect() as core:
            core.execute(INSERT)
    with pytest.raises(KeyError), engine.connect() as core:
        core.execute(INSERT)
        raise KeyError
    with orm.Session(engine) as session:
        session.execute(INSERT)
    assert stored(node) == []


def test_autocommit(node, engine):
    with sa.create_engine(engine.url, isolation_level="AUTOCOMMIT").connect() as core:
        core.execute(INSERT)
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as core:
        core.exec_driver_sql("INSERT INTO t VALUES (2)")
    with engine.connect() as core:
        core.exec_driver_sql("DELETE FROM t")
        core.rollback()
    assert stored(node) == [1, 2]


def test_savepoints_lie_inside_the_transaction(node, engine):
    with engine.connect() as core:
        with core.begin_nested():
            core.execute(INSERT)
        with pytest.raises(sa.exc.ProgrammingError, match="UNIQUE"), core.begin_nested():
            core.exec_driver_sql("INSERT INTO t VALUES (?)", [(2,), (1,)])
        assert stored(node) == []
        core.commit()
    assert stored(node) == [1]


def test_the_orm_reads_an_empty_table(engine):
    class Item(orm.declarative_base()):
        __tablename__ = "item"
        id = sa.Column(sa.Integer, primary_key=True)

    Item.metadata.create_all(engine)
    with orm.Session(engine) as session:
        assert session.get(Item, 1) is None
        assert session.scalars(sa.select(Item)).all() == []


def test_collected_changes_are_reported(dbapi, node, engine, capsys):
    for change in (
        lambda: rows(dbapi.connect(node, "test.db"), "BEGIN; INSERT INTO t VALUES (1)"),
        lambda: engine.connect().execute(INSERT),
        lambda: orm.Session(engine).execute(INSERT),
    ):
        change()
        gc.collect()
        assert capsys.readouterr().err.count("never committed") == 1
    assert stored(node) == []


FAMILY = """
CREATE TABLE p (id INTEGER PRIMARY KEY);
CREATE TABLE c (p REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
INSERT INTO p VALUES (1); INSERT INTO c VALUES (1);
"""
OFF, ON, REPLACE = ("PRAGMA foreign_keys = OFF", "PRAGMA main.foreign_keys('yes')", "REPLACE INTO p VALUES (1)")


def test_pragmas_reach_the_node_and_all_connections(dbapi, node, connection, engine):
    def on_engine(sql):
        with engine.begin() as core:
            core.exec_driver_sql(sql)

    node.exec(FAMILY)
    ways = [node.exec, node.query, connection.cursor().execute, lambda sql: rows(dbapi.connect(node, "test.db"), sql), on_engine]
    for switch in ways:
        for change in ways:
            switch(OFF)
            switch("PRAGMA case_sensitive_like = 1")
            change(REPLACE)
            change("DELETE FROM c WHERE 'a' LIKE 'A'")
            assert rows(connection, "SELECT * FROM c") == [(1,)]
            switch(ON)
            switch("PRAGMA case_sensitive_like = 0")
            change("DELETE FROM p WHERE 'a' LIKE 'A'")
            assert rows(connection, "SELECT * FROM c") == []
            node.exec("INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)")
    for inside in ways[0], ways[2]:
        for sql in ("BEGIN", OFF, REPLACE, "COMMIT"):
            inside(sql)
        assert rows(connection, "SELECT * FROM c") == []
        node.exec("INSERT INTO c VALUES (1)")
    assert rows(connection, "PRAGMA foreign_keys") == [(1,)]
    node.exec(OFF)
    assert rows(dbapi.connect(node, "b.db"), "PRAGMA foreign_keys") == [(1,)]
    node.stop()
    node.start()
    node.open_db("test.db")
    for change in ways:
        change(REPLACE)
    assert rows(connection, "SELECT * FROM c") == [(1,)]


def test_an_implicit_transaction_ignores_no_foreign_keys_pragma(node, engine):
    node.exec(FAMILY)
    with engine.connect() as core:
        with pytest.raises(sa.exc.ProgrammingError, match="before the PRAGMA"):
            core.exec_driver_sql(f"DELETE FROM t; {OFF}; {REPLACE}")
        core.rollback()
        for switch in (core.exec_driver_sql, node.exec):
            core.exec_driver_sql("DELETE FROM t")
            switch(OFF)
            with pytest.raises(sa.exc.ProgrammingError, match="before the PRAGMA"):
                core.exec_driver_sql(REPLACE)
            core.commit()
            core.exec_driver_sql(REPLACE)
            switch(ON)
            core.commit()
            assert core.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
    assert node.query("SELECT * FROM c") == [{"p": 1}]


def test_the_rowid_of_another_session_is_refused(dbapi, node, connection):
    last = "SELECT last_insert_rowid() AS id"
    rows(connection, "INSERT INTO t VALUES (1)")
    with pytest.raises(RuntimeError, match="lastrowid"):
        node.query(last)
    assert rows(connection, last) == [(1,)]
    node.exec("INSERT INTO t VALUES (5); INSERT INTO t VALUES (last_insert_rowid())")
    with pytest.raises(dbapi.ProgrammingError, match="lastrowid"):
        rows(connection, last)
    assert node.query(last) == [{"id": 3}]


def test_a_failed_commit_of_the_node_ends_the_transaction(node, engine):
    node.exec(FAMILY)
    orphan = "BEGIN; INSERT INTO c VALUES (2)"
    for fail in (lambda: (node.exec(orphan), node.commit()), lambda: node.exec(f"{orphan}; COMMIT")):
        with pytest.raises(corrected().NodeError, match="FOREIGN KEY"):
            fail()
        with engine.begin() as core:
            core.exec_driver_sql("INSERT INTO t SELECT count(*) FROM t")
        node.rollback()
    assert stored(node) == [0, 1]


def test_abandoned_changes_are_reported(node, connection, engine, capsys):
    def block(opened):
        with opened() as core:
            core.execute(INSERT)
            yield

    def reports():
        return capsys.readouterr().err.count("never committed")

    for opened in (engine.connect, engine.begin, lambda: orm.Session(engine)):
        next(generator := block(opened))
        generator.close()
        assert reports() == 1
        with pytest.raises(SystemExit), opened() as core:
            core.execute(INSERT)
            sys.exit(1)
        assert reports() == 1
    with pytest.raises(sa.exc.InvalidRequestError, match="AUTOCOMMIT"), engine.connect() as core:
        core.execute(INSERT)
        sys.exit(0)
    reports()
    rows(connection, "BEGIN; INSERT INTO t VALUES (1)")
    connection.close()
    assert reports() == 1
    for end, expected in [(node.commit, 0), (lambda: None, 1)]:
        node.begin()
        with engine.begin() as core:
            core.exec_driver_sql("DELETE FROM t")
        end()
        node.stop()
        assert reports() == expected
        node.start()


def test_closing_after_half_a_script_raises(engine):
    with pytest.raises(sa.exc.InvalidRequestError, match="AUTOCOMMIT"), engine.connect() as core:
        with pytest.raises(sa.exc.ProgrammingError, match="UNIQUE"):
            core.exec_driver_sql(f"{INSERT}; {INSERT}")


def test_a_restart_revives_no_committed_transaction(node, connection):
    for sql in ("BEGIN", "CREATE TABLE u (a)", "COMMIT"):
        rows(connection, sql)
    node.stop()
    node.start()
    assert rows(connection, "SELECT * FROM u") == []


def test_many_line_ends_take_little_time(node):
    start = time.thread_time()
    node.exec("INSERT INTO t VALUES ('x" + "\n" * 16_000 + "')")
    assert time.thread_time() - start < 1


def test_a_change_beside_a_transaction_of_the_node_is_refused(dbapi, node, connection):
    dbapi.connect(node, "b.db")
    node.begin()
    with pytest.raises(dbapi.ProgrammingError, match=r"open on 'b\.db'"):
        rows(connection, "INSERT INTO t VALUES (1)")
    node.rollback()
    assert rows(connection, "SELECT * FROM t") == []


def test_the_second_half_of_a_transaction_waits_for_a_rollback(dbapi, node, connection):
    with pytest.raises(dbapi.ProgrammingError, match="UNIQUE"):
        for sql in ("BEGIN", "INSERT OR ROLLBACK INTO t VALUES (1), (1)"):
            rows(connection, sql)
    with pytest.raises(dbapi.ProgrammingError, match="earlier error"):
        rows(connection, "INSERT INTO t VALUES (2)")
    for sql in ("ROLLBACK", "INSERT INTO t VALUES (3)"):
        rows(connection, sql)
    connection.commit()
    assert stored(node) == [3]


def test_a_script_may_begin_with_a_comment_and_a_pragma(node, connection):
    rows(connection, f"-- schema\n{ON};\nINSERT INTO t VALUES (1)")
    assert stored(node) == [1]


def test_a_memoryview_is_a_blob(dbapi, connection):
    for value in (memoryview(b"\0a"), bytearray(b"\0a"), array.array("B", b"\0a")):
        assert connection.cursor().execute("SELECT quote(?)", [value]).fetchall() == [("X'0061'",)]
    with open(__file__) as file:
        for value in (io.BytesIO(b"a"), iter([1]), (it for it in "a"), object(), rows, file):
            with pytest.raises(dbapi.ProgrammingError, match="no text to store"):
                connection.cursor().execute("INSERT INTO t VALUES (?)", [value])


def test_the_corrections_and_the_library_select_the_same_database(node, monkeypatch):
    module = sys.modules[type(node).__module__]
    original, other = (module.make_string, threading.Thread(target=node.open_db, args=["b.db"]))

    def overtaken(text):
        if text == "test.db":
            other.start()
            other.join(0.3)  # times out if the calls exclude each other
        return original(text)

    monkeypatch.setattr(module, "make_string", overtaken)
    node.open_db("test.db")
    other.join()
    assert (node._corrections.database, node.query("SELECT name FROM sqlite_master")) == ("b.db", [])


PROGRAM = """
import sys, threading, dqlitepy.sqlalchemy, sqlalchemy
assert "libdqlitepy" not in sys.modules
assert dqlitepy.dbapi.__file__.endswith("dbapi.py") and dqlitepy.sqlalchemy.__file__.endswith("sqlalchemy.py")
node = dqlitepy.Node(sys.argv[1], sys.argv[2])
node.start()
dqlitepy.sqlalchemy.register_dqlite_node(node)
core = sqlalchemy.create_engine("dqlite://").connect()
core.exec_driver_sql("CREATE TABLE t (a)")
core.exec_driver_sql("INSERT INTO t VALUES (1)")
print(len(node.query("SELECT * FROM t")))
threading.Thread(target=lambda kept: threading.Event().wait(), args=[core], daemon=True).start()
"""


def test_a_transaction_of_the_node_is_reported_at_exit(address, tmp_path):
    copy_dqlitepy(tmp_path / "site/dqlitepy")
    program = PROGRAM.replace('core.exec_driver_sql("INSERT', 'node.begin(); core.exec_driver_sql("INSERT')
    variables = {"PYTHONPATH": f"{tmp_path}/site:{os.environ['PYTHONPATH']}"}
    code, _, err = support.run_python(program, address, tmp_path / "data", variables=variables)
    assert (code, err.count("node.commit()")) == (0, 1), err


@pytest.mark.parametrize("is_other_release", [False, True])
def test_only_the_known_release_is_corrected_and_reports_at_exit(address, tmp_path, is_other_release):
    copy_dqlitepy(tmp_path / "site/dqlitepy")
    with open(tmp_path / "site/dqlitepy/node.py", "a") as source:
        source.write("# another release\n" * is_other_release)
    variables = {"PYTHONPATH": f"{tmp_path}/site:{os.environ['PYTHONPATH']}"}
    code, out, err = support.run_python(PROGRAM, address, tmp_path / "data", variables=variables)
    assert (code, out, err.count("never committed")) == ((0, "1\n", 0) if is_other_release else (0, "0\n", 1)), err


def test_a_shared_pragma_takes_its_parameter(node, connection):
    connection.cursor().execute("PRAGMA recursive_triggers = ?", (1,))
    assert node.query("PRAGMA recursive_triggers") == [{"recursive_triggers": 1}]


def test_a_failed_script_leaves_no_transaction_for_later_writes(dbapi, node, connection):
    with pytest.raises(dbapi.Error, match="UNIQUE"):
        connection.cursor().execute("BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); COMMIT")
    connection.cursor().execute("INSERT INTO t VALUES (2)")
    assert node.query("SELECT a FROM t") == [{"a": 2}]


def test_the_rollback_after_a_failed_commit_leaves_another_threads_transaction_alone(node):
    node.exec("CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)")
    node.begin()
    node.exec("INSERT INTO child VALUES (9)")
    with pytest.raises(Exception, match="FOREIGN KEY"):
        node.commit()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(node.begin).result()
        pool.submit(node.exec, "INSERT INTO t VALUES (1)").result()
        node.rollback()
        pool.submit(node.commit).result()
    assert node.query("SELECT a FROM t") == [{"a": 1}]


@pytest.mark.parametrize("name", ["order", "Ada's table", "a :b", "x' OR name = 't", "t) --"])
def test_reflection_takes_a_name_as_text(node, engine, name):
    assert (sa.inspect(engine).has_table(name), sa.inspect(engine).get_columns(name)) == (False, [])
    node.exec(f'CREATE TABLE "{name}" (id INTEGER PRIMARY KEY, note TEXT NOT NULL DEFAULT 7)')
    assert sa.inspect(engine).has_table(name)
    assert [{**it, "type": str(it["type"])} for it in sa.inspect(engine).get_columns(name)] == [
        {"name": "id", "type": "INTEGER", "nullable": True, "default": None, "primary_key": True},
        {"name": "note", "type": "TEXT", "nullable": False, "default": "7", "primary_key": False},
    ]
