"""Where a mount could differ from a plain folder: archives, restores, read-only connections, limits, and names that are gone."""

import errno
import os
import random
import shutil
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.seeds import chosen_seed
from support.storage import faulty_disk

from . import single_mount
from .file_hosts import ANNOUNCED, active, open_beneath, switch
from .hosts import IDLE, execute, is_placeholder, plain_database, plain_rows
from .mounts import LOCKED, PERM, mount_all
from .single_mount import COUNT, CREATE, EXCLUSIVE, INSERT, in_cluster, shell

pytestmark = single_mount.pytestmark
mounted, path, program, spawn = single_mount.mounted, single_mount.path, single_mount.program, single_mount.spawn
IOERR_FSTAT = 1802


def python(script, *arguments, **options):
    return execute(sys.executable, "-c", f"import os, sqlite3, sys\nif 1:{script}", *arguments, **options).stdout


@pytest.fixture(params=["visible", pytest.param("hidden", marks=single_mount.as_root)])
def measured(request):
    """The path of a database. Without the right to trace a process, `run` cannot tell its `stat` from its `open`."""
    if request.param == "visible":
        return request.getfixturevalue("path")
    host = request.getfixturevalue("host")
    host.spawn_command("setpriv", "--bounding-set", "-sys_ptrace", *host.run_words(["--mount"], IDLE))
    return host.ready().folder / "app.db"


def test_a_read_has_the_size_of_the_last_stat_and_all_commits_before_it(measured):
    """Tries all short sequences, with no, one and two connections in the reader's process."""
    script = f"""
        import itertools, subprocess, time
        writer = subprocess.Popen(['sqlite3', '{measured}'], stdin=-1, stdout=-1, text=True, bufsize=1)
        def commit(statement='INSERT INTO t VALUES (zeroblob(5000))'):
            print(statement, '; PRAGMA page_count;', file=writer.stdin)
            return int(writer.stdout.readline()) * 4096
        size, own = commit('{CREATE}'), []
        for _ in range(3):
            for steps in itertools.product(['commit', 'stat', 'lstat'], repeat=3):
                began, last, told = time.monotonic(), None, None
                for step in steps:
                    if step == 'commit':
                        size = commit()
                    else:
                        [db.execute('{COUNT}').fetchall() for db in own]
                        last, told = step, getattr(os, step)('{measured}').st_size
                        assert told == size, (own, steps)
                with open('{measured}', 'rb') as file:
                    read = int.from_bytes(file.read(32)[28:], 'big') * 4096
                is_archive = last == 'lstat' and time.monotonic() - began < 1
                assert read in ([told] if is_archive else [told, size]), (own, steps, read, told, size)
            own.append(sqlite3.connect('{measured}'))
            own[-1].execute('{INSERT}').connection.commit()
            size = commit()"""
    python(script)


def test_an_archive_of_a_growing_database_is_whole(measured, tmp_path):
    """A commit comes between each `stat` and its open. A round counts if it is within the second that the mount allows."""
    path = measured
    script = f"""
        import concurrent.futures, io, tarfile, time
        def write():
            sqlite3.connect('{path}').executescript('CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (zeroblob(9000))')
        writer, rounds = concurrent.futures.ThreadPoolExecutor(1), 0
        write()
        while rounds < 5:
            began = time.monotonic()
            with tarfile.open('{tmp_path}/tar', 'w') as archive:
                archive.add('{path}', 'copy', filter=lambda info: writer.submit(write).result() or info)
            if time.monotonic() - began < 1:
                rounds += 1
                tarfile.open('{tmp_path}/tar').extractall('{tmp_path}')
                assert sqlite3.connect('{tmp_path}/copy').execute('PRAGMA integrity_check').fetchall() == [('ok',)]
        size = os.path.getsize('{path}')
        write()
        assert len(open('{path}', 'rb').read()) > size"""
    python(script)


