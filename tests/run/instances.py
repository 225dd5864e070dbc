"""Starts, observes and freezes the hosts of a program that has one instance."""

import http.client
import os
import signal
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

from support import free_address, wait_until
from support.program import all_vote

COUNTER = Path(__file__).with_name("counting_program.py")
ONE = ("--one-instance",)
SHORT = (*ONE, "--lease", "5s")
# No test waits for this lease to expire.
ENDLESS = (*ONE, "--lease", "1h")


def get(address, path):
    connection = http.client.HTTPConnection(address, timeout=40)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except ConnectionError:
        return None, ""
    finally:
        connection.close()


def switch(host, name):
    folder = host.cluster.work / str(host.number)
    folder.mkdir(exist_ok=True)
    return folder / name


def start(host, *options):
    host.http, host.app = free_address(), free_address()
    program = (sys.executable, COUNTER, host.folder, host.app, switch(host, ""))
    return host.start("--http", host.http, "--check", f"http://{host.app}/", *options, program=program)


def events(cluster, kind="start"):
    """Returns the host, the process id and the time of each."""
    path = cluster.work / "events"
    lines = map(str.split, path.read_text().splitlines() if path.exists() else [])
    return [(cluster[int(host)], int(pid), float(at)) for event, host, pid, at in lines if event == kind]


def is_active(host):
    return get(host.http, "/active")[0] == 200


def active(among):
    (host,) = wait_until(lambda: [host for host in among if is_active(host)], 40, "an active host")
    return host


def three(hosts, *options):
    """Returns a cluster, its active host, and the others."""
    cluster = hosts(3)
    first = active([start(host, *options) for host in cluster.nodes])
    wait_until(lambda: all_vote(cluster), 30, "three voters")
    others = [host for host in cluster.nodes if host is not first]
    for host in others:
        host.wait_for_log(f"the program runs on {first.address}")
    return cluster, first, others


def add(host):
    code, text = get(host.app, "/add")
    assert code == 200, text
    return int(text)


def parent(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def is_gone(pid):
    return not Path(f"/proc/{pid}").exists()


@contextmanager
def frozen(*pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
