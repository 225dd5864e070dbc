"""Decides whether a failed call of a storm has broken one of these promises:

* With a connected majority, calls succeed, in a cluster of any size and on a member of any role.
* Planned operations cause no error. They must end too, so they wait for a transaction only for a limited time.
* With replay, a transaction does not notice a lost leader, unless another writer has come between.
* The write lock works as in SQLite: a writer waits for its holder, and for the writers that came earlier.

A sentence in the manual is no reason for a failure. If a storm reports one, correct the product.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from support.checkers import DONE, LOST_DIRECTORY, Operation

NOLEADER, SHUTDOWN, STOPPED = 5, 6, 7
TIMEOUT, UNKNOWN, RETRY, TRANSACTION_LOST, INTERRUPTED, STALE = 100, 101, 102, 103, 104, 107
SQLITE_BUSY, SQLITE_INTERRUPT, SQLITE_IOERR = 1005, 1009, 1010
# The codes of a call that has run out of time. The extension reports most of them as SQLITE_IOERR.
LATE = (NOLEADER, TIMEOUT, UNKNOWN, RETRY, TRANSACTION_LOST, SQLITE_BUSY)
# No fault and no load is a reason for another code.
POSSIBLE = (*LATE, SHUTDOWN, STOPPED, INTERRUPTED, STALE, SQLITE_INTERRUPT)

# Seconds. A failover includes the time for which a vanished host keeps its write lock.
FAILOVER = 2.5
DRAIN = 1.0  # a planned change never ends a shorter transaction
ENOUGH = 2.0  # with a majority, for any call
TURN = 1.0  # for which a writer of the storm may hold the lock

READS = ("read", "total", "local total", "torn", "report")
PLANNED = ("transfer", "stop", "recycle")
# These break the link between two followers.
BESIDE_LEADER = ("break", "lone")
HARMLESS = ("transfer", "recycle", "interrupt", "distant", *BESIDE_LEADER)
# The leader may keep its majority, and still be out of some hosts' reach.
ONE_WAY = ("cut", "reject")
# The extension's words for a transaction that has lost its lock.
LOST_IN_EXTENSION = ("the write lock was lost", "the transaction is gone")
# A replay would be wrong, was cancelled, or might crash one leader after the other.
LOST_DESPITE_REPLAY = (
    "had another result",
    "another writer has committed",
    "interrupted",
    "has ended the session",
    "two leaders",
    "again and again",
)


def host_of(operation: Operation) -> int:
    return int(re.findall(r"\d+", operation.writer)[0])


def code_of(failed: Operation) -> int:
    """Returns the code without SQLite's extension of it, and TIMEOUT if the SQLite extension has not reached the cluster."""
    code = failed.code if failed.code < 1000 else 1000 + (failed.code - 1000) % 256
    return TIMEOUT if code == SQLITE_IOERR and "sqlite_" in failed.writer else code


@dataclass
class Event:
    """A fault or a planned operation, with the numbers of the hosts that it hits, and the roles at its beginning."""

    name: str
    hosts: set[int]
    began: float
    ended: float = inf
    voters: set[int] = field(default_factory=lambda: {1, 2, 3})
    leader: int | None = None

    @property
    def kind(self) -> str:
        return self.name.split()[0]

    @property
    def healed(self) -> float:
        """TCP doubles its pauses, so a connection may stay silent for as long again as its link was down."""
        backoff = 0 if self.kind in ("kill", "empty", "pause", "reset", *PLANNED) else min(self.ended - self.began, 10)
        return self.ended + backoff + FAILOVER

    @property
    def leaves_majority(self) -> bool:
        return 2 * len(self.voters - self.hosts) > len(self.voters)