def test_a_script_reads_the_commit_of_a_command_that_followed_its_stat(path, tmp_path):
    script = f"""
        os.system('sqlite3 {path} "{CREATE}"')
        for number in range(5):
            assert os.path.exists('{path}')
            os.system('sqlite3 {path} "INSERT INTO t VALUES (zeroblob(9000))"')
            open(f'{tmp_path}/{{number}}', 'wb').write(open('{path}', 'rb').read())"""
    python(script)
    assert [len(plain_rows(tmp_path / str(number))) for number in range(5)] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("writer", ["Thread", "Process"])
def test_a_thread_reads_the_commit_for_which_it_has_waited_since_its_stat(path, tmp_path, writer):
    script = f"""
        import multiprocessing, threading, time
        fork, reader = multiprocessing.get_context('fork'), os.getpid()
        near, far = fork.Pipe()
        def write():
            while far.recv():
                while open(f'/proc/{{reader}}/syscall').read().split()[1:2] != [hex(near.fileno())]:
                    time.sleep(0.001)
                sqlite3.connect('{path}').executescript('INSERT INTO t VALUES (zeroblob(9000))').connection.close()
                far.send(1)
        os.system('sqlite3 {path} "{CREATE}"')
        {"threading" if writer == "Thread" else "fork"}.{writer}(target=write, daemon=True).start()
        for number in range(3):
            assert os.path.exists('{path}')
            near.send(1), near.recv()
            open(f'{tmp_path}/{{number}}', 'wb').write(open('{path}', 'rb').read())"""
    python(script)
    assert [len(plain_rows(tmp_path / str(number))) for number in range(3)] == [1, 2, 3]


@pytest.mark.parametrize("way", ["mounted", "shared"])
def test_a_reader_fails_after_a_copy_and_continues_after_a_rename_or_a_removal(request, way, tmp_path):
    script = f"""if 1:
        import os, sqlite3
        for number, change in enumerate(['cp {plain_database(tmp_path / "two", 1, 2)} $a', 'mv $a $a.moved', 'rm $a']):
            db = sqlite3.connect(f'read{{number}}')
            db.executescript('{CREATE}; {INSERT}; {COUNT}')
            assert os.system(f'a=read{{number}}; {{change}}') == 0
            try:
                print(*db.execute('{COUNT}').fetchone())
            except sqlite3.OperationalError:
                print('error')"""
    host = request.getfixturevalue(way)
    assert host.attach(sys.executable, "-c", script).stdout.split() == ["error", "1", "1"]
    assert "a copy has replaced" in host.log()


@pytest.mark.parametrize("sizing", ["ftruncate(file, ", "posix_fallocate(file, 0, "])
@pytest.mark.parametrize("case", ["new", "whole", "differences", "differences without a time"])
def test_a_restore_in_pieces(mounted, path, tmp_path, case, sizing):
    values = [random.Random(it).randbytes(20000).hex() for it in range(20)]
    source = plain_database(tmp_path / "source", *values)
    if case != "new":
        shell(mounted, f"cp {source} {path}; sqlite3 {path} 'UPDATE t SET a = upper(a) WHERE rowid % 7 = 0'")
    script = f"""
        import random
        new, old = open('{source}', 'rb').read(), open('{path}', 'rb').read() if {"differences" in case} else b''
        starts = [at for at in range(0, len(new), 50001) if new[at:at + 50001] != old[at:at + 50001]]
        for at in [0, *random.Random({chosen_seed(1)}).sample(starts[1:], len(starts) - 1)]:
            file = os.open('{path}', os.O_WRONLY | (0 if at or old else os.O_CREAT | os.O_TRUNC))
            at or os.{sizing} len(new))
            os.pwrite(file, new[at:at + 50001], at)
            os.close(file)
        if {case == "differences"}:
            os.utime('{path}')"""
    python(script)
    if "without" not in case:
        assert in_cluster(mounted, path, f"{COUNT} WHERE a = lower(a)") == "20"
    assert mounted.rows(path) == values
    assert mounted.log().count(f"importing {path}") <= 3


