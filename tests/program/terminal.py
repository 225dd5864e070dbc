"""Runs the program in a pseudo terminal."""

from __future__ import annotations

import os
import pty
import re
import select
import struct
import termios
import time
from fcntl import ioctl
from pathlib import Path

from support import BUSY, PROGRAM, wait_until


class Terminal:
    """The program in a pseudo terminal of 24 lines and 100 columns."""

    def __init__(self, home: Path, *arguments: object, environment: dict[str, str] | None = None) -> None:
        self.child, self.descriptor = pty.fork()
        if self.child == 0:
            os.environ.update({"TERM": "xterm", "HOME": str(home), "DQLITEPY_PAGER": "", **(environment or {})})
            os.environ.pop("XDG_STATE_HOME", None)
            os.execv(PROGRAM, [str(PROGRAM), *map(str, arguments)])
        ioctl(self.descriptor, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 100, 0, 0))
        self.seen = ""

    def type(self, text: str) -> None:
        """Types the text as it is."""
        os.write(self.descriptor, text.encode())

    def line(self, text: str) -> None:
        """Types a line and the enter key."""
        self.type(text + "\r")

    def interrupt(self) -> None:
        """Types Ctrl-C as soon as the line editor has returned the terminal, which then turns the key into a signal."""
        wait_until(lambda: termios.tcgetattr(self.descriptor)[3] & termios.ISIG)
        self.type("\x03")

    def expect(self, pattern: str, timeout: float = 20) -> str:
        """Waits for a pattern in the output, and returns all up to its end."""
        deadline = time.monotonic() + timeout * BUSY
        while not (found := re.search(pattern, self.seen, re.S)):
            left = deadline - time.monotonic()
            assert left > 0, f"no {pattern!r} in {self.seen!r}"
            if select.select([self.descriptor], [], [], left)[0]:
                try:
                    self.seen += os.read(self.descriptor, 65536).decode(errors="replace")
                except OSError:  # the program has ended
                    assert re.search(pattern, self.seen, re.S), f"no {pattern!r} in {self.seen!r}"
        before, self.seen = self.seen[: found.end()], self.seen[found.end() :]
        return before

    def wait(self) -> int:
        """The exit code, when the program ends."""
        deadline = time.monotonic() + 20 * BUSY
        while True:
            ended, status = os.waitpid(self.child, os.WNOHANG)
            if ended:
                os.close(self.descriptor)
                return os.waitstatus_to_exitcode(status)
            assert time.monotonic() < deadline, f"the program does not end: {self.seen!r}"
            if select.select([self.descriptor], [], [], 0.05)[0]:
                try:
                    self.seen += os.read(self.descriptor, 65536).decode(errors="replace")
                except OSError:
                    time.sleep(0.01)
