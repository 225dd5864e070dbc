"""Real clients write through the manual's round-robin HAProxy or through nginx, while members are killed or stopped."""

import itertools
import random
import re
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from support import ROOT, free_address, host_and_port, wait_until
from support.harness import Process
from support.network import Namespaces, call_in
from support.seeds import chosen_seed
from support.tools import need

from .clients import KINDS, PARTS, Project, Writer, self_signed
from .servers import SqlCluster

pytestmark = [pytest.mark.long, pytest.mark.needs("node")]

HAPROXY = ROOT / "build/programs/haproxy"
NGINX = ROOT / "build/programs/nginx"
WAYS = [("javascript", "statement"), ("javascript", "batch"), *((kind, "transaction") for kind in KINDS)]
FORWARDED = "http_sql_forwarded_total"
WHOLE = [1, 2, 3]
ALLOWED = {"acknowledged": [WHOLE], "failed": [[]], "unknown": [WHOLE, []]}


def haproxy(cluster, address, certificate, key):
    """Only addresses and paths differ from the manual."""
    need(HAPROXY / "complete")
    work = cluster.work
    (work / "sql.pem").write_text(certificate.read_text() + key.read_text())
    section = (ROOT / "docs/operating/balancers.md").read_text().partition("\n## SQL over HTTP\n")[2]
    (text,) = re.findall(r"```text\n(global\n.*?)```", section, re.DOTALL)
    text = text.replace(" :443 ", f" {address} ").replace("/etc/haproxy", str(work))
    for member in cluster.nodes:
        text = text.replace(f"10.0.0.{member.number}:8080", f"{member.sql} port {host_and_port(member.http)[1]}")
    assert address in text and " 10.0.0." not in text
    (work / "haproxy.cfg").write_text(text)
    libraries = {"LD_LIBRARY_PATH": ":".join(map(str, HAPROXY.glob("usr/lib/*-gnu*")))}
    return Process([HAPROXY / "usr/sbin/haproxy", "-db", "-f", work / "haproxy.cfg"], work / "haproxy.log", env=libraries)


def nginx(cluster, address, certificate, key):
    """Has nginx's defaults, and so no health check."""
    need(NGINX / "complete")
    work, servers = cluster.work, "".join(f"server {it.sql};" for it in cluster.nodes)
    paths = "".join(f"{kind}_temp_path {work}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (work / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {work}/nginx.pid; events {{}} http {{ access_log off; {paths}"
        f"upstream sql {{ {servers} }} server {{ listen {address} ssl; ssl_certificate {certificate};"
        f"ssl_certificate_key {key}; location / {{ proxy_pass http://sql; }} }} }}"
    )
    return Process([NGINX / "usr/sbin/nginx", "-e", "stderr", "-c", work / "nginx.conf"], work / "nginx.log")


def start_balancer(cluster, balancer):
    """Returns a project whose clients use the balancer."""
    address, work = free_address(), cluster.work
    certificate, key = self_signed(work, host_and_port(address)[0])
    process = balancer(cluster, address, certificate, key)
    cluster.workers.append(process)
    wait_until(lambda: cluster.observer.ok("connects", address=address), what=process.log.read_text)
    return Project(work / "project", f"https://{address}", cluster.token(), certificate)


def outcome_of(error):
    """The manual's rule: only a code of the server says that a write has failed."""
    if not error:
        return "acknowledged"
    return "failed" if re.search(r"SQLITE_|DQLITEPY_(?!UNKNOWN)|UNAVAILABLE", error) else "unknown"


def write(writer, way, name):
    """Returns the outcome and the error."""
    if way == "transaction":
        writer.ok("begin")
        error = next(filter(None, (writer.call("insert", name, part) for part in WHOLE)), None)
        if error:
            writer.call("rollback")
            return "failed", error
        if error := writer.call("commit"):
            writer.call("rollback")
    else:
        error = writer.call(way, name)
    return outcome_of(error), error