@pytest.mark.parametrize("end", ["kill(os.getpid(), 9)", "_exit(1)"], ids=["killed", "failed"])
def test_a_restorer_that_dies_within_a_piece_changes_nothing(mounted, path, tmp_path, end):
    """The mixture of old and new pages would pass `quick_check`."""
    source = plain_database(tmp_path / "source", *["a" * 1000] * 20)
    shell(mounted, f"cp {source} {path}; sqlite3 {path} 'UPDATE t SET a = upper(a)'")
    script = f"""
        new, file = open('{source}', 'rb').read(), os.open('{path}', os.O_WRONLY)
        os.ftruncate(file, len(new))
        print(os.write(file, new[:15000]), flush=True)
        os.{end}"""
    assert python(script, check=False) == "15000\n"
    assert mounted.rows(path) == ["A" * 1000] * 20


def test_a_restorer_that_dies_between_pieces_leaves_what_a_plain_file_holds(mounted, path, tmp_path):
    source = plain_database(tmp_path / "source", *["a" * 1000] * 20)
    for target in (path, tmp_path / "plain"):
        shell(mounted, f"cp {source} {target}; sqlite3 {target} 'UPDATE t SET a = upper(a)'")
        script = f"""
            new, file = open('{source}', 'rb').read(), os.open('{target}', os.O_WRONLY)
            os.ftruncate(file, len(new)), os.write(file, new[:16384]), os.close(file)
            os.kill(os.getpid(), 9)"""
        python(script, check=False)
    expected = plain_rows(tmp_path / "plain")
    assert len(set(expected)) == 2 and mounted.rows(path) == expected


def test_a_read_only_connection_sets_a_journal_mode_late_as_on_a_plain_wal_file(program, path, tmp_path):
    def answers(file):
        program.do("once", file, "PRAGMA journal_mode = wal", CREATE)
        return [program.do("once", f"{file}?mode=ro", COUNT, f"PRAGMA journal_mode = {it}") for it in ("delete", "wal")]

    assert answers(path) == answers(tmp_path / "plain")


@pytest.mark.parametrize("mode", ["delete", "truncate", "memory", "off", "wal"])
def test_a_read_only_connection_sets_a_journal_mode(program, path, mode):
    program.do("once", path, CREATE)
    program.do("reopen", 1, f"{path}?mode=ro")
    assert program.do("sql", 1, "PRAGMA synchronous = 1", f"PRAGMA journal_mode = {mode}", COUNT) == [[mode], [0]]
    assert program.do("once", path, INSERT) == []
    assert program.do("sql", 1, COUNT) == [[1]]
    assert program.do("once", f"{path}?mode=ro", EXCLUSIVE, COUNT) == [["exclusive"], [1]]


@pytest.mark.parametrize("setting", ["mmap_size = 0", "mmap_size = 1000000", "journal_mode = off"])
def test_a_read_only_exclusive_connection_keeps_writers_out_as_on_a_plain_file(program, path, tmp_path, setting):
    def answers(file):
        yield program.do("once", file, CREATE, INSERT)
        program.do("reopen", 1, f"{file}?mode=ro")
        yield program.do("sql", 1, EXCLUSIVE, f"PRAGMA {setting}", COUNT, "PRAGMA integrity_check")
        yield [program.do("once", file, it) for it in (INSERT, COUNT)]
        yield program.do("sql", 1, "PRAGMA locking_mode = NORMAL", COUNT)
        yield program.do("once", file, INSERT)
        yield program.do("sql", 1, COUNT)
        yield program.do("once", f"{file}?mode=ro", EXCLUSIVE, COUNT)
        yield program.do("once", file, INSERT)

    assert list(answers(path)) == list(answers(tmp_path / "plain"))


def test_a_read_only_exclusive_connection_fails_until_a_writer_has_finished(mounted, program, path):
    program.do("reopen", 1, path)
    program.do("sql", 1, CREATE, "BEGIN", INSERT, "INSERT INTO t VALUES (zeroblob(50000))")
    program.do("reopen", 2, f"{path}?mode=ro")
    assert program.do("sql", 2, EXCLUSIVE, COUNT) == IOERR_FSTAT
    mounted.wait_for_log("needs the write lock")
    assert program.do("sql", 1, "COMMIT") == []
    assert program.do("sql", 2, COUNT, "PRAGMA integrity_check") == [[2], ["ok"]]
    program.do("close", 2)


