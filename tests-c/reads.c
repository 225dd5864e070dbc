/* Reads that a member answers from its own copy of the database, and news of changes. */
#include "three_nodes.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { LOCAL_LINEARIZABLE = DQLITEPY_READ_LINEARIZABLE | DQLITEPY_READ_LOCAL_ONLY,
       LOCAL_BOUNDED = DQLITEPY_READ_BOUNDED | DQLITEPY_READ_LOCAL_ONLY };

static int leader, follower;

static void find_leader(void)
{
	char *address = NULL;
	CHECK_OK(dqlitepy_client_leader(client, &address));
	for (int i = 0; i < NODES; i++)
		leader = strcmp(address, addresses[i]) == 0 ? i : leader;
	follower = (leader + 1) % NODES;
	dqlitepy_free(address);
}

static void start(void)
{
	start_cluster();
	find_leader();
}

static dqlitepy_handle session_on(int node)
{
	dqlitepy_handle session = 0;
	CHECK_OK(dqlitepy_session_open(nodes[node], "test.db", &session));
	return session;
}

static int try(dqlitepy_handle session, const char *sql)
{
	return dqlitepy_session_exec(session, sql, -1, NULL, NULL);
}

static void exec(dqlitepy_handle session, const char *sql)
{
	check_rc(__FILE__, __LINE__, sql, try(session, sql), DQLITEPY_OK);
}

/* The only value of the only row. */
static long long number(dqlitepy_handle session, const char *sql)
{
	dqlitepy_handle rows = 0;
	int64_t value = -1;
	check_rc(__FILE__, __LINE__, sql, dqlitepy_session_query(session, sql, -1, &rows), DQLITEPY_OK);
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &value));
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_DONE);
	CHECK_OK(dqlitepy_rows_close(rows));
	return value;
}

/* A counter of the node, over all its handles. */
static long long counted(int node, const char *what)
{
	long long value = metric_value(0, "dqlitepy_node_%s{id=\"%d\",address=\"%s\"}", what, node + 1, addresses[node]);
	CHECK(value >= 0);
	return value;
}

static void a_follower_answers_reads(void)
{
	start();
	dqlitepy_handle writer = session_on(leader), reader = session_on(follower), idle = session_on(follower);
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	CHECK_OK(dqlitepy_session_set_read_mode(reader, LOCAL_LINEARIZABLE, 0));
	for (int i = 1; i <= 200; i++) {
		exec(writer, "UPDATE t SET a = a + 1");
		CHECK_INT(number(reader, "SELECT a FROM t"), i);
	}
	CHECK_INT(counted(follower, "linearizable_reads_total"), 200);
	CHECK_INT(counted(follower, "redirected_reads_total"), 0);
	/* Bounded reads do not ask for each statement, and see what the session itself has written. */
	CHECK_OK(dqlitepy_session_set_read_mode(idle, LOCAL_BOUNDED, 3600 * 1000));
	CHECK_INT(number(idle, "SELECT a FROM t"), 200);
	for (int i = 201; i <= 300; i++) {
		exec(idle, "UPDATE t SET a = a + 1");
		CHECK_INT(number(idle, "SELECT a FROM t"), i);
	}
	CHECK_INT(counted(follower, "bounded_reads_total"), 101);
	end_cluster();
}

static void local_reads_have_the_sessions_pragmas(void)
{
	start();
	dqlitepy_handle session = session_on(follower);
	exec(session, "CREATE TABLE t(a); INSERT INTO t VALUES('A'); PRAGMA foreign_keys = ON; PRAGMA cache_size = 100");
	CHECK_OK(dqlitepy_session_set_read_mode(session, LOCAL_LINEARIZABLE, 0));
	for (int i = 0; i < 5; i++) {
		exec(session, i % 2 ? "PRAGMA case_sensitive_like = OFF" : "PRAGMA case_sensitive_like = ON");
		CHECK_INT(number(session, "SELECT a LIKE 'a' FROM t"), i % 2);
	}
	CHECK_OK(dqlitepy_session_reset(session));
	CHECK_INT(number(session, "SELECT a LIKE 'a' FROM t"), 1);
	CHECK_INT(counted(follower, "linearizable_reads_total"), 6);
	end_cluster();
}

