"""Runs album.py on one of three hosts, kills it, and finds its rows and files on the next:  takeover.py PROGRAM FOLDER IP"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

PROGRAM, WORK, IP = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
ADDRESSES = [f"{IP}:{port}" for port in (9021, 9022, 9023)]
CLUSTER = ",".join(ADDRESSES)
FOLDERS = {address: WORK / f"host{number}" for number, address in enumerate(ADDRESSES, start=1)}


def say(text: str) -> None:
    print(f"demo:   {text}", flush=True)


def start(address: str) -> subprocess.Popen[bytes]:
    folder = FOLDERS[address]
    folder.mkdir(parents=True)
    options = ["--one-instance", "--files", "*", "--no-mount", "--databases", str(folder)]
    options += ["--address", address, "--cluster", CLUSTER]
    with folder.with_suffix(".out").open("w") as output, folder.with_suffix(".log").open("w") as log:
        program = [sys.executable, str(Path(__file__).with_name("album.py")), str(folder)]
        return subprocess.Popen([PROGRAM, "run", *options, "--", *program], stdout=output, stderr=log)


def counts(address: str) -> list[int]:
    """Returns the number of photos that the program found on this host, and then the number after each commit."""
    return [int(line) for line in FOLDERS[address].with_suffix(".out").read_text().split("\n")[:-1]]


def wait_for(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not is_so():
        if time.monotonic() > deadline:
            sys.exit(f"demo: FAILED: waited in vain for {what}; the logs are in {WORK}")
        time.sleep(0.1)


def wait_for_start(addresses: list[str]) -> str:
    wait_for("the program's start", lambda: any(map(counts, addresses)))
    return next(filter(counts, addresses))


def voters() -> int:
    status = json.loads(subprocess.run([PROGRAM, "status", "--json", CLUSTER], stdout=subprocess.PIPE).stdout)
    return sum(member["role"] == "voter" for member in status["members"])


def follow(former: str, waiting: list[str], cause: Callable[[], object]) -> str:
    """Causes a takeover, checks what the successor has found, and returns its address."""
    wait_for("photos", lambda: len(counts(former)) > 20)
    began = time.monotonic()
    cause()
    successor = wait_for_start(waiting)
    found, acknowledged = counts(successor)[0], counts(former)[-1]
    if found < acknowledged:
        sys.exit(f"demo: FAILED: {acknowledged - found} acknowledged photos are missing")
    say(f"{FOLDERS[successor].name} took over in {time.monotonic() - began:.1f} s, with all {acknowledged} rows and their files")
    return successor


def main() -> None:
    say("on each host: dqlitepy run --one-instance --files '*' --no-mount --databases ... -- python album.py")
    hosts = {address: start(address) for address in ADDRESSES}
    try:
        first = wait_for_start(ADDRESSES)
        wait_for("three voters", lambda: voters() == 3)
        say(f"the program runs only on {FOLDERS[first].name}; kill -9 of that host, whose lease lasts 10 s")
        second = follow(first, [address for address in ADDRESSES if address != first], hosts[first].kill)
        (third,) = set(ADDRESSES) - {first, second}
        say(f"a planned switch: dqlitepy activate ... {third}")
        follow(second, [third], lambda: subprocess.check_output([PROGRAM, "activate", CLUSTER, third]))
    finally:
        for host in hosts.values():
            host.terminate()
        for host in hosts.values():
            host.wait()


main()
