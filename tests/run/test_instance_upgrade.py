"""`run --one-instance` while its hosts are upgraded in turn."""

from pathlib import Path

import pytest
from support import wait_until
from support.program import all_vote, run
from support.releases import EARLIER_PROGRAM, needs_earlier

from .instances import SHORT, active, add, start, three


@needs_earlier
def test_the_lease_is_shared_with_hosts_of_an_earlier_release(hosts):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"{__package__}.hosts.PROGRAM", Path(EARLIER_PROGRAM))
        cluster, first, (upgraded, third) = three(hosts, *SHORT)
    assert EARLIER_PROGRAM in first.worker.process.args
    upgraded.stop()
    start(upgraded, *SHORT).wait_for_log(f"the program runs on {first.address}")
    wait_until(lambda: all_vote(cluster), 30, "three voters")
    for count, host in enumerate((upgraded, first, upgraded), 1):
        assert run("activate", cluster.list, host.address, timeout=60).returncode == 0
        assert add(active([host])) == count
    upgraded.kill()
    assert add(active([first, third])) == 4
