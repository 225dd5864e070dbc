"""Commands for the program of `run`, given a forwarded port."""

from contextlib import closing

from support import PROGRAM, free_address
from support.forwarder import Forwarder

from .file_hosts import active
from .hosts import execute


def test_activate_needs_no_advertised_address(host):
    alias = free_address()
    # The host keeps its own connections, but nobody else reaches its address afterwards.
    with closing(Forwarder(host.address, alias)):
        active(host.start("--one-instance", "--bind", alias, program=("sh", "-c", "echo the instance runs; exec sleep 600")))
    assert execute(PROGRAM, "activate", alias, host.address).stdout == f"{host.address} is active.\n"
