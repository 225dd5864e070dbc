"""Starts, observes and kills hosts that share a folder."""

import pytest

from .file_hosts import active, start, stored
from .hosts import unmount_below
from .room import poll

both_ways = pytest.mark.parametrize("way", [(), ("--mount",)], ids=["watched", "mounted"])


def kill(host):
    host.kill()
    unmount_below(host.folder)


def start_pair(hosts, *options):
    cluster = hosts(2)
    first = active(*[host.ready() for host in [start(host, *options) for host in cluster.nodes]])
    return first, cluster[3 - first.number]


def wait_for_row(host, sql):
    poll(lambda: stored(host, sql), 60, sql)


def wait_for_plans(host, count):
    """The host collects an unused content only after a plan of what to free. Plans are 5 s apart."""
    for _ in range(count):
        stored(host, "INSERT INTO unused VALUES (7)")
        wait_for_row(host, "SELECT 1 WHERE 7 NOT IN unused")
