"""Random programs of connections, threads and calls on the Node run with and without the wheel's corrections of dqlitepy.

Each program stores what it commits with dqlitepy's own code. Corrected, it stores the same rows or raises, apart from the two
differences of `Program`.
DQLITEPY_TEST_CORRECTED="7 5000" gives the long case its first seed and its number of programs.
"""

import collections
import contextlib
import importlib
import os
import random
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import dqlitepy
import pytest
import sqlalchemy as sa
import support
from support.corrections import corrected
from support.seeds import chosen_seed

THREADS, CONNECTIONS = (0, 1), ("first", "second")
NODE, ENGINE = "node", "engine"
SCHEMA = "CREATE TABLE t (number UNIQUE); CREATE TABLE bits (sum); CREATE TABLE constant (a); INSERT INTO bits VALUES (0)"
LOAD = "SELECT sum FROM bits"
READS = {"read": "SELECT * FROM constant", "count": "SELECT count(*) + (SELECT sum FROM bits) FROM t"}


class Step(NamedTuple):
    thread: int
    way: str
    action: str
    is_sql: bool
    """Whether a transaction is controlled by a statement instead of a method."""


class Program:
    """Steps that run one after the other. A write stores its position, as a row or as a bit.

    `survivors` and `stranded` are the changelog's break "Each connection has its own session" of 0.10.
    """

    def __init__(self, rng):
        self.steps, self._rng = [], rng
        self.survivors = set()
        """The writes of other connections and threads, which a connection's rollback no longer undoes."""
        self.stranded = set()
        """The connections whose transaction another connection's commit() no longer ends."""
        self.may_raise = False
        while len(self.steps) < 6:
            if rng.random() < 0.3:
                self._add(self._any(["insert", "update", "read"]))
            else:
                self._add_transaction()

    def _any(self, actions, ways=(*CONNECTIONS, NODE, ENGINE)):
        rng = self._rng
        return Step(rng.choice(THREADS), rng.choice(ways), rng.choice(actions), rng.random() < 0.3)

    def _add(self, step):
        self.steps.append(step)
        return step

    def _add_transaction(self):
        def mostly_own(step, share):
            thread, way = (it if self._rng.random() < share else other for it, other in zip(begin[:2], step[:2], strict=True))
            return self._add(step._replace(thread=thread, way=way))

        begin = self._add(self._any(["begin"], (*CONNECTIONS, NODE)))
        first = len(self.steps)
        body = [mostly_own(self._any(["insert", "update", *READS]), 0.5) for _ in range(self._rng.randrange(1, 5))]
        end = mostly_own(self._any(["commit", "rollback"], (*CONNECTIONS, NODE)), 0.75)
        if begin.way == NODE:
            joining = [step for step in [*body, end] if step.action not in READS and (step is not end or end.way != NODE)]
            self.may_raise |= any(step.thread != begin.thread for step in joining)
            self.may_raise |= end.action == "rollback" and end.thread != begin.thread
        else:
            self._judge_connection(begin.way, dict(enumerate(body, first)), end)

    def _judge_connection(self, own, body, end):
        has_lock = has_counted = is_outdated = has_read = False
        bypassing, writing = set(), set()
        for number, step in body.items():
            if step.action in READS:
                self.may_raise |= step.way == own and step.thread in bypassing
                self.may_raise |= step.way != own and step.action == "count" and step.thread in writing
                has_read |= step.way == own
                has_counted |= step.way == own and step.action == "count"
            elif step.way == own:
                has_lock, self.may_raise = True, self.may_raise or is_outdated
                writing.add(step.thread)
            else:
                is_outdated, self.may_raise = has_counted, self.may_raise or has_lock
                if has_read:
                    bypassing.add(step.thread)
                # A count after this write may still see the snapshot of an earlier read.
                is_outdated |= any(it.way == own and it.action == "count" for it in body.values())
                if end.action == "rollback" and step.thread == end.thread:
                    self.may_raise = True
                elif end.action == "rollback":
                    self.survivors.add(number)
        if end.way != own:
            self.may_raise = True
            if end.action == "commit" and end.way != NODE and not end.is_sql:
                self.stranded.add(own)


class Transfer:
    """One thread's transaction, in which "store" writes back what "load" has read, with one more bit."""

    stranded = ()

    def __init__(self, rng):
        self.owner = rng.choice([NODE, "first"])
        self.steps, has_changes = [Step(0, self.owner, "begin", rng.random() < 0.3)], False
        for _ in range(rng.randrange(3, 7)):
            action = rng.choice(["load", "load", "update", "store"])
            way = rng.choice([NODE, "first", *3 * ["first" if action == "load" else NODE]])
            if self.owner == NODE:
                way = rng.choice([way, "second", ENGINE])
                if rng.random() < 0.2:
                    self.steps.append(Step(1, rng.choice([NODE, "second"]), "intrude", False))
            elif has_changes:
                way = rng.choice([*3 * ["first"], NODE, "second", ENGINE]) if action == "load" else "first"
            elif way == NODE and rng.random() < 0.3:
                way = "second"
            has_changes |= way == "first" and action != "load"
            self.steps.append(Step(0, way, action, False))
        self.steps.append(Step(0, NODE, "store", False) if self.owner == NODE or not has_changes else self.steps[-1])
        self.steps.append(Step(0, self.owner, "commit", rng.random() < 0.3))


