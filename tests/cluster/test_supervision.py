"""What supervisors and monitoring see of `dqlitepy serve`: exit codes, probes, notifications, the log, metrics, `status`."""

import json
import re
import shutil
import signal
import socket
import subprocess
import time

import pytest
from support import NODE_TIMEOUT, PROGRAM, ROOT, before_timer, wait_until
from support.metrics import metric_values
from support.program import addresses

from .hosts import WAIT


def metric(host, name, **labels):
    """The engine's metrics are left out while its loop is busy."""

    def values():
        return metric_values(host.get("/metrics")[1], f"node_{name}", **labels)

    [value] = wait_until(values, WAIT, f"the metric {name}")
    return int(value)


def test_serve_exits_with_an_error_when_its_node_fails(site):
    [host] = site.start(site.add("a"))
    host.dir.rename(site.work / "moved")
    # The node checks its directory whenever it is asked how it is.
    wait_until(lambda: host.get("/metrics") and not host.alive, WAIT, host.log)
    assert host.wait_for_exit() == 1
    assert re.search("^Error: .*was deleted, moved or replaced", host.log(), re.MULTILINE)


def test_probes_and_status_with_tls(site):
    hosts = site.add("a", "b", "c")
    certs = site.work / "certs"
    assert site.client.run("certs", certs, *(host.address for host in hosts), "--client", "app").returncode == 0
    for host in hosts:
        shutil.copytree(certs / host.name, host.dir)
        host.serve(hosts)
    for host in hosts:
        host.wait_for("/healthz")
        host.wait_for("/readyz")
    member = ("--cert", certs / "a/cluster.crt", "--key", certs / "a/cluster.key")
    found = site.status(hosts, *member)["members"]
    assert [it["tls"] for it in found] == ["required"] * 3
    assert all(it["certificate_expiry"] > time.time() for it in found)
    assert site.client.run("status", addresses(hosts), *member).stdout.count("required") == 3


@pytest.mark.long
def test_recover_leaves_the_certificates_in_place(site):
    hosts = site.add("a", "b", "c", "d")
    certs = site.work / "certs"
    assert site.client.run("certs", certs, *(host.address for host in hosts), "--client", "app").returncode == 0
    for host in hosts:
        shutil.copytree(certs / host.name, host.dir)
        host.serve(hosts, "--voters", "4")
    for host in hosts:
        host.wait_for("/readyz")
    for host in hosts:
        host.kill()
    done = site.client.run("recover", "--yes", "--json", hosts[0].dir, hosts[1].dir)
    assert done.returncode == 0, done.stderr
    plan = json.loads(done.stdout)
    [emptied] = [host for host in hosts if [str(host.dir)] == plan["emptied"]]
    for file in (certs / emptied.name).iterdir():
        kept = emptied.dir / file.name
        assert (kept.read_bytes(), kept.stat().st_mode) == (file.read_bytes(), file.stat().st_mode)
    assert not (emptied.dir / "info.yaml").exists()
    for host in hosts[:2]:
        host.serve(hosts)
    for host in hosts[:2]:
        host.wait_for("/readyz")


@pytest.mark.alone
def test_the_log_the_probes_and_status_follow_the_members(site):
    """Only the leader that has missed a member reports its return, so there must be no further election."""
    hosts = site.start(site.add("a", "b", "c"))
    assert site.client.run("status", "--check", addresses(hosts)).returncode == 0
    found = site.status(hosts)["members"]
    assert all(it["id_text"] == str(it["id"]) and it["tls"] == "off" for it in found)
    assert json.loads(site.client.run("doctor", "--json", hosts[0].dir).stdout)["node"]["id_text"].isdigit()

    lost = site.leader(hosts)
    rest = [host for host in hosts if host is not lost]
    lost.kill()
    leader = site.leader(rest)
    [follower] = [host for host in rest if host is not leader]
    leader.wait_for_log("this node is the leader in term")
    follower.wait_for_log(f"at {leader.address} is the leader in term")
    leader.wait_for_log(f"the member at {lost.address} does not answer")
    assert site.client.run("status", addresses(hosts)).returncode == 0
    done = site.client.run("status", "--check", addresses(hosts))
    assert done.returncode == 1 and f"{lost.address} is unreachable" in done.stderr

    lost.serve(hosts)
    lost.wait_for("/readyz")
    assert site.client.run("remove", "--yes", addresses(hosts), follower.address).returncode == 0
    follower.wait_for_log("was removed from its cluster")
    assert [follower.get(path)[0] for path in ("/livez", "/healthz", "/readyz")] == [200, 503, 503]
    leader.wait_for_log(f"the member at {lost.address} answers again")
    assert site.client.run("add", "--yes", leader.address, follower.address).returncode == 0
    follower.wait_for("/readyz")


