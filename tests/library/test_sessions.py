"""Listing and ending sessions, the messages about locks, the limits for sessions, and the metrics of a node's own work."""

import logging
import os
import random
import re
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import libdqlitepy as db
import pytest
import support
from support import wait_until, wire
from support.seeds import chosen_seed

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)"
SQLITE_BUSY, SQLITE_INTERRUPT, NOT_LEADER = 5, 9, 10250
SESSIONS, STOP = 220, 221


class Place:
    """A node with the table t in app.db, its log, and an operator's client."""

    def __init__(self, stack, directory, **options):
        self.stack = stack
        self.node = stack.enter_context(closing(support.start_node(support.free_address(), directory, **options)))
        self.client = stack.enter_context(db.Client([self.node.address], timeout_ms=60_000))
        self.threads = ThreadPoolExecutor()
        stack.callback(self.threads.shutdown, wait=False)
        with closing(db.connect(self.node, "app.db", autocommit=True)) as first:
            first.execute("CREATE TABLE t (a)")

    def connect(self, inside=True, **options):
        where = {"node": self.node} if inside else {"addresses": self.node.address}
        return self.stack.enter_context(closing(db.connect(**where, database="app.db", autocommit=True, **options)))

    def wire(self):
        return self.stack.enter_context(wire.Wire(self.node.address)).open("app.db")

    def sessions(self):
        return self.client.sessions().sessions

    def session(self, state):
        (found,) = wait_until(lambda: [it for it in self.sessions() if it.state == state], 60, self.sessions)
        return found

    def rows(self):
        with closing(db.connect(self.node, "app.db", autocommit=True)) as reader:
            return [a for (a,) in reader.execute("SELECT a FROM t ORDER BY a")]

    def metric(self, name, field="value", **labels):
        samples = wait_until(lambda: self.node.metrics().get(f"dqlitepy_node_{name}"))["samples"]
        (sample,) = (it for it in samples if labels.items() <= it["labels"].items())
        return sample[field]


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:
        yield lambda **options: Place(stack, tmp_path / "node", **options)


@pytest.fixture
def place(start):
    return start(busy_timeout_ms=120_000, timeout_ms=120_000)


@pytest.fixture
def log(caplog):
    db.log_to(logging.getLogger("node"))
    yield caplog
    db.log_to(None)


def logged(log, part):
    return wait_until(lambda: [line for line in log.messages if part in line], 60, lambda: log.messages)


def stopped(future):
    """Returns the message with which a stopped statement has failed."""
    error = future.exception(60)
    assert isinstance(error, db.Error), error
    assert error.sqlite_errorcode == SQLITE_INTERRUPT, error
    return str(error)


@pytest.mark.smoke
def test_the_list_shows_who_holds_the_lock_and_who_waits(place):
    holder, waiter, stranger = place.connect(), place.connect(inside=False, timeout=120), place.wire()
    holder.execute("BEGIN IMMEDIATE")
    written = place.threads.submit(waiter.execute, "INSERT INTO t VALUES (?)", ("secret",))
    waits, holds = place.session("waiting"), place.session("idle_in_transaction")
    program = Path("/proc/self/comm").read_text().strip()
    assert (holds.peer, holds.pid, holds.program, holds.database) == ("in-process", os.getpid(), program, "app.db")
    assert (holds.member, holds.statement, holds.waits_for, holds.extension) == (place.node.address, None, None, False)
    assert holds.connected_ms + 1 >= holds.transaction_ms >= holds.write_lock_ms >= holds.state_ms
    assert (waits.peer, waits.pid, waits.statement) == ("local", os.getpid(), "INSERT INTO t VALUES (?)")
    assert (waits.waits_for, waits.write_lock_ms) == (holds.id, None)
    (idle,) = (it for it in place.sessions() if it.peer == "{}:{}".format(*stranger.socket.getsockname()))
    assert (idle.state, idle.pid, idle.transaction_ms) == ("idle", None, None)
    assert [place.metric("sessions", state=state) for state in ("waiting", "idle_in_transaction")] == [1, 1]
    assert place.metric("oldest_transaction_seconds") * 1000 >= holds.transaction_ms
    assert place.metric("oldest_write_lock_seconds") * 1000 >= holds.write_lock_ms > 0

    place.client.end_session(holds.id)
    written.result(60)
    assert place.session("ended").id == holds.id
    with pytest.raises(db.Error, match="an operator has ended the session; the transaction is gone"):
        holder.execute("INSERT INTO t VALUES ('outside of its transaction')")
    holder.rollback()
    assert holder.execute("SELECT a FROM t").fetchall() == [("secret",)]
    assert place.metric("lock_wait_duration_seconds", "count") == 1
    assert place.metric("lock_wait_duration_seconds", "sum") * 1000 >= waits.state_ms - 50
    assert place.metric("oldest_write_lock_seconds") == 0
    assert place.metric("session_stops_total", cause="ended") == 1


