"""Several hosts that use `open`: lone nodes that get one list, a host that leaves, and what their starts log."""

import fcntl
import itertools
import os
import random
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import pytest
from support import free_address, wait_until
from support.harness import SLOW_TIMERS
from support.program import run
from support.seeds import chosen_seed
from support.sharing import Interpreter, Raised, runner

LOG_TO_FILE = """
import logging
logging.basicConfig(filename={!r}, level=logging.INFO)
db.log_to(logging.getLogger())
"""
REFUSED = "founded a cluster of its own"
SAME_LIST = "the same list, in the same order"


def cases(quick, *values):
    """Returns all combinations of the values. Those outside `quick` are marked as long."""
    return [pytest.param(*it, marks=[] if it in quick else [pytest.mark.long]) for it in itertools.product(*values)]


class Host:
    def __init__(self, directory, stack):
        self.dir, self.stack, self.address, self.workers = directory, stack, free_address(), []
        self.log = directory.with_suffix(".log")

    def start(self, cluster=(), **keys):
        """Adds a worker, in which `c` is the connection."""
        keys |= {"dir": str(self.dir), "address": self.address, "cluster": [it.address for it in cluster or [self]]}
        worker = self.stack.enter_context(closing(Interpreter()))
        self.workers.append(worker)
        worker(LOG_TO_FILE.format(str(self.log)))
        worker(f"c = db.open('app.db', autocommit=True, **{keys!r})")
        return worker

    def write(self, value):
        self.workers[-1](f"c.execute('CREATE TABLE IF NOT EXISTS t (a)'); c.execute('INSERT INTO t VALUES ({value})')")

    def rows(self):
        return self.workers[-1]("[a for (a,) in c.execute('SELECT a FROM t ORDER BY a')]")

    def voters(self):
        done = run("status", self.dir)
        return sum(" voter " in line and "127." in line for line in done.stdout.splitlines())

    def wait_for_log(self, text, seconds=20):
        wait_until(lambda: text in self.log.read_text(), seconds, self.log.read_text)

    def warnings(self):
        return [line for line in self.log.read_text().splitlines() if not line.startswith("INFO")]

    def empty(self):
        """Follows the advice of the refusal, and returns the renamed directory."""
        renamed = self.dir.rename(self.dir.with_suffix(".old"))
        self.dir.mkdir()
        for path in [*renamed.glob("*.crt"), *renamed.glob("*.key")]:
            shutil.copy(path, self.dir)
        return renamed


def leave(workers, how="pass"):
    for worker in workers:
        worker.send(f"{how}; sys.exit()")
    assert [worker.process.wait(120) for worker in workers] == [0] * len(workers)


def stop(*hosts, how="pass"):
    leave([host.workers.pop() for host in hosts for _ in host.workers[:]], how)


def form(hosts, **keys):
    for host in hosts:
        host.start(hosts, **keys)
    wait_for_votes(hosts)


def wait_for_votes(hosts):
    def is_stored(host):
        with suppress(FileNotFoundError):
            return (host.dir / "cluster.yaml").read_text().count("Role: 0") == len(hosts) and not (host.dir / "join").exists()

    wait_until(lambda: all(map(is_stored, hosts)) and hosts[0].voters() == len(hosts), 20)


@pytest.fixture
def make_hosts(tmp_path):
    with ExitStack() as stack:

        def make(count, tls=False):
            hosts = [Host(tmp_path / f"host{number}", stack) for number in range(count)]
            if tls:
                names = [f"{it.dir.name},{it.address.split(':')[0]}" for it in hosts]
                assert run("certs", tmp_path / "certs", *names).returncode == 0
                for host in hosts:
                    shutil.copytree(tmp_path / "certs" / host.dir.name, host.dir)
            return hosts

        yield make


