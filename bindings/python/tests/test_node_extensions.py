"""Native SQLite extensions on nodes."""

import json
import math
import random
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import sqlite_vec
from support import run_python, wait_until
from support.program import run, servers, status
from support.seeds import chosen_seed
from support.tools import need

import libdqlitepy as db

VEC = sqlite_vec.loadable_path()

BESIDE_APSW = """
import apsw, sys, sqlite_vec, dqlitepy
own = apsw.Connection(":memory:")
own.enable_load_extension(True)
sqlite_vec.load(own)
node = dqlitepy.Node(sys.argv[1], sys.argv[2])
node.start()
node.open_db("a.db")
for _ in range(2):
    for run in (node.exec, own.execute):
        run("CREATE VIRTUAL TABLE v USING vec0(a float[1]); INSERT INTO v (a) VALUES ('[1]'); DROP TABLE v")
    sqlite_vec.load(own)
print(node.query("SELECT vec_length('[1, 2]') AS n"))
node.close()
"""


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    need("cc", Path("/usr/include/sqlite3ext.h"))
    path = tmp_path_factory.mktemp("extension") / "libsample.so"
    subprocess.run(["cc", "-shared", "-fPIC", Path(__file__).with_name("sample_extension.c"), "-o", path], check=True)
    return path


def test_nearest_neighbours_survive_a_lost_leader_and_a_restore(tmp_path):
    numbers = random.Random(chosen_seed(1))
    points = [[numbers.randrange(1000) for _ in range(4)] for _ in range(200)]
    expected = [(at,) for at in sorted(range(200), key=lambda at: math.dist(points[at], points[0]))[:5]]
    with servers(tmp_path, 3, "--extension", VEC) as cluster:
        connection = db.connect(addresses=cluster.addresses, autocommit=True)

        def nearest():
            return connection.execute("SELECT rowid FROM v WHERE a MATCH ? AND k = 5", [json.dumps(points[0])]).fetchall()

        connection.execute("CREATE VIRTUAL TABLE v USING vec0(a float[4])")
        connection.executemany("INSERT INTO v (rowid, a) VALUES (?, ?)", enumerate(map(json.dumps, points)))
        assert (nearest(), status(cluster)["warnings"]) == (expected, [])
        connection.dump(tmp_path / "copy")
        leader = next(server for server in cluster.nodes if server.address == connection.leader)
        leader.kill()
        assert nearest() == expected
        connection.execute("DELETE FROM v")
        assert nearest() == []
        connection.restore(tmp_path / "copy", replace=True)
        assert nearest() == expected
        leader.arguments = ()
        leader.serve()
        wait_until(lambda: f"extensions differ: none on {leader.address}; vec0 (" in str(status(cluster)["warnings"]), 30)


def test_a_node_without_the_code_keeps_the_data(sample, address, tmp_path):
    with db.Node(address, tmp_path, extensions=[sample, VEC]) as node:
        db.connect(node).executescript(
            "CREATE TABLE t (a COLLATE by_length UNIQUE); INSERT INTO t VALUES ('aa'), ('b');"
            "CREATE VIRTUAL TABLE v USING vec0(a float[1]); INSERT INTO v (a) VALUES ('[1]')"
        )
    with db.Node(address, tmp_path) as node:
        for sql, missing in (("INSERT INTO t VALUES ('')", "collation sequence: by_length"), ("DROP TABLE v", "module: vec0")):
            with pytest.raises(db.OperationalError, match=f"no such {missing}"):
                db.connect(node).executescript(sql)
    with db.Node(address, tmp_path, extensions=[sample, (VEC, "sqlite3_vec_init")]) as node:
        connection = db.connect(node)
        assert connection.execute("SELECT t.a FROM t, v ORDER BY 1").fetchall() == [("b",), ("aa",)]
        for sql in (f"SELECT load_extension('{sample}')", f"ATTACH '{tmp_path}/other' AS other"):
            with pytest.raises(db.DatabaseError, match="not authorized"):
                connection.execute(sql)


