"""Measures SQL over HTTP against its targets, with three members on loopback, in alternating rounds.

peer/compare.c makes all calls, with one thread and one connection for each client. Writers call the leader.
"""

import argparse
import json
import resource
import shutil
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from hrana.raw import CLOSE, execute
from hrana.servers import Member, SqlCluster
from peer.compare import Etcd, Process, answer, ask, build_driver, spawn, started
from support import LIBRARY, ROOT, host_and_port
from support.memory import memory_bytes
from targets import Figure, check

DATABASE = "bench.db"
WRITERS, IDLE = 16, 1000
NUMBER = "########"  # the driver puts new digits here for each request; they are valid Base64 too
INSERT = execute("INSERT INTO bench(a, b) VALUES (?, ?)", {"type": "integer", "value": NUMBER}, "text value")
SELECT = execute("SELECT a, b FROM bench WHERE id = ?", 500)


class Bench:
    def __init__(self, folder: Path, rounds: int, seconds: float) -> None:
        self.driver, self.rounds, self.seconds = build_driver(LIBRARY, folder), rounds, seconds

    def start(self, *words: object) -> Process:
        process = spawn(self.driver, *words)
        answer(process)
        return process

    def post(self, address: str, path: str, body: object, expected: str, headers: str = "") -> Process:
        text = json.dumps(body, separators=(",", ":"))
        request = f"POST {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Content-Length: {len(text)}\r\n\r\n{text}"
        return self.start("http", *host_and_port(address), request, expected)

    def sql(self, member: Member, statement: object, expected: str) -> Process:
        """Opens a stream for each statement, as @libsql/client does."""
        token = f"Authorization: Bearer {member.cluster.token(DATABASE)}\r\n"
        return self.post(member.sql, "/v2/pipeline", {"requests": [statement, CLOSE]}, expected, token)

    def measure(self, process: Process, work: str = "linearizable", clients: int = 1) -> tuple[float, float, float]:
        """Returns the number of calls, their rate, and their median in microseconds."""
        calls, wall, median, _ = map(float, ask(process, f"{work} {clients} {self.seconds}"))
        return calls, calls / wall, median

    def reads(self, reader: Process, leader: Member) -> list[Figure]:
        self.measure(reader)
        before = leader.metric("node_served_requests_total")
        calls, _, median = self.measure(reader)
        requests = leader.metric("node_served_requests_total") - before
        print(f"SELECT on a follower: {median:.0f} us; the leader got {requests:.0f} requests during {calls:,.0f} of them")
        # The members' own periodic requests count too.
        return [Figure("requests to the leader for each SELECT on a follower", requests / calls, "<", 0.01)]

    def idle_connections(self, reader: Process, member: Member) -> list[Figure]:
        pid = member.worker.process.pid
        sizes, ratios = [memory_bytes("VmRSS", pid=pid) / 1e6], []
        for _ in range(self.rounds):
            member.wait_for_metric("http_sql_connections", 1)
            alone = self.measure(reader)[2]
            with ExitStack() as connections:
                for _ in range(IDLE):
                    client = member.client(DATABASE)
                    connections.callback(client.disconnect)
                    client.ok(SELECT, CLOSE)
                ratios.append(self.measure(reader)[2] / alone)
                sizes.append(memory_bytes("VmRSS", pid=pid) / 1e6)
                member.wait_for_metric("http_sql_connections", IDLE + 1)
        print(f"the member's memory: {sizes[0]:.1f} MB, and {max(sizes):.1f} MB with {IDLE:,} idle connections")
        return [
            Figure(f"MB for {IDLE:,} idle connections", max(sizes) - sizes[0], "<", 64),
            Figure("time of a SELECT with them / without them", statistics.median(ratios), "<=", 1.1),
        ]

    def writes(self, native: Process, leader: Member, etcd: Etcd) -> list[Figure]:
        put = {"key": NUMBER, "value": "dGV4dCB2YWx1ZQ=="}
        writers = {
            "HTTP": self.sql(leader, INSERT, '"affected_row_count":1'),
            "native sessions": native,
            "etcd's HTTP gateway": self.post(f"127.0.0.1:{etcd.port + 1 + etcd.leader()}", "/v3/kv/put", put, '"revision"'),
        }
        rates: dict[str, list[float]] = {name: [] for name in writers}
        for writer in writers.values():
            self.measure(writer, "write", WRITERS)
        for number in range(self.rounds):
            for name in reversed(writers) if number % 2 else writers:
                rates[name].append(self.measure(writers[name], "write", WRITERS)[1])
        for name, found in rates.items():
            print(f"{WRITERS} writers, {name}: {statistics.median(found):,.0f} a second ({min(found):,.0f} to {max(found):,.0f})")

        def compared(name: str, target: float) -> Figure:
            ratio = statistics.median(own / other for own, other in zip(rates["HTTP"], rates[name], strict=True))
            return Figure(f"INSERTs of {WRITERS} clients / {name}", ratio, ">=", target)

        return [compared("native sessions", 0.5), compared("etcd's HTTP gateway", 1.5)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--etcd", default="etcd", help="the program (default: etcd in PATH)")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=1, help="for each measurement")
    parser.add_argument("--dir", default=ROOT / "build/bench", type=Path, help="for the data; it has to be on a disk")
    given = parser.parse_args()
    if not shutil.which(given.etcd):
        sys.exit("http_sql: etcd was not found. Install it (Debian: etcd-server), or name it with --etcd")
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    given.dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=given.dir.resolve()) as folder, SqlCluster(folder, 3) as cluster:
        try:
            bench = Bench(cluster.work, given.rounds, given.seconds)
            leader, follower = cluster.start().leader(), cluster.followers()[0]
            native = bench.start("client", cluster.list)
            ask(native, "setup")
            reader = bench.sql(follower, SELECT, "text value")
            figures = bench.reads(reader, leader) + bench.idle_connections(reader, follower)
            return check(bench.writes(native, leader, Etcd(given.etcd, bench.driver, cluster.work)) + figures)
        finally:
            for process in started:
                process.kill()
                process.wait()


if __name__ == "__main__":
    sys.exit(main())
