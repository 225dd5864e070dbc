"""A node in a cgroup stays below the limit at which the kernel would kill it."""

import os
import signal
import sqlite3
import textwrap
from contextlib import closing, contextmanager
from pathlib import Path

import libdqlitepy
import pytest
from support import PROGRAM, free_address, program, python, run_python, start_node, wait_until
from support.harness import Cluster

from . import snapshots

slow_snapshots = snapshots.slow_snapshots

MIB = 1 << 20

# Runs a member with the id and the list in its arguments, and prints its log.
MEMBER = """
    import logging
    logging.basicConfig(level=logging.INFO, stream=sys.stdout)
    libdqlitepy.log_to(logging.getLogger())
    number, addresses = int(sys.argv[2]), sys.argv[3:]
    node = start_node(addresses[number - 1], sys.argv[1], number, cluster=addresses)
    sys.stdin.read()
"""


class Cgroup:
    """Two nested groups below this process's own. The outer one has the limit, and processes run in the inner one."""

    def __init__(self):
        groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        self.v1 = "memory" in groups
        own = Path("/sys/fs/cgroup/memory" + groups["memory"] if self.v1 else "/sys/fs/cgroup" + groups.get("", "/"))
        self.outer = own / f"dqlitepy-test-{os.getpid()}"
        self.inner = self.outer / "inner"

    def limit(self, megabytes):
        (self.outer / ("memory.limit_in_bytes" if self.v1 else "memory.max")).write_text(str(megabytes * MIB))

    def program(self, code):
        prelude = f"""
            import os, sys
            open("{self.inner}/cgroup.procs", "w").write(str(os.getpid()))
            import libdqlitepy
            from support import start_node
        """
        return textwrap.dedent(prelude) + textwrap.dedent(code)

    def run(self, code, *arguments, **options):
        status, out, err = run_python(self.program(code), *arguments, seconds=120, **options)
        assert status == 0, f"exit status {status}: {out}{err}"
        return out


@pytest.fixture
def cgroup():
    if len(Path("/proc/swaps").read_text().splitlines()) > 1:
        pytest.skip("swap would add to the limit")
    group = Cgroup()
    try:
        try:
            group.outer.mkdir()
            group.inner.mkdir()
            group.limit(256)
        except OSError as error:
            pytest.skip(f"this process may not create a cgroup with a memory limit: {error}")
        yield group
    finally:
        for folder in (group.inner, group.outer):
            if folder.exists():
                folder.rmdir()


@contextmanager
def running(code, *arguments, **options):
    with python(code, *arguments, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def fill(db):
    db.execute("CREATE TABLE t(a)")
    for _ in range(165):
        db.execute("INSERT INTO t VALUES (zeroblob(1000000))")


def change_rows(db):
    for row in range(1, 151):
        db.execute("UPDATE t SET a = randomblob(1000000) WHERE rowid = ?", (row,))


@pytest.mark.long
def test_a_cgroup_kills_nothing(tmp_path, address, cgroup, slow_snapshots):
    code = """
        try:
            node = start_node(sys.argv[1], sys.argv[2])
        except libdqlitepy.Error as error:
            sys.exit(print(error))
        db = libdqlitepy.connect(node, "a.db", autocommit=True)
        db.execute("CREATE TABLE IF NOT EXISTS t(a)")
        for sql in ("INSERT INTO t VALUES (randomblob(1000000))", "UPDATE t SET a = randomblob(1000000)"):
            try:
                for _ in range(300):
                    db.execute(sql)
            except libdqlitepy.OperationalError as error:
                print(error)
        for row in range(1, 100):
            db.execute("UPDATE t SET a = randomblob(1000000) WHERE rowid = ?", (row,))
        print(db.execute("SELECT count(*) FROM t").fetchone()[0], flush=True)
        os._exit(0)
    """
    for _ in range(2):
        growth, transaction, rows = cgroup.run(code, address, tmp_path, variables=slow_snapshots).splitlines()
        assert "the cgroup's memory limit of 256 MiB allows 160 MiB" in growth
        assert "Write less in one transaction" in transaction
        assert int(rows) == 167
    cgroup.limit(128)
    assert "does not fit into the cgroup's memory limit of 128 MiB" in cgroup.run(code, address, tmp_path)


@pytest.mark.long
def test_a_follower_waits_for_its_slow_snapshot(tmp_path, cgroup, slow_snapshots):
    addresses = [free_address() for _ in range(3)]

    def start(number):
        return closing(start_node(addresses[number - 1], tmp_path / str(number), number, cluster=addresses))

    with (
        start(1) as leader,
        running(cgroup.program(MEMBER), tmp_path / "2", 2, *addresses, variables=slow_snapshots) as follower,
        start(3) as third,
        libdqlitepy.Client(addresses) as client,
    ):
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, 30)
        third.stop()  # now every write needs the follower
        db = libdqlitepy.connect(leader, "a.db", autocommit=True)
        fill(db)
        change_rows(db)
        assert follower.poll() is None


