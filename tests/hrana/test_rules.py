"""The rules beyond Hrana's specification, which keep clients' transactions whole in a cluster."""

from contextlib import closing

import pytest
from support import wait_until
from support.network import Namespaces, call_in

from .raw import CLOSE, LOST, batch, codes, describe, execute, rows, sequence, store_sql, transaction
from .servers import SqlCluster, printed

INSERT, SELECT = "INSERT INTO t VALUES (?)", "SELECT x FROM t"
SETTINGS_LOST = "DQLITEPY_SETTINGS_LOST"


@pytest.fixture
def members(trio, database):
    """The leader and two followers, with the table t."""
    trio[1].client(database).ok(execute("CREATE TABLE t(x)"), CLOSE)
    leader = trio.settle()
    return leader, *(it for it in trio.nodes if it is not leader)


def assert_lost_until_rollback(client, members):
    for member in members:
        client.move(member.sql)
        refused = [
            execute(INSERT, 2),
            sequence("INSERT INTO t VALUES (2)"),
            execute("COMMIT"),
            execute("ROLLBACK TO s"),
            execute(7),
        ]
        assert codes(client.pipeline(*refused)) == [LOST] * len(refused)
        assert [it["code"] for it in client.ok(batch("BEGIN", "INSERT INTO t VALUES (2)", "COMMIT"))["step_errors"]] == [LOST] * 3
        assert client.cursor(SELECT)[0]["error"]["code"] == LOST
        client.ok(describe("ROLLBACK"))
        assert not client.is_autocommit()
    client.sql("ROLLBACK")
    assert client.is_autocommit()
    client.sql(INSERT, 3)
    assert client.sql(SELECT) == [(3,)]


def test_a_request_is_forwarded_to_its_stream(members, database):
    home, *others = members
    before = [it.metric("http_sql_forwarded_total") for it in members]
    client = home.client(database)
    client.ok(execute("BEGIN"), store_sql(1, INSERT))
    for number, member in enumerate(others):
        client.move(member.sql).sql(1, number)
        assert len([it for it in client.cursor(SELECT) if it["type"] == "row"]) == number + 1
    assert home.client(database).sql(SELECT) == []
    client.ok(execute("COMMIT"), CLOSE)
    # A stream without state stays where its request arrives.
    assert [client.move(it.sql).sql(SELECT) for it in members] == [[(0,), (1,)]] * 3
    assert [it.metric("http_sql_forwarded_total") - count for it, count in zip(members, before, strict=True)] == [0, 2, 3]


def test_a_select_on_a_follower_sends_nothing_to_the_leader(trio, members, database):
    def reads_alone():
        """The members' periodic requests count too, so some rounds have one."""
        leader = trio.leader()
        client = next(it for it in members if it is not leader).client(database)
        client.ok(execute(INSERT, "the pooled session has written"), CLOSE)
        client.ok(execute(SELECT), CLOSE)
        first, second = (leader.metric("node_served_requests_total") for _ in range(2))
        for ending in [[], [], [CLOSE], [CLOSE]] * 5:
            assert rows(client.ok(execute("SELECT x FROM t WHERE rowid = ?", 1), *ending))
        third = leader.metric("node_served_requests_total")
        counts.append((first, second, third))
        return third - second == second - first < 5 < first

    counts = []
    wait_until(reads_alone, 5, counts)


def test_sessions_are_reused_without_their_state(members, database):
    member = members[1]
    client = member.client(database)
    state = "SELECT last_insert_rowid(), changes(), total_changes(), *, (SELECT count(*) FROM t) FROM pragma_foreign_keys"
    client.ok(execute(SELECT), CLOSE)
    opened = member.metric("http_sql_sessions_opened_total")
    for sql in [
        "INSERT INTO t VALUES (1); DELETE FROM t",
        "BEGIN; INSERT INTO t VALUES (1)",
        "PRAGMA foreign_keys = OFF; PRAGMA query_only = ON; SELECT 1",
        "CREATE TEMP TABLE t AS SELECT 1",
    ]:
        client.ok(sequence(sql), execute("SELECT 1"), CLOSE)
        assert rows(client.ok(execute(state), CLOSE)) == [(0, 0, 0, 1, 0)], sql
    assert member.metric("http_sql_sessions_opened_total") == opened > 0


