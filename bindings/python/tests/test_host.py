"""Every worker that has called open() can report on its host's node and its cluster."""

import re
import shutil
import subprocess
from contextlib import ExitStack, closing

import pytest
from support import PROGRAM, ROOT, free_address, host_and_port, wait_until
from support.metrics import metric_value, samples
from support.sharing import Interpreter, Raised, runner


@pytest.fixture
def worker(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:

        def start(**keys):
            process = stack.enter_context(closing(Interpreter()))
            process(f"c = db.open('app.db', autocommit=True, **{keys!r})")
            return process

        yield start


def series(process):
    return {(name, labels) for name, labels, _ in samples(process("c.host.metrics()"))}


def is_ready(process):
    try:
        return bool(process("c.host.probe()"))
    except Raised:
        return False


def test_all_workers_report_the_same_node(worker):
    members = [free_address(), free_address()]
    subprocess.run([PROGRAM, "certs", "hosts", *members], check=True)
    folders = [shutil.copytree(f"hosts/{host_and_port(it)[0]}", f"data{n}") for n, it in enumerate(members)]
    keys = {"cluster": members, "memory_limit_mb": 256, "storage": "memory"}
    first, other = (worker(dir=folders[n], address=members[n], **keys) for n in range(2))
    second = first.fork()
    second("c.execute('CREATE TABLE t (a)')")
    wait_until(lambda: all(map(is_ready, (first, second, other))))
    assert runner(folders[0]) == first.pid
    assert second("c.host.state()['state']") == "running"
    assert second("sorted(it.address for it in c.host.client().cluster())") == sorted(members)
    assert second(f"c.host.client().status({members[1]!r})['tls']") == "required"

    assert series(second) == series(first)
    alerted = set(re.findall(r"dqlitepy_node_\w+", (ROOT / "packaging/prometheus/dqlitepy-alerts.yml").read_text()))
    missing = alerted - {name for name, _ in series(second)}
    assert missing == {"dqlitepy_node_tls_client_certificate_expiry_timestamp_seconds"}  # there is no such client
    assert "dqlitepy_node_role" not in second("db.metrics()")

    first.kill()
    wait_until(lambda: is_ready(second))
    assert metric_value(second("c.host.metrics()"), "node_members") == 2


def test_a_host_without_its_cluster_is_alive_but_not_ready(worker):
    address = free_address()
    for _ in range(2):
        process = worker(dir="data", address=address, cluster=[address, free_address()])
        assert process("c.host.probe('live')") == ""
        with pytest.raises(Raised, match="NoLeaderError"):
            process("c.host.probe()")
        assert metric_value(process("c.host.metrics()"), "node_up") == 0


def test_a_client_has_only_the_cluster_and_a_stopped_host_nothing(worker):
    address = free_address()
    host, client = worker(dir="data", address=address), worker(cluster=[address])
    assert client("c.host.client().leader()") == address
    with pytest.raises(Raised, match="with dir and address"):
        client("c.host.metrics()")
    host("db.shutdown()")
    with pytest.raises(Raised, match="was stopped"):
        host("c.host.probe('live')")
