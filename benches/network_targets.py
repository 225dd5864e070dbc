"""The parts of network.py that have targets. Each takes a `Bench` of `run`, on a cluster of its own."""

import time
from collections.abc import Iterator
from typing import Any

from support import wait_until
from targets import Figure

TEXT = "x" * 100
KEYED = f"INSERT INTO notes VALUES (NULL, 7, CURRENT_TIMESTAMP, '{TEXT}')"
INSERT = f"INSERT INTO notes(owner, created, title) VALUES (7, CURRENT_TIMESTAMP, '{TEXT}')"
RETURNING = f"{INSERT} RETURNING id"
INDEXED_ROW = f"INSERT INTO log(v) VALUES ('{TEXT}')"
TRANSFERS = 19

# As in Django, each request has a new connection, a busy timeout of 5 s, a plain BEGIN and no retry. They arrive at random.
REQUESTS = f"""
import random
def requests(seed, count, seconds):
    chance, answered = random.Random(seed), []
    def request(delay):
        time.sleep(delay)
        db = connect(timeout=5)
        try:
            for sql in ("BEGIN", "SELECT v FROM one", "UPDATE one SET v = v + 1", {RETURNING!r}, "COMMIT"):
                finish(db.execute(sql))
            answered.append(delay)
        except sqlite3.OperationalError:
            pass
        db.close()
    side_by_side(*[functools.partial(request, chance.uniform(0, seconds)) for _ in range(count)])
    return count - len(answered)
"""
WRITERS = f"""
ends, errors, written = threading.Event(), [], []
def write():
    db = connect()
    while not ends.is_set():
        try:
            written.append(db.executescript({f"BEGIN IMMEDIATE; {INSERT}; COMMIT"!r}))
        except sqlite3.Error as error:
            errors.append(error)
            db.rollback()
writers = threading.Thread(target=side_by_side, args=2 * [write])
writers.start()
"""


def requests(bench: Any) -> Iterator[Figure]:
    """Includes the first failure of each process, from which it learns."""
    programs = bench.on_all_hosts()
    for seed, program in enumerate(programs):
        program.send(f"{REQUESTS}result = requests({seed}, 150, 45)")
    failed = sum(program.receive() for program in programs)
    yield Figure("% of 450 Django-like requests that fail, 10 a second on three hosts", 100 * failed / 450, "<", 2)


def mounted_requests(bench: Any) -> Iterator[Figure]:
    for figure in requests(bench):
        yield Figure(f"{figure.name}, with --mount", figure.value, "<", 2)


def transfers(bench: Any) -> Iterator[Figure]:
    programs, cluster = bench.on_all_hosts(), bench.cluster
    ids = {address: id for id, (address, _) in cluster.members().items()}
    for program in programs:
        program(WRITERS)
    for _ in range(TRANSFERS):
        successor = cluster.nodes[cluster.leader().number % 3]
        cluster.watch("transfer", id=ids[successor.address]).ok()
        for program in programs:
            program("written.clear()")
        wait_until(lambda: all(program("result = len(written) >= 2") for program in programs), 60, "all hosts write")
    errors = sum(program("ends.set(); writers.join(); result = len(errors)") for program in programs)
    yield Figure(f"errors of six writers in {TRANSFERS} transfers", errors, "<=", 0)


def following(bench: Any) -> Iterator[Figure]:
    writer, source, began = bench.pair[1], f"ask({RETURNING!r})", time.monotonic()
    while (seconds := time.monotonic() - began) <= 60 and bench.cluster.leader() is not bench.hosts[1]:
        writer(f"for _ in range(5): timed({source!r}, 0.1)")
    yield Figure("seconds until the only writing host leads", seconds, "<=", 60)
    yield Figure("whole RT of its commits then", round(bench.timed(writer, source, 0.1)), "<=", 1)


def kilobytes(bench: Any) -> Iterator[Figure]:
    near, far = bench.pair
    yield Figure("KB on all links for an indexed row of 100 bytes, leader's host", bench.kilobytes(near, INDEXED_ROW), "<=", 4)
    yield Figure("KB on all links for an ORM's INSERT, follower's host", bench.kilobytes(far, RETURNING), "<=", 8)


def commits(bench: Any) -> Iterator[Figure]:
    programs = bench.on_all_hosts()
    for place, chosen, target in [
        ("leader's host", programs[:1], 6),
        ("follower's host", programs[1:2], 0.7),
        ("all three hosts", programs, 1),
    ]:
        yield Figure(f"commits in each RT, 16 writers, integer key, {place}", bench.commits(chosen, KEYED), ">=", target)


TARGETS = {part.__name__: part for part in (requests, mounted_requests, transfers, following, kilobytes, commits)}
MOVE_LEADERSHIP = ("transfers", "following")
MOUNTED = ("mounted_requests",)