def test_foreign_keys_cannot_be_switched_off_just_before_a_close(members, database):
    client, off = members[0].client(database), "PRAGMA foreign_keys=OFF"
    for sql in (off, "/* */ pragma main.\"FOREIGN_KEYS\" = 'no'; -- ", "PRAGMA foreign_keys(0)"):
        for request in (execute(sql), sequence(f"SELECT 1; {sql}"), execute(1)):
            assert codes(client.pipeline(store_sql(1, sql), request, CLOSE)) == [None, "SQLITE_MISUSE", None], request
    assert "one batch" in client.ok(batch(SELECT, off), CLOSE)["step_errors"][1]["message"]
    for harmless in ("PRAGMA foreign_keys = ON", "PRAGMA foreign_keys", f"SELECT '{off}'"):
        client.ok(execute(off), execute(harmless), CLOSE)

    client.ok(sequence("CREATE TABLE parent(id PRIMARY KEY); CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE)"))
    client.ok(sequence("INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)"), CLOSE)
    client.sql(off)
    client.move(members[1].sql).sql("DROP TABLE parent")
    assert client.sql("SELECT * FROM child") == [(1,)]


def test_drop_table_keeps_children_unless_its_own_stream_has_switched_foreign_keys_on(members, database):
    client = members[1].client(database)
    client.ok(execute("CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE)"), CLOSE)
    fill = "CREATE TABLE parent(id PRIMARY KEY); INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)"
    for drop, children in [
        ("DROP TABLE parent", 1),
        ("PRAGMA foreign_keys = ON; DROP TABLE parent", 0),
        ("DROP TABLE parent", 1),
        ("BEGIN; DROP TABLE parent; COMMIT", 2),
    ]:
        client.ok(sequence(f"{fill}; {drop}"), CLOSE)
        assert rows(client.ok(execute("SELECT count(*) FROM child"), CLOSE)) == [(children,)], drop


def test_a_client_that_has_missed_an_answer_cannot_commit(members, database):
    client = members[1].client(database)
    client.sql("BEGIN")
    assert client.post(execute(INSERT, 1)).status == 200
    assert_lost_until_rollback(client, members)


def streams_of_each_kind(member, database):
    plain, temporary, stored, inside = (member.client(database) for _ in range(4))
    plain.ok(sequence("PRAGMA foreign_keys = OFF; INSERT INTO t(rowid) VALUES (41); DELETE FROM t"))
    temporary.sql("CREATE TEMP TABLE t(x)")
    stored.ok(store_sql(1, SELECT))
    inside.ok(execute("SAVEPOINT s"), store_sql(7, "DELETE FROM t"), execute(INSERT, 1))
    return plain, temporary, stored, inside


def assert_reopened(streams, members):
    plain, temporary, stored, inside = (it.move(members[0].sql) for it in streams)
    assert plain.sql("SELECT *, last_insert_rowid() FROM pragma_foreign_keys") == [(0, 41)]
    assert plain.error("SELECT changes()")["code"] == SETTINGS_LOST
    assert temporary.error(INSERT, "meant for the temporary table")["code"] == SETTINGS_LOST
    assert stored.error(1)["code"] == "SQL_NOT_FOUND"
    assert_lost_until_rollback(inside, members)


@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.long)])
def test_streams_outlive_their_member_and_report_what_is_lost(trio, members, database, restarts):
    streams = streams_of_each_kind(members[1], database)
    members[1].kill()
    if restarts:
        trio.start()
    assert_reopened(streams, [it for it in members if it.alive])


def test_a_writer_waits_longer_than_an_idle_transaction_lasts(members, database):
    assert members[0].client(database).sql("PRAGMA busy_timeout")[0][0] == 20_000


