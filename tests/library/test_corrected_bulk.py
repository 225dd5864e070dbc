"""The fast ways of corrected dqlitepy store and return exactly what its slow ways do."""

import json
import random
import struct

import pytest
import support
from libdqlitepy_corrections import batches, many, sql
from support.corrections import corrected
from support.seeds import chosen_seed

SPECIAL = ["a\0b", "\udc80", 2**63, -(2**63) - 1, float("inf"), float("nan"), bytearray(b"a"), [1]]
SCHEMAS = [
    "t (id INTEGER PRIMARY KEY, a, b TEXT)",
    "t (id UNIQUE, a REAL, b INTEGER)",
    "t (id PRIMARY KEY, a TEXT, b) WITHOUT ROWID",
    "t (id INTEGER PRIMARY KEY ON CONFLICT ROLLBACK, a, b)",
]
CHANGES = [
    *(f"INSERT {how} INTO t VALUES (?,?, ?)" for how in ("", "", "OR IGNORE", "OR REPLACE", "OR FAIL")),
    "INSERT INTO t VALUES (?, ?, 0) ON CONFLICT (id) DO UPDATE SET b = b - ?;",
    "REPLACE INTO t SELECT 0 + ?, '1' = ?, '%?' || ? /* ? */",
    "REPLACE INTO t VALUES (?, -?, ?)",
    "UPDATE t SET id = ?, b = ? WHERE a < ?",
    "DELETE FROM t WHERE id = ? AND (a IS ? OR b > ?)",
    "INSERT INTO t VALUES (?, ?, ? + changes())",
]


@pytest.fixture
def node(address, tmp_path):
    node = corrected().Node(address, tmp_path / "node")
    node.start()
    yield node
    support.end(node)


@pytest.fixture
def sent(monkeypatch):
    """The batches that went to the library."""
    texts, run = [], batches.Batch.run
    monkeypatch.setattr(batches.Batch, "run", lambda batch, *rest: texts.append(batch.text) or run(batch, *rest))
    return texts


def random_real(rng):
    any_bits = struct.unpack("d", struct.pack("Q", rng.getrandbits(64) % (0x7FF << 52)))[0]
    return rng.choice([any_bits, -any_bits, rng.random(), -0.0, 1.0, 1e22, 5e-324])


MAKERS = [
    random_real,
    lambda rng: rng.choice([0, 1, -5, True, 2**31, -(2**31) - 1, 2**63 - 1, -(2**63)]),
    lambda rng: "".join(rng.choices(["'", "?", "1", ".5", "é", "\U0001f600", "--", "%s", " "], k=rng.randrange(4))),
    lambda rng: rng.randbytes(rng.randrange(4)),
    lambda rng: None,
]


def random_rows(rng):
    a, b = (rng.sample(MAKERS, rng.randint(1, 3)) for _ in range(2))
    rows = [[key, rng.choice(a)(rng), rng.choice(b)(rng)] for key in rng.sample(range(1, 40), rng.randint(8, 20))]
    for _ in range(rng.choice([0, 0, 1, 3])):
        rng.choice([*rows, rows[-1]])[0] = rng.choice(rows)[0]
    if rng.random() < 0.2:
        rng.choice(rows)[2:] = rng.choice([[], [1, 2], *([it] for it in SPECIAL)])
    return rows


def outcome(cursor, text, rows):
    try:
        error = cursor.executemany(text, rows) and None
    except corrected().dbapi.Error as raised:
        error = repr(raised)
    numbers = cursor.rowcount, cursor.lastrowid, cursor.connection._target().is_inside()
    return (error, numbers, repr(cursor.execute("SELECT *, typeof(a), typeof(b), changes() FROM t ORDER BY id").fetchall()))


@pytest.mark.parametrize("rounds", [6, pytest.param(300, marks=pytest.mark.long)])
def test_random_batches_equal_single_rows(node, sent, monkeypatch, rounds):
    monkeypatch.setattr(many, "MOST_ROWS", 9)
    rng = random.Random(chosen_seed(1))
    fast, slow = (corrected().dbapi.connect(node, name).cursor() for name in ("fast.db", "slow.db"))

    def play(cursor, kind):
        node.open_db(cursor.connection.database)
        cursor.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE {schema}")
        if begins:
            (node if begins == "node" else cursor.connection).begin()
        outcomes = [outcome(cursor, text, kind(rows)) for text, rows in steps]
        cursor.connection._roll_back()
        return outcomes

    for _ in range(rounds):
        schema, begins = rng.choice(SCHEMAS), rng.choice([None, "node", "connection"])
        steps = [(text, random_rows(rng)) for text in rng.choices(CHANGES, k=2)]
        assert play(fast, list) == play(slow, iter), (schema, begins, steps)
    assert len(sent) >= rounds / 2


