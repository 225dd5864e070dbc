"""With replay, a transaction survives its leader if all its results stay the same (docs/concepts/failover.md)."""

import ctypes
import json
import time
from contextlib import ExitStack, closing

import dqlitepy
import libdqlitepy
import pytest
import sqlalchemy
import support
from libdqlitepy import TransactionLostError
from libdqlitepy._library import lib, text_from
from support import wire
from support.harness import voters
from support.proxy import OUTCOME

from . import scenes
from .replaying import metric, proxied_node
from .scenes import CHANGE, LONG, NUMBERS, SCHEMA, Scene, open_rows

node, scene = scenes.node, scenes.scene

pytestmark = scenes.pytestmark


def counters():
    return metric("replays"), metric("replay_mismatches"), metric("errors", kind="transaction_lost")


def attempt(call, *arguments):
    try:
        return list(call(*arguments))
    except libdqlitepy.DatabaseError as error:
        return error


RESULTS = {
    "value": ("SELECT a FROM t", CHANGE),
    "type": ("SELECT a FROM t WHERE id = 2", "UPDATE t SET a = 2.0 WHERE id = 2"),
    "type with equal bytes": ("SELECT iif(a = 2, 0, NULL) FROM t WHERE id = 2", CHANGE),
    "order": ("SELECT id FROM t ORDER BY a", "UPDATE t SET a = 0 WHERE id = 2"),
    "further row": ("SELECT 1 FROM t", "INSERT INTO t VALUES (3, 3)"),
    "column": ("SELECT * FROM t WHERE 0", "ALTER TABLE t RENAME a TO b"),
    "later message": (LONG, CHANGE),
    "returning": ("DELETE FROM t RETURNING a", CHANGE),
    "count": ("DELETE FROM t WHERE a < 5", CHANGE),
    "row id": ("INSERT INTO t (a) VALUES (9)", "INSERT INTO t VALUES (3, 3)"),
    "new error": ("INSERT INTO t VALUES (9, 7)", CHANGE),
    "no error": ("INSERT INTO t VALUES (9, 2)", CHANGE),
    "other error": ("INSERT INTO t VALUES (9, 2)", "INSERT INTO t VALUES (9, 9)"),
    "error's text": ("SELECT json_extract('1', 'x' || max(a)) FROM t", CHANGE),
    "error of prepare": ("SELECT * FROM absent", "CREATE TABLE absent(a)"),
    "error after rows": (NUMBERS + "SELECT zeroblob(40000), json(iif(n - 3 = (SELECT max(a) FROM t), '{', 1)) FROM s", CHANGE),
    "batch": (lambda db: db.executemany("DELETE FROM t WHERE a = ?", [[1], [2]]), CHANGE),
    "failed batch": (lambda db: db.executemany("INSERT INTO t VALUES (?, ?)", [[8, 8], [9, 2]]), CHANGE),
    "script": (lambda db: db.executescript("INSERT INTO t VALUES (8, 8); INSERT INTO t VALUES (9, 2)"), CHANGE),
    "description": (lambda db: [db.describe("SELECT * FROM t")], "ALTER TABLE t ADD b"),
}


@pytest.mark.parametrize("part", RESULTS)
def test_each_part_of_a_result_is_compared(scene, part):
    (call, change), db = RESULTS[part], scene.begin()
    attempt(call, db) if callable(call) else attempt(db.execute, call)
    replays, mismatches, errors = counters()
    scene.proxy.cut("'lost'")
    assert db.execute("SELECT 'lost'").fetchall() == [("lost",)]
    assert counters() == (replays + 1, mismatches, errors)
    scene.fail("had another result", lambda: scene.other.execute(change))
    assert counters()[:2] == (replays + 1, mismatches + 1) and counters()[2] > errors


LOCKS = [
    "BEGIN IMMEDIATE",
    "BEGIN EXCLUSIVE; SELECT * FROM mark",
    "BEGIN; INSERT INTO mark VALUES (0); DELETE FROM mark",
    "BEGIN; DELETE FROM mark RETURNING m",
    "BEGIN; INSERT INTO t VALUES (1, 1)",
    "BEGIN; UPDATE t SET a = json('{')",
    "SAVEPOINT s; SELECT * FROM mark; DELETE FROM mark",
]


