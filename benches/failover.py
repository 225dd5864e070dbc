"""Measures the time from a fault until the next write through a survivor, with default timers. Needs root.

takeover.py has the cases in which a program moves to another host, leases.py those of leases, and replays.py
those that count failed transactions.
Exits with 1 if a median or a maximum is above its target, so run it on a quiet machine.
"""

import argparse
import math
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from leases import LEASES
from orm import orm_table
from replays import REPLAYS
from support.harness import OK, Cluster, Node
from support.network import Namespaces
from support.waiting import wait_until
from takeover import TAKEOVERS
from targets import print_table

FILE_MODE = 2
ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 64) SELECT i FROM n"


@dataclass(frozen=True)
class Case:
    fault: Callable[[Node], object]
    repair: Callable[[Node], object]
    median: float
    maximum: float
    hits_leader: bool = True
    pause: float = 1.0
    """Seconds without writes before the fault. After 4 s there are fewer heartbeats."""
    amid_large_transaction: bool = False
    after_reads: bool = False
    """Every node has a lease, whose promises delay the election."""
    after_write: bool = False
    """A write ends the pause."""
    is_like_open: bool = False
    """The nodes are shared and use file mode. With `after_reads`, these are the defaults of `open`."""
    title: str = ""


def kill(node: Node) -> None:
    node.worker.process.kill()


def stop(node: Node) -> None:
    node.worker.send("stop")


def restart(node: Node) -> None:
    node.kill()
    node.start()


def unplug(node: Node) -> None:
    node.cluster.net.unplug(node.number)


def plug(node: Node) -> None:
    node.cluster.net.plug(node.number)


like_open = partial(Case, after_reads=True, is_like_open=True)
CASES = {
    "killed": Case(kill, restart, 0.1, 0.5),
    "killed-after-reads": Case(kill, restart, 0.25, 0.65, after_reads=True),
    "stopped": Case(stop, restart, 0.2, 0.2),
    "follower-killed": Case(kill, restart, 0.1, 0.5, hits_leader=False),
    "unplugged": Case(unplug, plug, 1.0, 2.0),
    "unplugged-at-rest": Case(unplug, plug, 1.2, 2.0, pause=8.0),
    "unplugged-after-rest": Case(unplug, plug, 1.0, 2.0, pause=8.0, after_write=True),
    "stopped-like-open": like_open(stop, restart, 0.25, 0.65, title="the leader stops in order"),
    "killed-like-open": like_open(kill, restart, 0.25, 0.65, title="the leader's process is killed"),
    "unplugged-like-open": like_open(unplug, plug, 1.0, 2.0, title="the leader's host vanishes"),
    "paused": Case(lambda node: node.worker.pause(), lambda node: node.worker.resume(), 1.0, 2.0),
    "killed-amid-64-MB": Case(kill, restart, 0.2, 1.0, amid_large_transaction=True),
    "stopped-amid-64-MB": Case(stop, restart, 0.5, 2.5, amid_large_transaction=True),
}


def write(node: Node) -> None:
    wait_until(lambda: node.worker.call("exec", sql="INSERT INTO t(a) VALUES (1)").code == OK, 30, "a write")


def one_round(three: Cluster, case: Case, number: int) -> float:
    leader = three.settle()
    survivor, other = (node.open_db() for node in three.nodes if node is not leader)
    victim = leader if case.hits_leader else other
    write(survivor)
    for node in three.nodes if case.after_reads else ():
        node.open_db().worker.ok("read_mode", mode=1)
        node.query("SELECT count(*) FROM t")
    # A fixed pause would meet the heartbeats in the same phase each time.
    time.sleep(case.pause + random.uniform(0.0, 0.4))
    large = None
    if case.amid_large_transaction:
        # Another letter in each round, because SQLite does not write what is the same already.
        large = other.worker.send("exec", sql=f"UPDATE large SET a = printf('%.*c', 1000000, char({97 + number % 26}))")
        time.sleep(random.uniform(0.0, 2.0))
    term = three.status(leader)["term"]
    if case.after_write:
        write(survivor)
    case.fault(victim)
    began = time.monotonic()
    write(survivor)
    # A leader that was told to stop may still acknowledge writes.
    while case.fault is stop and three.status(survivor)["term"] == term:
        write(survivor)
    seconds = time.monotonic() - began
    if large:
        large.wait()
    case.repair(victim)
    return seconds


def measure(case: Case, rounds: int) -> list[float]:
    # The log must not grow by 64 MB a round.
    options = {"shared": 1, "storage": FILE_MODE} if case.is_like_open else {"snapshot_params": [512, 512, 0]}
    with tempfile.TemporaryDirectory() as folder, Cluster(folder, 3, options, network=Namespaces) as three:
        leader = three.start().settle().open_db()
        leader.exec(f"{orm_table('t', a='integer')}; CREATE TABLE large(a)")
        if case.amid_large_transaction:
            leader.exec(f"INSERT INTO large SELECT zeroblob(1000000) FROM ({ROWS})")
            for node in three.nodes:
                three.net.limit(node.number, "1gbit")
        return [one_round(three, case, number) for number in range(rounds)]


def main() -> int:
    others = TAKEOVERS | LEASES | REPLAYS
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--case", action="append", choices=[*CASES, *others], help="default: all")
    parser.add_argument("--rounds", default=20, type=int)
    given = parser.parse_args()
    missed, rows = False, {}
    for name in given.case or [*CASES, *others]:
        if name not in CASES:
            missed |= not others[name](name, given.rounds)
            continue
        case = CASES[name]
        times = measure(case, given.rounds)
        median, maximum = statistics.median(times), max(times)
        high = sorted(times)[math.ceil(0.95 * len(times)) - 1]
        print(
            f"{name}: median {median:.3f} s (target {case.median}), 95th percentile {high:.3f} s, "
            f"maximum {maximum:.3f} s (target {case.maximum})",
            flush=True,
        )
        missed |= median > case.median or maximum > case.maximum
        rows[case.title or name] = {"median": f"{median:.2f} s", "maximum": f"{maximum:.2f} s"}
    print_table("until the next write", rows)
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
