"""Sessions whose leader's process is killed: what goes on, what breaks and says so, and what writes were told."""

import threading

import libdqlitepy as db
import pytest

import support


@pytest.mark.smoke
def test_a_killed_leader(steady):
    plain, inner, reader = steady.connect(), steady.connect(autocommit=False), steady.connect()
    plain.execute("CREATE TABLE t (a, b)")
    insert = "INSERT INTO t VALUES (?, zeroblob(1000))"
    plain.executemany(insert, [(0,)] * 10000)
    inner.execute(insert, (1,))
    assert inner.in_transaction
    rows = reader.execute("SELECT b FROM t")
    assert rows.fetchone() == (bytes(1000),)
    complete = plain.execute("SELECT count(*) FROM t")
    gone = plain.leader
    steady.settle().kill()
    assert complete.fetchall() == [(10000,)]
    with pytest.raises(db.RetryError):
        rows.fetchall()
    rows.close()
    for _ in range(2):
        with pytest.raises(db.TransactionLostError):
            inner.execute(insert, (2,))
        with pytest.raises(db.TransactionLostError):
            inner.commit()
        assert inner.in_transaction
    inner.rollback()
    inner.execute(insert, (3,))
    inner.commit()
    plain.execute(insert, (4,))
    assert reader.execute("SELECT sum(a) FROM t").fetchone() == (7,)
    assert reader.leader != gone
    for connection in (plain, inner, reader):
        connection.close()


def test_rollback_as_the_first_call_after_a_killed_leader(steady):
    connection = steady.connect()
    for sql in ("CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)"):
        connection.execute(sql)
    steady.settle().kill()
    connection.execute("ROLLBACK")
    assert not connection.in_transaction and connection.execute("SELECT * FROM t").fetchall() == []
    connection.close()


def test_prepared_pragmas_outlast_the_leader(steady):
    """Python's execute prepares a statement first, which must not count as state that cannot be restored."""
    connection = steady.connect()
    for name in ("foreign_keys", "recursive_triggers"):
        connection.execute(f"PRAGMA {name} = ON")
    steady.settle().kill()
    assert connection.execute("SELECT * FROM pragma_foreign_keys, pragma_recursive_triggers").fetchall() == [(1, 1)]
    connection.close()


def test_writes_amid_the_kill_are_told_the_truth(three):
    """Alone, in a transaction and in a batch: what was acknowledged is there once, what failed is not there."""
    setup = three.connect()
    setup.execute("CREATE TABLE t (writer, n)")
    insert, told, failures = "INSERT INTO t VALUES (?, ?)", {}, []
    enough, lock = threading.Event(), threading.Lock()

    def write(connection, writer, number):
        if writer == "alone":
            connection.execute(insert, (writer, number))
        elif writer == "batch":
            connection.executemany(insert, [(writer, number)] * 300)
        else:
            connection.begin("IMMEDIATE")
            connection.execute(insert, (writer, number))
            connection.execute(insert, (writer, number))
            connection.commit()

    def write_all(writer):
        connection, number = three.connect(), 0
        try:
            while not enough.is_set():
                try:
                    write(connection, writer, number)
                    outcome = "applied"
                except db.OutcomeUnknownError:
                    outcome = "unknown"
                except (db.RetryError, db.TransactionLostError):
                    outcome = "not applied"
                connection.rollback()
                with lock:
                    told[writer, number] = outcome
                number += 1
        except BaseException as error:  # noqa: BLE001
            failures.append(error)
        finally:
            connection.close()

    sizes = {"alone": 1, "transaction": 2, "batch": 300}
    threads = [threading.Thread(target=write_all, args=[writer]) for writer in sizes]
    for thread in threads:
        thread.start()

    def applied(writer):
        with lock:
            return sum(outcome == "applied" for (own, _), outcome in told.items() if own == writer)

    def each_wrote(more, before):
        support.wait_until(lambda: failures or all(applied(writer) >= before[writer] + more for writer in sizes), 20)

    try:
        each_wrote(10, dict.fromkeys(sizes, 0))
        three.settle().kill()
        each_wrote(10, {writer: applied(writer) for writer in sizes})
    finally:
        enough.set()
        for thread in threads:
            thread.join()
    assert not failures
    found = {(writer, n): count for writer, n, count in setup.execute("SELECT writer, n, count(*) FROM t GROUP BY 1, 2")}
    assert set(found) <= set(told)
    for (writer, number), outcome in told.items():
        allowed = {"applied": (sizes[writer],), "not applied": (0,), "unknown": (0, sizes[writer])}[outcome]
        assert found.get((writer, number), 0) in allowed, (writer, number, outcome)
    setup.close()
