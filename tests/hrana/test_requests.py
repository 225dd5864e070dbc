"""Each request of the protocol, and the cursor, as Hrana's specification describes them."""

import pytest

from .raw import (
    CLOSE,
    CURSOR,
    GET_AUTOCOMMIT,
    PIPELINE,
    Client,
    batch,
    close_sql,
    codes,
    describe,
    execute,
    negated,
    rows,
    sequence,
    step,
    store_sql,
    succeeded,
    transaction,
)

TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE)"
COLUMNS = [{"name": "id", "decltype": "INTEGER"}, {"name": "title", "decltype": "TEXT"}, {"name": "1+1", "decltype": None}]
SELECT = "SELECT id, name AS title, 1+1 FROM t"
INSERT = "INSERT INTO t DEFAULT VALUES"
# Fails at its third row.
OVERFLOW = "SELECT abs(column1) FROM (VALUES (1), (2), (-9223372036854775807 - 1))"


@pytest.fixture
def client(client):
    client.ok(execute(TABLE), CLOSE)
    return client


def test_routes(member, client):
    anonymous = Client(member.sql)
    assert [anonymous.request("GET", path).status for path in ("/v2", "/v3", "/health")] == [200] * 3
    # Clients choose Protobuf if this succeeds.
    assert client.request("GET", "/v3-protobuf").refusal[0] == 404
    assert client.post(path="/app.db/v2/pipeline").refusal[0] == 404
    assert client.request("GET", PIPELINE).refusal[0] == 405


@pytest.mark.smoke
@pytest.mark.parametrize("path", ["/v2/pipeline", PIPELINE])
def test_a_pipeline_runs_all_requests_despite_errors(client, path):
    answer = client.post(execute(INSERT), execute("nonsense"), execute(SELECT), CLOSE, execute(INSERT), path=path)
    assert (answer.status, answer.headers["Content-Type"]) == (200, "application/json")
    assert (answer.json["baton"], answer.json["base_url"]) == (None, None)
    results = answer.json["results"]
    assert codes(results) == [None, "SQLITE_ERROR", None, None, "STREAM_CLOSED"]
    assert rows(results[2]["response"]["result"]) == client.sql(SELECT) == [(1, None, 2)]
    assert client.pipeline() == [] and client.baton


def test_execute_reports_columns_and_changes(client):
    def outcome(sql, **fields):
        result = client.ok(execute(sql, **fields))
        return result["affected_row_count"], result["last_insert_rowid"], rows(result)

    assert client.ok(execute(SELECT))["cols"] == COLUMNS
    assert outcome("INSERT INTO t VALUES (1, 'a'), (9223372036854775807, 'b')") == (2, "9223372036854775807", [])
    assert outcome("SELECT 1") == (0, None, [(1,)])
    assert outcome("CREATE TABLE other(x)") == (0, None, [])
    assert outcome("/* */ WITH n AS (SELECT -5) INSERT INTO t(id) SELECT * FROM n RETURNING id") == (1, "-5", [(-5,)])
    assert outcome("REPLACE INTO t VALUES (0, 'a') RETURNING id", want_rows=False) == (1, "0", [])
    assert outcome("UPDATE t SET name = id") == (3, None, [])
    assert outcome("DELETE FROM t WHERE id = 7 RETURNING id") == (0, None, [])
    assert outcome("DELETE FROM t WHERE id = 0 RETURNING name") == (1, None, [("0",)])
    assert outcome("PRAGMA user_version = 3") == (0, None, [])
    assert outcome("PRAGMA user_version") == (0, None, [(3,)])
    assert outcome("VACUUM") == outcome("") == outcome(" ; -- nothing") == (0, None, [])
    assert outcome(f"EXPLAIN {INSERT}")[:2] == (0, None)


def test_columns_follow_another_streams_change_of_the_schema(client, member, database):
    client.sql(INSERT)
    assert client.sql("SELECT * FROM t") == [(1, None)]
    member.client(database).sql("ALTER TABLE t ADD more REAL DEFAULT 2")
    for request in (describe, execute):
        assert client.ok(request("SELECT * FROM t"))["cols"][2:] == [{"name": "more", "decltype": "REAL"}]


def test_execute_takes_one_statement(client):
    for second in (INSERT, "nonsense", "PRAGMA foreign_keys = OFF"):
        assert client.error(f"{INSERT}; {second}")["code"] == "SQL_MANY_STATEMENTS"
    assert client.error(f"{INSERT}\0; {INSERT}")
    assert client.sql("PRAGMA foreign_keys") == [(1,)]
    assert client.sql("; SELECT count(*), ';' FROM t;; -- the end;") == [(0, ";")]
    client.sql("CREATE TRIGGER twice AFTER DELETE ON t BEGIN SELECT 1; SELECT 2; END;")


