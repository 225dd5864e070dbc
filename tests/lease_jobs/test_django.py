"""The lease of the Django backend. Each case has a process, because Django's settings are global."""

import re

import pytest
from support import run_python
from support.seeds import chosen_seed

REFUSAL = re.compile(r"libdqlitepy: error: database \w+: this instance of the program has lost its lease; nothing was changed\n")
SITE = """
import asyncio, os, sqlite3, sys, threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import Context, copy_context
from unittest import TestCase

import django
from django.conf import settings
from django.db import ProgrammingError, connection, connections, transaction
import libdqlitepy
from libdqlitepy.django.leases import LeaseLostError, lease

raises, address = TestCase().assertRaisesRegex, sys.argv[1]
site = {"ENGINE": "libdqlitepy.django", "OPTIONS": {"address": address, "dir": "node"}}
settings.configure(DATABASES={name: {**site, "NAME": name} for name in ("default", "other")})
django.setup()

def run(sql="INSERT INTO t VALUES (1)", alias="default"):
    return connections[alias].cursor().execute(sql).fetchall()

def can_write():
    with suppress(LeaseLostError):
        run()
        return True
    return False

def revoke():
    libdqlitepy.connect(addresses=address, database="dqlitepy-instance").executescript("DELETE FROM leases WHERE id > 2")
"""

SCHEDULER = """
from apscheduler.schedulers.asyncio import AsyncIOScheduler
run("CREATE TABLE t (a)")

async def context_of_a_later_job(choose_context):
    scheduler, contexts = AsyncIOScheduler(timezone="UTC"), asyncio.Queue()

    async def unrelated():
        contexts.put_nowait(copy_context())

    def schedule():
        with lease("job", seconds=600):
            choose_context().run(scheduler.add_job, unrelated, "interval", seconds=0.01, misfire_grace_time=None)

    scheduler.start()
    await asyncio.to_thread(schedule)
    later = [await contexts.get() for _ in range(contexts.qsize() + 3)]
    scheduler.shutdown()
    return later[-1]
"""

CASES = {
    "all connections are fenced, and only for the block": """
for alias in connections:
    run("CREATE TABLE t (a)", alias)
run("CREATE TEMP TABLE kept (a)")
with ThreadPoolExecutor(1) as pool:
    writes = run, transaction.atomic(run), lambda: run(alias="other"), lambda: pool.submit(run).result()
    with lease("outer", seconds=600) as outer, lease("inner", seconds=600):
        late = copy_context()
        for write in writes:
            write()
        table = libdqlitepy.connect(addresses=address, database="dqlitepy-instance", autocommit=True)
        table.execute("DELETE FROM leases WHERE id > 2 AND grants = ?", [outer.number])
        connections["other"].close()
        for write in writes:
            raises(LeaseLostError, "lease", write)
            Context().run(write)
    for write in writes:
        raises(libdqlitepy.LeaseLostError, "lease.*Context", late.run, write)
        write()
assert late.run(run, "SELECT count(*) FROM t") == [(9,)] and run("SELECT * FROM kept") == []
""",
    "tasks, threads and executors": """
import time
from multiprocessing.pool import ThreadPool
run("CREATE TABLE t (a)")

# One thread of an executor runs late work, and then other work.
ended, outcomes = threading.Event(), []
with ThreadPoolExecutor(1) as pool:
    with lease("job", seconds=600):
        assert pool.submit(can_write).result()
        pool.submit(ended.wait).add_done_callback(lambda _: outcomes.append(can_write()))
        late = pool.submit(can_write)
    ended.set()
    assert (late.result(), outcomes, pool.submit(can_write).result()) == (False, [False], True)

for end in ("orderly", "exception", "loss"):
    ended, served, loop = threading.Event(), Future(), asyncio.new_event_loop()

    def serve():
        ended.wait(60)
        served.set_result([can_write(), asyncio.run(asyncio.to_thread(can_write))])

    with suppress(KeyError), lease("job", seconds=600) as held:
        pool, task = ThreadPool(1), loop.create_task(asyncio.to_thread(can_write))
        threading.Timer(0, serve).start()
        if end == "exception":
            raise KeyError
        if end == "loss":
            revoke()
            deadline = time.monotonic() + 60
            while held.remaining:
                assert time.monotonic() < deadline
                time.sleep(0.01)
            assert not pool.apply(can_write)
    ended.set()
    with pool:
        assert served.result(60) == [end == "orderly"] * 2, end
        assert pool.apply(can_write) and not loop.run_until_complete(task), end
    loop.close()

block = lease("job", seconds=600)
held = copy_context().run(block.__enter__)
raises(libdqlitepy.ProgrammingError, "another context", block.__exit__, None, None, None)
assert held.status() is None

# The thread that began a block continues after another one has ended it.
with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
    stack.enter_context(lease("job", seconds=600))
    connection.inc_thread_sharing(), connections["other"].inc_thread_sharing()
    pool.submit(stack.close).result()
assert can_write()
""",
    "random blocks agree with a model": """
import random
run("CREATE TABLE t (a)")
chance, contexts, blocks, valid, written = random.Random(sys.argv[2]), [(Context(), None)], {}, {None}, 0
for _ in range(120):
    action, name = chance.random(), chance.choice("ab")
    if action < 0.25 and name in blocks:
        context, stack, number = blocks.pop(name)
        context.run(stack.close)
        valid.discard(number)
        contexts.append((context, None))
    elif action < 0.25:
        context, stack = Context(), ExitStack()
        number = context.run(stack.enter_context, lease(name, seconds=600)).number
        blocks[name] = context, stack, number
        valid.add(number)
        contexts.append((context.copy(), number))
    elif action < 0.32 and blocks:
        revoke()
        valid = {None}
    else:
        context, number = chance.choice(contexts[-5:])
        assert context.run(can_write) == (number in valid)
        written += number in valid
        assert context.run(run, "SELECT count(*) FROM t") == [(written,)]
for context, stack, _ in blocks.values():
    context.run(stack.close)
""",
    "the other jobs of a scheduler": SCHEDULER + "assert asyncio.run(context_of_a_later_job(Context)).run(can_write)",
    "a forked child leaves the lease alone": """
import warnings
warnings.simplefilter("ignore", DeprecationWarning)  # Python warns of forks beside threads
with lease("job", seconds=600) as held:
    if child := os.fork():
        assert (os.wait()[1], held.status().number) == (0, held.number)
if not child:
    os._exit(0)
""",
    "the first lease in an atexit function": """
import atexit
run("CREATE TABLE t (a)")
atexit.register(lease("job", seconds=600)(run))
""",
    "nothing from before the block writes in it": """
run("CREATE TABLE t AS VALUES (1), (2), (3)")
cursor, job = connection.cursor(), lease("job", seconds=600)
for _ in connection.cursor().execute("SELECT * FROM t"):
    job(run)()
raises(ProgrammingError, "not fenced", job(cursor.execute), "DELETE FROM t")
raises(transaction.TransactionManagementError, "inside a transaction", transaction.atomic(job(run)))
raises(libdqlitepy.ProgrammingError, "already", job(job(run)))
late = job(copy_context)()
raises(transaction.TransactionManagementError, "began outside", transaction.atomic(lambda: late.run(run)))
assert cursor.execute("SELECT count(*) FROM t").fetchall() == [(6,)]
assert "another copy" in run("PRAGMA dqlitepy_session = 1")[0][0]
""",
    "the databases of tests share a cluster": """
from django.test.utils import setup_databases, teardown_databases
created = setup_databases(0, False)
with lease("job", seconds=600):
    for alias in connections:
        run("CREATE TABLE t (a)", alias)
teardown_databases(created, 0)
""",
    "the wait ends without a leader": """
connection.settings_dict["OPTIONS"] = {"cluster": address}
raises(libdqlitepy.NoLeaderError, "the lease's timeout", lease("job", timeout=0.1)(run))
""",
}
QUICK = list(CASES)[:3]


