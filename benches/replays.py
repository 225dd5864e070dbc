"""The cases of failover.py that count the errors of six writers with replay. The default rounds lose 100 and 30 leaders."""

import itertools
import math
import random
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

from support import checkers, wait_until
from support.harness import Cluster
from support.metrics import metric_value
from support.network import Namespaces, call_in

WRITERS, ITEMS, TARGET = 6, 5, 1
THINKING = 0.002  # seconds after each statement
SCHEMA = """
CREATE TABLE items(id INTEGER PRIMARY KEY, sold);
CREATE TABLE sales(id INTEGER PRIMARY KEY, k, item);
CREATE TABLE lines(k, seen_id, seen_sold)
"""


def sell(db: Any, key: str) -> None:
    """Reads, computes in the program, and uses a generated id. So any commit before its replay causes a mismatch."""

    def execute(sql: str, *values: object) -> Any:
        cursor = db.execute(sql, values)
        time.sleep(THINKING)
        return cursor

    item = random.randrange(ITEMS)
    db.execute("BEGIN IMMEDIATE")
    [(sold,)] = execute("SELECT sold FROM items WHERE id = ?", item)
    sale = execute("INSERT INTO sales(k, item) VALUES (?, ?)", key, item).lastrowid
    execute("INSERT INTO lines VALUES (?, ?, ?)", key, sale, sold)
    execute("UPDATE items SET sold = ? WHERE id = ?", sold + 1, item)
    execute("COMMIT")


def write(three: Cluster, name: str, sales: list[checkers.Operation], done: threading.Event) -> None:
    with closing(three.connect(replay=True, busy_timeout=20)) as db:
        while not done.is_set():
            key = f"{name}.{len(sales)}"
            sale = checkers.Operation(name, len(sales), "sale", time.monotonic(), outcome=checkers.DONE, details={"keys": [key]})
            try:
                sell(db, key)
            except db.Error as error:
                sale.outcome, sale.error = checkers.outcome_of(error.code, "commit"), str(error)
                db.rollback()
            sales.append(sale)


def wait_for_each(writers: list[list[checkers.Operation]]) -> None:
    now = time.monotonic()
    wait_until(lambda: all(sales and sales[-1].began > now for sales in writers), 30, "a transaction of each writer")


def lose_leader(three: Cluster, writers: list[list[checkers.Operation]], vanishes: bool) -> None:
    leader = three.settle()
    wait_for_each(writers)
    time.sleep(random.uniform(0.5, 1.0))
    if vanishes:
        three.net.unplug(leader.number)
    leader.kill()
    wait_for_each(writers)
    if vanishes:
        three.net.plug(leader.number)
    leader.start()


def replays_so_far() -> int:
    import libdqlitepy

    return int(metric_value(libdqlitepy.metrics(), "replays_total"))


def count_errors(name: str, rounds: int, *, per_round: float, vanishes: bool) -> bool:
    leaders, done, before = math.ceil(rounds * per_round), threading.Event(), replays_so_far()
    writers: list[list[checkers.Operation]] = [[] for _ in range(WRITERS)]
    with tempfile.TemporaryDirectory() as folder, Cluster(folder, 3, network=Namespaces) as three:
        items = ", ".join(f"({item}, 0)" for item in range(ITEMS))
        three.start().settle().open_db().exec(f"{SCHEMA}; INSERT INTO items VALUES {items}")
        host = three.net.name(three.observer_host)
        with ThreadPoolExecutor(WRITERS) as pool:
            jobs = [pool.submit(call_in, host, partial(write, three, str(n), sales, done)) for n, sales in enumerate(writers)]
            try:
                for _ in range(leaders):
                    lose_leader(three, writers, vanishes)
            finally:
                done.set()
                for job in jobs:
                    job.result()
        sales, query = list(itertools.chain(*writers)), three.settle().open_db().query
        sold = {row["id"]: row["sold"] for row in query("SELECT * FROM items")}
        wrong = checkers.check_sales(sales, query("SELECT * FROM sales LEFT JOIN lines USING (k)"), sold)
    errors = [sale.error for sale in sales if sale.error]
    summary = (
        f"{name}: {len(errors)} errors in {leaders} lost leaders (target {TARGET}), "
        f"{replays_so_far() - before} replays, {len(sales)} transactions, data {'WRONG' if wrong else 'right'}"
    )
    print(summary, *errors[:10], *wrong[:10], sep="\n  ", flush=True)
    return len(errors) <= TARGET and not wrong


REPLAYS: dict[str, Callable[[str, int], bool]] = {
    "replay-killed": partial(count_errors, per_round=5, vanishes=False),
    "replay-vanished": partial(count_errors, per_round=1.5, vanishes=True),
}
