"""Keeps the unread rows of a cursor whose connection is needed for another statement."""

from __future__ import annotations

import os
import pickle
import struct
from collections import deque
from contextlib import suppress

from libdqlitepy._binding.closer import Closer
from libdqlitepy._values import Values
from libdqlitepy.errors import OperationalError

ROWS_LOST = "reading the rows was interrupted; run the statement again"

_MEMORY_BYTES = 1 << 20
_LENGTH = struct.Struct("Q")


class Spool:
    """A queue of pages of rows: the first ones in memory, the others in a temporary file without a name."""

    def __init__(self) -> None:
        self._pages: deque[bytes] = deque()
        self._room = _MEMORY_BYTES
        self._file: int | None = None
        self._start = self._end = 0  # of the unread part of the file
        self._is_moving = False  # stays set if an exception may have lost a page

    def __bool__(self) -> bool:
        return bool(self._pages) or self._start < self._end or self._is_moving

    def append(self, rows: list[Values]) -> None:
        page = pickle.dumps(rows, pickle.HIGHEST_PROTOCOL)
        self._room -= len(page)
        if self._file is None and self._room < 0:
            self._open_file()
        if self._file is None:
            self._pages.append(page)
            return
        rest, end = memoryview(_LENGTH.pack(len(page)) + page), self._end
        while rest:
            written = os.pwrite(self._file, rest, end)
            rest, end = rest[written:], end + written
        self._end = end

    def _open_file(self) -> None:
        """Leaves the rows in memory if no folder is writable, or if imports fail, as in a chroot or at the exit."""
        self._room = _MEMORY_BYTES
        # Name the chosen folders. If they fail, tempfile's own search uses the system's, which may not be encrypted.
        chosen: list[str | None] = [folder for folder in map(os.environ.get, ("SQLITE_TMPDIR", "TMPDIR")) if folder]
        for folder in chosen or [None]:
            with suppress(OSError, ImportError):
                import tempfile  # noqa: PLC0415 (it is slow to import)

                with tempfile.TemporaryFile(buffering=0, dir=folder) as file:
                    # The collector would close a file object before the program's own finalizers have run.
                    descriptor = os.dup(file.fileno())
                    self._closer = Closer(os.close, descriptor)
                    self._file = descriptor
                    return

    def move_page(self, rows: deque[Values]) -> None:
        """Moves the oldest page to the end of `rows`."""
        if self._is_moving:
            raise OperationalError(ROWS_LOST)
        self._is_moving = True
        if self._pages or self._file is None:
            page = self._pages.popleft()
        else:
            (size,) = _LENGTH.unpack(os.pread(self._file, _LENGTH.size, self._start))
            page = os.pread(self._file, size, self._start + _LENGTH.size)
            self._start += _LENGTH.size + size
        rows.extend(pickle.loads(page))
        self._is_moving = False
