"""`run --mount`: databases and ordinary files, crashes, rights, and the writers' queue."""

import errno
import mmap
import os
import random
import shlex
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from support import PROGRAM, wait_until
from support.seeds import chosen_seed

from . import single_mount
from .hosts import execute, is_placeholder, plain_database, plain_rows, unmount_below
from .mounts import CANTOPEN, IOERR_LOCK, IOERR_WRITE, LOCKED, PERM, mount_all, with_equal_checksums
from .single_mount import COUNT, CREATE, EXCLUSIVE, INSERT, LOOK, as_root, in_cluster, shell

mounted, path, program, spawn = single_mount.mounted, single_mount.path, single_mount.program, single_mount.spawn

pytestmark = single_mount.pytestmark

FILL = "WITH r(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM r LIMIT 400) INSERT INTO t SELECT zeroblob(3000) FROM r"


@pytest.mark.parametrize(
    "first",
    [
        ["PRAGMA journal_mode = DELETE"],
        ["PRAGMA page_size = 1024"],
        ["PRAGMA page_size = 32768", "PRAGMA auto_vacuum = 2", "PRAGMA journal_mode = WAL"],
        [EXCLUSIVE],
        [LOOK, EXCLUSIVE],
        ["PRAGMA busy_timeout = 5000"],
        ["PRAGMA busy_timeout = 5000", LOOK, EXCLUSIVE],
        [EXCLUSIVE, "PRAGMA journal_mode = OFF"],
        [LOOK, EXCLUSIVE, "PRAGMA journal_mode = MEMORY"],
        ["PRAGMA journal_mode = OFF", EXCLUSIVE],
    ],
    ids=lambda it: " ".join(statement.split()[-1] for statement in it),
)
def test_a_first_commit_beyond_the_cache_is_replicated_when_it_returns(mounted, program, path, first):
    program.do("reopen", 1, path)
    answer = program.do("sql", 1, *first, "PRAGMA cache_size = 2", "PRAGMA synchronous = OFF", "BEGIN", CREATE, FILL, "COMMIT")
    assert isinstance(answer, list) and in_cluster(mounted, path, COUNT) == "400"
    assert program.do("sql", 1, INSERT, COUNT) == [[401]]
    assert program.do("once", path, COUNT, "PRAGMA integrity_check") == [[401], ["ok"]]
    assert program.do("once", path, INSERT) == (LOCKED if EXCLUSIVE in first else [])
    program.do("close", 1)
    assert program.do("once", path, INSERT) == []


def test_a_connection_returns_from_exclusive_mode(program, path):
    program.do("reopen", 1, path)
    program.do("sql", 1, CREATE, EXCLUSIVE, INSERT, "PRAGMA locking_mode = NORMAL", INSERT)
    assert program.do("once", path, INSERT) == []
    assert program.do("sql", 1, COUNT) == [[3]]


@pytest.mark.parametrize("options", ["nolock=1", "vfs=unix-none", "vfs=unix-dotfile"])
def test_a_connection_without_locks_is_refused(mounted, program, path, options):
    assert isinstance(program.do("once", f"{path}?{options}", CREATE), int)
    assert "without its locks" in mounted.log()
    assert program.do("once", path, CREATE) == []
    assert program.do("once", f"{path}?{options}", COUNT) == CANTOPEN
    assert program.do("once", f"{path}?{options}&mode=ro", COUNT) == CANTOPEN
    assert program.do("once", f"{path}?immutable=1", COUNT) == [[0]]


def test_a_write_in_place_fails_with_a_message(mounted, path):
    execute("sqlite3", path, f"{CREATE}; {INSERT}")
    for script in ("echo x 1<> {}", "echo x >> {}", "echo x | dd of={} conv=notrunc", "truncate -s 512 {}", "ln {} other"):
        assert shell(mounted, script.format(path), check=False).returncode != 0, script
    assert "written in place" in mounted.log() and in_cluster(mounted, path, COUNT) == "1"


def test_any_process_copies_and_restores_real_data(mounted, path, tmp_path):
    shell(mounted, f"sqlite3 {path} '{CREATE}; {INSERT}'; cp -a {path} {tmp_path}/copy; tar c {path.name} | tar xC {tmp_path}")
    assert plain_rows(tmp_path / "copy") == plain_rows(tmp_path / path.name) == ["1"]
    execute("cp", plain_database(tmp_path / "two", 1, 2), path)
    assert in_cluster(mounted, path, COUNT) == "2"
    like_dotnet = f"f = open('{path}', 'r+b'); f.truncate(0); f.write(open('{tmp_path}/copy', 'rb').read()); f.close()"
    execute(sys.executable, "-c", like_dotnet)
    assert in_cluster(mounted, path, COUNT) == "1"


