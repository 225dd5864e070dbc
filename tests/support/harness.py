"""A cluster of separate processes, on the loopback network or in network namespaces (network.py).

    with voters(tmp_path, 3, network_latency_ms=20) as cluster:
        db = cluster.connect("app.db")      # the driver that ships; on the loopback network only
        leader = cluster.settle()           # before each fault; a Node, and cluster[1] is the first
        leader.kill()
        leader.start()

Each node runs in worker.py, which takes commands as lines of JSON and lists the options; program.py has nodes that run
`dqlitepy serve`. With `network=Namespaces`, `cluster.net` has the faults of the network.
"""

import contextlib
import ctypes
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from . import checkers, settling
from .network import Loopback
from .paths import LIBRARY
from .waiting import BUSY, wait_until

HERE = Path(__file__).resolve().parent

OK, INVALID, NOTFOUND, MISUSE, NOLEADER, SHUTDOWN, STOPPED, INTERNAL = 0, 2, 3, 4, 5, 6, 7, 8
TIMEOUT, UNKNOWN, RETRY, TRANSACTION_LOST, SQL = 100, 101, 102, 103, 1000
FORCE = 2  # DQLITEPY_BOOTSTRAP_FORCE

# What a call in a storm may take beyond its own deadline, on a machine that is busy with other things.
SLACK = 20.0

# Options for tests that are not about timers: raft's election timeout is 5 minutes, and heartbeats replace no leader. A leader
# is still replaced at once when its process ends.
SLOW_TIMERS = {"network_latency_ms": 20_000}


def die_with_parent():
    """For a child: SIGKILL when the thread that started it ends."""
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)


class Reply:
    """The answer to a command."""

    def __init__(self, worker, command):
        self.worker, self.command = worker, command
        self.arrived = threading.Event()
        self.code = self.error = self.value = self.began = self.seconds = None

    def fill(self, answer):
        for name, value in answer.items():
            if name != "id":
                setattr(self, name, value)
        self.arrived.set()

    def wait(self, seconds=60.0):
        """Itself, once the answer is there. That none comes is a failure of the test; a worker that ended is code -2."""
        if not self.arrived.wait(seconds * BUSY):
            raise AssertionError(f"no answer within {seconds * BUSY} s: {self}")
        return self

    def ok(self, seconds=60.0):
        """The value of a call that succeeded."""
        self.wait(seconds)
        assert self.code == OK, str(self)
        return self.value

    def __str__(self):
        outcome = f"code {self.code} after {self.seconds:.2f} s: {self.error}" if self.code is not None else "no answer"
        return f"{self.worker.label}: {self.command['op']} {self.command['with']}: {outcome}"


