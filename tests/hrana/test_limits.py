"""Input beyond a limit gets a clear error, changes nothing, and needs bounded memory."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support import wait_until
from support.memory import memory_bytes

from .raw import (
    CLOSE,
    CURSOR,
    GET_AUTOCOMMIT,
    PIPELINE,
    batch,
    close_sql,
    codes,
    execute,
    is_readable,
    negated,
    sequence,
    step,
    store_sql,
)

MIB = 1 << 20
MESSAGE, STEPS, SESSIONS = 16 * MIB, 20_000, 128
TABLE, INSERT, COUNT = "CREATE TABLE t(x)", "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"
EXCEEDED = (400, "LIMIT_EXCEEDED")
PATIENT = execute("PRAGMA busy_timeout = 30000")


def numbers(count):
    return f"(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}) SELECT i FROM n)"


def nested(depth, wrap=negated):
    return wrap(nested(depth - 1, wrap)) if depth > 1 else {"type": "is_autocommit"}


def body(*requests, baton=None, size=0):
    return json.dumps({"baton": baton, "requests": requests}).encode().ljust(size)


@pytest.fixture
def client(client):
    client.ok(execute(TABLE), CLOSE)
    return client


def test_the_depth_of_conditions(client):
    for wrap in (negated, lambda inner: {"type": "and", "conds": [inner]}):
        client.ok(batch(step("SELECT 1", when=nested(32, wrap))))
        for depth in (33, 200):
            request = batch(INSERT, step("SELECT 1", when=nested(depth, wrap)))
            assert client.post(request).refusal == client.request("POST", CURSOR, request).refusal == EXCEEDED
    assert client.request("POST", PIPELINE, b'{"unknown":' + b"[" * 100_000).refusal == EXCEEDED
    assert client.sql(COUNT) == [(0,)]


@pytest.mark.long
def test_the_number_of_steps_and_objects(client):
    assert client.post(batch(INSERT, INSERT), *[CLOSE] * (STEPS - 2)).refusal == EXCEEDED
    assert client.post(batch(INSERT), *[close_sql(1)] * (STEPS - 2)).status == 200
    assert client.request("POST", PIPELINE, b'{"requests":[],"unknown":[' + b"[]," * 399_998 + b"0]}").refusal == EXCEEDED
    assert client.sql(COUNT) == [(1,)]


def test_the_number_of_stored_texts(client):
    assert codes(client.pipeline(*(store_sql(number, COUNT) for number in range(1001)))) == [None] * 1000 + ["LIMIT_EXCEEDED"]
    client.ok(close_sql(0), store_sql(1000, COUNT), execute(1000), CLOSE)


def test_a_large_request_is_refused_before_it_has_arrived(client):
    for size in (MESSAGE + 1, 2**62):
        answer = client.request("POST", PIPELINE, body(execute(INSERT), size=5000), {"Content-Length": size})
        assert answer.refusal == (413, "REQUEST_TOO_LARGE")
    assert client.request("GET", "/v3", headers={"Long": "x" * 100_000}).status == 431


def test_a_refusal_inside_a_transaction_keeps_it(client):
    """After another status than 200, clients would send the next statements without their transaction."""
    client.ok(execute("BEGIN"), execute(INSERT))
    deep = step(INSERT, when=nested(100))
    assert codes(client.pipeline(execute(INSERT), batch(deep), GET_AUTOCOMMIT)) == ["LIMIT_EXCEEDED"] * 3
    assert codes(client.pipeline(execute("SELECT ?", 2**63), execute("COMMIT"))) == ["PROTOCOL_ERROR"] * 2
    assert [(it["type"], it["error"]["code"]) for it in client.cursor(deep)] == [("error", "LIMIT_EXCEEDED")]
    client.sql("COMMIT")
    assert client.sql(COUNT) == [(1,)]


@pytest.mark.long
def test_the_size_of_requests_and_stored_texts(client):
    assert client.request("POST", PIPELINE, body(execute(INSERT), size=MESSAGE)).status == 200
    chunks = iter([body(execute(INSERT), size=MESSAGE), b" "])
    assert client.request("POST", PIPELINE, chunks).refusal == (413, "REQUEST_TOO_LARGE")
    client.ok(store_sql(1, " " * 9 * MIB))
    assert codes(client.pipeline(store_sql(2, " " * 9 * MIB), execute("BEGIN"))) == ["LIMIT_EXCEEDED", None]
    assert codes(client.pipeline(execute(INSERT), execute("SELECT ?", "x" * MESSAGE))) == ["REQUEST_TOO_LARGE"] * 2
    client.ok(execute("COMMIT"), CLOSE)
    assert client.sql(COUNT) == [(1,)]


def test_an_answer_that_does_not_fit_says_whether_its_write_was_applied(client):
    large = f"zeroblob({13 * MIB})"
    client.ok(sequence(f"CREATE VIEW v AS SELECT x FROM t; CREATE TRIGGER i INSTEAD OF INSERT ON v BEGIN {INSERT}; END"))
    texts = [f"SELECT {large}", f"{INSERT} RETURNING {large}", f"INSERT INTO v VALUES (1) RETURNING {large}", INSERT]
    assert codes(client.pipeline(*map(execute, texts))) == ["RESPONSE_TOO_LARGE", "ROWS_OMITTED", "ROWS_OMITTED", None]
    assert client.sql(COUNT) == [(3,)]


@pytest.mark.long
def test_the_size_of_answers(client):
    half = execute(f"SELECT zeroblob({7 * MIB})")
    assert codes(client.pipeline(half, half, execute(COUNT))) == [None, "RESPONSE_TOO_LARGE", None]
    assert client.error(f"SELECT zeroblob({17 * MIB})")["code"] in ("RESPONSE_TOO_LARGE", "SQLITE_TOOBIG")
    assert client.error(f"SELECT zeroblob(10000) FROM {numbers(-1)}")["code"] == "RESPONSE_TOO_LARGE"
    client.ok(execute("BEGIN"), execute(INSERT))
    escaped = f"SELECT printf('%.*c', {3 * MIB}, char(1))"
    assert client.cursor(escaped)[0]["error"]["code"] == "RESPONSE_TOO_LARGE"
    client.sql("COMMIT")
    error = client.error(f"INSERT INTO t SELECT i FROM {numbers(20)} RETURNING zeroblob({MIB})")
    assert error["code"] == "ROWS_OMITTED"
    assert client.sql(COUNT) == [(21,)]


@pytest.mark.long
def test_errors_do_not_multiply_an_answer(client):
    """Each message quotes the name, whose escapes take 3 KB."""
    answer = client.post(store_sql(1, f"SELECT [{chr(1) * 500}]"), batch(*[step(1)] * 7000), *[execute(1)] * 3000, CLOSE)
    assert answer.body.count(b'"code":"SQLITE_ERROR"') == 10_000
    assert len(answer.body) < MESSAGE
    client.sql("BEGIN")
    answer = client.post("😀" * 500, *[{}] * STEPS)
    assert answer.status == 200 and len(answer.body) < 2 * MIB
    client.ok(CLOSE)


@pytest.mark.long
def test_the_time_of_a_request(client, member, database):
    with closing(member.cluster.connect(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        results = client.pipeline(execute("PRAGMA busy_timeout = 20000"), *[execute(INSERT)] * 4, execute(COUNT))
    assert all(codes(results)[1:]) and codes(results)[-1] == "DQLITEPY_TIMEOUT"
    # The write that was waiting at the end may still get the lock.
    assert client.sql(COUNT)[0][0] <= codes(results).count("DQLITEPY_UNKNOWN") <= 1


@pytest.mark.long
def test_the_number_of_sessions(own_member):
    member = own_member.start()
    member.client().sql(TABLE)
    # Abandoned streams that only have counters give way.
    for _ in range(SESSIONS + 10):
        member.client().sql(INSERT)
    holders = [member.client() for _ in range(SESSIONS)]
    for holder in holders:
        holder.ok(store_sql(1, COUNT))
    assert member.client().post(execute(INSERT)).refusal == (429, "TOO_MANY_STREAMS")
    assert member.metric("http_sql_sessions") == SESSIONS
    waiting = member.client("other.db").begin(execute(TABLE))
    assert holders[0].sql(1) == [(SESSIONS + 10,)]
    holders[0].ok(CLOSE)
    assert codes(waiting.finish()) == [None]


@pytest.mark.long
@pytest.mark.alone
def test_waiting_writers_starve_neither_the_holder_nor_the_probes(trio, database):
    for member in (trio.leader(), trio.followers()[0]):
        holder = member.client(database)
        holder.ok(sequence(f"DROP TABLE IF EXISTS t; {TABLE}; BEGIN IMMEDIATE"))
        writers = [member.client(database).begin(PATIENT, execute(INSERT), CLOSE) for _ in range(SESSIONS + 30)]
        holder.sql(INSERT)
        trio.wait_for_sessions(database, "waiting", SESSIONS - 1)
        for other in trio.nodes:
            assert [other.probe(path) for path in ("/livez", "/healthz", "/readyz", "/metrics")] == [200] * 4
            assert holder.move(other.sql).request("GET", "/health").status == 200
            assert holder.sql(COUNT) == [(1,)]
        holder.sql("COMMIT")
        answers = [writer.receive() for writer in writers]
        assert {it.refusal for it in answers if it.status != 200} <= {(429, "TOO_MANY_STREAMS")}
        served = [codes(it.json["results"]) for it in answers if it.status == 200]
        assert served == [[None] * 3] * len(served)
        assert holder.sql(COUNT) == [(1 + len(served),)]


def test_full_buffers_leave_room_for_transactions_and_small_requests(own_member):
    member = own_member.start("--memory-limit-mb=64")
    holder, other, uploader = (member.client() for _ in range(3))
    holder.sql(TABLE)
    # An eighth of the limit is 8 MiB, of which streams without a transaction get 6. A request counts twice.
    uploader.send("POST", PIPELINE, body(size=5000), {"Content-Length": 3 * MIB - 1000})
    wait_until(lambda: member.metric("http_sql_buffered_bytes") > 5 * MIB)
    insert, select = execute("INSERT INTO t VALUES (?)", bytes(20_000)), execute("SELECT * FROM t")
    assert other.post(insert).refusal == (429, "BUFFERS_FULL")
    holder.sql("BEGIN")
    holder.ok(store_sql(1, " " * 20_000), insert, select, close_sql(1), execute("COMMIT"))
    assert codes(other.pipeline(select, execute(COUNT))) == ["BUFFERS_FULL", None]
    uploader.disconnect()
    member.wait_for_metric("http_sql_buffered_bytes", 0)
    other.ok(insert, select)
    assert other.sql(COUNT) == [(2,)]


LOADS = {
    "large_values": lambda: execute("SELECT length(?)", "x" * 8 * MIB),
    "large_texts": lambda: execute(f"SELECT length('{'x' * 4 * MIB}')"),
    "many_values": lambda: execute("SELECT ?100000", *[None] * 100_000),
    "many_rows": lambda: execute(f"SELECT zeroblob(20000) FROM {numbers(500)}"),
    "large_rows": lambda: execute(f"SELECT zeroblob({10 * MIB})"),
}


@pytest.mark.long
@pytest.mark.alone  # the readers take turns, and all must have had theirs within 30 s
@pytest.mark.parametrize("load", LOADS)
def test_memory_under_many_large_requests(own_member, load):
    """Together the requests need several times the member's limit. No client reads before all have sent."""
    member, request = own_member.start("--memory-limit-mb=256"), body(LOADS[load](), CLOSE)
    clients = [member.client() for _ in range(100)]
    clients[0].sql(TABLE)

    def outcome(client):
        answer = client.receive()
        return codes(answer.json["results"])[0] if answer.status == 200 else answer.refusal[1]

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda client: client.send("POST", PIPELINE, request), clients))
    outcomes = Counter(map(outcome, clients))
    peak, rest = (memory_bytes(field, pid=member.worker.process.pid) // MIB for field in ("VmHWM", "VmRSS"))
    print(f"{load}: {dict(outcomes)}, at most {peak} MiB, and {rest} MiB afterwards")
    assert set(outcomes) <= {None, "BUFFERS_FULL", "SQLITE_NOMEM"}
    assert outcomes[None] or load != "many_rows", "the answers have kept each other from growing"
    member.wait_for_metric("http_sql_buffered_bytes", 0)
    clients[0].send("POST", PIPELINE, request)
    assert outcome(clients[0]) is None
    assert peak < 256


@pytest.mark.long
def test_a_batch_whose_time_has_ended_still_rolls_back(client, member, database):
    with closing(member.cluster.connect(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        errors = client.ok(batch("PRAGMA busy_timeout = 20000", "BEGIN", *[INSERT] * 100, "ROLLBACK"))["step_errors"]
    assert errors[-2]["code"] == "DQLITEPY_TIMEOUT" and errors[-1] is None
    client.ok(execute(INSERT), CLOSE)
    assert client.sql(COUNT) == [(1,)]


@pytest.mark.long
@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN READ ONLY"])
@pytest.mark.parametrize(("readers", "count", "size"), [(20, 1, 5_000_000), (60, 3000, 1000)])
def test_many_readers_stay_within_the_memory_limit(own_member, readers, count, size, begin):
    member = own_member.start("--memory-limit-mb=256")
    member.client().ok(execute(f"CREATE TABLE t AS SELECT randomblob({size}) FROM {numbers(count)}"), CLOSE)

    def request(client):
        client.sql(begin)
        start = client.post(execute("SELECT * FROM t"), CLOSE).body[:200]
        return None if b"try again when other requests have ended" in start else start

    def read(client):
        """Answers occupy the buffers until they are received, and this process receives them at its own pace."""
        return wait_until(lambda: request(client), 60, "room in the buffers")

    with ThreadPoolExecutor(readers) as pool:
        starts = list(pool.map(read, [member.client(read_only=True) for _ in range(readers)]))
    peak = memory_bytes("VmHWM", pid=member.worker.process.pid) // MIB
    print(f"at most {peak} MiB")
    assert peak < 256
    assert [it for it in starts if b'"cols"' not in it] == []


@pytest.mark.long
def test_slow_readers_time_out_and_delay_no_writer(own_member):
    member = own_member.start("--memory-limit-mb=64")
    holder, endless = member.client(), f"SELECT zeroblob(1000) FROM {numbers(-1)} WHERE i % 100000 = 0"
    holder.ok(execute(TABLE), execute("BEGIN"), execute(INSERT))
    readers = [member.client(read_only=True).begin(execute(endless)) for _ in range(4)]
    member.wait_for_metric("http_sql_sessions", 5)
    for sql in (COUNT, "COMMIT", INSERT):
        holder.sql(sql)
    assert not any(is_readable(it.http.sock) for it in readers)
    assert [codes(it.finish()) for it in readers] == [["DQLITEPY_TIMEOUT"]] * 4


@pytest.mark.long
@pytest.mark.parametrize("begin", ["BEGIN READ ONLY", "BEGIN"])
def test_open_read_transactions_stay_within_the_memory_limit(own_member, begin):
    member = own_member.start("--memory-limit-mb=256")
    member.client().ok(execute(f"CREATE TABLE t AS SELECT randomblob(1000) FROM {numbers(3000)}"), CLOSE)
    clients = [member.client(read_only=True) for _ in range(SESSIONS)]
    for number, client in enumerate(clients):
        client.ok(execute(begin), execute(COUNT))
        for earlier in clients[number % 8 : number : 8]:
            earlier.ok(GET_AUTOCOMMIT)  # keeps its transaction from expiring
    peak = memory_bytes("VmHWM", pid=member.worker.process.pid) // MIB
    print(f"at most {peak} MiB, with {member.metric('http_sql_sessions')} sessions")
    assert peak < 256
