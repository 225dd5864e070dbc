"""Starts the systems that workloads.py compares, and reads what they have used.

Each host has an ext4 on a loop device, which counts bytes and flushes. /proc/PID/io would overstate buffered writes.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
import postgres
import schemas
from support import ROOT, free_address, wait_until

Process = subprocess.Popen[str]
Counters = dict[str, float]
# Clients would reach a node at 127.0.0.1 through its Unix socket.
ADDRESS = "10.9.0.1"


def run(*words: object, **options: Any) -> None:
    subprocess.run([*map(str, words)], check=True, stdout=subprocess.DEVNULL, timeout=300, **options)


def check_requirements() -> None:
    if os.geteuid() != 0 or not postgres.PROGRAMS or not Path("/usr/include/postgresql/libpq-fe.h").exists():
        sys.exit("this needs root and PostgreSQL. What to do: apt-get install postgresql libpq-dev libsqlite3-dev")


def isolate() -> None:
    """Restarts this script in namespaces, so that its mounts, addresses and processes end with it."""
    check_requirements()
    if "BENCH_ISOLATED" not in os.environ:
        command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable, *sys.argv]
        os.execvpe(command[0], command, {**os.environ, "BENCH_ISOLATED": "1"})
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")


def build_host(library: Path, parent: Path) -> Path:
    folder = Path(tempfile.mkdtemp(dir=parent))
    linking = [shutil.copy(library, folder / "libdqlitepy.so.0"), f"-Wl,-rpath,{folder}", "-lsqlite3", "-lpq", "-lm", "-pthread"]
    run("cc", "-O2", "-Wall", f"-I{ROOT}/include", *ROOT.glob("benches/host/*.c"), *linking, "-o", folder / "host")
    return folder / "host"


def ask(host: Process, line: str) -> Any:
    print(line, file=host.stdin, flush=True)
    return answer_of(host, line)


def answer_of(host: Process, line: str) -> Any:
    assert host.stdout
    return json.loads(host.stdout.readline() or sys.exit(f"{host.args!r} has ended at: {line}"))


def free_port() -> str:
    return str(free_address().rpartition(":")[2])


class System:
    """`hosts` run the clients. The first is the leader's, and the last a follower's."""

    dialect = schemas.SQLITE
    data_files: str
    """The pattern of the files with the pages, on each disk."""
    hosts: list[Process]

    def __init__(self, stack: ExitStack, parent: Path, disks: int) -> None:
        self.stack = stack
        # These keep the counts of processes that have ended.
        self.seconds: dict[int, float] = {}
        self.wakeups: dict[int, int] = {}
        self.disks = [self.new_disk(parent) for _ in range(disks)]

    def new_disk(self, parent: Path) -> Path:
        disk = Path(tempfile.mkdtemp(dir=parent))
        with tempfile.NamedTemporaryFile(dir=parent) as image:
            image.truncate(16 << 30)
            run("mkfs.ext4", "-q", "-N", 8000, "-J", "size=64", "-E", "lazy_itable_init=0", image.name)
            run("mount", "-o", "loop", image.name, disk)
        self.stack.callback(run, "umount", "--lazy", disk)
        return disk

    def spawn(self, *words: object, ending: int = signal.SIGKILL, **options: Any) -> Process:
        process = subprocess.Popen([*map(str, words)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.send_signal, ending)
        return process

    def load(self, schema: schemas.Schema, records: int) -> None:
        for sql in schema.statements(self.dialect, records):
            ask(self.hosts[0], f"script {sql}")

    def prepare(self) -> None:
        """Keeps earlier writes out of the next measurement, and frees the images' space of deleted files."""
        for disk in self.disks:
            run("sync", "--file-system", disk)
            run("fstrim", disk)

    def set_kernel_cache(self, has_files: bool) -> None:
        """Some machines drop files that were not used for a minute, which would hit the systems by chance."""
        for path in (path for disk in self.disks for path in disk.glob(self.data_files)):
            with suppress(FileNotFoundError), path.open("rb") as file:
                if not has_files:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                while has_files and file.read(1 << 20):
                    pass

    def server_processes(self) -> Sequence[int]:
        return ()

    def processor_seconds(self) -> float:
        for pid in [*(host.pid for host in self.hosts), *self.server_processes()]:
            with suppress(OSError):
                self.seconds[pid] = time.clock_gettime(~pid << 3 | 2)  # the kernel's clock of that process
        return sum(self.seconds.values())

    def settle(self) -> float:
        """Waits for work in the background, which would slow down the next system. Returns how long that work took."""
        began = time.monotonic()
        for _ in range(3000):
            before, waited = self.processor_seconds(), time.monotonic() - began
            time.sleep(0.02)
            if self.processor_seconds() - before < 0.003:
                return waited
        sys.exit("a system is still busy a minute after its last transaction")

    def counters(self) -> Counters:
        """Returns the processor time and wake-ups of all hosts, and the bytes and flushes of an average one."""
        self.wakeups |= {host.pid: ask(host, "wakeups") for host in self.hosts}
        for pid in self.server_processes():
            with suppress(OSError):
                self.wakeups[pid] = int(re.findall(r"\nvoluntary_\w+:\s(\d+)", Path(f"/proc/{pid}/status").read_text())[0])
        devices = [disk.stat().st_dev for disk in self.disks]
        stats = [Path(f"/sys/dev/block/{os.major(it)}:{os.minor(it)}/stat").read_text().split() for it in devices]
        return {
            "microseconds": self.processor_seconds() * 1e6,
            "wakeups": sum(self.wakeups.values()),
            "kilobytes": sum(int(it[6]) for it in stats) * 0.512 / len(stats),
            "flushes": sum(int(it[15]) for it in stats) / len(stats),
        }