@pytest.mark.parametrize("wiped", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.long
def test_a_member_that_catches_up_is_healthy_but_not_ready(site, wiped):
    hosts = site.start(site.add("a", "b", "c"))
    slow = next(host for host in hosts if host is not site.leader(hosts))
    slow.wait_for("/readyz")
    slow.kill()
    if wiped:
        slow.wipe()
    site.sql(hosts, "CREATE TABLE t(a);" + "INSERT INTO t VALUES (randomblob(100000));" * 60)
    site.net.limit(slow.number, "2mbit")
    slow.serve(hosts)
    slow.wait_for("/healthz")
    slow.wait_for("/readyz", 503, "the cluster lacks a voter" if wiped else "catches up")
    assert slow.get("/livez")[0] == 200
    site.net.limit(slow.number, None)
    slow.wait_for("/readyz")
    assert metric(slow, "database_bytes", database="app.db") > 6_000_000


@pytest.mark.parametrize("who", [pytest.param("leader", marks=pytest.mark.long), "follower"])
def test_a_member_without_a_majority_is_alive_and_stops_at_once(site, who):
    hosts = site.start(site.add("a", "b", "c"))
    leader = site.leader(hosts)
    last = leader if who == "leader" else next(host for host in hosts if host is not leader)
    site.net.unplug(last.number)
    assert last.get("/livez")[0] == 200
    with before_timer(NODE_TIMEOUT):
        last.send(signal.SIGTERM)
        last.wait_for_log("stopping")
        assert last.get("/readyz")[0] != 200
        assert last.wait_for_exit() == 0
    # A leader may also find that no voter answers.
    assert last is leader or "no handover, because there is no leader" in last.log()


def test_head_and_idle_connections(site):
    [host] = site.start(site.add("a"))
    idle = [host.connect() for _ in range(200)]
    try:
        idle[-1].sendall(b"GET /livez HTTP/1.1\r\n")
        for path in ("/livez", "/healthz", "/readyz", "/metrics"):
            assert host.get(path)[0] == 200
            assert host.get(path, "HEAD") == (200, "")
        assert host.get("/livez", "POST")[0] == 405
    finally:
        for connection in idle:
            connection.close()


def test_systemd_is_not_kept_waiting_for_the_other_hosts(site):
    first, second = hosts = site.add("a", "b")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(site.work / "notify"))
        systemd.settimeout(WAIT)
        second.serve(hosts, NOTIFY_SOCKET=str(site.work / "notify"))
        # A slow disk makes the start ask for more time first.
        notification = wait_until(lambda: b"EXTEND_TIMEOUT_USEC=" not in (told := systemd.recv(1000)) and told, 5, "READY=1")
        assert notification.split(b"\n")[:2] == [b"READY=1", b"STATUS=waiting for the other members"]
        assert second.get("/readyz")[0] == 503
        first.serve(hosts)
        wait_until(lambda: b"STATUS=the node serves" in systemd.recv(1000), WAIT, "the second notification")


def test_metrics_count_the_traffic_of_clients(site):
    [host] = site.start(site.add("a"))
    site.sql([host], "CREATE TABLE t(a)")
    names = ["served_received_bytes_total", "served_sent_bytes_total", "served_errors_total", "served_connections_total"]

    def statements():
        return sum(metric(host, "served_requests_total", request=kind) for kind in ("exec", "query"))

    before, ran = [metric(host, name) for name in names], statements()
    site.sql([host], f"INSERT INTO t VALUES ('{'x' * 50_000}');" + "SELECT a FROM t;" * 5)
    assert site.client.run(host.address, "app.db", "SELECT * FROM missing").returncode == 1
    received, sent, errors, connections = (metric(host, name) - then for name, then in zip(names, before, strict=True))
    assert 50_000 < received < 200_000 and 250_000 < sent < 300_000 and errors >= 1 and connections >= 2
    assert statements() - ran >= 6
    assert 50_000 < metric(host, "database_bytes", database="app.db") < 100_000
    wait_until(lambda: metric(host, "open_connections") == 0, WAIT, "no open connection")


def test_every_option_of_serve_has_a_variable_that_the_manual_names(site):
    text = site.client.run("serve", "--help").stdout
    options = re.findall(r"^ {6}--([a-z-]+)", text, re.MULTILINE)
    variables = re.findall(r"\[env:\s+(DQLITEPY_\w+)=?]", text)
    # Not the parser but the library and the search for the default file read these.
    variables += ["DQLITEPY_NODE_EXTENSIONS", "DQLITEPY_READER_EXTENSIONS", "DQLITEPY_CONFIG"]
    assert "bootstrap" in options and len(variables) == len(options) + 1, text
    manual = "".join(page.read_text() for page in (ROOT / "docs").glob("*/*.md"))
    assert [name for name in variables if name not in manual] == []


@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path):
    unit = tmp_path / "dqlitepy.service"
    unit.write_text((ROOT / "program/cli/dqlitepy.service").read_text().replace("/usr/local/bin/dqlitepy", str(PROGRAM)))
    done = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0 and unit.name not in done.stderr, done.stderr
    assert "\nReadWritePaths=-/backups\n" in unit.read_text()