@pytest.mark.parametrize("pipelined", [False, True])
@pytest.mark.parametrize("meanwhile", ["", CHANGE, f"{CHANGE}; UPDATE t SET a = 2 WHERE id = 2"])
@pytest.mark.parametrize("lock", LOCKS)
def test_a_transaction_with_the_lock_is_replayed_only_if_nobody_has_committed(scene, lock, meanwhile, pipelined):
    scene.connect(replay=True, pipelined_commits=pipelined)
    for sql in lock.split(";"):
        attempt(scene.db.execute, sql)
    [(read_beside,)] = scene.rows("SELECT a FROM t WHERE id = 2")
    scene.proxy.cut("INTO mark", lambda: scene.other.executescript(meanwhile))
    if meanwhile:
        with pytest.raises(TransactionLostError, match="another writer has committed.*run_transaction"):
            scene.db.execute("INSERT INTO mark VALUES (?)", [read_beside])
        scene.check_lost()
    else:
        scene.db.execute("INSERT INTO mark VALUES (?)", [read_beside - 1])
        scene.commit()


def test_other_commits_prevent_no_replay_before_the_lock_or_in_another_database(scene):
    scene.db.execute("BEGIN")
    scene.db.execute("SELECT * FROM mark").fetchall()
    scene.proxy.cut("INTO mark", lambda: scene.other.execute(CHANGE))
    scene.db.execute("INSERT INTO mark VALUES (1)")
    with closing(libdqlitepy.connect(scene.node, f"beside-{scene.name}", autocommit=True)) as beside:
        scene.commit(lambda: beside.execute("CREATE TABLE t(a)"))


def test_a_random_value_matters_only_if_the_caller_has_seen_it(scene):
    scene.begin().execute("INSERT INTO t (a) VALUES (random()) RETURNING a").fetchall()
    scene.fail("had another result")
    scene.begin().execute("INSERT INTO t (a) VALUES (random())")
    scene.commit()


@pytest.mark.parametrize("messages", range(5))
def test_rows_continue_where_they_were_lost(scene, messages):
    expected = scene.begin().execute(LONG).fetchall()
    scene.proxy.countdowns = [messages]
    assert scene.db.execute(LONG).fetchall() == expected
    scene.commit()


def test_rows_do_not_continue_after_different_ones(scene):
    scene.begin()
    scene.proxy.countdowns = [3]
    with pytest.raises(TransactionLostError, match="had another result"):
        scene.db.execute(LONG.replace("max(a)", "random()")).fetchall()
    scene.check_lost()


@pytest.mark.parametrize("countdowns", [[1], [4], [3, 2]])
def test_a_read_outside_a_transaction_continues_too(scene, countdowns):
    expected = scene.db.execute(LONG).fetchall()
    scene.proxy.countdowns = list(countdowns)
    assert scene.db.execute(LONG).fetchall() == expected and not scene.db.in_transaction


def test_closing_a_lost_read_does_not_repeat_it(scene):
    before, scene.proxy.countdowns = metric("replays"), [1]
    assert lib.dqlitepy_rows_close(open_rows(scene.db._open(), LONG)) == 0
    assert metric("replays") == before and scene.db.execute("SELECT 5").fetchall() == [(5,)]


@pytest.mark.parametrize("way", ["run_transaction", "ROLLBACK", "ROLLBACK TO s; RELEASE s"])
def test_an_error_among_unread_rows_stops_no_rollback(scene, way):
    session, opened = scene.db._open(), []

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint64)
    def give_up(_, session):
        lib.dqlitepy_session_exec(session, b"SAVEPOINT s; INSERT INTO mark VALUES (1)", -1, None, None)
        opened.append(open_rows(session, NUMBERS + "SELECT zeroblob(40000), json(iif(n = 9, '{', 1)) FROM s"))
        return -1

    if way == "run_transaction":
        assert lib.dqlitepy_session_run_transaction(ctypes.c_uint64(session), give_up, None) == -1
    else:
        give_up(None, session)
        assert lib.dqlitepy_session_exec(session, way.encode(), -1, None, None) == 0
    assert [lib.dqlitepy_rows_step(opened[0]) for _ in range(10)][-1] == 1001
    lib.dqlitepy_rows_close(opened[0])
    scene.db.execute("INSERT INTO mark VALUES (2)")
    assert scene.rows("SELECT m FROM mark") == [(2,)]


