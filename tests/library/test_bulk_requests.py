"""Bulk requests in raw bytes, also those that the library's own sessions never send (docs/internals/protocol.md, 5.4)."""

import struct

import pytest
from support import wire
from support.wire import Failure, Wire, text, word

BULK, INTEGER, TEXT = 3, 1, 3
INSERT = "INSERT INTO t VALUES (1, 2)"


@pytest.fixture
def node(remote):
    remote.exec("CREATE TABLE t (a NOT NULL, b)")
    return remote


def bulk(connection, kind, head, values):
    """Returns how many statements ran, and their changed rows."""
    types = bytes([len(values), *(TEXT if isinstance(value, str) else INTEGER for value in values)])
    body = (
        head
        + types
        + bytes(-len(types) % 8)
        + b"".join(text(value) if isinstance(value, str) else word(value) for value in values)
    )
    connection.send(struct.pack("<IBBH", len(body) // 8, kind, 0, BULK) + body)
    kind, _, answer = connection.response()
    if kind == wire.FAILURE:
        raise Failure(answer)
    return struct.unpack("<QQ", answer)


def texts(connection, first, *others):
    return bulk(connection, wire.EXEC_SQL, word(0) + text(first), others)


def rows(node):
    return node.query("SELECT count(*) AS n FROM t")[0]["n"]


def test_nothing_runs_outside_a_transaction(node):
    with Wire(node.address) as connection, pytest.raises(Failure) as caught:
        texts(connection.open(), INSERT, INSERT)
    assert (caught.value.code, rows(node)) == (12, 0)


def test_only_statements_about_rows_follow_the_first(node):
    others = ["COMMIT", "ROLLBACK", "DROP TABLE t", "PRAGMA delete_database", f"{INSERT}; COMMIT", "INSERT nonsense", "", 7]
    with Wire(node.address) as connection:
        connection.open().execute("BEGIN")
        for other in others:
            assert texts(connection, INSERT, other, INSERT) == (1, 1), other
        assert rows(node) == 0
        connection.execute("COMMIT")
    assert rows(node) == len(others)


@pytest.mark.parametrize("first", ["SELECT 1", "COMMIT", "ROLLBACK"])
def test_nothing_follows_a_statement_that_changes_no_rows(node, first):
    with Wire(node.address) as connection:
        connection.open().execute("BEGIN")
        assert texts(connection, first, INSERT)[0] == 1
        node.exec(INSERT)
    assert rows(node) == 1


@pytest.mark.parametrize("sql", [INSERT, "INSERT INTO t VALUES (?, ?)"])
def test_values_that_make_no_set_are_left_over(node, sql):
    with Wire(node.address) as connection:
        connection.open().execute("BEGIN")
        statement = connection.call(wire.PREPARE, word(0) + text(sql), wire.STMT)[:8]
        assert bulk(connection, wire.EXEC, statement, [1, 2, 3]) == (1, 1)


def test_the_next_request_has_an_ordinary_answer(node):
    refused = "INSERT INTO t VALUES (NULL, 1)"
    with Wire(node.address) as connection:
        connection.open().execute("BEGIN")
        with pytest.raises(Failure) as in_bulk:
            texts(connection, refused, INSERT)
        with pytest.raises(Failure) as alone:
            connection.execute(refused)
        assert (in_bulk.value.code, alone.value.code) == (1 << 32 | 1299, 1299)
        assert connection.execute("INSERT INTO t (rowid, a) VALUES (50, 1)") == (50, 1)
