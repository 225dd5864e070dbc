"""When another one leads after the leader: at once where its connections end, by the timers where it only falls silent."""

import contextlib
import time

import pytest

import support
from support import wire
from .test_lease import changes, leader_and_other, three  # noqa: F401  (the fixture)
from support.wire import Wire, word


@pytest.mark.parametrize("three", [600], indirect=True)
def test_a_killed_leader_is_not_waited_for(three):
    """A follower's timer is 9 s at least."""
    leader, other = leader_and_other(three)
    leader.kill()
    # What met it while it died may be of unknown outcome.
    with support.Within(4):
        support.wait_until(lambda: changes(other, "UPDATE t SET a = 'after'") == 1, 4, "a write")


def agreed(three):
    """The leader, if the others name it as well."""
    leader, _ = leader_and_other(three)
    for node in three.nodes:
        with Wire(node.address) as connection:
            if leader.address.encode() not in connection.call(wire.LEADER, word(0), wire.NODE):
                return None
    return leader


@contextlib.contextmanager
def heirs_of(three):  # noqa: F811
    """Connections to two followers, and their addresses; the leader is paused."""
    leader = support.wait_until(lambda: agreed(three), what="all name the same leader")
    others = [node for node in three.nodes if node is not leader]
    connections = [Wire(node.address) for node in others]
    leader.worker.pause()
    yield connections, [node.address.encode() for node in others]
    leader.worker.resume()
    for connection in connections:
        connection.close()


def one_leads(heirs):
    connections, addresses = heirs
    answers = [connection.call(wire.LEADER, word(0), wire.NODE) for connection in connections]
    return any(address in answer for address in addresses for answer in answers)


@pytest.mark.parametrize("three", [10], indirect=True)
def test_short_timers(three):  # noqa: F811
    """150 to 300 ms. Without the option nobody would look before 2.5 s, however often it is tried on a busy machine."""
    taken = []
    while not taken or taken[-1] > 2.2:
        assert len(taken) < 8, taken
        with heirs_of(three) as heirs:
            began = time.monotonic()
            support.wait_until(lambda: one_leads(heirs), 10, "another leader")
            taken.append(time.monotonic() - began)


@pytest.mark.parametrize("three", [1000], indirect=True)
def test_long_timers(three):  # noqa: F811
    """4.3 s at least, of which 0.75 s may be over since the last beat. Without the option another one leads after 1 s."""
    support.wait_until(lambda: agreed(three), what="all name the same leader")
    until = time.monotonic() + 2.5
    with heirs_of(three) as heirs:
        while time.monotonic() < until:
            # This process may stand still before it asks, so only an answer that has come in time counts.
            assert not one_leads(heirs) or time.monotonic() >= until
            time.sleep(0.05)