def test_the_age_of_a_lock_begins_with_the_first_write_and_after_the_wait(place):
    first, second = place.connect(), place.connect(timeout=120)
    first.execute("BEGIN")
    wait_until(lambda: place.session("idle_in_transaction").transaction_ms > 100)
    assert place.session("idle_in_transaction").write_lock_ms is None
    first.execute("INSERT INTO t VALUES (1)")
    begun = place.threads.submit(second.execute, "BEGIN IMMEDIATE")
    wait_until(lambda: place.session("waiting").transaction_ms > 100)
    first.execute("INSERT INTO t VALUES (2)")
    holds = place.session("idle_in_transaction")
    assert holds.transaction_ms - 99 >= holds.write_lock_ms >= 100
    first.commit()
    begun.result(60)
    holds = place.session("idle_in_transaction")
    assert holds.transaction_ms - 99 >= holds.write_lock_ms


@pytest.mark.parametrize("request_type", [wire.EXEC_SQL, wire.QUERY_SQL])
def test_the_error_names_the_holder_and_shows_no_sql(start, request_type):
    place = start(busy_timeout_ms=1)
    place.threads.submit(place.connect(timeout=120).execute, f"{ENDLESS} INSERT INTO t SELECT 'secret' FROM n WHERE i = 0")
    holder = place.session("running")
    with pytest.raises(wire.Failure) as refused:
        place.wire().call(request_type, wire.word(0) + wire.text("INSERT INTO t VALUES (1) RETURNING a"), wire.ROWS)
    assert refused.value.code == SQLITE_BUSY
    who = rf"session {holder.id} \(process {os.getpid()} [^,]+, in-process\)"
    expected = rf"database is locked: {who} has held the write lock for [\d.]+ s and has been running a statement for [\d.]+ s"
    assert re.fullmatch(expected, refused.value.text)
    place.client.cancel_statement(holder.id)


@pytest.mark.parametrize("inside", [True, False])
@pytest.mark.parametrize("how", ["cancel_statement", "end_session"])
def test_a_stopped_statement_fails_and_is_not_sent_again(place, inside, how):
    victim, stop = place.connect(inside, timeout=120), getattr(place.client, how)
    reason = "an operator has cancelled the statement" if how == "cancel_statement" else "an operator has ended the session"
    for sql in f"{ENDLESS} SELECT max(i) FROM n", f"{ENDLESS} INSERT INTO t SELECT i FROM n WHERE i = 1":
        future = place.threads.submit(victim.execute, sql)
        runs = wait_until(lambda sql=sql: [it for it in place.sessions() if it.statement == sql], 60, place.sessions)[0]
        assert (runs.state, runs.write_lock_ms is not None) == ("running", "INSERT" in sql)
        stop(runs.id)
        assert reason in stopped(future)
    holder = place.connect()
    holder.execute("BEGIN IMMEDIATE")
    future = place.threads.submit(victim.execute, "INSERT INTO t VALUES (2)")
    stop(place.session("waiting").id)
    assert reason in stopped(future)
    holder.commit()
    victim.execute("INSERT INTO t VALUES (3)")
    assert place.rows() == [3]


def test_a_cancelled_read_leaves_its_transaction_open(place):
    victim = place.connect(timeout=120, check_same_thread=False)
    victim.execute("BEGIN")
    victim.execute("INSERT INTO t VALUES (1)")
    future = place.threads.submit(victim.execute, f"{ENDLESS} SELECT max(i) FROM n")
    place.client.cancel_statement(place.session("running").id)
    stopped(future)
    victim.commit()
    assert place.rows() == [1]


def test_a_writer_that_does_not_read_its_rows_is_rolled_back(place):
    stranger = place.wire()
    stranger.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sql = f"{ENDLESS} INSERT INTO t SELECT i FROM n LIMIT 3000 RETURNING zeroblob(10000)"
    stranger.send(wire.message(wire.QUERY_SQL, wire.word(0) + wire.text(sql)))
    sends = place.session("sending")
    assert sends.write_lock_ms is not None
    place.client.end_session(sends.id)
    place.connect(timeout=120).execute("INSERT INTO t VALUES (0)")
    assert place.rows() == [0]


