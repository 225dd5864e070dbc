"""Three processes, of which the leading one is killed."""

import pytest
from sqlalchemy import create_engine, event, text

import libdqlitepy as db


def kill_leader(cluster):
    leader = cluster.settle()
    leader.kill()
    return leader.address


def test_a_connection_goes_on_and_loses_nothing_that_was_acknowledged(three):
    connection = db.connect(addresses=three.addresses, database="a.db")
    connection.run_transaction(lambda _: connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)"))
    acknowledged, unknown, number = set(), set(), 0

    def write():
        nonlocal number
        number += 1
        try:
            connection.execute("INSERT INTO t VALUES (?)", [number])
            connection.commit()
            acknowledged.add(number)
        except db.OutcomeUnknownError:
            unknown.add(number)
            connection.rollback()
        except db.OperationalError:
            connection.rollback()

    for _ in range(20):
        write()
    connection.execute("INSERT INTO t VALUES (-1)")
    leader = kill_leader(three)
    with pytest.raises(db.TransactionLostError):
        connection.execute("INSERT INTO t VALUES (-2)")
    connection.rollback()
    for _ in range(20):
        write()
    found = {row[0] for row in connection.execute("SELECT id FROM t")}
    assert acknowledged <= found <= acknowledged | unknown
    assert len(acknowledged) >= 38
    assert connection.leader != leader


def test_a_result_that_breaks_off_fails_for_its_reader_alone(steady):
    connection = db.connect(addresses=steady.addresses, database="a.db")
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", [("x" * 1000,)] * 5000)
    connection.commit()
    cursor = connection.execute("SELECT a FROM t")
    kill_leader(steady)
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (5000,)
    with pytest.raises(db.RetryError):
        cursor.fetchall()


def test_a_pool_makes_the_settings_of_its_connections_again(three):
    members = "&".join(f"host={address}" for address in three.addresses)
    engine = create_engine(f"libdqlitepy:///a.db?{members}", pool_pre_ping=True)
    event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA recursive_triggers = ON"))

    def setting():
        with engine.connect() as connection:
            return connection.scalar(text("PRAGMA recursive_triggers"))

    assert setting() == 1
    kill_leader(three)
    assert setting() == 1
    engine.dispose()