def test_stat_shows_a_connections_inode_and_the_size_after_other_commits(path):
    script = f"""if 1:
        import os, subprocess
        subprocess.run(['sqlite3', '{path}', '{CREATE}'], check=True)
        file = os.open('{path}', os.O_RDWR | os.O_NOFOLLOW)
        subprocess.run(['sqlite3', '{path}', 'CREATE TABLE u(a)'], check=True)
        assert os.path.samestat(os.fstat(file), os.stat('{path}')) and os.stat('{path}').st_size == 3 * 4096
        assert not os.path.sameopenfile(file, os.open('{path}', os.O_RDWR | os.O_NOFOLLOW))"""
    execute(sys.executable, "-c", script)


def test_sqlite_fails_without_retries_while_a_copy_is_open(program, path, tmp_path):
    assert program.do("once", path, CREATE) == []
    with open(path, "wb", buffering=0) as copy:
        copy.write(plain_database(tmp_path / "one", 1).read_bytes())
        assert program.do("once", path, COUNT) == IOERR_LOCK
    assert program.do("once", path, COUNT) == [[1]]


def test_threads_open_connections_at_once(mounted, path):
    script = f"""if 1:
        import sqlite3, concurrent.futures
        def work(_):
            db = sqlite3.connect('{path}', timeout=60)
            db.executescript('PRAGMA journal_mode = DELETE; CREATE TABLE IF NOT EXISTS t(a); {INSERT}')
            db.close()
        list(concurrent.futures.ThreadPoolExecutor(12).map(work, range(48)))"""
    execute(sys.executable, "-c", script)
    assert in_cluster(mounted, path, COUNT) == "48"


@pytest.mark.parametrize("mode", ["delete", "truncate", "persist", "memory", "off"])
def test_a_journal_mode_is_set_while_another_connection_fills_a_new_database(mounted, path, spawn, mode):
    one, other = spawn(), spawn()
    one.do("reopen", 1, path)
    other.do("reopen", 1, path)
    one.do("sql", 1, "BEGIN IMMEDIATE", CREATE)
    assert other.do("sql", 1, f"PRAGMA journal_mode = {mode}") == [[mode]]
    one.do("sql", 1, "ROLLBACK")
    assert other.do("sql", 1, CREATE, INSERT, "PRAGMA integrity_check") == [["ok"]]
    assert in_cluster(mounted, path, COUNT) == "1"


def test_an_excepted_database_stays_local(mounted, spawn):
    path, one, other = mounted.folder / "cache.local", spawn(), spawn()
    one.do("reopen", 1, path)
    assert one.do("sql", 1, "PRAGMA journal_mode = WAL", CREATE, INSERT, "BEGIN", INSERT) == [["wal"]]
    assert [other.do("once", path, COUNT), other.do("once", path, INSERT)] == [[[1]], LOCKED]
    assert path.name not in str(mounted.listed())


@as_root
def test_ordinary_files_behave_as_beneath(mounted, tmp_path):
    script = f"mkdir calls; cd calls; {sys.executable} {Path(__file__).with_name('file_calls.py')}"
    assert shell(mounted, script).stdout == execute("sh", "-ec", script, cwd=tmp_path).stdout


def test_descriptors_that_have_opened_an_empty_file_agree(path, tmp_path):
    """Each of SQLite's flags gets an inode of its own."""

    def answers(path):
        chance = random.Random(chosen_seed(1))
        flags = (os.O_APPEND, 0, os.O_NOFOLLOW, os.O_NOFOLLOW)
        files = [os.open(path, os.O_RDWR | os.O_CREAT | it) for it in flags]
        for _ in range(100):
            file, at, dice = (chance.choice(files), chance.randrange(9000), chance.random())
            if dice < 0.6:
                os.pwrite(file, chance.randbytes(50), at)
            elif dice < 0.7:
                os.ftruncate(file, at)
            yield os.pread(chance.choice(files), 20000, 0)
        with mmap.mmap(files[1], 2) as mapping:
            mapping[0] = 1
            os.pwrite(files[2], b"2", 1)
            yield mapping[:], os.pread(files[3], 2, 0)
        yield [os.close(file) for file in files], path.read_bytes()

    for step, (ours, plain) in enumerate(zip(answers(path), answers(tmp_path / "plain"), strict=True)):
        if ours != plain:
            pytest.fail(f"step {step} differs")


