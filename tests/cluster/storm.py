"""A storm: random faults under writers on all nodes, and afterwards the proof that nothing was lost, doubled or torn, and that
no call failed without need (availability.py).

    tests/cluster/storm.py [--seed N] [--seconds 60] [--nodes 3] [--load KIND=WRITERSxRATE,...] [--faults kill,pause,...]
                           [--pace 1] [--calm 0] [--busy] [--runs 1] [--keep DIR] [--tls] [--rtt MS] [--snapshots ENTRIES]
                           [--earlier LIBRARY | --go-dqlite | --shared]

The seed decides which faults come, when, upon whom and how long; what the machine makes of them is its own business. With
`--nodes 3,5` clusters of both sizes live through it side by side; `--runs 5` is five storms one after another, with the
seeds N to N + 4. `--load rows=6x0,bank=1x50` has six writers of rows on each node that never rest, one that makes 50
transfers a second, and of registers, whose checker bears no more than some tens of operations a second, the usual one.
`--pace 0.2` multiplies all rates by 0.2, so that a long storm needs little processor time. Each fault still meets
some calls. `--busy` also accepts missed deadlines, late interrupts and the effects of unplanned elections, for a machine or a
load that leaves no processor time free.
The kind "remote" runs on a host without a node. "sqlite_nested" and "sqlite_attached" write to all databases within one transaction,
and "sqlite_report" is a slow reader. The faults "lone writer" and "distant writer" (with `--rtt`) take a minute or more.
The kinds "replay" and "sales" share a database, and store the values that they have read; the first has replay, and the second competes
without it. Half of the other sessions have replay too.
There are three databases with a bank and registers. Each process reads all of them, in every read mode.
With an even number of nodes all of them vote. Otherwise three do, the next three are stand-bys, and the seventh is a spare.
With `--shared` two processes with writers share each host's node, and the one that does not run it answers reads by itself. The fault
"recycle" replaces the one that runs it, "kill runner" and "pause runner" hit only that one, and "empty" deletes the node's directory too.
`--snapshots 64` takes one every 64 entries and keeps as many, so that members that return get one. With `--earlier` the last node runs
that libdqlitepy.so, and with `--go-dqlite` it is a dqlite-demo.
`--rtt 20` delays the links by about that round trip, each by another amount, so that some followers get entries late.
Each host then has a second process, which reads the node's copy through the extension and outlives its kills.
Most writes of the kind "flag" change nothing, and "sqlite_vacuum" and "sqlite_shrink" run VACUUM.
The kinds that begin with "sqlite_" use the extension through Python's sqlite3, unless a member is go-dqlite. The extension then starts the
nodes; it is only a client if they need options that a marker lacks: with an even number, `--snapshots` or `--shared`.
`--tls` encrypts all connections; its certificates come from the program of `make shell`. TMPDIR says where records and
databases are. Exit code 0 if every check holds, 1 if one does not, 77 if clusters cannot be tested here. Prints the seed,
what was done, what came of it and the verdict. With a fault the records and logs stay in the directory that is named.
"""

import argparse
import copy
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
import types
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from cluster import availability  # noqa: E402
from cluster.go_member import GoMember  # noqa: E402
from cluster.own_copy import neighbour  # noqa: E402
from support import PROGRAM, checkers, harness, wait_until  # noqa: E402
from support.harness import OK  # noqa: E402
from support.network import Namespaces, why_not_even_unshared  # noqa: E402
from support.seeds import fresh_seed  # noqa: E402
from support.settling import VOTER  # noqa: E402
from support.sharing import runner  # noqa: E402
from support.slow_links import SlowLinks, why_no_slow_links  # noqa: E402
from support.worker import BOUNDED, LINEARIZABLE, LOCAL_ONLY  # noqa: E402

ACCOUNTS, BALANCE = 8, 100
COPIES = 8000  # of its key in a large row's value
CALL = 5.0  # the deadline of the writers' calls, in seconds
BACK = 60.0  # within this everything must be well after the last fault
RETURN = 90  # seconds within which the leadership leaves a distant host
SKIPPED = 77
# Of each node: how many writers of each kind, and the operations of each in a second; 0: as many as it can.
LOAD = {"rows": (1, 10.0), "bank": (1, 10.0), "register": (1, 10.0), "slow": (1, 0.2), "large": (1, 0.2),
        "local": (1, 5.0), "copy": (1, 20.0), "bounded": (1, 50.0), "counter": (2, 20.0), "flag": (1, 4.0),
        "sqlite_rows": (1, 3.0), "sqlite_bank": (1, 3.0), "sqlite_register": (1, 3.0), "sqlite_large": (1, 0.1),
        "sqlite_copy": (1, 10.0), "sqlite_bounded": (1, 20.0), "sqlite_flag": (1, 2.0), "sqlite_vacuum": (1, 0.05),
        "sqlite_shrink": (1, 1.0), "sqlite_nested": (1, 0.3), "sqlite_attached": (1, 0.3), "sqlite_report": (1, 0.05),
        "remote": (3, 10.0), "replay": (1, 2.0), "sales": (1, 0.3)}
SQLITE = "sqlite_"
DATABASES = ("test.db", "second.db", "third.db")
# These readers run once for each database, and divide their rate among them.
IN_EACH_DATABASE = ("local", "copy", "bounded")
# These writers use another database on each node.
IN_ONE_DATABASE = ("bank", "register")
OF_NEIGHBOURS = ("sqlite_register", "sqlite_copy", "sqlite_bounded")
OF_SIBLINGS = ("rows", "bank", "register", "counter", "local", "copy", "bounded", "replay", "sales")
# Beside a shared node, these writers take one of these read modes: that of `open`, or one that accepts any data with their own writes.
SHARED_READS = {"bank": [(LINEARIZABLE, 0)], "register": [(LINEARIZABLE, 0)], "counter": [(BOUNDED, 600_000)],
                "copy": [(LINEARIZABLE, 0), (LINEARIZABLE | LOCAL_ONLY, 0)]}
