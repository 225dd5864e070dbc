"""All hosts see the same names at once, a failed call changes none, and their number does not matter."""

import os
import socket
import struct
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from support import PROGRAM
from support.harness import Cluster

from .hosts import IDLE, Host, execute, is_placeholder, plain_database
from .python_program import CREATE, Python


@pytest.mark.long
def test_hosts_agree_on_names_at_once(hosts, tmp_path):
    cluster = hosts(3)
    first, second, third = [host.ready() for host in [host.start() for host in cluster.nodes]]
    cluster.settle()
    with Python(first) as one, Python(second) as two:
        for job in range(6):
            assert one(f"create('job{job}')") == "None" and two(f"os.path.exists('job{job}')") == "True"
            claims = [f"{tmp_path if job % 2 else '.'}/{name}{job}" for name in ("one", "two")]
            one.send(f"os.rename('job{job}', '{claims[0]}')"), two.send(f"os.rename('job{job}', '{claims[1]}')")
            assert sorted([one.answer(), two.answer()]) == ["ENOENT", "None"]
            assert one(f"sum(map(os.path.exists, {claims}))") == two(f"sum(map(os.path.exists, {claims}))") == "1"

        one(f"os.mkdir('old'), shutil.copy2('{plain_database(tmp_path / 'seed', 1)}', 'old/a.db')")
        assert two("rows('old/a.db')") == "[(1,)]"
        third.attach("touch", "old/note")
        third.stop()
        one("os.rename('old', 'new')")
        assert [two("rows('old/a.db')"), two("os.path.exists('old')")] == ["unable to open database file", "False"]
        assert one("os.listdir('new')") == two("os.listdir('new')") == "['a.db']" and is_placeholder(first.folder / "new/a.db")
        assert third.once(program=["sh", "-c", "test ! -e old && ls new"]).stdout.split() == ["a.db", "note"]
        assert [two("shutil.rmtree('new')"), one("os.path.exists('new')")] == ["None", "False"]
        assert [two("os.mkdir('new')"), one("create('new/b.db')")] == ["None", "None"]

        # Ordinary files need no majority, unless the leader's lease ends in the middle of their call.
        second.kill()
        first.wait_for_log("has had no leader")
        work = (
            "os.mkdir('d'), open('d/x', 'wb').write(bytes(512)), os.rename('d/x', 'd/y'), os.rename('d', 'e'), shutil.rmtree('e')"
        )
        assert one(work) == "(None, 512, None, None, None)"


def test_a_failed_call_changes_nothing(shared):
    with Python(shared) as python:
        python("os.makedirs('full/inner'), create('full/a.db'), create('b.db')")
        before = shared.listed()
        for source, target, error in [
            ("b.db", "x" * 300, "ENAMETOOLONG"),
            ("full", "x" * 300, "ENAMETOOLONG"),
            ("b.db", "c.db/", "ENOTDIR"),
            ("b.db", "full", "EISDIR"),
            ("full", "full/inner/x", "EINVAL"),
            # Only the kernel refuses this, after the catalog has changed.
            ("full/.", "other", "EBUSY"),
        ]:
            assert python(f"os.rename('{source}', '{target}')") == error
        assert python("create('x' * 300)") == "unable to open database file"
        assert shared.listed() == before and python("rows('b.db') + rows('full/a.db')") == "[(1,), (1,)]"


@pytest.mark.needs("root")
def test_a_call_that_the_kernel_refuses_is_reverted():
    with tempfile.TemporaryDirectory() as work, Cluster(Path(work), 1, node=Host) as cluster:
        os.chmod(work, 0o755)
        host = cluster[1].start().ready()
        host.folder.chmod(0o1777)
        with Python(host) as python:
            python("create('a.db'), create('b.db'), os.seteuid(65534)")
            before = host.listed()
            assert [python("os.rename('a.db', 'b.db')"), python("os.remove('a.db')")] == ["EPERM", "EPERM"]
        assert host.listed() == before and host.rows("a.db") == ["1"]


def test_a_bad_entry_blocks_no_other(host):
    host.start().ready()
    host.sql("a.db", CREATE), host.sql("z.db", CREATE)
    execute(PROGRAM, host.address, "dqlitepy-run", f"UPDATE databases SET path = '{'x' * 300}' WHERE path = 'a.db'")
    host.stop()
    assert host.start().ready().rows("z.db") == ["1"] and "cannot be shown" in host.log()
    assert host.manage("undelete", "x" * 300, "--as", "y" * 300, check=False).returncode == 1
    host.manage("undelete", "x" * 300, "--as", "a.db")
    assert host.rows("a.db") == ["1"]


def test_the_list_needs_no_connection_to_the_node(host):
    host.spawn_command("prlimit", "--nofile=256", *host.run_words([], IDLE))
    host.ready().sql("a.db", CREATE)
    with ExitStack() as stack:
        for _ in range(100):
            client = stack.enter_context(socket.create_connection(tuple(host.address.split(":")), timeout=5))
            # The version of the protocol, and a request that opens a database.
            with suppress(OSError):
                client.sendall(struct.pack("<QIB3x8sQ8x", 1, 3, 3, b"held", 0))
                client.recv(100)
        assert [it["path"] for it in host.listed()] == ["a.db"]


@pytest.mark.parametrize("count", [int(os.environ.get("DQLITEPY_TEST_DATABASES", 300))])  # more in `make bench-databases`
@pytest.mark.long
def test_one_database_for_each_tenant(host, count):
    host.spawn_command("prlimit", "--nofile=1024", *host.run_words([], IDLE))
    with Python(host.ready()) as python:
        python("resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))")
        for part in range(10):
            began = time.monotonic()
            assert python(f"any(create(f'{part}-{{it}}.db') for it in range({count // 10}))") == "False"
            print(f"part {part}: {(time.monotonic() - began) / count * 10_000:.1f} ms for each database")
    assert len(host.listed()) == count


def test_only_a_database_needs_a_name_in_utf8(host):
    plain_database(host.folder / "seed", 1).rename(host.folder / os.fsdecode(b"data\xff"))
    (host.folder / os.fsdecode(b"photo\xff")).write_bytes(b"x" * 4096)
    warnings = host.once().stderr
    assert "data\ufffd: the name is not UTF-8" in warnings and warnings.count("is not UTF-8") == 1
