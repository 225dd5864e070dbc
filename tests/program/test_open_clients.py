"""An open connection stays with its cluster and those that have got its data, and refuses another one at the same addresses."""

import contextlib
import shutil

import libdqlitepy
import pytest
from stores import ok, sql
from support import wait_until
from support.harness import Cluster
from support.program import Server, all_vote, servers
from support.sharing import Interpreter, Raised

pytestmark = pytest.mark.usefixtures("isolated")

REFUSAL = "the wrong cluster answers.*this connection has used the cluster.*open a new connection"
READ = "SELECT group_concat(a) FROM t"
CREATE = "CREATE TABLE t(a)"


def redeploy(cluster, *options):
    """Replaces all members with empty ones at the same addresses."""
    for server in cluster.nodes:
        assert server.stop() == 0
        shutil.rmtree(server.dir)
    start(cluster, *options)


def start(cluster, *options):
    for server in cluster.nodes:
        server.serve(None, *options)
    for server in cluster.nodes:
        server.wait_for_log(" serves ")
    wait_until(lambda: all_vote(cluster), 30, "all voters")


def connect(cluster):
    return contextlib.closing(libdqlitepy.open("app.db", cluster=cluster.list, autocommit=True))


def rows(connection):
    return connection.execute(READ).fetchone()[0]


@pytest.mark.parametrize("count", [1, 3])
def test_a_connection_refuses_another_project(tmp_path, count):
    with servers(tmp_path, count) as cluster, connect(cluster) as shop:
        # The lone node is still empty when this connection reaches it.
        shop.execute(CREATE)
        redeploy(cluster)
        sql(cluster, f"{CREATE}; INSERT INTO t VALUES ('post')")
        for statement in (READ, "DELETE FROM t"):
            with pytest.raises(libdqlitepy.Error, match=REFUSAL):
                shop.execute(statement)
        with connect(cluster) as blog:
            assert rows(blog) == "post"


@pytest.mark.long
def test_the_extension_refuses_another_project(node):
    with contextlib.closing(Interpreter()) as process:
        process(f"import sqlite3; db.register_vfs(); uri = 'file:app.db?vfs=dqlitepy&cluster={node.list}'")
        process(f"shop = sqlite3.connect(uri, uri=True, isolation_level=None); shop.execute({CREATE!r})")
        # This connection takes over the idle session of the first.
        process(f"shop.close(); shop = sqlite3.connect(uri, uri=True, isolation_level=None); shop.execute({READ!r}).fetchall()")
        redeploy(node)
        sql(node, f"{CREATE}; INSERT INTO t VALUES ('post')")
        with pytest.raises(Raised, match="OperationalError"):
            process("shop.execute('DELETE FROM t')")
        assert "this connection has used the cluster" in process("shop.execute('PRAGMA dqlitepy_error').fetchone()[0]")
        process("shop.close()")
        assert process(f"sqlite3.connect(uri, uri=True).execute({READ!r}).fetchone()[0]") == "post"


DJANGO = """
import django.conf, django.db
django.conf.settings.configure(DATABASES={{"default": {{"ENGINE": "libdqlitepy.django", **{settings}}}}})
def request(sql):
    try:
        return django.db.connection.cursor().execute(sql).fetchall()
    finally:
        django.db.connection.close()
"""


@pytest.mark.parametrize("has_marker", [False, pytest.param(True, marks=pytest.mark.long)])
def test_djangos_next_request_refuses_another_project(node, folder, has_marker):
    if has_marker:
        ok("marker", "app.db", "--cluster", node.list)
    plain = "app.db" if has_marker else f"file:app.db?vfs=dqlitepy&cluster={node.list}"
    with contextlib.closing(Interpreter()) as process:
        process(DJANGO.format(settings={"NAME": "app.db", "OPTIONS": {} if has_marker else {"cluster": node.list}}))
        sql(node, f"{CREATE}; INSERT INTO t VALUES ('order')")
        assert process(f"request({READ!r})") == [["order"]]
        ok("backup", node.list, folder.name)
        redeploy(node)
        sql(node, f"{CREATE}; INSERT INTO t VALUES ('post')")
        for statement in ("DELETE FROM t", READ):
            with pytest.raises(Raised, match=REFUSAL):
                process(f"request({statement!r})")
            process(f"__import__('sqlite3').connect({plain!r}, uri=True).close()")
        redeploy(node, "--restore-from", folder.name)
        assert process(f"request({READ!r})") == [["order"]]


def test_a_connection_follows_two_redeployments_without_a_volume(tmp_path, folder):
    ok("backup", "--create", folder.name)
    options = ("--restore-from", folder.name, "--backup", folder.name)
    with Cluster(tmp_path, 1, node=Server) as container:
        start(container, *options)
        with connect(container) as busy, connect(container) as idle:
            busy.executescript(f"{CREATE}; INSERT INTO t VALUES (1)")
            assert rows(idle) == "1"
            redeploy(container, *options)
            # This deployment stores nothing new.
            assert rows(busy) == "1"
            redeploy(container, *options)
            busy.execute("INSERT INTO t VALUES (2)")
            assert rows(idle) == "1,2"


@pytest.mark.parametrize("count", [1, 3])
def test_a_connection_follows_a_restore_into_a_new_cluster(tmp_path, folder, count):
    with servers(tmp_path, count) as cluster, connect(cluster) as shop:
        shop.executescript(f"{CREATE}; INSERT INTO t VALUES ('order')")
        ok("backup", cluster.list, folder.name)
        redeploy(cluster)
        with pytest.raises(libdqlitepy.Error, match=REFUSAL):
            shop.execute(CREATE)
        ok("restore", cluster.list, folder.name, "--yes")
        assert rows(shop) == "order"


def test_a_connection_follows_a_recovery(node):
    with connect(node) as shop:
        shop.executescript(f"{CREATE}; INSERT INTO t VALUES ('order')")
        assert node[1].stop() == 0
        before = (node[1].dir / "cluster-id").read_text().split()[0]
        ok("recover", "--yes", node[1].dir)
        start(node)
        assert (node[1].dir / "cluster-id").read_text().split()[0] != before
        assert rows(shop) == "order"