def test_such_a_read_fails_if_its_first_rows_have_changed(scene):
    scene.proxy.countdowns = [3]
    with pytest.raises(libdqlitepy.OperationalError, match="a retry is safe"):
        scene.db.execute(LONG.replace("max(a)", "random()")).fetchall()
    assert scene.db.execute("SELECT 5").fetchall() == [(5,)]


def test_nothing_runs_after_a_replayed_statement_has_rolled_back(scene):
    scene.begin().execute("INSERT OR ROLLBACK INTO t VALUES (9, 7)")
    scene.db.execute("INSERT INTO mark VALUES (3)")
    scene.fail("UNIQUE", lambda: scene.other.execute(CHANGE))


@pytest.mark.smoke
def test_values_and_settings_are_those_of_the_first_run(scene):
    db, buffer = scene.db, bytearray(b"a\0b")
    db.executescript("CREATE TABLE v(x CHECK (x IS NOT -1)); PRAGMA ignore_check_constraints = ON")
    db.execute("INSERT INTO t VALUES (40, 40) RETURNING id").fetchall()
    db.execute("BEGIN")
    db.execute("INSERT INTO v VALUES (last_insert_rowid())")
    for value in (None, -1, 0.5, "é", "", buffer):
        db.execute("INSERT INTO v VALUES (?)", [value])
    buffer[0] = 0
    db.execute("PRAGMA ignore_check_constraints = OFF")
    db.execute("INSERT INTO mark VALUES (1)")
    scene.commit()
    assert [x for (x,) in scene.rows("SELECT x FROM v")] == [40, None, -1, 0.5, "é", "", b"a\0b"]
    assert db.execute("PRAGMA ignore_check_constraints").fetchall() == [(0,)]


def test_a_migration_is_replayed_without_foreign_keys(scene):
    scene.other.executescript("CREATE TABLE child(t REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (1), (2)")
    db = scene.begin()
    for mode, row in ((2, 1), (1, 2)):
        assert lib.dqlitepy_session_set_foreign_keys(db._session, mode) == 0
        db.execute("DELETE FROM t WHERE id = ?", [row])
    scene.commit()
    assert scene.rows("SELECT * FROM child") == [(1,)]


def test_suspended_foreign_keys_are_replayed_and_checked(scene):
    scene.other.executescript("CREATE TABLE child(t REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (1), (2)")
    db, replays = scene.begin(), metric("replays")
    db.executescript("PRAGMA foreign_keys = OFF; DELETE FROM t WHERE id IN (1, 2)")
    scene.proxy.cut("pragma_foreign_key_check")
    with pytest.raises(db.IntegrityError, match=r"refer to nothing \(2\)"):
        db.commit()
    db.execute("INSERT INTO t (id) VALUES (1), (2)")
    db.commit()
    assert (scene.rows("SELECT * FROM child"), metric("replays")) == ([(1,), (2,)], replays + 1)


def test_a_read_only_transaction_stays_so(scene):
    scene.db.execute("BEGIN READ ONLY")
    scene.proxy.cut("count")
    assert scene.db.execute("SELECT count(*) FROM t").fetchall() == [(2,)]
    with pytest.raises(libdqlitepy.Error, match="READ ONLY"):
        scene.db.execute("DELETE FROM t")


def test_an_applied_commit_is_not_replayed(scene):
    scene.proxy.lose("answer", "COMMIT")
    scene.begin().execute("COMMIT")
    assert scene.rows("SELECT m FROM mark") == [(1,)]


