"""A change of the leader fails no transaction that waits for the files of `run --files`, and none of a program that starts."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support import wait_until
from support.slow_links import SlowLinks, why_no_slow_links

from .file_hosts import active, script, start, switch
from .soak import transfer

UPLOADS = """
import time
count = 0
while not os.path.exists({end!r}):
    db.execute("BEGIN IMMEDIATE")
    for name in "ab":
        commit(name)
        time.sleep(0.02)
        with open(f"{{os.getpid()}}{{name}}{{count}}", "wb") as upload:
            os.write(upload.fileno(), os.urandom(1000))
            os.fsync(upload.fileno())
    db.execute("COMMIT")
    count += 1
"""


@pytest.mark.long
@pytest.mark.alone
def test_transfers_fail_no_transaction_with_uploads(hosts, tmp_path):
    cluster, end = hosts(3), tmp_path / "end"
    first = active(*[host.ready() for host in [start(host) for host in cluster.nodes]])
    cluster.wait_for_voters()

    def await_uploads():
        before = len(list(first.folder.iterdir()))
        wait_until(lambda: any(it.done() for it in programs) or len(list(first.folder.iterdir())) > before + 8, 30)

    with ThreadPoolExecutor() as pool:
        programs = [pool.submit(script, first, UPLOADS.format(end=str(end))) for _ in range(3)]
        try:
            for _ in range(19):
                await_uploads()
                transfer(cluster, cluster.followers()[0])
        finally:
            end.touch()
        for program in programs:
            program.result()


@pytest.mark.long
@pytest.mark.skipif(bool(why_no_slow_links()), reason=str(why_no_slow_links()))
def test_a_distant_host_leads_before_its_program_starts(hosts):
    cluster = hosts(3, network=SlowLinks)
    first = active(*[host.ready() for host in [start(host) for host in cluster.nodes]])
    cluster.wait_for_voters()
    wait_until(lambda: cluster.leader() is first, 30, "the active host as the leader")
    cluster.net.shape(rtt=60)
    log = switch(next(host for host in cluster.nodes if host is not first)).log()
    assert "this node is the leader" in log[log.rindex("this host is active") : log.rindex("the instance runs")]
