"""The storms' check of availability accepts the failures that the manual lists, and no others."""

import pytest
from support.checkers import DONE, NOT, Operation

from .availability import Event, History


@pytest.mark.parametrize(
    ("fault", "host", "code", "seconds", "is_excused"),
    [
        ("isolate leader", 0, 102, 0.8, False),
        ("isolate leader", 0, 103, 0.8, True),
        ("isolate leader", 0, 100, 5, False),
        ("isolate leader", 1, 100, 5, True),
        ("isolate leader", 1, 5, 1, False),
        ("transfer leader", 2, 103, 0.5, False),
        ("stop leader", 2, 103, 0.5, False),
        ("stop leader", 1, 6, 0.5, True),
        ("break link", 1, 5, 5, False),
        ("interrupt", 1, 104, 0.1, True),
        ("interrupt", 1, 1005, 5, False),
        ("pause", 2, 1005, 5, True),
    ],
)
def test_a_failure_during_a_fault_of_the_first_host(fault, host, code, seconds, is_excused):
    failed = Operation(f"node{host}-rows-1", 1, "transaction", 10, 10 + seconds, NOT, code, "", called=10)
    assert bool(History([Event(fault, {1}, 10, 18)], deadline=5).excuse(failed)) == is_excused


@pytest.mark.parametrize(("error", "is_excused"), [("its statement 2 had another result", True), ("not leader", False)])
def test_a_lost_leader_alone_is_no_reason_with_replay(error, is_excused):
    failed = Operation("node2-replay-1", 1, "sale", 10, 11, NOT, 103, error, details={"replay": True}, called=10)
    assert bool(History([Event("kill leader", {1}, 10, 18)], deadline=5).excuse(failed)) == is_excused


@pytest.mark.parametrize("commits", [0, 4])
def test_a_deadline_between_two_transfers_needs_a_queue_of_writers(commits):
    failed = Operation("node2-rows-1", 1, "insert", 10, 15, NOT, 5, "no leader found", called=10)
    others = [Operation("node3-rows-1", number, "insert", 10, 11 + number, DONE) for number in range(commits)]
    assert bool(History([Event("transfer leader", {1}, 10, 18)], 5, others).excuse(failed)) == bool(commits)
