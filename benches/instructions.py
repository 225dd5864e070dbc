"""Counts the instructions of hot calls by valgrind and compares them with benches/instructions.json: a regression check
that other load on the machine cannot disturb. --write makes the file anew, after a change that is meant to cost.

`client` are those inside the exported function, on the caller's thread; `all` are those of the whole process, so of the
engine too. An INSERT has only `all`: on a busy machine the engine's thread does half of what the caller's thread does on a
quiet one. CI allows more --slack, for other processors and C libraries count a little differently.
"""
import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import run

LIMITS = Path(__file__).with_name("instructions.json")
# The kind of call, and two counts: their difference leaves the start of the node out.
KINDS = {"select1": (200, 1200), "insert": (100, 400), "rows_10": (200, 700), "rows_10000": (2, 6)}
# A statement in a transaction of 50, without and with replay, and the most that replay may add.
INSIDE, REPLAY, REPLAY_COST = "insert_inside", "insert_replay", 1.05
KINDS |= {INSIDE: (200, 1200), REPLAY: (200, 1200)}
# What a count may grow: threads meet in different ways in each run, which the client's part hardly feels.
SLACK = {"client": 1.03, "all": 1.10}
# The node would move these statements to another thread whenever valgrind makes them too slow.
QUICK = ("select1", "insert", "rows_10", INSIDE, REPLAY)
SLOW_CLOCK = run.BUILD / "slow_clock.so"


def count(library, kind, calls, only_client):
    """Instructions of a process that makes so many calls."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        command = ["valgrind", "--tool=callgrind", "--callgrind-out-file=/dev/null"]
        if only_client:
            command += ["--toggle-collect=dqlitepy_node_query", "--toggle-collect=dqlitepy_node_exec"]
        command += [run.BUILD / "driver", "count", library, f"{folder}/node", INSIDE if kind == REPLAY else kind, str(calls)]
        environment = {**os.environ, "LD_PRELOAD": str(SLOW_CLOCK)} if kind in QUICK else None
        if kind == REPLAY:
            environment["DQLITEPY_REPLAY"] = "yes"
        done = subprocess.run(command, env=environment, stderr=subprocess.PIPE, text=True, timeout=600)
        said = done.stderr
        if done.returncode:
            sys.exit(f"instructions: the calls failed:\n{said}")
        found = re.search(r"Collected : (\d+)", said)
        if not found:
            sys.exit(f"instructions: valgrind counted nothing; it said:\n{said}")
        return int(found.group(1))


def measure(library, kinds):
    found = {}
    for kind in kinds:
        few, many = KINDS[kind]
        found[kind] = {}
        for part in ("client", "all") if not kind.startswith("insert") else ("all",):
            both = [count(library, kind, calls, part == "client") for calls in (few, many)]
            found[kind][part] = round((both[1] - both[0]) / (many - few))
    return found


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--library", default=run.TOP / "target/release/libdqlitepy.so", type=Path)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--slack", default=1.0, type=float, help="the limits are so many times as high")
    parser.add_argument("kinds", nargs="*", help=f"of {', '.join(KINDS)}; without them all")
    given = parser.parse_args()
    if not shutil.which("valgrind"):
        print("instructions: skipped, valgrind is not installed. What to do: apt-get install valgrind")
        return 77
    run.build_driver()
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", SLOW_CLOCK, Path(__file__).with_name("slow_clock.c")], check=True)
    found = measure(given.library, given.kinds or KINDS)
    limits = json.loads(LIMITS.read_text())

    def is_over(kind, part):
        return found[kind][part] > limits[kind][part] * SLACK[part] * given.slack

    # On a busy machine threads may meet in an unusual way once, and not each time.
    for _ in range(0 if given.write else 2):
        doubtful = [kind for kind in found if any(is_over(kind, part) for part in found[kind])]
        for kind, parts in measure(given.library, doubtful).items():
            print(f"{kind:12} counted again, because {found[kind]} exceeded a limit")
            found[kind] = {part: min(number, found[kind][part]) for part, number in parts.items()}
    if given.write:
        limits.update(found)
        LIMITS.write_text(json.dumps(limits, indent=2) + "\n")
    failed = 0
    for kind, parts in found.items():
        for part, number in parts.items():
            failed += is_over(kind, part)
            print(f"{kind:12} {part:8} {number:10} instructions per call, committed {limits[kind][part]:10}"
                  f"{'  TOO MANY' if is_over(kind, part) else ''}")
    if failed:
        print("instructions: more than committed in benches/instructions.json. What to do: find what the last change added, "
              "or make bench NAME=instructions BENCH=--write if it is worth that.")
    if INSIDE in found and REPLAY in found:
        cost = found[REPLAY]["all"] / found[INSIDE]["all"]
        failed += cost > REPLAY_COST
        print(f"replay adds {cost - 1:.1%} to a statement in a transaction; the target is at most {REPLAY_COST - 1:.0%}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
