"""connect(), connections and cursors, beside the module sqlite3 where that says what is right."""

import datetime
import itertools
import os
import random
import sqlite3
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support import CLIENT_TIMEOUT, before_timer, run_python, wait_until
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import _values

UTC = datetime.timezone.utc
TIMES = [
    datetime.datetime(2024, 2, 29, 13, 14, 15),
    datetime.datetime(2024, 2, 29, 13, 14, 15, 160_000),
    datetime.datetime(1, 1, 1, tzinfo=UTC),
    datetime.datetime(2024, 2, 29, 13, 14, 15, 1, tzinfo=datetime.timezone(datetime.timedelta(hours=-3, minutes=-30))),
    datetime.date(2024, 2, 29),
]


def random_value(choose):
    return choose.choice(
        [
            None,
            True,
            choose.getrandbits(63) - 2**62,
            choose.randrange(-3, 3),
            choose.randrange(-9999, 9999) / 8,
            float("inf"),
            1.0,
            "".join(choose.choice("aé€😀'\"\n ") for _ in range(choose.randrange(20))),
            choose.randbytes(choose.randrange(20)),
            bytearray(b"\0\1"),
            memoryview(b"view"),
        ]
    )


@pytest.mark.smoke
def test_values_are_those_of_the_module_sqlite3(connection):
    choose = random.Random(chosen_seed(19))
    types = ["", "INTEGER", "REAL", "TEXT", "BLOB", "NUMERIC", "BOOLEAN", "DATE", "DATETIME", "TIMESTAMP"]
    create = f"CREATE TABLE v ({', '.join(f'c{n} {kind}' for n, kind in enumerate(types))})"
    rows = [[random_value(choose) for _ in types] for _ in range(300)]
    answers = []
    with closing(sqlite3.connect(":memory:")) as other:
        for each in (connection, other):
            each.execute(create)
            each.executemany(f"INSERT INTO v VALUES ({', '.join('?' * len(types))})", rows)
            answers.append([[(type(value), value) for value in row] for row in each.execute("SELECT * FROM v")])
    assert answers[0] == answers[1]


def test_times_are_stored_as_by_sqlite3_and_come_back_if_asked_for(node, database):
    plain, parsed = db.connect(node, database), db.connect(node, database, detect_types=db.PARSE_DECLTYPES)
    plain.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, at TIMESTAMP)")
    plain.executemany("INSERT INTO t (at) VALUES (?)", [(each,) for each in TIMES])
    plain.execute("INSERT INTO t (at) VALUES (1700000000), ('2024-01-02T03:04:05.123456789Z'), ('soon')")
    plain.commit()
    with closing(sqlite3.connect(":memory:")) as other, warnings.catch_warnings():
        warnings.filterwarnings("ignore", "The default date", DeprecationWarning)  # of sqlite3, from Python 3.12 on
        stored = other.execute("SELECT " + ", ".join("?" * len(TIMES)), TIMES).fetchone()
    assert [row[0] for row in plain.execute("SELECT at FROM t LIMIT ?", [len(TIMES)])] == list(stored)
    assert [row[0] for row in parsed.execute("SELECT at FROM t")] == [
        *TIMES,
        datetime.datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC),
        datetime.datetime(2024, 1, 2, 3, 4, 5, 123456, tzinfo=UTC),
        "soon",
    ]


def test_values_that_cannot_be_stored(connection):
    for value, error in [(2**63, OverflowError), (object(), db.ProgrammingError), ("a\0b", db.DataError)]:
        with pytest.raises(error):
            connection.execute("SELECT ?", [value])
    assert connection.execute("SELECT CAST(? AS TEXT)", [b"a\0b"]).fetchone() == (b"a\0b",)


def test_an_adapter_makes_other_types_storable(connection):
    class Point:
        x, y = 1, 2

    db.register_adapter(Point, lambda point: f"{point.x};{point.y}")
    assert connection.execute("SELECT ?", [Point()]).fetchone() == ("1;2",)


