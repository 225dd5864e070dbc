"""Programs keep descriptors of databases open, lock them, and use files in signal handlers."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support import PROGRAM, wait_until

from .hosts import execute, need, plain_database, plain_rows
from .model import Program
from .python_program import Python


def name_of(host, path):
    (name,) = [it["database"] for it in host.listed() if it["path"] == path and not it["deleted"]]
    return name


def test_a_finished_copy_that_stays_open_takes_no_later_commit_away(shared, tmp_path):
    seed = plain_database(tmp_path / "seed", 2)
    with Python(shared) as python:
        python(f"create('late.db'), (file := open('late.db', 'wb', 0)).write(open('{seed}', 'rb').read())")
        assert python("sqlite3.connect('late.db').executescript('INSERT INTO t VALUES (3)')") == "unable to open database file"
        assert python("file.close() or rows('late.db')") == "[(2,)]"


def test_a_copy_over_a_deleted_database_spares_the_next_one(shared, tmp_path):
    seed = plain_database(tmp_path / "seed", 2)
    with Python(shared) as python:
        python(f"create('next.db'), (file := open('next.db', 'wb', 0)).write(open('{seed}', 'rb').read())")
        python("os.remove('next.db'), create('next.db')")
        assert [python("file.close()"), python("rows('next.db')")] == ["ESTALE", "[(1,)]"]


def test_an_imported_file_that_stays_open_hides_no_commit(shared, tmp_path):
    shared.attach("cp", plain_database(tmp_path / "seed", 1), "held.db")
    with open(shared.folder / "held.db", "r+b"):
        execute(PROGRAM, shared.address, name_of(shared, "held.db"), "INSERT INTO t VALUES (2)")
        shared.attach("cp", "held.db", tmp_path / "copy")
    assert plain_rows(tmp_path / "copy") == ["1", "2"]


def test_a_program_may_hold_its_database_open_at_the_first_start(host):
    plain_database(host.folder / "app.db", 1)
    assert host.once(program=["sh", "-c", "exec 9<> app.db; sqlite3 app.db 'SELECT a FROM t'"]).stdout == "1\n"


@pytest.mark.parametrize("is_deleted", [True, False])
def test_the_wal_of_an_imported_file_does_not_reach_the_next_one(host, tmp_path, is_deleted):
    with closing(sqlite3.connect(plain_database(tmp_path / "app.db", "old"))) as db:
        db.executescript("PRAGMA journal_mode = WAL; INSERT INTO t VALUES ('in the WAL')")
        for name in ("app.db", "app.db-wal"):
            shutil.copy(tmp_path / name, host.folder)
    host.start().ready()
    if is_deleted:
        # As another host does it, which has no WAL that its program could delete.
        execute(PROGRAM, host.address, "dqlitepy-run", "UPDATE databases SET state = 'deleted', deleted_at = 'now'")
    host.attach("cp", plain_database(tmp_path / "new.db", "new"), "app.db")
    assert host.rows("app.db") == ["new"]
    host.manage("undelete", "app.db", "--as", "former.db")
    assert host.rows("former.db") == ["old", "in the WAL"]


@pytest.mark.parametrize("redirection", [">>", "<>"])
def test_locks_of_writers_exclude_each_other(shared, redirection):
    shared.sql("locked.db", "CREATE TABLE IF NOT EXISTS t(a)")
    script = f"exec 8{redirection} locked.db 9{redirection} locked.db; flock 8; flock -n 9 || echo refused; exec 8>&-; flock 9"
    assert shared.attach("sh", "-ec", script).stdout == "refused\n"


def test_ordinary_files_need_no_malloc(shared, tmp_path):
    """A signal handler may have interrupted it."""
    need("cc")
    (tmp_path / "main.c").write_text("""
        #include <assert.h>
        #include <fcntl.h>
        #include <stdio.h>
        #include <sys/stat.h>
        #include <unistd.h>
        static volatile int calls;
        void *__libc_malloc(size_t);
        void *malloc(size_t size) { return calls++, __libc_malloc(size); }
        int main(void) {
            struct stat found;
            calls = 0;
            int file = open("crash.log", O_WRONLY | O_CREAT | O_TRUNC, 0600);
            assert(write(file, "x", 1) == 1 && close(file) == 0 && rename("crash.log", "crash.1") == 0);
            assert(unlink("crash.1") == 0 && unlink("crash.1") && stat("crash.1", &found) && access("crash.1", F_OK));
            assert(mkdir("dumps", 0700) == 0 && rmdir("dumps") == 0);
            printf("%d", calls);
        }""")
    execute("cc", tmp_path / "main.c", "-o", tmp_path / "main")
    assert shared.attach(tmp_path / "main").stdout == "0"


@pytest.mark.parametrize("node", [".dqlitepy", "the node"])
def test_restoring_the_whole_folder_spares_the_node_in_it(host, node):
    script = f"""
        sqlite3 a.db 'CREATE TABLE t(a)'; cp -a . ../saved; sqlite3 a.db 'INSERT INTO t VALUES (1)'
        cp -a ../saved/. . || echo refused; mv ../saved/'{node}'/* '{node}' || echo refused
        "$0" run --attach '{node}' -- sqlite3 a.db 'INSERT INTO t VALUES (2)' && "$0" folder list '{node}' >&2
    """
    run = (PROGRAM, "run", "--databases=.", "--dir", node, "--address", host.address, "--")
    assert execute(*run, "sh", "-c", script, PROGRAM, cwd=host.folder).stdout == "refused\n" * 2
    done = execute(*run, PROGRAM, "run", "--attach", node, "--", "sqlite3", "a.db", "SELECT a FROM t", cwd=host.folder)
    assert done.stdout == "2\n" and "belongs to the node" not in done.stderr


@pytest.mark.parametrize("mode", ["ab", "r+b"])
@pytest.mark.parametrize("lock", ["os.lockf(file.fileno(), os.F_TLOCK, 0)", "fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)"])
def test_record_locks_exclude_other_processes(shared, mode, lock):
    shared.sql("records.db", "CREATE TABLE IF NOT EXISTS t(a)")
    with Python(shared) as one, Python(shared) as two:
        for python in (one, two):
            python(f"(fcntl := __import__('fcntl')), (file := open('records.db', '{mode}'))")
        assert [one(lock), one(lock), one("rows('records.db')"), two(lock)] == ["None", "None", "[]", "EAGAIN"]
        assert [one("fcntl.lockf(file, fcntl.LOCK_UN)"), two(lock), one(lock)] == ["None", "None", "EAGAIN"]
        assert [two("file.close()"), one(lock)] == ["None", "None"]
        # A child shares the descriptor, but not the lock.
        assert one(f"os.wait()[1] if os.fork() else {lock}") == "EAGAIN"
        assert one("os._exit(0)") == "0"


@pytest.mark.parametrize("tool", ["cp", "mv"])
def test_a_wal_beside_a_used_database_is_refused(shared, tmp_path, tool):
    name = f"{tool}.db"
    with closing(sqlite3.connect(plain_database(tmp_path / "seed", "old"))) as db:
        db.executescript("PRAGMA journal_mode = WAL; INSERT INTO t VALUES ('in the WAL')")
        pair = [shutil.copy(tmp_path / f"seed{suffix}", tmp_path / (name + suffix)) for suffix in ("", "-wal")]
    shared.sql(name, "CREATE TABLE t(a)")
    shared.attach("cp", pair[0], ".")
    done = shared.attach(tool, pair[1], ".", check=False)
    assert done.returncode == 1 and ".restore" in done.stderr and not (shared.folder / f"{name}-wal").exists()
    shared.attach("rm", name)
    shared.attach("cp", *pair, ".")
    assert shared.rows(name) == ["old", "in the WAL"]


@pytest.fixture
def do(shared):
    """Runs the operations of operations.py."""
    with closing(Program(shared.folder, PROGRAM, "run", "--attach", shared.dir, "--")) as program:
        yield program.do


def test_a_hot_journal_beside_a_used_database_is_refused(do):
    do("insert", "hot.db", 1), do("make_pair", "-journal", 2), do("copy", "../pair", "hot.db", "cp")
    ends = "../pair-journal", "hot.db-journal"
    assert [do("copy", *ends, "shutil"), do("rename", *ends)] == ["EPERM", "EPERM"]


@pytest.mark.parametrize("suffix", ["-wal", "-journal"])
def test_other_hosts_see_a_copied_journal_at_once(shared, do, suffix):
    name = f"pair{suffix}.db"
    do("make_pair", suffix, 2), do("copy", "../pair", name, "cp"), do("copy", f"../pair{suffix}", name + suffix, "cp")
    assert execute(PROGRAM, shared.address, name_of(shared, name), "SELECT a FROM t").stdout.split()[-1] == "2"


@pytest.mark.parametrize("name", ["empty.db", "imported.db"])
def test_a_lock_outlasts_the_first_use_a_restore_and_a_rename(shared, tmp_path, name):
    seed = plain_database(tmp_path / "seed", 1)
    script = f"""
        try() {{ flock -n $1 echo free || echo locked; }}
        cp {seed if name == "imported.db" else "/dev/null"} {name}; exec 9< {name}; flock 9
        sqlite3 {name} 'CREATE TABLE u(a)'; try {name}; cp {seed} {name}; try {name}
        mv {name} moved.db; try moved.db; exec 9<&-; try moved.db; try moved.db
    """
    assert shared.attach("sh", "-ec", script).stdout.split() == ["locked"] * 3 + ["free"] * 2


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_script_does_not_go_on_after_a_refused_redirection(shared, shell):
    shared.sql("target.db", "CREATE TABLE IF NOT EXISTS t(a)")
    for command in (":", "head -c 9 /dev/zero", "sqlite3 :memory: 'SELECT 1'"):
        done = shared.attach(shell, "-c", f"{command} > target.db && echo restored", check=False)
        assert done.returncode != 0 and done.stdout == "" and "has failed" in done.stderr, command


def test_a_temporary_file_has_what_sqlite_has_written_by_its_name(shared):
    code = """
import os, sqlite3, tempfile
def deleted(file):
    os.remove(file)
    return os.read(descriptor, 100)
for look in ("len(os.read(descriptor, 9999))", "os.fstat(descriptor).st_size", "os.lseek(descriptor, 0, 2)", "deleted(path)",
             "os.write(descriptor, b'lost')"):
    descriptor, path = tempfile.mkstemp(dir=".")
    sqlite3.connect(path).execute("CREATE TABLE t(a)")
    try:
        print(eval(look), os.close(descriptor) or "")
    except OSError:
        print("refused")
"""
    assert shared.attach(sys.executable, "-c", code).stdout.split() == ["8192"] * 3 + ["refused"] * 2


def test_an_imported_file_is_not_read_without_run(host):
    plain_database(host.folder / "app.db", 1)
    with Python(host.start().ready()) as python:
        assert python("len(open('app.db', 'rb').read())") == "8192"
        host.kill()
        assert python("len(open('app.db', 'rb').read())") == "EIO"


@pytest.mark.long
def test_an_imported_file_is_not_read_without_a_leader(hosts):
    cluster = hosts(3)
    plain_database(cluster[1].folder / "app.db", 1)
    first, *others = [host.ready() for host in [host.start() for host in cluster.nodes]]
    cluster.settle()
    with Python(first) as python:
        for host in others:
            host.kill()
        wait_until(lambda: python("len(open('app.db', 'rb').read())") == "EIO", 2)


def test_a_host_that_has_missed_a_purge_does_not_import_its_file_again(host, tmp_path):
    host.once(program=["cp", plain_database(tmp_path / "seed", 1), "app.db"])
    # Under `serve`, the folder misses the changes as that of a stopped host does.
    with subprocess.Popen([PROGRAM, "serve", host.dir]) as node:
        try:
            delete = "UPDATE databases SET state = 'deleted', deleted_at = 'now'"
            wait_until(lambda: execute(PROGRAM, host.address, "dqlitepy-run", delete, check=False).returncode == 0, 30)
        finally:
            node.terminate()
    host.manage("purge", "--yes")
    assert host.once(program=["ls"]).stdout == "" and host.listed() == []


def test_threads_signal_handlers_and_forks_share_the_memory_of_the_library(shared, tmp_path):
    need("cc")
    shared.sql("sized.db", "CREATE TABLE t(a)")
    (tmp_path / "main.c").write_text("""
        #include <assert.h>
        #include <errno.h>
        #include <pthread.h>
        #include <signal.h>
        #include <sys/stat.h>
        #include <sys/wait.h>
        #include <unistd.h>
        static void interrupt(int number) {
            int before = errno;
            assert(access("missing", F_OK) && errno == ENOENT);
            errno = before;
        }
        static void *work(void *main_thread) {
            for (int round = 0, status = 0; round < 20; round++) {
                struct stat found;
                pid_t child = fork();
                assert(stat("sized.db", &found) == 0 && found.st_size == 8192);
                if (child == 0) _exit(0);
                pthread_kill((pthread_t)main_thread, SIGUSR1);
                assert(waitpid(child, &status, 0) == child && status == 0);
            }
            return 0;
        }
        int main(void) {
            pthread_t threads[8];
            signal(SIGUSR1, interrupt);
            for (int i = 0; i < 8; i++) pthread_create(&threads[i], 0, work, (void *)pthread_self());
            work((void *)pthread_self());
            for (int i = 0; i < 8; i++) pthread_join(threads[i], 0);
        }""")
    execute("cc", "-pthread", tmp_path / "main.c", "-o", tmp_path / "main")
    shared.attach(tmp_path / "main")


def test_a_stream_has_what_sqlite_has_written_by_its_name(shared):
    code = """
import ctypes, os, sqlite3
c, buffer = ctypes.CDLL(None), ctypes.create_string_buffer(9999)
c.fopen.restype = ctypes.c_void_p
read = "c.fread(buffer, 1, 9999, stream)"
for at, look in enumerate([read, "c.fseek(stream, 0, 2) or c.ftell(stream)", "chr(c.getc(stream))",
                           "c.fgets(buffer, 7, stream) and buffer.value.decode()", f"os.remove(path) or {read}"]):
    stream = ctypes.c_void_p(c.fopen(path := b"stream%d" % at, b"w+"))
    sqlite3.connect(path).execute("CREATE TABLE t(a)")
    print(eval(look), c.ferror(stream))
"""
    assert shared.attach(sys.executable, "-c", code).stdout.splitlines() == ["8192 0", "8192 0", "S 0", "SQLite 0", "0 1"]


def test_each_reader_of_lines_finds_what_sqlite_has_written(shared):
    code = """
import ctypes, sqlite3
c, buffer, line, room = ctypes.CDLL(None), ctypes.create_string_buffer(99), ctypes.c_char_p(), ctypes.c_size_t()
c.fopen.restype, grown = ctypes.c_void_p, [ctypes.byref(line), ctypes.byref(room)]
for name, arguments in dict(getline=grown, getdelim=[*grown, 0], __getdelim=[*grown, 0], fgets_unlocked=[buffer, 99],
                            __fgets_chk=[buffer, 99, 99], __fgets_unlocked_chk=[buffer, 99, 99]).items():
    stream = ctypes.c_void_p(c.fopen(name.encode(), b"w+"))
    sqlite3.connect(name).execute("CREATE TABLE t(a)")
    print(c[name](*arguments, stream) not in (0, -1) and (buffer if "fgets" in name else line).value.decode())
"""
    assert shared.attach(sys.executable, "-c", code).stdout.splitlines() == ["SQLite format 3"] * 6


def test_an_exit_without_handlers_tells_of_a_refused_copy(shared, tmp_path):
    seed = plain_database(tmp_path / "seed", 2)
    shared.sql("sudden.db", "CREATE TABLE t(a)")
    python = [
        sys.executable,
        "-c",
        "import os, sys; os.write(os.open('sudden.db', os.O_WRONLY), b'x'); os._exit(int(sys.argv[1]))",
    ]
    for words, code, rows in [
        ([*python, 0], 74, []),
        ([*python, 3], 3, []),
        (["sh", "-c", f"exec > sudden.db; head -c 5000 {seed}; true"], 74, []),
        (["sh", "-c", "exec 9>> sudden.db; (true) && true"], 0, []),
        (["sh", "-ec", f"exec > sudden.db; head -c 5000 {seed}; (true); tail -c +5001 {seed}; true"], 0, ["2"]),
    ]:
        assert (shared.attach(*words, check=False).returncode, shared.rows("sudden.db")) == (code, rows), words


@pytest.mark.long
def test_the_exit_code_tells_of_a_refused_copy_that_is_left_open(shared, tmp_path):
    """The copy ends in a library's destructor, and in the stream's buffer."""
    need("cc")
    (tmp_path / "late.c").write_text("""
        #include <stdio.h>
        FILE *from, *to;
        int count;
        __attribute__((destructor)) static void copy(void) { while (count--) putc(getc(from), to); }""")
    (tmp_path / "main.c").write_text("""
        #include <stdio.h>
        #include <stdlib.h>
        extern FILE *from, *to;
        extern int count;
        int main(int length, char **words) {
            from = fopen(words[1], "r"), to = fopen("left.db", words[2]), count = atoi(words[3]);
            return atoi(words[4]);
        }""")
    execute("cc", "-shared", "-fPIC", "late.c", "-o", "late.so", cwd=tmp_path)
    execute("cc", "main.c", tmp_path / "late.so", "-o", "main", cwd=tmp_path)
    seed = plain_database(tmp_path / "seed", 2)
    shared.sql("left.db", "CREATE TABLE t(a)")
    for words, code, rows in [
        ("w 5000 0", 74, []),
        ("a 9 0", 74, []),
        ("w 9 3", 3, []),
        ("a 0 0", 0, []),
        ("w 8192 0", 0, ["2"]),
    ]:
        done = shared.attach(tmp_path / "main", seed, *words.split(), check=False)
        assert (done.returncode, shared.rows("left.db")) == (code, rows), words
