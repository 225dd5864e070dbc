"""The connections and engines that a lease hands out are fenced, and nothing else."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from contextvars import Context
from functools import partial

import pytest
from sqlalchemy import create_engine, event, exc
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool, QueuePool
from support import NODE_TIMEOUT, before_timer, run_python
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy import sqlalchemy as dialect

LONG = 600
INSERT, COUNT = "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"


@pytest.fixture(autouse=True)
def url(node, database, connection):
    connection.executescript("CREATE TABLE t (a)")
    return f"libdqlitepy://{node.address}/{database}"


def revoke(node):
    """Ends all grants without the knowledge of their holders."""
    db.connect(node, "dqlitepy-instance").executescript("DELETE FROM leases WHERE id > 2")


def refused():
    kinds = db.LeaseLostError, exc.OperationalError
    return pytest.raises(kinds, check=lambda error: isinstance(getattr(error, "orig", error), db.LeaseLostError))


def write(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql(INSERT)


def writers_of(held):
    """Returns functions that write through a lease, on old connections and on new ones."""
    if isinstance(held, db.HeldLease):
        kept = held.connect(autocommit=True)
        return [
            lambda: kept.execute(INSERT),
            lambda: (kept.reset(), kept.execute(INSERT)),
            lambda: held.connect().executescript(INSERT),
        ]
    derived = held.engine.execution_options(isolation_level="AUTOCOMMIT")
    return [
        partial(derived.connect().exec_driver_sql, INSERT),
        lambda: write(derived),
        lambda: write(held.engine),
        lambda: (held.engine.dispose(), write(held.engine)),
    ]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("pool", [QueuePool, NullPool])
def test_random_grants_agree_with_a_model(node, url, connection, pool, level):
    """A write succeeds exactly if it uses no lease's object, or one whose grant is valid."""
    chance = random.Random(chosen_seed(f"{pool}{level}"))
    engine = create_engine(url, poolclass=pool, isolation_level=level).execution_options(logging_token="derived")
    forms = connection.hold_lease, partial(dialect.hold_lease, engine)
    unfenced = None, [lambda: write(engine), lambda: connection.executescript(INSERT)]
    grants, blocks, valid, written = [], {}, {None}, 0
    with ThreadPoolExecutor(1) as other_thread, ExitStack() as cleanup:
        for _ in range(100):
            action, name = chance.random(), url + chance.choice("ab")
            if action < 0.2 and name in blocks:
                end, number = blocks.pop(name)
                end()
                valid.discard(number)
            elif action < 0.3 and name not in blocks:
                stack = cleanup.enter_context(ExitStack())
                held = stack.enter_context(chance.choice(forms)(name, seconds=LONG, timeout=0))
                blocks[name] = stack.close, held.number
                valid.add(held.number)
                grants.append((held.number, writers_of(held)))
            elif action > 0.94 and blocks:
                revoke(node)
                valid = {None}
            else:
                number, writers = chance.choice([unfenced, *grants[-3:]])
                with nullcontext() if number in valid else refused():
                    other_thread.submit(chance.choice(writers)).result()
                    written += 1
                assert connection.execute(COUNT).fetchall() == [(written,)]


def test_engines_for_asyncio(node, url, connection):
    async def write_in_task(engine):
        async with engine.begin() as pooled:
            await pooled.exec_driver_sql(INSERT)

    def foreign(engine):
        return Context().run(asyncio.create_task, write_in_task(engine))

    async def main():
        engine = create_async_engine(url)
        async with dialect.async_hold_lease(engine, url, seconds=LONG) as held:
            assert (await held.status()).number == held.number
            await asyncio.gather(foreign(held.engine), foreign(held.engine))
            write(blocking := held.engine_for(create_engine(url)))
            revoke(node)
            with refused():
                await foreign(held.engine)
            with refused():
                write(blocking)
            await foreign(engine)
        with refused():
            await foreign(held.engine)

    asyncio.run(main())
    assert connection.execute(COUNT).fetchall() == [(4,)]


def test_cancelled_tasks_release_the_lease_and_leave_their_connections_fenced(node, database):
    async def job(first, handed_out):
        async with first.hold_lease(database, seconds=LONG) as held:
            handed_out.set_result((await held.connect(), held.connect()))
            await asyncio.Future()

    async def main():
        first, handed_out = await aio.connect(node, database, autocommit=True), asyncio.Future()
        tasks = [asyncio.create_task(job(first, handed_out)) for _ in range(3)]
        fenced, unopened = await asyncio.wait_for(handed_out, 60)
        await fenced.execute(INSERT)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        async with first.hold_lease(database, seconds=LONG, timeout=0):
            for late in (fenced.execute(INSERT), unopened):
                with refused():
                    await late
        assert await fenced.execute_fetchall(COUNT) == [(1,)]

    asyncio.run(main())


def test_the_engine_keeps_its_listeners_and_fences_them(node, url, connection):
    engine, seen, closed = create_engine(url), [], []
    event.listen(engine, "connect", lambda new, _: new.executescript(INSERT))
    event.listen(engine, "close", lambda old, _: closed.append(old))
    event.listen(engine, "before_cursor_execute", lambda *arguments: seen.append(arguments[2]))
    with dialect.hold_lease(engine, url, seconds=LONG) as held:
        write(held.engine)
        revoke(node)
        with held.engine.connect() as pooled, refused():
            first = pooled.connection.driver_connection
            held.engine.connect()
    assert (seen, connection.execute(COUNT).fetchall()) == ([INSERT], [(3,)])
    assert first in closed