def test_parameters(connection):
    assert connection.execute("SELECT :a, @b, $a", {"a": 1, "b": 2, "c": 3}).fetchone() == (1, 2, 1)
    assert connection.execute("SELECT ?2, ?1", (1, 2)).fetchone() == (2, 1)
    assert connection.execute("SELECT $2, $1", {"1": 1, "2": 2}).fetchone() == (2, 1)
    assert connection.execute("SELECT '$9', :0, :2, :0, @10 -- $1", (1, 2, 3)).fetchone() == ("$9", 1, 2, 1, 3)
    connection.execute("CREATE TABLE stock (id, amount)")
    update = "UPDATE stock SET amount = $2 WHERE id = $1"
    with pytest.raises(db.ProgrammingError, match=r"\$2 comes before \$1.*Write \?2 and \?1"):
        connection.executemany(update, [(1, 2), (3, 4)])
    for sql, parameters in [
        (update, (1, 2)),
        ("UPDATE stock SET amount = $2::int WHERE id = $1", (1, 2)),
        ("UPDATE stock SET amount = ? WHERE id = $1", (1, 2)),
        ("UPDATE stock SET amount = $2 WHERE id = ?", (1, 2)),
        ("SELECT :1, @10, ?, $9", [1, 2, 3, 4]),
        ("SELECT ?", ()),
        ("SELECT ?", (1, 2)),
        ("SELECT :a", {}),
        ("SELECT ?", {"a": 1}),
        ("SELECT ?", "a"),
    ]:
        with pytest.raises(db.ProgrammingError):
            connection.execute(sql, parameters)


def test_a_statement_that_changes_something_begins_a_transaction(node, database):
    one, other = db.connect(node, database), db.connect(node, database, autocommit=True, busy_timeout=0.1)
    one.execute("CREATE TABLE t (a)")
    assert one.in_transaction
    one.commit()
    one.execute("SELECT * FROM t")
    one.execute("PRAGMA user_version")
    assert not one.in_transaction
    for change in (
        "INSERT INTO t VALUES (1)",
        "/* a */ -- b\n WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x",
        "UPDATE t SET a = 'returning' RETURNING a",
        "SAVEPOINT s",
        "DROP TABLE t",
    ):
        one.execute(change)
        assert one.in_transaction, change
        one.rollback()
    other.execute("INSERT INTO t VALUES (2)")
    assert not other.in_transaction
    assert one.execute("SELECT * FROM t").fetchall() == [(2,)]


def test_with_commits_or_rolls_back(node, database):
    connection = db.connect(node, database)
    with connection:
        connection.execute("CREATE TABLE t (a)")
    with pytest.raises(db.OperationalError), connection:
        connection.execute("INSERT INTO t VALUES (1)").connection.execute("SELECT nothing")
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_what_a_cursor_tells(connection):
    cursor = connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    assert (cursor.rowcount, cursor.lastrowid, cursor.description) == (-1, None, None)
    cursor.execute("INSERT INTO t VALUES (7, 'returning'), (8, 0)")
    assert (cursor.rowcount, cursor.lastrowid, cursor.description) == (2, 8, None)
    cursor.execute("UPDATE t SET a = 1")
    with pytest.warns(db.PortingWarning, match="lastrowid"):
        assert (cursor.rowcount, cursor.lastrowid) == (2, None)
    cursor.execute("SELECT id, a AS b FROM t WHERE 0")
    assert [column[0] for column in cursor.description] == ["id", "b"]
    assert (cursor.rowcount, cursor.fetchall()) == (-1, [])
    assert cursor.execute("DELETE FROM t RETURNING id").fetchall() == [(7,), (8,)]


def test_a_batch_is_applied_as_a_whole_or_not_at_all(connection):
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    assert connection.executemany("INSERT INTO t VALUES (?)", ((n,) for n in range(5000))).rowcount == 5000
    with pytest.raises(db.IntegrityError) as caught:
        connection.executemany("INSERT INTO t VALUES (?)", [(5000,), (0,)])
    assert (caught.value.code, caught.value.sqlite_errorcode) == (1019, 1555)
    with pytest.raises(db.ProgrammingError):
        connection.executemany("INSERT INTO t VALUES (?)", [(5001,), ()])
    assert connection.executemany("INSERT INTO t VALUES (?)", []).rowcount == 0
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (5000,)
    with pytest.raises(db.ProgrammingError):
        connection.executemany("SELECT ?", [(1,)])


def test_a_large_result_is_read_while_the_connection_does_something_else(connection):
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", ((f"{n:0200}",) for n in range(5000)))
    cursor = connection.execute("SELECT a FROM t ORDER BY a")
    found = [cursor.fetchone(), *cursor.fetchmany(3)]
    connection.execute("DELETE FROM t")
    connection.commit()
    found += list(itertools.islice(cursor, 10)) + cursor.fetchall()
    assert [int(row[0]) for row in found] == list(range(5000))
    connection.execute("SELECT 1 UNION SELECT 2")  # whose cursor is gone at once, with its rows unread
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_a_closed_connection_and_cursor_say_so(node, database):
    connection = db.connect(node, database)
    cursor = connection.execute("SELECT 1")
    cursor.close()
    cursor.close()
    for call in (cursor.fetchone, lambda: cursor.execute("SELECT 1")):
        with pytest.raises(db.ProgrammingError, match="the cursor is closed"):
            call()
    cursor = connection.execute("SELECT 1")
    connection.close()
    for call in (connection.cursor, connection.commit, connection.rollback, connection.close, cursor.fetchone):
        with pytest.raises(db.ProgrammingError, match="the connection is closed"):
            call()
    cursor.close()


