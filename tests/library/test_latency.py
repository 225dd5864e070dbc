"""Nodes far from one another: what one sends the others takes its time, longer than a leader's reads are covered for."""

import asyncio
import threading

import pytest

import support
from support import wire
from support.harness import SLOW_TIMERS, Cluster
from support.wire import Wire


class Distance:
    """Stands between the nodes: what comes in for an address goes out to where its node listens, `seconds` later."""

    def __init__(self):
        self.seconds = 0.0
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()

    def lies_before(self, node):
        async def arrived(reader, writer):
            try:
                there, to = await asyncio.open_connection(*support.host_and_port(node.bind))
            except OSError:
                writer.close()
                return
            await asyncio.gather(self.carry(reader, to), self.carry(there, writer))

        serving = asyncio.start_server(arrived, *support.host_and_port(node.address))
        return asyncio.run_coroutine_threadsafe(serving, self.loop).result(10)

    async def carry(self, reader, writer):
        while True:
            try:
                data = await reader.read(1 << 16)
            except OSError:
                data = b""
            self.loop.call_later(self.seconds, self.deliver, writer, data)
            if not data:
                return

    @staticmethod
    def deliver(writer, data):
        if data and not writer.is_closing():
            writer.write(data)
        else:
            writer.close()

    def end(self):
        async def everything():
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()

        asyncio.run_coroutine_threadsafe(everything(), self.loop).result(10)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(10)


@pytest.fixture
def far(tmp_path):
    distance = Distance()
    try:
        with Cluster(tmp_path, 3, SLOW_TIMERS) as cluster:
            for node in cluster.nodes:
                node.bind = node.options["bind_address"] = support.free_address()
                distance.lies_before(node)
            cluster.start().settle().open_db().exec("CREATE TABLE t (a)")
            yield cluster, distance
    finally:
        distance.end()


def test_what_takes_longer_than_the_proof_lasts(far):
    """A lease lasts 100 ms, and a round trip takes 300. What needs a proof waits for one, and not for one after the other."""
    three, distance = far
    leader = three.settle()
    term = three.status(leader)["term"]
    with Wire(leader.bind).open() as one, Wire(leader.bind).open() as other:
        distance.seconds = 0.15
        for _ in range(2):
            one.execute("INSERT INTO t VALUES (2)")
            assert one.execute("UPDATE t SET a = 1 WHERE 0")[1] == 0
            with pytest.raises(wire.Failure, match="no such table: missing"):
                other.query("SELECT * FROM missing")
            assert other.query("SELECT * FROM t") > 0
    distance.seconds = 0
    assert three.status(leader)["term"] == term


def test_votes_that_take_longer_than_a_try(far):
    """The first tries last 200 ms at most, and a round trip takes 260."""
    three, distance = far
    leader = three.settle()
    others = [node for node in three.nodes if node is not leader]
    distance.seconds = 0.13
    leader.kill()
    support.wait_until(lambda: any("this node is the leader" in node.log() for node in others), 10, "a new leader")