@pytest.mark.parametrize("content", [CREATE, "SELECT * FROM sqlite_schema"], ids=["filled", "empty"])
def test_a_driver_opens_a_read_only_connection_as_on_a_plain_file(program, path, tmp_path, content):
    settings = ["busy_timeout = 5000", "foreign_keys = 1", "locking_mode = NORMAL", "cache_size = 9", "query_only = 1"]

    def answers(file):
        yield program.do("once", file, content)
        for first in ["SELECT 1", *(f"PRAGMA {it}" for it in settings)]:
            program.do("reopen", 1, f"{file}?mode=ro")
            yield program.do("sql", 1, first, "PRAGMA journal_mode = DELETE", "SELECT name FROM sqlite_schema")
        yield program.do("once", file, "CREATE TABLE later AS SELECT 7")
        yield program.do("sql", 1, "SELECT * FROM later")

    assert list(answers(path)) == list(answers(tmp_path / "plain"))


@pytest.mark.parametrize("page_size", [512, 4096, 16384])
def test_read_only_connections_begin_beside_writers(mounted, path, tmp_path, page_size):
    shell(mounted, f"sqlite3 {tmp_path}/a 'PRAGMA page_size = {page_size}; {CREATE}'; cp {tmp_path}/a {path}")
    script = f"""
        import concurrent.futures
        def work(writes):
            db = sqlite3.connect('file:{path}?mode=' + ('rw' if writes else 'ro'), uri=True, timeout=60)
            db.executescript('{INSERT}' if writes else '{COUNT}; {COUNT}')
            db.close()
        work(False)
        list(concurrent.futures.ThreadPoolExecutor(6).map(work, [True, False] * 9))
        sqlite3.connect('file:{path}?mode=ro', uri=True).backup(sqlite3.connect('{tmp_path}/copy'))"""
    python(script)
    assert plain_rows(tmp_path / "copy") == ["1"] * 9


@pytest.mark.long
def test_the_name_of_a_database_may_end_like_that_of_a_journal(host):
    script = f"""for name in travel-journal nar-wal; do
        sqlite3 $name 'CREATE TABLE IF NOT EXISTS t(a); {INSERT}'; mv $name b$name; cp b$name $name; sqlite3 $name '{COUNT}'
    done"""
    for rows in "12":
        active(host.start("--mount", "--one-instance", "--files", "*", program=ANNOUNCED))
        assert shell(host, script).stdout.split() == [rows] * 2
        host.stop()
    assert is_placeholder(host.folder / "travel-journal")


@pytest.mark.parametrize("suffix", ["-journal", "-wal", "-shm"])
def test_a_new_database_deletes_none_that_is_named_like_its_side_file(program, path, suffix):
    assert program.do("once", f"{path}{suffix}", CREATE, INSERT) == []
    assert program.do("once", path, CREATE, INSERT) == []
    assert program.do("once", f"{path}{suffix}", COUNT) == [[1]]


@pytest.mark.parametrize("options", [(), ("--mount",)], ids=str)
@pytest.mark.parametrize("suffix", ["-journal", "-wal", "-shm"])
def test_a_database_that_arrives_under_the_name_of_a_side_file_stays(host, tmp_path, options, suffix):
    seed = plain_database(tmp_path / "seed", 1)
    for name in ("first", f"first{suffix}"):
        shutil.copy(seed, host.folder / name)
    host.start(*options).ready()
    script = f"""set -e; cd {host.folder}
        cp {seed} copied; cp {seed} copied{suffix}
        sqlite3 new 'CREATE TABLE t(a); INSERT INTO t VALUES (1)'; mv new renamed{suffix}
        for name in first copied renamed; do
            sqlite3 $name 'CREATE TABLE u(a)'
            sqlite3 $name 'PRAGMA journal_mode = DELETE; INSERT INTO u VALUES (1)' >/dev/null
            sqlite3 $name{suffix} 'SELECT count(*) FROM t'
            rm $name{suffix}
        done"""
    assert execute(PROGRAM, "run", "--attach", host.dir, "--", "sh", "-c", script).stdout.split() == ["1"] * 3
    assert not list(host.folder.glob("*.original-*")) and (host.folder / f"first{suffix}.original").exists()


