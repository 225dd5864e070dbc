"""Runs a bank on three host programs of any language, while it kills, stops and freezes their leaders.

A host gets a URI as its last argument. It handles the lines of its input concurrently. Each begins with an id, and so does each
answer: "ID ok VALUE" or "ID failed CODE MESSAGE", where CODE is the library's. After SIGTERM it hands over, and exits with 0.

    ID migrate 1    creates accounts (number, balance) with the numbers 0 to 9 and balances of 100, and
                    transfers (k, source, target, amount), unless they exist
    ID migrate 2    also adds the column note to transfers
    ID total        answers the sum of the balances
    ID transfer K SOURCE TARGET AMOUNT
                    in a transaction that is repeated if it is lost: reads both balances, writes the new ones, and inserts the
                    transfer. It answers the number of its attempts
    ID hold K SOURCE TARGET AMOUNT
                    the same, but before its insert the first attempt prints "ID inside", and waits for the line "ID continue"
"""

from __future__ import annotations

import itertools
import random
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

import libdqlitepy

from .checkers import DONE, Operation, check_bank, outcome_of
from .network import free_address
from .waiting import BUSY, NODE_TIMEOUT, wait_until

ACCOUNTS, BALANCE, WRITERS = 10, 100, 2
FAULTS = (signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP)
PATIENCE = NODE_TIMEOUT * BUSY


