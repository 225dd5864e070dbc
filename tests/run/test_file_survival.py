"""Tests that `run --files` keeps the program's ordinary files through the loss of a host, a switch of hosts and a restore.

The cases are the difficult ones: files that resemble databases or the files of `run`, hard links, and a loss at a bad moment.

The *active* host runs the program and stores its changed files in *rounds*; the *waiting* hosts copy them. A *side file* has the
name of a database's -wal, -shm or -journal file. docs/internals/files.md has the design.

`script` runs Python code as a part of the program. There, `commit()` commits a row, which first makes `run` store the files that
the program has closed. `tree` describes a folder's files, and `stored` runs SQL on the database that holds them.
"""

import shutil
import sqlite3
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.metrics import metric_values, scrape

from .file_hosts import active, script, set_aside, start, stored, stored_paths, switch, tree, wait_for_tree
from .hosts import execute, need, plain_database, plain_rows


def lose(host, code):
    """Runs `code` in the program, kills `run` directly afterwards, and replaces the folder with an export from the cluster.

    Returns the tree of the lost folder, for a comparison with the exported one.
    """
    done = script(host, f"{code}\nos.kill({host.worker.process.pid}, signal.SIGKILL)", check=False)
    assert "Traceback" not in done.stderr, done.stderr
    host.wait_for_exit()
    lost = tree(host.folder)
    shutil.rmtree(host.folder)
    assert not tree(host.folder)
    host.manage("export")
    return lost


def start_pair(hosts):
    """Starts two hosts, and returns the active one and the waiting one."""
    cluster = hosts(2)
    for host in cluster.nodes:
        start(host)
    first = active(*[host.ready() for host in cluster.nodes])
    return first, cluster[3 - first.number]


def test_uploads_survive_whatever_their_names_and_first_bytes(host, tmp_path):
    code = f"""
whole = Path("{plain_database(tmp_path / "model", "uploaded")}").read_bytes()
for name, data in [("part", whole[:5000]), ("page", whole[:4096]), ("short", whole[:1499]), (os.fsdecode(b"\\xff"), whole)]:
    Path(name).write_bytes(data)
Path("overwritten").write_bytes(whole)
Path("overwritten").write_bytes(whole[:4096] + bytes(4096))
os.mkdir("album.original")
for name in ("photo.original", "album.original/photo", "plant.pid"):
    Path(name).write_text("an upload")
os.system("env -u LD_PRELOAD cp {tmp_path / "model"} copied.db")
commit()
"""
    lost = lose(active(start(host)), code)
    assert sorted(tree(host.folder)) == sorted(lost) and tree(host.folder) == lost
    assert plain_rows(host.folder / "copied.db") == ["uploaded"]


def test_a_file_that_was_open_during_a_commit_survives_with_its_close(host):
    code = """
with open("attachment", "wb") as file:
    commit()
    file.write(os.urandom(500_000))
"""
    assert lose(active(start(host)), code) == tree(host.folder)


@pytest.mark.long
def test_a_file_that_is_closed_under_a_removed_name_survives(host):
    code = """
file = open("draft", "wb")
os.link("draft", "final")
os.remove("draft")
commit()
commit()
file.write(b"late")
file.close()
commit()
"""
    assert lose(active(start(host)), code) == tree(host.folder)


@pytest.mark.long
def test_a_write_that_keeps_the_ctime_reaches_all_hard_links(host):
    code = """
import mmap, time
Path("a").write_text("0")
os.link("a", "b")
with open("a", "r+b") as file, mmap.mmap(file.fileno(), 1) as mapping:
    mapping[:] = b"1"
    time.sleep(0.1)  # By now its ctime counts as a proof.
    open("b", "a").close()
    commit()
    mapping[:] = b"2"
commit()
"""
    assert lose(active(start(host)), code) == tree(host.folder)


@pytest.mark.long
def test_hard_links_stay_one_file(hosts):
    first, other = start_pair(hosts)
    first.attach("sh", "-ec", "echo 1 > a; ln a b; ln a c; : > empty; ln empty void")
    switch(other).attach("sh", "-ec", "cp -p c d; mv d c; chmod 600 a; echo 2 >> b; echo 3 > void")
    assert [(other.folder / name).read_text() for name in ("a", "c", "empty")] == ["1\n2\n", "1\n", "3\n"]
    expected = tree(other.folder)
    assert tree(switch(first).folder) == expected and not set_aside(first) and not set_aside(other)


@pytest.mark.long
def test_a_waiting_host_does_not_fetch_a_renamed_file_again(hosts):
    first, other = start_pair(hosts)
    script(first, "Path('a').write_bytes(os.urandom(300_000)); commit()")
    wait_for_tree(other, tree(first.folder))
    # Damages the stored content, so that fetching the file again would fail.
    stored(first, "UPDATE chunks SET data = zeroblob(length(data))")
    script(first, "os.rename('a', 'b'); commit()")
    wait_for_tree(other, tree(first.folder))