def test_other_clients_learn_that_nothing_ran_and_may_open_again(place):
    stranger = place.wire()
    stranger.execute("BEGIN; INSERT INTO t VALUES (1)")
    place.client.end_session(place.session("idle_in_transaction").id)
    for sql in "INSERT INTO t VALUES (2)", "COMMIT":
        with pytest.raises(wire.Failure, match=f"{NOT_LEADER}: an operator has ended the session"):
            stranger.execute(sql)
    stranger.open("app.db").execute("INSERT INTO t VALUES (3)")
    assert place.rows() == [3]
    place.client.end_session(next(it.id for it in place.sessions() if it.pid is None and it.database))
    with pytest.raises(wire.Closed):
        stranger.response()


def test_wrong_requests_change_nothing(place):
    holder = place.connect()
    holder.execute("BEGIN IMMEDIATE")
    session = place.session("idle_in_transaction").id
    with pytest.raises(db.Error, match="runs no statement"):
        place.client.cancel_statement(session)
    for unknown in 0, 1, session + 1_000_000, 2**64 - 1:
        with pytest.raises(db.Error, match=f"no member lists a session {unknown}"):
            place.client.end_session(unknown)
    for invalid in -1, 2**64 + session:
        with pytest.raises(db.ProgrammingError):
            place.client.end_session(invalid)
    for words, code in ((session, 0), 21), ((session, 3), 21), ((0, 2), 12), ((session,), 1005):
        with pytest.raises(wire.Failure, match=f"^{code}: "):
            place.wire().call(STOP, b"".join(map(wire.word, words)), wire.EMPTY)
    holder.execute("INSERT INTO t VALUES (1)")
    holder.commit()
    assert place.rows() == [1]


def test_odd_texts_are_cut_and_cleaned(place):
    stranger = place.stack.enter_context(wire.Wire(place.node.address))
    stranger.call(wire.OPEN, wire.text("app.db") + wire.word(0) + wire.text("process 7 a\n\x1b[b" + "c" * 999), wire.DB)
    sql = f"{ENDLESS} SELECT max(i) FROM n WHERE i > '".encode() + b"\xff" * 100_000 + b"'"
    stranger.send(wire.message(wire.EXEC_SQL, wire.word(0) + wire.text(b"SELECT 1;" + sql + b"; SELECT 2")))
    runs = wait_until(lambda: [it for it in place.sessions() if (it.statement or "").startswith(ENDLESS)])[0]
    assert (runs.pid, runs.program) == (7, "ab" + "c" * 30)
    assert len(runs.statement) == 1003
    assert runs.statement.endswith("\ufffd...")


def test_the_extension_is_listed_and_ended(place, tmp_path):
    db.register_vfs()
    uri = f"file:{tmp_path}/app.db?vfs=dqlitepy&alias=yes&cluster={place.node.address}"
    holder, other = (
        place.stack.enter_context(closing(sqlite3.connect(uri, timeout=0, uri=True, isolation_level=None))) for _ in "ab"
    )
    holder.execute("BEGIN IMMEDIATE")
    holder.execute("INSERT INTO t VALUES (1)")
    holds = place.session("idle_in_transaction")
    assert (holds.extension, holds.pid, holds.write_lock_ms is not None) == (True, os.getpid(), True)
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        other.execute("INSERT INTO t VALUES (2)")
    assert f"session {holds.id} " in other.execute("PRAGMA dqlitepy_error").fetchone()[0]
    place.client.end_session(holds.id)
    other.execute("BEGIN IMMEDIATE")
    other.execute("ROLLBACK")
    # The database is unchanged, so after a mere change of the leader this commit would succeed.
    with pytest.raises(sqlite3.OperationalError):
        holder.execute("COMMIT")
    assert "an operator has ended the session" in holder.execute("PRAGMA dqlitepy_error").fetchone()[0]
    holder.execute("INSERT INTO t VALUES (2)")
    assert place.rows() == [2]


