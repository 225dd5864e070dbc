"""Decides whether a failed call of a storm had a reason that the manual lists.

The reasons come from docs/reference/errors.md, docs/using/extension.md and "Planned changes of the leader" in
docs/operating/clusters.md. A call that is no part of an open transaction must not fail before its deadline, and not at all if its
host had a connected majority for long enough.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from support.checkers import Operation

SHUTDOWN, STOPPED, RETRY, TRANSACTION_LOST, INTERRUPTED, STALE = 6, 7, 102, 103, 104, 107
GIVEN_UP = (5, 100, RETRY)  # NOLEADER and TIMEOUT too
SQLITE_BUSY, SQLITE_INTERRUPT = 1005, 1009

# Seconds. A failover includes the time for which a vanished host keeps its write lock.
FAILOVER = 2.5
DRAIN = 1.0  # a planned change never ends a shorter transaction
ENOUGH = 2.0  # with a majority, for any call
TURN = 1.0  # for which a writer of the storm may hold the lock

READS = ("read", "total", "local total", "torn", "report")
PLANNED = ("transfer", "stop")
# These break the link between two followers.
BESIDE_LEADER = ("break", "lone")
HARMLESS = ("transfer", "interrupt", "distant", *BESIDE_LEADER)
# The leader may keep its majority, and still be out of some hosts' reach.
ONE_WAY = ("cut", "reject")
# The extension's words for a transaction that has lost its lock.
LOST_IN_EXTENSION = ("the write lock was lost", "the transaction is gone")
# The words for those causes of docs/using/replay.md that a storm has.
LOST_DESPITE_REPLAY = ("had another result", "interrupted", "has ended the session", "two leaders", "again and again")


def host_of(operation: Operation) -> int:
    return int(re.findall(r"\d+", operation.writer)[0])


@dataclass
class Event:
    """A fault or a planned operation, with the numbers of the hosts that it hits."""

    name: str
    hosts: set[int]
    began: float
    ended: float = inf

    @property
    def kind(self) -> str:
        return self.name.split()[0]

    @property
    def healed(self) -> float:
        """TCP doubles its pauses, so a connection may stay silent for as long again as its link was down."""
        backoff = 0 if self.kind in ("kill", "stop", "pause", "reset") else min(self.ended - self.began, 10)
        return self.ended + backoff + FAILOVER


@dataclass
class History:
    events: list[Event]
    deadline: float
    commits: list[Operation] = field(default_factory=list)
    older: set[int] = field(default_factory=set)
    """The hosts that run an earlier release."""
    is_busy: bool = False
    """The machine may stall any process, so only a session that gives up before its deadline proves anything."""
    failures: list[Operation] = field(default_factory=list)

    def excuse(self, failed: Operation) -> str | None:
        """Returns the reason for the failure, or None if the call should have succeeded."""
        host, error = host_of(failed), failed.error or ""
        during = [event for event in self.events if event.began <= failed.ended and failed.began <= event.ended]
        own = {event.kind for event in during if host in event.hosts and failed.writer.startswith("node")}
        if failed.code == STALE:
            return "a read that allows only the own copy"
        if host in self.older:
            return "a client of an earlier release"
        if "stop" in own or (failed.code in (SHUTDOWN, STOPPED) and self.was_stopped(host, failed)):
            return "its own node stopped"
        if "interrupt" in own and (failed.code in (INTERRUPTED, SQLITE_INTERRUPT) or "interrupt" in error):
            return "interrupted"
        # SQLite's busy handler is called up to a second early, and a change of the leader cuts another such wait short.
        if failed.ended - failed.called >= self.deadline - (2 if failed.code == SQLITE_BUSY else 0.5):
            return self.excuse_deadline(failed, host)
        if failed.code == RETRY and "two leaders" in error:
            return "two leaders failed" if self.has_met_fault(failed) or self.is_busy else None
        if failed.code == TRANSACTION_LOST or any(words in error for words in LOST_IN_EXTENSION):
            return self.excuse_loss(failed, during)
        return "a busy machine" if self.is_busy and failed.code not in GIVEN_UP else None

    def was_stopped(self, host: int, failed: Operation) -> bool:
        """A handle from before a stop reports it with its next call."""
        return any(event.kind == "stop" and host in event.hosts and event.began <= failed.ended for event in self.events)

    def has_met_fault(self, failed: Operation) -> bool:
        faults = [event for event in self.events if event.kind not in HARMLESS + PLANNED]
        return any(event.began <= failed.ended and failed.began <= event.healed for event in faults)

    def excuse_loss(self, failed: Operation, during: list[Event]) -> str | None:
        if failed.details.get("replay") and not any(words in (failed.error or "") for words in LOST_DESPITE_REPLAY):
            return "a busy machine" if self.is_busy else None
        if self.has_met_fault(failed):
            return "a transaction met a fault"
        changes = [event for event in during if event.kind in PLANNED]
        if changes and self.older:
            return "a planned change beside an earlier release"
        # A call that the drain holds up does not make its transaction a long one.
        if changes and failed.called - failed.began > DRAIN:
            return "a transaction outlasted a planned change"
        return "a busy machine" if self.is_busy else None

    def excuse_deadline(self, failed: Operation, host: int) -> str | None:
        calm, since = 0.0, failed.called
        for began, ended in sorted([*self.outages(host, failed), (failed.ended, inf)]):
            calm, since = max(calm, min(began, failed.ended) - since), max(since, ended)
        if calm < ENOUGH:
            return "no majority or no lock in time"
        return "a busy machine" if self.is_busy else None

    def outages(self, host: int, failed: Operation) -> Iterator[tuple[float, float]]:
        """Yields the times in which that call could not succeed."""
        faults = [event for event in self.events if event.kind not in HARMLESS and event.healed >= failed.called]
        # A writer that has queued on several leaders gets this message too, if its deadline falls between two of them.
        is_between = any(event.kind == "transfer" and event.began <= failed.ended <= event.ended for event in self.events)
        if failed.op not in READS and (is_between or "no leader found" not in (failed.error or "")):
            # The writers before it in the queue. A lock that is held without a commit is no reason.
            # Each new leader begins a new queue.
            changes = [event.ended for event in self.events if event.kind in PLANNED and event.began <= failed.ended]
            queued = max([failed.called, *changes]) + 0.1
            before = (one for one in self.commits if one.began < queued and failed.called + 0.1 < one.ended)
            yield from ((one.ended - TURN, one.ended) for one in before)
            # 0.5 waits 5 s for a lost lock, and keeps the locks of its other databases meanwhile.
            older = (one for one in self.failures if host_of(one) in self.older and LOST_IN_EXTENSION[0] in (one.error or ""))
            yield from ((one.called, one.ended) for one in older)
        for event in faults:
            # The kernel answers for a paused process, so it keeps its locks.
            holds_locks = "pause" in event.name and failed.op not in READS
            if host in event.hosts or len(event.hosts) > 1 or event.kind in ONE_WAY or holds_locks:
                yield event.began, event.healed
            elif event.kind not in PLANNED:
                yield event.began, event.began + FAILOVER
            for earlier in faults:
                if earlier.began < event.began < earlier.healed and earlier.hosts != event.hosts:
                    yield event.began, earlier.healed