/* Heartbeats come every 30 s here. A read that needed one to learn what is committed would fail with DQLITEPY_STALE. */
static void a_read_does_not_wait_for_a_heartbeat(void)
{
	network_latency = 20000;
	start();
	dqlitepy_handle writer = session_on(leader), reader = session_on(follower);
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	CHECK_OK(dqlitepy_session_set_read_mode(reader, LOCAL_LINEARIZABLE, 0));
	for (int i = 1; i <= 100; i++) {
		exec(writer, "UPDATE t SET a = a + 1");
		CHECK_INT(number(reader, "SELECT a FROM t"), i);
	}
	end_cluster();
}

/* Whatever is not a read of the database goes to the leader, and the session's reads see it. */
static void a_write_goes_to_the_leader(void)
{
	start();
	dqlitepy_handle session = session_on(follower), statement = 0, rows = 0;
	CHECK_OK(dqlitepy_session_set_read_mode(session, DQLITEPY_READ_BOUNDED, 60 * 1000));
	exec(session, "CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
	for (int i = 1; i <= 50; i++) {
		exec(session, "INSERT INTO t(b) VALUES(7)");
		CHECK_INT(number(session, "SELECT count(*) FROM t"), i);
		CHECK_INT(number(session, "SELECT last_insert_rowid()"), i);
	}
	CHECK_INT(number(session, "INSERT INTO t(b) VALUES(8) RETURNING a"), 51);
	CHECK_INT(number(session, "SELECT b FROM t WHERE a = 51"), 8);
	exec(session, "BEGIN; DELETE FROM t WHERE a = 51");
	CHECK_INT(number(session, "SELECT count(*) FROM t"), 50);
	exec(session, "ROLLBACK");
	CHECK_INT(number(session, "SELECT count(*) FROM t"), 51);
	CHECK_OK(dqlitepy_session_prepare(session, "SELECT b FROM t WHERE a = ?", -1, &statement, NULL));
	for (int i = 51; i >= 50; i--) {
		int64_t value = 0;
		CHECK_OK(dqlitepy_statement_bind_int64(statement, 1, i));
		CHECK_OK(dqlitepy_statement_query(statement, &rows));
		CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
		CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &value));
		CHECK_INT(value, i - 43);
		CHECK_OK(dqlitepy_rows_close(rows));
	}
	CHECK_OK(dqlitepy_statement_finalize(statement));
	/* From here on the session has what no other connection has. */
	exec(session, "CREATE TEMP TABLE own(a); INSERT INTO own VALUES(3)");
	CHECK_INT(number(session, "SELECT a FROM own"), 3);
	exec(session, "PRAGMA case_sensitive_like = 1");
	CHECK_INT(number(session, "SELECT 'A' LIKE 'a'"), 0);
	end_cluster();
}