@pytest.mark.long
def test_a_slow_waiting_host_keeps_no_deleted_file_in_a_renamed_directory(hosts):
    first, other = start_pair(hosts)
    files = "for name in 'kept', 'gone', 'edited', 'in/gone': Path('old', name).write_text(name)"
    script(first, f"os.makedirs('old/in'); sqlite3.connect('old/a.db').execute('CREATE TABLE t(a)')\n{files}\ncommit()")
    wait_for_tree(other, tree(first.folder))
    # The download of the large file keeps the waiting host busy while its folder moves the directory.
    changes = "Path('large').write_bytes(os.urandom(30_000_000)); Path('old/edited').write_text('new'); commit()"
    removals = "os.remove('old/edited'); os.remove('old/gone'); os.remove('old/in/gone'); os.rmdir('old/in')"
    script(first, f"{changes}; {removals}; os.rename('old', 'new'); commit()")
    wait_for_tree(other, tree(first.folder))
    assert "new/kept" not in set_aside(other)


@pytest.mark.long
def test_files_follow_their_databases_if_the_host_is_lost_during_a_rename(host):
    code = "os.makedirs('old/in'); Path('old/in/file').write_text('x'); sqlite3.connect('old/a.db').execute('CREATE TABLE t(a)')"
    script(active(start(host, lease="6s")), code)
    # The trigger stops this instance between the rename's two commits: the databases have moved, and the files have not.
    (claims,) = stored(host, "SELECT claims FROM state")
    when = f"new.deleted AND (SELECT claims FROM state) = {claims}"
    stored(host, f"CREATE TRIGGER halt BEFORE INSERT ON entries WHEN {when} BEGIN SELECT RAISE(ABORT, 'halted'); END")
    host.attach("mv", "old", "new")
    expected = tree(host.folder)
    host.kill()
    shutil.rmtree(host.folder)
    active(start(host))
    assert tree(host.folder) == expected and (host.folder / "new/a.db").exists()

    # A completed rename is not repeated.
    script(host, "os.rename('new', 'last'); os.mkdir('new'); Path('new/other').touch(); commit()")
    expected = tree(host.folder)
    host.stop()
    assert tree(active(start(host)).folder) == expected


@pytest.mark.long
def test_a_restore_does_not_bring_old_deletions_back(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host, "--backup", store)), "sqlite3.connect('idle.db').execute('CREATE TABLE t(a)')")
    host.wait_for_log("stored a full copy of idle.db")
    script(host, "Path('index.lock').touch(); commit(); os.remove('index.lock'); commit()")
    time.sleep(5)  # Lets the deletion grow old before the next commit.
    script(host, "Path('kept').touch(); commit()")
    host.stop()
    assert sorted(tree(active(start(hosts(1)[1], "--restore-from", store)).folder)) == ["kept"]


@pytest.mark.long
def test_a_waiting_host_reports_a_file_that_it_cannot_write(hosts):
    first, other = start_pair(hosts)
    other.stop()
    script(first, "Path('a').write_text('x'); commit()")
    # Damages the stored content, so that the waiting host cannot write the file.
    stored(first, "UPDATE chunks SET data = x'00'")
    other.http = free_address()
    start(other, "--http", other.http).ready()

    def is_failing():
        return metric_values(scrape(other.http), "files_failing") == [1]

    def check():
        return execute(PROGRAM, "status", "--check", first.address, check=False)

    wait_until(is_failing, 5, other.log)
    wait_until(lambda: f"{other.address} cannot take the program over" in check().stderr, 10, check)
    assert check().returncode == 1
    script(first, "os.remove('a'); commit()")
    wait_until(lambda: not is_failing(), 15, other.log)
    wait_until(lambda: check().returncode == 0, 10, check)


@pytest.mark.long
def test_renaming_a_directory_does_not_read_the_whole_folder(host):
    (host.folder / "old").mkdir()
    for number in range(2000):
        (host.folder / str(number)).write_bytes(bytes(512))
    host.start().ready()

    def reads():
        return int(Path(f"/proc/{host.worker.process.pid}/io").read_text().split("syscr:")[1].split()[0])

    before = reads()
    host.attach("mv", "old", "new")
    assert reads() - before < 2000


# Step $1 of a workload in which git and rsync make many hard links.
WORK = """
export HOME=$PWD USER=me
[ -d repo ] || { git init -q repo; git config --global user.name me; git config --global user.email me@example.org; }
seq $1 50000 > repo/$1
git -C repo add . && git -C repo commit -qm $1 && git -C repo gc -q
git clone -q repo clone$1
rsync -a --exclude .git --link-dest ../copy$(($1 - 1)) repo/ copy$1
sqlite3 app.db "CREATE TABLE t$1(a)"
"""


