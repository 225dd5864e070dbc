"""Modes and owners of databases on several hosts. The folder's model test changes them at random."""

import os
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.releases import EARLIER_PROGRAM, needs_earlier

from .hosts import IDLE, Host, execute, unmount_below

pytestmark = [pytest.mark.needs("fuse", "sqlite3"), pytest.mark.needs("root")]
CREATE = "'CREATE TABLE t AS SELECT 1 a'"


@pytest.fixture
def cluster():
    """Other users cannot enter pytest's own folders."""
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        os.chmod(work, 0o755)
        stack.callback(unmount_below, work)
        yield stack.enter_context(Cluster(Path(work), 3, node=Host))


def shell(host, user, script, check=True):
    return execute(
        "setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "sh", "-ec", script, cwd=host.folder, check=check
    )


def access(host, *paths):
    return host.attach("stat", "-c", "%a:%u", *paths).stdout.split()


def test_a_private_database_is_private_on_all_hosts(cluster):
    """The second host has another number for the folder's owner, and the third has no mount."""
    one, two, three = cluster.nodes
    for host, owner in zip(cluster.nodes, (500, 700, 500), strict=True):
        os.chown(host.folder, owner, owner)
        host.folder.chmod(0o777)
        host.start(*["--mount"] * (host is not three))
    for host in cluster.nodes:
        host.ready()
    cluster.settle()
    shell(one, 500, f"umask 22; mkdir -m 700 d; sqlite3 d/a {CREATE}")
    shell(one, 600, f"umask 22; sqlite3 b {CREATE}; chmod 600 b")
    for path, owner, other in (("d/a", 700, 600), ("b", 600, 700)):
        shell(two, owner, f"sqlite3 {path} 'INSERT INTO t VALUES (2)'")
        assert "unable to open" in shell(two, other, f"sqlite3 {path} 'SELECT a FROM t'", check=False).stderr
    assert access(three, "d", "d/a", "b") == ["700:500", "644:500", "600:600"]

    # The library is loaded before the program changes its user, who may not reach the build.
    drop = "import os, sqlite3; sqlite3.connect('').close(); os.setgroups([]); os.setgid({0}); os.setuid({0}); "
    for path, owner, other in (("d/a", 500, 600), ("b", 600, 500)):
        for read in (f"open('{path}', 'rb').read()", f"sqlite3.connect('{path}').execute('SELECT a FROM t')"):
            three.attach(sys.executable, "-c", drop.format(owner) + read)
            refusal = three.attach(sys.executable, "-c", drop.format(other) + read, check=False).stderr
            assert "unable to open" in refusal or "Permission denied" in refusal, read

    # This process lacks the library.
    (three.folder / "b").chmod(0o640)
    wait_until(lambda: access(one, "b") == ["640:600"])
    three.stop()
    shell(two, 0, "chmod 755 d; chown 600 d/a; mv d e")
    (three.folder / "b").chmod(0o604)
    assert access(three.start().ready(), "e", "e/a") == ["755:500", "644:600"]
    assert access(one, "b") == ["600:600"]


def test_a_preloaded_sqlite_has_the_rights_of_its_user(cluster):
    script = """if 1:
        import itertools, os, sqlite3, sys
        os.chdir(sys.argv[1]), os.chmod('.', 0o777), os.setgroups([])
        def attempt(path, sql):
            try:
                db = sqlite3.connect(path, isolation_level=None)
                print(db.execute(sql).fetchall())
                db.close()
            except sqlite3.OperationalError as error:
                print(error)
        attempt('a', 'CREATE TABLE t(a)')
        os.chown('a', 500, 600)
        for mode, user in itertools.product([0o444, 0o640, 0o664], [0, 500, 600, 700]):
            os.chmod('a', mode), os.setegid(user), os.seteuid(user)
            attempt('a', 'INSERT INTO t VALUES (1)'), attempt('a', 'SELECT count(*) FROM t')
            attempt(f'own{user}', f'CREATE TABLE t{mode}(a)')
            os.seteuid(0)"""
    for host in [host.start() for host in cluster.nodes]:
        host.ready()
    cluster.settle()
    (cluster.work / "plain").mkdir()
    expected = execute(sys.executable, "-c", script, cluster.work / "plain").stdout
    assert "readonly" in expected and cluster[1].attach(sys.executable, "-c", script, ".").stdout == expected


@pytest.mark.long
@pytest.mark.parametrize("private", [1, 3])
def test_an_upgrade_only_narrows_access(cluster, private):
    for host in [host.start() for host in cluster.nodes]:
        host.ready()
    cluster.settle()
    cluster[1].attach("sh", "-ec", f"umask 22; mkdir d; sqlite3 d/a {CREATE}")
    assert all(access(host, "d/a") == ["644:0"] for host in cluster.nodes)
    # 0.4 has neither these rows nor that file.
    execute(PROGRAM, cluster.list, "dqlitepy-run", "DELETE FROM access")
    for host in cluster.nodes:
        host.stop()
        (host.dir / "run.access").unlink()
        if host.number == private:
            shell(host, 0, "chown -R 500 d; chmod -R go= d")
        host.start("--mount").ready()
    assert [access(host, "d", "d/a") for host in cluster.nodes] == [["700:500", "600:500"]] * 3


@needs_earlier
def test_owners_keep_their_databases_during_an_upgrade(cluster):
    for host in cluster.nodes:
        host.folder.chmod(0o777)
        host.spawn_command(EARLIER_PROGRAM, *host.run_words(["--mount"], IDLE)[1:])
    for host in cluster.nodes:
        host.ready()
    paths = []
    for upgraded in cluster.nodes:
        cluster.settle()
        for host in (cluster[1], cluster[3]):
            paths += [name := f"{upgraded.number}{host.number}", f"d{name}/a"]
            shell(host, 500, f"umask 77; mkdir d{name}; sqlite3 d{name}/a {CREATE}; sqlite3 new {CREATE}; mv new {name}")
        upgraded.stop()
        upgraded.start("--mount").ready()
        for host in cluster.nodes:
            shell(host, 500, "; ".join(f"sqlite3 {path} 'INSERT INTO t VALUES (2)'" for path in paths))
    assert [access(host, *paths) for host in cluster.nodes] == [["600:500"] * len(paths)] * 3


@pytest.mark.long
def test_a_user_cannot_fill_the_reserve_of_root(host, tmp_path):
    execute("mkfs.ext4", "-q", "-m", "40", tmp_path / "disk", "8M")
    user = "setpriv --reuid=500 --regid=500 --clear-groups"
    script = f"""cd {host.folder}; chmod 777 .
        {user} fallocate -l 5M a || echo refused
        {user} dd if=/dev/zero of=a bs=64k count=200 || echo refused
        {user} dd if=/dev/zero of=a bs=64k count=9 conv=notrunc
        dd if=/dev/zero of=b bs=1M count=2"""
    inner = f'mount -o loop {tmp_path}/disk {host.folder}; exec "$@"'
    done = execute("unshare", "--mount", "sh", "-ec", inner, "sh", *host.run_words(["--mount"], ["sh", "-ec", script]))
    assert done.stdout.split() == ["refused"] * 2
