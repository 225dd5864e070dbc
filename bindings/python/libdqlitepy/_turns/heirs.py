"""Records which callers' next commit has to fail, because the driver has dropped changes that the commit may be meant for.

A caller that ends with uncommitted changes may have worked for any thread or task. So each living thread and task is an *heir*
with a *debt*: its next commit fails. The commit may also come from a caller that starts later. Such a caller looks just like a
server's next request, so only two of their commits fail: the first with changes, and the first without any.
"""

from __future__ import annotations

from collections import Counter

from libdqlitepy._turns import callers
from libdqlitepy._turns.scopes import Call


class Heirs(dict[callers.Caller, bool]):
    """Says for each caller whether its next commit fails. A rollback or that failure settles the debt."""

    def __init__(self) -> None:
        self._unlisted: set[callers.Caller] = set()  # threads whose tasks owe; only each thread itself can list its tasks
        self._unclaimed: Counter[bool] = Counter()  # the debts of later callers, by whether the commit has changes
        self.invited: dict[callers.Caller, None] = {}
        """The flows to which `in_transaction` has shown a debt. They might never commit their next change, so it fails."""

    def note_drop(self) -> None:
        for caller, owes in self.copy().items():
            if not (owes and caller()):
                self.pop(caller, None)
        self._unlisted = set(threads := callers.living_threads())
        self.update(dict.fromkeys(threads, True))
        self._unclaimed.update((False, True))

    def list_tasks(self, call: Call) -> None:
        if call.thread_of_task in self._unlisted:
            self.update(dict.fromkeys(callers.living_tasks(), True))
            self._unlisted.discard(call.thread_of_task)

    def is_heir(self, call: Call) -> bool:
        return bool(self.get(call.flow) or self.get(call.task_or_thread) or call.thread_of_task in self._unlisted)

    def owes(self, call: Call, *, has_changes: bool) -> bool:
        return self.is_heir(call) or (self._unclaimed[has_changes] > 0 and call.flow not in self)

    def settle(self, call: Call, *, has_changes: bool | None = None) -> None:
        """Clears the caller's debt after its rollback or failed commit. `has_changes` describes the failed commit.

        A later caller that rolls back may be unrelated to the dropped changes, so the debts of other later callers stay.
        """
        if has_changes is not None and not self.is_heir(call):
            self._unclaimed -= Counter([has_changes])
        callers.forget_ended(self)
        self[call.flow] = self[call.task_or_thread] = False
        self.invited.pop(call.flow, None)
