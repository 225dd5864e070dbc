"""A change of the leader fails no transaction that waits for the files of `run --files`."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support import wait_until

from .file_hosts import active, script, start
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
