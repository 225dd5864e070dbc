"""run_whole in each driver, and the ways to ask for pipelined_commits."""

import asyncio
import datetime
import inspect
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import sqlalchemy
from support import ROOT, run_python, wait_until

import libdqlitepy
from libdqlitepy import IntegrityError, OperationalError, ProgrammingError, aio
from libdqlitepy._binding.calls import GreenCalls
from libdqlitepy._library import lib

TABLE, INSERT, SELECT = "CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES (?)", "SELECT x FROM t ORDER BY x"
MANY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) SELECT i FROM n"


def done(result):
    async def wait():
        return await result

    return asyncio.run(wait()) if inspect.isawaitable(result) else result


def stored(db):
    return [x for (x,) in done(done(db.execute(SELECT)).fetchall())]


@pytest.fixture(params=["blocking", "green", "asyncio"])
def db(request, node, database):
    driver = aio if request.param == "asyncio" else libdqlitepy
    db = done(driver.connect(node, database, detect_types=libdqlitepy.PARSE_DECLTYPES))
    if request.param == "green":
        db._calls = GreenCalls()
    done(db.run_whole([TABLE, (INSERT, [1])]))
    yield db
    done(db.close())


def test_each_statement_has_its_result(steps, db):
    unread = done(db.execute(MANY))
    writes = [(INSERT, [5]), ("INSERT INTO t VALUES (:x) RETURNING x", {"x": 7}), "UPDATE t SET x = -x"]
    cursors = done(db.run_whole(iter([*writes, "INSERT OR IGNORE INTO t VALUES (-1)", SELECT, MANY, f"{SELECT} LIMIT 0"])))
    assert not db.in_transaction
    assert [(it.rowcount, it.lastrowid) for it in cursors] == [(1, 2), (1, 3), (3, None), (0, None), *[(-1, None)] * 3]
    rows = [it.description and done(it.fetchall()) for it in cursors]
    assert rows == [None, [(7,)], None, None, [(-7,), (-5,), (-1,)], done(unread.fetchall()), []]
    assert done(done(cursors[0].execute("SELECT 2")).fetchone()) == (2,)
    assert done(db.run_whole([])) == []


def test_factories_and_converters_apply(db):
    db.row_factory, time = libdqlitepy.Row, datetime.datetime(2024, 2, 29, tzinfo=datetime.timezone.utc)
    done(db.run_whole(["CREATE TABLE times(at TIMESTAMP)"]))
    _, cursor = done(db.run_whole([("INSERT INTO times VALUES (?)", [time]), "SELECT at FROM times"]))
    assert done(cursor.fetchone())["at"] == time


def test_a_failure_names_its_statement_and_changes_nothing(db):
    wrong = ["COMMIT", "BEGIN", "", "SELECT 1; SELECT 2", INSERT, (INSERT, 1), (INSERT, [1], [2]), None]
    failures = [((INSERT, [1]), IntegrityError), ("DELETE FROM missing", OperationalError)]
    for entry, kind in failures + [(it, ProgrammingError) for it in wrong]:
        for before in ([], [(INSERT, [2])]):
            with pytest.raises(kind) as raised:
                done(db.run_whole([*before, entry, (INSERT, [3])]))
            assert (raised.value.statement_index, db.in_transaction, stored(db)) == (len(before), False, [1]), entry
    with pytest.raises(ProgrammingError, match="takes a list"):
        done(db.run_whole("DELETE FROM t"))


def test_a_failed_commit_names_no_statement(db):
    done(db.run_whole(["CREATE TABLE child(x REFERENCES t(x) DEFERRABLE INITIALLY DEFERRED)"]))
    with pytest.raises(IntegrityError) as raised:
        done(db.run_whole([(INSERT, [2]), "INSERT INTO child VALUES (9)"]))
    assert (raised.value.statement_index, db.in_transaction, stored(db)) == (None, False, [1])


def test_a_restriction_applies(db):
    done(db.restrict("read_only"))
    with pytest.raises(libdqlitepy.DatabaseError):
        done(db.run_whole([(INSERT, [2])]))
    assert done(done(db.run_whole([SELECT]))[0].fetchall()) == [(1,)]


def test_the_callers_open_transaction_is_refused_and_stays(connection):
    connection.execute(TABLE)
    with pytest.raises(ProgrammingError, match="run_whole begins a transaction of its own"):
        connection.run_whole([(INSERT, [1])])
    connection.commit()
    for read_only in (False, True):
        with connection.transaction(read_only=read_only), pytest.raises(ProgrammingError):
            connection.run_whole([(INSERT, [1])])
    assert stored(connection) == []


def test_it_waits_for_the_transaction_of_another_thread(connection):
    def write():
        has_begun.wait(60)
        connection.run_whole([(INSERT, [2])])

    connection.run_whole([TABLE])
    has_begun = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(write)
        with suppress(KeyError), connection.transaction() as tx:
            tx.execute(INSERT, [1])
            has_begun.set()
            wait_until(lambda: connection._turns.waiters)
            raise KeyError
        other.result()
    assert stored(connection) == [2]


def test_a_cancelled_call_leaves_no_transaction(node, database, connection):
    async def main():
        async with aio.connect(node, database) as db:
            with connection.transaction(), pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(db.run_whole([(INSERT, [1]), (INSERT, [2])]), 0.1)
            assert not db.in_transaction
            await asyncio.gather(*(db.run_whole([(INSERT, [x])]) for x in (3, 4)))

    connection.run_whole([TABLE])
    asyncio.run(main())
    assert stored(connection) in ([3, 4], [1, 2, 3, 4])


def test_a_fence_applies(connection):
    with connection.hold_lease("job") as held:
        fenced = held.connect()
        fenced.run_whole([TABLE, (INSERT, [1])])
    with closing(fenced), pytest.raises(libdqlitepy.LeaseLostError):
        fenced.run_whole([(INSERT, [2])])
    assert stored(connection) == [1]


def test_the_setting_reaches_the_session(node, database, monkeypatch):
    given, function = [], lib.dqlitepy_session_set_pipelined_commits
    monkeypatch.setattr(lib, function.__name__, lambda session, is_on: given.append(is_on) or function(session, is_on))
    libdqlitepy.connect(node, database).close()
    libdqlitepy.connect(node, database, pipelined_commits=True).close()
    done(aio.connect(node, database, pipelined_commits=False)).terminate()
    engine = sqlalchemy.create_engine(f"libdqlitepy://{node.address}/{database}?pipelined_commits=yes")
    engine.connect().close()
    engine.dispose()
    assert given == [True, False, True]
    with pytest.raises(ProgrammingError, match="True, False or None"):
        libdqlitepy.connect(node, database, pipelined_commits="no")


def test_the_samples_of_the_guide_run(address, tmp_path):
    samples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/using/write-rates.md").read_text(), re.DOTALL)
    code = f"import os; os.chdir({str(tmp_path)!r})\n" + "\n".join(samples).replace("127.0.0.1:9001", address)
    assert run_python(code) == (0, "1 [(70,)]\n1\n2\n", "")
