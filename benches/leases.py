"""The cases of failover.py in which a lease changes hands, or must not."""

import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from support import python
from support.harness import Cluster

LENGTH = 2
HOLDER = f"""
import sys, libdqlitepy
with libdqlitepy.connect(addresses=sys.argv[1]).hold_lease("job", seconds={LENGTH}):
    print(flush=True)
    sys.stdin.read()
"""


def hand_over(name: str, rounds: int, *, kills: bool, target: float) -> bool:
    times = []
    with tempfile.TemporaryDirectory() as folder, Cluster(folder, 3) as three, ThreadPoolExecutor(1) as pool:
        three.start().settle()
        connection = three.connect()
        for number in range(rounds):
            with ExitStack() as stack, python(HOLDER, three.list) as holder:
                assert holder.stdin and holder.stdout
                holder.stdout.readline()
                waiting = pool.submit(stack.enter_context, connection.hold_lease("job", timeout=30))
                time.sleep(0.5 + 0.2 * number / rounds)  # covers all phases of renewing and polling
                began = time.monotonic()
                (holder.kill if kills else holder.stdin.close)()
                waiting.result()
                times.append(time.monotonic() - began)
    print(f"{name}: maximum {max(times):.3f} s (target {target})", flush=True)
    return max(times) <= target


def hold_many(name: str, rounds: int) -> bool:
    with tempfile.TemporaryDirectory() as folder, Cluster(folder, 3) as three, ExitStack() as stack:
        leader = three.start().settle()
        connection = three.connect()
        leases = [stack.enter_context(connection.hold_lease(f"job {number}", seconds=10)) for number in range(1000)]
        index = three.status(leader)["last_index"]
        time.sleep(10)
        commits = three.status(leader)["last_index"] - index
        for _ in range(rounds):
            leader.kill()
            three.settle()
            leader.start()
            leader = three.settle()
            time.sleep(1)
        time.sleep(10)
        lost = sum(not lease.remaining for lease in leases)
    print(f"{name}: {commits} commits in 10 s, {lost} leases lost in {rounds} elections (targets 0)", flush=True)
    return not commits and not lost


LEASES: dict[str, Callable[[str, int], bool]] = {
    "holder-killed": partial(hand_over, kills=True, target=LENGTH + 1),
    "lease-released": partial(hand_over, kills=False, target=0.2),
    "1000-leases": hold_many,
}
