"""Which work belongs to the block of a lease: its tasks, its threads and the connections of its pools."""

import asyncio
import random
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import Context, copy_context
from multiprocessing.pool import ThreadPool

import pytest
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from sqlalchemy import create_engine, exc
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool, QueuePool
from support import NODE_TIMEOUT, before_timer, run_python, wait_until
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy import sqlalchemy as dialect

LONG = 600
INSERT = "INSERT INTO t VALUES (1)"


@pytest.fixture(autouse=True)
def table(connection):
    connection.executescript("CREATE TABLE t (a)")


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def revoke(node):
    """Ends all grants without the knowledge of their holders."""
    db.connect(node, "dqlitepy-instance").executescript("DELETE FROM leases WHERE id > 2")


def engine_of(node, database, create=create_engine, **options):
    return create(f"libdqlitepy:///{database}", connect_args={"node": node}, **options)


def write(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql(INSERT)


def test_late_work_reads_and_leaves_the_next_transaction_alone(connection, database, tmp_path):
    lease = connection.lease(database, seconds=LONG)
    with lease:
        late = copy_context()
    for block in (nullcontext(), lease):
        with block, connection:
            connection.execute(INSERT)
            for call in (
                (connection.execute, INSERT),
                (connection.execute, "COMMIT"),
                (connection.executemany, INSERT, [[]]),
                (connection.executescript, INSERT),
                (connection.load_script, INSERT),
                (connection.begin,),
                (connection.commit,),
            ):
                with pytest.raises(db.LeaseLostError):
                    late.run(*call)
            late.run(connection.rollback)
    late.run(connection.dump, tmp_path / "copy")
    assert late.run(count, connection) == 2
    late.run(connection.set_lease, None)
    late.run(connection.executescript, INSERT)


def test_late_tasks(node, database, connection):
    async def main():
        async with aio.connect(node, database) as shared:
            lease = shared.lease(database, seconds=LONG)
            await lease.acquire()
            late = copy_context()
            await asyncio.shield(lease.release())
            await asyncio.create_task(shared.execute(INSERT))
            calls = shared.execute(INSERT), shared.executemany(INSERT, [[]]), shared.executescript(INSERT), shared.begin()
            outcomes = await late.run(asyncio.gather, *calls, shared.commit(), return_exceptions=True)
            assert [type(outcome) for outcome in outcomes] == [db.LeaseLostError] * 5
            await late.run(asyncio.gather, shared.rollback(), shared.execute_fetchall("SELECT * FROM t"))
            await shared.commit()

    asyncio.run(main())
    assert count(connection) == 1


def test_one_thread_of_an_executor_runs_late_work_and_then_other_work(connection, database):
    ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        with connection.lease(database, seconds=LONG):
            pool.submit(connection.executescript, INSERT).result()
            pool.submit(ended.wait).add_done_callback(lambda _: connection.executescript(INSERT))
            late = pool.submit(connection.executescript, INSERT)
        ended.set()
        assert isinstance(late.exception(), db.LeaseLostError)
        pool.submit(connection.executescript, INSERT).result()
    assert count(connection) == 2


@contextmanager
def acquired(lease):
    lease.acquire()
    try:
        yield lease
    finally:
        lease.release()


@pytest.mark.parametrize("end", ["orderly", "exception", "loss"])
@pytest.mark.parametrize("way", ["with", "acquire", "engine"])
def test_workers_that_start_in_a_block(node, connection, database, way, end):
    engine, ended, served = engine_of(node, database), threading.Event(), Future()
    block = dialect.lease(engine, database, seconds=LONG) if way == "engine" else connection.lease(database, seconds=LONG)

    def can_write():
        with suppress(db.LeaseLostError, exc.OperationalError):
            write(engine) if way == "engine" else connection.executescript(INSERT)
            return True
        return False

    def serve():
        ended.wait(60)
        served.set_result([can_write(), asyncio.run(asyncio.to_thread(can_write))])

    with suppress(KeyError), acquired(block) if way == "acquire" else block as lease:
        pool = ThreadPool(1)
        threading.Timer(0, serve).start()
        if end == "exception":
            raise KeyError
        if end == "loss":
            revoke(node)
            wait_until(lambda: not lease.remaining)
            assert not pool.apply(can_write)
    ended.set()
    with pool:
        assert served.result(60) == [end == "orderly"] * 2
        assert pool.apply(can_write)


@pytest.mark.parametrize("fails", [False, True])
def test_a_thread_that_starts_in_an_async_block(node, database, connection, fails):
    engine, ended = engine_of(node, database), threading.Event()

    def serve():
        ended.wait(60)
        with suppress(exc.OperationalError):
            write(engine)

    async def main():
        async with dialect.async_lease(engine_of(node, database, create_async_engine), database, seconds=LONG, also=[engine]):
            thread.start()
            if fails:
                raise KeyError

    thread = threading.Thread(target=serve)
    with suppress(KeyError):
        asyncio.run(main())
    ended.set()
    thread.join()
    assert count(connection) == (not fails)


FORKS = """
import os, sys
from sqlalchemy import create_engine, exc
from libdqlitepy.sqlalchemy import lease
address, name = sys.argv[1:]
engine = create_engine(f"libdqlitepy://{address}/{name}")
pooled = engine.raw_connection()
for block in (pooled.driver_connection.lease(name, seconds=600), lease(engine, name, seconds=600)):
    with block:
        if not os.fork():
            try:
                with engine.begin() as connection:
                    connection.exec_driver_sql("INSERT INTO t VALUES (1)")
                print("written", flush=True)
            except exc.OperationalError as error:
                print(type(error.orig).__name__, flush=True)
            os._exit(0)
        os.wait()
"""


def test_only_an_engines_lease_refuses_a_forked_child(node, database):
    assert run_python(FORKS, node.address, database)[:2] == (0, "written\nLeaseLostError\n")


def test_a_release_by_another_thread(node, connection, database):
    lease = connection.lease(database, seconds=LONG)
    with ThreadPoolExecutor(1) as pool:
        lease.acquire()
        pool.submit(lease.release).result()
        connection.executescript(INSERT)
        pool.submit(lease.acquire).result()
        lease.release()
        pool.submit(connection.executescript, INSERT).result()
        with lease:
            pool.submit(lease.release).result()
            with pytest.raises(db.LeaseLostError):
                connection.execute(INSERT)
    with lease:
        lease.release()
        assert lease.acquire()
        connection.execute(INSERT)
    connection.executescript(INSERT)
    assert count(connection) == 4


def test_a_second_waiter_on_one_object_is_refused(node, connection, database):
    lease, refused = connection.lease(database, seconds=LONG), threading.Event()

    def job():
        try:
            with lease:
                connection.execute(INSERT)
        except db.ProgrammingError:
            refused.set()

    with ThreadPoolExecutor(2) as pool, db.connect(node).lease(database, seconds=LONG):
        pool.submit(job), pool.submit(job)
        assert refused.wait(60)
    job()
    assert count(connection) == 2


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT", "SERIALIZABLE"])
@pytest.mark.parametrize("pool", [QueuePool, NullPool])
def test_random_blocks_on_one_engine_agree_with_a_model(node, database, connection, pool, level):
    """A write succeeds exactly if its context has no grant, or one that is still valid."""
    chance, plain = random.Random(chosen_seed(f"{pool}{level}")), engine_of(node, database, poolclass=pool)
    engine = plain.execution_options(isolation_level=level)
    contexts, blocks, valid, written = [(Context(), None)], {}, {None}, 0
    with engine.connect(), engine.connect():
        pass

    def enter(stack, name):
        if chance.random() < 0.5 or blocks:
            return stack.enter_context(dialect.lease(engine, name, seconds=LONG))
        with plain.connect() as pooled:
            return stack.enter_context(pooled.connection.driver_connection.lease(name, seconds=LONG))

    def read():
        with plain.connect() as pooled:
            return pooled.exec_driver_sql("SELECT count(*) FROM t").scalar()

    with ThreadPoolExecutor(1) as holders:
        for _ in range(80):
            action, name = chance.random(), database + chance.choice("ab")
            if action < 0.25 and name in blocks:
                context, stack, number = blocks.pop(name)
                holders.submit(context.run, stack.close).result()
                valid.discard(number)
                contexts.append((context, None))
            elif action < 0.25:
                context, stack = Context(), ExitStack()
                number = holders.submit(context.run, enter, stack, name).result().number
                blocks[name] = context, stack, number
                valid.add(number)
                contexts.append((context.copy(), number))
            elif action < 0.32 and blocks:
                revoke(node)
                valid = {None}
            else:
                context, number = chance.choice(contexts[-5:])
                with nullcontext() if number in valid else pytest.raises(exc.OperationalError, match="LeaseLostError"):
                    context.run(write, engine)
                    written += 1
                assert context.run(read) == written


def test_the_end_of_a_block_leaves_a_borrowers_transaction_alone(node, database, connection):
    engine = engine_of(node, database)
    with ThreadPoolExecutor(1) as pool, engine.connect() as first:
        with first.connection.driver_connection.lease(database, seconds=LONG):
            first.close()
            borrowed = pool.submit(Context().run, engine.connect).result()
            Context().run(borrowed.exec_driver_sql, INSERT)
        assert count(connection) == 0
        borrowed.commit()
    assert count(connection) == 1


def test_transactions_that_cross_the_edge_of_a_block(node, database, connection):
    engine, other = engine_of(node, database), engine_of(node, database)
    with other.connect() as pooled:
        pooled.exec_driver_sql(INSERT)
        with dialect.lease(engine, database, seconds=LONG, also=[other]):
            with pytest.raises(exc.ProgrammingError, match="began outside"):
                pooled.exec_driver_sql(INSERT)
            pooled.commit()
            pooled.exec_driver_sql(INSERT)
        with pytest.raises(exc.OperationalError, match="LeaseLostError"):
            pooled.commit()
    write(other)
    assert count(connection) == 2


def test_wrong_uses_of_an_engines_lease(node, database):
    engine = engine_of(node, database)
    with dialect.lease(engine, database, seconds=LONG):
        for wrong in (engine, create_engine("sqlite://"), engine_of(node, database, create_async_engine)):
            with pytest.raises(db.ProgrammingError), dialect.lease(wrong, "second"):
                pass
    block = dialect.lease(engine, database, seconds=LONG)
    held = copy_context().run(block.__enter__)
    with pytest.raises(db.ProgrammingError, match="another context"):
        block.__exit__(None, None, None)
    assert held.status() is None


def test_every_wait_ends_without_a_leader(address, tmp_path):
    url = f"libdqlitepy://{address}/app.db"

    async def main():
        with db.Node(address, tmp_path):
            blocking, waiting = db.connect(addresses=address), await aio.connect(addresses=address)
        for block in (blocking.lease("job", timeout=0.1), dialect.lease(create_engine(url), "job", timeout=0.1)):
            with before_timer(NODE_TIMEOUT), pytest.raises(db.NoLeaderError), block:
                pass
        for block in (waiting.lease("job", timeout=0.1), dialect.async_lease(create_async_engine(url), "job", timeout=0.1)):
            with before_timer(NODE_TIMEOUT), pytest.raises(db.NoLeaderError):
                async with block:
                    pass

    asyncio.run(main())


def test_a_refusal_names_the_ways_out(node, database, connection):
    engine = engine_of(node, database)
    with connection.lease(database + "a", seconds=LONG), dialect.lease(engine, database, seconds=LONG):
        write(engine)  # the pool's connection keeps this fence
        late = copy_context()
    for call in ((connection.execute, INSERT), (write, engine)):
        with pytest.raises((db.LeaseLostError, exc.OperationalError), match=r"Context\(\)\.run.*hold_lease"):
            late.run(*call)

    def with_explicit_leases():
        with dialect.hold_lease(engine, database, seconds=LONG) as held:
            write(held.engine)
        with connection.hold_lease(database, seconds=LONG) as held:
            held.connect().executescript(INSERT)

    late.run(with_explicit_leases)
    assert count(connection) == 3


@pytest.mark.parametrize("way", ["lease", "empty_context", "hold_lease"])
def test_a_schedulers_other_jobs_write_after_a_block(connection, database, way):
    async def main():
        scheduler, contexts = AsyncIOScheduler(timezone="UTC"), asyncio.Queue()

        async def unrelated():
            contexts.put_nowait(copy_context())

        scheduler.add_job(unrelated, "interval", seconds=0.01, misfire_grace_time=None)
        # No timer is set before the block. One that had just expired would replace the block's timer, and hide the fault.
        scheduler.start()
        with (connection.hold_lease if way == "hold_lease" else connection.lease)(database, seconds=LONG):
            (Context() if way == "empty_context" else copy_context()).run(scheduler.add_job, int, "interval", hours=1)
        # The first runs may have been scheduled before the block.
        later = [await contexts.get() for _ in range(contexts.qsize() + 3)]
        scheduler.shutdown()
        return later[-1]

    job = asyncio.run(main())
    if way == "lease":
        with pytest.raises(db.LeaseLostError, match="hold_lease"):
            job.run(connection.executescript, INSERT)
    else:
        job.run(connection.executescript, INSERT)
    assert count(connection) == (way != "lease")


AT_EXIT = """
import asyncio, atexit, sys
import libdqlitepy.aio
from libdqlitepy import sqlalchemy as dialect
from sqlalchemy import create_engine
address, name, insert = sys.argv[1:]

async def in_a_task():
    connection = await libdqlitepy.aio.connect(addresses=address, database=name)
    async with connection.lease(name, seconds=600):
        await connection.execute(insert)
    async with connection.hold_lease(name, seconds=600) as held, held.connect(autocommit=True) as fenced:
        await fenced.execute(insert)

@atexit.register
def job():
    connection = libdqlitepy.connect(addresses=address, database=name)
    with connection.lease(name, seconds=600):
        connection.execute(insert)
    for form in (dialect.lease, dialect.hold_lease):
        with form(create_engine(f"libdqlitepy://{address}/{name}"), name, seconds=600) as held, held.engine.begin() as fenced:
            fenced.exec_driver_sql(insert)
    asyncio.run(in_a_task())
"""


def test_first_leases_in_an_atexit_function(node, database, connection):
    assert run_python(AT_EXIT, node.address, database, INSERT) == (0, "", "")
    assert count(connection) == 5