class Worker:
    """A process in a namespace. Make it on the main thread: it dies with the thread that made it."""

    counter = itertools.count(1)

    def __init__(self, net, number, work, label, library=LIBRARY):
        self.label, self.work = label, Path(work)
        self.stderr = self.work / f"{label}.{next(self.counter)}.stderr"
        self.log = self.work / f"{label}.log"
        self.log_start = self.log.stat().st_size if self.log.exists() else 0
        with open(self.stderr, "wb") as stderr:
            self.process = subprocess.Popen(
                [*net.enter(number), sys.executable, str(HERE / "worker.py"), str(self.log)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=dict(os.environ, DQLITEPY_LIBRARY=str(library), PYTHONFAULTHANDLER="1"),
            )
        self.numbers = itertools.count(1)
        self.waiting = {}
        self.lock = threading.Lock()
        self.ended = False
        self.stopped = False
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        with self.process.stdout:
            for line in self.process.stdout:
                if line.endswith(b"\n"):  # a kill may cut the last one off
                    answer = json.loads(line)
                    self.waiting.pop(answer["id"]).fill(answer)
        with self.lock:
            self.ended = True
            left, self.waiting = self.waiting, {}
        for reply in left.values():
            reply.fill({"code": -2, "error": "the process ended", "seconds": 0.0})

    def send(self, op, **arguments):
        """A reply to wait for."""
        number = next(self.numbers)
        command = {"id": number, "op": op, "with": arguments}
        reply = Reply(self, command)
        with self.lock:
            if not self.ended:
                self.waiting[number] = reply
        try:
            self.process.stdin.write(json.dumps(command).encode() + b"\n")
            self.process.stdin.flush()
        except (OSError, ValueError):
            pass
        if self.ended and self.waiting.pop(number, reply) is reply and not reply.arrived.is_set():
            reply.fill({"code": -2, "error": "the process ended", "seconds": 0.0})
        return reply

    def call(self, op, **arguments):
        return self.send(op, **arguments).wait()

    def ok(self, op, **arguments):
        return self.send(op, **arguments).ok()

    @property
    def alive(self):
        return self.process.poll() is None

    def pause(self):
        """Afterwards none of its threads runs."""
        self.process.send_signal(signal.SIGSTOP)
        self.stopped = True
        wait_until(lambda: os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT), 10, "a pause")

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.stopped = False

    def kill(self):
        """SIGKILL, and wait until nothing of it is left."""
        self.process.kill()
        self.process.wait(30)

    def quit(self):
        """The process ends by itself, with whatever runs in it."""
        if self.stopped:
            self.resume()
        try:
            self.process.stdin.close()
        except OSError:
            pass
        try:
            self.process.wait(40)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"{self.label} did not end within 40 s of the end of its input") from None

    def died(self):
        """How it ended, if that was not on our command."""
        code = self.process.poll()
        if code in (None, 0, -signal.SIGKILL):
            return None
        return f"{self.label} ended with {code}: {self.said()}"

    def said(self):
        return self.stderr.read_text(errors="replace")[-4000:] if self.stderr.exists() else ""


class Process(Worker):
    """Another program than worker.py. It takes signals and no commands, and all of its output goes to its log."""

    def __init__(self, command, log, **settings):
        self.label, self.log, self.stopped = log.stem, log, False
        with open(log, "ab") as output:
            self.log_start = output.tell()
            self.process = subprocess.Popen(command, stdout=output, stderr=output, preexec_fn=die_with_parent, **settings)

    def died(self):
        return None

    def said(self):
        return ""


class Node:
    """A member: its identity stays, its processes come and go."""

    def __init__(self, cluster, number, id=None, list=None, options=None, address=None):
        self.cluster, self.number = cluster, number
        self.id = number if id is None else id
        self.address = address or cluster.net.address(number)
        self.dir = cluster.work / f"node{number}-{self.id}"
        self.list = list
        self.options = dict(options or {})
        self.worker = None
        self.label = f"node{number}"
        self.library = LIBRARY

    def spawn(self):
        """A new process in which the node exists and does not run."""
        assert self.worker is None or not self.worker.alive, f"{self.label} has a process"
        self.worker = Worker(self.cluster.net, self.number, self.cluster.work, self.label, self.library)
        self.cluster.workers.append(self.worker)
        self.worker.ok(
            "create",
            id=self.id,
            address=self.address,
            dir=str(self.dir),
            cluster=self.list,
            options=self.options,
        )
        return self.worker

    def begin(self):
        """Start in a new process; the reply to wait for."""
        return self.spawn().send("start")

    def start(self, seconds=60.0):
        """Waits until it has joined. The first node of a new cluster is forced to found it, because no other one runs yet."""
        is_first = all(node.worker is None for node in self.cluster.nodes) and (self.list or "").startswith(f"{self.address},")
        if is_first and "bootstrap" not in self.options and not (self.dir / "info.yaml").exists():
            return self.found(seconds)
        self.begin().ok(seconds)
        return self

    def found(self, seconds=60.0):
        """Founds a cluster without the listed nodes that do not answer. Later processes have the default again."""
        self.spawn().ok("set_option", option="bootstrap", value=FORCE)
        self.worker.send("start").ok(seconds)
        return self

    def open_db(self, db="test.db"):
        self.worker.ok("open_db", db=db)
        return self

    def exec(self, sql):
        return self.worker.ok("exec", sql=sql)

    def query(self, sql):
        return self.worker.ok("query", sql=sql)

    def stop(self):
        self.worker.ok("stop")

    def kill(self):
        self.worker.kill()

    def metric(self, name):
        """The first value of dqlitepy_node_NAME. Those of raft are not told while the node's loop is busy."""
        told = wait_until(lambda: self.worker.ok("metrics").get(f"dqlitepy_node_{name}"), 30, f"{self} tells its {name}")
        return told["samples"][0]["value"]

    def log(self):
        """The log of its present process."""
        return self.worker.log.read_bytes()[self.worker.log_start :].decode(errors="replace")

    def ask_for_commit(self):
        """A readiness probe makes the leader say what is committed. Otherwise it does so with its next entry or tick."""
        self.worker.call("probe")

    def targets(self):
        return settling.Targets(self.options.get("voters", 3), self.options.get("standbys", 3))

    def wipe(self):
        shutil.rmtree(self.dir)

    @property
    def alive(self):
        return self.worker is not None and self.worker.alive

    def __repr__(self):
        return f"node {self.id} at {self.address}"