@pytest.mark.parametrize("options", [(), ("--mount",)], ids=str)
def test_an_ordinary_file_under_the_name_of_a_side_file_stays(host, tmp_path, options):
    seed, suffixes = plain_database(tmp_path / "seed", 1), ["-journal", "-wal", "-shm"]
    script = f"""set -e; cd {host.folder}
        for suffix in {" ".join(suffixes)}; do
            sqlite3 new$suffix.db 'CREATE TABLE t(a)'; cp {seed} used$suffix.db; cp {seed} replaced$suffix.db
            for name in new used replaced; do echo own > $name$suffix.db$suffix; done
            sqlite3 used$suffix.db 'SELECT * FROM t'
            cp {seed} draft; mv draft replaced$suffix.db
        done"""
    host.start(*options).ready()
    execute(PROGRAM, "run", "--attach", host.dir, "--", "sh", "-c", script)
    host.stop()
    host.start(*options).ready()
    expected = {f"{name}{suffix}.db{suffix}": "own\n" for name in ("new", "used", "replaced") for suffix in suffixes}
    assert {file.name: file.read_text() for file in host.folder.glob("*.db-*")} == expected


@pytest.mark.parametrize("suffix", ["-wal", "-shm"])
def test_a_thread_that_reads_the_name_of_a_side_file_takes_nothing_from_sqlite(path, suffix):
    script = """
    import threading
    path, side = sys.argv[1], sys.argv[1] + sys.argv[2]
    sqlite3.connect(path).executescript("CREATE TABLE own AS SELECT 1").connection.close()
    with open(side, "w") as file:
        file.write("own")
    results, seen = [], set()
    def connect():
        for _ in range(100):
            db = sqlite3.connect(path)
            results.extend(db.execute("SELECT * FROM own"))
            db.close()
    thread = threading.Thread(target=connect)
    thread.start()
    while thread.is_alive():
        try:
            with open(side, "rb") as file:
                seen.add(file.read(16))
        except FileNotFoundError:
            pass
    print(len(results), seen <= {b"own"}, open(side, "rb").read(16))"""
    assert python(script, path, suffix) == "100 True b'own'\n"


def test_open_files_leave_descriptors_to_the_node(host):
    host.spawn_command("prlimit", "--nofile=512", *host.run_words(["--mount"], IDLE))
    host.ready()
    with ExitStack() as files:
        with pytest.raises(OSError, match=os.strerror(errno.ENFILE)):
            for count in range(512):
                files.enter_context(open(host.folder / str(count), "w"))
        assert count > 256 and execute(PROGRAM, host.address, "dqlitepy-run", "SELECT 7").stdout.strip() == "7"


@pytest.mark.parametrize("options", [(), ("--mount",)], ids=str)
def test_run_changes_no_access_time(host, options):
    paths = [plain_database(host.folder / "d/upload", 1), host.folder / "d/pages", host.folder / "d/short", host.folder / "d"]
    paths[1].write_bytes(bytes(4096))
    paths[2].write_bytes(bytes(1499))
    for path in paths:
        os.utime(path, (1, 2))
    active(host.start(*options, "--one-instance", "--files", "*", program=ANNOUNCED)).stop()
    assert [path.stat().st_atime for path in paths] == [1] * 4


