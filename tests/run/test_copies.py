"""Programs read and write databases as files: their backups hold the data, and their restores take effect or fail."""

import os
import shlex
import sqlite3
import sys
import tarfile
from contextlib import closing

import pytest
from support import PROGRAM, wait_until
from support.tools import need, works

from .hosts import execute, is_placeholder, plain_database, plain_rows

CREATE = "CREATE TABLE t(a); INSERT INTO t VALUES ('{}')"
# More than the leader sends at once.
PADDING = "CREATE TABLE padding AS SELECT randomblob(1500000)"
PYTHON = shlex.quote(sys.executable)
# Each copies $1 to $2.
COPIERS = {
    "cp": 'cp -p "$1" "$2"',
    "cat": 'cat < "$1" > "$2"',
    "sed": 'LC_ALL=C sed -n "w $2" "$1"',
    "dd": 'dd status=none bs=32k if="$1" of="$2"',
    "tar": 'set -o pipefail; tar -cPSf - "$1" | tar -xPOf - > "$2"',
    # By default it skips a file whose size is equal and whose time is in the same second.
    "rsync": 'rsync --modify-window=-1 "$1" "$2"',
    "shutil": f'{PYTHON} -c "import shutil, sys; shutil.copy2(*sys.argv[1:])" "$@"',
    "php": "php -r 'exit(copy($argv[1], $argv[2]) ? 0 : 1);' \"$@\"",
    "ruby": 'ruby -rfileutils -e "FileUtils.cp(*ARGV)" "$@"',
    "node": 'node -e "fs.copyFileSync(...process.argv.slice(1))" "$@"',
}


def python(host, code, *arguments):
    return host.attach(sys.executable, "-c", f"import os, shutil, sqlite3, sys\n{code}", *arguments).stdout.split()