def run_alone(hosts, have_data, **keys):
    for number, (host, has_data) in enumerate(zip(hosts, have_data, strict=True)):
        host.start(**keys)("c.execute('SELECT * FROM sqlite_schema').fetchall()")
        if has_data:
            host.write(number)
    stop(*hosts)


def refusal(worker):
    try:
        worker("c.execute('SELECT * FROM sqlite_schema').fetchall()")
    except Raised as error:
        # A statement that runs at the moment of the refusal is interrupted.
        return None if str(error).endswith("1009: interrupted") else str(error)
    return None


@pytest.mark.parametrize(("first", "second", "loser_runs"), cases([(False, True, True)], *[[False, True]] * 3))
def test_one_of_two_lone_nodes_refuses_calls(make_hosts, first, second, loser_runs):
    hosts, have_data = make_hosts(2, tls=loser_runs), (first, second)
    run_alone(hosts, have_data)
    winner, loser = hosts[::-1] if have_data == (False, True) else hosts
    if loser_runs:
        workers = [loser.start(hosts), loser.start(hosts)]
        winner.start(hosts)
        errors = [wait_until(lambda it=it: refusal(it)) for it in workers]
    else:
        winner.start(hosts)
        with pytest.raises(Raised) as caught:
            loser.start(hosts)
        workers, errors = [], [str(caught.value)]
    for error, (host, has_data) in itertools.product(errors, zip(hosts, have_data, strict=True)):
        assert REFUSED in error
        assert f"{host.address} {'has data' if has_data else 'is empty'}" in error
    winner.write(7)
    stop(winner)
    assert all(REFUSED in refusal(it) for it in workers)


@pytest.mark.parametrize(("kept", "tls"), cases([(0, True)], [0, 2], [False, True]))
@pytest.mark.long
def test_the_advice_makes_one_cluster_of_three_lone_nodes(make_hosts, tmp_path, kept, tls):
    hosts = make_hosts(3, tls)
    run_alone(hosts, [True] * 3)
    hosts[0].start(hosts)
    for host in hosts[1:]:
        with pytest.raises(Raised, match=f"rename {host.dir}, .*crt and .*key files.*dqlitepy extract.*stop all hosts"):
            host.start(hosts)
    if kept:
        stop(*hosts)
        record = hosts[kept].dir / "replaced"
        assert str(record) in run("doctor", hosts[kept].dir).stdout
        record.unlink()
    for number, host in enumerate(hosts):
        if number != kept:
            stop(host)
            done = run("extract", host.empty(), tmp_path / f"saved{number}")
            assert done.returncode == 0, done.stderr
            with closing(sqlite3.connect(tmp_path / f"saved{number}" / "app.db")) as saved:
                assert saved.execute("SELECT a FROM t").fetchall() == [(number,)]
        if not host.workers:
            host.start(hosts)
    wait_for_votes(hosts)
    hosts[1].write(7)
    assert [host.rows() for host in hosts] == [[kept, 7]] * 3


def test_the_origin_of_a_clone_that_continues_joins_with_another_id(make_hosts):
    """The clone has kept the id that an empty node derives from the origin's address."""
    clone, origin = hosts = make_hosts(2)
    run_alone([origin], [True])
    shutil.copytree(origin.dir, clone.dir)
    shutil.rmtree(origin.dir)
    clone.start(hosts)
    with suppress(Raised):
        origin.start(hosts, timeout=1)
    origin.wait_for_log("is a member already")
    stop(origin)
    origin.empty()
    origin.start(hosts, node_id=2)
    assert origin.rows() == [0]


def prepare(hosts, kinds):
    """Gives each host a directory of its kind, and returns its rows. "unused" has run alone, but has no data."""
    image, rows = Host(hosts[0].dir.with_name("image"), hosts[0].stack), {}
    for number, (host, kind) in enumerate(zip(hosts, kinds, strict=True)):
        rows[host] = [] if "empty" in kind or "unused" in kind else [9] if "clone" in kind else [number]
        if kind == "empty":
            continue
        source, address = image if "clone" in kind else host, host.address
        if "moved" in kind:
            host.address = image.address
        if not source.dir.exists():
            source.start()
            for value in rows[host]:
                source.write(value)
            stop(source)
        if source is image:
            shutil.copytree(image.dir, host.dir)
        host.address = address
        if "moved" in kind:
            done = run("move", "--yes", "--address", address, host.dir)
            assert done.returncode == 0, done.stderr
    return rows


