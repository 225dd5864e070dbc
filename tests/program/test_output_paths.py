"""Commands follow a link that the user names, and never replace a FIFO or a device. All such entries are the tests' own."""

import os
import signal
import stat
import subprocess
from pathlib import Path

import pytest
from stores import fails, ok
from support import BUSY, PROGRAM
from support.program import run
from terminal import Terminal

pytestmark = pytest.mark.usefixtures("isolated")

BEGINNINGS = {".backup": b"SQLite format 3", ".once": b"7\n", ".output": b"7\n", "metrics": b"# HELP"}


@pytest.fixture(scope="module")
def db(alone):
    ok("--create", alone.list, "z.db", "CREATE TABLE t AS SELECT 7")
    return alone.list, "z.db"


def writing(db, command, path):
    if command == "metrics":
        return "backup", db[0], Path("store").absolute(), "--metrics-file", path
    return *db, f"{command} {path}", "SELECT * FROM t"


def special_files():
    """Creates a FIFO, a socket, a device like the null device if that is allowed, and a link to each."""
    names = []
    for name, kind in {"fifo": stat.S_IFIFO, "socket": stat.S_IFSOCK, "device": stat.S_IFCHR}.items():
        try:
            os.mknod(name, kind | 0o644, os.makedev(1, 3))
        except PermissionError:
            assert name == "device"
        else:
            os.symlink(name, f"to-{name}")
            names += [name, f"to-{name}"]
    return names


def identities(names):
    return [(os.lstat(name).st_ino, os.lstat(name).st_mode) for name in names]


@pytest.mark.parametrize("command", BEGINNINGS)
def test_links_are_followed(db, command):
    os.mkdir("far")
    os.symlink("far/second", "first")
    os.symlink("file", "far/second")
    for _ in ("missing", "existing"):
        ok(*writing(db, command, "first"))
        assert (os.readlink("first"), os.readlink("far/second")) == ("far/second", "file")
        assert Path("far/file").read_bytes().startswith(BEGINNINGS[command])
        Path("far/file").write_text("old")
    os.symlink("loop", "loop")
    assert "symbolic links" in fails(*writing(db, command, "loop"))


def test_a_backup_sees_the_wal_behind_a_link(db):
    os.symlink("used", "link")
    Path("used-wal").write_text("frames")
    assert "belongs to another database" in fails(*db, ".backup link")


def test_special_files_are_refused(db):
    names = special_files()
    before = identities(names)
    for name in names:
        for command in (".backup", "metrics"):
            assert "not a regular file" in fails(*writing(db, command, name))
        for command in (("restore", "store", "--database=z.db", "--output"), ("secret",)):
            assert "exists" in fails(*command, name)
    assert identities(names) == before
    os.makedirs("certs/host")
    os.mkfifo("certs/host/cluster.key")
    assert "not a regular file" in fails("certs", "certs", "host")


def test_rows_are_streamed_into_a_fifo(db):
    os.mkfifo("fifo")
    with open(os.open("fifo", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        ok(*writing(db, ".once", "fifo"))
        assert reader.read() == b"7\n"


@pytest.mark.parametrize("mode", ["w", "a"])
def test_a_redirected_descriptor_keeps_its_file(db, mode):
    os.symlink("/proc/self/fd/1", "out")
    with open("log", mode) as log:
        print("earlier", file=log, flush=True)
        command = [PROGRAM, *db, "SELECT 1", ".once out", "SELECT 2", "SELECT 3", ".backup out"]
        done = subprocess.run(command, stdout=log, stderr=subprocess.PIPE, text=True, timeout=30 * BUSY, check=False)
    assert Path("log").read_text() == "earlier\n1\n2\n3\n"
    assert "not a regular file" in done.stderr


def test_the_history_leaves_special_files_alone(db, tmp_path):
    names, history = special_files(), Path(".local/state/dqlitepy/history")
    before = identities(names)
    history.parent.mkdir(parents=True)
    for name in reversed(names[::2]):
        history.symlink_to(tmp_path / name)
        terminal = Terminal(tmp_path, *db)
        try:
            terminal.expect("z.db> ")
            terminal.type("SELECT 6 * 7000;\r")
            terminal.expect("42000")
        finally:
            os.kill(terminal.child, signal.SIGKILL)
            terminal.wait()
        assert identities(names) == before
        history.unlink()


def test_a_folder_that_the_user_cannot_write(db, tmp_path):
    def inside(*arguments):
        limits = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.geteuid() == 0 else []
        command = [*limits, PROGRAM, *arguments]
        return subprocess.run(command, cwd="closed", capture_output=True, text=True, timeout=30 * BUSY, check=False)

    ok("--create", db[0], "a.db", "CREATE TABLE a(a)", ".backup a.db")
    ok("backup", db[0], "full")
    ok(db[0], "a.db", "DROP TABLE a")
    os.mkdir("closed")
    Path("closed/file").write_text("old")
    os.symlink("../outside", "closed/link")
    os.chmod("closed", 0o555)
    for command, beginning in BEGINNINGS.items():
        assert inside(*writing(db, command, "link")).returncode == 0
        assert Path("outside").read_bytes().startswith(beginning)
    for arguments in [
        *(writing(db, command, "file") for command in BEGINNINGS),
        (*db, ".restore --replace ../a.db"),
        ("restore", "../full", "--database=z.db", "--output=new"),
        ("restore", db[0], "../full", "--yes"),
    ]:
        done = inside(*arguments)
        assert done.returncode == 1 and f"created in {tmp_path}/closed" in done.stderr and "What to do" in done.stderr, done
    assert Path("closed/file").read_text() == "old"
    assert [run("--create", db[0], name, ".tables").stdout.strip() for name in ("a.db", "z.db")] == ["", "t"]