class Host:
    """One run of the host program. An answer is a list of words, which is empty if the program has ended."""

    def __init__(self, command: Sequence[str | Path]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.is_victim = False
        self.commits = 0
        self._ids, self._lock, self._has_ended = itertools.count(), threading.Lock(), False
        self._waiting: dict[str, Future[list[str]]] = {}
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def send(self, line: str, name: str | None = None) -> tuple[str, Future[list[str]]]:
        """Returns the line's id and its next answer."""
        assert self.process.stdin
        answer: Future[list[str]] = Future()
        with self._lock:
            name = name or str(next(self._ids))
            if self._has_ended:
                answer.set_result([])
                return name, answer
            self._waiting[name] = answer
        with suppress(BrokenPipeError):
            self.process.stdin.write(f"{name} {line}\n".encode())
        return name, answer

    def ask(self, line: str) -> list[str]:
        return self.send(line)[1].result(PATIENCE)

    def kill(self) -> None:
        self.is_victim = True
        self.process.kill()
        self.process.wait()
        self._reader.join()

    def _read(self) -> None:
        assert self.process.stdout
        with open(self.process.stdout.fileno(), encoding="utf-8", closefd=False) as lines:
            for line in lines:
                name, *words = line.split()
                with self._lock:
                    self._waiting.pop(name).set_result(words)
        with self._lock:
            self._has_ended = True
            for answer in self._waiting.values():
                answer.set_result([])


@dataclass
class Report:
    transfers: int
    # The transfers that have succeeded after more than one attempt.
    repeated: int


class _Bank:
    def __init__(self, command: Sequence[str | Path], folder: Path, stack: ExitStack) -> None:
        self.command, self.folder, self.stack = command, folder, stack
        self.addresses = [free_address() for _ in range(3)]
        self.hosts: dict[str, Host] = {}
        self.operations: list[Operation] = []
        self.wrong: list[str] = []
        self.keys, self.is_done = itertools.count(), threading.Event()

    def start(self, address: str) -> None:
        # Replay hides most lost transactions, so only the first host has it.
        replay = "yes" if address == self.addresses[0] else "no"
        place = f"dir={self.folder}/{address}&address={address}&cluster={','.join(self.addresses)}&sticky_leader=yes"
        limits = f"timeout_ms={PATIENCE * 1000}&busy_timeout_ms={PATIENCE * 1000}"
        host = self.hosts[address] = Host([*self.command, f"file:bank.db?{place}&{limits}&replay={replay}"])
        self.stack.enter_context(host.process)
        self.stack.callback(host.kill)

    def new_transfer(self, dice: random.Random) -> tuple[Operation, str]:
        key, (source, target) = f"k{next(self.keys)}", dice.sample(range(ACCOUNTS), 2)
        self.operations.append(operation := Operation("host", 0, "transfer", time.monotonic(), details={"keys": [key]}))
        return operation, f"{key} {source} {target} {dice.randint(1, 20)}"

    def record(self, host: Host, operation: Operation, answer: list[str]) -> None:
        if answer[:1] == ["ok"]:
            operation.outcome, operation.value = DONE, int(answer[1])
            host.commits += 1
            return
        if answer:
            operation.outcome, operation.error = outcome_of(int(answer[1]), "commit"), " ".join(answer)
        if not host.is_victim:
            self.wrong.append(f"failed on a surviving host: {operation}: {answer}")

    def write(self, address: str, dice: random.Random) -> None:
        while not self.is_done.is_set() and not self.wrong:
            host = self.hosts[address]
            if host.is_victim:
                wait_until(lambda: self.is_done.is_set() or not self.hosts[address].is_victim, NODE_TIMEOUT)
            elif dice.random() < 0.2:
                total = host.ask("total")
                if total != ["ok", str(ACCOUNTS * BALANCE)] and (total[:1] == ["ok"] or not host.is_victim):
                    self.wrong.append(f"the total is {total}")
            else:
                operation, words = self.new_transfer(dice)
                self.record(host, operation, host.ask(f"transfer {words}"))

    def wait_for_commits(self) -> None:
        goals = {host: host.commits + 3 for host in self.hosts.values() if not host.is_victim}
        wait_until(lambda: self.wrong or all(host.commits >= goal for host, goal in goals.items()), NODE_TIMEOUT)
        assert not self.wrong

    def replace_leader(self, client: libdqlitepy.Client, number: int, dice: random.Random) -> None:
        """Ends or freezes the leader while another host is inside a transaction. The first fault also meets a migration."""
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, NODE_TIMEOUT)
        self.wait_for_commits()
        leader = client.leader()
        victim, survivors = self.hosts[leader], [self.hosts[it] for it in self.addresses if it != leader]
        holder = dice.choice(survivors) if number else survivors[-1]
        operation, words = self.new_transfer(dice)
        name, inside = holder.send(f"hold {words}")
        assert inside.result(PATIENCE) == ["inside"]
        migration = None if number else survivors[0].send("migrate 2")[1]
        fault, victim.is_victim = FAULTS[number % len(FAULTS)], True
        victim.process.send_signal(fault)
        self.record(holder, operation, holder.send("continue", name)[1].result(PATIENCE))
        if fault == signal.SIGSTOP:
            self.wait_for_commits()
            victim.process.send_signal(signal.SIGCONT)
            victim.process.terminate()
        assert victim.process.wait(PATIENCE) == (-fault if fault == signal.SIGKILL else 0)
        assert migration is None or migration.result(PATIENCE)[:1] == ["ok"], migration.result()
        self.wait_for_commits()
        self.start(leader)

    def check(self) -> Report:
        with closing(libdqlitepy.open("bank.db", cluster=self.addresses)) as db:
            columns = ("k", "source", "target", "amount", "note")
            ledger = [dict(zip(columns, row, strict=True)) for row in db.execute(f"SELECT {', '.join(columns)} FROM transfers")]
            balances = dict(db.execute("SELECT number, balance FROM accounts").fetchall())
        assert self.wrong + check_bank(self.operations, ACCOUNTS, BALANCE, ledger, balances) == []
        attempts = [it.value for it in self.operations if it.outcome == DONE]
        return Report(len(attempts), len(attempts) - attempts.count(1))


def run_bank(command: Sequence[str | Path], folder: Path, faults: int, seed: int) -> Report:
    """Fails if a write is lost, doubled or torn, if a call fails on a surviving host, or if no transaction was repeated."""
    dice = random.Random(seed)
    # The pool ends last, so that a failure kills the hosts for which its writers wait.
    with ThreadPoolExecutor(3 * WRITERS) as pool, ExitStack() as stack:
        bank = _Bank(command, folder, stack)
        stack.callback(bank.is_done.set)
        for address in bank.addresses:
            bank.start(address)
        for host in bank.hosts.values():
            assert (answer := host.ask("migrate 1"))[:1] == ["ok"], answer
        writers = [pool.submit(bank.write, address, random.Random(dice.random())) for address in bank.addresses * WRITERS]
        with libdqlitepy.Client(bank.addresses, timeout_ms=PATIENCE * 1000) as client:
            for number in range(faults):
                bank.replace_leader(client, number, dice)
        bank.wait_for_commits()
        bank.is_done.set()
        for writer in writers:
            writer.result(PATIENCE)
        report = bank.check()
    assert report.repeated > 0
    return report
