"""A read on a follower's host passes the pending entries that touch none of its pages."""

import itertools
import select
from pathlib import Path

import pytest
from support import wait_until
from support.slow_flush import SlowFlush

from .open_hosts import Hosts

SCHEMA = """
CREATE TABLE calm (id INTEGER PRIMARY KEY, n); INSERT INTO calm VALUES (1, 7);
CREATE TABLE busy (id INTEGER PRIMARY KEY, n); INSERT INTO busy VALUES (1, 0);
CREATE INDEX by_n ON calm (n); ANALYZE calm;
"""
READER = """
c = connect('app.db')
def attempts():
    return sum(float(it.split()[-1]) for it in db.metrics().splitlines() if it.startswith('dqlitepy_worker_reads_total'))
def is_answered_here(table):
    before = attempts()
    assert c.execute(f'SELECT n FROM {table} WHERE id = 1').fetchall()
    return attempts() > before
"""
COLD_READER = """
def answers(keys):
    before = attempts()
    assert all(c.execute('SELECT length(n) FROM cold WHERE rowid = ?', (it,)).fetchall() == [(3000,)] for it in keys)
    return attempts() - before
def has_pending():
    names = 'dqlitepy_node_last_index', 'dqlitepy_node_applied_index'
    last, applied = (it.split()[-1] for it in c.host.metrics().splitlines() if it.startswith(names))
    return last != applied
"""
BOTH = "is_answered_here('calm'), is_answered_here('busy')"
# Each write, and whether reads of the two tables pass it. Before the write, the pages of both are in SQLite's own cache.
CASES = {
    "row": ("UPDATE busy SET n = random()", [True, False]),
    "growth": ("UPDATE busy SET n = zeroblob(length(n) + 9000)", [True, False]),
    "statistics": ("UPDATE sqlite_stat1 SET stat = (abs(random()) % 1000000) || ' 1'", [False, False]),
    "schema": ("DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT 1", [False, False]),
}


@pytest.fixture
def slow_hosts(tmp_path, monkeypatch):
    disk = SlowFlush(tmp_path)
    disk.set(0)
    for name, value in disk.variables.items():
        monkeypatch.setenv(name, value)
    with Hosts(tmp_path) as hosts:
        hosts.start().leader(f"c = connect('app.db'); c.executescript({SCHEMA!r})")
        yield hosts, disk
        disk.set(0)


@pytest.mark.parametrize("process", ["worker", pytest.param("node", marks=pytest.mark.long)])
def test_a_read_waits_only_for_entries_that_touch_its_pages(slow_hosts, process):
    hosts, disk = slow_hosts
    reader = hosts.worker(hosts.followers[0].address) if process == "worker" else hosts.followers[0]
    reader(READER)

    def beside(write):
        """Returns the results of BOTH that have lasted while the write was pending."""
        disk.set(0)
        wait_until(lambda: reader(BOTH) == [True, True], 30)
        disk.set(500)
        hosts.leader.send(f"c.executescript({write!r})")
        seen = []
        while not select.select([hosts.leader.channel], [], [], 0.01)[0]:
            seen.append(reader(BOTH))
        hosts.leader.receive()
        return [result for result, run in itertools.groupby(seen) if len(list(run)) >= 4]

    for name, (write, expected) in CASES.items():
        wait_until(lambda write=write, expected=expected: expected in beside(write), 60, name)


def test_answers_beside_pending_entries_cost_no_credits(slow_hosts):
    """Each of these reads needs a request for its page. The credits of a text would pay for about 30 of them."""
    (hosts, disk), reads, tries = slow_hosts, 80, 5
    reader, values = hosts.followers[0], ", ".join(["(zeroblob(3000))"] * (1 + reads * tries))
    hosts.leader(f"c.executescript('CREATE TABLE cold (n); INSERT INTO cold VALUES {values}')")
    reader(READER + COLD_READER)

    def answers_beside_write(first):
        disk.set(0)
        wait_until(lambda: reader("answers([1] * 40)") == 40, 30)
        disk.set(500)
        hosts.leader.send("c.execute('UPDATE busy SET n = n + 1').rowcount")
        wait_until(lambda: reader("has_pending()") or select.select([hosts.leader.channel], [], [], 0)[0], 30)
        answers = reader(f"answers(range({first}, {first + reads}))")
        hosts.leader.receive()
        return answers

    # On a busy machine the commit may come before the last read.
    assert any(answers_beside_write(first) == reads for first in range(2, reads * tries, reads))


def test_only_the_user_of_the_node_can_read_the_page_numbers(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        node = hosts.start().leader
        hosts.worker(node.address)("c = connect('first.db'); [c.execute('SELECT 1').fetchall() for _ in range(9)]")
        rows = [line.split() for line in Path("/proc/sysvipc/shm").read_text().splitlines()[1:]]
        segments = {int(size): mode[-3:] for _, _, mode, size, creator, *_ in rows if int(creator) == node.pid}
        assert segments == {48: "644", 32 + (128 << 10): "600"}