@pytest.mark.long
def test_what_a_process_holds_outlasts_its_name(mounted, tmp_path):
    script = f"""
        import itertools
        def show(call, *arguments):
            try:
                print(kind, flags, change, call(*arguments))
            except OSError as error:
                print(kind, flags, change, error.strerror)
        kinds = ['mkdir $a', 'echo 1 > $a', 'echo 1 > $a; ln $a $a.link', 'ln -s nowhere $a']
        cases = [*itertools.product(kinds, [os.O_PATH | os.O_NOFOLLOW]), *itertools.product(kinds[:3], [os.O_RDONLY])]
        cases += itertools.product(['sqlite3 $a "{CREATE}"'], [os.O_RDONLY, os.O_PATH])
        changes = ['rm -r d/a', 'mv d/a d/c', 'mv -T d/b d/a', 'mv d e', 'rm -r d']
        for number, ((kind, flags), change) in enumerate(itertools.product(cases, changes)):
            os.makedirs(f'held{{number}}/d')
            assert os.system(f'cd held{{number}}; for a in d/a d/b; do {{kind}}; done') == 0
            held = os.open(f'held{{number}}/d/a', flags)
            assert os.system(f'cd held{{number}}; {{change}}') == 0
            link = f'/proc/self/fd/{{held}}'
            if 'nowhere' in kind:
                show(lambda: os.readlink('', dir_fd=held))
                continue
            show(os.chmod, link, 0o700)
            show(lambda: os.fstat(held).st_mode)
            show(lambda: os.listdir(link) if 'mkdir' in kind else len(open(link, 'rb').read()))
            show(os.mkdir, link + '/new')
        for mode, change in itertools.product(['ro', 'rw'], ['rm early', 'mv early late']):
            os.system('sqlite3 early "{CREATE}"')
            db = sqlite3.connect(f'file:early?mode={{mode}}', uri=True)
            for command in [change, 'test -e late && sqlite3 late "{INSERT}"', 'rm -f late']:
                os.system(command)
                print(db.execute('{COUNT}').fetchall())
            db.close()"""
    assert python(script, cwd=mounted.folder).splitlines() == python(script, cwd=tmp_path).splitlines()


@pytest.mark.parametrize("count", [1, pytest.param(2, marks=pytest.mark.long)], ids=["this host", "another host"])
def test_a_path_descriptor_follows_its_database(hosts, tmp_path, count):
    nodes = mount_all(hosts(count)).nodes
    script = f"""
        def rows(file):
            open('{tmp_path}/copy', 'wb').write(open(file, 'rb').read())
            return os.popen('sqlite3 {tmp_path}/copy "SELECT a FROM t"').read()
        changes = ['true', 'rm a', 'mv b a', 'rm -r $PWD', 'cp b a', 'mkdir d; mv a d/c; sqlite3 d/c "{INSERT}"; mv b a']
        for number, change in enumerate(changes):
            os.system(f'mkdir {{number}}; cd {{number}}; sqlite3 a "{CREATE}"; sqlite3 b "CREATE TABLE t AS SELECT 2 a"')
            held = os.open(f'{{number}}/a', os.O_PATH)
            assert os.system(f'cd {{sys.argv[1]}}/{{number}}; sqlite3 a "{INSERT}"; {{change}}') == 0
            link = f'/proc/self/fd/{{held}}'
            print(change, rows(link), (found := os.fstat(held)).st_mode, found.st_nlink, found.st_size)
        os.chmod(link, 0o600)
        with open(link, 'wb') as file:
            file.write(open('0/b', 'rb').read())
        moved = f'{{sys.argv[1]}}/{{number}}/d/c'
        print(rows(moved), os.stat(moved).st_mode)"""
    assert python(script, nodes[-1].folder, cwd=nodes[0].folder) == python(script, tmp_path, cwd=tmp_path)


# The removal of a placeholder creates the file $BEGUN. It then takes a second, or fails if $FAULT says so.
FAULTY_REMOVAL = """
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int unlink(const char *path) {
    const char *name = strrchr(path, '/');
    if (name && strcmp(name, "/held.db") == 0) {
        close(creat(getenv("BEGUN"), 0600));
        if (strcmp(getenv("FAULT"), "failing") == 0) return errno = EIO, -1;
        sleep(1);
    }
    return unlinkat(AT_FDCWD, path, 0);
}
"""


