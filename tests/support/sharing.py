"""Processes that run Python code on command and can fork, for tests of shared nodes."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import select
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

from .waiting import wait_until

PROGRAM = """
import json, os, signal, socket, sys, threading, warnings
import libdqlitepy as db

signal.signal(signal.SIGCHLD, signal.SIG_IGN)
warnings.simplefilter("ignore")
channel = socket.socket(fileno=int(sys.argv[1]))
while True:
    code, descriptors, _, _ = socket.recv_fds(channel, 1 << 16, 1)
    if descriptors:
        if os.fork():
            os.close(descriptors[0])
            continue
        channel = socket.socket(fileno=descriptors[0])
    if not code:
        os._exit(0)
    try:
        try:
            code = compile(code, "command", "eval")
        except SyntaxError:
            code = compile(code, "command", "exec")
        answer = eval(code), None
    except Exception as error:
        answer = None, f"{type(error).__name__} {getattr(error, 'code', '')}: {error}"
    channel.send(json.dumps(answer, default=repr).encode())
"""


class Raised(Exception):
    """An exception in the other process, as "TYPE CODE: MESSAGE"."""


class Interpreter:
    """A process in which `db` is libdqlitepy. Calling it evaluates an expression or runs statements there."""

    def __init__(self, parent: Interpreter | None = None) -> None:
        self.family: list[Interpreter] = parent.family if parent else []
        self.channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.channel.settimeout(120)
        self.process = None
        with theirs:
            if parent:
                socket.send_fds(parent.channel, [b"os.getpid()"], [theirs.fileno()])
            else:
                self.process = subprocess.Popen([sys.executable, "-c", PROGRAM, str(theirs.fileno())], pass_fds=[theirs.fileno()])
                self.send("os.getpid()")
        self.pid: int = self.receive()
        self.family.append(self)

    def fork(self) -> Interpreter:
        return Interpreter(self)

    def send(self, code: str) -> None:
        self.channel.send(code.encode())

    def receive(self) -> Any:
        value, error = json.loads(self.channel.recv(1 << 18))
        if error:
            raise Raised(error)
        return value

    def __call__(self, code: str) -> Any:
        self.send(code)
        return self.receive()

    def pause(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)
        threads = Path(f"/proc/{self.pid}/task")

        def has_stopped() -> bool:
            with contextlib.suppress(OSError):  # a thread was ending
                return all(") T " in (thread / "stat").read_text() for thread in threads.iterdir())
            return False

        wait_until(has_stopped)

    def has_ended(self) -> bool:
        if self.process:
            return self.process.poll() is not None
        poller = select.poll()
        poller.register(self.channel, select.POLLHUP)
        return bool(poller.poll(0))

    def kill(self) -> None:
        """Afterwards none of its threads runs, but the kernel may still be closing its other descriptors."""
        self.family.remove(self)
        with self.channel, contextlib.suppress(ProcessLookupError, ConnectionResetError):
            if not self.has_ended():  # otherwise another process may have its pid
                os.kill(self.pid, signal.SIGKILL)
            while self.channel.recv(1 << 18):
                pass
        if self.process:
            self.process.wait()

    def close(self) -> None:
        """Kills this process and all its relatives."""
        for relative in self.family[::-1]:
            relative.kill()


def runner(directory: Path) -> int | None:
    """Returns the process that runs the node in a data directory."""
    found = (Path(directory) / "dqlite-lock").stat()
    place = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
    lock = re.search(rf"FLOCK +ADVISORY +WRITE (\d+) {place} ", Path("/proc/locks").read_text())
    return int(lock[1]) if lock else None


def is_leaving(directory: Path) -> bool:
    """Returns whether the node's process has announced its end (docs/internals/data-directory.md)."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        question = struct.pack("hhqqq", fcntl.F_WRLCK, os.SEEK_SET, 2**60 + 253 * 2**52, 2**52, 0)
        return bool(struct.unpack("hhqqq", fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, question))[0] != fcntl.F_UNLCK)
    finally:
        os.close(descriptor)
