"""Measures a SELECT by key from Java, Node.js and Rust, with the defaults of dqlitepy_open.

It needs `scripts/fetch-recipe-tools debian koffi`. The programs of benches/languages take turns: each runs a round for a line
on its input, and answers with a line.
"""

import argparse
import ctypes
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from targets import number, print_table

TOP = Path(__file__).resolve().parents[1]
SOURCES = TOP / "benches/languages"
JNA = "/usr/share/java/jna.jar"
LOOKUPS = 2000
# Until then the JIT compilers work, and the caches fill.
WARM_ROUNDS = 10
FILL = """
import sys, libdqlitepy
db = libdqlitepy.open(sys.argv[1], autocommit=True)
db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name, filling)")
for _ in range(int(sys.argv[2])):
    db.execute("WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT 256) INSERT INTO t SELECT NULL, 'A', zeroblob(3900) FROM n")
"""
# A limit of 64 MiB leaves 4 MiB for the node's cache.
COLD_SETTINGS, COLD_MEGABYTES = "&memory_limit_mb=64", 64
COLD_KEY = f"(SELECT 1 + (random() & {COLD_MEGABYTES * 256 - 1}))"


def build(library: Path, folder: Path) -> dict[str, list[str]]:
    """Returns each caller's command."""
    (folder / "libdqlitepy.so.0").symlink_to(library)
    rustc = subprocess.check_output([TOP / "scripts/cargo", "--which"], text=True).strip() + "/rustc"
    linking = [f"-Clink-arg={library}", f"-Clink-arg=-Wl,-rpath,{folder}"]
    subprocess.run([rustc, "--edition=2024", "-O", *linking, "--out-dir", folder, SOURCES / "lookups.rs"], check=True)
    native = ":".join(map(str, Path("/usr/lib").glob("*/jni")))
    return {
        "Rust, main thread": [f"{folder}/lookups", "main"],
        "Rust, spawned thread": [f"{folder}/lookups", "spawned"],
        "Java with JNA": ["java", f"-Djava.library.path={native}", "-cp", JNA, f"{SOURCES}/Lookups.java", str(library)],
        "Node.js with koffi": ["node", f"{SOURCES}/lookups.js", str(library)],
    }


def start(command: list[str], library: Path, folder: str, is_cold: bool) -> subprocess.Popen[bytes]:
    variables = {
        "PATH": os.environ["PATH"],
        "DQLITEPY_LIBRARY": str(library),
        "PYTHONPATH": str(TOP / "bindings/python"),
        "NODE_PATH": str(TOP / "build/recipes/koffi/node_modules"),
    }
    settings, megabytes, key = (COLD_SETTINGS, COLD_MEGABYTES, COLD_KEY) if is_cold else ("", 1, "7")
    uri = f"file:app.db?dir={folder}&address=127.0.0.1:0{settings}"
    subprocess.run([sys.executable, "-c", FILL, uri, str(megabytes)], env=variables, check=True)
    arguments = [uri, f"SELECT name FROM t WHERE id = {key}", str(LOOKUPS)]
    return subprocess.Popen(command + arguments, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)


def run_round(program: subprocess.Popen[bytes]) -> float:
    """Returns the microseconds of all the program's threads for one lookup."""
    assert program.stdin and program.stdout
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(program.pid, ctypes.byref(clock))
    began = time.clock_gettime(clock.value)
    program.stdin.write(b"\n")
    if program.stdout.readline() != b"\n":
        sys.exit(f"{program.args!r} has failed")
    return (time.clock_gettime(clock.value) - began) * 1e6 / LOOKUPS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--library", type=Path, default=os.environ.get("DQLITEPY_LIBRARY", TOP / "target/release/libdqlitepy.so"))
    parser.add_argument("--before", type=Path, help="another library to compare with")
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--cold", nargs="+", default=[], metavar="FOLDER", help="also read beyond the node's cache in these")
    given = parser.parse_args()
    libraries = {name: path.resolve() for name in ("library", "before") if (path := getattr(given, name))}
    with ExitStack() as stack:
        programs = {}
        for column, library in libraries.items():
            commands = build(library, Path(stack.enter_context(tempfile.TemporaryDirectory())))
            cases = [(row, command, None) for row, command in commands.items()]
            cases += [(f"beyond the cache, in {parent}", commands["Rust, main thread"], parent) for parent in given.cold]
            for row, command, parent in cases:
                folder = stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
                programs[row, column] = stack.enter_context(start(command, library, folder, parent is not None))
        rounds = [{cell: run_round(it) for cell, it in programs.items()} for _ in range(WARM_ROUNDS + given.rounds)]
    medians = {cell: statistics.median(times[cell] for times in rounds[WARM_ROUNDS:]) for cell in programs}
    rows = {row: {column: number(medians[row, column]) for column in libraries} for row, _ in programs}
    print_table("SELECT by key, processor time in us", rows)


if __name__ == "__main__":
    main()
