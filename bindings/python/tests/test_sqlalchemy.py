"""What the dialect adds to SQLAlchemy's own suite, which `bindings/python/test --all` runs."""

import asyncio
import threading

import pytest
from sqlalchemy import ForeignKey, MetaData, String, create_engine, event, exc, insert, inspect, select, text, update
from sqlalchemy.dialects.sqlite import insert as upsert
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

import libdqlitepy
from libdqlitepy.sqlalchemy import JSON, register_dqlite_node


class Base(DeclarativeBase):
    pass


class Person(Base):
    __tablename__ = "person"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(50), unique=True)
    notes: Mapped[dict | None] = mapped_column(JSON)
    friends: Mapped[list["Friend"]] = relationship(passive_deletes=True)


class Friend(Base):
    __tablename__ = "friend"
    id: Mapped[int] = mapped_column(primary_key=True)
    person: Mapped[int] = mapped_column(ForeignKey("person.id", ondelete="CASCADE"))


@pytest.fixture
def engine(node, database):
    engine = create_engine(f"libdqlitepy:///{database}", connect_args={"node": node})
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.mark.smoke
def test_the_orm(engine):
    with Session(engine) as session:
        ada = Person(name="Ada", notes={"born": 1815}, friends=[Friend(), Friend()])
        session.add_all([ada, Person(name="Bob")])
        session.commit()
        assert session.scalars(select(Person.notes).order_by(Person.id)).all() == [{"born": 1815}, None]
        with pytest.raises(exc.IntegrityError) as caught:
            session.execute(insert(Person).values(name="Ada"))
        assert caught.value.orig.sqlite_errorcode == 2067
        session.rollback()
        with session.begin_nested() as savepoint:
            session.execute(update(Person).values(name="nobody").where(Person.id == 1))
            savepoint.rollback()
        session.delete(ada)
        session.commit()
        assert session.scalars(select(Friend)).all() == []
        assert session.scalars(select(Person.name)).all() == ["Bob"]
        merged = upsert(Person).values(id=2, name="Eve").on_conflict_do_update(index_elements=["id"], set_={"name": "Eve"})
        assert session.execute(merged.returning(Person.name)).scalar_one() == "Eve"
        assert session.connection().execute(insert(Person).values(name="Dan")).inserted_primary_key == (3,)
        merged = upsert(Person).values(name="Eve").on_conflict_do_update(index_elements=["name"], set_={"notes": None})
        assert session.connection().execute(merged).inserted_primary_key == (None,)


def test_a_savepoint_alone_does_not_commit(engine):
    with engine.connect() as connection:
        with connection.begin_nested():
            connection.execute(insert(Person).values(name="Ada"))
        connection.rollback()
        assert connection.scalar(select(Person.name)) is None


def test_reflection(engine):
    metadata = MetaData()
    metadata.reflect(engine)
    assert {table.name for table in metadata.sorted_tables} == {"person", "friend"}
    (key,) = inspect(engine).get_foreign_keys("friend")
    assert (key["referred_table"], key["options"]) == ("person", {"ondelete": "CASCADE"})
    assert inspect(engine).get_unique_constraints("person")[0]["column_names"] == ["name"]


def test_isolation_levels(engine):
    with engine.connect() as one, engine.connect() as other:
        assert one.get_isolation_level() == one.default_isolation_level == "READ COMMITTED"
        one.execute(select(Person)).all()
        other.execute(insert(Person).values(name="Ada"))
        other.commit()
        assert len(one.execute(select(Person)).all()) == 1
    automatic = engine.execution_options(isolation_level="AUTOCOMMIT")
    with automatic.connect() as connection:
        connection.execute(insert(Person).values(name="Bob"))
    with engine.connect() as connection:
        assert len(connection.execute(select(Person)).all()) == 2
        assert connection.get_isolation_level() == "READ COMMITTED"


