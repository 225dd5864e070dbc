"""Programs without any error handler run through killed leaders, with replay in their URL."""

import os
import random
import time
from contextlib import suppress

import pytest
from support import python
from support.metrics import metric_value
from support.seeds import chosen_seed

pytestmark = [pytest.mark.long, pytest.mark.alone]

KILLS = 30

# A program works from one line of its input to the next, and rests while the killed node restarts.
# Kills at random moments may all miss its transactions, so in every second round a background thread waits before a COMMIT.
ROUNDS = """
import os, select as polling, sys, threading, libdqlitepy, sqlalchemy

def end_with_thread(failure):
    threading.__excepthook__(failure)
    os._exit(1)

threading.excepthook = end_with_thread
waits = threading.Event()

@sqlalchemy.event.listens_for(sqlalchemy.Engine, "commit")
def wait_for_kill(connection):
    if waits.is_set() and connection.connection.in_transaction and threading.current_thread() is not threading.main_thread():
        waits.clear()
        print("working", flush=True)
        sys.stdin.readline()

def work_in_rounds(work):
    for number, _ in enumerate(sys.stdin):
        work()
        if number % 2:
            waits.set()
        else:
            print("working", flush=True)
            while not polling.select([sys.stdin], [], [], 0)[0]:
                work()
            sys.stdin.readline()
        work()
        print("resting", flush=True)
    print(libdqlitepy.metrics())
"""

# The main thread inserts jobs, and the scheduler's thread updates and deletes them.
SCHEDULER = """
import itertools, queue
from datetime import datetime, timedelta, timezone
from apscheduler.events import EVENT_JOB_REMOVED
from apscheduler.schedulers.background import BackgroundScheduler

scheduler = BackgroundScheduler(timezone="UTC", job_defaults={"misfire_grace_time": None, "coalesce": False, "max_instances": 2})
scheduler.add_jobstore("sqlalchemy", url=sys.argv[1])
numbers, runs, removed = itertools.count(), [], queue.Queue()
scheduler.add_listener(removed.put, EVENT_JOB_REMOVED)
scheduler.start()

def job(number):
    runs.append(number)

def work():
    for _ in range(10):
        now = datetime.now(timezone.utc)
        end = now + timedelta(seconds=0.03)  # after the second run
        scheduler.add_job(job, "interval", [next(numbers)], seconds=0.02, next_run_time=now, end_date=end)
    for _ in range(10):
        removed.get()

work_in_rounds(work)
assert not scheduler.get_jobs()
scheduler.shutdown()
assert sorted(runs) == sorted(2 * list(range(next(numbers)))), runs
"""

# The two threads compete for the write lock, but not for rows. So no replay may fail, however late a busy machine runs it.
SHOP = """
from concurrent.futures import ThreadPoolExecutor
from sqlalchemy import ForeignKey, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship, sessionmaker

class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)

class Counter(Base):
    __tablename__ = "counters"
    value: Mapped[int] = mapped_column(default=0)

class Line(Base):
    __tablename__ = "lines"
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"))
    amount: Mapped[int]

class Order(Base):
    __tablename__ = "orders"
    number: Mapped[int]
    lines: Mapped[list[Line]] = relationship(lazy="selectin", order_by=Line.amount)

engine = create_engine(sys.argv[1], isolation_level="SERIALIZABLE")
Base.metadata.create_all(engine)
Session, threads, seen = sessionmaker(engine), ThreadPoolExecutor(2), []
ORDERS, VISITS = 1, 2
with Session.begin() as session:
    session.add_all([Counter(id=ORDERS), Counter(id=VISITS)])

def buy():
    with Session.begin() as session:
        counter = session.get(Counter, ORDERS)
        order = Order(number=counter.value, lines=[Line(amount=1), Line(amount=2)])
        counter.value += 1
        session.add(order)
        with session.begin_nested() as draft:
            order.lines.append(Line(amount=99))
            session.flush()
            draft.rollback()
        for line in order.lines:
            line.amount *= 10
        seen.append(order.id)

def visit():
    with Session.begin() as session:
        session.get(Counter, VISITS).value += 1

def work():
    for request in [threads.submit(buy), threads.submit(visit)]:
        request.result()

work_in_rounds(work)
with Session() as session:
    orders = {order.id: (order.number, [line.amount for line in order.lines]) for order in session.scalars(select(Order))}
    assert orders == {id: (number, [10, 20]) for number, id in enumerate(seen)}, orders
    assert list(session.scalars(select(Counter.value))) == [len(seen)] * 2
"""


def tell(program, answer):
    with suppress(BrokenPipeError):
        os.write(program.stdin.fileno(), b"\n")
    assert program.stdout.readline().strip() == answer, program.stderr.read()


@pytest.mark.parametrize("code", [SCHEDULER, SHOP], ids=["apscheduler", "sqlalchemy"])
def test_a_program_notices_no_killed_leader(three, code):
    hosts = "&".join(f"host={address}" for address in three.addresses)
    dice = random.Random(chosen_seed(1))
    with python(ROUNDS + code, f"libdqlitepy:///app.db?{hosts}&timeout=120&busy_timeout=100&replay=true") as program:
        try:
            for _ in range(KILLS):
                leader = three.settle()
                tell(program, "working")
                time.sleep(dice.uniform(0, 0.1))  # varies the statement that the kill meets
                leader.kill()
                tell(program, "resting")
                leader.start()
            metrics, errors = program.communicate()
        finally:
            program.kill()
    # APScheduler logs the errors that it survives.
    assert (program.returncode, errors) == (0, "")
    replays = int(metric_value(metrics, "replays_total"))
    print(f"{replays} replays in {KILLS} kills")
    assert replays >= KILLS // 2
