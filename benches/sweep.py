"""Times ordinary statements through each interface beside plain SQLite. Prints ratios, and fails if it misses a target.

The figures are processor times of all processes involved, with the background work that follows. `one node` runs in the
caller's process, and `follower` is the sum of three nodes, of which the caller's does not lead. Both have the defaults of
`open`, except for TLS and a leader that stays. The baseline is the library's own build of SQLite on a file, with a WAL and
synchronous=FULL; only the program's cases and `process-start` use the system's. The sides take turns, and must return equal
results. The fastest round counts. For `corrected-*`, the baseline is dqlitepy without the wheel's corrections.

`growth` is the ratio at the full size divided by that at a tenth of it, so above 1 the cost grows faster than SQLite's.
Wake-ups are those of one node, and segments are the TCP segments between the three, both for one unit. Other load changes the
ratios of cases with wake-ups, and all growth, but hardly the two counts.

It needs `make shell python-module`, a C compiler and `unshare`. A case is skipped if its package or Debian's sqlite3-tools is
missing. benches/cases says how to add one.
"""

import argparse
import fnmatch
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from importlib.util import find_spec
from typing import Any

from cases import CASES
from cases.side import LIBRARY, TOP
from sides import FAR, CaseError, System, Usage
from targets import Figure, check

HEADINGS = {"one": "one node", "follower": "follower"}
# The highest wanted ratios.
TARGETS = {
    "first-of-many": 5,
    "fts-match": 2.5,
    "rtree-window": 2.5,
    "text-30k-read": 2.5,
    "statements-120": 2.5,
    "converters-by-key": 2.5,
    "row-to-dict": 2.5,
    "read-only-block": 5,
    "connect-read": 3,
    "process-start": 2.5,
    "many-returning": 3,
    "ext-beyond-cache-join": 10,
}
TARGETS_OF_ONE_NODE = {
    "by-key": 1.4,
    "after-fts": 6,
    "node-executemany": 5,
    "node-begin-executemany": 5,
    "node-blob-read": 1.6,
    "corrected-by-key": 1,
    "corrected-connect": 1.5,
    "corrected-values": 1.5,
    "corrected-script": 1.5,
    "corrected-datetimes": 1,
}
# The rows of the performance page: two common cases, and the worst of each kind.
WORST = {
    "by-key": "Python: a read by key",
    "insert-commit": "Python: an INSERT and its commit",
    "loop-insert": "Python: single INSERTs in a transaction",
    "after-fts": "the same after a write to FTS",
    "savepoints": "the same with a savepoint for each",
    "c-loop-insert": "C: single INSERTs in a transaction",
    "c-read-in-transaction": "C: reads by key under the write lock",
    "node-executemany": "dqlitepy: `executemany`",
    "node-blob-read": "dqlitepy: a blob of 100 KB, read as a string",
    "http-by-key": "HTTP: a read by key",
}


def build(folder: str, package: str) -> None:
    """Links the SQLite that cargo has compiled. Its hooks do nothing until the library sets them."""
    compiled = max(TOP.glob("target/release/build/sqlite-amalgamation-*/out/*.o"), key=os.path.getmtime)
    sqlite, calls = f"{folder}/libsqlite3.so.0", ["cc", "-O2", "-shared", "-fPIC", f"{TOP}/benches/cases/calls.c"]
    subprocess.run(["cc", "-shared", "-Wl,-soname,libsqlite3.so.0,-Bsymbolic", "-o", sqlite, compiled, "-lm"], check=True)
    subprocess.run([*calls, "-DPLAIN", f"-I{TOP}/vendor/sqlite", sqlite, "-o", f"{folder}/plain.so"], check=True)
    subprocess.run([*calls, f"-I{TOP}/include", LIBRARY, "-o", f"{folder}/ours.so"], check=True)
    # An installed package has its bytecode, which `process-start` must not compile each time.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    spec: Any = find_spec("dqlitepy")
    for source in [os.path.dirname(spec.origin), f"{TOP}/packaging/wheel-files/dqlitepy"] if spec else []:
        shutil.copytree(source, f"{folder}/python/corrected", ignore=shutil.ignore_patterns("_lib"), dirs_exist_ok=True)
    path = os.pathsep.join([package, f"{folder}/python", f"{TOP}/build/bench/python"])
    os.environ.update(SWEEP_BUILD=folder, DQLITEPY_LIBRARY=str(LIBRARY), PYTHONPYCACHEPREFIX=folder, PYTHONPATH=path)


@contextmanager
def profile(system: System, path: str) -> Iterator[None]:
    pids = ",".join(map(str, system.pids()))
    with subprocess.Popen(["perf", "record", "-q", "-B", "-N", "-e", "cpu-clock", "-F", "5000", "-o", path, "-p", pids]) as perf:
        try:
            time.sleep(1.5)  # perf gives no sign when it has begun to record
            yield
        finally:
            perf.send_signal(signal.SIGINT)


