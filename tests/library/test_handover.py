"""A leader that stops gives its lead away first."""

import itertools
from contextlib import closing

import libdqlitepy
from support import free_address, wait_until
from support.harness import SLOW_TIMERS, voters

GIVE_LEAD = 0.5  # seconds that a stop spends on it at most; half of them on asking the other voters


def hands_over(work):
    """With the third paused, the other one can be elected as long as the leader is there to vote for it, and not afterwards."""
    with voters(work, 3, **SLOW_TIMERS) as three:
        # The founder has never followed a leader, so it keeps the promise of its start and does not vote for 1.8 s.
        first = three[2]
        three.make_leader(first)
        heir, paused = (node for node in three.nodes if node is not first)
        paused.worker.pause()
        # The heir has what the paused one lacks.
        first.open_db().exec("CREATE TABLE t(a)")
        term = three.status(heir)["term"]
        stop = first.worker.call("stop")
        stop.ok()

        def outcome():
            status = three.status(heir)
            if (status["leader"], status["term"]) == (heir.id, term + 1):
                return "given"
            return "stops without giving its lead away" in first.log() and "given up"

        if wait_until(outcome, 5, first.log) == "given up":
            assert stop.seconds >= GIVE_LEAD / 2, f"it gave up before its time was over: {first.log()}"
            return False
        paused.worker.resume()
        assert three.settle(without=[first]) is heir
        heir.open_db().exec("INSERT INTO t VALUES (1)")
        return True


def test_stop_gives_the_lead_away(tmp_path):
    """Only a stop that has used up its time, and says so, is tried again."""
    folders = (tmp_path / str(number) for number in itertools.count())
    wait_until(lambda: hands_over(next(folders)), 10, "a handover")


def test_a_handover_waits_for_an_heir_that_has_just_started(tmp_path):
    """With the leader's short timers, one transfer ends before the promise that the heir keeps after its start."""
    addresses = [free_address(), free_address()]
    with (
        libdqlitepy.Node(addresses[0], tmp_path / "first", network_latency_ms=35) as first,
        libdqlitepy.Node(addresses[1], tmp_path / "heir", cluster=addresses) as heir,
        closing(libdqlitepy.Client(addresses)) as client,
    ):
        wait_until(lambda: sum(it.role == libdqlitepy.VOTER for it in client.cluster()) == 2, 20)
        heir.stop()
        heir.start()
        first.handover()
        assert [it.address for it in client.cluster() if it.role == libdqlitepy.VOTER] == [heir.address]


def test_the_only_voter_does_not_demote_its_heir_during_a_handover(tmp_path):
    """The heir has just started, so it is a surplus voter until a repeated transfer succeeds."""
    addresses = [free_address(), free_address()]
    with (
        libdqlitepy.Node(addresses[0], tmp_path / "first", voters=1, network_latency_ms=35) as first,
        libdqlitepy.Node(addresses[1], tmp_path / "heir", voters=1, cluster=addresses) as heir,
        closing(libdqlitepy.Client(addresses)) as client,
    ):
        wait_until(lambda: sum(it.role != libdqlitepy.SPARE for it in client.cluster()) == 2, 20)
        heir.stop()
        heir.start()
        first.handover()
        assert [it.address for it in client.cluster() if it.role == libdqlitepy.VOTER] == [heir.address]
