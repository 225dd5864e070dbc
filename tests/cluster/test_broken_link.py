"""`status --check` reports two followers that cannot reach each other, because they could not elect a leader."""

import time

from support import wait_until
from support.program import addresses


def test_the_check_fails_while_two_followers_cannot_reach_each_other(site):
    hosts = site.start(site.add("a", "b", "c"))
    leader = site.leader(hosts)
    one, other = (host for host in hosts if host is not leader)

    def check():
        return site.client.run("status", "--check", addresses(hosts))

    def reports_the_link():
        done = check()
        return done.returncode == 1 and f"{one.address} cannot reach {other.address}" in done.stderr

    wait_until(lambda: check().returncode == 0, 60, check)
    site.net.cut(one.number, other.number)
    # Each check costs a process, and the kernel needs seconds to miss an answer.
    wait_until(lambda: time.sleep(1) or reports_the_link(), 40, check)
    site.net.mend(one.number, other.number)
    wait_until(lambda: check().returncode == 0, 60, check)