@pytest.mark.parametrize("fault", ["slow", "failing"])
def test_an_open_during_another_hosts_removal_gets_no_placeholder(hosts, tmp_path, fault):
    begun, copy, cluster = tmp_path / "begun", tmp_path / "copy.db", hosts(2)
    here, there = cluster.nodes
    variables = {"BEGUN": str(begun), "FAULT": fault, **faulty_disk(tmp_path, FAULTY_REMOVAL)}
    for host in here.start("--mount", **variables), there.start("--mount"):
        host.ready()
    cluster.settle()
    # A failed removal is repeated, which would signal the next round too early.
    for number, change in enumerate(["rm held.db", "mv held.db new.db", "rm -r $PWD"] if fault == "slow" else ["rm held.db"]):
        script = f"""
            import time
            assert os.system('mkdir {number} && sqlite3 {number}/held.db "CREATE TABLE t AS SELECT {number} a"') == 0
            held, deadline = os.open('{number}/held.db', os.O_PATH), time.monotonic() + 30
            assert not os.path.exists('{begun}') and os.system('cd {there.folder}/{number} && {change}') == 0
            while not os.path.exists('{begun}'):
                assert time.monotonic() < deadline
                time.sleep(0.005)
            open('{copy}', 'wb').write(open(f'/proc/self/fd/{{held}}', 'rb').read())"""
        python(script, cwd=here.folder)
        assert b"placeholder" not in copy.read_bytes(), change
        assert execute("sqlite3", copy, "SELECT a FROM t").stdout == f"{number}\n", change
        begun.unlink()


@contextmanager
def looked_up(path):
    """Separates the lookup from the open, as a race does."""
    found = os.open(path, os.O_PATH)
    try:
        yield Path(f"/proc/self/fd/{found}")
    finally:
        os.close(found)


def test_a_hard_link_of_a_placeholder_does_not_hide_the_database(host):
    path, link = host.folder / "app.db", host.folder / "link"
    host.once("--mount", program=("sqlite3", path, "CREATE TABLE t(a)"))
    os.link(path, link)
    host.start("--mount").ready()
    with looked_up(path) as found:
        link.stat()
        assert b"CREATE TABLE t(a)" in found.read_bytes()


def remove_elsewhere(hosts, tmp_path, fault):
    """Returns a host with held.db, and a function that lets it begin to follow the removal of that database."""
    begun, cluster = tmp_path / "begun", hosts(2)
    here, there = cluster.nodes
    variables = {"BEGUN": str(begun), "FAULT": fault, **faulty_disk(tmp_path, FAULTY_REMOVAL)}
    for host in here.start("--mount", **variables), there.start("--mount"):
        host.ready()
    cluster.settle()
    execute("sqlite3", here.folder / "held.db", "CREATE TABLE t(a)")

    def remove():
        (there.folder / "held.db").unlink()
        wait_until(begun.exists, 30, "the other host removes its placeholder")

    return here, remove


@pytest.mark.long
def test_a_placeholder_with_a_link_outside_is_not_served_during_its_removal(hosts, tmp_path):
    host, remove = remove_elsewhere(hosts, tmp_path, "slow")
    with open_beneath(host, "held.db") as placeholder:
        os.link(placeholder.name, tmp_path / "link")
    with looked_up(host.folder / "held.db") as found:
        remove()
        assert b"CREATE TABLE t(a)" in found.read_bytes()


@pytest.mark.long
def test_an_open_during_a_removal_finds_no_file(hosts, tmp_path):
    # A removal that fails keeps the moment open in which the placeholder has no database.
    host, remove = remove_elsewhere(hosts, tmp_path, "failing")
    remove()
    with pytest.raises(OSError) as raised:
        (host.folder / "held.db").read_bytes()
    assert raised.value.errno == errno.ENOENT


def lose_majority(survivor, *others):
    for host in others:
        host.kill()
    wait_until(lambda: survivor.cluster.find_leader() is None, 30, "the loss of the leader")


def assert_changes_fail_without_waiting(host):
    # A call that waited for a leader would lock the directory for 30 s.
    done = shell(host, "timeout 20 rm app.db || echo $?; timeout 20 mv app.db b || echo $?; touch beside")
    assert done.stdout.split() == ["1", "1"]


