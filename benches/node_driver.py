"""Compares the processor time of queries through the npm package with a queued call from C and with better-sqlite3, on one node.

It needs `scripts/fetch-recipe-tools debian nodejs`. The programs take turns, and better-sqlite3's file is in WAL mode.
It also measures for how long calls with 500,000 rows block the event loop.
"""

import argparse
import shutil
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from go_driver import run_round
from targets import Figure, check, number, print_table

TOP = Path(__file__).resolve().parents[1]
SOURCES = TOP / "benches/languages"
sys.path.insert(0, str(TOP / "tests"))
from support import nodejs  # noqa: E402

# A title, the query's name in queries.js, its count in a round, the other program, and the highest ratio.
CASES = [
    ("by key", "key", 2000, "better-sqlite3", 3.0),
    ("by key", "key", 2000, "C on a queue", 2.0),
    ("1,000 rows", "rows", 40, "better-sqlite3", 2.0),
]
# The first rounds do not count, because the JIT compiler is still working.
WARM_ROUNDS = 8


def optimized_addon() -> Path:
    """The tests' build of better-sqlite3 is not optimized. This one uses the system's SQLite."""
    package = nodejs.BETTER_SQLITE3
    addon: Path = package / "build/optimized.node"
    if not addon.exists():
        headers = subprocess.check_output(["node", "-p", "path.resolve(process.execPath, '../../include/node')"], text=True)
        options = ["-O3", "-w", "-fPIC", "-std=c++20", "-shared", "-DNDEBUG", "-DNODE_GYP_MODULE_NAME=better_sqlite3"]
        sources = [f"-I{headers.strip()}", f"-I{package}/deps/sqlite3", f"{package}/src/better_sqlite3.cpp"]
        subprocess.run(["g++", *options, *sources, "-lsqlite3", "-o", addon], check=True)
    return addon


def build(folder: Path) -> dict[str, list[str]]:
    """Returns each program's command."""
    nodejs.install(folder)
    for name in ("queries.js", "pauses.js"):
        shutil.copy(SOURCES / name, folder)
    library = folder / "node_modules/dqlitepy/libdqlitepy.so.0"
    linking = [str(library), f"-Wl,-rpath,{library.parent}"]
    subprocess.run(["cc", "-O2", f"-I{TOP}/include", SOURCES / "queued.c", *linking, "-o", folder / "queued"], check=True)
    return {
        "dqlitepy": ["node", "queries.js", "dqlitepy", "file:app.db?dir=node&address=127.0.0.1:0"],
        "C on a queue": ["./queued", "file:app.db?dir=c&address=127.0.0.1:0"],
        "better-sqlite3": ["node", "queries.js", str(nodejs.BETTER_SQLITE3), str(optimized_addon())],
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    given = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        programs = {
            name: stack.enter_context(subprocess.Popen(it, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
            for name, it in build(folder).items()
        }
        rows, figures = {}, []
        for name, query, count, other, target in CASES:
            pair = programs["dqlitepy"], programs[other]
            rounds = [[run_round(it, query, count) for it in pair] for _ in range(WARM_ROUNDS + given.rounds)][WARM_ROUNDS:]
            ours, theirs = (statistics.median(times) for times in zip(*rounds, strict=True))
            rows[f"{name}, beside {other}"] = {"dqlitepy": number(ours), "the other": number(theirs)}
            figures.append(Figure(f"{name}, times {other}", statistics.median(a / b for a, b in rounds), "<=", target))
        command = ["node", "pauses.js", "file:app.db?dir=pauses&address=127.0.0.1:0", "500000"]
        for call, ms in map(str.split, subprocess.check_output(command, cwd=folder, text=True).splitlines()):
            figures.append(Figure(f"{call} with 500,000 rows, longest turn in ms", float(ms), "<=", 50))
    print_table("processor time in us", rows)
    return check(figures)


if __name__ == "__main__":
    sys.exit(main())