def test_idle_transactions_end_and_running_statements_do_not(start, log):
    place = start(idle_transaction_timeout_ms=200, busy_timeout_ms=120_000)
    idle, writer, reader, busy = place.wire(), place.wire(), place.wire(), place.wire()
    # One request each, so that a slow machine cannot make them idle in between.
    busy.send(wire.message(wire.EXEC_SQL, wire.word(0) + wire.text(f"BEGIN; {ENDLESS} SELECT max(i) FROM n")))
    writer.execute("BEGIN; INSERT INTO t VALUES (1)")
    reader.execute("BEGIN; SELECT * FROM t")
    idle.execute("INSERT INTO t VALUES (2)")
    wait_until(lambda: place.metric("session_stops_total", cause="idle") == 2)
    for ended in writer, reader:
        with pytest.raises(wire.Failure, match=r"its transaction was idle for 0\.200 s"):
            ended.execute("COMMIT")
    wait_until(lambda: place.session("running").transaction_ms > 500)
    idle.execute("INSERT INTO t VALUES (3)")
    assert place.rows() == [2, 3]
    assert logged(log, "the limit for idle transactions ends session")


def test_slow_statements_are_logged_without_their_values(start, log):
    place = start(slow_statement_ms=300, busy_timeout_ms=120_000)
    holder, waiter = place.wire(), place.connect(timeout=120)
    holder.execute("BEGIN IMMEDIATE")
    sql = "INSERT INTO t\n  VALUES (?), ('secret'), (7654321) -- secret"
    written = place.threads.submit(waiter.execute, sql, ("secret",))
    wait_until(lambda: place.session("waiting").transaction_ms > 300)
    session = place.session("waiting").id
    holder.execute("ROLLBACK")
    written.result(60)
    (line,) = logged(log, "INSERT INTO t")
    times = r"\([\d.]+ s, [\d.]+ s running, [\d.]+ s waiting for the write lock, [\d.]+ s for the commit\)"
    assert re.search(rf'slow statement {times} of session {session} .* on "app.db": INSERT INTO t VALUES ', line)
    assert line.endswith("VALUES (?), (?), (?)")
    for _ in range(20):
        waiter.execute("SELECT 1").fetchall()
    assert 1 <= place.metric("slow_statements_total") < 20


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK", "close", "operator"])
@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_a_transaction_that_holds_the_lock_for_long_is_logged(start, log, begin, end):
    place = start(slow_statement_ms=300)
    with wire.Wire(place.node.address) as holder:
        holder.open("app.db")
        for sql in begin, 'INSERT INTO "t" ("a") VALUES ("secret")', "DELETE FROM t":
            holder.execute(sql)
        wait_until(lambda: place.session("idle_in_transaction").state_ms > 300)
        session = place.session("idle_in_transaction").id
        if end == "operator":
            place.client.end_session(session)
        elif end != "close":
            holder.execute(end)
    (line,) = logged(log, "slow transaction")
    held, idle = re.search(rf"write lock for ([\d.]+) s, ([\d.]+) s of it idle\) of session {session} \(\S+:\d+\)", line).groups()
    assert 0.3 <= float(idle) <= float(held)
    assert line.endswith('on "app.db", which began with: INSERT INTO "t" ("a") VALUES (?)')


def test_the_log_hides_a_string_without_quotes(start, log):
    place = start(slow_statement_ms=50)
    with wire.Wire(place.node.address) as holder:
        holder.open("app.db")
        for sql in "BEGIN", "CREATE TABLE u (a DEFAULT secret, b DEFAULT [secret], c DEFAULT NULL)":
            holder.execute(sql)
        wait_until(lambda: place.session("idle_in_transaction").state_ms > 50)
        holder.execute("COMMIT")
    ending = "CREATE TABLE u (a DEFAULT ?, b DEFAULT ?, c DEFAULT NULL)"
    wait_until(lambda: any(line.endswith(ending) for line in logged(log, "slow transaction")), 10)