def start_unless_refused(host, hosts, **keys):
    try:
        host.start(hosts, **keys)
    except Raised as error:
        if REFUSED not in str(error):
            raise
        stop(host)


def is_refused(host):
    return (host.dir / "replaced").exists()


KINDS = ["empty", "empty", "lone", "unused", "moved", "moved unused", "clone", "moved clone"]


@pytest.mark.parametrize("seed", cases([(0,), (2,), (7,)], range(24)))
def test_every_write_with_the_list_is_in_the_cluster_that_continues(make_hosts, seed):
    dice, hosts = random.Random(chosen_seed(seed)), make_hosts(3)
    kinds = dice.choices(KINDS, k=3)
    former, acknowledged, values = prepare(hosts, kinds), set(), itertools.count(10)
    print(kinds)

    def try_write(host):
        try:
            host.write(value := next(values))
        except Raised as error:
            if REFUSED in str(error):
                stop(host)
            return False
        acknowledged.add(value)
        print("acknowledged by", host.dir.name)
        return True

    def follow_advice_and_write():
        for host in hosts:
            if is_refused(host):
                stop(host)
            # Checks again, because a first write at the moment of the refusal revokes the refusal.
            if is_refused(host):
                host.empty()
                del former[host]
            if not host.workers:
                start_unless_refused(host, hosts, timeout=0.5)
        return all(host.workers and try_write(host) for host in hosts)

    for host in dice.choices(hosts, k=3) + dice.sample(hosts, 3):
        print("stop" if host.workers else "start", host.dir.name)
        if host.workers:
            stop(host) if dice.random() < 0.5 else host.workers.pop().kill()
        else:
            start_unless_refused(host, hosts, timeout=0.5)
        for writer in hosts:
            if dice.random() < 0.7 and writer.workers:
                try_write(writer)
    wait_until(follow_advice_and_write, 60, lambda: [it.log.read_text() for it in hosts])
    kept = [rows for host, rows in former.items() if kinds[hosts.index(host)] != "empty"]
    assert len(kept) == (kinds != ["empty"] * 3), "exactly one of the former databases continues"
    for host in hosts:
        host.start(hosts)
        assert acknowledged <= set(host.rows())
        assert [it for it in host.rows() if it < 10] == (kept[0] if kept else [])


@pytest.mark.parametrize(
    ("kind", "shared"), cases([("moved clone", True)], ["lone", "moved", "clone", "moved clone"], [False, True])
)
def test_a_refusal_lasts_and_each_command_explains_it(make_hosts, tmp_path, kind, shared):
    winner, loser = hosts = make_hosts(2)
    rows = prepare(hosts, [kind] * 2)
    winner.start(hosts)
    start_unless_refused(loser, hosts, shared=shared)
    wait_until(lambda: is_refused(loser))
    answers = [run("status", "--check", winner.dir), run("status", "--timeout", "1", loser.dir), run("doctor", loser.dir)]
    assert [it.returncode for it in answers] == [1, 3, 1]
    for text in (it.stdout + it.stderr for it in answers):
        assert "cannot be merged" in text
        assert "dqlitepy extract" in text
        assert "unusable" not in text
        assert "Damage" not in text
    stop(*hosts)
    with pytest.raises(Raised, match=REFUSED):
        loser.start(hosts, shared=shared)
    assert run("extract", loser.empty(), tmp_path / "saved").returncode == 0
    with closing(sqlite3.connect(tmp_path / "saved" / "app.db")) as saved:
        assert [a for (a,) in saved.execute("SELECT a FROM t")] == rows[loser]


