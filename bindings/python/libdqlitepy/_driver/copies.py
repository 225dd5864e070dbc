"""The library's calls that copy a database to or from a file or a script."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from libdqlitepy._binding.waiting import with_progress
from libdqlitepy._library import Progress, check, lib, text
from libdqlitepy._sql.statement import sql_bytes

Report = Callable[[int, int], object]


class Copy:
    def __init__(self, function: Callable[..., int], *arguments: object) -> None:
        self._function, self._arguments = function, arguments
        self.only_reads = function is lib.dqlitepy_session_dump

    def run(self, session: int, progress: Report | None) -> None:
        """Blocks, and calls `progress` in the same thread."""

        def call(report: object) -> int:
            return self._function(session, *self._arguments, report, None)

        if progress:
            with_progress(call, progress, partial(lib.dqlitepy_session_interrupt, session))
        else:
            check(call(Progress()))


def dump(path: str | os.PathLike[str]) -> Copy:
    return Copy(lib.dqlitepy_session_dump, text(path, "the path"))


def restore(path: str | os.PathLike[str], replace: bool, safety_copy: str | os.PathLike[str] | None, empty_first: bool) -> Copy:
    copy = None if safety_copy is None else text(safety_copy, "the safety copy")
    return Copy(lib.dqlitepy_session_restore, text(path, "the path"), bool(replace) | bool(empty_first) << 1, copy)


def load_file(path: str | os.PathLike[str]) -> Copy:
    return Copy(lib.dqlitepy_session_load_file, text(path, "the path"))


def load_script(script: str) -> Copy:
    sql = sql_bytes(script)
    return Copy(lib.dqlitepy_session_load_script, sql, len(sql))
