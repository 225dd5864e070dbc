"""Runs guestbook.py under `dqlitepy run` on three hosts, kills the leader, and goes on:  unmodified.py PROGRAM FOLDER IP"""

import json
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

PROGRAM, WORK, IP = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
ADDRESSES = [f"{IP}:{port}" for port in (9011, 9012, 9013)]
GUESTBOOK = [sys.executable, str(Path(__file__).with_name("guestbook.py"))]
FOLDERS = {address: WORK / f"host{number}" for number, address in enumerate(ADDRESSES, start=1)}


def say(text: str) -> None:
    print(f"demo:   {text}", flush=True)


def start(address: str) -> subprocess.Popen[bytes]:
    folder = FOLDERS[address]
    options = ["--databases", str(folder), "--address", address, "--cluster", ",".join(ADDRESSES)]
    if address == ADDRESSES[0]:
        say(f"on each host: dqlitepy run {' '.join(options)} -- python guestbook.py")
    with folder.with_suffix(".out").open("w") as output, folder.with_suffix(".log").open("w") as log:
        program = [*GUESTBOOK, str(folder / "guests.db"), folder.name]
        return subprocess.Popen([PROGRAM, "run", *options, "--", *program], stdout=output, stderr=log)


def acknowledged(address: str) -> list[str]:
    return FOLDERS[address].with_suffix(".out").read_text().split("\n")[:-1]


def wait_for(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not is_so():
        if time.monotonic() > deadline:
            sys.exit(f"demo: FAILED: waited in vain for {what}; the logs are in {WORK}")
        time.sleep(0.1)


def wait_for_writes(addresses: list[str]) -> None:
    goals = {address: len(acknowledged(address)) + 200 for address in addresses}
    wait_for("commits", lambda: all(len(acknowledged(address)) >= goal for address, goal in goals.items()))


def voters_and_leader() -> tuple[int, str]:
    status = json.loads(subprocess.run([PROGRAM, "status", "--json", ",".join(ADDRESSES)], stdout=subprocess.PIPE).stdout)
    return sum(member["role"] == "voter" for member in status["members"]), status["leader"]


def main() -> None:
    FOLDERS[ADDRESSES[0]].mkdir(parents=True)
    with closing(sqlite3.connect(FOLDERS[ADDRESSES[0]] / "guests.db")) as db:
        db.executescript("CREATE TABLE entries(text); INSERT INTO entries VALUES ('from-the-old-file')")
    say("host1 has a plain SQLite file, guests.db")
    hosts = {address: start(address) for address in ADDRESSES}
    try:
        wait_for_writes(ADDRESSES)
        wait_for("three voters", lambda: voters_and_leader()[0] == 3)
        leader = voters_and_leader()[1]
        say(f"all three write to it; kill -9 of the leader, {FOLDERS[leader].name}")
        hosts[leader].kill()
        others = [address for address in ADDRESSES if address != leader]
        wait_for_writes(others)
        wanted = {"from-the-old-file", *(entry for address in ADDRESSES for entry in acknowledged(address))}
        folder = FOLDERS[others[0]]
        reader = [PROGRAM, "run", "--attach", str(folder), "--", *GUESTBOOK, str(folder / "guests.db")]
        if missing := wanted - set(subprocess.check_output(reader, text=True).split()):
            sys.exit(f"demo: FAILED: {len(missing)} acknowledged rows are missing")
        say(f"the other two went on, and all {len(wanted)} acknowledged rows are there")
    finally:
        for host in hosts.values():
            host.terminate()
            host.wait()


main()
