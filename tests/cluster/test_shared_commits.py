"""A bank mixes whole transactions, sessions with and without pipelined_commits, and the extension, under faults.

Every answer is compared with the final ledger. tellers.py is the program of its hosts.
"""

import errno
import json
import os
import random
import signal
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from run.distant import Program
from support import ROOT, wait_until
from support.releases import EARLIER, also_mixed, needs_earlier
from support.seeds import chosen_seed
from support.slow_flush import SlowFlush
from support.slow_links import SlowLinks, why_no_slow_links
from support.storage import faulty_disk

from .tellers import ACCOUNTS, SCHEMA, VIEW

pytestmark = pytest.mark.needs("networks")
EARLY, ORDINARY = ["whole", "pipelined"], ["plain", "extension"]
# For so many seconds, new transactions leave a new leader's write lock to a replay.
YIELD = 0.25


class Bank:
    def __init__(self, work, stack):
        self.work, self.stack, self.rng = work, stack, random.Random(chosen_seed(1))
        self.net, self.flush = stack.enter_context(closing(SlowLinks(3))), SlowFlush(work)
        self.failing = faulty_disk(work, (ROOT / "tests/support/failing_calls.c").read_text())["LD_PRELOAD"]
        self.programs, self.old_hosts = {}, ()
        self.victims = []  # the host that each round's fault has hit
        self.blackouts = set()  # the rounds in which all hosts have lost power
        self.fault_times = []  # the time just before each round's fault

    def open(self, old_hosts=(), size=3):
        while self.net.size < size:
            self.net.grow()
        self.hosts, self.old_hosts = range(1, size + 1), old_hosts
        self.addresses = [self.net.address(host) for host in self.hosts]
        self.start(*self.hosts)
        self.programs[1](f"branch.db.executescript({SCHEMA!r})")
        voters = "result = sum(member.role == 0 for member in client.cluster())"
        wait_until(lambda: self.programs[1](voters) == size, 60, "the voters")
        return self

    def start(self, *hosts):
        for host in hosts:
            variables = self.flush.variables | {"DQLITEPY_TEST_FAULTY_DIR": str(self.work / f"data{host}")}
            variables["LD_PRELOAD"] += f" {self.failing}"
            if host in self.old_hosts:
                variables["DQLITEPY_LIBRARY"] = EARLIER
                variables["PYTHONPATH"] = f"{Path(EARLIER).with_name('python')}:{os.environ['PYTHONPATH']}"
            place = SimpleNamespace(folder=self.work, command=lambda *words, host=host: [*self.net.enter(host), *words])
            self.programs[host] = program = Program(place, attached=False, **variables)
            self.stack.enter_context(program.process)
            self.stack.callback(program.process.kill)
            program.send(f"from cluster.tellers import *; branch = Branch({host}, {self.addresses})")
        for host in hosts:
            self.programs[host].receive()
            self.programs[host](f"client = libdqlitepy.Client({self.addresses})")

    def settled_leader(self):
        for program in self.programs.values():
            program(f"branch.db.execute({VIEW!r}).fetchall()")
        return 1 + self.addresses.index(self.programs[1]("result = client.leader()"))

    def start_tellers(self, hosts, forms, reads_beside=False):
        for host in hosts:
            is_old = host in self.old_hosts and forms
            chosen = ([it for it in forms if it in ORDINARY] or ORDINARY) if is_old else forms
            self.programs[host](f"branch.start({len(self.victims) - 1}, {chosen}, {self.rng.random()}, {reads_beside})")

    def await_commits(self, hosts, count=8):
        def commits():
            return [
                self.programs[it]("[it.result() for it in branch.jobs if it.done()]; result = branch.commits") for it in hosts
            ]

        before = commits()
        wait_until(lambda: all(now >= then + count for now, then in zip(commits(), before, strict=True)), 20, "commits")

    def round(self, fault, forms=None, reads_beside=False):
        leader = self.settled_leader()
        others = [host for host in self.hosts if host != leader]
        self.victims.append(None if fault == "fence" else leader)
        self.net.shape(rtt=2)
        self.flush.set(self.rng.choice([5, 20, 60]))
        # The extension waits until no commit is pending. Without it, long chains of pending commits form.
        forms = forms or 2 * EARLY + self.rng.choice([EARLY, ORDINARY])
        if fault == "doomed":
            self.start_tellers([leader], [])
            self.programs[leader]("begin = branch.prepare_questions()")
        else:
            self.start_tellers(self.hosts, forms, reads_beside or fault == "fence")
            self.await_commits(self.hosts, self.rng.randrange(2, 8))
        self.fault_times.append(time.monotonic())
        getattr(self, fault)(leader, others)
        self.flush.set(0)
        for source in ("branch.stops.set()", "branch.finish()"):
            for program in self.programs.values():
                program(source)

    def kill(self, leader, others, *followers):
        for host in (leader, *followers):
            self.programs[host].process.kill()
        for host in (leader, *followers):
            self.programs[host].process.wait()
        self.await_commits(others)
        self.start(leader, *followers)

    def kill_two(self, leader, others):
        """Of the four copies of a delivered commit, two remain among the three survivors. So not even this fault loses one."""
        follower = others.pop(self.rng.randrange(len(others)))
        self.kill(leader, others, follower)

    def stop(self, leader, others):
        self.programs[leader]("branch.stops.set(); branch.finish(); branch.db.close()")
        self.kill(leader, others)

    def freeze(self, leader, others):
        self.programs[leader].process.send_signal(signal.SIGSTOP)
        self.await_commits(others)
        self.programs[leader].process.send_signal(signal.SIGCONT)

    def power(self, leader, others):
        """The slow disks write after their delay, so each host loses the entries that it was flushing."""
        self.blackouts.add(len(self.victims) - 1)
        for program in self.programs.values():
            program.process.kill()
        for program in self.programs.values():
            program.process.wait()
        self.start(*self.hosts)

    def full_follower(self, leader, others):
        self.victims[-1] = others[0]
        self.full(others[0], [leader, others[1]])

    def cut(self, leader, others):
        self.net.partition(others)
        self.await_commits(others)
        self.net.heal()

    def doomed(self, leader, others):
        """The leader's host asks about a commit that can reach no other host."""
        self.net.shape(leader, loss=1)
        self.programs[leader]("begin()")
        self.start_tellers(others, ["whole"])
        self.await_commits(others, 1)
        self.net.shape()

    def fence(self, leader, others):
        for host, form in zip(self.rng.sample([leader, others[0]], 2), EARLY, strict=True):
            self.programs[host](f"branch.lose_lease({'plain' if host in self.old_hosts else form!r}, {self.rng.random()})")

    def full(self, leader, others):
        fault, calls = (self.work / f"data{leader}.{ending}" for ending in ("fault", "calls"))
        calls.unlink(missing_ok=True)
        fault.write_text(f"append * {errno.ENOSPC} 0 1")
        wait_until(calls.exists, 20, "a failed write")
        fault.unlink()
        self.await_commits(others)

    def check(self):
        """Returns the transactions that healthy hosts have lost."""
        ask = f"result = [branch.db.execute(it).fetchall() for it in ('SELECT * FROM ledger', {VIEW!r})]"
        (ledger, (last,)), *copies = (program(ask) for program in self.programs.values())
        assert copies == [[ledger, [last]]] * (len(self.hosts) - 1)
        self.calls = calls = defaultdict(dict)
        for line in (self.work / "answers").read_text().splitlines():
            with suppress(json.JSONDecodeError):  # a kill may cut a line off
                tag, facts = json.loads(line)
                calls[tag].update(facts, tag=tag)
        for call in calls.values():
            call["was_cut_short"] = call["round"] in self.blackouts and call.get("outcome") not in ("ok", "violated")
        print(sorted(Counter((it["form"], it.get("outcome", "killed")) for it in calls.values()).items()))
        assert list(anomalies(ledger, last, calls)) == []
        failed = [it for it in calls.values() if "error" in it and it["kind"] != "fenced"]
        lost = [it for it in failed if it["host"] != self.victims[it["round"]]]
        print(f"{len(ledger)} entries; lost on healthy hosts:", *lost, sep="\n")
        assert [it for it in lost if it["form"] == "whole" or not self.victims[it["round"]]] == []
        return lost

    def was_overtaken_fairly(self, lost):
        """Returns true if the transaction still had the write lock at the fault, and its replay came later than the others wait.

        Without early locks, a failover can take nothing else from a healthy host. Only a busy machine delays a replay so long.
        """
        fault_time = self.fault_times[lost["round"]]
        has_passed_lock_on = any(lost.get("locked", fault_time) < it.get("locked", 0) < fault_time for it in self.calls.values())
        return not has_passed_lock_on and "could not be replayed" in lost["error"] and lost["ended"] > fault_time + YIELD


