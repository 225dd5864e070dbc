"""On a follower, the writes of a batch share round trips, and still behave as single statements."""

import random
import threading
from contextlib import closing

import pytest
from support.network import call_in
from support.seeds import chosen_seed
from support.slow_links import SlowLinks, why_no_slow_links

from .raw import CLOSE, batch, execute, sequence, step, store_sql, transaction
from .servers import SqlCluster

TABLE, INSERT, COUNT = "CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES (?)", "SELECT count(*) FROM t"
ROWS = 200
# @libsql/client stores a text that several steps use.
FORMS = {
    "stored": lambda number: step(1, number),
    "named": lambda number: step("INSERT INTO t VALUES (:x)", named={"x": number}),
    "literal": lambda number: step(f"INSERT INTO t VALUES ('#{number}')"),
}


def send_inserts(client, stored, form="stored", **options):
    steps = map(FORMS[form], range(stored, stored + ROWS))
    return client.begin(store_sql(1, INSERT), transaction(*steps, **options), CLOSE, path="/v2/pipeline")


def check_inserts(client, stored):
    """Returns the new number of stored rows."""
    result = client.finish()[1]["response"]["result"]
    assert [it for it in result["step_errors"] if it] == []
    found = [(it["affected_row_count"], int(it["last_insert_rowid"])) for it in result["step_results"][1:-2]]
    assert found == [(1, stored + number + 1) for number in range(ROWS)]
    return stored + ROWS


def error_codes(result):
    return [it and it["code"] for it in result["step_errors"]]


@pytest.fixture
def client(trio, database):
    client = trio.followers()[0].client(database)
    client.ok(execute(TABLE), CLOSE)
    return client


# A transaction with a name is not sent whole.
@pytest.mark.parametrize(("begin", "most"), [("BEGIN", 2), ("BEGIN IMMEDIATE TRANSACTION named", 6)], ids=["whole", "steps"])
@pytest.mark.needs("networks")
def test_200_inserts_take_few_round_trips(tmp_path, begin, most):
    def count():
        follower = cluster.start("--sticky-leader").leader_first()[1]
        client, stored, trips = follower.client(), 0, {form: [] for form in FORMS}
        client.ok(execute(TABLE), CLOSE)
        cluster.net.shape(rtt=10)
        # If an answer passes the rest of a request, the link counts one too many. So the best of three decides.
        for form in 3 * list(FORMS):
            with cluster.net.counting(follower.number) as counts:
                stored = check_inserts(send_inserts(client, stored, form, begin=begin), stored)
            busiest = max((it for it in counts if it.startswith("data of ")), key=counts.get)
            trips[form].append(counts[busiest.replace("data", "exchanges")])
        print(trips)
        assert all(min(it) <= most for it in trips.values()), trips
        assert follower.metric("http_sql_forwarded_total") == 0

    if reason := why_no_slow_links():
        pytest.skip(reason)
    with SqlCluster(tmp_path, 2, network=SlowLinks) as cluster:
        call_in(cluster.net.name(cluster.observer_host), count)


@pytest.mark.parametrize(
    ("failing", "code"),
    [
        (step(INSERT, 0), "SQLITE_CONSTRAINT"),
        (step("INSERT OR ROLLBACK INTO t VALUES (0)"), "SQLITE_CONSTRAINT"),
        (step("INSERT INTO missing VALUES (0)"), "SQLITE_ERROR"),
        (step(INSERT), "ARGS_INVALID"),
        (step("INSERT INTO t VALUES (#x)"), "ARGS_INVALID"),
        (step("DELETE FROM t; COMMIT"), "SQL_MANY_STATEMENTS"),
    ],
)
def test_no_step_runs_after_a_failed_one(client, failing, code):
    steps = [step(INSERT, number) for number in range(100)]
    result = client.ok(transaction(*steps[:60], failing, *steps[60:]))
    assert error_codes(result)[:-1] == [None] * 61 + [code] + [None] * 41
    assert [bool(it) for it in result["step_results"][:-1]] == [True] * 61 + [False] * 42
    assert client.sql("SELECT count(*), total_changes(), last_insert_rowid() FROM t") == [(0, 60, 60)]


@pytest.mark.parametrize(("size", "code"), [(10, None), (100_000, None), (13_000_000, "RESPONSE_TOO_LARGE")])
def test_a_transaction_commits_only_if_its_results_fit(client, size, code):
    result = client.ok(transaction(step(INSERT, 1), step("SELECT zeroblob(?)", size)), CLOSE)
    assert error_codes(result) == [None, None, code, None, None]
    assert client.sql(COUNT) == [(0 if code else 1,)]


def test_version_2_keeps_the_rowid_of_the_writes_before_a_rollback(client):
    writes = transaction(step(INSERT, 1), step(INSERT, 2), "INSERT OR ROLLBACK INTO t VALUES (1)")
    client.pipeline(writes, path="/v2/pipeline")
    assert client.sql("SELECT count(*), last_insert_rowid() FROM t") == [(0, 2)]


def test_writes_that_exceed_the_buffers_of_a_socket(client):
    steps = [step(INSERT, str(number) * (1 if number % 500 else 100_000)) for number in range(2000)]
    result = client.ok(transaction(*steps))
    assert [int(it["last_insert_rowid"]) for it in result["step_results"][1:-2]] == list(range(1, 2001))


def test_an_insert_that_runs_without_foreign_keys_leaves_them_on_for_the_next(client):
    client.ok(sequence("CREATE TABLE loose(a); CREATE TABLE odd(a REFERENCES loose(a)); CREATE TABLE child(a REFERENCES t(x))"))
    result = client.ok(batch("BEGIN", step(INSERT, 1), "INSERT INTO odd VALUES (1)", "INSERT INTO child VALUES (2)", "COMMIT"))
    assert error_codes(result) == [None, None, None, "SQLITE_CONSTRAINT", None]


def test_a_long_batch_survives_its_leader(trio, client, database):
    with closing(trio.connect(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        send_inserts(client, 0, begin="BEGIN")
        trio.wait_for_sessions(database, "waiting")
        trio.leader().kill()
        check_inserts(client, 0)
    assert client.sql(COUNT) == [(ROWS,)]


@pytest.mark.long
def test_long_batches_are_stored_once_whenever_the_leader_is_killed(trio, client):
    rng, stored = random.Random(chosen_seed(1)), 0
    for _ in range(20):
        leader, follower, _ = trio.start().leader_first()
        killer = threading.Timer(rng.uniform(0.05, 0.15), leader.kill)
        client.move(follower.sql)
        killer.start()
        while killer.is_alive():
            stored = check_inserts(send_inserts(client, stored, rng.choice(list(FORMS))), stored)
        assert client.sql(COUNT) == [(stored,)]