@dataclass
class History:
    events: list[Event]
    deadline: float
    writes: list[Operation] = field(default_factory=list)
    """The operations that compete for the same write locks, with any outcome."""
    is_busy: bool = False
    """The machine may stall any process."""

    def excuse(self, failed: Operation) -> str | None:
        """Returns the reason for the failure, or None if the call should have succeeded."""
        if LOST_DIRECTORY in (failed.error or "") and self.has_emptied_host(failed):
            return "its node's directory was deleted"
        if code_of(failed) not in POSSIBLE:
            return None
        return self.excuse_by_events(failed) or ("a busy machine" if self.is_busy and self.load_can_cause(failed) else None)

    def has_emptied_host(self, failed: Operation) -> bool:
        return any(
            it.kind == "empty" and host_of(failed) in it.hosts and it.began <= failed.ended <= it.ended for it in self.events
        )

    def load_can_cause(self, failed: Operation) -> bool:
        """A stalled process misses a deadline, sees an interrupt late, or is replaced as the leader."""
        if is_interrupted(failed) and self.has_followed("interrupt", failed):
            return True
        return self.is_late(failed) or has_lost_leader(failed)

    def excuse_by_events(self, failed: Operation) -> str | None:
        host = host_of(failed)
        during = [event for event in self.events if event.began <= failed.ended and failed.began <= event.ended]
        own = {event.kind for event in during if host in event.hosts and failed.writer.startswith("node")}
        if failed.code == STALE:
            return "a read that allows only the own copy" if failed.op in READS else None
        # A handle from before a stop reports it with its next call.
        if "stop" in own or (failed.code in (SHUTDOWN, STOPPED) and self.has_followed("stop", failed)):
            return "its own node stopped"
        if "interrupt" in own and is_interrupted(failed):
            return "interrupted"
        if self.is_late(failed):
            return "no majority or no lock in time" if self.longest_chance(failed) < ENOUGH else None
        return self.excuse_loss(failed, during) if has_lost_leader(failed) else None

    def is_late(self, failed: Operation) -> bool:
        # SQLite's busy handler is called up to a second early, and a change of the leader cuts another such wait short.
        early = 2 if failed.code == SQLITE_BUSY else 0.5
        return code_of(failed) in LATE and failed.ended - failed.called >= self.deadline - early

    def has_followed(self, kind: str, failed: Operation) -> bool:
        earlier = (event for event in self.events if event.kind == kind and event.began <= failed.ended)
        return failed.writer.startswith("node") and any(host_of(failed) in event.hosts for event in earlier)

    def excuse_loss(self, failed: Operation, during: list[Event]) -> str | None:
        faults = [event for event in self.events if event.kind not in HARMLESS + PLANNED]
        if any(event.began <= failed.ended and failed.began <= event.healed for event in faults):
            return "a transaction met a fault"
        changes = [event for event in during if event.kind in PLANNED and failed.code != RETRY]
        # A call that the drain holds up does not make its transaction a long one.
        if changes and failed.called - failed.began > DRAIN:
            return "a transaction outlasted a planned change"
        return None

    def longest_chance(self, failed: Operation) -> float:
        """Returns the longest time during that call in which it could have succeeded."""
        calm, since = 0.0, failed.called
        for began, ended in sorted([*self.outages(failed), *self.waits_for_lock(failed), (failed.ended, inf)]):
            calm, since = max(calm, min(began, failed.ended) - since), max(since, ended)
        return calm

    def outages(self, failed: Operation) -> Iterator[tuple[float, float]]:
        """Yields the times in which that call's host had no connected majority with a leader."""
        faults = [event for event in self.events if event.kind not in HARMLESS and event.healed >= failed.called]
        for event in faults:
            if host_of(failed) in event.hosts or not event.leaves_majority or event.kind in ONE_WAY:
                yield event.began, event.healed
            elif event.kind not in PLANNED:
                yield event.began, event.began + FAILOVER
            for earlier in faults:
                if earlier.began < event.began < earlier.healed and earlier.hosts != event.hosts:
                    yield event.began, earlier.healed

    def waits_for_lock(self, failed: Operation) -> Iterator[tuple[float, float]]:
        """Yields the times in which another writer had a right to the lock."""
        if failed.op in READS or "no leader found" in (failed.error or ""):
            return
        pauses = [event for event in self.events if "pause" in event.name and event.leader not in event.hosts]
        for other in (one for one in self.writes if one.began < failed.ended and failed.called < one.ended):
            # A writer before it in the queue. A lock that is held without a commit is no reason.
            if other.outcome == DONE and other.began < failed.called + 0.1 < other.ended:
                yield other.ended - TURN, other.ended
            # The kernel answers for a paused process, so it keeps its locks, unless they end with its leadership.
            for pause in pauses:
                if host_of(other) in pause.hosts and other.began < (pause.began + pause.ended) / 2 < other.ended:
                    yield pause.began, pause.ended


def is_interrupted(failed: Operation) -> bool:
    return failed.code in (INTERRUPTED, SQLITE_INTERRUPT) or "interrupt" in (failed.error or "")


def has_lost_leader(failed: Operation) -> bool:
    """Whether this is a failure that the library cannot hide after a change of the leader."""
    error = failed.error or ""
    if failed.code == RETRY:
        return "two leaders" in error
    if failed.details.get("replay") and not any(words in error for words in LOST_DESPITE_REPLAY):
        return False
    return failed.code == TRANSACTION_LOST or any(words in error for words in LOST_IN_EXTENSION)
