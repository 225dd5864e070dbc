"""Real programs that run once keep their user's login, items and uploads through the loss of one host, and then of all."""

import copy
import itertools
import random
import shutil
import time
from contextlib import suppress

import pytest
from support import PROGRAM
from support.harness import Worker
from support.metrics import metric_values

from .hosts import PROGRAMS, execute, need
from .recipes import Balancer, Recipe, wait_slowly
from .services import Gitea, JupyterHub, Synapse, Trac, Wagtail
from .visitors import NOT_ACKNOWLEDGED


class User:
    """Remembers what the service has acknowledged."""

    def __init__(self, service):
        self.service, self.numbers = service, itertools.count()
        self.items, self.uncertain, self.uploads = [], set(), {}

    def work(self):
        for _ in range(2):
            self.service.add(text := f"item{next(self.numbers)}")
            self.items.append(text)
        if self.service.has_uploads:
            number = next(self.numbers)
            content = random.Random(number).randbytes(200_000)
            self.uploads[self.service.upload(f"upload{number}.zip", content)] = content

    def add_during(self, event, visitor):
        """Lets the event happen between a request and its answer. Returns the item if it was acknowledged."""
        service, text = copy.copy(self.service), f"item{next(self.numbers)}"
        visitor.cookies, visitor.headers, visitor.after_sending = dict(service.web.cookies), service.web.headers, event
        service.web = visitor
        self.uncertain.add(text)
        with suppress(*NOT_ACKNOWLEDGED):
            service.add(text)
            self.items.append(text)
            return text

    def finds_everything(self, active):
        assert self.service.is_logged_in()
        found = self.service.items()
        # An item without an answer may exist or not, but must then stay as it is.
        self.items = sorted({*self.items, *self.uncertain.intersection(found)})
        self.uncertain.clear()
        assert sorted(found) == self.items
        assert [path for path, content in self.uploads.items() if self.service.download(path) != content] == []
        self.service.check_files(active)


def backed_up_until(cluster):
    metrics = "".join(machine.visitor(9090).expect(200, "/metrics").text for machine in cluster.nodes)
    times = metric_values(metrics, "backup_last_success_timestamp_seconds")
    # The manual promises the writes that were acknowledged 2 s before.
    return max(times, default=0) - 2


def new_secret(cluster):
    """Takes the harness's waiver of TLS from the hosts, and gives their observer a certificate."""
    secret, certificates = cluster.work / "secret", cluster.work / "certificates"
    execute(PROGRAM, "secret", secret)
    execute(PROGRAM, "certs", "--tls-secret", secret, certificates, "--admin", "observer")
    cluster.net.is_trusted = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DQLITEPY_TLS_CERT", str(certificates / "observer/cluster.crt"))
        patch.setenv("DQLITEPY_TLS_KEY", str(certificates / "observer/cluster.key"))
        cluster.observer = Worker(cluster.net, cluster.observer_host, cluster.work, "observer")
    cluster.workers.append(cluster.observer)
    return secret


def survives_its_hosts(kind, cluster, way="--mount"):
    recipe, store = Recipe(kind.__name__), cluster.work / "store"
    recipe.command = recipe.command.replace("--mount", way)
    need(PROGRAMS / recipe.name / "complete")
    execute(PROGRAM, "backup", "--create", store)
    secret, balancer = new_secret(cluster), Balancer(cluster)

    def boot(*machines):
        for machine in machines:
            machine.boot(recipe, "--tls-secret", secret, "--backup", store, "--restore-from", store, owner=kind.owner)

    def successor_of(former):
        active = balancer.wait_for_one_of([machine for machine in cluster.nodes if machine is not former])
        user.finds_everything(active)
        return active

    boot(*cluster.nodes)
    first = balancer.wait_for_one_of(cluster.nodes)
    user = User(kind(balancer.visitor()))
    assert not user.service.is_logged_in()
    user.service.log_in(first)

    cluster.settle()
    user.work()
    user.add_during(first.crash, balancer.visitor())
    second = successor_of(first)
    user.work()
    boot(first)
    first.ready()

    cluster.settle()
    user.work()
    user.add_during(second.freeze, balancer.visitor())
    third = successor_of(second)
    user.work()
    # This request waits in the frozen program's socket.
    assert not user.add_during(second.thaw, second.visitor())
    assert not second.worker.stopped
    user.uncertain.clear()
    cluster.settle()
    assert balancer.wait_for_one_of(cluster.nodes) is third
    user.finds_everything(third)

    now = time.time()
    wait_slowly(lambda: backed_up_until(cluster) > now, 60, "a backup")
    for machine in cluster.nodes:
        machine.crash()
        shutil.rmtree(machine.disk)
    wait_slowly(lambda: not balancer.targets(), 30, balancer.targets)
    boot(*cluster.nodes)
    rebuilt = successor_of(None)
    user.work()
    user.finds_everything(rebuilt)


both_ways = pytest.mark.parametrize("way", [pytest.param("--mount", marks=pytest.mark.needs("fuse")), "--no-mount"])


@pytest.mark.long
@pytest.mark.needs("openssl")
@both_ways
def test_trac_survives_its_hosts(machines, way):
    survives_its_hosts(Trac, machines, way)


@pytest.mark.long
@pytest.mark.downloads
@pytest.mark.parametrize("kind", [Synapse, Wagtail, JupyterHub])
@both_ways
def test_a_large_program_survives_its_hosts(kind, machines, way):
    survives_its_hosts(kind, machines, way)


@pytest.mark.long
@pytest.mark.downloads
@pytest.mark.needs("git", "fuse")
def test_gitea_survives_its_hosts_on_a_mount(machines):
    survives_its_hosts(Gitea, machines)
