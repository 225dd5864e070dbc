"""Runs three hosts under `run` with churn, readers, backups and restarts, and fails if their use of a resource keeps growing.

The leader and one follower never restart, because that would hide their leaks. Caches, logs and the backup store have to fill in
the first quarter of the run, which takes about 15 minutes at the default rate.
"""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import Any

from support.harness import Cluster
from support.memory import memory_bytes
from support.seeds import fresh_seed

from .hosts import Host

MIB = 1 << 20
RESTART_SECONDS = 20
# Without a limit, a node's caches, its log and the pages for readers would grow to 256 MiB, and take most of the run for that.
MEMORY_LIMIT_MB = 128
# A host logs a new leader at most this long before or after a program notices it.
LOG_DELAY_SECONDS = 2
# A killed host logs its next start within this time.
START_SECONDS = 5
# The growth from one quarter of the run to the next that counts as noise, unless 3 % are more.
NOISE = {"memory (MiB)": 1, "disk (MiB)": 4, "descriptors": 2, "threads": 1, "files": 10}
Series = dict[tuple[str, str], list[float]]


def quarters(values: list[float]) -> list[float]:
    return [median(values[len(values) * at // 4 : len(values) * (at + 1) // 4]) for at in range(4)]


def noise(resource: str, values: list[float]) -> float:
    return max(NOISE[resource], 0.03 * quarters(values)[1])


def keeps_growing(resource: str, values: list[float]) -> bool:
    _, second, third, fourth = quarters(values)
    return min(third - second, fourth - third) > noise(resource, values)


def seconds_of(logged: str) -> float:
    return datetime.fromisoformat(f"{logged}+00:00").timestamp()


def unexplained_failures(logs: list[str]) -> list[str]:
    """Returns the failed steps in the hosts' logs, except those across a leader change or a restart of their own host."""
    changes: dict[str, float] = {}
    # A host that restarts logs the old leader again, so only the first line of each term counts.
    for logged, term in sorted(re.findall(r"(\d{4}-\S+)Z info: .* the leader in term (\d+)", "\n".join(logs))):
        changes.setdefault(term, seconds_of(logged))
    found = []
    for log in logs:
        # A program outlives its killed `run` by a moment.
        starts = [seconds_of(logged) for logged in re.findall(r"(\d{4}-\S+)Z info: .* started in ", log)]
        for line, *times in re.findall(r"(failed step \w+ from (\S+) to (\S+): .*)", log):
            began, ended = map(float, times)
            has_new_leader = any(began - LOG_DELAY_SECONDS < at < ended + LOG_DELAY_SECONDS for at in changes.values())
            if not has_new_leader and not any(began < at < ended + START_SECONDS for at in starts):
                found.append(line)
    return found


def use_of_process(pid: int) -> dict[str, float]:
    memory = memory_bytes("RssAnon", "RssShmem", "VmSwap", pid=pid) / 2**20
    descriptors, threads = (len(os.listdir(f"/proc/{pid}/{folder}")) for folder in ("fd", "task"))
    return {"memory (MiB)": memory, "descriptors": descriptors, "threads": threads}


def use_of_folder(folder: Path) -> dict[str, float]:
    sizes = []
    for parent, directories, files in os.walk(folder):
        for name in directories + files:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(os.lstat(os.path.join(parent, name)).st_blocks * 512)
    return {"disk (MiB)": sum(sizes) / MIB, "files": len(sizes)}


def measure(cluster: Any) -> Iterator[tuple[str, dict[str, float]]]:
    for host in cluster.nodes:
        assert host.alive, f"host {host.number} has ended: {host.log()[-3000:]}"
        yield f"run {host.number}", use_of_process(host.worker.process.pid)
        yield f"program {host.number}", use_of_process(host.program)
        yield f"data directory {host.number}", use_of_folder(host.dir)
        yield f"folder {host.number}", use_of_folder(host.folder)
    yield "backup store", use_of_folder(cluster.work / "store")


def start(hosts: list[Any], seed: int, rate: float) -> None:
    for host in hosts:
        backup = ["--backup", host.cluster.work / "store", "--backup-full-every", "30s", "--backup-keep", "60s"]
        program = [sys.executable, Path(__file__).with_name("soak_program.py"), host.folder, host.number, seed, rate]
        host.start("--keep-deleted", "10s", "--memory-limit-mb", MEMORY_LIMIT_MB, *backup, program=program)
    for host in hosts:
        host.wait_for_log("step 0 of process")
        host.program = int(re.findall(r"step 0 of process (\d+)", host.log())[0])


def soak(cluster: Any, seconds: float, seed: int, rate: float) -> tuple[Series, list[str]]:
    """Returns a sample of each resource for each second, and the unexplained failures."""
    chance, restarts = random.Random(seed), 0
    series: Series = defaultdict(list)
    start(cluster.nodes, seed, rate)
    cluster.wait_for_voters()
    began = time.monotonic()
    while time.monotonic() < began + seconds:
        for _ in range(RESTART_SECONDS):
            time.sleep(1)
            for owner, use in measure(cluster):
                for resource, value in use.items():
                    series[owner, resource].append(value)
        (cluster.work / "samples.json").write_text(json.dumps(list(series.items())))
        victim, restarts = cluster[3], restarts + 1
        if chance.random() < 0.5:
            transfer(cluster, victim)
        victim.stop(chance.choice([signal.SIGTERM, signal.SIGKILL]))
        start([victim], seed + restarts, rate)
        cluster.wait_for_voters()
        # A leader uses more of everything, so all samples have the same one.
        transfer(cluster, cluster[1])
    logs = [host.worker.log.read_text(errors="replace") for host in cluster.nodes]
    text = "".join(logs)
    steps, failures = 10 * len(re.findall(r"step [1-9]\d* of process", text)), text.count("failed step")
    print(f"{restarts} restarts, about {steps} steps, {failures} failed ones")
    assert steps > 0
    return series, unexplained_failures(logs)


def transfer(cluster: Any, host: Any) -> None:
    ids = {address: member for member, (address, _) in cluster.members().items()}
    cluster.watch("transfer", id=ids[host.address])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3600)
    parser.add_argument("--seed", type=int, default=fresh_seed())
    parser.add_argument("--rate", type=float, default=4, help="the most steps that each host makes in a second")
    options = parser.parse_args()
    work = Path(tempfile.mkdtemp(prefix="dqlitepy-soak-"))
    print(f"--seed {options.seed}; a failure leaves the logs in {work}", flush=True)
    with Cluster(work, 3, node=Host) as cluster:
        series, failures = soak(cluster, options.seconds, options.seed, options.rate)
    growing = [key for key, values in series.items() if keeps_growing(key[1], values)]
    print("The median of each quarter of the run, and the growth per quarter that would fail:")
    for key, values in series.items():
        figures = [*quarters(values), noise(key[1], values)]
        print(f"{key[0]:18}{key[1]:14}", *(f"{it:9.1f}" for it in figures), "KEEPS GROWING" * (key in growing))
    for failure in failures:
        print(f"UNEXPLAINED: {failure}")
    if growing or failures:
        return 1
    shutil.rmtree(work)
    print("Passed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