/* The leader knows better, unless it must not be asked. */
static void errors(void)
{
	start();
	dqlitepy_handle session = session_on(follower);
	exec(session, "CREATE TABLE t(a)");
	CHECK_RC(dqlitepy_session_set_read_mode(session, 3, 0), DQLITEPY_INVALID);
	CHECK_RC(dqlitepy_session_set_read_mode(session, DQLITEPY_READ_LOCAL_ONLY, 0), DQLITEPY_INVALID);
	CHECK_RC(dqlitepy_session_set_read_mode(nodes[0], 0, 0), DQLITEPY_INVALID);
	CHECK_RC(dqlitepy_node_set_read_mode(session, 0, 0), DQLITEPY_INVALID);
	for (int flag = 0; flag <= DQLITEPY_READ_LOCAL_ONLY; flag += DQLITEPY_READ_LOCAL_ONLY) {
		dqlitepy_handle rows = 0;
		CHECK_OK(dqlitepy_session_set_read_mode(session, DQLITEPY_READ_LINEARIZABLE | flag, 0));
		CHECK_RC(dqlitepy_session_query(session, "SELECT nonsense FROM t", -1, &rows), DQLITEPY_SQL + 1);
		CHECK_ERROR_HAS("nonsense");
		CHECK_RC(dqlitepy_session_query(session, "SELECT * FROM", -1, &rows), DQLITEPY_SQL + 1);
		CHECK_INT(number(session, "SELECT count(*) FROM t"), 0);
	}
	CHECK_OK(dqlitepy_session_close(session));
	CHECK_OK(dqlitepy_session_open_addresses(members, "test.db", &session));
	CHECK_OK(dqlitepy_session_set_read_mode(session, DQLITEPY_READ_LINEARIZABLE, 0));
	CHECK_INT(number(session, "SELECT count(*) FROM t"), 0);
	uint64_t version = 0, current = 0;
	CHECK_OK(dqlitepy_session_await_change(session, 0, &version));
	CHECK_OK(dqlitepy_session_database_version(session, &current));
	CHECK(version > 0 && current >= version);
	end_cluster();
}

/* Rows of many messages, their end in the middle, and the session afterwards. */
static void many_rows(void)
{
	start();
	dqlitepy_handle session = session_on(follower), rows = 0;
	exec(session, "CREATE TABLE t(a, b); INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) "
		      "SELECT i, hex(zeroblob(50)) FROM n");
	CHECK_OK(dqlitepy_session_set_read_mode(session, LOCAL_LINEARIZABLE, 0));
	for (int round = 0; round < 3; round++) {
		int64_t value = 0, sum = 0;
		CHECK_OK(dqlitepy_session_query(session, "SELECT a, b FROM t", -1, &rows));
		if (round == 1)
			CHECK_INT(number(session, "SELECT 1"), 1);
		while (dqlitepy_rows_step(rows) == DQLITEPY_ROW) {
			CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &value));
			sum += value;
		}
		CHECK_INT(sum, 200010000);
		CHECK_OK(dqlitepy_rows_close(rows));
		CHECK_OK(dqlitepy_session_query(session, "SELECT a, b FROM t", -1, &rows));
		CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
		CHECK_OK(dqlitepy_rows_close(rows));
		CHECK_INT(number(session, "SELECT count(*) FROM t"), 20000);
	}
	end_cluster();
}

/* dqlitepy_node_query, by the handle's mode, from several threads. */
static void *read_on_node(void *sum)
{
	for (int i = 0; i < 200; i++) {
		char *json = NULL;
		if (dqlitepy_node_query(nodes[follower], "SELECT sum(a) AS s FROM t", &json) != DQLITEPY_OK || !strstr(json, "42"))
			atomic_fetch_add((atomic_int *)sum, 1);
		dqlitepy_free(json);
	}
	return NULL;
}

static void a_node_handle_reads_locally(void)
{
	pthread_t threads[4];
	atomic_int wrong = 0;
	start();
	CHECK_OK(dqlitepy_node_set_read_mode(nodes[follower], LOCAL_LINEARIZABLE, 0));
	CHECK_OK(dqlitepy_node_open_db(nodes[follower], "test.db"));
	CHECK_EXEC(nodes[follower], "CREATE TABLE t(a)");
	CHECK_EXEC(nodes[follower], "INSERT INTO t VALUES(42)");
	for (int i = 0; i < 4; i++)
		pthread_create(&threads[i], NULL, read_on_node, &wrong);
	for (int i = 0; i < 4; i++)
		pthread_join(threads[i], NULL);
	CHECK_INT(wrong, 0);
	CHECK_INT(counted(follower, "linearizable_reads_total"), 800);
	CHECK_OK(dqlitepy_node_set_read_mode(nodes[follower], LOCAL_BOUNDED, 100));
	CHECK_EXEC(nodes[follower], "UPDATE t SET a = 43");
	CHECK_JSON(nodes[follower], "SELECT a FROM t", "[{\"a\": 43}]");
	end_cluster();
}