class Cluster:
    """A network with `size` nodes that know each other by one list, and an observer on a host of its own."""

    def __init__(self, work, size=3, options=None, listed=True, network=Loopback, node=Node):
        self.work = Path(work)
        self.work.mkdir(parents=True, exist_ok=True)
        self.workers = []
        self.observed = set()
        self.closed = False
        self.writers = itertools.count(1)
        self.net = network(size)
        try:
            self.list = ",".join(self.net.address(number) for number in range(1, size + 1))
            cluster_list = self.list if listed else None
            self.nodes = [node(self, number, list=cluster_list, options=options) for number in range(1, size + 1)]
            self.observer_host = self.net.grow()
            self.observer = Worker(self.net, self.observer_host, self.work, "observer")
            self.workers.append(self.observer)
        except BaseException:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        self.finish(failed=kind is not None)

    def finish(self, failed=False):
        """The end, which is clean only if no process died by itself or wrote anything."""
        if self.closed:
            return
        try:
            deaths = [death for death in (worker.died() for worker in self.workers) if death]
            noises = [f"{worker.label} wrote: {worker.said()}" for worker in self.workers if worker.said()]
        finally:
            self.close()
        if not failed:
            assert not deaths and not noises, "; ".join(deaths + noises)
        elif deaths or noises:
            print("also:", "; ".join(deaths + noises))

    def close(self):
        self.closed = True
        for worker in self.workers:
            if worker.alive:
                worker.process.kill()
        for worker in self.workers:
            worker.process.wait(120)
            if worker.process.stdin:
                with contextlib.suppress(OSError):
                    worker.process.stdin.close()
        self.net.close()

    def __getitem__(self, number):
        return self.nodes[number - 1]

    @property
    def addresses(self):
        return [node.address for node in self.nodes]

    def add_node(self, **settings):
        """One more host with a node."""
        node = Node(self, self.net.grow(), **settings)
        self.nodes.append(node)
        return node

    def start(self, seconds=60.0):
        """All that have no process, at once."""
        for reply in [node.begin() for node in self.nodes if not node.alive]:
            reply.ok(seconds)
        return self

    def wait_for_voters(self, count=None):
        """Until so many members vote, by default all. Before that, the loss of one may be the loss of the majority."""
        count = count or len(self.nodes)
        wait_until(lambda: [role for _, role in self.members().values()].count(0) == count, 30, self.members)
        return self

    def settle(self, without=(), roles=True, seconds=30.0, embedded=()):
        """Waits until the roles are assigned, all copies agree on leader and term, and each has applied what is committed.

        Returns the leader. Nodes without a process and paused ones are left out, and so are those in `without`: name there
        the nodes that are stopped, cut off or no members. `roles=False` accepts any roles, for tests that assign them.
        `embedded` names the members that run in the test's own process, any of which may win an election.
        """
        nodes = [node for node in self.nodes if node.alive and not node.worker.stopped and node not in without]
        nodes += embedded
        listed = ",".join(node.address for node in nodes)
        progress, obstacle = settling.Progress(), None

        def obstacle_under(leader):
            reply = self.watch("cluster", listed)
            if reply.code != OK:
                return str(reply)
            members = {member["address"]: member for member in reply.value}
            if strangers := [node for node in nodes if node.address not in members]:
                return f"{strangers} are not among the members {reply.value}"
            assigned = [members[node.address]["role"] for node in nodes]
            if roles and (missing := settling.missing_role(assigned, len(members), leader.targets())):
                return missing
            statuses = {}
            for node, role in zip(nodes, assigned):
                if role != settling.SPARE:
                    reply = self.watch("status", listed, address=node.address)
                    if reply.code != OK:
                        return str(reply)
                    statuses[members[node.address]["id"]] = reply.value
                    if node.alive and reply.value["applied_index"] != reply.value["last_index"]:
                        node.ask_for_commit()
            return progress.lag(members[leader.address]["id"], statuses)

        def settled():
            nonlocal obstacle
            leader = self.find_leader(listed)
            obstacle = obstacle_under(leader) if leader in nodes else f"none of {nodes} leads"
            return None if obstacle else leader

        return wait_until(settled, seconds, lambda: f"the cluster settles: {obstacle}")

    def status(self, node):
        """What the node reports of itself: leader, term, last_index, applied_index and more (dqlitepy_client_status)."""
        return self.watch("status", address=node.address).ok()

    def make_leader(self, node, embedded=()):
        """Settles with this node as the leader. A transfer fails if the node does not win its election in time."""

        def leads():
            if self.settle(embedded=embedded) is node:
                return True
            # A member of the program chooses its id itself.
            ids = {address: number for number, (address, _) in self.members().items()}
            self.watch("transfer", id=ids[node.address])
            return False

        wait_until(leads, 20, f"{node} leads")

    def connect(self, database="test.db", **options):
        """A connection from this process, with autocommit unless the options say otherwise."""
        import libdqlitepy

        return libdqlitepy.connect(addresses=self.addresses, database=database, **{"autocommit": True, **options})

    def watch(self, op, addresses=None, **arguments):
        """A client call of the observer."""
        addresses = addresses or self.list
        if addresses not in self.observed:
            self.observer.ok("client", addresses=addresses, name=addresses)
            self.observed.add(addresses)
        return self.observer.call(op, name=addresses, **arguments)

    def forget_client(self, addresses):
        """Lets the next call with these addresses use a new client, which has used no cluster yet."""
        self.observer.ok("client_close", name=addresses)
        self.observed.discard(addresses)

    def is_up(self, node):
        """Whether its door is open, whatever it is behind it."""
        return self.observer.ok("connects", address=node.address)

    def leader(self, seconds=20.0, addresses=None):
        """The node that leads, once there is one."""
        found = wait_until(lambda: self.find_leader(addresses), seconds, "a leader")
        return found

    def find_leader(self, addresses=None):
        reply = self.watch("leader", addresses)
        if addresses and reply.code == OK and reply.value not in addresses.split(","):
            # A client stays with a leader that is cut off for as long as that one claims to lead. A new one asks the list first.
            self.forget_client(addresses)
        return next((node for node in self.nodes if reply.code == OK and node.address == reply.value), None)

    def members(self, addresses=None, seconds=20.0):
        """id: (address, role)"""
        replies = []

        def ask():
            replies[:] = [self.watch("cluster", addresses)]
            return replies[0].code == OK

        wait_until(ask, seconds, lambda: str(replies[0]))
        return {member["id"]: (member["address"], member["role"]) for member in replies[0].value}

    def note(self, text):
        """A line of the controller between those of the nodes' logs."""
        with open(self.work / "notes.log", "a") as notes:
            notes.write(f"{time.monotonic():.3f} {text}\n")

    def write(self, node, kind="rows", **settings):
        """A writer in the node's process; its name. A name is used once, so that its records have a file of their own."""
        name = f"{node.label}-{kind}-{next(self.writers)}"
        node.worker.ok("write", writer=name, kind=kind, file=str(self.work / f"{name}.records"), **settings)
        return name

    def records(self, name):
        return checkers.load(self.work / f"{name}.records")

    def all_records(self, kind):
        files = sorted(self.work.glob(f"*-{kind}-*.records"))
        return [operation for file in files for operation in checkers.load(file)]

    def followers(self):
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]


def voters(work, size=3, **options):
    """A settled cluster on the loopback network, for a with statement."""
    cluster = Cluster(work, size, options)
    try:
        cluster.start().settle()
        return cluster
    except BaseException:
        cluster.close()
        raise
