"""A program under `run` can empty a full disk (tmpfs; needs root)."""

import subprocess
import sys

import pytest
from support import wait_until
from support.storage import faulty_disk

# Retries with ever smaller rows, until nothing fits any more.
FILL = """
import sqlite3, time
db = sqlite3.connect("app.db", isolation_level=None)
db.execute("CREATE TABLE t(a)")
for size in (1 << 20, 50000, 5000):
    refusals = 0
    while refusals < 5:
        try:
            db.execute("INSERT INTO t VALUES (randomblob(?))", [size])
            refusals = 0
        except sqlite3.OperationalError as error:
            assert "is full" in str(error), error
            refusals += 1
            time.sleep(0.1)
"""


@pytest.fixture
def full(hosts, members, is_shared):
    """A host of a cluster whose disks are full. With `is_shared`, another program has taken the rest during a restart."""
    cluster = hosts(members)
    try:
        for host in cluster.nodes:
            host.dir.mkdir(parents=True, exist_ok=True)
            done = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "dqlitepy-test", host.dir], capture_output=True)
            if done.returncode:
                pytest.skip(f"no mount here: {done.stderr.decode().strip()}")
            host.start()
        for host in cluster.nodes:
            host.ready()
        host.attach(sys.executable, "-c", FILL)
        assert host.log().count("accepts writes again") < 20, "each checkpoint makes the disk look empty"
        if is_shared:
            host.stop()
            subprocess.run(["dd", "if=/dev/zero", f"of={host.dir}/ballast", "bs=64k", "count=1600"], capture_output=True)
            host.start().ready()
        yield host
    finally:
        for host in cluster.nodes:
            subprocess.run(["umount", "--lazy", host.dir], capture_output=True)


def wait_for_room(host, path):
    sql = "CREATE TABLE new AS SELECT randomblob(1000000)"
    wait_until(lambda: (host.dir / "pages").stat().st_blocks * 512 < 4 << 20, 60)
    (host.dir / "ballast").unlink(missing_ok=True)
    wait_until(lambda: host.attach("sqlite3", path, sql, check=False).returncode == 0, 30)
    assert host.sql(path, "PRAGMA integrity_check") == ["ok"]


each_cluster = pytest.mark.parametrize(
    ("members", "is_shared"),
    [(1, True), pytest.param(1, False, marks=pytest.mark.long), pytest.param(3, False, marks=pytest.mark.long)],
)


@each_cluster
@pytest.mark.long
def test_a_table_is_dropped_although_sqlite_overwrites_its_pages(full):
    assert int(*full.sql("app.db", "PRAGMA page_count")) > 30 * 256
    full.sql("app.db", "PRAGMA secure_delete = ON; DROP TABLE t")
    wait_for_room(full, "app.db")


# An allocation that does not fit holds all free blocks for a moment. While the file $SLOW exists, that moment lasts for a second.
SLOW_REFUSAL = """
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static _Atomic int is_held;
int fallocate(int fd, int mode, off_t at, off_t size) {
    if (syscall(SYS_fallocate, fd, mode, at, size) == 0) return 0;
    if (errno != ENOSPC) return -1;
    if (size == 8 << 20 && access(getenv("SLOW"), F_OK) == 0) is_held = 1, sleep(1), is_held = 0;
    return errno = ENOSPC, -1;
}
ssize_t pwrite64(int fd, const void *data, size_t size, off_t at) {
    int has_blocks = size < 4096 || (fcntl(fd, F_GETFL) & O_DSYNC); /* the manifest and the segments */
    return is_held && !has_blocks ? errno = ENOSPC, -1 : syscall(SYS_pwrite64, fd, data, size, at);
}
"""


@pytest.mark.long
@pytest.mark.parametrize(("members", "is_shared"), [(1, True)])
def test_a_segment_that_does_not_fit_leaves_room_for_the_checkpoint(full, tmp_path):
    slow = tmp_path / "slow"
    full.stop()
    full.start(SLOW=str(slow), **faulty_disk(tmp_path, SLOW_REFUSAL)).ready()
    slow.touch()
    full.sql("app.db", "PRAGMA secure_delete = ON; DROP TABLE t")
    slow.unlink()
    wait_for_room(full, "app.db")


@pytest.mark.long
@pytest.mark.parametrize(("members", "is_shared"), [(1, False)])
def test_a_nearly_full_disk_gets_the_space_of_a_dropped_table_back(full):
    subprocess.run(["mount", "-o", "remount,size=115m", full.dir], check=True)
    full.sql("app.db", "PRAGMA secure_delete = ON; DROP TABLE t")
    wait_for_room(full, "app.db")


@each_cluster
def test_a_file_is_deleted_and_purged(full):
    # These long names make the catalog grow, as any deletion may.
    full.attach("sh", "-ec", f"for n in $(seq 10); do mv app.db {'x' * 200}; mv {'x' * 200} app.db; done; rm app.db")
    assert full.attach("sqlite3", "other.db", "CREATE TABLE t AS SELECT randomblob(9000000)", check=False).returncode
    full.wait_for_log("until dqlitepy folder purge")
    full.manage("purge", "--yes")
    wait_for_room(full, "other.db")