def test_the_rows_before_a_failed_one_stay(node, sent):
    cursor, errors = (corrected().dbapi.connect(node, "a.db").cursor(), corrected().dbapi.ProgrammingError)
    cursor.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    cursor.execute("PRAGMA foreign_keys = OFF")
    with pytest.raises(errors, match="UNIQUE"):
        cursor.executemany("INSERT INTO t (id) VALUES (?)", [[key] for key in (1, 2, 1, 3, 4, 5, 6, 7)])
    assert len(sent) == 1
    cursor.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(errors, match="FOREIGN KEY"):
        cursor.executemany("INSERT INTO t VALUES (?, ?)", [(key, 13 if key == 11 else 1) for key in range(10, 20)])
    assert cursor.execute("SELECT id FROM t").fetchall() == [(1,), (2,), (10,)]


def test_a_reused_session_has_nothing_of_its_last_connection(node):
    state = "SELECT changes(), total_changes(), (SELECT count(*) FROM temp.sqlite_master), * FROM pragma_cache_size"

    def use(database, text):
        with corrected().dbapi.connect(node, database) as connection:
            rows = connection.cursor().execute(state).fetchall()
            connection.cursor().execute(text)
            return rows, connection._session._handle

    fresh = use("a.db", "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    assert use("a.db", "CREATE TEMP TABLE u (a); PRAGMA cache_size = 7") == use("a.db", "SELECT * FROM t") == fresh
    assert use("b.db", "CREATE TABLE t (a)")[1] != fresh[1]
    node.stop(), node.start()
    assert use("a.db", "SELECT * FROM t")[1] != fresh[1]


def test_random_results_equal_the_json_of_the_library(node):
    rng, cursor = (random.Random(chosen_seed(2)), corrected().dbapi.connect(node, "a.db").cursor())
    makers = [*MAKERS, lambda rng: rng.randbytes(rng.choice([9, 9, 9000])), lambda rng: b"\xed\xa0\x80\xed\xb0\x80\xf0\x90"]
    cursor.execute("CREATE TABLE t (a, b DATETIME, c BOOLEAN)")
    cursor.executemany("INSERT INTO t VALUES (?, ?, ?)", [[rng.choice(makers)(rng) for _ in range(3)] for _ in range(300)])
    ffi, lib = node._corrections.ffi, node._lib
    for text in ("SELECT *, a, 1 AS 'a:1', 9e999, CAST(a AS TEXT) AS é FROM t", "SELECT * FROM t WHERE 0"):
        out = ffi.new("char **")
        assert lib.dqlitepy_node_query(node._handle, text.encode(), out) == 0
        expected = json.loads(ffi.string(out[0]))
        lib.dqlitepy_free(out[0])
        assert list(map(repr, node.query(text))) == list(map(repr, expected))
        assert list(map(repr, cursor.execute(text).fetchall())) == [repr(tuple(row.values())) for row in expected]
    assert node.query("-- nothing") == []


def test_skipping_the_words_of_changes_loses_nothing(monkeypatch):
    starts = ["insert into t", " REPLACE INTO t", "\nUPDATE t", "DELETE ", "CREATE TRIGGER r BEGIN DELETE t", "END", "PRAGMA a="]
    pieces = [*"'\"`[]?:@$#-/*\n (;é\ufeff", "a", "1", "--", "/*", "*/", "';'", " RETURNING ", " last_insert_rowid(", " END"]
    rng = random.Random(chosen_seed(3))
    statements = [rng.choice(starts) + " " + "".join(rng.choices(pieces, k=rng.randrange(6))) for _ in range(2000)]
    texts = [";".join(rng.choices(statements, k=rng.randint(1, 3))) for _ in range(2000)]
    fast = [vars(sql.Sql(text)) for text in texts]
    monkeypatch.setattr(sql, "_TOKEN_OR_CHANGE", sql._TOKEN)
    assert [text for text, got in zip(texts, fast, strict=True) if got != vars(sql.Sql(text))] == []
