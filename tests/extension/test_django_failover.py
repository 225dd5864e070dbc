"""A Django site on three hosts with gunicorn workers keeps serving while the process of its leader is killed."""

import itertools
import json
import os
import signal
import struct
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import libdqlitepy
import pytest
import support
from support import wire

from .django_sites import database, environment, manage


class Server:
    """gunicorn with two workers."""

    def __init__(self, folder, address, cluster, flags):
        folder.mkdir()
        self.address, self.http, self.log = address, support.free_address(), folder / "log"
        self.data = folder / "data"
        self.env = environment(database(folder / "site.db", address=address, dir="data", cluster=cluster, timeout=60))
        command = [sys.executable, "-m", "gunicorn", "--workers=2", "--timeout=120", f"--bind={self.http}", *flags, "wsgi"]
        # gunicorn keeps a control socket in the home folder or the runtime folder.
        env = {**self.env, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, env=env, cwd=folder, stdout=log, stderr=log, start_new_session=True)
        self.acknowledged, self.failures = {}, []

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        print(self.log.read_text())

    def get(self, path):
        with closing(HTTPConnection(self.http, timeout=120)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != 200:
                raise HTTPException(response.status)
            return json.load(response)

    def write(self, stop):
        for number in itertools.count():
            if stop.wait(0.01):
                return
            text = f"{self.address}-{number}"
            try:
                self.acknowledged[text] = self.get(f"/add/{text}")
            except (OSError, HTTPException) as error:
                self.failures.append((text, error))

    def node_process(self):
        """Returns the process that has the threads of a running node, or None."""
        master = self.process.pid
        for pid in [master, *map(int, Path(f"/proc/{master}/task/{master}/children").read_text().split())]:
            threads = []
            # Processes and threads can end while they are looked at.
            with suppress(FileNotFoundError, ProcessLookupError):
                threads = list(Path(f"/proc/{pid}/task").iterdir())
            for thread in threads:
                with suppress(FileNotFoundError, ProcessLookupError):
                    if (thread / "comm").read_text().startswith("dqlite-duties"):
                        return pid
        return None

    def serves(self):
        with suppress(ConnectionRefusedError):
            return self.get("/notes") == []


def all_vote(cluster):
    with suppress(libdqlitepy.DqliteError), libdqlitepy.Client(cluster) as client:
        return [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3


def terms(servers):
    for server in servers:
        with wire.Wire(server.address) as connection:
            _, _, term = struct.unpack_from("<3Q", connection.call(wire.STATUS, wire.word(0), wire.STATUS))
            yield term


def wait_for_writes(servers):
    goals = {server: len(server.acknowledged) + 15 for server in servers}
    support.wait_until(lambda: all(len(server.acknowledged) >= goal for server, goal in goals.items()), 30)


@pytest.mark.parametrize("flags", [pytest.param([], marks=pytest.mark.long), ["--preload"]], ids=["workers", "preload"])
def test_the_site_serves_while_its_leader_is_killed(tmp_path, flags):
    cluster, stop = [support.free_address() for _ in range(3)], threading.Event()
    with ExitStack() as stack:
        servers = [
            stack.enter_context(closing(Server(tmp_path / f"host{at}", address, cluster, flags)))
            for at, address in enumerate(cluster)
        ]
        support.wait_until(lambda: all_vote(cluster), 60)
        manage(servers[0].env, "migrate")
        # With --preload the node runs before gunicorn listens.
        support.wait_until(lambda: all(server.serves() for server in servers), 30)
        first_term = min(terms(servers))
        pool = stack.enter_context(ThreadPoolExecutor(3))
        stack.callback(stop.set)
        writers = [pool.submit(server.write, stop) for server in servers]
        wait_for_writes(servers)

        with libdqlitepy.Client(cluster) as client:
            leader = servers[cluster.index(client.leader())]
        victim = support.wait_until(leader.node_process, 30, "a process runs the node")
        assert (victim == leader.process.pid) == bool(flags)
        os.kill(victim, signal.SIGKILL)
        # gunicorn's workers end after their master. Without --preload another worker takes the node over.
        survivors = [server for server in servers if server is not leader or not flags]
        wait_for_writes(survivors)
        if not flags:
            # The worker that takes over serves as a client of the other hosts before its node runs.
            assert support.wait_until(leader.node_process, 30, "a worker takes the node over") != victim
        stop.set()
        for writer in writers:
            writer.result()

        notes, *copies = [server.get("/notes") for server in survivors]
        if flags:
            # A last request of the ending workers may still have arrived.
            copies = [copy[: len(notes)] for copy in copies]
        assert all(copy == notes for copy in copies)
        positions = dict(notes)
        assert list(positions.values()) == list(range(len(notes))), "a note is there twice, or a transaction saw an old count"
        for server in servers:
            assert server.acknowledged.items() <= positions.items()
            print(f"{server.address}: {len(server.acknowledged)} acknowledged, failures: {server.failures[:3]}")
        # At each election the transaction with the write lock fails if another writer is first at the new leader.
        elections = max(terms(server for server in servers if server is not leader)) - first_term
        refused = [text for server in servers if server is not leader for text, _ in server.failures]
        assert elections >= 1 and len(refused) <= elections
        assert not positions.keys() & refused
        # The killed worker may have had a request.
        assert flags or len(leader.failures) <= elections + 1