@pytest.mark.long
def test_a_directory_follows_other_hosts_and_stays_usable_without_a_leader(hosts):
    one, two, three = mount_all(hosts(3)).nodes
    shell(one, f"mkdir d; sqlite3 d/a '{CREATE}'; sqlite3 app.db '{CREATE}'")
    script = f"""
        import time
        os.mkdir('d/inner'), os.chdir('d/inner')
        for old, new in ('dc', 'cd'):
            os.rename('{one.folder}/' + old, '{one.folder}/' + new)
            assert not os.path.exists('{two.folder}/' + old)
            deadline = time.monotonic() + 10
            while os.readlink('/proc/self/cwd') != f'{two.folder}/{{new}}/inner' and time.monotonic() < deadline:
                time.sleep(0.01)
            assert os.getcwd() == f'{two.folder}/{{new}}/inner'
        os.rmdir('../inner')"""
    python(script, cwd=two.folder)
    script = f"cd d; mv {one.folder}/d {one.folder}/e; cp a b; ls {one.folder}/e"
    script += f"; rm -r {one.folder}/e; ls; stat --cached=never -c %h ."
    assert shell(two, script).stdout.split() == ["a", "b", "0"]
    lose_majority(one, two, three)
    # The first call waits for an election. Before the loss is complete, the read lease could answer it.
    assert (one.folder / "app.db").exists()
    assert_changes_fail_without_waiting(one)


@pytest.mark.long
def test_only_the_first_request_for_a_size_waits_for_a_leader(hosts):
    """`fstat` asks for the size without the catalog, as a lookup does if the read lease ends in the middle of it."""
    one, two, three = mount_all(hosts(3)).nodes
    shell(one, f"sqlite3 app.db '{CREATE}'")
    with ExitStack() as stack:
        descriptor = os.open(one.folder / "app.db", os.O_PATH)
        stack.callback(os.close, descriptor)
        size = os.fstat(descriptor).st_size
        lose_majority(one, two, three)
        assert os.fstat(descriptor).st_size == size
    assert_changes_fail_without_waiting(one)


@pytest.mark.long
def test_a_waiting_host_holds_no_write_lock(hosts, spawn):
    cluster = hosts(3)
    for host in [host.start("--mount", "--one-instance", program=ANNOUNCED) for host in cluster.nodes]:
        host.ready()
    first, outsider = active(*cluster.nodes), spawn()
    second = next(host for host in cluster.nodes if host is not first)
    first.sql("app.db", CREATE)
    outsider.do("reopen", 1, second.folder / "app.db")
    assert [outsider.do("sql", 1, it) for it in ("BEGIN IMMEDIATE", COUNT)] == [LOCKED, [[0]]]
    assert outsider.do("once", second.folder / "app.db", EXCLUSIVE, COUNT) == PERM
    outsider.do("reopen", 1, first.folder / "app.db")
    assert outsider.do("sql", 1, "BEGIN IMMEDIATE", INSERT) == []
    assert switch(second).sql("app.db", f"{INSERT}; {COUNT}") == ["1"]
    assert isinstance(outsider.do("sql", 1, "COMMIT"), int)


@pytest.mark.parametrize("variable", ["DQLITEPY_TLS_CA", "AWS_SHARED_CREDENTIALS_FILE", "HOME"])
def test_credentials_that_run_would_read_through_its_mount_are_refused(host, variable):
    keys = host.folder / ".aws/credentials"
    keys.parent.mkdir()
    keys.write_text("[default]\naws_access_key_id = id\naws_secret_access_key = key\n")
    # No request is made, and this port has no server.
    variables = {"AWS_ENDPOINT_URL": f"http://{free_address()}", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
    variables[variable] = str(host.folder if variable == "HOME" else keys)
    options = ["--mount"] if variable == "DQLITEPY_TLS_CA" else ["--mount", "--backup", "s3://backups/shop"]
    host.start(*options, **variables)
    wait_until(lambda: not host.alive or " serves " in host.log(), 30, host.log)
    assert f"the credentials in {keys} must not be in the folder" in host.log()
