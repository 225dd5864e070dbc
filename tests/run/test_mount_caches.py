"""The kernel's caches on the active host of `run --one-instance --mount`."""

import os
import random
import sys
import threading
from contextlib import contextmanager, suppress
from datetime import datetime, timezone
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.metrics import metric_value, scrape
from support.seeds import chosen_seed

from .cached_steps import FILES, grow
from .file_hosts import active, script, start, switch
from .hosts import execute

pytestmark = pytest.mark.needs("fuse", "sqlite3")


@contextmanager
def names_in_use(cluster):
    """Keeps names in the caches of all hosts, whatever their roles."""

    def look():
        while not done.wait(0.05):
            for path in paths:
                with suppress(OSError):
                    os.access(path, os.F_OK)

    paths = [host.folder / name for host in cluster.nodes for name in FILES]
    done, thread = threading.Event(), threading.Thread(target=look)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def compare(host, plain, seed):
    execute(sys.executable, "-S", Path(__file__).with_name("cached_steps.py"), host.folder, plain, seed, 30)


@pytest.fixture
def plain(tmp_path):
    grow(tmp_path / "template")
    (tmp_path / "plain").mkdir()
    return tmp_path / "plain"


@pytest.mark.long
def test_cached_files_become_databases_and_journals(host, plain):
    active(start(host, "--mount"))
    for seed in range(5):
        compare(host, plain, chosen_seed(seed))


@pytest.mark.long
def test_cached_folders_behave_like_a_plain_one_through_imports_switches_and_restores(hosts, plain, tmp_path):
    seed, rounds = map(int, os.environ.get("DQLITEPY_TEST_CACHES", f"{chosen_seed(1)} 3").split())
    chance, cluster, saved = random.Random(seed), hosts(2), tmp_path / "saved"
    host = active(*[host.ready() for host in [start(host, "--mount") for host in cluster.nodes]])
    cluster.settle()

    def work():
        compare(host, plain, chance.getrandbits(32))
        script(host, "commit()")

    def restore(store):
        execute(PROGRAM, "backup", host.dir, store)
        then = datetime.now(timezone.utc).isoformat()
        execute("cp", "-a", plain, saved)
        work()
        # Only a restore to a time deletes the newer databases.
        execute(PROGRAM, "restore", host.dir, store, "--time", then, "--yes", cwd=tmp_path)
        execute("rm", "-r", plain)
        saved.rename(plain)
        return active(*cluster.nodes)

    with names_in_use(cluster):
        work()
        for number in range(rounds):
            host = restore(tmp_path / f"store{number}") if number % 3 == 2 else switch(cluster[3 - host.number])
            work()


def test_only_the_active_host_caches_and_only_ordinary_files(hosts):
    cluster = hosts(2)
    for host in cluster.nodes:
        host.http = free_address()
        start(host, "--mount", "--http", host.http)
    host = active(*[host.ready() for host in cluster.nodes])
    script(host, "os.makedirs('a/b/c/d/e'); Path('empty').touch(); Path('x-wal').write_text('x')")
    file = host.folder / "a/b/c/d/e/file"
    file.write_text("content")

    def requests(operation, work):
        def total():
            return metric_value(scrape(host.http), "mount_requests_total", operation=operation)

        work()
        before = total()
        for _ in range(10):
            work()
        return total() - before

    wait_until(lambda: requests("lookup", file.stat) < 10, 10, "cached names")
    wait_until(lambda: requests("read", file.read_text) == 0, 10, "cached content")
    for name in ("app.db", "empty", "x-wal", "missing"):
        assert requests("lookup", (host.folder / name).exists) >= 10, name
    switch(cluster[3 - host.number])
    assert requests("lookup", file.stat) >= 60 and requests("read", file.read_text) >= 10
