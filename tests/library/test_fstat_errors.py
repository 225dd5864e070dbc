"""NFS and FUSE can fail fstat for a while, which does not mean that the descriptor is closed."""

from support import run_python
from support.storage import faulty_disk

# Fails for the log's open segments while the file $FAILING exists, and gives that file one byte as proof.
FAILING_FSTAT = """
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>
int fstat64(int fd, struct stat64 *found) {
    int flags = fcntl(fd, F_GETFL);
    if (flags >= 0 && (flags & O_DSYNC) && truncate(getenv("FAILING"), 1) == 0) return errno = EIO, -1;
    return fstatat64(fd, "", found, AT_EMPTY_PATH);
}
"""
WRITER = """
import os, sys, libdqlitepy
db = libdqlitepy.open("a.db", address=sys.argv[1], dir=sys.argv[2], autocommit=True, timeout=10)
db.execute("CREATE TABLE t(a)")
open(os.environ["FAILING"], "w").close()
# A write that the kernel takes at once needs no fstat, but the end of a segment does.
before = 0
while before < 400 and not os.path.getsize(os.environ["FAILING"]):
    before += db.execute("INSERT INTO t VALUES (randomblob(100000))").rowcount
for _ in range(20):
    db.execute("INSERT INTO t VALUES (randomblob(100000))")
print(db.execute("SELECT count(*) FROM t").fetchone()[0] - before, os.path.getsize(os.environ["FAILING"]))
"""


def test_writes_continue(tmp_path, address):
    variables = faulty_disk(tmp_path, FAILING_FSTAT) | {"FAILING": str(tmp_path / "failing")}
    code, out, err = run_python(WRITER, address, tmp_path / "data", variables=variables)
    assert (code, out) == (0, "20 1\n"), err