@pytest.mark.parametrize("kind", cases([("lone",)], ["lone", "empty"]))
@pytest.mark.long
def test_a_lone_node_takes_no_write_and_no_member_before_the_first_host_answers(make_hosts, kind):
    first, second, third = hosts = make_hosts(3)
    prepare(hosts, [kind, "lone", "empty"])
    third.start(hosts)
    for _ in range(2):
        second.start(hosts, timeout=1)
        second.wait_for_log(f"it waits for {first.address}")
        with pytest.raises(Raised, match="has run alone"):
            second.write(7)
    done = run("status", "--timeout", "1", second.dir)
    assert f"put {second.address} first" in done.stdout + done.stderr
    assert "dqlitepy recover" not in done.stdout + done.stderr
    first.start(hosts)
    third.write(8)
    assert first.rows() == third.rows() == ([0, 8] if kind == "lone" else [1, 8])


def test_a_moved_node_without_a_cluster_id_waits_too(make_hosts):
    """go-dqlite's directories have no cluster id."""
    first, second = hosts = make_hosts(2)
    prepare(hosts, ["lone", "lone"])
    for path in second.dir.glob("cluster-id*"):
        path.unlink()
    second.address = free_address()
    second.start(hosts, timeout=1)
    with pytest.raises(Raised, match="has run alone"):
        second.write(7)
    first.start(hosts)
    wait_until(lambda: is_refused(second), 20, second.log.read_text)
    assert first.rows() == [0]


def test_the_host_that_continues_restarts_alone_but_its_clone_waits(make_hosts):
    first, winner, clone = hosts = make_hosts(3)
    prepare(hosts, ["unused", "lone", "empty"])
    winner.start(hosts)
    winner.wait_for_log(f"it waits for {first.address}")
    start_unless_refused(first, hosts)
    winner.write(7)
    stop(*hosts)
    winner.start(hosts)
    assert winner.rows() == [1, 7]
    stop(winner)
    shutil.copytree(winner.dir, clone.dir)
    clone.start([first, clone])
    clone.wait_for_log(f"it waits for {first.address}")


@pytest.mark.parametrize(("mistake", "tls"), [("others", False), ("itself first", True), ("localhost", False)])
def test_lists_without_exactly_one_founder_are_reported(make_hosts, mistake, tls):
    hosts = make_hosts(2, tls)
    with socket.create_server(("127.0.0.1", 0)) as free:
        alias = SimpleNamespace(address=f"localhost:{free.getsockname()[1]}")
    if mistake == "localhost":
        hosts[0].address = alias.address.replace("localhost", "127.0.0.1")
    for host, other in (hosts, hosts[::-1]):
        host.start({"others": [other], "itself first": [host, other], "localhost": [alias, hosts[1]]}[mistake], timeout=0.5)
    for host in hosts:
        host.wait_for_log(SAME_LIST)
        with pytest.raises(Raised, match=SAME_LIST):
            host.write(1)
        assert sum(SAME_LIST in line for line in host.warnings()) == 1
    stop(*hosts)
    form(hosts)


@pytest.mark.parametrize(("order", "loser_runs"), cases([(1, False)], [1, -1], [False, True]))
def test_lone_nodes_agree_although_each_lists_itself_first_or_last(make_hosts, order, loser_runs):
    winner, loser = hosts = sorted(make_hosts(2), key=lambda it: it.address)
    run_alone(hosts, [True, True])
    if loser_runs:
        worker = loser.start(hosts[::-order])
        winner.start(hosts[::order])
        assert REFUSED in wait_until(lambda: refusal(worker))
    else:
        winner.start(hosts[::order])
        with pytest.raises(Raised, match=REFUSED):
            loser.start(hosts[::-order])
    assert winner.rows() == [0]


