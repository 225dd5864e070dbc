"""After a write of unknown outcome, every connection of SQLAlchemy's pool waits for that outcome."""

import asyncio
from contextlib import closing, contextmanager

import pytest
from sqlalchemy import create_engine, exc, text
from sqlalchemy.ext.asyncio import create_async_engine

import libdqlitepy as db

INSERT, COUNT = text("INSERT INTO t VALUES (:a)"), text("SELECT count(*) FROM t WHERE a = :a")


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
def test_cancel_check_and_repeat(node, database, connection, level):
    connection.executescript("CREATE TABLE t (a)")
    engine = create_async_engine(f"libdqlitepy://{node.address}/{database}", isolation_level=level)

    async def write(row, cancel_after=None):
        async with engine.connect() as theirs:
            if level != "AUTOCOMMIT":
                await theirs.execute(INSERT, row)
            task = asyncio.ensure_future(theirs.execute(INSERT, row) if level == "AUTOCOMMIT" else theirs.commit())
            if cancel_after is not None:
                for _ in range(cancel_after):
                    await asyncio.sleep(0)
                task.cancel()
            await asyncio.wait([task])

    async def main():
        async with engine.connect() as other:
            for number in range(60):
                row = {"a": number}
                await write(row, cancel_after=number % 30)
                if not await other.scalar(COUNT, row):
                    await write(row)
        await engine.dispose()

    asyncio.run(main())
    assert connection.execute("SELECT a FROM t ORDER BY a").fetchall() == [(number,) for number in range(60)]


def test_a_commit_that_was_never_sent_keeps_no_lock(node, database, connection):
    def press_ctrl_c():
        raise KeyboardInterrupt

    connection.executescript("CREATE TABLE t (a)")
    engine = create_engine(f"libdqlitepy://{node.address}/{database}")
    with engine.connect() as theirs:
        theirs.execute(INSERT, {"a": 1})
        theirs.connection.driver_connection.commit = press_ctrl_c
        with pytest.raises(KeyboardInterrupt):
            theirs.commit()
    connection.executescript("INSERT INTO t VALUES (1)")
    with engine.connect() as theirs:
        assert theirs.scalar(COUNT, {"a": 1}) == 1


@contextmanager
def without_majority(cluster):
    followers = cluster.followers()
    for follower in followers:
        follower.worker.pause()
    try:
        yield
    finally:
        for follower in followers:
            follower.worker.resume()


def test_no_connection_answers_while_a_commit_is_undecided(steady):
    with closing(steady.connect("a.db")) as connection:
        connection.execute("CREATE TABLE t (a)")
    engine = create_engine(f"libdqlitepy://{steady.leader().address}/a.db")
    with engine.connect() as other, engine.connect() as writer:
        other.connection.driver_connection.begin("READ ONLY")  # could answer without a majority
        assert other.scalar(COUNT, {"a": 1}) == 0
        writer.execute(INSERT, {"a": 1})
        session = writer.connection.driver_connection._session
        with without_majority(steady):
            db._library.lib.dqlitepy_session_set_timeout(session, 1000)
            with pytest.raises(exc.OperationalError) as caught:
                writer.commit()
            assert caught.value.orig.outcome_unknown
            writer.close()
            with pytest.raises(exc.OperationalError, match="previous write"):
                other.scalar(COUNT, {"a": 1})
            db._library.lib.dqlitepy_session_set_timeout(session, 0)
        other.rollback()
        assert other.scalar(COUNT, {"a": 1}) == 1


def test_no_spare_answers_while_a_commit_is_undecided(steady):
    with closing(db.connect(addresses=steady.addresses)) as shared:
        shared.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")
        with without_majority(steady):
            db._library.lib.dqlitepy_session_set_timeout(shared._session, 1000)
            with pytest.raises(db.OutcomeUnknownError):
                shared.commit()
            shared.rollback()
            with pytest.raises(db.OperationalError, match="previous write"), shared.transaction(read_only=True) as tx:
                tx.execute("SELECT * FROM t")
