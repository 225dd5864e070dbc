"""A member with a damaged log beside members of go-dqlite."""

import pytest
from support import wait_until

from .test_mixed import start

pytestmark = pytest.mark.long


def flip_bit(directory, text):
    segment = next(path for path in sorted(directory.glob("open-*")) if text in path.read_bytes())
    content = bytearray(segment.read_bytes())
    content[content.index(text)] ^= 1
    segment.write_bytes(content)


def doubt_of(place, node):
    return place.client("status", address=node.address).ok()["doubt"]


def test_it_heals_under_a_leader_of_theirs(place):
    leader, ours, _ = start(place, "theirs ours theirs")
    place.lead(leader.address)
    assert leader.put("key", "acknowledged")
    directory = place.path / ours.address
    wait_until(lambda: any(b"acknowledged" in path.read_bytes() for path in directory.glob("open-*")), 30, "its copy")
    ours.kill()
    flip_bit(directory, b"acknowledged")
    ours = place.start("ours", ours.address, join=[leader.address])
    wait_until(lambda: doubt_of(place, ours) is None, 60, "the end of the doubt")
    assert "no longer in doubt" in ours.worker.log.read_text()
    place.lead(ours.address)
    assert ours.get("key") == "acknowledged"


def test_theirs_ignores_the_files(place):
    first, ours, _ = start(place, "ours ours ours")
    assert first.put("key", "value")
    ours.kill()
    directory = place.path / ours.address
    assert (directory / "starts").exists()
    (directory / "in-doubt").write_text("may have lost: entries\na test\n")
    assert place.start("theirs", ours.address).get("key") == "value"