class Sqlite(System):
    data_files = "app.db"

    def __init__(self, stack: ExitStack, parent: Path, program: Path) -> None:
        super().__init__(stack, parent, 1)
        self.hosts = [self.spawn(program, "sqlite", self.disks[0] / "app.db")]

    def prepare(self) -> None:
        """Also brings the WAL to its full size, because each commit that extends it needs a second flush."""
        ask(self.hosts[0], "script CREATE TABLE filler AS SELECT randomblob(5000000); DROP TABLE filler")
        super().prepare()


class Library(System):
    data_files = "data/pages"

    def __init__(self, stack: ExitStack, parent: Path, program: Path, mode: str) -> None:
        super().__init__(stack, parent, 3)
        members = {f"{ADDRESS}:{free_port()}": disk / "data" for disk in self.disks}
        self.commands = [(program, mode, address, folder, ",".join(members)) for address, folder in members.items()]
        self.start()

    def start(self) -> None:
        self.hosts = [self.spawn(*command) for command in self.commands]
        wait_until(lambda: min(self.metric("applied_index")) >= max(self.metric("last_index")) > 0, 60, "three voters")
        wait_until(lambda: 1 in self.metric("leads"), 60, "a leader")
        self.hosts.sort(key=lambda host: -ask(host, "metric leads"))

    def restart(self) -> None:
        for host in self.hosts:
            host.kill()
            host.wait()
        self.start()

    def metric(self, name: str) -> list[int]:
        return [ask(host, f"metric {name}") for host in self.hosts]

    def counters(self) -> Counters:
        """Adds the log's index, and that of the newest snapshot which every node has."""
        if ask(self.hosts[0], "metric leads") != 1:
            sys.exit("the leader has changed, so the figures are void")
        indexes = [[int(path.name.split("-")[2]) for path in disk.glob("data/snapshot-*.meta")] for disk in self.disks]
        snapshot = min(max(each, default=0) for each in indexes)
        return super().counters() | {"entries": ask(self.hosts[0], "metric last_index"), "snapshot": snapshot}


class Postgres(System):
    """A primary that waits for one of two replicas. Clients on its host use the Unix socket."""

    dialect = schemas.POSTGRESQL
    data_files = "data/base/*/*"

    def __init__(self, stack: ExitStack, parent: Path, program: Path) -> None:
        super().__init__(stack, parent, 3)
        port, (first, *others) = free_port(), self.disks
        self.ports: list[str] = []
        self.servers = [self.serve(first, port, "initdb", "--auth=trust", "--no-locale")]
        copying = ("pg_basebackup", "-R", "-c", "fast", "-h", "127.0.0.1", "-p", port)
        self.servers += [self.serve(disk, free_port(), *copying) for disk in others]
        self.hosts = [self.spawn(program, "postgres", f"host={at} port={port} user=postgres") for at in (first, "127.0.0.1")]

    def serve(self, disk: Path, port: str, creator: str, *arguments: str) -> int:
        assert postgres.PROGRAMS
        tools = postgres.PROGRAMS.parent
        shutil.chown(disk, "postgres")
        run(tools / creator, "--no-sync", "-D", disk / "data", *arguments, user="postgres", cwd="/")
        options = ("-D", disk / "data", "-k", disk, "-h", "127.0.0.1", "-p", port, "-c", "synchronous_standby_names=ANY 1 (*)")
        server = self.spawn(
            tools / "postgres", *options, ending=signal.SIGQUIT, stderr=subprocess.DEVNULL, user="postgres", cwd="/"
        )
        wait_until(lambda: subprocess.call([tools / "pg_isready", "-q", "-h", disk, "-p", port]) == 0, 60, "PostgreSQL")
        self.ports.append(port)
        return server.pid

    def checkpoint(self) -> None:
        """A replica can write its pages only after it has replayed the primary's checkpoint."""
        assert postgres.PROGRAMS
        lagging = "value SELECT count(*) FROM pg_stat_replication WHERE replay_lsn < pg_current_wal_lsn()"
        for port in self.ports:
            run(postgres.PROGRAMS.parent / "psql", "-X", "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-c", "CHECKPOINT")
            wait_until(lambda: not ask(self.hosts[0], lagging), 60, "the replicas")

    def load(self, schema: schemas.Schema, records: int) -> None:
        super().load(schema, records)
        ask(self.hosts[0], "script VACUUM ANALYZE")

    def prepare(self) -> None:
        """Also begins a segment of the WAL, because a server that has run for longer recycles them instead of writing zeros."""
        ask(self.hosts[0], "script SELECT pg_switch_wal(); CREATE TABLE mark(); DROP TABLE mark")
        self.settle()
        super().prepare()

    def server_processes(self) -> Sequence[int]:
        return [int(child) for pid in self.servers for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