static uint64_t version_after(dqlitepy_handle session, uint64_t since)
{
	uint64_t version = 0;
	CHECK_OK(dqlitepy_session_await_change(session, since, &version));
	CHECK(version > since);
	return version;
}

static void *write_later(void *session)
{
	usleep(200 * 1000);
	try(*(dqlitepy_handle *)session, "UPDATE t SET a = a + 1");
	return NULL;
}

static void a_change_is_reported_on_every_member(void)
{
	pthread_t thread;
	start();
	dqlitepy_handle writer = session_on(leader), sessions[NODES], other = 0;
	uint64_t known[NODES] = { 0 }, version = 0;
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	for (int i = 0; i < NODES; i++) {
		sessions[i] = session_on(i);
		CHECK_OK(dqlitepy_session_set_read_mode(sessions[i], DQLITEPY_READ_BOUNDED, 3600 * 1000));
	}
	for (int round = 0; round < 5; round++) {
		pthread_create(&thread, NULL, write_later, &writer);
		for (int i = 0; i < NODES; i++) {
			/* Without a write nothing more comes, once the writes of before are known. */
			while (number(sessions[i], "SELECT a FROM t") <= round)
				known[i] = version_after(sessions[i], known[i]);
		}
		pthread_join(thread, NULL);
	}
	for (int i = 0; i < NODES; i++)
		known[i] = version_after(sessions[i], 0);
	CHECK_INT(known[0], known[1]);
	CHECK_INT(known[1], known[2]);
	/* Other databases do not matter. */
	CHECK_OK(dqlitepy_session_open(nodes[follower], "other.db", &other));
	exec(other, "CREATE TABLE u(a)");
	CHECK_OK(dqlitepy_session_set_timeout(sessions[0], 300));
	CHECK_RC(dqlitepy_session_await_change(sessions[0], known[0], &version), DQLITEPY_TIMEOUT);
	CHECK_INT(version, 0);
	end_cluster();
}

static int64_t watched(dqlitepy_handle watcher)
{
	dqlitepy_handle rows = 0;
	int64_t value = 0;
	CHECK_OK(dqlitepy_watcher_next(watcher, 60 * 1000, &rows));
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &value));
	CHECK_OK(dqlitepy_rows_close(rows));
	return value;
}

static void a_watcher_outlives_its_session(void)
{
	static const char request[] = "\x0f\0\0\0SELECT a FROM t\0\0\0";
	start();
	dqlitepy_handle writer = session_on(leader), session = session_on(follower), plain = 0, packed = 0, rows = 0;
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
	CHECK_OK(dqlitepy_watcher_open(session, "SELECT a FROM t", -1, NULL, 0, &plain));
	CHECK_OK(dqlitepy_watcher_open_request(session, request, sizeof request, &packed));
	CHECK_OK(dqlitepy_session_close(session));
	CHECK_INT(watched(plain), 1);
	CHECK_RC(dqlitepy_watcher_next(plain, 10, &rows), DQLITEPY_TIMEOUT);
	CHECK_RC(dqlitepy_lease_close(plain), DQLITEPY_INVALID);
	exec(writer, "UPDATE t SET a = 2");
	CHECK_INT(watched(plain), 2);
	dqlitepy_completion answer;
	CHECK_OK(dqlitepy_watcher_next(packed, 60 * 1000, &rows));
	CHECK_OK(dqlitepy_rows_answer(rows, 0, &answer));
	CHECK(answer.tail > 8 && answer.message[answer.tail - 8] == 2);
	dqlitepy_free(answer.message);
	CHECK_OK(dqlitepy_rows_close(rows));
	CHECK_OK(dqlitepy_watcher_close(plain));
	CHECK_OK(dqlitepy_watcher_close(packed));
	end_cluster();
}

