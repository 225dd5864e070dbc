"""A cluster is founded only with the answers of all listed hosts, and one thread can still start them in turn."""

import itertools
import os
import random
import shutil
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import dqlitepy
import libdqlitepy
import pytest
from libdqlitepy._library import check, lib
from support import end, free_address, host_and_port, wait_until
from support.harness import NOLEADER, Cluster
from support.seeds import chosen_seed

VOTER = 0
both_kinds = pytest.mark.parametrize("shared", [False, True], ids=["own", "shared"])
both_places = pytest.mark.parametrize("number", [0, 1], ids=["founder", "joiner"])


class Hosts:
    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.addresses = [free_address() for _ in range(3)]

    def node(self, number, call_ms=0, **options):
        options = {"cluster": self.addresses, **options}
        node = self.stack.enter_context(closing(libdqlitepy.Node(self.addresses[number], self.folder / str(number), **options)))
        check(lib.dqlitepy_node_set_timeout(node.handle, call_ms))
        return node

    def start(self, number, call_ms=0, **options):
        node = self.node(number, call_ms, **options)
        node.start()
        node.open_db("test.db")
        return node

    def start_shim(self, number, **options):
        """Starts a node of the package dqlitepy."""
        node = dqlitepy.Node(
            self.addresses[number],
            self.folder / str(number),
            node_id=number + 1,
            **options,
        )
        self.stack.callback(end, node)
        node.start()
        return node


@pytest.fixture
def hosts(tmp_path):
    with ExitStack() as stack:
        yield Hosts(tmp_path, stack)


def roles(address):
    with libdqlitepy.Client([address]) as client:
        return {member.address: member.role for member in client.cluster()}


def check_one_database(nodes):
    nodes[0].exec("CREATE TABLE t(a)")
    for node in nodes:
        node.exec("INSERT INTO t VALUES (1)")
    assert [node.query("SELECT count(*) AS n FROM t") for node in nodes] == [[{"n": len(nodes)}]] * len(nodes)


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
def test_dqlitepy_starts_three_listed_nodes_in_turn(hosts, order):
    nodes = []
    for number in order:
        nodes.append(hosts.start_shim(number, cluster=hosts.addresses))
        nodes[-1].open_db("test.db")
    assert set(roles(hosts.addresses[0])) == set(hosts.addresses)
    check_one_database(nodes)


@pytest.mark.parametrize("lists_first", [False, True])
def test_dqlitepy_adds_nodes_to_a_lone_one(hosts, lists_first):
    nodes = [hosts.start_shim(0)]
    nodes += [hosts.start_shim(number, cluster=hosts.addresses[:1] if lists_first else None) for number in (1, 2)]
    with dqlitepy.Client(hosts.addresses[:1]) as client:
        for node in nodes[1:]:
            client.add(node.id, node.address)
        assert len(client.cluster()) == 3
    for node in nodes:
        node.open_db("test.db")
    check_one_database(nodes)


def test_dqlitepy_opens_the_directory_of_a_waiting_founder_again(hosts):
    hosts.start_shim(0, cluster=hosts.addresses)
    nodes = [hosts.start_shim(number, cluster=hosts.addresses) for number in range(3)]
    for node in nodes:
        node.open_db("test.db")
    check_one_database(nodes)


def test_shared_nodes_start_in_turn(hosts):
    nodes = [hosts.start(number, shared=True) for number in range(3)]
    assert set(roles(hosts.addresses[0])) == set(hosts.addresses)
    check_one_database(nodes)


@pytest.mark.parametrize("options", [{}, {"bootstrap": libdqlitepy.BOOTSTRAP_AUTO}], ids=["default", "auto"])
def test_a_first_host_that_has_lost_its_disk_acknowledges_no_write_alone(hosts, options):
    nodes = [hosts.start(number) for number in range(3)]
    nodes[0].exec("CREATE TABLE t AS SELECT 'kept' AS a")
    wait_until(lambda: set(roles(hosts.addresses[0]).values()) == {VOTER}, 30, "three voters")
    for node in nodes:
        node.stop()
    shutil.rmtree(hosts.folder / "0")
    first = hosts.start(0, 300, **options)
    with pytest.raises(libdqlitepy.Error, match="DQLITEPY_BOOTSTRAP=force"):
        first.exec("CREATE TABLE lost(a)")
    for node in nodes[1:]:
        node.start()
    first.start()
    with closing(libdqlitepy.connect(first, "test.db")) as db:
        assert db.execute("SELECT name FROM sqlite_schema").fetchall() == [("t",)]


@both_kinds
@both_places
def test_calls_name_the_absent_host_and_the_remedy(hosts, number, shared):
    node = hosts.start(number, 300, shared=shared, start_timeout_ms=3000)
    socket.create_connection(host_and_port(node.address)).close()
    for call in (
        lambda: node.exec("CREATE TABLE t(a)"),
        lambda: libdqlitepy.connect(node, "test.db"),
        node.start,
    ):
        with pytest.raises(
            libdqlitepy.Error,
            match=f"{hosts.addresses[2]}.*What to do: start.*bootstrap=force",
        ) as refusal:
            call()
        assert refusal.value.code == NOLEADER


