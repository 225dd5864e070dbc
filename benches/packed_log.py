"""Measures the processor time and the written bytes of a packed log against a plain one, on one node in file mode.

Both nodes run in this process, and take short turns with the same statements. A missed target gives the exit code 1.
"""

import argparse
import random
import re
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

from targets import Figure, check, print_table

sys.path.insert(0, str(Path(__file__).parents[1] / "bindings/python"))
import libdqlitepy  # noqa: E402

TARGET = 1.15
# Each row of the table `texts` has 1 KB.
TEXTS = 4000
COPY_TEXTS = "INSERT INTO t SELECT v FROM texts WHERE rowid > abs((SELECT random())) % 2000 LIMIT {}"


class Pattern(NamedTuple):
    statement: str
    times: int
    """A turn writes about 32 MB to a plain log, and so contains checkpoints."""


PATTERNS = {
    "small rows": Pattern("INSERT INTO t VALUES (hex(randomblob(50)))", 6000),
    "text, 2 MB a commit": Pattern(COPY_TEXTS.format(2000), 16),
    "text, 100 KB a commit": Pattern(COPY_TEXTS.format(100), 300),
    "random blobs of 2 MB": Pattern("INSERT INTO t VALUES (randomblob(2000000))", 16),
    "random blobs of 100 KB": Pattern("INSERT INTO t VALUES (randomblob(100000))", 300),
    "VACUUM": Pattern("VACUUM", 8),
}


def start(stack: ExitStack, folder: Path, packs: bool) -> Any:
    node = libdqlitepy.Node("127.0.0.1:0", str(folder / str(packs)), storage="file", settings={"packed_log": packs})
    stack.enter_context(closing(node)).start()
    db = stack.enter_context(closing(libdqlitepy.connect(node=node, database="bench", autocommit=True)))
    rng = random.Random(1)
    words = ["".join(rng.choices("etaoinshrdlucmfw", k=rng.randint(2, 9))) for _ in range(2000)]
    db.execute("BEGIN")
    db.execute("CREATE TABLE t(v)")
    db.execute("CREATE TABLE texts(v)")
    db.executemany("INSERT INTO texts VALUES (?)", [(" ".join(rng.choices(words, k=200))[:1000],) for _ in range(TEXTS)])
    db.execute("COMMIT")
    return db


def written() -> int:
    return int(re.findall(r"(?m)^write_bytes: (\d+)", Path("/proc/self/io").read_text())[0])


def take_turn(db: Any, pattern: Pattern) -> tuple[float, int]:
    """Returns the processor seconds and the bytes."""
    seconds, size = time.process_time(), written()
    for _ in range(pattern.times):
        db.execute(pattern.statement)
    # A checkpoint must not reach into the other node's turn.
    for _ in range(100):
        before = time.process_time()
        time.sleep(0.1)
        if time.process_time() - before < 0.001:
            break
    return time.process_time() - seconds, written() - size


def measure(pattern: Pattern, rounds: int, parent: str) -> list[float]:
    """Returns the medians of packed / plain, for the time and the bytes."""
    with tempfile.TemporaryDirectory(dir=parent) as folder, ExitStack() as stack:
        nodes = {packs: start(stack, Path(folder), packs) for packs in (False, True)}
        turns = [{it: take_turn(nodes[it], pattern) for it in sorted(nodes, reverse=at % 2 == 1)} for at in range(rounds)]
    if not all(turn[False][1] for turn in turns):
        sys.exit(f"the kernel counts no writes to {parent}. What to do: name a folder on a disk with --dir")
    return [statistics.median(turn[True][figure] / turn[False][figure] for turn in turns) for figure in (0, 1)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--patterns", nargs="+", choices=PATTERNS, default=list(PATTERNS))
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--dir", default="/var/tmp", help="for the data directories, which need 70 MB for each round")
    given = parser.parse_args()
    results = {name: measure(PATTERNS[name], given.rounds, given.dir) for name in given.patterns}
    rows = {name: {"processor time": f"{seconds:.2f}", "bytes": f"{size:.2f}"} for name, (seconds, size) in results.items()}
    print_table("packed log / plain log", rows)
    return check([Figure(f"{name}: processor time / plain log", it[0], "<", TARGET) for name, it in results.items()])


if __name__ == "__main__":
    sys.exit(main())