@pytest.mark.long
def test_idle_streams_lose_their_session_and_never_expire(members, database):
    home = members[1]
    streams = streams_of_each_kind(home, database)
    home.client(database).ok(execute("DELETE FROM t"), CLOSE)
    # The leader may free the lock a moment before this member ends the stream.
    wait_until(lambda: home.metric("http_sql_expired_transactions_total") > 0)
    streams[2].sql(1)
    home.wait_for_metric("http_sql_sessions", 0, seconds=61)
    assert_reopened(streams, members)


@pytest.mark.long
def test_a_commit_whose_forwarding_breaks_has_an_unknown_outcome(members, database):
    leader, home, _ = members
    client = home.client(database)
    client.sql("BEGIN")
    client.move(leader.sql).sql(INSERT, 1)
    forwarded = leader.metric("http_sql_forwarded_total")
    home.worker.pause()
    client.begin(execute("COMMIT"))
    leader.wait_for_metric("http_sql_forwarded_total", forwarded + 1)
    home.kill()
    assert codes(client.finish()) == ["DQLITEPY_UNKNOWN"]
    assert_lost_until_rollback(client, [leader])


def test_a_transaction_survives_its_leader_unless_its_client_saw_other_results(members, database):
    leader, home, other = members
    same, different = home.client(database), home.client(database)
    different.ok(execute("BEGIN"), execute("SELECT random()"))
    same.ok(execute("BEGIN"), execute(INSERT, 1))
    leader.kill()
    same.move(other.sql).ok(execute(INSERT, 2), execute("COMMIT"))
    assert same.sql("DELETE FROM t RETURNING x") == [(1,), (2,)]
    assert_lost_until_rollback(different, [home])


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN TRANSACTION named"], ids=["whole", "steps"])
def test_a_batch_repeats_its_lost_transaction(trio, members, database, begin):
    leader, home, _ = members
    before = home.metric("http_sql_repeated_transactions_total")
    with closing(trio.connect(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        # A replay cannot save this transaction, because it would get another random number.
        request = transaction("SELECT random()", "INSERT INTO t VALUES (1)", begin=begin)
        client = home.client(database).begin(execute("PRAGMA busy_timeout = 30000"), request)
        trio.wait_for_sessions(database, "waiting")
        leader.kill()
        result = client.finish()[1]["response"]["result"]
    assert result["step_errors"] == [None] * 5
    assert [bool(it) for it in result["step_results"]] == [True] * 4 + [False]
    assert client.sql(SELECT) == [(1,)]
    # The library repeats a whole transaction by itself.
    assert (home.metric("http_sql_repeated_transactions_total") > before) == (begin != "BEGIN")


@pytest.mark.long
@pytest.mark.parametrize("state", ["waiting", "idle_in_transaction"])
def test_a_batch_does_not_repeat_a_transaction_that_an_operator_has_ended(trio, members, database, state):
    with closing(trio.connect(database)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        # The SELECT keeps the second INSERT from being sent with the first, before the operator acts.
        texts = ["BEGIN", "INSERT INTO t VALUES (1)", SELECT, "INSERT INTO t VALUES (2)", "COMMIT"]
        steps = batch("PRAGMA busy_timeout = 30000", *texts)
        client = members[1].client(database).begin(steps, CLOSE)
        trio.wait_for_sessions(database, "waiting")
        if state != "waiting":
            members[1].worker.pause()
            holder.execute("ROLLBACK")
        printed("end", "--yes", members[0].dir, trio.wait_for_sessions(database, state)[0].id)
        members[1].worker.resume()
    assert all(client.finish()[0]["response"]["result"]["step_errors"][3:])
    assert client.sql(SELECT) == []


def test_other_pragmas_do_not_hide_that_foreign_keys_stay_on(members, database):
    client, texts = members[0].client(database), ["PRAGMA foreign_keys = OFF", "PRAGMA legacy_alter_table = ON", "-- the end"]
    assert codes(client.pipeline(sequence(";".join(texts)), CLOSE)) == ["SQLITE_MISUSE", None]
    assert client.ok(batch(*texts), CLOSE)["step_errors"][-1]["code"] == "SQLITE_MISUSE"
    for ending in (SELECT, "PRAGMA foreign_keys = ON"):
        assert not any(client.ok(batch(*texts, ending, texts[1]), CLOSE)["step_errors"])


def test_version_2_reports_a_transaction_that_sqlite_has_rolled_back(members, database):
    client, failing = members[0].client(database), "INSERT OR ROLLBACK INTO t(rowid) VALUES (9), (9)"

    def inside(request):
        requests = [execute("BEGIN"), execute(INSERT, 1), request, execute(INSERT, 2), CLOSE]
        return codes(client.pipeline(*requests, path="/v2/pipeline"))[2:4]

    starts = ["", "SAVEPOINT s; RELEASE s;", "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT 1; END;"]
    for request in [execute(failing), *(sequence(start + failing) for start in starts)]:
        assert inside(request) == ["SQLITE_CONSTRAINT", LOST], request
    assert client.sql(SELECT) == []
    assert inside(sequence(f"COMMIT; {failing}")) == ["SQLITE_CONSTRAINT", None]
    assert client.sql(SELECT) == [(1,), (2,)]


@pytest.mark.long
def test_forwarding_recovers_when_members_swap_their_addresses(trio, members, database):
    front, home, other = members

    def forwarded():
        client = home.client(database)
        client.sql("BEGIN")
        return codes(client.move(front.sql).pipeline(execute("COMMIT")))[0]

    assert forwarded() is None
    for _ in range(2):
        home.kill()
        other.kill()
        home.sql, other.sql = other.sql, home.sql
        trio.start()
        assert [forwarded(), forwarded()] == [LOST, None]


def test_a_pooled_session_follows_a_migration_on_another_member(members, database):
    pooled, other = (it.client(database) for it in members[1:])
    pooled.ok(execute("CREATE INDEX i ON t(x)"), execute(SELECT), CLOSE)
    for migration, sql in [
        ("ALTER TABLE t ADD y", "SELECT * FROM t UNION SELECT 1, 2"),
        ("ALTER TABLE t ADD z", "INSERT INTO t VALUES (1, 2, 3)"),
        ("ALTER TABLE t DROP z", "ALTER TABLE t ADD z"),
        ("DROP INDEX i", "CREATE INDEX i ON t(x)"),
    ]:
        other.ok(execute(migration), CLOSE)
        pooled.ok(execute(sql), CLOSE)


@pytest.mark.long
@pytest.mark.needs("networks")
def test_a_frozen_member_loses_the_lock_and_its_places_in_the_queue(tmp_path):
    def freeze():
        leader, frozen, _ = cluster.start().leader_first()
        holder, writer = frozen.client(), leader.client()
        holder.ok(execute("CREATE TABLE t(x)"), execute("BEGIN IMMEDIATE"), execute(INSERT, 1))
        waiting = [frozen.client().begin(execute("BEGIN IMMEDIATE")) for _ in range(3)]

        def all_wait():
            holder.sql(SELECT)  # restarts its idle time
            return printed("sessions", "--json", leader.dir).count('"waiting"') == len(waiting)

        wait_until(all_wait)
        frozen.worker.pause()
        try:
            writer.ok(execute("PRAGMA busy_timeout = 12000"), execute(INSERT, 2))
        finally:
            frozen.worker.resume()
        assert holder.error("COMMIT")["code"] == LOST
        assert writer.sql(SELECT) == [(2,)]

    with SqlCluster(tmp_path, 3, network=Namespaces) as cluster:
        call_in(cluster.net.name(cluster.observer_host), freeze)


def test_a_read_transaction_may_inspect_the_schema(members, database):
    for client in (it.client(database) for it in members[:2]):
        texts = ["PRAGMA table_info(t)", "PRAGMA main.user_version;", "PRAGMA user_version = 1"]
        result = client.ok(transaction(*texts, begin="BEGIN TRANSACTION READONLY"))
        assert [it and it["code"] for it in result["step_errors"][:4]] == [None, None, None, "SQLITE_READONLY"]
        assert rows(result["step_results"][1]) == client.sql(texts[0])


def test_a_description_says_what_sqlite_counts_as_read_only(client):
    for sql in ("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT s", "RELEASE s", "BEGIN IMMEDIATE"):
        assert client.ok(describe(sql))["is_readonly"] == (sql != "BEGIN IMMEDIATE"), sql
