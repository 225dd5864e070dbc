"""Real stores under `run --mount --files`, with a small disk, a slow link, a huge map, and files that are set aside."""

import random
import shutil
import sys
import tempfile
from pathlib import Path

import pytest
from support import PROGRAM, wait_until
from support.network import Namespaces

from .file_hosts import active, set_aside, start
from .file_pairs import kill
from .hosts import PROGRAMS, execute, need
from .room import MIB, small_disk, wait_for_room

pytestmark = [pytest.mark.long, pytest.mark.needs("fuse")]

LMDB = """
import lmdb, sys
with lmdb.open("store", writemap=True, map_size=10**12) as store:
    print(store.stat()["entries"])
    for number in range(20):
        with store.begin(write=True) as transaction:
            transaction.put(f"{sys.argv[1]} {number}".encode(), b"value")
"""


def installed(part):
    """Returns the folder of a part of scripts/fetch-run-programs, and the variables for its programs."""
    need((folder := PROGRAMS / part) / "complete")
    libraries = [folder / "usr/lib", *folder.glob("usr/lib/*-gnu*")]
    return folder, {"PYTHONPATH": str(folder), "LD_LIBRARY_PATH": ":".join(map(str, libraries))}


@pytest.mark.downloads
def test_rocksdb_writes_far_more_than_its_disk_holds(host, tmp_path):
    folder, variables = installed("rocksdb")
    sizes = "--num=100 --value_size=40000 --writes=1000 --batch_size=10 --write_buffer_size=2000000 --compression_type=none"
    with small_disk(host, 90):
        active(start(host, "--mount"))
        # From now on, deleted files stay for as long as the disk allows.
        execute(PROGRAM, "backup", host.dir, tmp_path / "store")
        for exists in "01":
            words = ("--db=store", "--benchmarks=overwrite", "--sync", f"--use_existing_db={exists}", *sizes.split())
            host.attach(folder / "usr/bin/db_bench", *words, **variables)
        counted = host.attach(folder / "usr/bin/ldb", "--db=store", "dump", "--count_only", **variables).stdout
        assert "Keys in range: 100" in counted and "cannot be stored" not in host.log()
        wait_for_room(host, [host], tmp_path / "measured")


@pytest.mark.needs("tc")
def test_redis_saves_during_a_switch_for_longer_than_the_stop_timeout(hosts, namespaces, tmp_path):
    (folder, variables), cluster = installed("stores"), hosts(2, network=Namespaces)

    def ask(host, words):
        command = host.command("sh", "-c", f'"$0" {words}', folder / "usr/bin/redis-cli")
        return execute(*command, cwd=tmp_path, **variables).stdout.strip()

    for host in cluster.nodes:
        redis = (folder / "usr/bin/redis-server", "--dir", host.folder, "--bind", "127.0.0.1")
        host.start("--one-instance", "--mount", "--lease", "1m", "--files", "*", program=redis, **variables)
    cluster.settle()
    ready = "Ready to accept connections"
    first = wait_until(lambda: next((it for it in cluster.nodes if ready in it.log()), None), 60, "Redis starts")
    if first is cluster.leader():
        # Only the other host has to send its files over the link before a sync returns.
        first = cluster[3 - first.number]
        execute(*first.command(PROGRAM, "activate", first.dir, first.address))
        first.wait_for_log(ready)
    other = cluster[3 - first.number]
    (tmp_path / "value").write_bytes(random.randbytes(8 * MIB))
    assert ask(first, "-x SET key < value") == "OK"
    starts = other.log().count(ready)
    cluster.net.limit(first.number, "4mbit")
    execute(*other.command(PROGRAM, "activate", "--timeout", "5m", other.dir, other.address))
    wait_until(lambda: other.log().count(ready) > starts, 60, "Redis starts on the other host")
    assert ask(other, "STRLEN key") == str(8 * MIB)


def test_lmdb_with_a_map_of_a_terabyte_starts_again_after_a_kill(host):
    _, variables = installed("stores")
    for number in range(3):
        active(start(host, "--mount", lease="6s"))
        assert int(host.attach(sys.executable, "-Sc", LMDB, number, **variables).stdout) == 20 * number
        kill(host)
        if number == 1:
            shutil.rmtree(host.folder / "store")


@pytest.mark.needs("root")
@pytest.mark.downloads
def test_pg_basebackup_works_beside_files_that_are_set_aside(host):
    folder, variables = installed("postgresql")
    (programs,) = folder.glob("usr/lib/postgresql/*/bin")

    with tempfile.TemporaryDirectory() as name:
        # PostgreSQL refuses root, and another user can reach neither the test's folder nor the checkout.
        work = Path(name)
        mounts = 'mkdir -p data programs; mount --bind "$0" data; mount --bind "$1" programs; shift; exec "$@"'
        user = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
        paths = f"PATH={programs}:$PATH LD_LIBRARY_PATH={variables['LD_LIBRARY_PATH']}".replace(str(folder), f"{work}/programs")

        def run(commands):
            script = f"export {paths} PGDATA=data PGHOST={work} LC_ALL=C; {commands}"
            execute("unshare", "--mount", "sh", "-ec", mounts, host.folder, folder, *user, "sh", "-ec", script, cwd=work)

        execute("chown", "65534:65534", work, host.folder)
        run("initdb --no-sync --auth=trust --wal-segsize=1")
        active(start(host, "--mount").ready()).stop()
        (host.folder / "postgresql.auto.conf").write_text(f"listen_addresses = ''\nunix_socket_directories = '{work}'\n")
        assert list(set_aside(active(start(host, "--mount").ready()))) == ["postgresql.auto.conf"]
        run("pg_ctl start -l log; trap 'pg_ctl stop' EXIT; pg_basebackup --no-sync -c fast -D copy; pg_verifybackup copy")
        assert not (work / "copy/.dqlitepy-aside").exists()