def test_a_mapping_that_would_disagree_is_refused(path):
    with open(path, "w+b") as first, open(os.open(path, os.O_RDWR | os.O_NOFOLLOW), "r+b") as second:
        first.truncate(1)
        with pytest.raises(OSError, match=os.strerror(errno.ENODEV)):
            mmap.mmap(second.fileno(), 1)
        with open(os.open(path, os.O_RDWR | os.O_NOFOLLOW), "r+b") as third, mmap.mmap(third.fileno(), 1) as mapping:
            mapping[0] = 7
            assert first.read() == second.read() == b"\7"


def test_a_file_can_be_read_while_it_is_replaced(path):
    path.write_text("old")
    # This is what a call has between its lookup and its open.
    named = os.open(path, os.O_PATH)
    script = f"import os\nfor _ in range(50): print(file=open('{path}~', 'w')); os.rename('{path}~', '{path}')"
    with subprocess.Popen([sys.executable, "-c", script]) as writer:
        while writer.poll() is None:
            assert path.read_text() in ("old", "\n")
    assert Path(f"/proc/self/fd/{named}").read_text() == "old"
    os.close(named)


@pytest.mark.parametrize("removal", ["rm {0}", "sqlite3 {0}~ 'CREATE TABLE u(a)'; mv {0}~ {0}"])
def test_the_creator_of_a_file_reads_its_database_after_the_removal(mounted, path, tmp_path, removal):
    with open(path, "x+b") as file:
        shell(mounted, f"sqlite3 {path} '{CREATE}; {INSERT}'; {removal.format(path)}")
        (tmp_path / "copy").write_bytes(file.read())
    assert plain_rows(tmp_path / "copy") == ["1"]


def test_emptying_a_database_fails_unless_a_copy_follows(mounted, path, tmp_path):
    execute("sqlite3", path, CREATE)
    copy = plain_database(tmp_path / "two", 1, 2).read_bytes()
    with open(path, "wb") as file:
        writer = subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=file)
    writer.communicate(copy)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        path.write_bytes(b"")
    assert in_cluster(mounted, path, COUNT) == "2"


def test_an_unused_connection_shows_no_wal(path):
    execute("sqlite3", path, CREATE)
    with open(os.open(path, os.O_RDWR | os.O_NOFOLLOW), "rb"):
        assert not os.path.exists(f"{path}-wal")


def test_a_page_that_was_rolled_back_is_not_committed(program, path):
    program.do("reopen", 1, path)
    program.do("sql", 1, "CREATE TABLE b AS SELECT zeroblob(100) v", CREATE, "PRAGMA cache_size = 1")
    for undone, kept in map(with_equal_checksums, range(4)):
        program.do("sql", 1, "BEGIN", f"UPDATE b SET v = {undone}", "INSERT INTO t VALUES (zeroblob(60000))", "ROLLBACK")
        answer = program.do("sql", 1, f"UPDATE b SET v = {kept}")
        assert (answer, program.do("once", path, f"SELECT v = {kept} FROM b")) == ([], [[1]])


def test_a_commit_may_be_padded(program, path):
    assert program.do("once", f"{path}?psow=0", CREATE, INSERT, COUNT) == [[1]]


def test_a_failed_commit_rolls_back_through_a_mapping(program, path):
    assert program.do("once", path, CREATE) == []
    program.do("reopen", 1, path)
    program.do("sql", 1, "PRAGMA mmap_size = 1000000", COUNT, "BEGIN", FILL)
    program.do("evict", path.parent)
    assert program.do("failing", "before", "sql", 1, "COMMIT") == IOERR_WRITE


def test_a_program_that_preloading_misses_is_told_of_the_mount(host):
    done = host.once(program=("env", "-u", "LD_PRELOAD", "sqlite3", "app.db", CREATE, INSERT), check=False)
    assert done.returncode == 78 and "add --mount" in done.stderr


def test_a_host_changes_between_mounting_and_preloading(tmp_path):
    """The data directory and the working directory are in the folder."""

    def run(script, *options, folder=tmp_path / "folder"):
        return execute(PROGRAM, "run", "--databases", ".", *options, "--", "sh", "-ec", script, cwd=folder).stdout.split()

    path, step = (plain_database(tmp_path / "folder/app.db", 1), f"sqlite3 app.db '{INSERT}; {COUNT}'")
    execute("sqlite3", tmp_path / "small", f"PRAGMA page_size = 512; {CREATE}")
    try:
        assert run(f"{step}; cp ../small x.local; mv x.local new.db; ! rm -r .dqlitepy", "--mount", "--except", "*.local") == [
            "2"
        ]
        assert is_placeholder(path) and "not a database" in execute("sqlite3", path, COUNT, check=False).stderr
        assert run(step) == ["3"]
        listing = f"{PROGRAM} folder list . | grep -c new.db"
        assert run(f"{PROGRAM} run --attach . -- {step}; {listing}", "--mount", "--backup", tmp_path / "store") == ["4", "1"]
        (tmp_path / "new").mkdir()
        assert run(step, "--mount", "--restore-from", tmp_path / "store", folder=tmp_path / "new") == ["5"]
        assert str(tmp_path) not in Path("/proc/self/mounts").read_text()
    finally:
        unmount_below(tmp_path)