def measure(systems: list[System], name: str, size: int, given: argparse.Namespace) -> dict[str, Usage]:
    """Returns each side's usage for one unit, from its fastest round."""
    rounds: dict[str, list[Usage]] = {system.name: [] for system in systems}
    try:
        for system in systems:
            system.ask("begin", name, size)
        for at in range(given.rounds):
            spent = size * sum(usage.seconds for usages in rounds.values() for usage in usages)
            if spent > given.seconds or not all([system.ask("prepare") for system in systems]):
                break
            results = set()
            for system in systems[:: -1 if at % 2 else 1]:
                with profile(system, f"{given.perf}/{name}.{system.name}.perf") if given.perf and not at else nullcontext():
                    before = system.usage()
                    results.add(json.dumps(system.ask("work")))
                    used = ((end - start) / size for start, end in zip(before, system.usage(), strict=True))
                rounds[system.name].append(Usage(*used))
            if len(results) > 1:
                raise CaseError(f"the results differ: {results}")
    finally:
        for system in systems:
            with suppress(CaseError):
                system.ask("end")
    return {side: min(usages) for side, usages in rounds.items()}


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def compare(systems: list[System], name: str, given: argparse.Namespace) -> Iterator[Figure]:
    """Prints the row of a case, and yields its ratios that have a target."""
    _, size, unit, _ = CASES[name]
    small = measure(systems, name, size // 10, given) if size >= 10 and not given.perf else {}
    full = measure(systems, name, size, given)
    cells = [
        WORST[name] if given.worst else name,
        f"{size:,} x {unit}",
        f"{float(format(full['plain'].seconds * 1e6, '.3g')):,g}",
    ]
    for side in given.sides:
        ratio = full[side].seconds / full["plain"].seconds
        growth = f"{ratio * small['plain'].seconds / small[side].seconds:.1f}" if small else ""
        cells += [f"{ratio:.1f}", growth, f"{full[side].wakeups if side == 'one' else full[side].segments:.2f}"]
        if target := (TARGETS | TARGETS_OF_ONE_NODE if side == "one" else TARGETS).get(name):
            yield Figure(f"{name}, {HEADINGS[side]}", ratio, "<=", target)
    print_row(*cells)


def sweep(names: list[str], folder: str, given: argparse.Namespace) -> int:
    headings = ["case", "size", "baseline, us each"]
    for side in given.sides:
        headings += [HEADINGS[side], f"growth, {HEADINGS[side]}", "wake-ups" if side == "one" else "segments"]
    print_row(*headings)
    print_row(*["---"] * len(headings))
    systems: list[System] = []
    figures: list[Figure] = []
    has_failed = False
    try:
        for name in names:
            if not systems:
                systems.extend(System(side, folder) for side in ("plain", *given.sides))
                # A new follower reads from its leader until it has a lease.
                measure(systems, "by-key", 1000, given)
            try:
                figures += compare(systems, name, given)
            except CaseError as error:
                has_failed |= "skipped" not in str(error)
                print(f"{name}: {error}", file=sys.stderr, flush=True)
            while CASES[name].is_alone and systems:
                systems.pop().close()
    finally:
        for system in systems:
            system.close()
    return check(figures) or int(has_failed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("names", nargs="*", default=["*"], help="cases, or patterns such as 'blob*'")
    choice.add_argument("--worst", action="store_true", help="only the cases of the performance page, in words")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--sides", nargs="+", choices=list(HEADINGS), default=list(HEADINGS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="no further round begins after this processor time")
    parser.add_argument("--dir", default="/var/tmp", help="for the data")
    parser.add_argument("--package", default=f"{TOP}/bindings/python", help="the Python package that suits DQLITEPY_LIBRARY")
    parser.add_argument("--perf", metavar="FOLDER", help="write a profile of each side's first round there")
    given = parser.parse_args()
    if unknown := [pattern for pattern in given.names if not fnmatch.filter(CASES, pattern)]:
        parser.error(f"no case matches {unknown[0]}. --list prints all")
    names = [name for name in CASES if any(fnmatch.fnmatch(name, pattern) for pattern in given.names)]
    if given.worst:
        names = list(WORST)
    if given.list:
        print(*names, sep="\n")
        return 0
    if not LIBRARY.with_name("libdqlitepy_python.so").exists():
        sys.exit("the native module is not beside the library. What to do: run make python-module")
    if "SWEEP_ISOLATED" not in os.environ:
        command = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0), sys.executable, *sys.argv]
        os.execvpe("unshare", command, {**os.environ, "SWEEP_ISOLATED": "1"})
    subprocess.run(["ip", "-batch", "-"], input=f"link set lo up\naddress add {FAR}/32 dev lo", text=True, check=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="sweep-", dir=given.dir) as folder:
        build(folder, os.path.abspath(given.package))
        return sweep(names, folder, given)


if __name__ == "__main__":
    sys.exit(main())
