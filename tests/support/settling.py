"""Decides whether a cluster has settled, from what its members report. `Cluster.settle` collects the reports."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

VOTER, STANDBY, SPARE = 0, 1, 2


@dataclass(frozen=True)
class Targets:
    """The numbers of voters and stand-bys that the members were configured with."""

    voters: int
    standbys: int


def missing_role(roles: list[int], members: int, targets: Targets) -> str | None:
    """Describes the role that the leader has yet to assign. `roles` are those of the running members."""
    if members < min(3, targets.voters):
        # Such a cluster keeps its voters, and its spare becomes a stand-by.
        return "the second member is still a spare" if SPARE in roles and targets.standbys > 0 else None
    voters = min(targets.voters, len(roles))
    standbys = min(targets.standbys, len(roles) - voters)
    if (roles.count(VOTER), roles.count(STANDBY)) != (voters, standbys):
        return f"the roles are {roles}, not {voters} voters and {standbys} stand-bys"
    return None


class Progress:
    """Follows the copies of the log until they have applied what the leader had when its term was first seen.

    A fixed goal lets a cluster settle while writers go on.
    """

    def __init__(self) -> None:
        self.goals: dict[int, int] = {}

    def lag(self, leader: int, statuses: dict[int, dict[str, Any]]) -> str | None:
        """Describes a disagreement or a copy that is behind. `statuses` has the result of dqlitepy_client_status by id."""
        # go-dqlite does not report its position.
        known = {member: status for member, status in statuses.items() if status["term"] is not None}
        views = {member: (status["leader"], status["term"]) for member, status in known.items()}
        if len(set(views.values())) > 1 or any(named != leader for named, _ in views.values()):
            return f"member {leader} leads, but the members report these leaders and terms: {views}"
        if not known:
            return None
        foremost = known.get(leader) or max(known.values(), key=lambda status: status["last_index"])
        goal = self.goals.setdefault(foremost["term"], foremost["last_index"])
        behind = {member: status["applied_index"] for member, status in known.items() if status["applied_index"] < goal}
        return f"these members have not applied entry {goal}: {behind}" if behind else None
