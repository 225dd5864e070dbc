"""Lets a driver's program read a commit that a power loss of all hosts then takes away."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import libdqlitepy

from . import wire
from .harness import Cluster
from .storage import HELD_LOG, StoredNode, faulty_disk
from .waiting import wait_until


def check_repeats_after_lost_base(command: list[str | Path], folder: Path, cwd: Path | None = None) -> None:
    """The program gets a URI, and calls its repeating transaction twice.

    Each attempt prints the number of rows of `t`, reads a line, and fails with that number. The program prints each call's error,
    and then reads a line.
    """
    held = folder / "held"
    with Cluster(folder, 3, {}, node=StoredNode) as cluster, ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        variables = faulty_disk(folder, HELD_LOG) | {"HELD_LOG": str(held)}
        for node in cluster.nodes:
            node.variables = variables
        cluster.start().settle()
        client = stack.enter_context(closing(libdqlitepy.Client(cluster.addresses)))
        base = stack.enter_context(wire.Wire(client.leader()).open("funds"))
        base.execute("CREATE TABLE t(x)")
        uri = f"file:funds?cluster={','.join(cluster.addresses)}&timeout_ms=120000"
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        program: Any = stack.enter_context(subprocess.Popen([*command, uri], cwd=cwd, **pipes))
        stack.callback(program.kill)
        stack.callback(held.unlink, missing_ok=True)

        def go_on() -> str:
            program.stdin.write("\n")
            return str(program.stdout.readline().strip())

        assert (program.stdout.readline(), go_on()) == ("0\n", "refused 0")
        held.touch()
        pool.submit(base.execute, "INSERT INTO t VALUES (1)")
        wait_until(lambda: any(it.state == "committing" for it in client.sessions().sessions), what="the commit")
        assert go_on() == "1"
        for node in cluster.nodes:
            node.kill()
        held.unlink()
        cluster.start()
        assert (go_on(), go_on()) == ("0", "refused 0")
