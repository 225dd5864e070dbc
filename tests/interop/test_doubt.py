"""A member with a damaged log beside members of go-dqlite."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support import wait_until

from .mixed import start

pytestmark = pytest.mark.long


def flip_bit(directory, text):
    segment = next(path for path in sorted(directory.glob("open-*")) if text in path.read_bytes())
    content = bytearray(segment.read_bytes())
    content[content.index(text)] ^= 1
    segment.write_bytes(content)


def is_sure(place, node):
    """A node closes its connections when it is elected."""
    reply = place.client("status", address=node.address)
    return reply.code == 0 and reply.value["doubt"] is None


def test_it_heals_under_a_leader_of_theirs(place):
    leader, ours, _ = start(place, "theirs ours theirs")
    place.lead(leader.address)
    assert leader.put("key", "acknowledged")
    directory = place.path / ours.address
    wait_until(lambda: any(b"acknowledged" in path.read_bytes() for path in directory.glob("open-*")), 30, "its copy")
    ours.kill()
    flip_bit(directory, b"acknowledged")
    ours = place.start("ours", ours.address, join=[leader.address])
    wait_until(lambda: is_sure(place, ours), 60, "the end of the doubt")
    wait_until(lambda: "no longer in doubt" in ours.worker.log.read_text(), 30, ours.worker.log.read_text)
    place.lead(ours.address)
    assert ours.get("key") == "acknowledged"


def test_two_members_in_doubt_hear_a_voter_of_theirs(place):
    """Nobody can be elected without the vote of a member in doubt."""
    theirs, *ours = start(place, "theirs ours ours")
    place.lead(ours[0].address)
    assert theirs.put("key", "value")
    for node in reversed(ours):
        node.kill()
        (place.path / node.address / "in-doubt").write_text("may have lost: entries\na torn write\n")
    # A worker is killed when the thread that has started it ends.
    with ThreadPoolExecutor() as threads:
        ours = list(threads.map(lambda node: place.start("ours", node.address, join=[theirs.address]), ours))
        wait_until(lambda: all(is_sure(place, node) for node in ours), 60, "the end of the doubts")
        assert ours[0].get("key") == "value"


def test_a_mixed_cluster_starts_by_itself_after_a_power_loss(place):
    """All members end at once, and a write is torn on both of ours. The start of each kind returns only with a leader."""
    theirs, *ours = nodes = start(place, "theirs ours ours")
    assert theirs.put("key", "value")
    for node in (*ours, theirs):
        node.kill()
    for node in ours:
        (place.path / node.address / "in-doubt").write_text("may have lost: entries\na torn write\n")

    def restart(node):
        return place.start(node.kind, node.address, join=None if node is theirs else [theirs.address])

    with ThreadPoolExecutor() as threads:
        _, *ours = nodes = list(threads.map(restart, nodes))
        wait_until(lambda: all(is_sure(place, node) for node in ours), 60, "the end of the doubts")
        assert [node.get("key") for node in nodes] == ["value"] * 3


def test_theirs_ignores_the_files(place):
    first, ours, _ = start(place, "ours ours ours")
    assert first.put("key", "value")
    ours.kill()
    directory = place.path / ours.address
    assert (directory / "starts").exists()
    (directory / "in-doubt").write_text("may have lost: entries\na test\n")
    assert place.start("theirs", ours.address).get("key") == "value"