def test_errors_have_the_names_of_sqlite(client):
    error = client.error("INSERT INTO t(name) VALUES ('a'), ('a')")
    assert (error["code"], error["extended_code"]) == ("SQLITE_CONSTRAINT", "SQLITE_CONSTRAINT_UNIQUE")
    assert "UNIQUE constraint failed: t.name" in error["message"]
    assert 'no such table: "\\\n' in client.error('SELECT * FROM ["\\\n]')["message"]
    for want_rows in (True, False):
        assert "integer overflow" in client.error(OVERFLOW, want_rows=want_rows)["message"]


def test_a_write_with_rows_reports_its_failed_commit(client):
    client.sql("CREATE TABLE child(parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    for want_rows in (True, False):
        assert client.error("INSERT INTO child VALUES (7) RETURNING *", want_rows=want_rows)["code"] == "SQLITE_CONSTRAINT"
    assert client.sql("SELECT * FROM child") == []


def test_arguments(client):
    assert client.sql("SELECT ?2, ?1, ?2", 1, 2) == [(2, 1, 2)]
    assert client.sql("SELECT ?3", 1, 2, 3) == [(3,)]
    assert client.sql("SELECT :a, @b, $c, :a", 1, 2, 3) == [(1, 2, 3, 1)]
    assert client.sql("SELECT :a, @b, $c", named={"c": 3, "b": 2, "a": 1}) == [(1, 2, 3)]
    assert client.sql("SELECT :a, @a, $a", named={"$a": 3, "@a": 2, ":a": 1}) == [(1, 2, 3)]
    assert client.sql("SELECT ?, :a", 1, named={"a": 2}) == [(1, 2)]
    assert client.sql("SELECT :a, :b", 1, 2, named={"a": 3}) == [(3, 2)]
    assert client.sql("SELECT $2, $1", named={"1": 1, "2": 2}) == [(2, 1)]
    assert client.error("SELECT $2, $1", 1, 2)["code"] == "ARGS_INVALID"

    insert = "INSERT INTO t VALUES (:id, :name)"
    client.sql(insert, 1, "must not stay bound")
    for values, named in [((), {}), ((2,), {}), ((2, 3, 4), {}), ((), {"id": 2}), ((2,), {"id": 2}), ((2, 3), {"other": 4})]:
        assert client.error(insert, *values, named=named)["code"] == "ARGS_INVALID", (values, named)
    assert client.sql("SELECT id FROM t") == [(1,)]


def test_conditions(client):
    yes, no = succeeded(0), succeeded(1)
    table = [
        (no, False),
        (yes, True),
        (succeeded(2), False),
        *[({"type": "error", "step": number}, number == 1) for number in range(3)],
        (negated(succeeded(2)), True),
        *[
            ({"type": kind, "conds": parts}, combine(part is yes for part in parts))
            for kind, combine in (("and", all), ("or", any))
            for parts in ([], [yes, yes], [yes, no], [no, no])
        ],
        ({"type": "is_autocommit"}, False),
    ]
    result = client.ok(batch("BEGIN", "nonsense", *(step(INSERT, when=condition) for condition, _ in table), "COMMIT"))
    assert [bool(it) for it in result["step_results"]] == [True, False, *(holds for _, holds in table), True]
    assert [bool(it) for it in result["step_errors"]] == [False, True] + [False] * (len(table) + 1)
    assert len(client.sql(SELECT)) == sum(holds for _, holds in table)
    assert client.ok(batch(step(INSERT, when={"type": "is_autocommit"})))["step_results"][0]
    empty = client.ok(batch())
    assert empty["step_results"] == empty["step_errors"] == []


def test_a_sequence_stops_at_its_first_error(client):
    client.ok(sequence("CREATE TABLE new(x); SELECT * FROM new; INSERT INTO new VALUES (';') RETURNING x; -- the end"))
    for failing in ("nonsense", OVERFLOW):
        assert all(codes(client.pipeline(sequence(f"INSERT INTO new VALUES (1); {failing}; DELETE FROM new"))))
    assert codes(client.pipeline(sequence("DELETE FROM new; INSERT INTO new VALUES (?)"))) == ["ARGS_INVALID"]
    assert client.sql("SELECT x FROM new") == [(";",), (1,), (1,)]


def test_describe(client):
    assert client.ok(describe(f"{SELECT} WHERE id IN (?, :a, @b, $c, ?6)")) == {
        "params": [{"name": name} for name in (None, ":a", "@b", "$c", None, "?6")],
        "cols": COLUMNS,
        "is_explain": False,
        "is_readonly": True,
    }
    assert client.ok(describe(INSERT)) == {"params": [], "cols": [], "is_explain": False, "is_readonly": False}
    assert client.ok(describe(f"/* why */ explain query plan {SELECT}"))["is_explain"]
    assert codes(client.pipeline(describe("SELECT * FROM missing"), describe("BEGIN"))) == ["SQLITE_ERROR", None]
    assert client.is_autocommit() and client.sql(SELECT) == []


def test_stored_texts_belong_to_their_stream(client, member, database):
    client.ok(store_sql(-7, INSERT))
    client.ok(execute(-7), sequence(-7), describe(-7), batch(step(-7)))
    client.cursor(step(-7))
    assert member.client(database).error(-7)["code"] == "SQL_NOT_FOUND"
    client.ok(close_sql(-7), close_sql(8))
    assert codes(client.pipeline(execute(-7), sequence(-7), describe(-7))) == ["SQL_NOT_FOUND"] * 3
    client.ok(store_sql(-7, "SELECT count(*) FROM t"))
    assert client.sql(-7) == [(4,)]
    client.ok(CLOSE)
    assert client.error(-7)["code"] == "SQL_NOT_FOUND"


@pytest.mark.parametrize("begin, commit", [("BEGIN", "END"), ("SAVEPOINT a", "RELEASE a")])
def test_a_transaction_spans_requests_and_connections(client, member, database, begin, commit):
    other = member.client(database)
    for count, end in enumerate(
        [execute(commit), execute("ROLLBACK"), CLOSE, execute("INSERT OR ROLLBACK INTO t VALUES (1, 1)")]
    ):
        client.sql(begin)
        client.sql(INSERT)
        client.disconnect()
        assert not client.is_autocommit()
        assert len(client.sql(SELECT)) - 1 == len(other.sql(SELECT)) == min(count, 1)
        client.pipeline(end)
        assert client.is_autocommit() and len(other.sql(SELECT)) == 1
        other.ok(execute("PRAGMA busy_timeout = 0"), execute("UPDATE t SET name = 'not locked'"))


def test_the_read_only_transaction_of_libsql_refuses_writes(client):
    for begin in ("BEGIN TRANSACTION READONLY", "begin  readonly;"):
        errors = client.ok(transaction(SELECT, INSERT, begin=begin))["step_errors"]
        assert [it and it["code"] for it in errors] == [None, None, "SQLITE_READONLY", None, None]
        assert codes(client.pipeline(sequence(f"{begin}; {INSERT}; COMMIT"), CLOSE)) == ["SQLITE_READONLY", None]
    assert client.sql("SELECT 'BEGIN TRANSACTION READONLY', count(*) FROM t") == [("BEGIN TRANSACTION READONLY", 0)]


def test_cursor(client):
    entries = client.cursor(
        "BEGIN", step("INSERT INTO t VALUES (5, ?)", "a\nb"), "nonsense", step(INSERT, when=succeeded(2)), SELECT
    )
    assert [(entry["type"], entry.get("step")) for entry in entries] == [
        *[("step_begin", 0), ("step_end", None), ("step_begin", 1), ("step_end", None), ("step_error", 2)],
        *[("step_begin", 4), ("row", None), ("step_end", None), ("replication_index", None)],
    ]
    assert (entries[3]["affected_row_count"], entries[3]["last_insert_rowid"]) == (1, "5")
    assert entries[4]["error"]["code"] == "SQLITE_ERROR"
    assert entries[5]["cols"] == COLUMNS and rows({"rows": [entries[6]["row"]]}) == [(5, "a\nb", 2)]
    assert client.cursor(OVERFLOW)[-2]["type"] == "step_error"
    assert not client.is_autocommit()
    # Python's client applies this answer to its next stream.
    assert client.ok(GET_AUTOCOMMIT, CLOSE)["is_autocommit"]


def test_optional_fields_may_be_null_and_unknown_ones_are_ignored(client):
    stmt = {"sql": "SELECT 1", "sql_id": None, "args": None, "named_args": None, "want_rows": None, "replication_index": None}
    request = {"batch": {"steps": [{"stmt": stmt, "condition": None}], "future": [{}]}, "type": "batch"}
    (result,) = client.request("POST", PIPELINE, {"requests": [request], "future": 1}).json["results"]
    assert rows(result["response"]["result"]["step_results"][0]) == [(1,)]


def test_nothing_of_a_malformed_request_runs(client):
    for wrong in [
        None,
        {},
        {"type": "open_stream"},
        {"type": "execute"},
        {"type": "store_sql", "sql": "SELECT 1"},
        {"type": "execute", "stmt": {}},
        execute("SELECT 1", sql_id=1),
        batch(step(INSERT, when={"type": "maybe"})),
        batch(step(INSERT, when=succeeded(-1))),
        batch(step(INSERT, when=negated(succeeded(1)))),
    ]:
        assert client.post(execute(INSERT), wrong).refusal == (400, "PROTOCOL_ERROR"), wrong
    for path in (PIPELINE, CURSOR):
        for body in (b"", b"{}", b"null", b'{"requests":[', b'{"requests":[]} {}', b'{"baton":"\xff","requests":[]}'):
            assert client.request("POST", path, body).refusal == (400, "PROTOCOL_ERROR"), body
    assert client.request("POST", PIPELINE, {"baton": "wrong", "requests": [execute(INSERT)]}).refusal == (400, "BATON_INVALID")
    assert client.sql(SELECT) == []