def test_the_extension_waits_for_the_first_host_and_says_so(make_hosts):
    first, second = hosts = make_hosts(2)
    prepare(hosts, ["empty", "lone"])
    keys = f"dir={second.dir}&address={second.address}&cluster={first.address},{second.address}&timeout_ms=300"
    with closing(Interpreter()) as worker:
        worker(f"import sqlite3; db.register_vfs(); c = sqlite3.connect('file:app.db?vfs=dqlitepy&{keys}', uri=True)")

        def cause():
            assert refusal(worker)
            return worker("c.execute('PRAGMA dqlitepy_error').fetchone()[0]")

        said = wait_until(lambda: "has run alone" in (text := cause()) and text)
        assert "is still starting" in said
        assert first.address in said
        first.start(hosts)
        assert first.rows() == [1]


def test_the_winners_warning_agrees_with_the_refusal(make_hosts):
    winner, other = hosts = make_hosts(2)
    run_alone(hosts, [True, True])
    other.start()
    winner.start(hosts)
    winner.wait_for_log("is alone in its cluster")
    warning = "".join(winner.warnings())
    assert "cannot be merged" in warning
    assert other.address in warning
    assert "dqlitepy add" not in warning


def test_only_one_lone_node_continues_under_auto_too(make_hosts):
    hosts = make_hosts(2)
    run_alone(hosts, [True, True])
    hosts[0].start(hosts, bootstrap="auto")
    start_unless_refused(hosts[1], hosts, bootstrap="auto")
    wait_until(lambda: is_refused(hosts[1]), 20, "the refusal")
    assert hosts[0].rows() == [0]


def test_a_waiting_founder_does_not_prevent_a_recovery(make_hosts):
    first, survivor, _ = hosts = make_hosts(3, tls=True)
    form([first, survivor])
    survivor.write(7)
    stop(first)
    stop(survivor)
    first.empty()
    first.log.write_text("")
    first.start(hosts)
    first.wait_for_log("it waits for")
    done = run("recover", "--yes", survivor.dir)
    assert done.returncode == 0, done.stderr
    survivor.start(hosts)
    assert first.rows() == [7]


@pytest.mark.long
def test_a_recovered_survivor_yields_to_no_lone_node(make_hosts):
    first, survivor = hosts = make_hosts(2)
    form(hosts)
    survivor.write(7)
    stop(first)
    stop(survivor)
    assert run("recover", "--yes", survivor.dir).returncode == 0
    first.empty()
    first.start()
    first.write(1)
    survivor.start(hosts)
    assert survivor.rows() == [7]


@pytest.mark.parametrize(
    ("workers", "how"),
    cases([("together", "pass")], ["unshared", "one", "together", "runner first"], ["pass", "db.shutdown()"]),
)
@pytest.mark.long
def test_one_of_two_hosts_continues_when_the_other_leaves(make_hosts, workers, how):
    hosts = make_hosts(2)
    keys = {"shared": workers != "unshared"}
    # An unshared node's `open` would wait for the other founder.
    hosts[0].start(hosts, **keys, bootstrap="force")
    hosts[1].start(hosts, **keys)
    wait_for_votes(hosts)
    # The leader leaves, then a follower, and then the leader again, just after the other's return.
    for value, (leaving, staying) in enumerate([hosts, hosts, hosts[::-1]]):
        if workers in ("together", "runner first"):
            leaving.start(hosts, **keys)
            leaving.start(hosts, **keys)
        if workers == "runner first":
            leave([leaving.workers.pop(0)], how)
        stop(leaving, how=how)
        staying.write(value)
        leaving.start(hosts, **keys)
        if value != 1:
            wait_for_votes(hosts)
    assert [host.rows() for host in hosts] == [[0, 1, 2]] * 2