def test_programs_die_with_the_mount(host, spawn, tmp_path):
    script = f"trap 'touch {tmp_path}/term' TERM; echo $$ > {tmp_path}/pid; echo started; sleep 600 & wait"
    host.start("--mount", program=("sh", "-c", script)).ready()
    pid = wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text().strip(), 30, "the program")
    path, reader, finished = host.folder / "app.db", spawn(), spawn()
    assert finished.do("once", path, CREATE, INSERT) == []
    reader.do("reopen", 1, path)
    assert reader.do("sql", 1, "BEGIN", COUNT) == [[1]]
    assert "has mounted" in host.once("--mount", check=False).stderr

    host.stop(signal.SIGKILL)
    assert reader.process.wait(30) == -signal.SIGKILL
    wait_until(lambda: not Path(f"/proc/{pid}").exists(), 30, "the end of the program")
    assert not (tmp_path / "term").exists()
    assert isinstance(finished.do("once", path, COUNT), int)
    host.start("--mount").ready()
    assert finished.do("once", path, COUNT) == [[1]]

    execute("fusermount3", "-uz", host.folder)
    assert host.wait_for_exit() == 70 and "unmounted" in host.log()


@as_root
@pytest.mark.parametrize(
    ("mode", "has_helper", "expected"),
    [("666", True, "rows=2"), ("600", True, "chmod 666"), ("666", False, "install fusermount3")],
)
def test_an_ordinary_user_mounts_or_learns_what_is_missing(mode, has_helper, expected):
    """All happens in a mount namespace with a device file of its own."""
    run = "timeout 50 setpriv --reuid 65534 --regid 65534 --clear-groups /mnt/dqlitepy run --mount --databases /mnt/app -- sh -c"
    crash = f"sqlite3 /mnt/app/a '{CREATE}; {INSERT}'; kill -9 $(cut -d' ' -f4 /proc/$PPID/stat); sleep 50"
    again = f"echo rows=$(sqlite3 /mnt/app/a '{INSERT}; {COUNT}')"
    script = f"""
        mount -t tmpfs none /mnt; cd /mnt; touch dqlitepy; mount --bind {PROGRAM} dqlitepy
        mknod -m {mode} fuse c 10 229; mount --bind fuse /dev/fuse
        {has_helper and "true" or "mount --bind /dev/null $(command -v fusermount3)"}
        {run} {shlex.quote(crash)} || {run} {shlex.quote(again)}
        ! grep /mnt/app /proc/self/mounts"""
    done = execute("unshare", "--mount", "--propagation", "private", "sh", "-ec", script, check=False, HOME="/mnt")
    assert expected in done.stdout + done.stderr and done.returncode == (0 if "rows" in expected else 78), done


@pytest.mark.long
def test_a_cluster_refuses_exclusive_mode_and_queues_writers(hosts, spawn):
    cluster = mount_all(hosts(3))
    path, writers = (cluster[1].folder / "app.db", {host: spawn() for host in cluster.nodes})
    program = writers[cluster[1]]
    assert program.do("once", path, CREATE) == []
    for statements in ([EXCLUSIVE, COUNT], [COUNT, EXCLUSIVE, INSERT], [COUNT, EXCLUSIVE, "PRAGMA journal_mode = OFF"]):
        program.do("reopen", 1, path)
        assert program.do("sql", 1, *statements) in (PERM, CANTOPEN)
        assert program.do("sql", 1, INSERT) in (PERM, CANTOPEN)
        assert program.do("once", path, COUNT) == [[0]]
    assert "add --one-instance" in cluster[1].log()

    for host, writer in writers.items():
        writer.do("reopen", 1, host.folder / "app.db")
        writer.do("sql", 1, "PRAGMA busy_timeout = 60000", COUNT)
    for host, writer in writers.items():
        writer.send("sql", 1, *[f"INSERT INTO t VALUES ({host.number})"] * 150)
    assert [writer.answer() for writer in writers.values()] == [[]] * 3
    shares = Counter(cluster[1].rows("app.db")[:240])
    print(shares)
    assert len(shares) == 3 and max(shares.values()) < 140, shares