def test_histograms_count_statements_commits_and_syncs(place):
    def counts():
        names = [("statement", {"kind": "read"}), ("statement", {"kind": "write"}), ("commit", {}), ("disk_sync", {})]
        return [place.metric(f"{name}_duration_seconds", "count", **labels) for name, labels in names]

    stranger = place.wire()
    before = counts()
    for _ in range(5):
        stranger.query("SELECT 1")
    stranger.execute("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
    stranger.execute("BEGIN; INSERT INTO t VALUES (3); COMMIT")
    reads, writes, commits, syncs = (after - was for after, was in zip(counts(), before, strict=True))
    assert (reads, writes, commits) == (6, 4, 3)
    assert syncs >= 3
    commit = place.metric("commit_duration_seconds", "sum")
    assert 0 < commit <= place.metric("statement_duration_seconds", "sum", kind="write")
    assert place.metric("disk_sync_duration_seconds", "sum") > 0
    assert place.metric("lock_wait_duration_seconds", "count") == place.metric("slow_statements_total") == 0
    disk = os.statvfs(place.node.data_dir)
    assert 0 < place.metric("disk_free_bytes") <= place.metric("disk_size_bytes") == disk.f_blocks * disk.f_frsize


def test_a_local_read_is_found_on_its_member_and_lag_on_the_leader(tmp_path):
    addresses = [support.free_address() for _ in range(3)]
    options = {"cluster": addresses, "network_latency_ms": 1000}  # long timers, so that the first node keeps the leadership
    with ExitStack() as stack, ThreadPoolExecutor() as threads:
        leader, follower, lost = (
            stack.enter_context(closing(support.start_node(address, tmp_path / str(n), n + 1, **options)))
            for n, address in enumerate(addresses)
        )
        client = stack.enter_context(db.Client(addresses, timeout_ms=60_000))
        wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * 3, 60)
        reader = stack.enter_context(
            closing(db.connect(follower, "app.db", autocommit=True, timeout=120, read_mode="linearizable"))
        )
        reader.execute("CREATE TABLE t (a)")
        future = threads.submit(reader.execute, f"{ENDLESS} SELECT max(i) FROM n")
        stack.callback(reader.interrupt)
        (runs,) = wait_until(lambda: [it for it in client.sessions().sessions if it.state == "running"], 60)
        client.cancel_statement(runs.id)
        stopped(future)
        redirected = wait_until(follower.metrics)["dqlitepy_node_redirected_reads_total"]["samples"][0]["value"]
        assert runs.member == (leader if redirected else follower).address

        def by_member(node, name):
            found = wait_until(lambda: (all_ := node.metrics()).get("dqlitepy_node_sessions") and all_)
            return {it["labels"]["member_address"]: it["value"] for it in found.get(name, {"samples": []})["samples"]}

        lag, silence = "dqlitepy_node_member_lag_entries", "dqlitepy_node_member_silence_seconds"
        wait_until(lambda: by_member(leader, lag) == {follower.address: 0, lost.address: 0})
        assert by_member(follower, lag) == {}
        lost.close()
        for _ in range(5):
            reader.execute("INSERT INTO t VALUES (1)")
        wait_until(lambda: (now := by_member(leader, lag))[follower.address] == 0 and now[lost.address] >= 5)
        silent = by_member(leader, silence)
        assert silent[lost.address] > silent[follower.address]
        assert list(client.sessions().missing) == [lost.address]


@pytest.mark.parametrize(("seed", "stops"), [(1, 150), pytest.param(2, 3000, marks=pytest.mark.long)])
def test_random_stops_lose_no_acknowledged_write_and_keep_no_failed_one(place, seed, stops):
    """Sessions are stopped in every state, also while they commit. Each transaction writes two rows."""
    done, outcomes = threading.Event(), {}

    def write(number):
        connection, choice = place.connect(number % 2 == 0, timeout=120), random.Random(chosen_seed(seed * 100 + number))
        for key in range(number, 10**9, 4):
            slow = f"{ENDLESS} INSERT INTO t SELECT {key} FROM (SELECT i FROM n LIMIT 3000) WHERE i IN (1, 3000)"
            one = f"INSERT INTO t VALUES ({key})"
            try:
                for sql in choice.choice([[f"{one}, ({key})"], [slow], ["BEGIN IMMEDIATE", one, one, "COMMIT"]]):
                    connection.execute(sql)
                outcomes[key] = True
            except db.Error as error:
                outcomes[key] = None if error.code == db.errors.UNKNOWN else False
                wait_until(lambda: rolled_back(connection))
            if done.is_set():
                return

    writers = [place.threads.submit(write, number) for number in range(4)]
    choice, operator = random.Random(chosen_seed(seed)), place.stack.enter_context(wire.Wire(place.node.address))
    try:
        for _ in range(stops):
            ids = [it.id for it in place.sessions() if it.database]
            operator.request(STOP, wire.word(choice.choice(ids or [0])) + wire.word(choice.choice([1, 2])))
        wait_until(lambda: True in list(outcomes.values()))
    finally:
        done.set()
    for writer in writers:
        writer.result(120)
    assert set(outcomes.values()) == {True, False}
    assert place.rows() == sorted(key for key, kept in outcomes.items() if kept for _ in "ab")


def rolled_back(connection):
    try:
        connection.rollback()
    except db.Error:
        return False
    return True