def test_the_last_worker_waits_for_the_files_of_one_that_is_exiting(make_hosts):
    staying, leaving = hosts = make_hosts(2)
    form(hosts, **SLOW_TIMERS)
    last = leaving.start(hosts, **SLOW_TIMERS)
    last.pause()
    leaving.workers[0].kill()
    # The kernel releases an exiting process's locks one by one.
    with open(leaving.dir / "dqlite-lock") as files:
        fcntl.flock(files, fcntl.LOCK_EX)
        last.send("sys.exit()")
        os.kill(last.pid, signal.SIGCONT)
        with pytest.raises(subprocess.TimeoutExpired):
            last.process.wait(0.5)
    assert last.process.wait(120) == 0
    assert (leaving.dir / "handed-over").exists()
    staying.write(1)


@pytest.mark.long
def test_a_member_that_has_just_started_takes_the_lead(make_hosts):
    first, second = hosts = make_hosts(2)
    form(hosts)
    for _ in range(12):
        stop(second)
        second.start(hosts)
        worker = first.workers[0]
        worker("client = c.host.client()")
        worker(f"other = lambda: next(it for it in client.cluster() if it.address == {second.address!r})")
        wait_until(lambda it=worker: it("other().role == db.VOTER"))
        worker("client.transfer(other().id)")


def test_a_host_keeps_its_vote_while_a_worker_stays(make_hosts):
    first, second = hosts = make_hosts(2)
    form(hosts)
    staying = second.start(hosts)
    staying.pause()
    assert runner(second.dir) != staying.pid
    leave([second.workers.pop(0)])
    assert not (second.dir / "handed-over").exists()
    with pytest.raises(Raised):
        first.start(hosts, timeout=0.5)("c.execute('CREATE TABLE t (a)')")


@pytest.mark.parametrize(("count", "tls"), cases([(1, False), (3, True)], [1, 2, 3], [False, True]))
def test_starts_and_restarts_log_no_warning(make_hosts, count, tls):
    hosts = make_hosts(count, tls)
    form(hosts)
    for value, host in enumerate(hosts):
        host.start(hosts)
        host.write(value)
        stop(host)
        if count == 3:
            assert hosts[value - 1].voters() == 3
        host.start(hosts)
        wait_for_votes(hosts)
    if count == 2:
        wait_until(lambda: any("has 2 voters" in it.log.read_text() for it in hosts))
    stop(*hosts)
    form(hosts)
    assert hosts[0].rows() == list(range(count))
    stop(*hosts, how="db.shutdown()")
    assert [host.warnings() for host in hosts] == [[]] * count


@pytest.mark.long
def test_slow_hosts_cause_a_warning_only_after_a_minute(make_hosts):
    first, second, third = hosts = make_hosts(3, tls=True)
    run_alone([first], [True])
    first.start(hosts)
    second.start(hosts)
    first.wait_for_log("has 2 voters")
    third.start(hosts)
    wait_for_votes(hosts)
    stop(third)
    first.wait_for_log(f"{third.address} does not answer")
    stop(first, second)
    first.start(hosts)
    first.wait_for_log("has had no leader")
    second.start(hosts)
    first.wait_for_log("has a leader again")
    assert [host.warnings() for host in hosts] == [[]] * 3
    [warning] = wait_until(lambda: first.warnings() + second.warnings(), 30)
    assert f"{third.address} does not answer" in warning


@pytest.mark.needs("ip")
def test_a_start_does_not_warn_of_waived_tls(tmp_path):
    code = "import libdqlitepy as db" + LOG_TO_FILE.format(str(tmp_path / "log"))
    code += f"db.open('a.db', dir={str(tmp_path / 'data')!r}, address='127.0.0.1:9001', bind='0.0.0.0:9001', require_tls=False)"
    isolated = ["unshare", "-n", *(["-r"] if os.geteuid() else []), "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    subprocess.run([*isolated, sys.executable, "-c", code], check=True, timeout=120)
    [line] = [it for it in (tmp_path / "log").read_text().splitlines() if "does not use TLS" in it]
    assert line.startswith("INFO")
