"""The extension beside other VFSes: one below it that keeps its own data, and APSW's stacked above it."""

import itertools
import subprocess
from contextlib import closing, suppress

import pytest
import support

from .hosts import connect, one

apsw = pytest.importorskip("apsw", reason="needs Python 3.11, for APSW")

SYNC, PHASE_TWO, PRAGMA = apsw.SQLITE_FCNTL_SYNC, apsw.SQLITE_FCNTL_COMMIT_PHASETWO, apsw.SQLITE_FCNTL_PRAGMA
NAMES = itertools.count()


@pytest.fixture
def db(path):
    with closing(apsw.Connection(":memory:")) as loader, closing(connect(path)) as db:
        loader.enable_load_extension(True)
        loader.load_extension(str(support.LIBRARY), "sqlite3_dqlitepy_init")
        db.execute("CREATE TABLE t(a)")
        yield db


class Stacked(apsw.VFS):
    """Passes all calls on, except the methods and file controls in `withheld`. With "names" it keeps journals on the disk."""

    def __init__(self, *withheld):
        self.name, self.withheld = f"stacked{next(NAMES)}", withheld
        super().__init__(self.name, "unix" if "names" in withheld else "dqlitepy")

    def xOpen(self, name, flags):
        is_ours = flags[0] & apsw.SQLITE_OPEN_MAIN_DB or "names" not in self.withheld
        return StackedFile("dqlitepy" if is_ours else "unix", name, flags, self.withheld)


class StackedFile(apsw.VFSFile):
    def __init__(self, base, name, flags, withheld):
        self.withheld = withheld
        super().__init__(base, name, flags)

    def xFileControl(self, operation, pointer):
        return operation not in self.withheld and "controls" not in self.withheld and super().xFileControl(operation, pointer)

    def xSync(self, flags):
        return None if "sync" in self.withheld else super().xSync(flags)

    def xLock(self, level):
        return None if "locks" in self.withheld else super().xLock(level)

    def xCheckReservedLock(self):
        return "reserved" not in self.withheld and super().xCheckReservedLock()


def test_a_stacked_vfs_leaves_no_journal_on_the_disk(path, db):
    stacked = Stacked()
    with closing(apsw.Connection(str(path), vfs=stacked.name)) as above:
        above.execute("PRAGMA cache_size = 1; BEGIN; INSERT INTO t VALUES (zeroblob(100000))")
        assert {file.name for file in path.parent.iterdir()} == {"app.db", ".app.db.dqlitepy"}
        above.execute("COMMIT")
    assert one(db, "SELECT length(a) FROM t") == 100000


@pytest.mark.parametrize("withheld", [[], ["names"], ["names", "reserved"]], ids=str)
def test_the_journal_of_a_crashed_writer_is_never_replayed(path, db, withheld):
    journal, keeper = path.with_name("app.db-journal"), Stacked("names")
    with closing(apsw.Connection(str(path), vfs=keeper.name)) as crashed:
        crashed.execute("INSERT INTO t VALUES (1); DELETE FROM t")
        crashed.execute("PRAGMA cache_size = 1; BEGIN; INSERT INTO t VALUES (zeroblob(100000))")
        left = journal.read_bytes()
    db.execute("INSERT INTO t VALUES ('acknowledged')")
    journal.write_bytes(left)
    stacked = Stacked(*withheld)
    with closing(apsw.Connection(str(path), vfs=stacked.name)) as above:
        if "reserved" in withheld:
            with pytest.raises(apsw.IOError):
                above.execute("SELECT a FROM t")
        else:
            assert above.execute("SELECT a FROM t").fetchall() == [("acknowledged",)]
    assert (one(db, "SELECT a FROM t"), one(db, "PRAGMA integrity_check")) == ("acknowledged", "ok")