@pytest.mark.parametrize(
    "case",
    [case if case in QUICK else pytest.param(case, marks=pytest.mark.long) for case in CASES],
    ids=lambda case: case.replace(",", "").replace(" ", "_"),
)
def test_django(case, address, tmp_path):
    code, out, err = run_python(SITE + CASES[case], address, str(chosen_seed(1)), cwd=tmp_path)
    assert (code, out, REFUSAL.sub("", err)) == (0, "", "")


def test_a_refusal_is_recognized_by_its_code(address, tmp_path):
    case = """
from django.db import OperationalError
from libdqlitepy.django import base
base.cause_of = lambda _: "other words"

def errors(sql="INSERT INTO t VALUES (1)"):
    "Returns the names of the exceptions with the attribute that Python 3.11 has added, and without it."
    names = []
    for has_code in True, False:
        try:
            with connection.wrap_database_errors:
                try:
                    sqlite3.Cursor(connection.connection).execute(sql)
                except sqlite3.Error as error:
                    has_code or vars(error).pop("sqlite_errorcode", None)
                    raise
        except OperationalError as error:
            names.append(type(error).__name__)
    return names

run("CREATE TABLE t (a)")
with lease("job", seconds=600):
    run("PRAGMA query_only = 1")
    assert errors() == ["OperationalError"] * 2
    run("PRAGMA query_only = 0")
    revoke()
    assert errors() == ["LeaseLostError"] * 2
    assert errors("SELECT * FROM missing") == ["OperationalError"] * 2
"""
    code, out, err = run_python(SITE + case, address, cwd=tmp_path)
    assert (code, out, REFUSAL.sub("", err)) == (0, "", "") and REFUSAL.match(err)


@pytest.mark.long
@pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/reference/dangers.md")
def test_a_schedulers_other_jobs_write_after_a_block(address, tmp_path):
    case = SCHEDULER + "print(asyncio.run(context_of_a_later_job(copy_context)).run(can_write))"
    code, out, err = run_python(SITE + case, address, cwd=tmp_path)
    assert (code, out, REFUSAL.sub("", err)) == (0, "True\n", "")