@pytest.mark.long
def test_only_the_active_host_writes_and_its_files_follow(hosts, spawn):
    cluster = mount_all(hosts(3), "--one-instance", "--files", "*")

    def active():
        return wait_until(
            lambda: [it for it in cluster.nodes if it.alive and it.attach("true", check=False).returncode == 0], 60, "a lease"
        )[0]

    first, program = active(), spawn()
    shell(first, f"sqlite3 app.db '{CREATE}'")
    waiting = next(host for host in cluster.nodes if host is not first)
    assert program.do("once", waiting.folder / "app.db", INSERT) == LOCKED
    waiting.wait_for_log("this host is not active")
    shell(first, f"echo content > upload; sqlite3 app.db '{EXCLUSIVE}; {INSERT}'; kill -9 {first.worker.process.pid}")
    first.wait_for_exit()
    assert shell(active(), f"cat upload; sqlite3 app.db '{INSERT}; {COUNT}'").stdout.split() == ["content", "2"]


@as_root
@pytest.mark.long
def test_owners_and_removals_reach_the_other_hosts(hosts):
    one, other, third = mount_all(hosts(3)).nodes
    os.chown(third.folder, 7, 7)
    shell(one, f"touch made; chown 5:6 made; sqlite3 made '{CREATE}'; touch copied; chown 5:6 copied; cp made copied")
    assert shell(other, "stat -c %u:%g made copied").stdout.split() == ["5:6"] * 2
    assert shell(third, "stat -c %u:%g made").stdout.split() == ["7:7"]
    with open(one.folder / "backup", "x+b") as file:
        shell(one, f"sqlite3 backup '{CREATE}'")
        shell(other, "rm backup")
        assert not (one.folder / "backup").exists()
        with pytest.raises(OSError, match=os.strerror(errno.ESTALE)):
            file.read()


@pytest.mark.long
def test_connections_outlast_a_change_of_leader(hosts, spawn):
    cluster, program = mount_all(hosts(3), "--one-instance"), spawn()
    (host,) = wait_until(lambda: [it for it in cluster.nodes if it.attach("true", check=False).returncode == 0], 60, "a lease")
    for name, statements in {"exclusive": [EXCLUSIVE, CREATE, INSERT], "writing": [CREATE, "BEGIN", INSERT]}.items():
        program.do("reopen", name, host.folder / name)
        program.do("sql", name, *statements)
    # Leadership follows the active host, so it comes back.
    wait_until(lambda: cluster.leader() is host, 60, "the leader")
    execute(PROGRAM, "transfer", host.address, "--yes")
    assert program.do("sql", "exclusive", INSERT, COUNT) == [[2]]
    assert program.do("sql", "writing", INSERT, "COMMIT", COUNT) == [[2]]


@pytest.mark.long
def test_a_stand_by_finds_the_successor_of_a_frozen_leader(hosts, spawn):
    """The next leader makes one of the two a voter, which then names that leader by itself."""
    cluster, programs = mount_all(hosts(5)), (spawn(), spawn())
    stand_bys = [it for it in cluster.nodes if (it.address, 1) in cluster.members().values()]
    for host, program in zip(stand_bys, programs, strict=True):
        program.do("reopen", "app", host.folder / host.label)
        program.do("sql", "app", CREATE, INSERT, "BEGIN", INSERT)
    cluster.settle().worker.pause()
    for program in [it.send("sql", "app", "COMMIT", COUNT) for it in programs]:
        assert program.answer() == [[2]]


@pytest.mark.long
def test_the_log_explains_a_commit_that_another_host_has_overtaken(hosts, spawn):
    cluster, program = mount_all(hosts(3)), spawn()
    leader = cluster.leader()
    host, other = (it for it in cluster.nodes if it is not leader)
    program.do("reopen", "app", host.folder / "app.db")
    program.do("sql", "app", CREATE, "BEGIN", INSERT)
    leader.worker.pause()
    other.sql("app.db", INSERT)
    assert program.do("sql", "app", "COMMIT") == IOERR_WRITE
    host.wait_for_log("nothing was committed")
    assert program.do("sql", "app", INSERT, COUNT) == [[2]]


@pytest.mark.long
def test_the_creator_of_a_database_does_not_find_it_renamed(path):
    assert execute("sqlite3", "-cmd", ".log stdout", path, CREATE, INSERT, COUNT).stdout == "1\n"
