"""A result has only the rowid of a row that its own statement has inserted, whichever way the statement takes."""

from contextlib import closing

import libdqlitepy
from libdqlitepy._library import lib
from libdqlitepy._sql.statement import numbers_of

from .pooling import run

SCHEMA = """
CREATE TABLE user (id INTEGER PRIMARY KEY, name); CREATE TABLE audit (id INTEGER PRIMARY KEY);
CREATE TABLE pair (k PRIMARY KEY) WITHOUT ROWID; CREATE VIRTUAL TABLE words USING fts5 (body);
CREATE TRIGGER note AFTER UPDATE ON user BEGIN
    DELETE FROM audit; INSERT INTO audit VALUES (77); DELETE FROM words; INSERT INTO words (rowid) VALUES (77);
END;
INSERT INTO user VALUES (1, 'Ada')
"""
UPSERT = "INSERT INTO user VALUES {} ON CONFLICT DO UPDATE SET name = 'new'"
# Each runs while last_insert_rowid() is 77.
ROWIDS = {
    UPSERT.format("(1, 0)"): None,
    UPSERT.format("(1, 0)") + " RETURNING id": None,
    UPSERT.format("(77, 0)"): 77,
    UPSERT.format("(77, 0)") + " RETURNING id": 77,
    UPSERT.format("(77, 0), (1, 0)"): 77,
    UPSERT.format("(0, 0)"): 0,
    "REPLACE INTO pair VALUES (1)": None,
    "REPLACE INTO words (rowid, body) VALUES (77, 'a')": 77,
    "INSERT INTO user SELECT id, 0 FROM audit": 77,
}
WAYS = {
    "run": lambda db, sql: run(db, sql)[-1],
    "whole": lambda db, sql: db.run_whole([sql])[0].lastrowid,
    "exec": lambda db, sql: numbers_of(lib.dqlitepy_session_exec, db._session, sql.encode(), -1)[0],
}


def test_a_result_has_no_rowid_of_an_earlier_statement(tmp_path, address):
    with libdqlitepy.Node(address, tmp_path) as node, closing(libdqlitepy.connect(node, "users", autocommit=True)) as db:
        db.executescript(SCHEMA)
        for way, rowid_of in WAYS.items():
            for sql, rowid in ROWIDS.items():
                db.executescript("REPLACE INTO user VALUES (77, 0); DELETE FROM user WHERE id <> 1")
                assert rowid_of(db, sql) == ((rowid or 0) if way == "exec" else rowid), (way, sql)
                assert db.execute("SELECT last_insert_rowid()").fetchall() == [(0 if rowid == 0 else 77,)]
