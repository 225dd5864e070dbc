"""The storms' check of availability accepts only failures that break no promise."""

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
        ("pause", 2, 1005, 5, False),
        ("pause leader", 4, 101, 5, False),
        ("recycle", 1, 103, 0.5, False),
        ("stop leader", 1, 1011, 0.5, False),
        ("isolate leader", 1, 8, 5, False),
    ],
)
def test_a_failure_during_a_fault_of_the_first_host(fault, host, code, seconds, is_excused):
    failed = Operation(f"node{host}-rows-1", 1, "transaction", 10, 10 + seconds, NOT, code, "", called=10)
    assert bool(History([Event(fault, {1}, 10, 18)], deadline=5).excuse(failed)) == is_excused


@pytest.mark.parametrize(("error", "is_excused"), [("its statement 2 had another result", True), ("not leader", False)])
def test_a_lost_leader_alone_is_no_reason_with_replay(error, is_excused):
    failed = Operation("node2-replay-1", 1, "sale", 10, 11, NOT, 103, error, details={"replay": True}, called=10)
    assert bool(History([Event("kill leader", {1}, 10, 18)], deadline=5).excuse(failed)) == is_excused


def insert(code, seconds, error=""):
    return Operation("node2-rows-1", 1, "insert", 10, 10 + seconds, NOT, code, error, called=10)


@pytest.mark.parametrize(("began", "error", "is_excused"), [(10, "", True), (10.5, "", False), (10, "no leader found", False)])
def test_a_transfer_gives_later_writers_no_right_to_the_lock(began, error, is_excused):
    others = [Operation("node3-rows-1", number, "insert", began, 11 + number, DONE) for number in range(4)]
    assert bool(History([Event("transfer leader", {1}, 10, 18)], 5, others).excuse(insert(100, 5, error))) == is_excused


@pytest.mark.parametrize(("leader", "is_excused"), [(3, True), (1, False)])
def test_a_paused_writer_keeps_its_lock_unless_it_leads(leader, is_excused):
    holder = Operation("node1-rows-1", 1, "transaction", 9.9, 18.1, DONE)
    assert bool(History([Event("pause", {1}, 10, 18, leader=leader)], 5, [holder]).excuse(insert(1005, 5))) == is_excused


@pytest.mark.parametrize(("hosts", "is_excused"), [({1, 3}, True), ({1, 4, 5}, False)])
def test_only_voters_count_for_the_majority(hosts, is_excused):
    assert bool(History([Event("partition", hosts, 10, 18)], 5).excuse(insert(5, 5))) == is_excused


@pytest.mark.parametrize(("seconds", "codes"), [(0.1, {103}), (5, {5, 100, 101, 102, 103, 1005})])
def test_a_busy_machine_causes_few_codes(seconds, codes):
    history = History([], 5, is_busy=True)
    assert {code for code in range(1, 1030) if history.excuse(insert(code, seconds))} == codes
