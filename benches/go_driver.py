"""Compares the processor time of queries through the Go package with that through go-sqlite3, on one node.

It needs `scripts/fetch-recipe-tools debian`. Both programs take turns, and the file is in WAL mode.
"""

import argparse
import ctypes
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from targets import Figure, check, number, print_table

TOP = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TOP / "tests"))
from support import go  # noqa: E402

# The query's name in queries.go, its count in a round, and the highest ratio.
CASES = {
    "by key": ("key", 2000, 1.5),
    "by key, prepared": ("prepared", 2000, 1.5),
    "by key, with a context that can end": ("context", 1000, 1.5),
    "1,000 rows": ("rows", 20, 1.0),
}
WARM_ROUNDS = 2


def run_round(program: subprocess.Popen[bytes], query: str, count: int) -> float:
    """Returns the microseconds of all the program's threads for one query."""
    assert program.stdin and program.stdout
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(program.pid, ctypes.byref(clock))
    began = time.clock_gettime(clock.value)
    program.stdin.write(f"{count} {query}\n".encode())
    if program.stdout.readline() != b"\n":
        sys.exit(f"{program.args!r} has failed")
    return (time.clock_gettime(clock.value) - began) * 1e6 / count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    given = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        variables = go.install(folder)
        subprocess.run(["go", "build", TOP / "benches/languages/queries.go"], cwd=folder, env=variables, check=True)
        uris = {"dqlitepy": "file:app.db?dir=data&address=127.0.0.1:0", "sqlite3": "file:plain.db?_journal_mode=WAL"}
        programs = [
            stack.enter_context(
                subprocess.Popen(
                    ["./queries", *arguments], cwd=folder, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
                )
            )
            for arguments in uris.items()
        ]
        rows, figures = {}, []
        for name, (query, count, target) in CASES.items():
            rounds = [[run_round(it, query, count) for it in programs] for _ in range(WARM_ROUNDS + given.rounds)][WARM_ROUNDS:]
            ours, theirs = (statistics.median(times) for times in zip(*rounds, strict=True))
            rows[name] = {"dqlitepy": number(ours), "go-sqlite3": number(theirs)}
            figures.append(Figure(f"{name}, times go-sqlite3's", statistics.median(a / b for a, b in rounds), "<=", target))
    print_table("processor time in us", rows)
    return check(figures)


if __name__ == "__main__":
    sys.exit(main())
