"""Indexes that the first builds of 0.2.0 made, in which LIKE and GLOB matched blobs.

data/like-0.2.0.tar.xz is the directory of a node of that release, with one database:

    CREATE TABLE t(id INTEGER PRIMARY KEY, a, v AS (a LIKE 'a%'));
    INSERT INTO t(a) VALUES ('ab'), (x'6162'), (x'62'), (NULL), ('b');
    CREATE INDEX part ON t(a) WHERE a LIKE 'a%';
    CREATE INDEX "not" ON t(a) WHERE a NOT LIKE 'a%';
    CREATE INDEX glob ON t(a) WHERE glob('a*', a);
    CREATE INDEX term ON t(a LIKE 'a%');
    CREATE INDEX computed ON t(v);
    CREATE INDEX plain ON t(a);
    CREATE TABLE u(a); INSERT INTO u VALUES ('ab'), ('b');
    CREATE INDEX texts ON u(a) WHERE a LIKE 'a%';
"""

import tarfile
from contextlib import closing
from pathlib import Path

import libdqlitepy as db
import pytest
import support

STORED = Path(__file__).parent / "data/like-0.2.0.tar.xz"


@pytest.fixture
def stored(tmp_path):
    with tarfile.open(STORED) as archive:
        archive.extractall(tmp_path)
    return tmp_path / "node"


def check(query):
    assert query("PRAGMA integrity_check") == [("ok",)]
    assert query("SELECT id FROM t INDEXED BY part WHERE a LIKE 'a%'") == [(1,)]
    assert query("SELECT id FROM t INDEXED BY glob WHERE glob('a*', a)") == [(1,)]
    assert query("SELECT id FROM t INDEXED BY \"not\" WHERE a NOT LIKE 'a%' ORDER BY id") == [(2,), (3,), (5,)]
    assert query("SELECT id FROM t INDEXED BY term WHERE (a LIKE 'a%') = 0 ORDER BY id") == [(2,), (3,), (5,)]
    assert query("SELECT id FROM t INDEXED BY computed WHERE v = 1") == [(1,)]


def test_they_are_rebuilt_before_a_session_uses_them(stored):
    address = support.free_address()
    for _ in range(2):
        with db.Node(address, stored, node_id=1) as node:
            connection = db.connect(node=node, database="app.db", autocommit=True)
            check(lambda sql, connection=connection: connection.execute(sql).fetchall())
            connection.close()
    assert "3.55/app.db" in (stored / "like-indexes").read_text().splitlines()


def test_a_damaged_list_spares_no_database_its_check(stored, tmp_path):
    address = support.free_address()
    with db.Node(address, tmp_path / "new"):
        intact = (tmp_path / "new/like-indexes").read_text()
    (stored / "like-indexes").write_text("3.55/app.db\n" + intact)
    with db.Node(address, stored, node_id=1) as node, closing(db.connect(node=node, database="app.db")) as connection:
        check(lambda sql: connection.execute(sql).fetchall())


def test_they_are_rebuilt_before_dqlitepy_uses_them(stored):
    node = support.running_node(support.free_address(), stored, node_id=1)
    try:
        node.open_db("app.db")
        check(lambda sql: [tuple(row.values()) for row in node.query(sql)])
        node.exec("DELETE FROM t WHERE id = 2")
        assert node.query("SELECT count(*) AS n FROM t") == [{"n": 4}]
    finally:
        support.end(node)
