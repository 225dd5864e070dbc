#!/usr/bin/env python3
"""What TLS costs against plain TCP, in alternating rounds: SELECT 1 from another process, INSERT on three nodes, and the time
from a kill -9 of the leader to the next acknowledged write (--failovers).

The nodes are processes of their own in a network namespace. Their address is not a loopback address, because clients use a
Unix socket without encryption beside such a port.
"""

import argparse
import ctypes
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from orm import orm_table
from support import LIBRARY, PROGRAM, harness, host_and_port, wait_until
from support.network import Loopback
from support.program import Server

HOSTS = ["10.9.0.1", "10.9.0.2", "10.9.0.3"]  # one for each node, because clients resume TLS sessions by host
NAMESPACE = "ip link set lo up && " + "".join(f"ip addr add {host}/32 dev lo && " for host in HOSTS) + 'exec "$@"'
# Name: (nodes, statement, calls in a round)
CASES = {"SELECT 1": (1, b"SELECT 1", 3000), "INSERT, 3 nodes": (3, b"INSERT INTO t(a) VALUES (1)", 400)}


class Hosts(Loopback):
    def address(self, number: int) -> str:
        return f"{HOSTS[number - 1]}:{host_and_port(super().address(number))[1]}"


class Cluster(harness.Cluster):
    def __init__(self, program: Path, folder: Path, nodes: int, certificate: Path | None) -> None:
        super().__init__(folder / ("tls" if certificate else "tcp"), nodes, network=Hosts, node=Server)
        self.program, self.certificate, self.variables = program, certificate, {"DQLITEPY_REQUIRE_TLS": "no"}
        if certificate:
            self.variables = {"DQLITEPY_TLS_CERT": str(certificate), "DQLITEPY_TLS_KEY": str(certificate.with_suffix(".key"))}
        for node in self.nodes:
            node.serve(program=program, **self.variables)

    def settled_leader(self) -> Server | None:
        """Asks the program, because the harness's observer has no certificate."""
        answer = subprocess.run(
            [self.program, "status", "--json", self.list], env=os.environ | self.variables, capture_output=True
        )
        found = json.loads(answer.stdout or "{}")
        if [(member["role"], member["behind"]) for member in found.get("members", [])] != [("voter", 0)] * len(self.nodes):
            return None
        return next((node for node in self.nodes if node.address == found["leader"]), None)


class Session:
    """A session of the C library, so that Python's own part of a call is small."""

    def __init__(self, library: ctypes.CDLL, cluster: Cluster) -> None:
        self.library, self.handle = library, ctypes.c_uint64()
        addresses, certificate = cluster.list.encode(), cluster.certificate
        if certificate:
            files = (str(certificate).encode(), str(certificate.with_suffix(".key")).encode(), None)
            code = library.dqlitepy_session_open_tls(addresses, b"app.db", *files, ctypes.byref(self.handle))
        else:
            code = library.dqlitepy_session_open_addresses(addresses, b"app.db", ctypes.byref(self.handle))
        self.check(code)
        self.execute(orm_table("t", a="integer").encode())

    def check(self, code: int) -> None:
        if code:
            sys.exit(f"tls: code {code}: {self.library.dqlitepy_last_error().decode()}")

    def execute(self, sql: bytes) -> None:
        self.check(self.library.dqlitepy_session_exec(self.handle, sql, ctypes.c_int64(-1), None, None))

    def median_us(self, sql: bytes, calls: int) -> float:
        times = []
        for _ in range(calls):
            start = time.perf_counter_ns()
            self.execute(sql)
            times.append(time.perf_counter_ns() - start)
        return statistics.median(times) / 1000


def measure_calls(program: Path, library: ctypes.CDLL, folder: Path, certificate: Path, rounds: int) -> None:
    for name, (nodes, sql, calls) in CASES.items():
        with (
            Cluster(program, folder / name, nodes, None) as plain,
            Cluster(program, folder / name, nodes, certificate) as encrypted,
        ):
            sessions = [Session(library, plain), Session(library, encrypted)]
            found: list[list[float]] = [[], []]
            for number in range(rounds):
                for kind in (0, 1) if number % 2 else (1, 0):
                    found[kind].append(sessions[kind].median_us(sql, calls))
        ratio = statistics.median(tls / tcp for tcp, tls in zip(*found, strict=True))
        tcp, tls = map(statistics.median, found)
        print(f"{name}: {tcp:.1f} us with TCP, {tls:.1f} us with TLS, ratio {ratio:.2f}", flush=True)


def failover_ms(cluster: Cluster, session: Session) -> float:
    """From the leader's death to the next acknowledged write."""
    leader = wait_until(cluster.settled_leader)
    session.execute(b"INSERT INTO t(a) VALUES (1)")
    # Some kills meet the promises of the status request, and most meet a member that has just restarted.
    time.sleep(random.uniform(0.0, 0.3))
    start = time.perf_counter_ns()
    leader.worker.process.kill()
    session.execute(b"INSERT INTO t(a) VALUES (2)")
    end = time.perf_counter_ns()
    leader.wait_for_exit()
    leader.serve(program=cluster.program, **cluster.variables)
    return (end - start) / 1e6


def measure_failovers(program: Path, library: ctypes.CDLL, folder: Path, certificate: Path, rounds: int) -> None:
    with (
        Cluster(program, folder, 3, None) as plain,
        Cluster(program, folder, 3, certificate) as encrypted,
    ):
        clusters = [(cluster, Session(library, cluster)) for cluster in (plain, encrypted)]
        found: list[list[float]] = [[], []]
        for number in range(rounds):
            for kind in (0, 1) if number % 2 else (1, 0):
                found[kind].append(failover_ms(*clusters[kind]))
    for name, times in zip(("TCP", "TLS"), found, strict=True):
        median, high = statistics.median(times), statistics.quantiles(times, n=20, method="inclusive")[-1]
        print(f"failover with {name}: median {median:.1f} ms, 95th percentile {high:.1f} ms, maximum {max(times):.1f} ms")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--library", default=LIBRARY, type=Path)
    parser.add_argument("--program", default=PROGRAM, type=Path)
    parser.add_argument("--rounds", default=12, type=int)
    parser.add_argument("--failovers", default=0, type=int, help="rounds of killing the leader, instead of the others")
    given = parser.parse_args()
    if "DQLITEPY_UNSHARED" not in os.environ:
        environment = {**os.environ, "DQLITEPY_UNSHARED": "1"}
        os.execvpe("unshare", ["unshare", "-rn", "sh", "-c", NAMESPACE, "sh", *sys.orig_argv], environment)
    library = ctypes.CDLL(str(given.library))
    library.dqlitepy_last_error.restype = ctypes.c_char_p
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        # All nodes use the first one's, which is valid for them because of the common name.
        create = [given.program, "certs", f"{folder}/certs", HOSTS[0], "--shared-name", "cluster"]
        subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
        certificate = Path(folder) / "certs" / HOSTS[0] / "cluster.crt"
        measure, rounds = (measure_failovers, given.failovers) if given.failovers else (measure_calls, given.rounds)
        measure(given.program, library, Path(folder), certificate, rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
