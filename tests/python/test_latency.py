"""Nodes far from one another: what one sends the others takes its time, longer than a leader's reads are covered for."""

import asyncio
import threading

import pytest

import support
from . import test_lease
from support import wire
from support.harness import Cluster
from .test_lease import leader_and_other
from support.wire import Wire, word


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
def far(tmp_path, request):
    distance = Distance()
    try:
        with Cluster(tmp_path, 3, {"network_latency_ms": request.param}) as cluster:
            for node in cluster.nodes:
                node.bind = node.options["bind_address"] = support.free_address()
                distance.lies_before(node)
            cluster.start().wait_for_voters()[1].open_db()
            support.wait_until(lambda: test_lease.changes(cluster[1], "CREATE TABLE IF NOT EXISTS t (a)") is not None)
            yield cluster, distance
    finally:
        distance.end()


@pytest.mark.parametrize("far", [60], indirect=True)
def test_what_takes_longer_than_the_proof_lasts(far):
    """450 ms, and a commit takes 520. What needs a proof waits for one, and not for one after the other."""
    three, distance = far
    # With timers of 0.9 s a busy machine may lose its leader meanwhile.
    for attempt in range(8):
        leader, _ = leader_and_other(three)
        try:
            with Wire(leader.bind).open() as one, Wire(leader.bind).open() as other:
                distance.seconds = 0.26
                for _ in range(2):
                    need_proofs(one, other)
            break
        except wire.Closed:
            assert attempt < 7
        except wire.Failure as failure:
            assert failure.code in (test_lease.NOT_LEADER, test_lease.LEADERSHIP_LOST) and attempt < 7, failure
        finally:
            distance.seconds = 0


def need_proofs(one, other):
    with support.Within(5):
        one.execute("INSERT INTO t VALUES (2)")
        assert one.execute("UPDATE t SET a = 1 WHERE 0")[1] == 0
        with pytest.raises(wire.Failure) as caught:
            other.query("SELECT * FROM missing")
        if "no such table: missing" not in caught.value.text:
            raise caught.value
        assert other.query("SELECT * FROM t") > 0


@pytest.mark.parametrize("far", [150], indirect=True)
def test_votes_that_take_longer_than_a_try(far):
    three, distance = far
    leader, _ = leader_and_other(three)
    others = [node for node in three.nodes if node is not leader]
    connections = [Wire(node.bind) for node in others]
    distance.seconds = 0.13
    leader.kill()

    def elected():
        answers = [connection.call(wire.LEADER, word(0), wire.NODE) for connection in connections]
        return any(node.address.encode() in answer for node in others for answer in answers)

    # The engine's own timers would take 2.25 to 4.5 s, or twice that.
    support.wait_until(elected, 9, "a new leader")
    for connection in connections:
        connection.close()
