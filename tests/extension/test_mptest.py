"""Runs SQLite's own test of several processes, some of which crash, on a replicated database."""

import os
import subprocess

import libdqlitepy
import pytest
import support

pytestmark = pytest.mark.long

# Every process of mptest loads the extension before its main function runs.
LOADER = """
#include "sqlite3.h"
int sqlite3_dqlitepy_init(void *, char **, const void *);
__attribute__((constructor)) static void load(void)
{
    sqlite3 *db;
    sqlite3_auto_extension((void (*)(void))sqlite3_dqlitepy_init);
    sqlite3_open(":memory:", &db);
    sqlite3_close(db);
}
"""


def test_mptest_passes(tmp_path, address):
    archive = subprocess.run([support.ROOT / "vendor/download", "mptest.lock"], capture_output=True, text=True)
    assert archive.returncode == 0, archive.stderr
    subprocess.run(["tar", "--strip-components=2", "-xf", archive.stdout.strip()], cwd=tmp_path, check=True)
    (tmp_path / "loader.c").write_text(LOADER)
    (tmp_path / "libdqlitepy.so.0").symlink_to(support.LIBRARY)
    sqlite = support.ROOT / "vendor/sqlite"
    sources = ["mptest.c", "loader.c", sqlite / "sqlite3.c", support.LIBRARY]
    subprocess.run(["cc", "-w", "-DSQLITE_USE_URI", "-I", sqlite, *sources, "-lm", "-o", "mptest"], cwd=tmp_path, check=True)
    with libdqlitepy.Node(address, str(tmp_path / "data")):
        # The other two scripts change the page size, and expect the change.
        for script in ("multiwrite01.test", "crash01.test"):
            command = ["./mptest", f"file:{script}.db?cluster={address}", "--timeout", "300000", script]
            variables = {**os.environ, "LD_LIBRARY_PATH": str(tmp_path)}
            done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=800)
            assert (done.returncode, "Summary: 0 errors" in done.stdout) == (0, True), done.stdout[-5000:] + done.stderr
            assert not (tmp_path / f"{script}.db").exists()
