"""Runs Debian's PostgreSQL alone or on three hosts with synchronous replication, and connects to it through libpq."""

import ctypes
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
SETTINGS = "listen_addresses = '*'\nunix_socket_directories = ''\nsynchronous_standby_names = 'ANY 1 (*)'\n"
TLS = "ssl = on\nssl_cert_file = 'server.pem'\nssl_key_file = 'server.pem'\n"


@contextmanager
def replicated(net: Any, numbers: list[int], parent: Path | None = None, certificate: Path | None = None) -> Iterator[None]:
    """The first of these hosts is the primary. The file `certificate` also has its key."""

    def run(number: int, program: str, *arguments: object) -> None:
        assert PROGRAMS
        words = [*net.enter(number), "runuser", "-u", "postgres", "--", PROGRAMS.with_name(program), *arguments]
        subprocess.run([*map(str, words)], check=True, cwd="/", stdout=subprocess.DEVNULL, timeout=300)

    with tempfile.TemporaryDirectory(dir=parent) as work, ExitStack() as stack:
        shutil.chown(work, "postgres")
        primary = numbers[0]
        for number in numbers:
            data = Path(work, str(number))
            if number == primary:
                run(primary, "initdb", "--no-sync", "--auth=trust", data)
                (data / "postgresql.auto.conf").write_text(SETTINGS + (TLS if certificate else ""))
                if certificate:
                    shutil.chown(shutil.copy(certificate, data / "server.pem"), "postgres")
                (data / "pg_hba.conf").write_text("host all,replication all samenet trust\n")
            else:
                run(primary, "pg_basebackup", "--no-sync", "-R", "-c", "fast", "-h", net.host(primary), "-D", data)
            run(number, "pg_ctl", "start", "-D", data, "-l", f"{data}.log")
            stack.callback(run, number, "pg_ctl", "stop", "-m", "immediate", "-D", data)
        yield


@contextmanager
def local(parent: str) -> Iterator[Path]:
    """Runs one server, and yields the folder with its data and its Unix socket."""
    user = "postgres" if os.getuid() == 0 else None  # it refuses root

    def run(program: str, *arguments: str) -> None:
        assert PROGRAMS
        words = [str(PROGRAMS.with_name(program)), "-D", data, *arguments]
        subprocess.run(words, check=True, cwd="/", user=user, stdout=subprocess.DEVNULL, timeout=300)

    with tempfile.TemporaryDirectory(dir=parent) as data:
        if user:
            shutil.chown(data, user)
        run("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-locale")
        run("pg_ctl", "start", "-l", f"{data}/log", "-o", f"-h '' -k {data} -c autovacuum=off")
        try:
            yield Path(data)
        finally:
            run("pg_ctl", "stop", "-m", "immediate")


def processor_seconds(data: Path) -> float:
    """The processor time of a local server's running processes."""
    first = (data / "postmaster.pid").read_text().split()[0]
    children = Path(f"/proc/{first}/task/{first}/children").read_text().split()
    return sum(int(Path(f"/proc/{child}/schedstat").read_text().split()[0]) for child in children) / 1e9


@cache
def libpq() -> ctypes.CDLL:
    library = ctypes.CDLL("libpq.so.5")
    library.PQconnectdb.restype = library.PQexec.restype = ctypes.c_void_p
    library.PQerrorMessage.restype = ctypes.c_char_p
    return library


class Connection:
    """Has as much of sqlite3's interface as network.py uses. It receives the rows and drops them."""

    def __init__(self, host: str) -> None:
        self.handle = ctypes.c_void_p(
            libpq().PQconnectdb(f"host={host} user=postgres sslmode=disable gssencmode=disable".encode())
        )

    def execute(self, sql: str) -> tuple[()]:
        libpq().PQclear(ctypes.c_void_p(libpq().PQexec(self.handle, sql.encode())))
        if error := libpq().PQerrorMessage(self.handle):
            raise RuntimeError(error.decode())
        return ()

    def close(self) -> None:
        libpq().PQfinish(self.handle)