def test_connections_get_the_arguments_of_the_first(node, database):
    first = db.connect(addresses=iter([node.address]), database=database, busy_timeout=3)
    with first.hold_lease(database, seconds=LONG) as held:
        first.close()
        assert held.connect().execute("PRAGMA busy_timeout").fetchall() == [(3000,)]
        assert held.connect(database=database + "2").execute("SELECT * FROM sqlite_master").fetchall() == []


def test_wrong_uses(node, database, url, connection):
    restricted = db.connect(node, database)
    restricted.restrict("read_only")
    with connection.hold_lease(database) as held, dialect.hold_lease(create_engine(url), url) as other:
        reused = db.connect(node, database)
        write(sharing := create_engine(url, creator=lambda: reused))
        for message, call in (
            ("for good", lambda: held.connect().hold_lease("second")),
            ("for good", lambda: dialect.hold_lease(other.engine, "second")),
            ("for good", lambda: dialect.hold_lease(other.engine.execution_options(), "second")),
            ("of its own", other.engine_for(sharing).raw_connection),
            ("libdqlitepy://", lambda: other.engine_for(create_engine("sqlite://"))),
            ("create_async_engine", lambda: dialect.hold_lease(create_async_engine(url), "second")),
            ("restricted", lambda: restricted.hold_lease("second")),
            ("not been acquired", connection.hold_lease("second").connect),
            ("one with statement", held.__enter__),
        ):
            with pytest.raises(db.ProgrammingError, match=message):
                call()
    with connection.hold_lease(database, seconds=LONG), pytest.raises(db.LeaseTakenError):
        connection.hold_lease(database, timeout=0).__enter__()


def test_no_lease_fences_the_connections_of_others(connection):
    """These names do not exist, so a program that expects such a fence fails before it writes."""
    for owner in (db, db.Connection, aio, aio.Connection, dialect):
        assert not {"lease", "async_lease", "set_lease", "Lease"} & set(dir(owner))


def test_every_wait_ends_without_a_leader(address, tmp_path):
    url = f"libdqlitepy://{address}/app.db"

    async def main():
        with db.Node(address, tmp_path):
            blocking, waiting = db.connect(addresses=address), await aio.connect(addresses=address)
        for hold in (blocking.hold_lease, partial(dialect.hold_lease, create_engine(url))):
            with before_timer(NODE_TIMEOUT), pytest.raises(db.NoLeaderError), hold("job", timeout=0.1):
                pass
        for hold in (waiting.hold_lease, partial(dialect.async_hold_lease, create_async_engine(url))):
            with before_timer(NODE_TIMEOUT), pytest.raises(db.NoLeaderError):
                async with hold("job", timeout=0.1):
                    pass

    asyncio.run(main())


AT_EXIT = """
import asyncio, atexit, sys
import libdqlitepy.aio
from libdqlitepy.sqlalchemy import hold_lease
from sqlalchemy import create_engine
address, name, insert = sys.argv[1:]

async def in_a_task():
    connection = await libdqlitepy.aio.connect(addresses=address, database=name)
    async with connection.hold_lease(name, seconds=600) as held, held.connect(autocommit=True) as fenced:
        await fenced.execute(insert)

@atexit.register
def job():
    with libdqlitepy.connect(addresses=address, database=name).hold_lease(name, seconds=600) as held:
        held.connect().executescript(insert)
    with hold_lease(create_engine(f"libdqlitepy://{address}/{name}"), name, seconds=600) as held, held.engine.begin() as fenced:
        fenced.exec_driver_sql(insert)
    asyncio.run(in_a_task())
"""


def test_first_leases_in_an_atexit_function(node, database, connection):
    assert run_python(AT_EXIT, node.address, database, INSERT) == (0, "", "")
    assert connection.execute(COUNT).fetchall() == [(3,)]


PROCESS = """
import asyncio, concurrent.futures.thread, contextvars, os, sys, threading
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

def functions():
    modules = threading, concurrent.futures, concurrent.futures.thread
    classes = [it for module in modules for it in vars(module).values() if isinstance(it, type)]
    return {(owner, name): it for owner in (*modules, *classes) for name, it in vars(owner).items() if callable(it)}

before = functions()
import libdqlitepy.aio, libdqlitepy.django.base
from libdqlitepy.sqlalchemy import async_hold_lease, hold_lease

async def in_a_task():
    first = await libdqlitepy.aio.connect(addresses=sys.argv[2])
    async with first.hold_lease("three") as three, async_hold_lease(create_async_engine(sys.argv[1]), "four") as four:
        async with three.connect(), four.engine.connect():
            pass

asyncio.run(in_a_task())
engine, first = create_engine(sys.argv[1]), libdqlitepy.connect(addresses=sys.argv[2])
context = dict(contextvars.copy_context())
with hold_lease(engine, "one", seconds=600) as one, first.hold_lease("two", seconds=600) as two:
    one.engine.connect().close(), two.connect().close()
    assert before.items() <= functions().items() and dict(contextvars.copy_context()) == context
    if os.fork() == 0:
        for connect in (one.engine.raw_connection, two.connect):
            try:
                connect()
            except libdqlitepy.LeaseLostError:
                print("refused")
        sys.exit()
    print(os.wait()[1], one.status().number == one.number, two.status().number == two.number)
"""


def test_nothing_is_patched_and_a_forked_child_gets_no_connection(node, url):
    assert run_python(PROCESS, url, node.address)[:2] == (0, "refused\nrefused\n0 True True\n")
