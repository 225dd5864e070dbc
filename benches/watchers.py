"""Measures watched queries on a follower's host, with the defaults of `open` on loopback.

A missed target gives the exit code 1.
"""

import argparse
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from support import free_address, wait_until
from support.sharing import Interpreter
from support.wire import statement_calls

# isort: split
import libdqlitepy  # support has made it importable

PROCESSES, WATCHERS, COMMITS = 6, 1000, 1000
SCHEMA = f"""
CREATE TABLE item (id INTEGER PRIMARY KEY, n, padding); CREATE TABLE other (padding);
WITH RECURSIVE k(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM k WHERE id < {WATCHERS})
INSERT INTO item SELECT id, 0, zeroblob(100) FROM k
"""
WORKER = """
import time
arrivals, watchers = [], []
def collect(watcher):
    for rows in watcher:
        arrivals.append(time.monotonic())
def watch(keys):
    arrivals.clear()
    for key in keys:
        watchers.append(c.watch('SELECT n AS watched FROM item WHERE id = ?', [key]))
        threading.Thread(target=collect, args=[watchers[-1]], daemon=True).start()
def stop():
    while watchers:
        watchers.pop().close()
def commit(sql, count=1):
    began = time.monotonic()
    for _ in range(count):
        c.execute(sql)
    return began, time.monotonic()
"""
UNRELATED = "INSERT INTO other VALUES (zeroblob(100))"


class Scene:
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.stack, self.folder, self.addresses = stack, folder, [free_address() for _ in range(3)]
        hosts = {address: self.worker(address) for address in self.addresses}
        client = stack.enter_context(libdqlitepy.Client(self.addresses))
        hosts[self.addresses[0]](f"c.executescript({SCHEMA!r})")
        wait_until(lambda: sum(it.role == libdqlitepy.VOTER for it in client.cluster()) == 3, 60)
        # On another host, the writer would attract the leadership.
        self.writer = hosts.pop(client.leader())
        follower = next(iter(hosts))
        self.workers = [hosts[follower], *(self.worker(follower) for _ in range(PROCESSES - 1))]

    def worker(self, address: str) -> Interpreter:
        process = self.stack.enter_context(closing(Interpreter()))
        keys = {"dir": str(self.folder / address), "address": address, "cluster": self.addresses}
        process(f"c = db.open('app.db', autocommit=True, **{keys})")
        process(WORKER)
        return process

    def watch(self, worker: Interpreter, keys: range) -> None:
        worker(f"watch({keys})")
        wait_until(lambda: worker("len(arrivals)") == len(keys), 60)

    def statements(self, word: str = "") -> int:
        return sum(calls for it in self.addresses for sql, calls in statement_calls(it).items() if word in sql)

    def delay(self, worker: Interpreter) -> float:
        """Returns the ms from the answer to a commit until the watcher has its rows."""
        worker("arrivals.clear()")
        _, answered = self.writer("commit('UPDATE item SET n = n + 1 WHERE id = 1')")
        time.sleep(0.02)
        return float(1000 * (wait_until(lambda: worker("arrivals"))[0] - answered))

    def rate(self) -> float:
        began, ended = self.writer(f"commit({UNRELATED!r}, {COMMITS})")
        return float(COMMITS / (ended - began))

    def rate_beside_watchers(self) -> float:
        for at, worker in enumerate(self.workers):
            self.watch(worker, range(at + 1, WATCHERS + 1, PROCESSES))
        time.sleep(0.5)  # until the read lease of the first runs has ended
        rate = self.rate()
        for worker in self.workers:
            worker("stop()")
        time.sleep(0.2)
        return rate


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        scene = Scene(stack, Path(folder))
        scene.watch(worker := scene.workers[1], range(1, 2))
        delay = statistics.median(scene.delay(worker) for _ in range(20 * rounds))
        before = scene.statements()
        time.sleep(10)
        idle, runs = scene.statements() - before, scene.statements("watched")
        worker("arrivals.clear()")
        scene.rate()
        time.sleep(0.1)
        results, runs = worker("len(arrivals)"), scene.statements("watched") - runs
        worker("stop()")
        ratio = statistics.median(scene.rate_beside_watchers() / scene.rate() for _ in range(rounds))
    lines = [
        ("ms from a commit's answer to the watcher's rows, median", delay, "2 at most", delay <= 2),
        ("statements of an idle watcher in 10 s", idle, "0", idle == 0),
        (f"results beside {COMMITS} commits to another table", results, "0", results == 0),
        ("runs of the query by key beside them", runs, "10 at most", runs <= 10),
        (f"commit rate beside {WATCHERS} watchers in {PROCESSES} processes, against none", ratio, "0.8 at least", ratio >= 0.8),
    ]
    for title, value, target, is_met in lines:
        print(f"{title}: {value:.3g} (target {target}){'' if is_met else ' MISSED'}")
    return all(it[-1] for it in lines)


if __name__ == "__main__":
    sys.exit(not main())