@pytest.mark.parametrize("settings", ["", "synchronous = OFF", "synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE"])
@pytest.mark.parametrize(
    ("withheld", "works"),
    [
        ([], True),
        (["names"], True),
        ([SYNC], True),
        ([SYNC, "sync"], True),
        ([SYNC, "sync", PHASE_TWO], False),
        ([PRAGMA], None),
        (["controls"], False),
        (["locks"], False),
    ],
    ids=str,
)
def test_a_commit_is_stored_or_fails_whatever_a_stacked_vfs_withholds(path, db, withheld, works, settings):
    stacked, acknowledged = Stacked(*withheld), []
    with closing(apsw.Connection(str(path), vfs=stacked.name)) as above:
        with suppress(apsw.IOError):
            above.execute(f"PRAGMA page_size = 8192; PRAGMA {settings or 'synchronous'}").fetchall()
        for value in range(4):
            with suppress(apsw.IOError):
                above.execute("INSERT INTO t VALUES (?)", [value])
                acknowledged.append((value,))
    assert db.execute("SELECT a FROM t").fetchall() == acknowledged
    assert len(acknowledged) == (4 if works or (works is None and "EXCLUSIVE" not in settings) else 0)


def test_a_stacked_vfs_cannot_give_a_plain_file_the_journal_of_a_uri(db, node, tmp_path):
    plain, stacked = connect(tmp_path / "plain.db"), Stacked()
    plain.execute("CREATE TABLE own(a)")
    uri = f"file:{tmp_path}/plain.db?database={one(db, 'PRAGMA dqlitepy_database')}&cluster={node['address']}"
    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI
    with closing(apsw.Connection(uri, flags=flags)) as direct:
        direct.execute("INSERT INTO t VALUES (1)")
    with closing(apsw.Connection(uri, flags=flags, vfs=stacked.name)) as above:
        with pytest.raises(apsw.IOError):
            above.execute("INSERT INTO t VALUES (2)")
        assert "another path" in above.execute("PRAGMA dqlitepy_error").fetchall()[0][0]


# As SQLite's vfsstat does, this VFS finds the one below it behind its own sqlite3_vfs.
VFS_WITH_DATA = """
#include "sqlite3.h"
static struct { sqlite3_vfs base; char gap[256]; sqlite3_vfs *below; } ours;
static sqlite3_vfs *below(sqlite3_vfs *vfs) { return vfs == &ours.base ? ours.below : 0; }
static int now(sqlite3_vfs *vfs, sqlite3_int64 *ms) { return below(vfs)->xCurrentTimeInt64(below(vfs), ms); }
static int random_bytes(sqlite3_vfs *vfs, int n, char *out) { return below(vfs)->xRandomness(below(vfs), n, out); }
sqlite3_vfs *wrap(sqlite3_vfs *vfs)
{
    ours.base = *(ours.below = vfs);
    ours.base.zName = "with-data";
    ours.base.xCurrentTimeInt64 = now;
    ours.base.xRandomness = random_bytes;
    return &ours.base;
}
"""


def test_the_former_default_vfs_may_keep_data_behind_itself(tmp_path):
    compile_it = ["cc", "-shared", "-fPIC", "-I", support.ROOT / "vendor/sqlite", "-x", "c", "-", "-o", tmp_path / "vfs.so"]
    subprocess.run(compile_it, input=VFS_WITH_DATA, text=True, check=True)
    code = """
import _sqlite3, ctypes, sqlite3, sys, libdqlitepy
host, wrap = ctypes.CDLL(getattr(_sqlite3, "__file__", None)), ctypes.CDLL(sys.argv[1]).wrap
host.sqlite3_vfs_find.restype = wrap.restype = ctypes.c_void_p
host.sqlite3_vfs_register(ctypes.c_void_p(wrap(ctypes.c_void_p(host.sqlite3_vfs_find(None)))), 1)
libdqlitepy.register_vfs()
host.sqlite3_randomness(0, None)
print(sqlite3.connect(":memory:").execute("SELECT date('now') > '2020', length(randomblob(9))").fetchall())
"""
    assert support.run_python(code, tmp_path / "vfs.so") == (0, "[(1, 9)]\n", "")