@pytest.mark.long
def test_git_and_rsync_keep_their_files_through_a_switch_and_a_rebuild(hosts, tmp_path):
    need("git")
    need("rsync")
    first, other = start_pair(hosts)
    first.attach("sh", "-ec", WORK, "work", "1")
    switch(other).attach("sh", "-ec", WORK, "work", "2")
    expected = tree(other.folder)
    wait_for_tree(first, expected)
    execute(PROGRAM, "backup", other.dir, tmp_path / "store")
    rebuilt = active(start(hosts(1)[1], "--restore-from", tmp_path / "store"))
    assert tree(rebuilt.folder) == expected and (rebuilt.folder / "copy1/1").samefile(rebuilt.folder / "copy2/1")
    rebuilt.attach("git", "-C", "clone2", "fsck", "--strict")


@pytest.mark.long
def test_the_files_beside_a_damaged_sqlite_file_survive(host, tmp_path):
    code = f"""
for name in ("first", "last", "n" * 255):
    Path(name).write_bytes(Path("{plain_database(tmp_path / "model", "uploaded")}").read_bytes()[:5000])
    if name == "first":
        commit()
for name in ("first-wal", "first.original", "last-journal", "last.original"):
    Path(name).write_text("an upload")
commit()
"""
    lost = lose(active(start(host)), code)
    assert sorted(tree(host.folder)) == sorted(lost) and tree(host.folder) == lost


@pytest.mark.long
def test_a_stored_file_stays_when_a_database_appears_beside_it(host):
    code = """
Path("new.db.original").write_text("an upload")
commit()
sqlite3.connect("new.db").execute("CREATE TABLE t(a)")
os.chmod("new.db.original", 0o600)
commit()
"""
    assert lose(active(start(host)), code) == tree(host.folder)


@pytest.mark.long
def test_a_wal_that_is_copied_before_its_database_does_not_stay_a_file(host, tmp_path):
    code = f"""
import shutil, time
Path("copy.db-wal").write_bytes(bytes(32))
time.sleep(1.5)  # By now its times prove that it is unchanged.
shutil.copyfile("{plain_database(tmp_path / "model", "uploaded")}", "copy.db")
commit()
"""
    script(active(start(host)), code)
    assert stored_paths(host) == []


@pytest.mark.parametrize("options", [(), ("--mount",)], ids=str)
@pytest.mark.long
def test_a_host_takes_over_after_a_wal_has_become_part_of_a_database(hosts, tmp_path, options):
    nodes = hosts(3).nodes
    first = active(*[host.ready() for host in [start(host, *options) for host in nodes]])
    others = [host for host in nodes if host is not first]
    with closing(sqlite3.connect(tmp_path / "seed", isolation_level=None)) as seed:
        seed.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t(a); INSERT INTO t VALUES ('in the WAL')")
        script(first, f"import shutil; shutil.copyfile('{tmp_path}/seed-wal', 'copy.db-wal'); commit()")
        for host in others:
            wait_until((host.folder / "copy.db-wal").exists, 30, "the waiting host has written the WAL")
        script(first, f"import shutil; shutil.copyfile('{tmp_path}/seed', 'copy.db'); commit()")
    script(first, "Path('app.db-shm').write_text('own'); commit()")
    successor = switch(others[0])
    assert successor.rows("copy.db") == ["in the WAL"]
    assert not (successor.folder / "copy.db-wal").exists() and (successor.folder / "app.db-shm").read_text() == "own"


@pytest.mark.parametrize("suffix", ["-wal", "-shm", "-journal"])
def test_a_file_keeps_following_when_a_database_appears_beside_it(hosts, suffix):
    first, other = start_pair(hosts)
    script(first, f"for name in 'changed', 'deleted': Path(name + '.db{suffix}').touch(); commit()")
    changed, deleted = (other.folder / f"{name}.db{suffix}" for name in ("changed", "deleted"))
    wait_until(lambda: changed.exists() and deleted.exists(), 30, "the waiting host has written the files")
    # After the touch, only the file's content shows that it is the stored file, as after a boot.
    deleted.touch()
    script(first, "for name in 'changed', 'deleted': sqlite3.connect(name + '.db').execute('CREATE TABLE t(a)')")
    wait_until(lambda: all((other.folder / f"{name}.db").exists() for name in ("changed", "deleted")), 30, "the placeholders")
    code = f"""
with open("{changed.name}", "a") as file:
    file.write("own")
Path("{deleted.name}").unlink()
commit()
"""
    script(first, code)
    switch(other)
    assert (changed.read_text(), deleted.exists(), set_aside(other)) == ("own", False, {})


