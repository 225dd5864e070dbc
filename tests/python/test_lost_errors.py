"""docs/reference/errors.md warns that dqlitepy 0.1.0 loses errors, and names the package that does not."""

import dqlitepy.dbapi
import libdqlitepy
import pytest
import sqlalchemy as sa
from dqlitepy.sqlalchemy import register_dqlite_node

TABLES = """
CREATE TABLE p(id INTEGER PRIMARY KEY);
CREATE TABLE c(p REFERENCES p(id) DEFERRABLE INITIALLY DEFERRED);
"""


def test_a_commit_that_fails(node):
    node.exec(TABLES)
    theirs = dqlitepy.dbapi.connect(node, "test.db")
    for statement in ("BEGIN", "INSERT INTO c VALUES (1)"):
        theirs.cursor().execute(statement)
    theirs.commit()  # says nothing
    node.exec("ROLLBACK")
    assert node.query("SELECT count(*) AS n FROM c") == [{"n": 0}]

    ours = libdqlitepy.connect(addresses=node.address, database="test.db")
    ours.execute("INSERT INTO c VALUES (1)")
    with pytest.raises(libdqlitepy.IntegrityError, match="FOREIGN KEY"):
        ours.commit()
    ours.rollback()
    ours.close()


def test_a_rollback_of_sqlalchemy(node):
    register_dqlite_node(node)
    with sa.create_engine("dqlite:///test.db").connect() as connection:
        connection.execute(sa.text("CREATE TABLE t(a)"))
        connection.execute(sa.text("INSERT INTO t VALUES (1)"))
        connection.rollback()  # does nothing
    assert node.query("SELECT count(*) AS n FROM t") == [{"n": 1}]

    ours = libdqlitepy.connect(addresses=node.address, database="test.db")
    ours.execute("INSERT INTO t VALUES (2)")
    ours.rollback()
    assert ours.execute("SELECT a FROM t").fetchall() == [(1,)]
    ours.close()
