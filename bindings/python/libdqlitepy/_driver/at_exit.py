"""Serves the finalizers that run after Python has emptied the modules at exit.

That is when a program's globals end if another module refers to them, as `sys.excepthook` or a log handler does. Global names
and built-ins are None then, and Python prints no exception. So these methods use only attributes of objects and classes.
"""

from __future__ import annotations

import os
import sys
from ctypes import c_int
from functools import partial
from typing import TYPE_CHECKING

from libdqlitepy import errors
from libdqlitepy._library import lib

if TYPE_CHECKING:
    from libdqlitepy._driver.blocking import BlockingConnection


class AtExit:
    has_begun = staticmethod(sys.is_finalizing)
    Failure = Exception

    _int, _new_int = int, c_int
    _in_transaction = staticmethod(lib.dqlitepy_session_in_transaction)
    _commit = staticmethod(lib.dqlitepy_session_commit)
    _print = staticmethod(partial(os.write, 2))
    _Error, _OperationalError = errors.Error, errors.OperationalError

    def commit(self, connection: BlockingConnection) -> bool:
        """Commits the main thread's plain transaction. Returns False if the rules for shared connections have to decide."""
        turns, session, lock = connection._turns, connection._session, connection._lock
        if not session or lock._is_owned() or not lock.acquire(False):
            return False
        try:
            is_shared = turns.owner or turns.untold or turns.empty.members or turns.heirs
            if is_shared or connection._readers or ((reads := connection._first_reads) and reads.has_unchecked_change):
                return False
            if not self._in_transaction(session, inside := self._new_int()) and not inside.value:
                return True
            writer = turns.writer and turns.writer()
            is_main = writer and writer.thread_lives is writer.ref and not writer.task and not writer.context
            if not (is_main or turns.allows_handover):
                return False
            if code := self._commit(session):
                self._print(b"libdqlitepy: commit() failed at exit with code %d, so its changes may be lost\n" % code)
                raise self._OperationalError(f"commit() failed at exit with code {code}")
            if warning := connection._watch and connection._watch._at_collection:
                warning.__del__ = self._int  # as `disarm`
            return True
        finally:
            lock.release()

    def is_cause_of(self, error: Exception) -> bool:
        return self.has_begun() and self._Error not in error.__class__.__mro__

    def report(self, error: Exception) -> None:
        if self.is_cause_of(error):
            self._print(
                b"libdqlitepy: a finalizer's call failed while Python was exiting, so its changes are not committed. "
                b"Make the call in an atexit function\n"
            )