IN_WORKER = "worker_reads"
COUNTERS = ("replays", "replay_mismatches", "detoured_reads", IN_WORKER)
IN_ALL_DATABASES = ("nested", "attached")
# These writers hold the write lock for much of the time, so they have their own database.
SALES, SALES_DATABASE = ("replay", "sales"), "sales.db"
LONG_WRITERS = (*SALES, "sqlite_nested", "sqlite_attached", "slow", "sqlite_vacuum")
# Besides an unknown outcome the extension may only report SQLITE_BUSY, SQLITE_INTERRUPT and SQLITE_IOERR.
SQLITE_ERRORS = (5, 9, 10)
# Whose writers insert into the table of rows.
ROWS = ("rows", "slow", "large")
WRITES = ("insert", "slow", "large", "transaction", "transfer", "write", "cas", "increment", "sale")
# The writes of the kinds "vacuum" and "shrink", which the report does not count.
UPKEEP = ("vacuum", "create", "grow", "delete")

# Name: (how often, seconds it lasts). "leader" in a name: it befalls whoever leads just then.
FAULTS = {
    "kill": (4, (0.0, 3.0)),
    "kill leader": (3, (0.0, 3.0)),
    "kill minority": (1, (0.5, 4.0)),
    "kill all": (1, (0.0, 1.0)),
    "pause": (2, (0.2, 5.0)),
    "pause leader": (2, (0.2, 8.0)),
    "stop": (2, (0.0, 3.0)),
    "stop leader": (2, (0.0, 2.0)),
    "stop and start": (1, (0.0, 0.5)),
    "unplug": (1, (0.3, 6.0)),
    "unplug leader": (1, (0.3, 8.0)),
    "partition": (3, (0.5, 8.0)),
    "split leader": (1, (0.5, 8.0)),
    "cut": (1, (0.5, 6.0)),
    "cut leader": (1, (0.5, 6.0)),
    "reset": (2, (0.0, 0.5)),
    "reset around paused leader": (1, (0.0, 2.5)),
    "reject leader": (2, (0.3, 3.0)),
    "transfer leader": (4, (0.5, 4.0)),
    "interrupt": (2, (0.5, 3.0)),
    "isolate leader": (2, (2.0, 8.0)),
    "break link": (2, (2.0, 9.0)),
    "lone writer": (0.4, (44.0, 46.0)),
    "distant writer": (0.2, (44.0, 46.0)),
    "recycle": (2, (0.0, 1.0)),
    "recycle leader": (3, (0.0, 1.0)),
    "kill runner": (2, (0.0, 2.0)),
    "kill runner of leader": (1, (0.0, 2.0)),
    "pause runner": (2, (1.0, 4.0)),
    "pause runner of leader": (2, (1.0, 4.0)),
    "empty": (1, (0.5, 2.0)),
}
OF_SHARED_NODES = [name for name in FAULTS if "runner" in name or name.startswith(("recycle", "empty"))]
# The faults that need no second member.
OF_ONE_MEMBER = ("kill", "pause", "stop", "stop and start", "unplug", "reset", "interrupt", "recycle", "kill runner", "pause runner")


# What no storm of a minute does without, however its dice fall.
NAMED = ("kill leader", "pause leader", "stop leader", "unplug leader", "partition", "split leader", "cut leader", "reset",
         "reject leader", "transfer leader", "interrupt", "isolate leader", "recycle leader", "kill runner", "pause runner",
         "pause runner of leader", "empty")

# Each of these operations has to succeed at least once, and which kind of writer does it. The report says how many did.
OPERATIONS = {"insert": "rows", "transaction": "rows", "transfer": "bank", "total": "bank", "read": "register", "write": "register",
              "cas": "register", "slow": "slow", "large": "large", "local total": "bounded", "increment": "counter", "sale": "replay"}


@dataclass
class Fault:
    after: float  # seconds of calm before it
    name: str
    lasts: float
    dice: int  # decides whom it befalls


def plan(seed, seconds, wanted, calm=0.0, nodes=3, shared=False):
    """The faults of a run: the same for the same seed. Each of those named comes once before any comes again by chance."""
    rng = random.Random(seed)
    names = [name for name in FAULTS if name in wanted or name.split()[0] in wanted] if wanted else list(FAULTS)
    names = [name for name in names if (nodes > 1 or name in OF_ONE_MEMBER) and (shared or name not in OF_SHARED_NODES)]
    names = [name for name in names if nodes > 2 or name != "empty"]  # the others must be a majority
    if not names:
        raise ValueError(f"this cluster can have none of the faults {wanted}")
    first = [name for name in (NAMED if nodes > 1 else OF_ONE_MEMBER) if name in names]
    rng.shuffle(first)
    faults, spent = [], 0.0
    while True:
        name = first.pop() if first else rng.choices(names, [FAULTS[name][0] for name in names])[0]
        fault = Fault(calm + rng.uniform(0.2, 4.0), name, rng.uniform(*FAULTS[name][1]), rng.getrandbits(32))
        spent += fault.after + fault.lasts
        if spent > seconds and faults:
            return faults
        faults.append(fault)


def parse_load(text):
    """The load with what "rows=6x0,bank=1x50" changes of the usual one."""
    load = dict(LOAD)
    for part in filter(None, text.split(",")):
        kind, _, setting = part.partition("=")
        writers, _, rate = setting.partition("x")
        if kind not in LOAD:
            raise ValueError(f"{part}: there are {', '.join(LOAD)}")
        load[kind] = int(writers), float(rate)
    return load


@dataclass
class Outcome:
    counts: Counter = field(default_factory=Counter)
    faults: Counter = field(default_factory=Counter)
    wrong: list = field(default_factory=list)
    unknown: Counter = field(default_factory=Counter)  # increments, by cause
    excused: Counter = field(default_factory=Counter)  # failures, by reason
    counters: Counter = field(default_factory=Counter)  # of all processes
    longest: float = 0.0
    seconds: float = 0.0  # that the writers wrote

    @property
    def writes(self):
        """Acknowledged ones; a transaction is one."""
        return sum(self.counts[f"{way}{op} {checkers.DONE}"] for op in WRITES for way in ("", SQLITE))


@dataclass
class Members:
    """How the nodes differ from the usual ones."""

    snapshots: int | None = None
    earlier: Path | None = None
    go_dqlite: bool = False
    rtt: float = 0
    shared: bool = False
    library: Path = harness.LIBRARY


