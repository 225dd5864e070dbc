"""A container whose image has nothing but a static program is replicated, and ends with the lease and with the mount."""

import os
import re
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from .hosts import execute
from .recipes import Recipe, wait_for_active, wait_slowly


def is_killed(pid):
    """Such a process runs no more code, but the kernel keeps it until the mount has answered its last request."""
    masks = re.findall(r"Pnd:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())
    return any(int(mask, 16) >> (signal.SIGKILL - 1) & 1 for mask in masks)


def container_of(machine):
    """Returns the pid of the image's program."""
    for pid in machine.processes():
        with suppress(FileNotFoundError, ProcessLookupError):
            if os.path.samefile(f"/proc/{pid}/exe", machine.disk / "image/app") and not is_killed(pid):
                return pid


@pytest.mark.needs("fuse", "bwrap")
def test_a_container_ends_with_the_lease_and_with_the_mount(machines, tmp_path):
    execute("cc", "-static", Path(__file__).with_name("static_writer.c"), "-lsqlite3", "-lm", "-o", tmp_path / "app")
    for machine in machines.nodes:
        execute("install", "-D", tmp_path / "app", machine.disk / "image/app")
        machine.boot(Recipe("bubblewrap", "containers.md"))

    def successor_of(former):
        active = wait_for_active([machine for machine in machines.nodes if machine is not former])
        active.wait_for_commits()
        assert [machine for machine in machines.nodes if container_of(machine)] == [active]
        active.assert_has([row for machine in machines.nodes for row in machine.acknowledged()])
        return active

    first = successor_of(None)
    assert os.readlink(f"/proc/{container_of(first)}/ns/pid") != os.readlink("/proc/self/ns/pid")
    machines.settle()
    machines.net.unplug(first.number)
    second = successor_of(first)
    assert first.alive

    machines.net.plug(first.number)
    machines.settle()
    first.wait_for_log("has lost the lease")
    second.kill()
    wait_slowly(lambda: not second.processes(), 10, second.processes)
    successor_of(second)