def anomalies(ledger, last, calls):
    balances, views, places = [0] * ACCOUNTS, {}, {}
    for number, tag, payer, payee, amount in ledger:
        balances[payer] -= amount
        balances[payee] += amount
        views[number] = [number, tag, json.dumps(balances, separators=(",", ":"))]
        if places.setdefault(tag, number) != number:
            yield "applied twice", calls[tag]
    if last != views.get(len(ledger)):
        yield "the accounts differ from the ledger", last
    endings = sorted(((it["ended"], places.get(tag, 0)) for tag, it in calls.items() if it.get("outcome") == "ok"), reverse=True)
    acknowledged = 0
    for call in sorted(calls.values(), key=lambda it: it["began"]):
        while endings and endings[-1][0] < call["began"]:
            acknowledged = max(acknowledged, endings.pop()[1])
        yield from ((name, call) for name, holds in rules(call, views, places, acknowledged) if not holds)


def rules(call, views, places, acknowledged):
    """`acknowledged` is the last entry whose commit had returned when the call began."""
    kind, outcome, place = call["kind"], call.get("outcome", "unknown"), places.get(call["tag"])
    # After a power loss of all hosts, a writing transaction that has not ended well may have seen a lost commit.
    is_excused = call["was_cut_short"] and kind != "read"
    seen = [call[name] for name in (["second"] if is_excused else ["view", "second"]) if name in call]
    for view in seen:
        yield "rows are committed", view == views.get(view[0])
        yield "rows are fresh", view[0] >= acknowledged
    if kind not in ("transfer", "checked", "fenced") or outcome not in ("ok", "unknown"):
        yield "a failure changes nothing", place is None
    elif outcome == "ok":
        yield "a commit has its rowid and count", (call["rowid"], call["count"]) == (place, 2)
        yield "the lock's holder sees all earlier commits", all(view[0] + 1 == place for view in seen)
    yield "only a constraint is violated", outcome != ("ok" if kind == "undone" else "violated") or kind == "violate"
    has_final_count = call["form"] == "plain" and "count" in call and not is_excused
    if kind in ("violate", "count") and (outcome in ("ok", "violated") or has_final_count):
        number, tag = call["asked"]
        if outcome == "violated" or call.get("count"):
            yield "an error or a count comes from a committed entry", places.get(tag) == number
        else:
            yield "an acknowledged entry is found", places.get(tag) != number or number > acknowledged