@pytest.mark.long
def test_a_leader_breaks_off_the_snapshot_of_a_member_that_stalls(tmp_path, cgroup):
    addresses = [free_address() for _ in range(2)]
    # The member stops when the first bytes of the snapshot arrive.
    stalling = """
        import logging, os, signal, sys, libdqlitepy
        from support import start_node
        class Stall(logging.Handler):
            def emit(self, record):
                if "catching up: received" in record.getMessage():
                    logging.getLogger().removeHandler(self)
                    os.kill(os.getpid(), signal.SIGSTOP)
        logging.basicConfig(level=logging.INFO, handlers=[Stall()])
        libdqlitepy.log_to(logging.getLogger())
        node = start_node(sys.argv[3], sys.argv[1], 2, cluster=sys.argv[2:])
        db = libdqlitepy.connect(node, "a.db", read_mode="linearizable")
        print(db.execute("SELECT count(*) FROM t WHERE a = zeroblob(1000000)").fetchone()[0], flush=True)
        sys.stdin.read()
    """
    with running(cgroup.program(MEMBER), tmp_path / "1", 1, addresses[0]) as leader:
        db = libdqlitepy.connect(addresses=addresses[0], database="a.db", autocommit=True)
        fill(db)
        with running(textwrap.dedent(stalling), tmp_path / "2", *addresses) as member:
            assert os.WIFSTOPPED(os.waitpid(member.pid, os.WUNTRACED)[1])
            change_rows(db)
            member.send_signal(signal.SIGCONT)
            assert member.stdout.readline() == "15\n"
        leader.kill()
        assert "its snapshot was broken off" in leader.stdout.read()


@pytest.mark.long
def test_a_leader_keeps_little_log_for_a_follower_that_stalls(tmp_path, cgroup):
    addresses = [free_address() for _ in range(3)]
    outside = "import sys, libdqlitepy\nfrom support import start_node" + textwrap.dedent(MEMBER)
    with (
        running(cgroup.program(MEMBER), tmp_path / "1", 1, *addresses) as leader,
        running(outside, tmp_path / "2", 2, *addresses),
        running(outside, tmp_path / "3", 3, *addresses) as follower,
        libdqlitepy.Client(addresses, timeout_ms=120_000) as client,  # its first call waits for the processes to start
    ):
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, 30)
        db = libdqlitepy.connect(addresses=addresses, database="a.db", autocommit=True)
        fill(db)
        follower.send_signal(signal.SIGSTOP)
        change_rows(db)
        assert leader.poll() is None