@both_kinds
@both_places
def test_a_statement_waits_for_the_last_host(hosts, number, shared):
    node = hosts.start(number, shared=shared)
    with ThreadPoolExecutor() as pool:
        statement = pool.submit(node.exec, "CREATE TABLE t(a)")
        hosts.start(1 - number)
        assert not statement.done()
        last = hosts.start(2)
        statement.result()
    assert last.query("SELECT * FROM t") == []


@both_kinds
@both_places
@pytest.mark.parametrize("ending", ["stop", "close"])
def test_a_waiting_node_hands_over_forks_and_ends(hosts, number, shared, ending):
    node = hosts.start(number, shared=shared)
    node.handover()
    held, holding = os.pipe()
    if not (child := os.fork()):
        os.close(holding)
        os.read(held, 1)
        os._exit(0)
    try:
        with ThreadPoolExecutor() as pool:
            statement = pool.submit(node.exec, "CREATE TABLE t(a)")
            getattr(node, ending)()
            assert getattr(statement.exception(), "code", None) != NOLEADER and statement.exception()
        # The child lives, and must not keep the port.
        check_one_database([hosts.start(it) for it in range(3)])
    finally:
        os.close(held), os.close(holding)
        assert os.waitpid(child, 0)[1] == 0


def test_a_founders_later_failure_reaches_each_call_until_the_stop(hosts):
    first = hosts.start(0)
    (hosts.folder / "0").write_text("a file in place of the directory")
    others = [hosts.start(1), hosts.node(2, start_timeout_ms=300)]
    with suppress(libdqlitepy.Error):
        others[1].start()
    for call in (
        lambda: first.exec("CREATE TABLE t(a)"),
        first.open_db,
        first.start,
        first.handover,
    ):
        with pytest.raises(libdqlitepy.Error, match=str(hosts.folder / "0")):
            call()
    assert first.state()["state"] == "failed"
    first.stop()
    (hosts.folder / "0").unlink()
    first.start()
    first.exec("CREATE TABLE t(a)")
    assert others[0].query("SELECT * FROM t") == []


@both_kinds
def test_a_later_refusal_of_the_join_reaches_the_next_statement(hosts, shared):
    twin = hosts.start(1, shared=shared, node_id=7)
    hosts.start(0, cluster=[], node_id=7)
    with pytest.raises(libdqlitepy.Error, match="is a member already"):
        twin.exec("CREATE TABLE t(a)")


def test_the_variable_forces_a_founding_and_a_setting_overrides_it(hosts, monkeypatch):
    monkeypatch.setenv("DQLITEPY_BOOTSTRAP", "force")
    second = hosts.start(1, bootstrap=libdqlitepy.BOOTSTRAP_NEVER)
    assert second.state()["state"] == "joining"
    first = hosts.start_shim(0, cluster=hosts.addresses)
    first.open_db("test.db")
    check_one_database([first, second])
    monkeypatch.setenv("DQLITEPY_BOOTSTRAP", "always")
    with pytest.raises(
        libdqlitepy.Error,
        match=r"DQLITEPY_BOOTSTRAP is .always.; it must be unanimous, never or force",
    ):
        hosts.node(2)


def test_a_start_beside_a_leader_joins_although_a_host_is_absent(hosts):
    hosts.start(0, cluster=[])
    assert hosts.start(1).state()["state"] == "running"


@both_kinds
def test_a_handover_before_the_join_leaves_the_node_without_a_vote(tmp_path, address, shared):
    with (
        Cluster(tmp_path, 1, {"timeout": 10_000}, listed=False) as cluster,
        ThreadPoolExecutor() as pool,
    ):
        first = cluster[1].start().open_db()
        first.worker.pause()
        with closing(
            libdqlitepy.Node(
                address,
                tmp_path / "second",
                cluster=[first.address, address],
                shared=shared,
            )
        ) as second:
            start = pool.submit(second.start)
            wait_until(
                lambda: (tmp_path / "second/join").exists() and is_listening(address),
                30,
                "the join begins",
            )
            with suppress(libdqlitepy.Error):
                second.handover()
            first.worker.resume()
            start.result()
            assert roles(first.address)[address] != VOTER
            second.stop()
            first.exec("CREATE TABLE t(a)")
            second.start()
            wait_until(
                lambda: roles(first.address)[address] == VOTER,
                30,
                "the next start takes the vote",
            )


def is_listening(address):
    with suppress(libdqlitepy.Error), libdqlitepy.Client([address]) as client:
        return client.status(address)


@both_kinds
def test_a_close_at_any_moment_of_the_join_leaves_the_other_host_a_majority(tmp_path, shared):
    chance = random.Random(chosen_seed(1))
    with (
        libdqlitepy.Node(free_address(), tmp_path / "first") as first,
        libdqlitepy.Client([first.address]) as client,
    ):
        first.open_db("test.db")
        for turn in range(8):
            address = free_address()
            second = libdqlitepy.Node(
                address,
                tmp_path / str(turn),
                cluster=[first.address, address],
                shared=shared,
            )

            def start(node=second):
                with suppress(libdqlitepy.Error):
                    node.start()

            (starting := threading.Thread(target=start)).start()
            deadline = time.monotonic() + 30
            while not (tmp_path / str(turn) / "info.yaml").exists() and time.monotonic() < deadline:
                time.sleep(0.001)
            time.sleep(chance.uniform(0, 0.06))
            second.close()
            starting.join()
            first.exec(f"CREATE TABLE t{turn}(a)")
            if address in roles(first.address):
                client.remove(second.id)