@pytest.mark.parametrize("begin", ["BEGIN", "begin deferred transaction;", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("create", [create_engine, create_async_engine])
def test_a_listener_begins_a_serializable_transaction(engine, node, database, create, begin):
    """SQLAlchemy's manual recommends these two listeners for sqlite3."""
    own = create(engine.url, connect_args={"node": node}, isolation_level="SERIALIZABLE")
    events = getattr(own, "sync_engine", own)
    event.listen(events, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    event.listen(events, "begin", lambda connection: connection.exec_driver_sql(begin))

    def work(connection):
        for name, end in (("undone", connection.rollback), ("kept", connection.commit)):
            assert connection.scalars(select(Person.name)).all() == []
            with engine.connect() as other:
                other.exec_driver_sql("PRAGMA busy_timeout = 0")
                with pytest.raises(exc.OperationalError, match="locked"):
                    other.execute(insert(Person).values(name="other"))
            connection.execute(insert(Person).values(name=name))
            end()

    async def main():
        async with own.connect() as connection:
            await connection.run_sync(work)
        await own.dispose()

    if create is create_engine:
        with own.connect() as connection:
            work(connection)
        own.dispose()
    else:
        asyncio.run(main())
    with engine.connect() as connection:
        assert connection.scalars(select(Person.name)).all() == ["kept"]


@pytest.mark.parametrize("replay", [False, True])
def test_a_migration_beyond_the_timeout_is_told_to_raise_it(engine, node, replay):
    hasty = create_engine(engine.url, connect_args={"node": node, "timeout": 1, "replay": replay})
    slow = "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1e9) SELECT max(i) FROM n"
    with pytest.raises(exc.DBAPIError, match="raise the connection's `timeout`"), hasty.begin() as connection:
        connection.exec_driver_sql(slow)
    hasty.dispose()


@pytest.mark.parametrize("script", ["CREATE TABLE t AS {}", "CREATE TABLE u (a); {}", "BEGIN; CREATE TABLE t AS {}; COMMIT"])
def test_a_script_beyond_the_timeout_is_told_to_raise_it(engine, node, script):
    hasty = create_engine(engine.url, connect_args={"node": node, "timeout": 1})
    slow = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1e9) SELECT max(i) FROM n"
    with (
        hasty.connect() as connection,
        pytest.raises(hasty.dialect.loaded_dbapi.Error, match="raise the connection's `timeout`"),
    ):
        connection.connection.executescript(script.format(slow))
    hasty.dispose()


def test_serializable_transactions_lose_no_update(engine):
    with Session(engine) as session:
        session.add(Person(id=1, name="0"))
        session.commit()
    serializable, failures = engine.execution_options(isolation_level="SERIALIZABLE"), []

    def count():
        try:
            for _ in range(10):
                with Session(serializable) as session:
                    person = session.get_one(Person, 1)
                    person.name = str(int(person.name) + 1)
                    session.commit()
        except exc.DBAPIError as error:
            failures.append(error)

    threads = [threading.Thread(target=count) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with Session(engine) as session:
        assert (failures, session.get_one(Person, 1).name) == ([], "50")


def test_urls(node, database):
    host, port = node.address.split(":")
    for url, options in [
        (f"libdqlitepy://{node.address}/{database}?timeout=20&busy_timeout=1", {}),
        (f"libdqlitepy:///{database}?host=127.0.0.1:1&host={host}:{port}", {}),
        (f"libdqlitepy:///{database}", {"connect_args": {"node": node}}),
    ]:
        with create_engine(url, **options).connect() as connection:
            assert connection.scalar(text("SELECT 1")) == 1
    for url in (f"libdqlitepy://me@{node.address}/a", f"libdqlitepy://{node.address}/a?cache=shared"):
        with pytest.raises(exc.ArgumentError):
            create_engine(url).connect()


def test_a_url_without_host_means_the_registered_node(node, database):
    with pytest.raises(ValueError, match="register_dqlite_node"):
        create_engine(f"libdqlitepy:///{database}?node=other").connect()
    register_dqlite_node(node, "other")
    with create_engine(f"libdqlitepy:///{database}?node=other").connect() as connection:
        assert connection.scalar(text("SELECT 1")) == 1


def test_a_pool_replaces_connections_of_a_node_that_was_stopped(address, tmp_path):
    with libdqlitepy.Node(address, tmp_path) as node:
        engine = create_engine("libdqlitepy:///a.db", connect_args={"node": node})
        with engine.connect() as connection:
            assert connection.scalar(text("SELECT 1")) == 1
        node.stop()
        node.start()
        with pytest.raises(exc.DBAPIError) as caught, engine.connect() as connection:
            connection.scalar(text("SELECT 1"))
        assert caught.value.connection_invalidated
        with engine.connect() as connection:
            assert connection.scalar(text("SELECT 1")) == 1
        engine.dispose()


def test_a_write_succeeds_on_a_connection_that_streams_results(node, database):
    async def main():
        engine = create_async_engine(f"libdqlitepy:///{database}", connect_args={"node": node})
        async with engine.begin() as connection:
            await connection.exec_driver_sql("CREATE TABLE t AS SELECT 1")
            await connection.execution_options(stream_results=True)
            result = await connection.run_sync(lambda it: it.exec_driver_sql("DELETE FROM t").rowcount)
        await engine.dispose()
        return result

    assert asyncio.run(main()) == 1


def test_asyncio(node, database):
    async def main():
        engine = create_async_engine(f"libdqlitepy:///{database}", connect_args={"node": node}, pool_size=3)
        connects = []
        event.listen(engine.sync_engine, "connect", lambda *_: connects.append(1))
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)

        async def add(number):
            async with AsyncSession(engine) as session:
                session.add(Person(name=str(number), friends=[Friend()]))
                await session.commit()

        await asyncio.gather(*(add(number) for number in range(30)))
        async with engine.connect() as connection:
            streamed = [row.name async for row in await connection.stream(select(Person.name))]
            assert sorted(streamed, key=int) == [str(number) for number in range(30)]
            with pytest.raises(exc.IntegrityError):
                await connection.execute(insert(Person).values(name="1"))
            await connection.rollback()
        endless = text("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n")
        async with engine.connect() as connection:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(connection.execute(endless), 0.2)
        async with AsyncSession(engine) as session:
            assert len((await session.scalars(select(Friend))).all()) == 30
        await engine.dispose()
        return len(connects)

    assert asyncio.run(main()) <= 15