class Load:
    """One writer for each of WAYS, all on the same table."""

    def __init__(self, cluster):
        self.cluster, self.outcomes, self.acknowledged = cluster, {}, dict.fromkeys(WAYS, 0)
        self.forwarded = 0  # by stopped processes, whose counters are gone
        self.ended, self.hurry, self.futures = threading.Event(), threading.Event(), []

    @contextmanager
    def running(self, balancer=haproxy):
        self.cluster[1].client().sql(PARTS)
        project = start_balancer(self.cluster, balancer)
        with ThreadPoolExecutor(len(WAYS)) as threads, ExitStack() as writers:
            for kind, way in WAYS:
                self.futures.append(threads.submit(self.keep_writing, writers.enter_context(Writer(project, kind)), way))
            yield
            self.wait_for_writes()
            self.ended.set()
            for future in self.futures:
                future.result()

    def keep_writing(self, writer, way):
        for number in itertools.takewhile(lambda _: not self.ended.is_set(), itertools.count()):
            name = f"{writer.kind} {way} {number}"
            _, error = self.outcomes[name] = write(writer, way, name)
            self.acknowledged[writer.kind, way] += not error
            self.hurry.wait(0.3)  # saves processor time between the faults

    def wait_for_writes(self):
        """Each writer must succeed again."""
        before = dict(self.acknowledged)

        def have_written():
            for future in self.futures:
                assert not future.done(), future.exception()
            return all(self.acknowledged[way] > before[way] for way in WAYS)

        wait_until(have_written, 30, lambda: list(self.outcomes.items())[-20:])

    def restart(self, member):
        """Returns when the balancer sends requests to the member again."""
        member.start()
        wait_until(lambda: member.metric("http_sql_requests_total", status="200") or time.sleep(0.2), 30, member.log)

    def check(self):
        for member in self.cluster.nodes:
            stored = defaultdict(list)
            for name, part in member.client().sql("SELECT name, part FROM parts ORDER BY rowid"):
                stored[name].append(part)
            assert not [(name, stored[name], it) for name, it in self.outcomes.items() if stored[name] not in ALLOWED[it[0]]]
        counts = Counter((name.rsplit(" ", 1)[0], outcome, len(stored[name])) for name, (outcome, _) in self.outcomes.items())
        for (way, outcome, parts), count in sorted(counts.items()):
            print(f"{way}: {count} {outcome} and {'stored' if parts else 'absent'}")
        print(*Counter(error[-120:] for _, error in self.outcomes.values() if error).most_common(10), sep="\n")
        assert self.forwarded + sum(member.metric(FORWARDED) for member in self.cluster.nodes)


@pytest.fixture
def load(tmp_path):
    with SqlCluster(tmp_path, 3) as cluster:
        yield Load(cluster.start())


@pytest.mark.parametrize("kills", [4, 50])
def test_killed_members_lose_double_or_halve_no_write(load, kills):
    choices = random.Random(chosen_seed(1))
    with load.running():
        for number in range(kills):
            leader = load.cluster.settle()
            victim = choices.choice(load.cluster.followers()) if number % 2 else leader
            load.hurry.set()
            load.wait_for_writes()
            time.sleep(choices.uniform(0, 0.1))  # so that the kill meets any step of a write
            victim.kill()
            load.hurry.clear()
            if choices.random() < 0.5:
                load.wait_for_writes()
            load.restart(victim)
    load.check()


@pytest.mark.alone
@pytest.mark.needs("networks")
@pytest.mark.parametrize("balancer", [haproxy, nginx])
def test_orderly_restarts_cause_no_error(tmp_path, balancer):
    def restart_all():
        load = Load(cluster.start())
        with load.running(balancer):
            for member in cluster.nodes:
                cluster.settle()
                load.wait_for_writes()
                load.forwarded += member.metric(FORWARDED)
                assert member.stop() == 0
                member.start()
        load.check()
        assert [error for _, error in load.outcomes.values() if error] == []

    with SqlCluster(tmp_path, 3, network=Namespaces) as cluster:
        call_in(cluster.net.name(cluster.observer_host), restart_all)