def test_wrong_calls_are_refused(connection, node):
    for call, error in [
        (db.connect, db.InterfaceError),
        (lambda: db.connect("app.db"), db.InterfaceError),
        (lambda: db.connect(node, addresses="127.0.0.1:1"), db.InterfaceError),
        (lambda: db.connect(node, "a/b"), db.ProgrammingError),
        (lambda: db.connect(node, timeout=-1), db.ProgrammingError),
        (lambda: connection.execute("SELECT 1; SELECT 2"), db.ProgrammingError),
        (lambda: connection.execute("SELECT '\0'"), db.ProgrammingError),
        (lambda: connection.execute(b"SELECT 1"), TypeError),
        (lambda: connection.execute("SELEC"), db.OperationalError),
        (lambda: connection.begin("EVENTUALLY"), db.ProgrammingError),
        (lambda: connection.cursor().fetchone(), db.ProgrammingError),
        (lambda: connection.execute("").fetchall(), db.ProgrammingError),
        (lambda: db.Node("nowhere", "/tmp"), db.ProgrammingError),
        (lambda: db.Node("127.0.0.1:1", "/tmp", voters=-1), db.ProgrammingError),
    ]:
        with pytest.raises(error):
            call()


def test_a_keyword_may_name_a_common_table(connection):
    assert connection.execute("WITH replace AS (SELECT 7) SELECT * FROM replace").fetchall() == [(7,)]
    assert not connection.in_transaction


def test_a_value_that_would_get_a_wrong_form_is_refused(connection, monkeypatch):
    class NotATime(datetime.datetime):
        """As pandas.NaT, it equals nothing."""

        __hash__ = datetime.datetime.__hash__

        def __ne__(self, _):
            return True

    class Timestamp(datetime.datetime):
        pass

    def form(value):
        return connection.execute("SELECT ?", [value]).fetchone()[0]

    with pytest.raises(db.ProgrammingError, match="pass None"):
        form(NotATime(1, 1, 1))
    monkeypatch.setitem(_values.adapters, datetime.date, datetime.date.toordinal)
    monkeypatch.setitem(_values.adapters, int, str)
    assert (form(Timestamp(2020, 1, 2)), form(True)) == ("2020-01-02 00:00:00", 1)
    monkeypatch.setitem(_values.adapters, datetime.datetime, str)
    assert form(Timestamp(2020, 1, 2)) == "2020-01-02 00:00:00"
    monkeypatch.setitem(_values.adapters, datetime.datetime, datetime.datetime.isoformat)
    with pytest.raises(db.ProgrammingError, match="register_adapter for the subclass"):
        form(Timestamp(2020, 1, 2))