@pytest.mark.parametrize("database", ["placeholder", "imported"])
def test_a_damaged_file_is_repaired_although_it_resembles_a_side_file(hosts, tmp_path, database):
    first, other = start_pair(hosts)
    model = plain_database(tmp_path / "model", "uploaded")
    script(first, f"import shutil; shutil.copyfile('{model}', 'copy.db'); commit()")
    # Only the host that has imported copy.db keeps the SQLite file. The other host has a placeholder.
    writer, successor = (switch(other), first) if database == "imported" else (first, other)
    script(writer, "Path('copy.db-shm').write_text('own'); commit()")
    wait_until((successor.folder / "copy.db").exists, 30, "the database")
    wait_for_tree(successor, tree(writer.folder))
    file = successor.folder / "copy.db-shm"
    file.write_bytes(bytes(3))
    switch(successor)
    assert (file.read_text(), stored_paths(successor)) == ("own", ["copy.db-shm"])


def test_a_stored_file_replaces_a_stray_side_file(hosts):
    first, other = start_pair(hosts)
    script(first, "commit()")
    wait_until((other.folder / "app.db").exists, 30, "the placeholder")
    (other.folder / "app.db-shm").touch()
    script(first, "Path('app.db-shm').write_text('own'); commit()")
    wait_for_tree(other, tree(first.folder))


def test_an_export_puts_no_foreign_wal_beside_a_database(host, tmp_path):
    code = f"""
Path("draft").write_bytes(Path("{tmp_path}/seed-wal").read_bytes())
os.rename("draft", "new.db-wal")
commit()
sqlite3.connect("new.db").execute("CREATE TABLE t AS SELECT 'own' AS a")
"""
    with closing(sqlite3.connect(tmp_path / "seed", isolation_level=None)) as seed:
        seed.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t(a); INSERT INTO t VALUES ('foreign')")
        lose(active(start(host)), code)
    assert not tree(host.folder) and plain_rows(host.folder / "new.db") == ["own"]


@pytest.mark.long
def test_a_copy_is_imported_although_a_round_has_found_it_empty(host, tmp_path):
    need("strace")
    code = f"""
import time
data = Path("{plain_database(tmp_path / "model", "uploaded")}").read_bytes()
with open("copy.db", "wb") as file:
    for _ in range(3000):
        if "copy.db" in Path("{tmp_path}/calls").read_text():
            break
        time.sleep(0.01)
    else:
        sys.exit("no round has opened the empty file, so the race was missed")
    file.write(data)
    file.flush()
    opened = next(line for line in Path("{tmp_path}/calls").read_text().splitlines() if "copy.db" in line)
    assert " = " not in opened, "the round's open has preceded the bytes, so the race was missed"
    os.kill(int(Path("{tmp_path}/tracer").read_text()), signal.SIGTERM)
    commit()  # The round ends before the close lets the folder import the file.
commit()
"""
    script(active(start(host)), "commit()")
    threads = {}
    for task in Path(f"/proc/{host.worker.process.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            threads.setdefault((task / "comm").read_text().strip(), task.name)
    # strace logs each open before it delays it, so the bytes arrive between the round's stat and its open.
    delay = ["-e", "openat", "-e", "inject=openat:delay_enter=300000", "-o", tmp_path / "calls"]
    with subprocess.Popen(["strace", "-p", threads["run-files"], *delay], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            (tmp_path / "tracer").write_text(str(tracer.pid))
            script(host, code)
        finally:
            tracer.terminate()
    assert stored_paths(host) == [] and host.rows("copy.db") == ["uploaded"]


@pytest.mark.parametrize(("name", "local"), [("new", "old"), ("new", "new"), ("new", None), ("old", "old")])
def test_an_export_keeps_a_half_renamed_directory_together(host, name, local):
    plain_database(host.folder / "old/a.db", 1)
    (host.folder / "old/file").write_text("kept")
    script(active(start(host).ready()), "sqlite3.connect('old/a.db').execute('SELECT * FROM t'); commit()")
    host.kill()
    # Builds the state of an interrupted rename: before its first commit (`name` is "old") or after it ("new"). `local` is the
    # directory's name in the folder, or None if the folder is lost.
    host.serve()
    stored(host.ready(), "INSERT INTO moving VALUES ('old', 'new')")
    execute(PROGRAM, host.address, "dqlitepy-run", f"UPDATE databases SET path = '{name}/a.db' WHERE path = 'old/a.db'")
    host.stop()
    if local:
        (host.folder / "old").rename(host.folder / local)
    else:
        shutil.rmtree(host.folder)
    assert host.folder.exists()
    host.manage("export")
    assert {it.parent.name: it.read_text() for it in host.folder.glob("*/file")} == {name: "kept"}
    assert plain_rows(host.folder / name / "a.db") == ["1"] and "old/file" not in set_aside(host)