def is_ours(node):
    return not isinstance(node, GoMember)


class Storm:
    def __init__(self, cluster, seed, load, say, databases=DATABASES[:1], pace=1.0, members=Members()):
        self.databases, self.pace, self.members = databases, pace, members
        self.events = []  # for availability.py
        self.wrong = []
        self.copies = COPIES
        self.database_of = {}  # by writer
        self.counters = {}  # the last counters of each process
        self.dice = random.Random(seed)
        self.cluster, self.seed, self.load, self.say = cluster, seed, load, say
        self.net = cluster.net
        self.faults = Counter()
        self.neighbours = []
        self.siblings = []  # the second process of each shared node
        self.paused = []  # (node, from, to)
        self.epoch = time.monotonic()
        self.has_sales = any(kind in SALES and writers for kind, (writers, _) in load.items())
        self.has_extension = any(kind.startswith(SQLITE) and writers for kind, (writers, _) in load.items())

    def prepare(self, go_dqlite=False):
        for node in self.cluster.nodes if self.has_extension else ():
            node.id = self.cluster.observer.ok("generate_id", address=node.address)
        for reply in [self.begin(node) for node in self.cluster.nodes]:
            reply.ok(BACK)
        if go_dqlite:
            self.cluster.nodes.append(GoMember(self.cluster).start())
            wait_until(lambda: self.cluster.members().get(self.cluster.nodes[-1].id), BACK, "go-dqlite joins")
        schema = (
            "CREATE TABLE rows(k TEXT, v TEXT); CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INTEGER); "
            "CREATE TABLE ledger(k TEXT, source INTEGER, target INTEGER, amount INTEGER); "
            "CREATE TABLE registers(id INTEGER PRIMARY KEY, v TEXT); CREATE TABLE counters(k TEXT PRIMARY KEY, n INTEGER); "
            "CREATE TABLE parts(k TEXT); "
            + "".join(f"INSERT INTO accounts VALUES({number}, {BALANCE}); " for number in range(ACCOUNTS))
        )
        if self.has_sales:
            self.cluster[1].open_db(SALES_DATABASE).exec(
                "CREATE TABLE items(id INTEGER PRIMARY KEY, sold); "
                "CREATE TABLE sales(id INTEGER PRIMARY KEY, k NOT NULL, item, seen_id, seen_sold); CREATE INDEX keys ON sales(k)"
            )
        for db in reversed(self.databases):
            self.cluster[1].open_db(db).exec(schema)
        self.epoch = time.monotonic()
        for node in filter(is_ours, self.cluster.nodes):
            self.start_writers(node)
        for node in self.cluster.nodes if self.members.shared else ():
            sibling = copy.copy(node)
            sibling.worker, sibling.label = None, f"sibling{node.number}"
            self.siblings.append(sibling)
        self.restart(self.siblings)
        if "remote" in self.load:
            self.neighbours.append(types.SimpleNamespace(worker=self.cluster.observer, label="remote0", number=0))
            self.start_writers(self.neighbours[-1])

    def begin(self, node):
        return node.spawn().send("sqlite_start") if self.has_extension and not node.options else node.begin()

    def start_neighbour(self, node):
        self.neighbours.append(types.SimpleNamespace(worker=neighbour(node), label=f"beside{node.number}", number=node.number))
        self.start_writers(self.neighbours[-1])

    def delay(self, node):
        self.net.shape(node.number, rtt=self.members.rtt * (node.number % 3), jitter=self.members.rtt / 4)

    def processes(self):
        return [node for node in self.cluster.nodes + self.siblings + self.neighbours if is_ours(node) and node.worker.alive]

    def with_siblings(self, nodes):
        return [one for one in self.siblings if self.cluster_number(one.number) in nodes] + nodes

    def runner_of(self, node):
        """Returns the one of the host's processes that runs its node."""
        processes = {one.worker.process.pid: one for one in self.with_siblings([node])}
        return wait_until(lambda: processes.get(runner(node.dir)), BACK, "a process runs the node")

    def processes_hit(self, fault, victims):
        return [self.runner_of(victims[0])] if "runner" in fault.name else self.with_siblings(victims)

    def kinds_of(self, node):
        if node in self.neighbours:
            return OF_NEIGHBOURS if node.number else ("remote",)
        if node in self.siblings:
            return [kind for kind in OF_SIBLINGS if kind in self.load]
        return [kind for kind in self.load if kind != "remote"]

    def start_writers(self, node):
        for kind in self.kinds_of(node):
            writers, rate = self.load[kind]
            databases = self.databases_of(node, kind)
            settings = {"rate": rate * self.pace / len(databases), "seed": self.seed, "options": {"timeout": int(CALL * 1000)}}
            if self.members.shared and node not in self.neighbours:
                settings["options"] |= node.options
            # A register gets the same number of operations at any pace.
            settings |= {"period": 4.0 / self.pace, "accounts": ACCOUNTS, "copies": self.copies, "epoch": self.epoch}
            settings |= {"addresses": self.cluster.list, "others": databases if kind == "sqlite_report" else self.databases[1:]}
            if self.pace < 1:  # three slow rows must fit into availability.TURN
                settings["letters"] = 1500, 4000
            settings["staggered"] = len(self.databases) > 1  # so many writers at once would queue for seconds
            for db in databases * writers:
                # The kind "shrink" has a database of its own.
                place = {} if db == DATABASES[0] else {"db": db}
                settings["replay"] = kind == "replay" or (not kind.startswith(("sales", SQLITE)) and self.dice.random() < 0.5)
                if self.members.shared and kind in SHARED_READS:
                    settings["reads"] = self.dice.choice(SHARED_READS[kind])
                self.database_of[self.cluster.write(node, kind, **place, **settings)] = db

    def databases_of(self, node, kind):
        if kind in SALES:
            return (SALES_DATABASE,)
        if kind.removeprefix(SQLITE) in IN_ONE_DATABASE:
            return (self.databases[(node.number + kind.startswith(SQLITE)) % len(self.databases)],)
        return self.databases if kind.removeprefix(SQLITE) in IN_EACH_DATABASE else self.databases[:1]

    def blow(self, faults, seconds, busy):
        # The plan does not know how long restarts take, which adds up in a long storm. A short one gets all its faults.
        end = time.monotonic() + max(seconds, 600)
        for fault in faults:
            if time.monotonic() > end:
                return
            time.sleep(fault.after)
            self.read_counters()
            rng = random.Random(fault.dice)
            victims = self.choose(fault.name, rng)
            what = f"{fault.name} {[node.number for node in victims]} {fault.lasts:.2f} s"
            self.cluster.note(what)
            self.say(f"{time.monotonic() - self.epoch:7.2f} s: {what}")
            self.faults[fault.name] += 1
            roles = {} if busy else self.roles()  # the question waits for an election to end, which faults should meet too
            self.meet_fault(rng)
            event = availability.Event(fault.name, {node.number for node in victims}, time.monotonic(), **roles)
            self.events.append(event)
            getattr(self, "do_" + fault.name.split()[0])(fault, victims, rng)
            event.ended = time.monotonic()

    def roles(self):
        members, leader = self.cluster.members(seconds=BACK).values(), self.cluster.leader(BACK)
        return {"voters": {node.number for node in self.cluster.nodes if (node.address, VOTER) in members}, "leader": leader.number}

    def read_counters(self):
        """A killed process takes its counters with it."""
        for node in self.processes():
            self.counters[node.worker] = Counter(node.worker.ok("counters", names=COUNTERS))

    def hurry(self, kinds, processes):
        """Lets these writers make their next call now."""
        writers = [writer for writer in self.database_of if writer.split("-")[1] in kinds]
        for node in processes:
            node.worker.send("hurry", writers=writers)

    def meet_fault(self, rng):
        """A light load would seldom have a call under way. Only a few long transactions begin, whatever the cluster's size,
        because the queue for a lock must stay shorter than a call's deadline."""
        if self.pace >= 1:
            return
        processes = self.processes()
        for node in processes:
            self.hurry(["remote", *rng.sample(sorted(set(LOAD) - set(LONG_WRITERS)), 3)], [node])
        members = [node for node in processes if node not in self.neighbours]
        for kind in (*SALES, SQLITE + rng.choice(IN_ALL_DATABASES), rng.choice(LONG_WRITERS)) if members else ():
            self.hurry([kind], [rng.choice(members)])

    def choose(self, name, rng):
        nodes = self.cluster.nodes
        if name == "kill all":
            return nodes
        if name == "reset":
            return rng.sample(nodes, rng.randint(1, len(nodes)))
        if name == "interrupt":
            return list(filter(is_ours, nodes))
        if name in ("kill minority", "partition"):
            return rng.sample(nodes, rng.randint(1, len(nodes) // 2))
        if name == "empty":
            self.cluster.settle(seconds=BACK)
        if name in ("break link", "lone writer", "distant writer"):
            leader = self.cluster.settle(roles=False, seconds=BACK)
            return rng.sample([node for node in nodes if node is not leader], min(2, len(nodes) - 1))
        leader = self.cluster.find_leader() if name.endswith("leader") else None
        return [leader or rng.choice(nodes)]

    # Each fault from its begin to its end.

    def do_kill(self, fault, victims, rng):
        victims = self.processes_hit(fault, victims)
        for node in victims:
            node.worker.process.kill()
        for node in victims:
            node.kill()
        time.sleep(fault.lasts)
        self.restart(victims)

    def restart(self, nodes):
        replies = [self.begin(node) for node in nodes if is_ours(node)]
        for node in nodes:
            if not is_ours(node):
                node.start()
        for reply in replies:
            reply.ok(BACK)
        for node in filter(is_ours, nodes):
            self.start_writers(node)

    def do_empty(self, fault, victims, rng):
        """A frozen worker misses that its node is replaced by one without data. It may fail afterwards, but must read nothing old."""
        first = self.runner_of(victims[0])
        (survivor,) = [one for one in self.with_siblings(victims) if one is not first]
        began = time.monotonic()
        survivor.worker.pause()
        first.kill()
        first.wipe()
        self.restart([first])
        survivor.worker.resume()
        self.paused.append((survivor, began, time.monotonic()))
        self.hurry(OF_SIBLINGS, [survivor])
        time.sleep(fault.lasts)
        survivor.kill()
        self.restart([survivor])
        self.cluster.settle(seconds=BACK)

    def do_pause(self, fault, victims, rng):
        began, victims = time.monotonic(), self.processes_hit(fault, victims)
        for node in victims:
            node.worker.pause()
        self.meet_fault(rng)
        time.sleep(fault.lasts)
        for node in victims:
            node.worker.resume()
            self.paused.append((node, began, time.monotonic()))

    def do_reset(self, fault, victims, rng):
        """Connections end, and new ones are fine; those of whom the leader knows nothing yet when it goes on, too."""
        if fault.name == "reset":
            self.net.reset(*[node.number for node in victims])
            time.sleep(fault.lasts)
            return
        began, victims = time.monotonic(), self.with_siblings(victims)
        for node in victims:
            node.worker.pause()
        self.net.reset(*[node.number for node in self.cluster.nodes if node not in victims])
        time.sleep(fault.lasts)
        for node in victims:
            node.worker.resume()
            self.paused.append((node, began, time.monotonic()))

    def do_reject(self, fault, victims, rng):
        """The others see resets and refusals, as if the leader's process had ended, while it goes on serving its own clients."""
        others = [node.number for node in self.cluster.nodes if node not in victims]
        self.net.reject(victims[0].number, others)
        time.sleep(fault.lasts)
        self.net.admit(victims[0].number, others)

    def replace_workers(self, workers, seconds, rng):
        """Each finishes its own calls and closes the shared node, as a worker of a web server does."""
        for one in workers:
            one.worker.ok("stop_writers")
        for one in workers:
            self.meet_fault(rng)
            time.sleep(rng.uniform(0, 0.05))
            one.stop()
            one.worker.quit()
        time.sleep(seconds)
        self.restart(workers)

    def do_recycle(self, fault, victims, rng):
        self.replace_workers([self.runner_of(victims[0])], fault.lasts, rng)

    def do_stop(self, fault, victims, rng):
        if self.members.shared:
            return self.replace_workers(self.with_siblings(victims), fault.lasts, rng)
        for node in filter(is_ours, victims):
            node.worker.ok("stop")
        if fault.name == "stop and start" and all(map(is_ours, victims)):
            time.sleep(fault.lasts)
            for node in victims:
                node.worker.ok("start")
            return
        for node in victims:
            node.worker.quit()
        time.sleep(fault.lasts)
        self.restart(victims)

    def do_unplug(self, fault, victims, rng):
        for node in victims:
            self.net.unplug(node.number)
        time.sleep(fault.lasts)
        for node in victims:
            self.net.plug(node.number)

    def do_partition(self, fault, victims, rng):
        self.events[-1].hosts = {node.number for node in victims}
        self.net.partition([number for number in range(1, self.net.size + 1) if self.cluster_number(number) not in victims],
                           [node.number for node in victims])
        time.sleep(fault.lasts)
        self.net.heal()

    def cluster_number(self, number):
        return next((node for node in self.cluster.nodes if node.number == number), None)

    def do_split(self, fault, victims, rng):
        """The leader with a minority on one side, or with half of an even number."""
        others = [node for node in self.cluster.nodes if node not in victims]
        friends = rng.sample(others, len(self.cluster.nodes) // 2 - 1)
        self.do_partition(fault, victims + friends, rng)

    def do_cut(self, fault, victims, rng):
        """What one sends to another no longer arrives."""
        others = [node for node in self.cluster.nodes if node not in victims]
        pairs = [(node.number, other.number) for node in victims for other in rng.sample(others, rng.randint(1, len(others)))]
        if rng.random() < 0.5:
            pairs = [(target, source) for source, target in pairs]
        for pair in pairs:
            self.net.cut(*pair)
        time.sleep(fault.lasts)
        for pair in pairs:
            self.net.mend(*pair)

    @contextmanager
    def broken_links(self, node, others):
        pairs = [pair for other in others for pair in ((node.number, other.number), (other.number, node.number))]
        for pair in pairs:
            self.net.cut(*pair)
        yield
        for pair in pairs:
            self.net.mend(*pair)

    def do_isolate(self, fault, victims, rng):
        """The leader loses the members, but not the clients on a host without a node."""
        with self.broken_links(victims[0], [node for node in self.cluster.nodes if node not in victims]):
            self.hurry(["remote"], self.neighbours)
            time.sleep(fault.lasts)

    def do_break(self, fault, victims, rng):
        """Two followers do not reach each other, which no call may notice."""
        with self.broken_links(victims[0], victims[1:]):
            time.sleep(fault.lasts)

    def write_alone(self, node, seconds):
        """Only this host commits, for long enough to attract the leadership. Then all writers start again."""
        for stop in [one.worker.send("stop_writers") for one in self.processes()]:
            stop.ok(BACK)
        self.database_of[self.cluster.write(node, "sqlite_rows", rate=3)] = DATABASES[0]
        time.sleep(seconds)
        node.worker.ok("stop_writers")
        for one in self.processes():
            self.start_writers(one)

    def do_lone(self, fault, victims, rng):
        """The only writing host does not reach another follower, which its leadership would cut off."""
        if self.has_extension:
            with self.broken_links(victims[0], victims[1:]):
                self.write_alone(victims[0], fault.lasts)
                self.hurry(["rows", "sqlite_rows"], victims)
                time.sleep(1.5 * CALL)

    def do_distant(self, fault, victims, rng):
        """A job on a distant host may take the leadership, but must not keep it."""
        if self.has_extension and self.members.rtt:
            self.net.shape(victims[0].number, rtt=200)
            self.write_alone(victims[0], fault.lasts)
            until = time.monotonic() + RETURN
            while (leads := self.cluster.leader() is victims[0]) and time.monotonic() < until:
                time.sleep(1)
            self.wrong += [f"the distant {victims[0]} still leads {RETURN} s after its job"] * leads
            self.delay(victims[0])

    def do_transfer(self, fault, victims, rng):
        """The lead goes to others and soon comes back, often while a statement of before still runs. Nothing is broken then, so
        there is no excuse for a leader that answers nobody."""
        others = [node for node in self.cluster.nodes if node not in victims]
        voters = self.roles()["voters"]
        others = [node for node in others if node.number in voters] or others
        until = time.monotonic() + fault.lasts
        while time.monotonic() < until:
            for node in (rng.choice(others), *victims):
                self.meet_fault(rng)
                self.cluster.watch("transfer", id=node.id)
                time.sleep(rng.uniform(0.0, 0.3))
        self.expect_writes(victims)

    def do_interrupt(self, fault, victims, rng):
        until = time.monotonic() + fault.lasts
        while time.monotonic() < until:
            rng.choice(victims).worker.ok("interrupt")
            time.sleep(rng.uniform(0.0, 0.2))

    def expect_writes(self, nodes):
        """Each has to write within a while, and by itself: the node's own handle is not one of the writers'."""
        replies = {}

        def writes(node):
            replies[node] = node.worker.call("open_db")
            if replies[node].code == OK:
                replies[node] = node.worker.call("exec", sql="UPDATE accounts SET balance = balance")
            return replies[node].code == OK

        for node in filter(is_ours, nodes):
            wait_until(lambda node=node: writes(node), BACK, lambda node=node: f"{node} is not well again: {replies[node]}")

    # Afterwards.

    def wait_for_successes(self):
        """On a busy machine some writers may have had no success between the faults."""
        for kind in [kind for kind, (writers, _) in self.load.items() if writers]:
            wanted = {op for op, of in OPERATIONS.items() if of == kind}
            used = {db for writer, db in self.database_of.items() if f"-{kind}-" in writer}

            def has_succeeded():
                done = [one for one in self.cluster.all_records(kind) if one.outcome == checkers.DONE]
                if {one.op for one in done} >= wanted and {self.database_of[one.writer] for one in done} == used:
                    return True
                self.hurry([kind], self.processes())
                return time.sleep(0.3)

            wait_until(has_succeeded, BACK / min(self.pace, 1), f"a success of each operation of {kind}")

    def calm(self):
        """Everything heals; each node writes once more by itself, and then the writers stop."""
        self.net.heal()
        for node in self.cluster.nodes:
            if not node.alive and not is_ours(node):
                node.start()
            assert node.alive, f"{node} is gone: {node.worker.said()}"
        healed = time.monotonic()
        self.expect_writes(self.cluster.nodes)
        self.say(f"all well again after {time.monotonic() - healed:.2f} s")
        self.wait_for_successes()
        stops = [node.worker.send("stop_writers") for node in self.processes()]
        for stop in stops:
            stop.ok(BACK)
        self.ended = time.monotonic()
        self.read_counters()

    def check(self, busy):
        outcome = Outcome(faults=self.faults, wrong=self.wrong, seconds=self.ended - self.epoch)
        outcome.counters = sum(self.counters.values(), Counter())
        if self.members.shared and not outcome.counters[IN_WORKER]:
            outcome.wrong.append("too little: no worker has answered a read in its own process")
        records = {kind: self.cluster.all_records(kind) for kind in LOAD}
        outcome.wrong += check_extension(records, self.load)
        for kind in [kind for kind in records if kind.startswith(SQLITE)]:
            records.setdefault(kind.removeprefix(SQLITE), []).extend(records.pop(kind))
        by_database = {
            db: {kind: [one for one in of_kind if self.database_of[one.writer] == db] for kind, of_kind in records.items()}
            for db in self.databases
        }
        snapshots = {db: [] for db in self.databases}
        for node in self.cluster.nodes if self.has_extension else ():
            for db, found in snapshots.items():
                held = self.read(node, lambda sql: node.worker.ok("sqlite_query", sql=sql, db=db))
                found.append((f"sqlite3 on node {node.number}", held))
        # What each node's database holds shows only while that node leads.
        for node in self.cluster.nodes:
            self.make_leader(node)
            outcome.wrong += self.check_sales(node, records) if self.has_sales else []
            for db, found in snapshots.items():
                found.append((f"node {node.number}", self.read(node, (node if is_ours(node) else self.cluster[1]).open_db(db).query)))
        for db, found in snapshots.items():
            outcome.counts["databases looked at"] += len(found)
            outcome.wrong += [f"{db}: {fault}" for fault in self.check_database(found, by_database[db])]
        operations = [operation for of_a_kind in records.values() for operation in of_a_kind]
        for operation in operations:
            outcome.counts[operation.outcome] += 1
            outcome.counts[f"{SQLITE * (SQLITE in operation.writer)}{operation.op} {operation.outcome}"] += 1
            if operation.code:
                outcome.counts[f"code {operation.code}"] += 1
        outcome.wrong += [f"torn: {one}" for one in records["shrink"] if one.op == "torn" and one.value]
        outcome.wrong += [f"changed amid a read: {one}" for one in records["report"] if one.value and one.value[0] != one.value[1]]
        for db in self.databases[1:]:
            parts = Counter(row["k"] for row in self.cluster[1].open_db(db).query("SELECT k FROM parts"))
            whole = [one for kind in IN_ALL_DATABASES for one in records[kind] if one.outcome == checkers.DONE]
            outcome.wrong += [f"{db}: lost or doubled: {one}" for one in whole if parts[one.details["keys"][0]] != 1]
        if not self.members.go_dqlite:
            self.check_availability(operations, outcome, busy)
        self.count_unknown(records["counter"], outcome)
        outcome.wrong += self.too_slow(operations)
        outcome.longest = self.longest_silence(operations)
        outcome.wrong += too_little(outcome, self.load)
        return outcome

    def check_sales(self, leader, records):
        query = (leader if is_ours(leader) else self.cluster[1]).open_db(SALES_DATABASE).query
        sold = {row["id"]: row["sold"] for row in query("SELECT * FROM items")}
        wrong = checkers.check_sales([one for kind in SALES for one in records[kind]], query("SELECT * FROM sales"), sold)
        return [f"{SALES_DATABASE}: node {leader.number}: {fault}" for fault in wrong]

    def check_availability(self, operations, outcome, busy):
        writes = [one for one in operations if one.op not in availability.READS]
        failures = sorted((one for one in operations if one.code), key=lambda one: one.ended)
        # A sale waits only for other sales, and holds up nobody else.
        sales, others = (
            availability.History(self.events, CALL, [one for one in writes if (one.op == "sale") == is_sale], busy)
            for is_sale in (True, False)
        )
        for operation in failures:
            if reason := (sales if operation.op == "sale" else others).excuse(operation):
                outcome.excused[reason] += 1
            else:
                when = f"at {operation.ended - self.epoch:.2f} s, after {operation.ended - operation.called:.2f} s"
                outcome.wrong.append(f"failed without need {when}: {operation} in {operation.phase}: {operation.error}")

    def check_database(self, snapshots, records):
        wrong = [f"{place}: {fault}" for place, held in snapshots for fault in self.judge(held, records)]
        if any(held != snapshots[0][1] for _, held in snapshots):
            wrong.append("the nodes differ in what they hold")
        wrong += checkers.check_registers(records["register"] + records["local"] + records["flag"])
        return wrong + checkers.check_local_totals(records["copy"] + records["bounded"], records["bank"], ACCOUNTS * BALANCE)

    def count_unknown(self, increments, outcome):
        """Only a leader or a writer of another release leaves an outcome unknown without saying why."""
        is_mixed = any(not is_ours(node) or node.library != harness.LIBRARY for node in self.cluster.nodes)
        for operation in increments:
            if operation.outcome == checkers.MAYBE and operation.op == "increment":
                cause = checkers.why_unknown(operation, CALL)
                outcome.unknown[cause] += 1
                if cause == checkers.UNEXPLAINED and not is_mixed:
                    outcome.wrong.append(f"unknown without need: {operation}: {operation.error}")

    def make_leader(self, node):
        replies = []

        def leads():
            if self.cluster.find_leader() is node:
                return True
            # Only who votes can lead; of five nodes two stand by.
            replies[:] = [self.cluster.watch("assign", id=node.id, role=0), self.cluster.watch("transfer", id=node.id)]
            return False

        wait_until(leads, BACK, lambda: f"{node} does not take the lead: {replies[0]}, {replies[-1]}")

    def read(self, node, query=None):
        query = query or node.open_db().query
        return {
            "rows": sorted(row["k"] for row in query("SELECT k FROM rows")),
            "torn values": query(f"SELECT k FROM rows WHERE length(v) <> length(k) * {self.copies} OR replace(v, k, '') <> ''"),
            "ledger": sorted(query("SELECT k, source, target, amount FROM ledger"), key=lambda row: row["k"]),
            "accounts": {row["id"]: row["balance"] for row in query("SELECT id, balance FROM accounts")},
            "counters": {row["k"]: row["n"] for row in query("SELECT k, n FROM counters")},
            "integrity": query("PRAGMA integrity_check"),
        }

    def judge(self, held, records):
        wrong = checkers.check_rows([one for kind in (*ROWS, *IN_ALL_DATABASES, "remote") for one in records.get(kind, ())], held["rows"])
        wrong += [f"torn: the value of {row['k']}" for row in held["torn values"]]
        wrong += checkers.check_bank(records["bank"], ACCOUNTS, BALANCE, held["ledger"], held["accounts"])
        wrong += checkers.check_counters(records["counter"], held["counters"])
        if held["integrity"] != [{"integrity_check": "ok"}]:
            wrong.append(f"integrity_check: {held['integrity']}")
        return wrong

    def too_slow(self, operations):
        """Calls that outlived their deadline, pauses of their process apart. A transaction is five calls at most."""
        wrong = []
        for operation in operations:
            # SQLite's busy timeout counts its pauses and not its attempts, so it limits no write on a busy machine.
            if operation.code is None or (SQLITE in operation.writer and operation.op in WRITES + UPKEEP):
                continue
            label = operation.writer.split("-")[0]
            paused = sum(
                max(0.0, min(operation.ended, to) - max(operation.began, since))
                for node, since, to in self.paused
                if node.label == label
            )
            calls = 6 if operation.details.get("way", operation.op) in ("transaction", "transfer") else 1
            if operation.op == "sale":
                calls += 5
            if SQLITE in operation.writer:
                calls += 3  # a statement waits separately for the schema, its snapshot, the lock and its commit
            if operation.ended - operation.began - paused > calls * CALL + harness.SLACK:
                wrong.append(f"too slow: {operation.ended - operation.began:.1f} s for {operation}: {operation.error}")
        return wrong

    def longest_silence(self, operations):
        """The longest time without an acknowledged write."""
        ends = sorted(one.ended for one in operations if one.outcome == checkers.DONE and one.op in WRITES)
        return max((later - earlier for earlier, later in zip(ends, ends[1:])), default=0.0)


def check_extension(records, load):
    """Each kind of the extension's writers has to succeed at times, and no fault excuses an error such as SQLITE_CORRUPT."""
    wrong = []
    for kind in [kind for kind, (writers, _) in load.items() if kind.startswith(SQLITE) and writers]:
        if not any(one.outcome == checkers.DONE for one in records[kind]):
            wrong.append(f"too little: nothing of {kind} was done")
        failed = [one for one in records[kind] if one.code not in (None, OK, checkers.UNKNOWN)]
        wrong += [f"unexpected error: {one}: {one.error}" for one in failed if (one.code - 1000) & 0xFF not in SQLITE_ERRORS]
    return wrong


def too_little(outcome, load):
    """A storm that nothing survived, or in which nothing happened, proves nothing."""
    is_long = any(FAULTS[name][1][0] > 30 for name in outcome.faults)
    wrong = [] if is_long or sum(outcome.faults.values()) >= min(3, outcome.seconds / 10) else [f"too few faults: {dict(outcome.faults)}"]
    missing = [op for op, kind in OPERATIONS.items() if load[kind][0] and not outcome.counts[f"{op} {checkers.DONE}"]]
    return wrong + [f"too little: no {op} was done in {outcome.seconds:.0f} s" for op in missing]


def storm(seed, seconds, nodes, work, load=LOAD, faults=None, say=print, members=Members(), pace=1.0, busy=False, calm=0.0):
    """One run; the outcome. `faults` has the names to choose from, or is a whole plan."""
    if members.go_dqlite:  # the extension needs a leader of ours
        load = {kind: writers for kind, writers in load.items() if not kind.startswith(SQLITE)}
    network = SlowLinks if members.rtt else Namespaces
    with harness.Cluster(work, nodes - members.go_dqlite, options={"voters": nodes} if nodes % 2 == 0 else None, network=network) as cluster:
        run = Storm(cluster, seed, load, say, DATABASES, pace, members)
        if pace < 1:  # the database must not grow until one VACUUM outlasts the other writers' deadlines
            run.copies = int(COPIES * min(1, 60 / seconds))
        for node in cluster.nodes:
            node.library = members.library
        if members.earlier:
            cluster.nodes[-1].library = members.earlier
        if members.snapshots:
            for node in cluster.nodes:
                node.options["snapshot_params"] = [members.snapshots, members.snapshots, 0]
        for node in cluster.nodes if members.shared else ():
            node.options["shared"] = 1
        run.prepare(members.go_dqlite)
        for node in cluster.nodes if members.rtt else ():
            run.delay(node)
            if run.has_extension:
                run.start_neighbour(node)
        is_planned = faults and isinstance(faults[0], Fault)
        run.blow(faults if is_planned else plan(seed, seconds, faults, calm, nodes, members.shared), seconds, busy)
        run.calm()
        return run.check(busy)


def report(outcome, say=print):
    counts = outcome.counts
    say(f"faults: {sum(outcome.faults.values())}: {dict(sorted(outcome.faults.items()))}")
    say(
        f"operations: {counts['done']} acknowledged, {counts['maybe']} unknown, {counts['not']} refused; "
        f"{dict(sorted((name, count) for name, count in counts.items() if ' ' in name))}"
    )
    say(
        f"writes: {outcome.writes} acknowledged in {outcome.seconds:.0f} s, {outcome.writes / outcome.seconds:.0f} a second; "
        f"longest time without one: {outcome.longest:.2f} s"
    )
    say(f"increments: {counts['increment done']} acknowledged, {outcome.unknown.total()} unknown: {dict(outcome.unknown)}")
    say(f"replays: {outcome.counters['replays']} succeeded, {outcome.counters['replay_mismatches']} had another result")
    say(f"reads: {outcome.counters[IN_WORKER]} in a worker's own process, {outcome.counters['detoured_reads']} at the leader to avoid pending commits")
    say(f"failures with a reason: {dict(outcome.excused)}")
    for fault in outcome.wrong[:20]:
        say(f"WRONG: {fault[:1500]}")
    if len(outcome.wrong) > 20:
        say(f"... and {len(outcome.wrong) - 20} more")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=fresh_seed())
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--nodes", default="3", help="how many, or several such numbers for several clusters")
    parser.add_argument("--load", type=parse_load, default=LOAD, help="e.g. rows=6x0,bank=1x50; see above")
    parser.add_argument("--pace", type=float, default=1.0, help="multiply all rates by this")
    parser.add_argument("--calm", type=float, default=0.0, metavar="SECONDS", help="wait so much longer before each fault")
    parser.add_argument("--busy", action="store_true", help="also accept the failures that load can cause")
    parser.add_argument("--runs", type=int, default=1, help="so many, with the seeds that follow")
    parser.add_argument("--faults", help="only these, e.g. kill,pause or 'kill leader,cut'")
    parser.add_argument("--keep", help="a directory for records and logs that stays")
    parser.add_argument("--tls", action="store_true", help="encrypt all connections")
    parser.add_argument("--snapshots", type=int, metavar="ENTRIES", help="take a snapshot after so many entries")
    parser.add_argument("--rtt", type=float, default=0, metavar="MS", help="delay the links")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--earlier", type=lambda path: Path(path).resolve(), metavar="LIBRARY", help="the last node runs this one")
    other.add_argument("--go-dqlite", action="store_true", help="the last node is a dqlite-demo")
    other.add_argument("--shared", action="store_true", help="two processes share each node")
    options = parser.parse_args()
    if options.go_dqlite and options.tls:
        parser.error("--go-dqlite does not go with --tls")
    if not 0 < options.pace < 1000 or (options.pace != 1 and any(writers and not rate for writers, rate in options.load.values())):
        parser.error("--pace takes a positive factor, and needs a rate for each kind of writer")
    reason = why_not_even_unshared() or (options.rtt and why_no_slow_links())
    if reason:
        print(f"storm: skipped: {reason}")
        return SKIPPED
    sizes = [int(size) for size in options.nodes.split(",")]
    if options.tls:
        with tempfile.TemporaryDirectory(prefix="dqlitepy-storm-tls-") as directory:
            os.environ.update(create_certificate(Path(directory), max(sizes)))
            return run_sizes(options, sizes)
    return run_sizes(options, sizes)


def create_certificate(directory, nodes):
    """One for the addresses of all nodes. Returns the environment through which they find it."""
    hosts = [f"10.77.0.{number}" for number in range(1, nodes + 1)]
    subprocess.run([PROGRAM, "certs", directory, ",".join(hosts)], check=True, stdout=subprocess.DEVNULL)
    (certificate,) = directory.glob("*/cluster.crt")
    return {"DQLITEPY_TLS_CERT": str(certificate), "DQLITEPY_TLS_KEY": str(certificate.with_suffix(".key"))}


def run_sizes(options, sizes):
    return one_after_another(options, sizes[0]) if len(sizes) == 1 else side_by_side(options, sizes)


def side_by_side(options, sizes):
    """A process for each size, whose output comes when it has ended."""
    load = ",".join(f"{kind}={writers}x{rate}" for kind, (writers, rate) in options.load.items())
    common = [sys.executable, __file__, f"--seed={options.seed}", f"--seconds={options.seconds}", f"--load={load}"]
    common += [f"--runs={options.runs}"] + ([f"--faults={options.faults}"] if options.faults else [])
    common += [f"--{name}={value}" for name in ("snapshots", "earlier", "rtt", "pace", "calm") if (value := getattr(options, name))]
    common += ["--go-dqlite"] if options.go_dqlite else []
    common += [f"--{name}" for name in ("busy", "shared") if getattr(options, name)]
    runs = []
    for size in sizes:
        keep = [f"--keep={options.keep}/{size}-nodes"] if options.keep else []
        command = [*common, f"--nodes={size}", *keep]
        runs.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, preexec_fn=harness.die_with_parent))
    for one in runs:
        print(one.communicate()[0], end="", flush=True)
    codes = {one.returncode for one in runs}
    return 1 if codes - {0, SKIPPED} else max(codes)


