"""Members that answer reads from their own copy, while something is wrong with them, their leader, or the way between them."""

import itertools
import threading
import time

import pytest
from support import wait_until
from support.harness import OK, SLOW_TIMERS, voters
from support.worker import BOUNDED, LINEARIZABLE, LOCAL_ONLY

STALE = 107
BACK = 30.0
READ = "SELECT a FROM t"


def begin(cluster, size=3, **settings):
    """A cluster with a row; who leads, and the others."""
    nodes = cluster(size, **settings).start()
    leader = nodes.settle().open_db()
    leader.exec("CREATE TABLE t(a)")
    leader.exec("INSERT INTO t VALUES(0)")
    nodes.settle()
    return nodes, leader, [node.open_db() for node in nodes.nodes if node is not leader]


def do(node, op, sql):
    """Repeats it until it succeeds, and returns its result. Until then the node's data may be too old, or there is no leader."""
    replies = []

    def succeeded():
        replies.append(node.worker.call(op, sql=sql))
        assert op == "exec" or replies[-1].code in (OK, STALE), str(replies[-1])
        return replies[-1].code == OK

    wait_until(succeeded, BACK, f"{sql} by {node}")
    return replies[-1].value


def read_here(node, mode, age=0):
    """The node answers reads itself or not at all; returns when it can."""
    node.worker.ok("read_mode", mode=mode | LOCAL_ONLY, age=age)
    do(node, "query", READ)


class Count(threading.Thread):
    """Writes 1, 2, 3... and remembers when each of them was acknowledged."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node, self.acknowledged, self.stopping = node, [], threading.Event()

    def run(self):
        for number in itertools.count(1):
            self.node.exec(f"UPDATE t SET a = {number}")
            self.acknowledged.append((time.monotonic(), number))
            if self.stopping.wait(0.005):
                return

    def before(self, moment):
        return max((number for at, number in list(self.acknowledged) if at < moment), default=0)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join()


def test_a_paused_member_reads_nothing_older_than_allowed(cluster):
    _, leader, (follower, _) = begin(cluster)
    age = 100
    read_here(follower, BOUNDED, age)
    with Count(leader) as count:
        for pause in (0.05, 0.3, 1.5) * 3:
            do(follower, "query", READ)
            follower.worker.pause()
            # These are the first that it does afterwards, with what the leader sent meanwhile still unread.
            reads = [follower.worker.send("query", sql=READ) for _ in range(5)]
            time.sleep(pause)  # the length of the freeze
            follower.worker.resume()
            for read in reads:
                read.wait()
                assert read.code in (OK, STALE), str(read)
                if read.code == OK:
                    assert read.value[0]["a"] >= count.before(read.began - age / 1000), f"after {pause} s"
        do(follower, "query", READ)


@pytest.mark.alone
@pytest.mark.long
def test_a_member_that_is_cut_off_says_so(cluster):
    three, leader, (bounded, linearizable) = begin(cluster)
    age = 3000
    read_here(bounded, BOUNDED, age)
    read_here(linearizable, LINEARIZABLE)
    bounded.query(READ)
    for follower in (bounded, linearizable):
        three.net.unplug(follower.number)
    cut_at = time.monotonic()
    # What it has may be as old as that, and is no older for a while.
    assert bounded.query(READ) == [{"a": 0}]

    def is_stale(member, seconds):
        read = member.worker.call("query", sql=READ)
        assert read.code != OK or read.began < cut_at + seconds, f"data older than allowed: {read}"
        return read.code == STALE

    longest_read_lease = 0.75
    wait_until(lambda: is_stale(linearizable, longest_read_lease), 2 * age / 1000, "the end of the read lease")
    wait_until(lambda: is_stale(bounded, age / 1000), 2 * age / 1000, "the end of bounded reads")
    three.net.heal()
    leader = three.settle().open_db()
    do(leader, "exec", "UPDATE t SET a = 1")
    assert do(linearizable, "query", READ) == [{"a": 1}]
    do(bounded, "query", READ)
    wait_until(lambda: bounded.query(READ) == [{"a": 1}], age / 1000 + 1, "the new row")


@pytest.mark.long
def test_a_member_that_comes_back_has_to_ask_first(cluster):
    """However old the data may be: nobody knows how old its own is."""
    _, leader, followers = begin(cluster)
    for mode, follower in zip((BOUNDED, LINEARIZABLE), followers, strict=True):
        follower.kill()
        for number in range(1, 200):
            leader.exec(f"UPDATE t SET a = {number}")
        follower.start()
        follower.worker.ok("read_mode", mode=mode | LOCAL_ONLY, age=3_600_000)
        follower.open_db()
        assert do(follower, "query", READ) == [{"a": 199}]


@pytest.mark.long
def test_a_replaced_leader_answers_no_question(cluster):
    """It goes on with the questions of members that know nothing of another leader yet."""
    three, leader, (writer, reader) = begin(cluster)
    read_here(reader, LINEARIZABLE)
    for number in range(1, 4):
        leader.worker.pause()
        early = [reader.worker.send("query", sql=READ) for _ in range(3)]
        do(writer, "exec", f"UPDATE t SET a = {number}")
        late = [reader.worker.send("query", sql=READ) for _ in range(10)]
        leader.worker.resume()
        late += [reader.worker.send("query", sql=READ) for _ in range(10)]
        for read in early + late:
            read.wait()
            assert read.code in (OK, STALE), str(read)
        assert {read.value[0]["a"] for read in late if read.code == OK} <= {number}
        leader = three.settle().open_db()
        writer, reader = (node.open_db() for node in three.nodes if node is not leader)
        read_here(reader, LINEARIZABLE)
        writer.worker.ok("read_mode", mode=0)


@pytest.mark.long
def test_a_spare_reads_through_the_leader(cluster):
    """It has no copy."""
    four, leader, followers = begin(cluster, 4, options={"voters": 3, "standbys": 0})
    spares = [node for node in followers if four.members()[node.id][1] == 2]
    assert len(spares) == 1, four.members()
    spare = spares[0]
    leader.exec("UPDATE t SET a = 1")
    spare.worker.ok("read_mode", mode=LINEARIZABLE)
    assert spare.query(READ) == [{"a": 1}]
    spare.worker.ok("read_mode", mode=LINEARIZABLE | LOCAL_ONLY)
    assert spare.worker.call("query", sql=READ).code == STALE


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_former_leader_answers_its_first_local_read(tmp_path, in_transaction):
    with voters(tmp_path, **SLOW_TIMERS) as three:
        leader = three.settle().open_db()
        leader.exec("CREATE TABLE t AS SELECT 0 AS a")
        reader = next(node for node in three.nodes if node is not leader).open_db()
        read_here(reader, BOUNDED, 600_000)
        for successor in reader, leader:
            three.watch("transfer", id=successor.id).ok()
            assert three.settle() is successor
        reply = reader.worker.call("exec", sql="BEGIN READ ONLY") if in_transaction else reader.worker.call("query", sql=READ)
        # On a busy machine the copy may be behind.
        assert reply.code == OK or (reply.code == STALE and "did not answer" not in reply.error), str(reply)
