"""Planned operations cause no error and lose no write, with one, three and five members.

Each step meets an open transaction without replay. Writers run on every member and on a host without a node.
"""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support import checkers, wait_until
from support.harness import voters
from support.settling import STANDBY, VOTER
from support.waiting import NODE_TIMEOUT, before_timer

# An operation that does not wait for the open transaction has ended it after so many seconds.
OPEN_FOR = 0.3
TIMEOUT_MS = 60_000
SIZES = [1, *(pytest.param(size, marks=pytest.mark.long) for size in (3, 5))]


class Service:
    def __init__(self, cluster):
        self.cluster, self.client, self.commits, self.writers = cluster, cluster.observer, 0, {}
        cluster[1].open_db().exec("CREATE TABLE rows(k); CREATE TABLE accounts(a); CREATE TABLE steps(a)")
        self.client.ok("session", addresses=cluster.list, timeout=TIMEOUT_MS)
        self.client.ok("client", addresses=cluster.list)
        self.write(SimpleNamespace(worker=self.client, label="client", options={}), "remote")
        for node in cluster.nodes:
            self.write(node)

    def write(self, node, kind="rows"):
        options = node.options | {"timeout": TIMEOUT_MS}
        self.writers[node.worker] = self.cluster.write(node, kind, rate=10, addresses=self.cluster.list, options=options)

    def end_writer(self, worker):
        worker.ok("stop_writers")
        del self.writers[worker]

    def step(self, op, worker=None, **arguments):
        """Runs the command in that process, or on the client, during a transaction."""
        self.client.ok("session_exec", sql="BEGIN IMMEDIATE; INSERT INTO steps VALUES (1)")
        with before_timer(NODE_TIMEOUT):
            reply = (worker or self.client).send(op, **arguments)
            reply.arrived.wait(OPEN_FOR)
            self.client.ok("session_exec", sql="COMMIT")
            reply.ok()
        self.commits += 1

    def restart(self, *nodes):
        for node in nodes:
            node.worker.quit()
        self.cluster.start().settle()
        for node in nodes:
            self.write(node)

    def check(self):
        for name, count in [(name, len(self.cluster.records(name))) for name in self.writers.values()]:
            wait_until(lambda name=name, count=count: len(self.cluster.records(name)) > count, 30, f"{name} continues")
        member = next(node for node in self.cluster.nodes if node.worker in self.writers).open_db()
        for worker in list(self.writers):
            self.end_writer(worker)
        calls = self.cluster.all_records("rows") + self.cluster.all_records("remote")
        assert [f"{call}: {call.error}" for call in calls if call.outcome != checkers.DONE] == []
        assert checkers.check_rows(calls, [row["k"] for row in member.query("SELECT k FROM rows")]) == []
        assert len(member.query("SELECT a FROM steps")) == self.commits


@contextmanager
def serving(work, size, **options):
    # With this latency a busy machine causes no election.
    with voters(work, size, network_latency_ms=200, **options) as cluster:
        service = Service(cluster)
        yield service
        service.check()


def transfer(service, cluster):
    for member, (_, role) in reversed(cluster.members().items()):
        if role == VOTER:
            service.step("transfer", id=member)
            assert cluster.leader().id == member


def hand_over(service, cluster):
    leader = cluster.leader()
    service.step("handover", leader.worker)
    assert cluster.leader() is not leader or len(cluster.nodes) == 1


def restart_each(service, cluster):
    for node in cluster.nodes:
        service.end_writer(node.worker)
        service.step("stop", node.worker)
        service.restart(node)


def join(service, cluster):
    new = cluster.add_node(list=cluster.list, options=cluster[1].options)
    service.step("start", new.spawn())
    service.write(new)
    cluster.settle()
    return new


def add_and_remove(service, cluster):
    new = cluster.add_node(options=cluster[1].options).start()
    service.step("add", id=new.id, address=new.address)
    assert new.id in cluster.members()
    service.step("remove", id=new.id)
    assert new.id not in cluster.members()


def assign_roles(service, cluster):
    new = join(service, cluster)
    for role in (VOTER, STANDBY):
        service.step("assign", id=new.id, role=role)


def replace_leader(service, cluster):
    join(service, cluster)
    leader = cluster.leader()
    service.end_writer(leader.worker)
    service.step("remove", id=leader.id)
    assert leader.id not in cluster.members(",".join(cluster.addresses))


@contextmanager
def stopping_all(service, cluster):
    """No transaction can outlast the majority, so the writers end first. A single write waits for the next start."""
    for worker in list(service.writers):
        service.end_writer(worker)
    with before_timer(NODE_TIMEOUT):
        yield
    waiting = service.client.send("session_exec", sql="INSERT INTO steps VALUES (1)")
    service.restart(*cluster.nodes)
    waiting.ok()
    service.commits += 1


def stop_all_together(service, cluster):
    with stopping_all(service, cluster):
        for reply in [node.worker.send("stop") for node in cluster.nodes]:
            reply.ok()


def stop_all_in_turn(service, cluster):
    leader, followers = cluster.leader(), cluster.followers()
    with stopping_all(service, cluster):
        service.step("stop", leader.worker)
        for node in followers:
            node.stop()


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    "operation",
    [transfer, hand_over, restart_each, add_and_remove, assign_roles, replace_leader, stop_all_together, stop_all_in_turn],
)
def test_a_planned_operation_causes_no_error(tmp_path, operation, size):
    with serving(tmp_path, size) as service:
        operation(service, service.cluster)


@pytest.mark.parametrize("size", SIZES)
def test_a_new_worker_takes_the_leaders_node_over_without_an_error(tmp_path, size):
    with serving(tmp_path, size, shared=1) as service:
        node = service.cluster.leader()
        old, node.worker = node.worker, None
        service.write(node.start())
        service.end_writer(old)
        service.step("stop", old)
        old.quit()