@pytest.mark.parametrize("sql", ["SELECT abs(?)", "INSERT INTO t VALUES (abs(?))"])
def test_a_blocked_function_does_not_stall_the_node(sample, address, tmp_path, sql):
    ours, theirs = socket.socketpair()
    ours.settimeout(60)
    with theirs, db.Node(address, tmp_path, extensions=[sample]) as node, ThreadPoolExecutor(1) as pool, ours:
        connection = db.connect(node, check_same_thread=False)
        connection.executescript("CREATE TABLE t (a)")
        for _ in range(100):
            connection.execute(sql, [-1])
        blocked = pool.submit(connection.execute, sql, [theirs.fileno()])
        assert ours.recv(1)
        db.connect(node, "other.db").executescript("CREATE TABLE t (a)")
        assert not blocked.done()
        ours.send(b"x")
        blocked.result()


def test_what_cannot_be_loaded_says_why(sample, address, tmp_path, monkeypatch):
    for extension, why in (
        (sample.name, "must be absolute"),
        (tmp_path, "no such file"),
        (__file__, "ELF|Exec format error"),
        ((sample, "absent"), "no function absent"),
        ((sample, "writing_init"), "readonly database"),
    ):
        with pytest.raises(db.ProgrammingError, match=why):
            db.Node(address, tmp_path, extensions=[extension])
    monkeypatch.setenv("DQLITEPY_NODE_EXTENSIONS", f"{VEC}:{sample.name}")
    with pytest.raises(db.ProgrammingError, match=r"DQLITEPY_NODE_EXTENSIONS.*must be absolute"):
        db.Node(address, tmp_path).start()


def test_dqlitepy_gets_an_extension_that_another_sqlite_uses_too(address, tmp_path):
    assert run_python(BESIDE_APSW, address, tmp_path, variables={"DQLITEPY_NODE_EXTENSIONS": VEC}) == (0, "[{'n': 2}]\n", "")


@pytest.mark.parametrize("is_allowed", [None, True])
def test_readers_need_permission_and_get_no_lease(address, tmp_path, is_allowed):
    assert run("certs", tmp_path, address, "--reader", "reports").returncode == 0
    directory = next(tmp_path.glob("127.*/"))
    reader = db.Tls(next(tmp_path.glob("reports/*.crt")), next(tmp_path.glob("reports/*.key")))
    with db.Node(address, directory, extensions=[VEC], reader_extensions=is_allowed) as node:
        with db.connect(node).hold_lease("job") as held:
            held.connect().executescript("CREATE TABLE t AS SELECT vec_length('[1]') AS a")
        db.set_tls(reader)
        try:
            connection = db.connect(addresses=address, detect_types=db.PARSE_DECLTYPES)
        finally:
            db.set_tls(None)
        assert connection.describe("SELECT a FROM t").columns[0].table == "t"
        with pytest.raises(db.OperationalError, match="read"):
            connection.hold_lease("job").__enter__()
        if is_allowed:
            assert connection.execute("SELECT vec_length('[1]')").fetchall() == [(1,)]
        else:
            with pytest.raises(db.OperationalError, match="no such function"):
                connection.execute("SELECT vec_length('[1]')")


def test_clients_neither_read_nor_set_the_address_of_a_tokenizer(connection):
    for call in ("fts3_tokenizer(?1)", "fts3_tokenizer('other', ?1)"):
        with pytest.raises(db.OperationalError, match=r"function:? fts3_tokenizer"):
            connection.execute(f"SELECT {call}", ["simple"])
    connection.executescript("CREATE VIRTUAL TABLE t USING fts4(a, tokenize=porter); INSERT INTO t VALUES ('running')")
    assert connection.execute("SELECT a FROM t WHERE a MATCH 'runs'").fetchall() == [("running",)]