@pytest.mark.parametrize(("begin", "end"), [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
def test_an_unknown_commit_is_not_replayed(scene, begin, end):
    scene.db.execute(begin)
    scene.db.execute("UPDATE t SET a = a + 10")
    scene.proxy.lose("answer", end, lambda: scene.proxy.failures.update({OUTCOME: 1005}))
    with pytest.raises(libdqlitepy.OutcomeUnknownError):
        scene.db.execute(end)
    assert scene.rows("SELECT a FROM t") == [(11,), (12,)]


def test_a_refused_commit_is_not_sent_again(scene):
    scene.other.execute("CREATE TABLE child(t REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    scene.begin().execute("INSERT INTO child VALUES (3)")
    with pytest.raises(libdqlitepy.IntegrityError):
        scene.db.execute("COMMIT")
    scene.fail("earlier COMMIT", lambda: scene.other.execute("INSERT INTO t VALUES (3, 3)"))


def test_no_replay_after_an_interrupt(scene):
    scene.proxy.cut("DELETE", scene.db.interrupt)
    with pytest.raises(TransactionLostError, match="interrupt"):
        scene.begin().execute("DELETE FROM t")
    scene.check_lost()


@pytest.mark.parametrize("sql", ["SELECT 1", "INSERT INTO mark VALUES (1)", "COMMIT"])
def test_no_replay_after_an_operators_end(scene, sql):
    scene.begin()
    with libdqlitepy.Client([scene.node.address]) as client:
        (holder,) = (it for it in client.sessions().sessions if it.database == scene.name and it.write_lock_ms is not None)
        client.end_session(holder.id)
    with pytest.raises(TransactionLostError, match="an operator has ended"):
        scene.db.execute(sql)
    scene.check_lost()


@pytest.mark.parametrize("is_inside", [False, True])
def test_no_replay_after_an_operators_end_in_the_middle_of_rows(scene, is_inside):
    scene.db = scene.stack.enter_context(closing(libdqlitepy.connect(scene.node, scene.name, autocommit=True, replay=True)))
    # Without the proxy, no buffer can take one of these rows. So the leader keeps sending.
    cursor = (scene.begin() if is_inside else scene.db).execute(NUMBERS + "SELECT zeroblob(8000000) FROM s")
    with libdqlitepy.Client([scene.node.address]) as client:
        (holder,) = support.wait_until(
            lambda: [it for it in client.sessions().sessions if (it.database, it.state) == (scene.name, "sending")]
        )
        client.end_session(holder.id)
    with pytest.raises(libdqlitepy.OperationalError, match="an operator" if is_inside else "a retry is safe"):
        cursor.fetchall()
    if is_inside:
        scene.check_lost()


@pytest.mark.parametrize("sql", ["PRAGMA main.data_version;", "SELECT * FROM pragma_data_version", None])
def test_no_replay_after_the_caller_has_checked_that_the_database_is_unchanged(scene, sql):
    db = scene.begin()
    db.execute(sql).fetchall() if sql else db.database_version()
    scene.fail("database's version", lambda: scene.other.execute(CHANGE))
    scene.begin().execute("SELECT 1 AS data_version")
    scene.commit()


def test_no_replay_after_the_version_was_read_during_another_call(scene):
    db = scene.begin()
    scene.fail("database's version", lambda: (db.database_version(), scene.other.execute(CHANGE)))
    db.database_version()
    scene.begin()
    scene.commit()


def test_no_replay_after_a_wait_has_found_no_change(scene):
    since, session = ctypes.c_uint64(scene.db.database_version()), ctypes.c_uint64(scene.begin()._open())
    assert lib.dqlitepy_session_set_timeout(session, 1) == 0
    assert lib.dqlitepy_session_await_change(session, since, ctypes.byref(since)) == libdqlitepy.errors.TIMEOUT
    assert lib.dqlitepy_session_set_timeout(session, 30_000) == 0
    scene.fail("database's version", lambda: scene.other.execute(CHANGE))


@pytest.mark.parametrize("replay", [False, True])
def test_data_version_shows_a_commit_between_two_connections(scene, replay):
    def version():
        scene.db.execute("SELECT * FROM t WHERE id = 1").fetchall()
        cursor = scene.db.execute("PRAGMA data_version")
        assert cursor.description[0][0] == "data_version"
        return cursor.fetchall()

    scene.connect(replay=replay)
    first = version()
    if replay:
        scene.db.execute("BEGIN")
    scene.proxy.cut("id = 1", lambda: scene.other.execute(CHANGE))
    second = version()
    scene.db.commit()
    assert first != second == version()
    scene.other.execute("DELETE FROM t")
    assert version() not in (first, second)


def test_no_replay_after_the_limit_for_idle_transactions(tmp_path):
    with proxied_node(tmp_path, idle_transaction_timeout_ms=50) as node, ExitStack() as stack:
        scene, client = Scene(node, stack), stack.enter_context(libdqlitepy.Client([node.address]))
        scene.db.execute("BEGIN IMMEDIATE")
        support.wait_until(lambda: any(it.state == "ended" for it in client.sessions().sessions))
        with pytest.raises(TransactionLostError, match="was idle"):
            scene.db.execute("COMMIT")


@pytest.mark.parametrize("code", [4, 7, 9, 13, 18])
def test_no_replay_after_a_limit_or_a_cancelled_statement(scene, code):
    db = scene.begin()
    # A query to another host is not prepared.
    scene.proxy.failures = dict.fromkeys([wire.QUERY, wire.QUERY_SQL], code)
    with pytest.raises((libdqlitepy.Error, MemoryError), match="refused by the proxy"):
        db.execute("SELECT ?", [1])
    scene.proxy.failures = {}
    scene.fail("interrupted or met a limit")


@pytest.mark.parametrize("is_inside", [False, True])
def test_no_replay_without_the_temporary_tables(scene, is_inside):
    if is_inside:
        scene.begin()
    scene.db.execute("CREATE TEMP TRIGGER audit AFTER INSERT ON mark BEGIN DELETE FROM t; END")
    if not is_inside:
        scene.begin()
    scene.fail("temporary tables")


@pytest.mark.parametrize(
    ("before", "inside", "survives"),
    [
        ("CREATE TEMP TABLE x(a); DROP TABLE x", "", True),
        ("CREATE TEMP TABLE x(a INTEGER PRIMARY KEY AUTOINCREMENT); ANALYZE x; DROP TABLE x", "", True),
        ("CREATE TEMP TABLE x(a); BEGIN; DROP TABLE x; COMMIT", "", True),
        ("BEGIN; CREATE TEMP TABLE x(a); ROLLBACK", "", True),
        ("", "CREATE TEMP TABLE x(a); DROP TABLE x", True),
        ("CREATE TEMP TABLE x(a); CREATE TEMP VIEW y AS SELECT 1; DROP TABLE x", "", False),
        ("CREATE TEMP TABLE x(a); BEGIN; DROP TABLE x; ROLLBACK", "", False),
        ("CREATE TEMP TABLE x(a)", "DROP TABLE x", False),
    ],
)
def test_a_dropped_temporary_table_prevents_no_replay(scene, before, inside, survives):
    scene.db.executescript(before)
    scene.begin().executescript(inside)
    scene.commit() if survives else scene.fail("temporary tables")


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_lease_that_ends_before_or_after_the_replay_stops_the_commit(scene, moment):
    lease = ctypes.c_uint64()
    assert lib.dqlitepy_lease_open(scene.other._session, moment.encode(), b"test", 60_000, lease) == 0
    scene.stack.callback(lib.dqlitepy_lease_close, lease)
    assert lib.dqlitepy_lease_acquire(lease, 0, ctypes.c_uint64()) == 0
    assert lib.dqlitepy_session_set_lease(scene.db._session, lease) == 0
    scene.proxy.cut("DELETE")
    scene.begin().execute("DELETE FROM t")
    assert lib.dqlitepy_lease_release(lease) == 0
    if moment == "before":
        scene.fail("lease is lost")
    else:
        with pytest.raises(libdqlitepy.LeaseLostError):
            scene.db.execute("COMMIT")


@pytest.mark.parametrize("is_older", [False, True])
def test_no_replay_into_a_restored_database(scene, tmp_path, is_older):
    scene.proxy.unknown = b"dqlitepy_deleted_at" if is_older else None
    scene.other.dump(tmp_path / "copy")
    scene.proxy.cut("DELETE")
    scene.begin().execute("DELETE FROM t")
    scene.fail("deleted or restored", lambda: scene.other.restore(tmp_path / "copy", replace=True))
    scene.begin()
    scene.commit()


def test_no_replay_into_a_database_that_was_deleted_and_made_again(scene):
    scene.begin()
    again = f"BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT; {SCHEMA}"
    scene.fail("deleted or restored", lambda: scene.other.executescript(again))
    scene.begin()
    scene.commit()


@pytest.mark.parametrize("folder", ["first", "second"])
def test_a_restarted_node_continues_and_a_new_cluster_does_not(tmp_path, folder):
    address = support.free_address()

    def prepare(node):
        support.wait_until(lambda: node.state()["cluster_id"])
        with closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as db:
            db.execute("CREATE TABLE IF NOT EXISTS t(a)")

    with libdqlitepy.Node(address, tmp_path / "first") as node:
        prepare(node)
        db = libdqlitepy.connect(addresses=[address], database="app.db", replay=True)
        db.execute("INSERT INTO t VALUES (1)")
    with libdqlitepy.Node(address, tmp_path / folder) as node, closing(db):
        prepare(node)
        found = attempt(db.execute, "SELECT a FROM t")
        assert found == [(1,)] if folder == "first" else "the wrong cluster" in str(found)


def test_the_deadline_holds(scene):
    db = scene.begin()
    db.execute("PRAGMA busy_timeout = 3600000")
    db.execute("SELECT 'lost'")
    scene.proxy.cut("'lost'", lambda: scene.other.execute("BEGIN IMMEDIATE"))
    assert lib.dqlitepy_session_set_timeout(db._session, 1000) == 0
    with pytest.raises(TransactionLostError):
        db.execute("SELECT 'lost'")
    support.wait_until(lambda: scene.other.in_transaction)


def test_replays_are_bounded(scene):
    scene.proxy.always = b"DELETE"
    with pytest.raises(TransactionLostError, match="again and again"):
        scene.begin().execute("DELETE FROM t")
    scene.check_lost()


@pytest.mark.parametrize("limit", [None, 4096])
def test_a_transaction_above_the_limit_is_only_not_replayed(scene, limit):
    scene.connect(replay=True, replay_limit=limit)
    size = limit or 1 << 20
    scene.begin().execute("SELECT length(?)", [bytes(size)])
    scene.fail(f"limit of {size} bytes")
    scene.begin().execute("SELECT length(?)", [bytes(size - 1000)])
    scene.commit()
    scene.begin().execute("SELECT length(?)", [bytes(size)])
    scene.db.execute("COMMIT")


def test_replay_is_off_by_default_and_the_error_names_it(scene, monkeypatch):
    for variable, option in (("", None), ("yes", False)):
        monkeypatch.setenv("DQLITEPY_REPLAY", variable)
        scene.connect(replay=option)
        scene.begin()
        scene.fail("replay=True, DQLITEPY_REPLAY=yes")
    scene.connect()
    assert lib.dqlitepy_session_set_replay(scene.begin()._session, 0) == libdqlitepy.errors.MISUSE
    scene.commit()


def test_wrong_settings_are_refused(scene, monkeypatch):
    for options in ({"replay": "no"}, {"replay_limit": 5}, {"replay": True, "replay_limit": -1}):
        with pytest.raises(libdqlitepy.ProgrammingError, match="replay"):
            scene.connect(**options)
    monkeypatch.setenv("DQLITEPY_REPLAY", "maybe")
    with pytest.raises(libdqlitepy.Error, match="DQLITEPY_REPLAY=maybe"):
        scene.connect()


def test_the_url_of_sqlalchemy(scene):
    import libdqlitepy.sqlalchemy  # noqa: F401 (registers the dialect)

    engine = sqlalchemy.create_engine(f"libdqlitepy://{scene.node.address}/{scene.name}?replay=true&replay_limit=5000")
    scene.stack.callback(engine.dispose)
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO mark VALUES (1)")
        scene.proxy.cut("COMMIT")
    assert scene.rows("SELECT m FROM mark") == [(1,)]


def test_a_writer_that_had_no_lock_leaves_it_to_the_replay_first(tmp_path):
    address = support.free_address()
    with libdqlitepy.Node(address, tmp_path):
        db = libdqlitepy.connect(addresses=[address], database="app.db", replay=True)
    began = time.monotonic()
    with libdqlitepy.Node(address, tmp_path), closing(db):
        db.execute("BEGIN IMMEDIATE")
        # A lower bound, which load cannot break.
        assert time.monotonic() - began >= 0.25


@pytest.mark.parametrize("package", ["dqlitepy", pytest.param("libdqlitepy", marks=pytest.mark.long)])
def test_a_transaction_on_a_follower_outlives_the_leader(tmp_path, monkeypatch, package):
    with voters(tmp_path, 3) as members, ExitStack() as stack:
        members.make_leader(members[1])
        own = members[3]
        own.kill()
        if package == "dqlitepy":
            monkeypatch.setenv("DQLITEPY_REPLAY", "yes")
            node = dqlitepy.Node(own.address, own.dir, node_id=3, cluster=members.addresses)
            stack.callback(support.end, node)
            node.start()
            node.open_db("app.db")
            execute, query = node.exec, node.query
        else:
            node = libdqlitepy.Node(own.address, own.dir, node_id=3, cluster=members.addresses, replay=True)
            node.start()
            stack.callback(node.stop)
            db = stack.enter_context(closing(libdqlitepy.connect(node, "app.db", autocommit=True)))
            execute, query = db.executescript, lambda sql: db.execute(sql).fetchall()
        members.wait_for_voters()
        members.make_leader(members[1], embedded=[own])
        execute(f"{SCHEMA}; BEGIN; INSERT INTO t VALUES (3, 3)")
        rows = query(LONG)
        members[1].kill()
        members[1].start()
        assert query(LONG) == rows and len(rows) == 10
        execute("COMMIT")
        assert len(query("SELECT * FROM t")) == 3


def test_the_json_of_a_nodes_handle_continues_where_it_was_lost(tmp_path):
    with proxied_node(tmp_path / "leader") as leader:
        node = libdqlitepy.Node(support.free_address(), tmp_path / "follower", cluster=[leader.address])
        handle = ctypes.c_uint64(node.handle)
        assert lib.dqlitepy_node_set_replay(handle, ctypes.c_uint64(4096)) == 0

        def query(sql):
            return json.loads(text_from(lambda own, out: lib.dqlitepy_node_query(own, sql.encode(), out), handle))

        with node:
            assert lib.dqlitepy_node_set_replay(handle, ctypes.c_uint64(0)) == libdqlitepy.errors.MISUSE
            assert lib.dqlitepy_node_open_db(handle, b"app.db") == 0
            for sql in ("BEGIN", *SCHEMA.split(";")):
                assert query(sql) == []
            rows, before = query(LONG), metric("replays")
            leader.proxy.counts_only_rows, leader.proxy.countdowns = True, [2]
            assert query(LONG) == rows and metric("replays") == before + 1


@pytest.mark.long
def test_a_transaction_with_unread_rows_outlasts_a_transfer(tmp_path):
    with voters(tmp_path, 3) as members:
        members.make_leader(members[1])
        with closing(libdqlitepy.connect(addresses=members.addresses, database="app.db", replay=True)) as db:
            db.executescript(SCHEMA)
            db.execute("INSERT INTO mark VALUES (1)")
            cursor = db.execute(LONG.replace("n < 10", "n < 1000"))
            assert cursor.fetchone()[0] == 1
            members.make_leader(members[2])
            assert [row[0] for row in cursor] == list(range(2, 1001))
            members.make_leader(members[3])
            db.commit()
            assert db.execute("SELECT m FROM mark").fetchall() == [(1,)]