static void a_change_is_reported_at_once(void)
{
	start();
	dqlitepy_handle writer = session_on(leader), other = session_on(follower);
	exec(writer, "CREATE TABLE t(a)");
	uint64_t known = version_after(other, 0);
	int slow = 0;
	for (int i = 0; i < 60; i++) {
		exec(writer, "INSERT INTO t VALUES(0)");
		double began = now();
		known = version_after(other, known);
		slow += now() - began > 0.05;
	}
	/* At first the leader does not know yet that somebody waits. */
	check_delay("the number of slow wake-ups", slow, 20);
	end_cluster();
}

/* Without a thread for each, and each with one result. */
static void a_queue_waits_for_changes(void)
{
	enum { MANY = 500 };
	static dqlitepy_completion done[MANY];
	start();
	dqlitepy_handle queue = 0, session = session_on(follower);
	uint64_t count = 0, got = 0;
	exec(session, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	uint64_t version = version_after(session, 0);
	/* The last write of before may still be on its way. */
	CHECK_OK(dqlitepy_session_set_timeout(session, 1000));
	while (dqlitepy_session_await_change(session, version, &count) == DQLITEPY_OK)
		version = count;
	CHECK_OK(dqlitepy_queue_open(0, &queue));
	for (uint64_t i = 0; i < MANY; i++)
		CHECK_OK(dqlitepy_queue_session_await_change(queue, i, session, version));
	CHECK_OK(dqlitepy_queue_poll(queue, done, MANY, &count));
	CHECK_INT(count, 0);
	CHECK_OK(dqlitepy_queue_cancel(queue, 0));
	CHECK_OK(dqlitepy_queue_poll(queue, done, MANY, &count));
	CHECK_INT(count, 1);
	CHECK_INT(done[0].code, DQLITEPY_INTERRUPTED);
	dqlitepy_free(done[0].message);
	exec(session, "UPDATE t SET a = 1");
	for (double end = now() + 20; got < MANY - 1 && now() < end; got += count) {
		CHECK_OK(dqlitepy_queue_poll(queue, done, MANY, &count));
		for (uint64_t i = 0; i < count; i++) {
			CHECK_INT(done[i].code, DQLITEPY_OK);
			CHECK(done[i].tail > version);
		}
	}
	CHECK_INT(got, MANY - 1);
	CHECK_OK(dqlitepy_queue_session_await_change(queue, 7, session, UINT64_MAX));
	CHECK_OK(dqlitepy_node_stop(nodes[follower]));
	CHECK_OK(dqlitepy_queue_poll(queue, done, MANY, &count));
	CHECK_INT(count, 1);
	CHECK_INT(done[0].code, DQLITEPY_SHUTDOWN);
	dqlitepy_free(done[0].message);
	CHECK_RC(dqlitepy_queue_session_await_change(queue, 8, session, 0), DQLITEPY_STOPPED);
	CHECK_OK(dqlitepy_queue_close(queue));
	end_cluster();
}

static void a_read_transaction_sees_one_state(void)
{
	start();
	dqlitepy_handle writer = session_on(leader), reader = session_on(follower);
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
	for (int mode = DQLITEPY_READ_LEADER; mode <= LOCAL_BOUNDED; mode += LOCAL_BOUNDED) {
		exec(writer, "UPDATE t SET a = 1");
		CHECK_OK(dqlitepy_session_set_read_mode(reader, mode, 1000));
		CHECK_OK(dqlitepy_session_begin(reader, DQLITEPY_READ_ONLY));
		CHECK_INT(number(reader, "SELECT a FROM t"), 1);
		exec(writer, "UPDATE t SET a = 2");
		CHECK_INT(number(reader, "SELECT a FROM t"), 1);
		CHECK_RC(try(reader, "INSERT INTO t VALUES(3)"), DQLITEPY_SQL + 8);
		CHECK_RC(try(reader, "PRAGMA user_version = 5"), DQLITEPY_SQL + 8);
		CHECK_RC(try(reader, "CREATE TEMP TABLE u(a)"), DQLITEPY_SQL + 8);
		CHECK_RC(try(reader, "BEGIN"), DQLITEPY_SQL + 1);
		exec(reader, "SAVEPOINT s; RELEASE s");
		CHECK_INT(number(reader, "SELECT a FROM t"), 1);
		int inside = 0;
		CHECK_OK(dqlitepy_session_in_transaction(reader, &inside));
		CHECK_INT(inside, 1);
		CHECK_OK(dqlitepy_session_commit(reader));
		CHECK_OK(dqlitepy_session_in_transaction(reader, &inside));
		CHECK_INT(inside, 0);
		exec(writer, "UPDATE t SET a = 1");
		exec(reader, "UPDATE t SET a = a + 1");
		CHECK_INT(number(reader, "SELECT a FROM t"), 2);
		exec(reader, " begin transaction read only ; SELECT 1; ROLLBACK");
	}
	end_cluster();
}

/* Other readers see the changes meanwhile. */
static void a_long_read_keeps_its_snapshot(void)
{
	start();
	dqlitepy_handle writer = session_on(leader), reader = session_on(follower), idle = session_on(follower);
	exec(writer, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
	CHECK_OK(dqlitepy_session_set_read_mode(reader, LOCAL_LINEARIZABLE, 0));
	CHECK_OK(dqlitepy_session_set_read_mode(idle, LOCAL_LINEARIZABLE, 0));
	CHECK_OK(dqlitepy_session_begin(reader, DQLITEPY_READ_ONLY));
	CHECK_INT(number(reader, "SELECT a FROM t"), 1);
	double began = now();
	while (now() - began < 11) {
		exec(writer, "UPDATE t SET a = randomblob(1000000)");
		CHECK_INT(number(idle, "SELECT length(a) FROM t"), 1000000);
		usleep(200 * 1000);
	}
	CHECK_INT(number(reader, "SELECT a FROM t"), 1);
	CHECK_OK(dqlitepy_session_rollback(reader));
	CHECK_INT(number(reader, "SELECT length(a) FROM t"), 1000000);
	end_cluster();
}

/* What is read of it meanwhile is that of before, nothing, or an error. */
static void a_database_is_deleted_under_its_readers(void)
{
	start();
	dqlitepy_handle writer = session_on(leader), idle = session_on(follower), amid = session_on(follower), rows = 0;
	exec(writer, "CREATE TABLE t(a, b); INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) "
		     "SELECT i, hex(zeroblob(100)) FROM n");
	CHECK_OK(dqlitepy_session_set_read_mode(idle, DQLITEPY_READ_LINEARIZABLE, 0));
	CHECK_OK(dqlitepy_session_set_read_mode(amid, DQLITEPY_READ_LINEARIZABLE, 0));
	CHECK_INT(number(idle, "SELECT count(*) FROM t"), 20000);
	CHECK_OK(dqlitepy_session_query(amid, "SELECT a, b FROM t", -1, &rows));
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	exec(writer, "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT");
	CHECK_INT(number(idle, "SELECT count(*) FROM sqlite_schema"), 0);
	int count = 1, code;
	while ((code = dqlitepy_rows_step(rows)) == DQLITEPY_ROW)
		count++;
	CHECK(code == DQLITEPY_RETRY || (code == DQLITEPY_DONE && count == 20000));
	dqlitepy_rows_close(rows);
	exec(writer, "CREATE TABLE new(a); INSERT INTO new VALUES(42)");
	CHECK_INT(number(idle, "SELECT a FROM new"), 42);
	CHECK_INT(number(amid, "SELECT a FROM new"), 42);
	end_cluster();
}

/* The node is gone, and the leader's process is another one's; both modes go on, and never back. */
static void reads_outlive_the_leader(void)
{
	start();
	dqlitepy_handle linear = session_on(follower), bounded = session_on(follower);
	exec(linear, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	CHECK_OK(dqlitepy_session_set_read_mode(linear, DQLITEPY_READ_LINEARIZABLE, 0));
	CHECK_OK(dqlitepy_session_set_read_mode(bounded, DQLITEPY_READ_BOUNDED, 100));
	for (int i = 1; i <= 300; i++) {
		if (i == 100) {
			dqlitepy_node_destroy(nodes[leader]);
			nodes[leader] = 0;
		}
		if (i == 200)
			CHECK_OK(dqlitepy_client_transfer(client, 0));
		exec(bounded, "UPDATE t SET a = a + 1");
		CHECK_INT(number(linear, "SELECT a FROM t"), i);
		CHECK_INT(number(bounded, "SELECT a FROM t"), i);
	}
	end_cluster();
}

#define ENDLESS "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"

static void *interrupt_later(void *session)
{
	usleep(300 * 1000);
	dqlitepy_session_interrupt(*(dqlitepy_handle *)session);
	return NULL;
}

/* Also if the leader would answer in the node's place. */
static void a_read_that_never_ends_is_ended(void)
{
	pthread_t thread;
	start();
	dqlitepy_handle session = session_on(follower), rows = 0;
	exec(session, "CREATE TABLE t(a)");
	for (int flag = 0; flag <= DQLITEPY_READ_LOCAL_ONLY; flag += DQLITEPY_READ_LOCAL_ONLY) {
		CHECK_OK(dqlitepy_session_set_read_mode(session, DQLITEPY_READ_LINEARIZABLE | flag, 0));
		CHECK_OK(dqlitepy_session_set_timeout(session, 500));
		double began = now();
		CHECK_RC(dqlitepy_session_query(session, ENDLESS, -1, &rows), DQLITEPY_TIMEOUT);
		CHECK_BEFORE_TIMER(began, NODE_TIMEOUT);
		CHECK_OK(dqlitepy_session_set_timeout(session, 0));
		began = now();
		pthread_create(&thread, NULL, interrupt_later, &session);
		CHECK_RC(dqlitepy_session_query(session, ENDLESS, -1, &rows), DQLITEPY_INTERRUPTED);
		CHECK_BEFORE_TIMER(began, NODE_TIMEOUT);
		pthread_join(thread, NULL);
		CHECK_INT(number(session, "SELECT count(*) FROM t"), 0);
	}
	/* The node stops all the same. */
	CHECK_OK(dqlitepy_session_set_timeout(session, 300));
	CHECK_RC(dqlitepy_session_query(session, ENDLESS, -1, &rows), DQLITEPY_TIMEOUT);
	double began = now();
	CHECK_OK(dqlitepy_node_stop(nodes[follower]));
	CHECK_BEFORE_TIMER(began, NODE_TIMEOUT);
	end_cluster();
}

static const struct test tests[] = {
	{ "a_follower_answers_reads", a_follower_answers_reads, 0 },
	{ "a_read_does_not_wait_for_a_heartbeat", a_read_does_not_wait_for_a_heartbeat, 0 },
	{ "a_write_goes_to_the_leader", a_write_goes_to_the_leader, 0 },
	{ "local_reads_have_the_sessions_pragmas", local_reads_have_the_sessions_pragmas, 0 },
	{ "errors", errors, 0 },
	{ "many_rows", many_rows, 0 },
	{ "a_node_handle_reads_locally", a_node_handle_reads_locally, 0 },
	{ "a_change_is_reported_on_every_member", a_change_is_reported_on_every_member, 0 },
	{ "a_change_is_reported_at_once", a_change_is_reported_at_once, 0 },
	{ "a_watcher_outlives_its_session", a_watcher_outlives_its_session, 0 },
	{ "a_queue_waits_for_changes", a_queue_waits_for_changes, 0 },
	{ "a_read_transaction_sees_one_state", a_read_transaction_sees_one_state, 0 },
	{ "a_long_read_keeps_its_snapshot", a_long_read_keeps_its_snapshot, 0 },
	{ "a_database_is_deleted_under_its_readers", a_database_is_deleted_under_its_readers, 0 },
	{ "reads_outlive_the_leader", reads_outlive_the_leader, 0 },
	{ "a_read_that_never_ends_is_ended", a_read_that_never_ends_is_ended, 0 },
	{ NULL, NULL, 0 },
};

int main(int argc, char **argv)
{
	return check_main(argc, argv, tests);
}
