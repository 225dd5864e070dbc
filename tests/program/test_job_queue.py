"""The manual's job queue on three attached hosts, through a broken deploy and a rolling upgrade of the nodes."""

import re
from contextlib import closing
from pathlib import Path

import pytest
from support import ROOT, wait_until
from support.harness import Cluster
from support.program import Server, all_vote
from support.releases import EARLIER_PROGRAM, needs_earlier
from support.sharing import Interpreter

pytestmark = pytest.mark.long


def deploy(origin, member):
    [sample] = re.findall(r"```python\n(.*?)```", (ROOT / "docs/using/service.md").read_text(), re.DOTALL)
    process = origin.fork()
    process(sample.replace("/var/lib/dqlitepy/node", str(member.dir)))
    process("CLAIM_SECONDS, LOOK_SECONDS = 2, 1")
    return process


@pytest.mark.parametrize("earlier", [None, pytest.param(EARLIER_PROGRAM, marks=needs_earlier)], ids=["restart", "upgrade"])
def test_no_job_is_lost(tmp_path, earlier):
    done, broken = tmp_path / "done", tmp_path / "broken"
    done.touch()
    record = f"lambda task: print(task, file=open({str(done)!r}, 'a'), flush=True)"
    with Cluster(tmp_path / "cluster", 3, node=Server) as cluster, closing(Interpreter()) as origin:
        for member in cluster.nodes:
            member.serve(None, "--service", program=earlier and Path(earlier))
        wait_until(lambda: all_vote(cluster), 60)
        producers, tasks = [deploy(origin, it) for it in cluster.nodes], []

        def put(processes, count=5):
            for process in processes * count:
                tasks.append(str(len(tasks)))
                process(f"put({tasks[-1]!r})")

        def start(member, run=record):
            worker = deploy(origin, member)
            worker.send(f"work({run})")
            return worker

        def finish():
            wait_until(lambda: set(done.read_text().split()) == set(tasks), 60, done.read_text)

        put(producers)
        # The new version dies in its first job on two hosts, and leaves its claims behind.
        for producer, member in zip(producers[:2], cluster.nodes, strict=False):
            producer.kill()
            crashing = start(member, f"lambda task: print(task, file=open({str(broken)!r}, 'a'), flush=True) or os._exit(1)")
            wait_until(crashing.has_ended, 60)
        assert len(broken.read_text().split()) == 2
        workers = [start(cluster.nodes[2])]
        put(producers[2:])
        finish()

        producers[:2] = [deploy(origin, it) for it in cluster.nodes[:2]]
        workers += [start(it) for it in cluster.nodes[:2]]
        for member in cluster.nodes:
            put(producers)
            member.worker.process.terminate()
            put(producers)
            assert member.wait_for_exit() == 0
            put(producers)
            finish()
            member.serve(None, "--service")
            put(producers)
            wait_until(lambda: all_vote(cluster), 60)
        finish()
        wait_until(lambda: producers[0]("db.execute('SELECT count(*) FROM job').fetchone()") == [0], 60)
        producers[0]("db.execute(\"INSERT INTO job (task, tries) VALUES ('given up', ?)\", [MOST_TRIES]); db.commit()")
        put(producers, 1)
        finish()
        # A worker answers only when an error has ended its loop.
        for worker in workers:
            worker.channel.setblocking(False)
            with pytest.raises(BlockingIOError):
                worker.receive()
            worker.channel.settimeout(120)