def test_threads_share_a_connection(connection):
    connection.executescript("CREATE TABLE t (a)")

    def write(worker):
        for number in range(50):
            connection.execute("INSERT INTO t VALUES (?)", [worker * 100 + number])
            assert connection.execute("SELECT ?", [worker]).fetchall() == [(worker,)]
        connection.commit()

    threads = [threading.Thread(target=write, args=[worker]) for worker in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert connection.execute("SELECT count(DISTINCT a) FROM t").fetchone() == (400,)


def test_threads_with_connections_of_their_own_wait_for_each_other(node, database):
    with db.connect(node, database) as connection:
        connection.execute("CREATE TABLE t (n)")
        connection.execute("INSERT INTO t VALUES (0)")
    failures = []

    def count():
        try:
            own = db.connect(node, database)
            for _ in range(20):
                own.begin("IMMEDIATE")
                (n,) = own.execute("SELECT n FROM t").fetchone()
                own.execute("UPDATE t SET n = ?", [n + 1])
                own.commit()
        except db.Error as error:
            failures.append(error)

    threads = [threading.Thread(target=count) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (failures, connection.execute("SELECT n FROM t").fetchone()) == ([], (100,))


def test_interrupt(connection):
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
    with ThreadPoolExecutor(1) as threads:
        before = time.process_time()
        running = threads.submit(connection.execute, endless)
        # An interrupt before the call does nothing. The node is in this process, so CPU time shows that the statement runs.
        wait_until(lambda: running.done() or time.process_time() > before + 0.2)
        connection.interrupt()
        with pytest.raises(db.OperationalError) as caught:
            running.result(10)
    assert caught.value.code == 104
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_tables_are_rebuilt_without_foreign_keys(connection):
    connection.executescript(
        """CREATE TABLE parent (id INTEGER PRIMARY KEY);
        CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE);
        INSERT INTO parent VALUES (1), (2);
        INSERT INTO child VALUES (1), (2);"""
    )
    rebuild = ["CREATE TABLE new (id INTEGER PRIMARY KEY, name)", "INSERT INTO new (id) SELECT id FROM parent"]
    rebuild += ["DROP TABLE parent", "ALTER TABLE new RENAME TO parent"]
    connection.begin("IMMEDIATE", foreign_keys=False)
    for statement in rebuild:
        connection.execute(statement)
    connection.commit()
    assert connection.execute("SELECT * FROM child").fetchall() == [(1,), (2,)]

    connection.begin(foreign_keys=False)
    connection.execute("DELETE FROM parent WHERE id = 1")
    with pytest.raises(db.IntegrityError, match="foreign_key_check"):
        connection.commit()
    connection.rollback()
    connection.execute("DELETE FROM parent WHERE id = 1")  # they are on again
    assert connection.execute("SELECT * FROM child").fetchall() == [(2,)]


def test_copies_of_whole_databases(connection, node, database, tmp_path):
    connection.executescript("CREATE TABLE t (a); INSERT INTO t VALUES ('x')")
    steps = []
    connection.dump(tmp_path / "copy.db", lambda done, total: steps.append((done, total)))
    assert steps
    assert steps[-1][0] == steps[-1][1]
    with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        assert copy.execute("SELECT a FROM t").fetchall() == [("x",)]
    other = db.connect(node, f"other-{database}")
    other.load_file(tmp_path / "copy.db")
    other.load_script("INSERT INTO t VALUES ('y');")
    assert other.execute("SELECT a FROM t").fetchall() == [("x",), ("y",)]

    def give_up(done, total):
        raise KeyError("enough")

    with pytest.raises(KeyError, match="enough"):
        connection.dump(tmp_path / "second.db", give_up)
    assert not os.path.exists(tmp_path / "second.db")


LIVES = """
import os, sys, threading
import libdqlitepy as db
node = db.Node(sys.argv[1], sys.argv[2])
node.start()
connection = db.connect(node)
connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
connection.execute("INSERT INTO t VALUES (1)")
connection.commit()
"""


def test_an_interpreter_ends_with_everything_open(address, tmp_path):
    end = """
rows = connection.execute("SELECT * FROM t, t AS u, t AS v")
connection.execute("INSERT INTO t VALUES (2)")
endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
threading.Thread(target=db.connect(node).execute, args=[endless], daemon=True).start()
print(db.connect(node).execute("SELECT count(*) FROM t").fetchone())
"""
    assert run_python(LIVES + end, address, tmp_path) == (0, "(1,)\n", "")
    assert run_python(LIVES + end, address, tmp_path) == (0, "(2,)\n", "")


def test_a_cluster_that_is_not_there_is_given_up_in_time(address):
    def names_cause():
        with before_timer(CLIENT_TIMEOUT), pytest.raises(db.NoLeaderError) as caught:
            db.connect(addresses=address, timeout=0.5)
        # On a busy machine the time can end before the thread that dials has run.
        return "refused" in str(caught.value)

    wait_until(names_cause)


def test_reads_by_the_node_itself(node):
    for mode in ("leader", "linearizable", "bounded:100"):
        with closing(db.connect(node, "modes.db", autocommit=True, read_mode=mode)) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
            connection.execute("DELETE FROM t")
            connection.execute("INSERT INTO t VALUES (?)", (mode,))
            assert connection.execute("SELECT a FROM t").fetchall() == [(mode,)]
            connection.begin("READ ONLY")
            with pytest.raises(db.OperationalError, match="READ ONLY"):
                connection.execute("DELETE FROM t")
            connection.rollback()
    for wrong in ("bounded", "bounded:-1", "bounded:5000000000", "linearizable:5", "local"):
        with pytest.raises(db.ProgrammingError, match="read_mode"):
            db.connect(node, "modes.db", read_mode=wrong)


def test_a_started_node_names_the_port_that_the_kernel_chose(tmp_path):
    with db.Node("127.0.0.1:0", tmp_path) as node:
        assert db.connect(addresses=node.address).leader == node.address