def check(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert db.execute("PRAGMA page_count").fetchone()[0] * 4096 == path.stat().st_size


@pytest.mark.parametrize("tool", COPIERS)
def test_a_backup_by_copy_restores_the_database(shared, tmp_path, tool):
    need("bash" if tool == "shutil" else tool)
    name, backup = f"{tool}.db", tmp_path / "backup.db"
    shared.sql(name, f"{PADDING}; {CREATE.format('saved')}")
    assert shared.attach("bash", "-c", COPIERS[tool], "-", name, backup).stderr == ""
    check(backup)
    assert plain_rows(backup) == ["saved"]

    shared.sql(name, "UPDATE t SET a = 'later'")
    assert shared.attach("bash", "-c", COPIERS[tool], "-", backup, name).stderr == ""
    assert is_placeholder(shared.folder / name) and shared.rows(name) == ["saved"]
    shared.manage("undelete", name, "--as", f"undone-{name}")
    assert shared.rows(f"undone-{name}") == ["later"]


def test_a_reader_gets_one_state_while_the_database_grows(shared, tmp_path):
    shared.sql("grows.db", f"{PADDING}; {CREATE.format(0)}")
    code = """
import mmap, tarfile
db = sqlite3.connect("grows.db", isolation_level=None)
def grow(entry=None):
    db.executescript("BEGIN; UPDATE t SET a = a + 1; INSERT INTO padding VALUES (zeroblob(50000)); COMMIT")
    return entry
before = os.stat("grows.db")
with open("grows.db", "rb") as file:
    header = file.read(100)
    grow()
    assert os.fstat(file.fileno()).st_size == before.st_size and os.path.samestat(before, os.fstat(file.fileno()))
    open(sys.argv[1] + "/read.db", "wb").write(header + file.read())
after = os.stat("grows.db")
assert after.st_size > before.st_size and after.st_mtime_ns > before.st_mtime_ns
with open("grows.db", "rb") as file:
    open(sys.argv[1] + "/mapped.db", "wb").write(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
with tarfile.open(sys.argv[1] + "/all.tar", "w") as archive:
    archive.add("grows.db", filter=grow)
"""
    python(shared, code, tmp_path)
    with tarfile.open(tmp_path / "all.tar") as archive:
        (tmp_path / "archived.db").write_bytes(archive.extractfile("grows.db").read())
    for number, name in enumerate(["read.db", "mapped.db", "archived.db"]):
        check(tmp_path / name)
        assert plain_rows(tmp_path / name) == [str(number)]


def test_a_look_at_the_header_fetches_only_the_beginning(shared):
    shared.sql("large.db", "CREATE TABLE t AS SELECT zeroblob(8000000)")
    code = """
file = open("large.db", "rb")
# Through /proc, the temporary file shows its own blocks.
print(file.read(18)[16:].hex(), os.stat(f"/proc/self/fd/{file.fileno()}").st_blocks * 512 < 2000000)
"""
    assert python(shared, code) == ["1000", "True"]


def test_locks_on_the_file_exclude_each_other(shared):
    shared.sql("locked.db", CREATE.format(1))
    assert shared.attach("flock", "locked.db", "flock", "-n", "-E", "9", "locked.db", "true", check=False).returncode == 9
    shared.attach("flock", "locked.db", "true")


def test_a_directory_that_leaves_the_folder_takes_its_data_along(shared, tmp_path):
    shared.attach("mkdir", "tenant")
    shared.sql("tenant/a.db", CREATE.format(1))
    python(shared, "shutil.move('tenant', sys.argv[1])", tmp_path / "archive")
    assert plain_rows(tmp_path / "archive/a.db") == ["1"] and not (shared.folder / "tenant").exists()


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/internals/known-faults.md")
def test_a_directory_may_be_named_like_an_original(shared):
    shared.attach("mkdir", "photos")
    shared.sql("photos/a.db", CREATE.format(1))
    python(shared, "os.rename('photos', 'photos.original')")
    assert shared.rows("photos.original/a.db") == ["1"]


def test_mv_names_a_directory_like_an_original(shared):
    shared.attach("mkdir", "album")
    shared.sql("album/a.db", CREATE.format(1))
    shared.attach("mv", "album", "album.original")
    assert [it["path"] for it in shared.listed() if it["path"].startswith("album") and not it["deleted"]] == [
        "album.original/a.db"
    ]
    assert shared.rows("album.original/a.db") == ["1"]


def test_a_database_that_is_moved_out_has_every_commit(shared, tmp_path):
    shared.sql("busy.db", f"{PADDING}; CREATE TABLE t(a)")
    code = """
import threading
db, count = sqlite3.connect("busy.db", isolation_level=None), 0
threading.Thread(target=os.rename, args=("busy.db", sys.argv[1])).start()
try:
    while count < 100000:
        db.execute("INSERT INTO t VALUES (1)")
        count += 1
except sqlite3.OperationalError:
    print(count)
"""
    assert python(shared, code, tmp_path / "out.db") == [str(len(plain_rows(tmp_path / "out.db")))]


def test_a_template_resets_a_database_each_time(shared, tmp_path):
    template = plain_database(tmp_path / "template.db", "seed")
    script = f"cp {template} reset.db && sqlite3 reset.db 'SELECT a FROM t; DELETE FROM t';"
    assert shared.attach("sh", "-c", script * 3).stdout.split() == ["seed"] * 3


def test_only_a_complete_copy_by_the_program_replaces_data(shared, tmp_path):
    shared.sql("safe.db", CREATE.format("kept"))
    whole = plain_database(tmp_path / "whole.db", *range(3000))
    (tmp_path / "placeholder").write_bytes((shared.folder / "safe.db").read_bytes())
    code = """
whole, placeholder = (open(path, "rb").read() for path in sys.argv[1:])
contents = [b"", b"text", placeholder, whole[:8192], whole[:-1], whole[:4096].ljust(len(whole), b"\\0")]
for mode, content in [("wb", it) for it in contents] + [("ab", whole), ("r+b", whole)]:
    try:
        with open("safe.db", mode) as file:
            file.write(content)
        print(mode, len(content))
    except OSError:
        pass
open("safe.db", "a").close()
"""
    assert python(shared, code, whole, tmp_path / "placeholder") == []
    assert shared.attach("sh", "-c", f"head -c 9000 {whole} > part && mv part safe.db", check=False).returncode == 1
    assert shared.attach("truncate", "-s0", "safe.db", check=False).returncode == 1
    os.replace(whole, shared.folder / "safe.db")
    wait_until(lambda: is_placeholder(shared.folder / "safe.db"))
    assert shared.rows("safe.db") == ["kept"] and len(plain_rows(shared.folder / "safe.db.original")) == 3000


def test_uploads_stay_as_they_are_and_stop_nothing(host, tmp_path):
    first, second = plain_database(tmp_path / "1", 1), plain_database(tmp_path / "2", *range(3000))
    execute("sqlite3", second, "PRAGMA page_size = 1024; VACUUM; PRAGMA journal_mode = WAL")
    uploads = f"""
        cp {first} twice.gpkg; cp {second} twice.gpkg
        cp {first} moved.gpkg; cp {second} {tmp_path}/new; mv {tmp_path}/new moved.gpkg
        cp {first} broken.gpkg; head -c 8192 {second} > broken.gpkg
        : > work; echo text > work-journal
        cp {first} named; echo text > named-journal; echo text > named-wal
        env -i cp {first} other.gpkg; env -i cp {second} other.gpkg
    """
    downloads = f"""
        for name in twice moved other; do cmp {second} $name.gpkg; done
        head -c 8192 {second} | cmp - broken.gpkg; cmp {first} named; test ! -s work; cat work-journal named-*
    """
    for script in (uploads + downloads, downloads):
        assert host.once(program=["sh", "-ec", script]).stdout == "text\n" * 3
    assert [it["path"] for it in host.listed() if not it["deleted"]] == ["moved.gpkg", "named", "other.gpkg", "twice.gpkg"]


def test_a_file_gives_way_to_what_a_session_has_written(shared, tmp_path):
    shared.attach("cp", plain_database(tmp_path / "seed.db", 1), "session.db")
    (name,) = [it["database"] for it in shared.listed() if it["path"] == "session.db"]
    execute(PROGRAM, shared.address, name, "INSERT INTO t VALUES (2)")
    shared.attach("cp", "session.db", tmp_path / "copy.db")
    assert plain_rows(tmp_path / "copy.db") == ["1", "2"]


def test_mode_and_owner_are_kept(host, tmp_path):
    owner = (65534, 65534) if works("root") else (os.geteuid(), os.getegid())
    for path in (host.folder / "moved.db", host.folder / "exported.db", tmp_path / "incoming.db"):
        plain_database(path, 1).chmod(0o600)
        os.chown(path, *owner)
    script = f"""
        mv {tmp_path}/incoming.db .; (umask 077; sqlite3 new.db 'CREATE TABLE t(a)')
        for name in *.db; do sqlite3 $name 'DELETE FROM t'; done; mv moved.db {tmp_path}
    """
    host.once(program=["sh", "-ec", script])
    # As on another host, the catalog has to know the mode.
    (host.folder / "new.db").unlink()
    host.manage("export")
    for path in (tmp_path / "moved.db", host.folder / "exported.db", host.folder / "incoming.db"):
        assert (plain_rows(path), path.stat().st_mode & 0o777, path.stat().st_uid, path.stat().st_gid) == ([], 0o600, *owner)
    assert (host.folder / "new.db").stat().st_mode & 0o777 == 0o600


@pytest.mark.long
def test_streams_and_cancelled_threads_of_a_c_program(shared, tmp_path):
    need("cc")
    shared.sql("c.db", PADDING)
    (tmp_path / "main.c").write_text("""
        #include <assert.h>
        #include <fcntl.h>
        #include <pthread.h>
        #include <stdio.h>
        #include <sys/stat.h>
        #include <unistd.h>
        static int ends[2];
        static void *reads(void *byte) { return (void *)read(ends[0], byte, 1); }
        static void *opens(void *path) { return (void *)(long)open(path, O_RDONLY); }
        static void *streams(void *path) { return fopen(path, "r"); }
        static void *closes(void *_) { for (;;) close(dup(ends[0])); }
        int main(int count, char **words) {
            void *(*waits[])(void *) = {reads, opens, streams, closes}, *result;
            assert(pipe(ends) == 0 && mkfifo(words[1], 0600) == 0);
            for (int i = 0; i < 4; i++) {
                pthread_t thread;
                pthread_create(&thread, 0, waits[i], words[1]), pthread_cancel(thread), pthread_join(thread, &result);
                assert(result == PTHREAD_CANCELED);
            }
            struct stat found;
            FILE *file = fopen("c.db", "rb");
            assert(getc(file) == 'S' && fstat(fileno(file), &found) == 0 && found.st_size > 1500000);
            assert(fseek(file, -1, SEEK_END) == 0 && getc(file) != EOF && ftell(file) == found.st_size && fclose(file) == 0);
            assert(freopen("c.db", "r", stdin));
            while (getchar() != EOF) found.st_size--;
            return found.st_size != 0;
        }""")
    execute("cc", "-pthread", tmp_path / "main.c", "-o", tmp_path / "main")
    shared.attach(tmp_path / "main", tmp_path / "fifo")
