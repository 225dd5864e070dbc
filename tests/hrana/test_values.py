"""Values keep their type and all their bits, on the way in and on the way out."""

import math
import random
import struct
from contextlib import closing

from support.program import run
from support.seeds import chosen_seed

from .raw import PIPELINE, execute, rows


def assert_same(found, expected):
    """Unlike ==, tells 1 from 1.0, and 0.0 from -0.0."""
    assert list(map(repr, found)) == list(map(repr, expected))


def test_values_agree_with_a_native_session(client, member, database):
    """The native session would show two errors that cancel each other."""
    rng = random.Random(chosen_seed(1))
    values = [
        *[None, 0, -1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63)],
        *[0.0, -0.0, 1.0, 0.1 + 0.2, 5e-324, 2.2250738585072011e-308, 1.7976931348623157e308, 1e23, 2.0**63],
        *filter(math.isfinite, struct.unpack("300d", rng.randbytes(2400))),
        *["", "1", "null", '"\\/', "".join(map(chr, range(1, 256))), "\u2028\ufeff\uffff\U0001f600", "é{[" * 30_000],
        *[bytes(range(256)), b"\0", b"text", *(rng.randbytes(size) for size in (*range(10), 100_001))],
    ]
    client.sql("CREATE TABLE t(x)")
    client.sql("INSERT INTO t VALUES " + ",".join(["(?)"] * len(values)), *values)
    expected = [(value,) for value in values]
    with closing(member.cluster.connect(database)) as native:
        assert_same(native.execute("SELECT x FROM t"), expected)
    assert_same(client.sql("SELECT x FROM t"), expected)
    assert_same(rows({"rows": [it["row"] for it in client.cursor("SELECT x FROM t") if it["type"] == "row"]}), expected)


def test_declared_types_convert_nothing(client):
    """The wire protocol has types of its own for these columns."""
    client.sql("CREATE TABLE t(a DATETIME, b DATE, c TIMESTAMP, d BOOLEAN)")
    values = [
        None,
        0,
        1,
        2,
        -1,
        2**63 - 1,
        2460000.5,
        "",
        "2024-02-29 12:00:00",
        "2024-02-29T12:00:00.10Z",
        "true",
        b"",
        b"\0\xff",
    ]
    returned = [client.sql("INSERT INTO t VALUES (?1, ?1, ?1, ?1) RETURNING *", value)[0] for value in values]
    result = client.ok(execute("SELECT * FROM t"))
    assert [column["decltype"] for column in result["cols"]] == ["DATETIME", "DATE", "TIMESTAMP", "BOOLEAN"]
    for found in (returned, rows(result)):
        assert_same(found, [(value,) * 4 for value in values])


def test_other_spellings_of_values(client):
    # JavaScript writes a whole float without a fraction.
    floats = [{"type": "float", "value": number} for number in (3, -3, 10**19, 10**20)]
    assert_same(client.sql("SELECT ?, ?, ?, ?", *floats), [(3.0, -3.0, 1e19, 1e20)])
    assert client.sql("SELECT ?, ?", {"base64": "+/8", "type": "blob"}, {"value": "7", "type": "integer"}) == [(b"\xfb\xff", 7)]
    body = '{"requests": [{"type": "execute", "stmt": {"sql": "SELECT ? AS é", "args": [{"type": "text", "value": "😀"}]}}]}'
    result = client.request("POST", PIPELINE, body.encode()).json["results"][0]["response"]["result"]
    assert (result["cols"][0]["name"], rows(result)) == ("é", [("😀",)])


def test_values_that_json_lacks(client):
    assert client.sql("SELECT 9e999, -9e999, CAST(x'61ff' AS TEXT)") == [(math.inf, -math.inf, b"a\xff")]


def test_text_is_never_cut_at_a_nul(client):
    assert "NUL" in client.error("SELECT ?", "a\0b")["message"]
    assert client.sql("SELECT CAST(? AS TEXT)", b"a\0b") == [(b"a\0b",)]


def test_a_wrong_value_is_refused_and_never_rounded(client):
    for value in [
        *({"type": "integer", "value": wrong} for wrong in (str(2**63), str(-(2**63) - 1), "1.5", "", "0x10", 1.5, 2**63, None)),
        *({"type": "float", "value": wrong} for wrong in (None, "one", True)),
        *({"type": "text", "value": wrong} for wrong in (None, 1, "\ud800")),
        *({"type": "blob", "base64": wrong} for wrong in ("A", "AA*A", 1)),
        {"type": "blob", "value": "AAAA"},
        {"type": "boolean", "value": True},
        {"value": "1"},
    ]:
        assert client.post(execute("SELECT ?", value)).refusal == (400, "PROTOCOL_ERROR"), value


def test_the_totals_of_the_statements_have_no_values(client, member):
    client.sql("SELECT 'private', ? AS by_http", "private")
    totals = run("statements", "--all", member.dir).stdout
    assert "SELECT ?, ? AS by_http" in totals and "private" not in totals