class Machine:
    def __init__(self, package, folder, stack):
        self.errors = package.dbapi.Error, package.DqliteError, sa.exc.DBAPIError
        self.node = package.Node(support.free_address(), folder / package.__name__)
        stack.callback(support.end, self.node)
        self.node.start()
        self.ways = {NODE: self.node, **{name: package.dbapi.connect(self.node, "test.db") for name in CONNECTIONS}}
        self.node.exec(SCHEMA)
        # No step runs beside another one, so a wait could only time out.
        self.node.exec("PRAGMA busy_timeout = 0")
        importlib.import_module(f"{package.__name__}.sqlalchemy").register_dqlite_node(self.node)
        self.engine = sa.create_engine(f"{'dqlite' if package is dqlitepy else 'corrected'}:///test.db")
        stack.callback(self.engine.dispose)
        self.threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in THREADS]

    def take(self, number, step):
        writes = {"insert": f"INSERT INTO t VALUES ({number})", "update": f"UPDATE bits SET sum = sum + {1 << number}"}
        writes["store"] = f"UPDATE bits SET sum = {self.loaded + (1 << number)}"
        sql = (READS | writes).get(step.action)
        if step.action == "load":
            self.loaded = self.load(step.way)
        elif step.action == "intrude":
            try:
                self.take(number, step._replace(action="insert"))
            except self.errors:
                with contextlib.suppress(*self.errors):
                    self.node.rollback()
        elif not sql and not step.is_sql:
            getattr(self.ways[step.way], step.action)()
        elif step.way == ENGINE:
            with self.engine.begin() as core:
                core.exec_driver_sql(sql)
        elif step.way == NODE:
            (self.node.query if step.action in READS else self.node.exec)(sql or step.action)
        else:
            self.ways[step.way].cursor().execute(sql or step.action)

    def load(self, way):
        if way == ENGINE:
            with self.engine.connect() as core:
                return core.exec_driver_sql(LOAD).scalar()
        return self.node.query(LOAD)[0]["sum"] if way == NODE else self.ways[way].cursor().execute(LOAD).fetchone()[0]

    def run(self, program):
        """Returns the positions of the stored writes, and the error that has ended the program."""
        error, self.loaded = None, 0
        try:
            for number, step in enumerate(program.steps):
                self.threads[step.thread].submit(self.take, number, step).result()
        except self.errors as raised:
            error = raised
        for name in CONNECTIONS if error or program.stranded else ():
            with contextlib.suppress(*self.errors):
                self.ways[name].rollback()
        for thread in self.threads:
            with contextlib.suppress(*self.errors):
                thread.submit(self.node.rollback).result()
        bits = self.load(NODE)
        stored = {row["number"] for row in self.node.query("SELECT number FROM t")}
        self.node.exec("BEGIN; DELETE FROM t; UPDATE bits SET sum = 0; COMMIT")
        return stored | {bit for bit in range(bits.bit_length()) if bits >> bit & 1}, error


def compare_transfer(before, after, seed):
    program = Transfer(random.Random(seed))
    context = "\n".join(map(str, [f"transfer {seed}", *program.steps]))
    (expected, unexpected), (stored, error) = before.run(program), after.run(program)
    assert unexpected is None, context
    intrusions = {number for number, step in enumerate(program.steps) if step.action == "intrude"}
    if not error:
        assert stored == expected, context
    elif program.owner == NODE:
        assert intrusions and stored <= intrusions, context
    else:
        has_bypassed = any(step.way != "first" and step.action != "load" for step in program.steps)
        assert has_bypassed or "would miss" in str(error), context
    return "a transfer raises" if error else "the same transfer"


def compare(folder, first, count):
    """Returns how often each outcome has occurred."""
    outcomes = collections.Counter()
    with contextlib.ExitStack() as stack:
        before, after = Machine(dqlitepy, folder, stack), Machine(corrected(), folder, stack)
        for seed in range(first, first + count):
            outcomes[compare_transfer(before, after, seed)] += 1
            program = Program(random.Random(seed))
            context = "\n".join(map(str, [f"seed {seed}", *program.steps]))
            (expected, unexpected), (stored, error) = before.run(program), after.run(program)
            assert unexpected is None, context
            assert program.may_raise or error is None, context
            if error:
                outcomes["raises"] += 1
            elif program.stranded:
                own = {number for number, step in enumerate(program.steps) if step.way in program.stranded}
                assert stored - own == (expected | program.survivors) - own, context
                outcomes["another connection's commit"] += 1
            else:
                assert stored == expected | program.survivors, context
                outcomes["a rollback spares others" if program.survivors else "same"] += 1
    return outcomes


def test_a_few_programs(tmp_path):
    assert compare(tmp_path, chosen_seed(1), 15)["same"]


@pytest.mark.long
def test_many_programs(tmp_path):
    first, count = map(int, os.environ.get("DQLITEPY_TEST_CORRECTED", f"{chosen_seed(100)} 1200").split())
    outcomes = compare(tmp_path, first, count)
    print(outcomes)
    assert len(outcomes) == 6 and outcomes["same"] > count / 4, outcomes