def test_large_queries_and_an_open_reader_kill_nothing(tmp_path, address, cgroup):
    code = """
        node = start_node(sys.argv[1], sys.argv[2])
        db, reader = (libdqlitepy.connect(node, "a.db", autocommit=True) for _ in range(2))
        db.execute("CREATE TABLE t(a)")
        for _ in range(120):
            db.execute("INSERT INTO t VALUES (hex(zeroblob(500000)))")
        def attempt(db, sql):
            try:
                print(*db.execute(sql).fetchone(), flush=True)
            except libdqlitepy.Error as error:
                print(error, flush=True)
        attempt(db, "SELECT length(group_concat(a)) FROM t")
        reader.execute("BEGIN")
        attempt(reader, "SELECT count(*) FROM t")
        for row in range(120):
            db.execute("UPDATE t SET a = randomblob(1000000) WHERE rowid = ?", (row + 1,))
        attempt(reader, "SELECT count(*) FROM t")
        os._exit(0)
    """
    query, rows, read = cgroup.run(code, address, tmp_path).splitlines()
    assert "out of memory: the cgroup's memory limit of 256 MiB leaves" in query
    assert rows == "120"
    assert "the read was ended" in read


@pytest.fixture(scope="module")
def large_file(tmp_path_factory):
    """A database that just fits into 256 MiB."""
    path = tmp_path_factory.mktemp("large") / "a.db"
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE t(a)")
        db.executemany("INSERT INTO t VALUES (randomblob(1000000))", [()] * 165)
        db.commit()
    yield path
    path.unlink()


@pytest.mark.long
@pytest.mark.parametrize("limited", ["leader", "follower", "slow follower", "slow leader", "slow follower in file mode"])
def test_a_restore_kills_no_member(tmp_path, cgroup, slow_snapshots, large_file, limited):
    with Cluster(tmp_path, 3, node=program.Server) as cluster:
        member = cluster[2]
        slow = {**slow_snapshots, **({"SLOW_LOG": "1"} if "slow" in limited else {})}
        slow["DQLITEPY_STORAGE"] = "file" if "file" in limited else "memory"
        cgroup.limit(128 if "file" in limited else 256)
        for node in cluster.nodes:
            serve_in(cgroup, node, **slow) if node is member else node.serve(None, "--id", str(node.id))
        cluster.make_leader(member if "leader" in limited else cluster[1])
        with closing(cluster.connect("a.db", timeout=120)) as db:
            db.restore(large_file)
            cluster.settle(seconds=60)
            assert member.alive, member.log()
            with pytest.raises(libdqlitepy.Error, match="nothing was changed"):
                db.restore(large_file, replace=True)
            db.restore(large_file, replace=True, empty_first=True, safety_copy=tmp_path / "former.db")
            cluster.settle(seconds=60)
            assert member.alive, member.log()
            cluster.make_leader(member)
            assert db.execute("SELECT count(*) FROM t").fetchone() == (165,)


def serve_in(cgroup, node, *options, **variables):
    enter = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', cgroup.inner / "cgroup.procs")
    where = (node.dir, "--address", node.address, "--cluster", node.cluster.list, "--id", node.id)
    node.spawn_command(*enter, PROGRAM, "serve", *where, *options, **variables)


@pytest.mark.long
@pytest.mark.parametrize(("count", "temporary"), [(1, ""), (3, "/dev/shm")])
def test_restore_from_fits_where_the_data_fits(tmp_path, cgroup, slow_snapshots, large_file, count, temporary):
    with program.servers(tmp_path / "old", 1) as old, closing(old.connect("a.db")) as db:
        db.restore(large_file)
        assert program.run("backup", old.list, tmp_path / "store", timeout=120).returncode == 0
    with Cluster(tmp_path / "new", count, node=program.Server) as cluster:
        serve_in(cgroup, cluster[1], "--restore-from", tmp_path / "store", TMPDIR=temporary, **slow_snapshots)
        for node in cluster.nodes[1:]:
            node.serve(None, "--restore-from", tmp_path / "store")
        cluster[1].wait_for_log(" serves ")
        assert program.run(cluster.list, "a.db", "SELECT count(*) FROM t").stdout == "165\n"
        assert cluster[1].alive
