"""Runs programs with a wall clock that the test can shift (wrong_clock.c)."""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

MINUTE, HOUR, DAY, YEAR = 60, 3600, 86400, 365 * 86400


class WrongClock:
    """The clock of the processes that are started inside `applied`."""

    def __init__(self, folder: Path) -> None:
        self.library, self.file = folder / "wrong_clock.so", folder / "clock-shift"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", source, "-o", self.library], check=True)
        self.file.write_bytes(bytes(8))

    def shift(self, seconds: int) -> None:
        """Sets how far the clock is ahead, also in running processes."""
        with self.file.open("r+b") as file:
            file.write(struct.pack("q", seconds))

    @contextmanager
    def applied(self, seconds: int = 0) -> Iterator[None]:
        """Processes that start in this block use the clock, which is `seconds` ahead at first."""
        self.shift(seconds)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(self.library))
            patch.setenv("WRONG_CLOCK_FILE", str(self.file))
            yield