@pytest.fixture
def bank(tmp_path):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with ExitStack() as stack:
        yield Bank(tmp_path, stack)


def test_each_fault_once(bank):
    bank.open()
    # The round with the fence allows no loss, so it must not meet a late election.
    for fault in ("fence", "doomed", "doomed", "kill", "cut", "full"):
        bank.round(fault, 2 * EARLY + ORDINARY)
    bank.check()


@pytest.mark.long
def test_healthy_hosts_lose_at_most_two_transactions_in_36_failovers(bank):
    """The extension is left out, because it does not let a replay go first, with or without the setting."""
    bank.open()
    for fault in 18 * ["kill", "cut"]:
        bank.round(fault, 2 * EARLY + bank.rng.choice([EARLY, ["plain", "plain"]]))
    assert len(bank.check()) <= 2


@pytest.mark.long
def test_ordinary_transactions_under_each_fault(bank):
    bank.open()
    for fault in ("kill", "freeze", "cut", "power", "full", "full_follower", "stop", "kill", "power"):
        bank.round(fault, 4 * ["plain"], reads_beside=True)
    bank.check()


@pytest.mark.long
@also_mixed
def test_36_kills_and_stops_lose_only_what_they_would_without_early_locks(bank, earlier):
    """0.10 has no early locks. It runs on all hosts, and shows that the rule is its own."""
    bank.open(old_hosts=(1, 2, 3) if earlier else ())
    for fault in 18 * ["kill", "stop"]:
        bank.round(fault, 4 * ["plain"])
    assert [it for it in bank.check() if not bank.was_overtaken_fairly(it)] == []


@pytest.mark.long
def test_ordinary_transactions_on_five_voters(bank):
    bank.open(size=5)
    for fault in ("kill", "kill_two", "freeze", "kill_two", "power", "kill", "cut", "kill_two"):
        bank.round(fault, 2 * ["plain"], reads_beside=True)
    bank.check()


@pytest.mark.long
def test_each_fault_in_each_mix(bank):
    bank.open()
    for fault in 4 * ["doomed", "fence", "full", "kill", "cut"]:
        bank.round(fault)
    bank.check()


@pytest.mark.long
@needs_earlier
def test_ordinary_transactions_with_a_member_of_an_earlier_release(bank):
    bank.open(old_hosts=[1])
    for fault in ("kill", "freeze", "cut", "power", "full_follower", "kill"):
        bank.round(fault, 4 * ["plain"], reads_beside=True)
    bank.check()


@pytest.mark.long
@needs_earlier
def test_with_a_member_of_an_earlier_release(bank):
    bank.open(old_hosts=[1])
    for fault in 2 * ["fence", "kill", "kill", "cut"]:
        bank.round(fault)
    bank.check()