def one_after_another(options, nodes):
    seeds = range(options.seed, options.seed + options.runs)
    writes = [run(options, nodes, seed) for seed in seeds]
    passed = [count for count in writes if count is not None]
    if options.runs > 1:
        print(f"storms: {len(passed)} of {options.runs} passed, {sum(passed)} acknowledged writes")
    return 0 if len(passed) == options.runs else 1


def run(options, nodes, seed):
    """How many writes were acknowledged; None if anything was wrong."""
    work = f"{options.keep}/seed-{seed}" if options.keep else tempfile.mkdtemp(prefix="dqlitepy-storm-")
    print(f"storm: seed {seed}, {nodes} nodes, {options.seconds:.0f} s, {harness.LIBRARY}", flush=True)
    faults = options.faults.split(",") if options.faults else None
    try:
        say = lambda text: print(text, flush=True)  # noqa: E731
        members = Members(options.snapshots, options.earlier, options.go_dqlite, options.rtt, options.shared)
        outcome = storm(seed, options.seconds, nodes, work, options.load, faults, say, members, options.pace, options.busy, options.calm)
    except Exception as fault:
        print(f"storm: FAILED: seed {seed}: {fault!r}; see {work}")
        return None
    report(outcome)
    if outcome.wrong:
        print(f"storm: FAILED: seed {seed}; see {work}")
        return None
    if not options.keep:
        shutil.rmtree(work)
    print(f"storm: passed: seed {seed}", flush=True)
    return outcome.writes


if __name__ == "__main__":
    sys.exit(main())
