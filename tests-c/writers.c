/*
 * Sessions that write at the same time. Their transactions follow each other in the log without waiting, and share its writes to the
 * disk. Each statement has its own result, whatever becomes of the others.
 */
#include "system_calls.h"
#include "three_nodes.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { WRITERS = 16, WRITES = 200 };

static atomic_int log_writes;

long on_system_call(long number, const long *a)
{
	atomic_fetch_add(&log_writes, number == SYS_io_submit);
	return real_system_call(number, a);
}

static dqlitepy_handle new_session(void)
{
	dqlitepy_handle session = 0;
	CHECK_OK(dqlitepy_session_open_addresses(members, "test.db", &session));
	return session;
}

static int try(dqlitepy_handle session, const char *sql)
{
	return dqlitepy_session_exec(session, sql, -1, NULL, NULL);
}

static long long number(const char *sql)
{
	dqlitepy_handle session = new_session(), rows = 0;
	int64_t value = -1;
	CHECK_OK(dqlitepy_session_query(session, sql, -1, &rows));
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &value));
	CHECK_OK(dqlitepy_rows_close(rows));
	CHECK_OK(dqlitepy_session_close(session));
	return value;
}

static void all_threads(void *(*run)(void *))
{
	pthread_t threads[WRITERS];
	for (intptr_t i = 0; i < WRITERS; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, run, (void *)i), 0);
	for (int i = 0; i < WRITERS; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
}

static dqlitepy_handle one_node(const char *sql)
{
	const char *address = free_address();
	dqlitepy_handle node = running_node(path_in_test_dir("node"), address);
	strcpy(members, address);
	CHECK_EXEC(node, sql);
	return node;
}

static void *insert_many(void *nothing)
{
	dqlitepy_handle session = new_session();
	for (int i = 0; i < WRITES; i++)
		CHECK_OK(try(session, "INSERT INTO t VALUES (1)"));
	CHECK_OK(dqlitepy_session_close(session));
	return nothing;
}

static void they_share_the_disk(void)
{
	dqlitepy_handle node = one_node("CREATE TABLE t(a)");
	int before = atomic_load(&log_writes);
	all_threads(insert_many);
	int writes = atomic_load(&log_writes) - before;
	if (check_runs_benchmarks() && writes > WRITERS * WRITES / 2)
		check_fail(__FILE__, __LINE__, "%d transactions took %d writes", WRITERS * WRITES, writes);
	CHECK_INT(number("SELECT count(*) FROM t"), WRITERS * WRITES);
	dqlitepy_node_destroy(node);
}

static long long last_index(void)
{
	char *json = NULL;
	long long index = -1;
	dqlitepy_handle asking = 0;
	CHECK_OK(dqlitepy_client_create(members, &asking));
	CHECK_OK(dqlitepy_client_status(asking, members, &json));
	CHECK_INT(sscanf(strstr(json, "\"last_index\""), "\"last_index\": %lld", &index), 1);
	dqlitepy_free(json);
	CHECK_OK(dqlitepy_client_close(asking));
	return index;
}

static void they_share_entries(void)
{
	dqlitepy_handle node = one_node("CREATE TABLE t(a)");
	long long before = last_index();
	all_threads(insert_many);
	long long entries = last_index() - before;
	/* Under a tool that slows everything down no statement is short. */
	if (!getenv("CHECK_UNDER") && entries > WRITERS * WRITES / 2)
		check_fail(__FILE__, __LINE__, "%d transactions took %lld entries", WRITERS * WRITES, entries);
	CHECK_INT(number("SELECT count(*) FROM t"), WRITERS * WRITES);
	dqlitepy_node_destroy(node);
}

static atomic_int inserted;

/* All threads want the same keys, and count. */
static void *compete(void *nothing)
{
	dqlitepy_handle session = new_session();
	for (int i = 0; i < WRITES; i++) {
		char sql[100];
		int64_t rows = 0;
		snprintf(sql, sizeof sql, "INSERT INTO keys VALUES (%d)", i);
		int code = try(session, sql);
		CHECK(code == DQLITEPY_OK || code == DQLITEPY_SQL + 19); /* a constraint */
		atomic_fetch_add(&inserted, code == DQLITEPY_OK);
		CHECK_OK(dqlitepy_session_exec(session, "UPDATE t SET a = a + 1", -1, NULL, &rows));
		CHECK_INT(rows, 1);
		CHECK_OK(dqlitepy_session_exec(session, "UPDATE t SET a = 0 WHERE a < 0", -1, NULL, &rows));
		CHECK_INT(rows, 0);
	}
	CHECK_OK(dqlitepy_session_close(session));
	return nothing;
}

static void each_has_its_own_result(void)
{
	dqlitepy_handle node = one_node("CREATE TABLE t(a); INSERT INTO t VALUES (0); CREATE TABLE keys(id INTEGER PRIMARY KEY)");
	all_threads(compete);
	CHECK_INT(atomic_load(&inserted), WRITES);
	CHECK_INT(number("SELECT a FROM t"), WRITERS * WRITES);
	CHECK_JSON(node, "PRAGMA integrity_check", "[{\"integrity_check\":\"ok\"}]");
	dqlitepy_node_destroy(node);
}

/* Changes of the schema, large transactions and deletions of databases between short writes. */
static void *disturb(void *number)
{
	char sql[200];
	int own = (int)(intptr_t)number;
	dqlitepy_handle session = new_session();
	for (int i = 0; i < WRITES / 4; i++) {
		if (own == 0)
			snprintf(sql, sizeof sql, i % 2 ? "DROP TABLE IF EXISTS extra" : "CREATE TABLE IF NOT EXISTS extra(a)");
		else if (own == 1)
			snprintf(sql, sizeof sql, "BEGIN IMMEDIATE; INSERT INTO t VALUES (0); INSERT INTO t VALUES (randomblob(3000000)); ROLLBACK");
		else if (own == 2)
			snprintf(sql, sizeof sql, "INSERT INTO u VALUES (randomblob(%d))", i % 10 ? 100 : 6000000);
		else
			snprintf(sql, sizeof sql, "INSERT INTO t VALUES (1)");
		CHECK_OK(try(session, sql));
	}
	CHECK_OK(dqlitepy_session_close(session));
	return NULL;
}

static void amid_other_changes(void)
{
	dqlitepy_handle node = one_node("CREATE TABLE t(a); CREATE TABLE u(a)");
	all_threads(disturb);
	CHECK_INT(number("SELECT count(*) FROM t"), (WRITERS - 3) * (WRITES / 4));
	CHECK_INT(number("SELECT count(*) FROM u"), WRITES / 4);
	CHECK_JSON(node, "PRAGMA integrity_check", "[{\"integrity_check\":\"ok\"}]");
	dqlitepy_node_destroy(node);
}

/* ---- a lead that moves ---- */

static atomic_bool over;
static atomic_int acknowledged, unknown;
static atomic_char kept[WRITERS][1 << 16]; /* keys that were acknowledged */

/* Each thread has keys of its own, and all of them count. */
static void *write_until_the_end(void *number)
{
	int own = (int)(intptr_t)number;
	dqlitepy_handle session = new_session();
	for (int i = 0; i < 1 << 16 && !atomic_load(&over); i++) {
		char sql[100];
		snprintf(sql, sizeof sql, "INSERT INTO keys VALUES (%d)", own << 16 | i);
		atomic_store(&kept[own][i], try(session, sql) == DQLITEPY_OK);
		int code = try(session, "UPDATE t SET a = a + 1");
		atomic_fetch_add(&acknowledged, code == DQLITEPY_OK);
		atomic_fetch_add(&unknown, code == DQLITEPY_UNKNOWN);
	}
	dqlitepy_session_close(session);
	return NULL;
}

/* Fills some pages at the end of the database and frees them again. */
static void *grow_and_shrink(void *number)
{
	char insert[100], delete[100];
	snprintf(insert, sizeof insert, "INSERT INTO t VALUES (%d, zeroblob(9000))", (int)(intptr_t)number);
	snprintf(delete, sizeof delete, "DELETE FROM t WHERE a = %d", (int)(intptr_t)number);
	dqlitepy_handle session = new_session();
	for (int i = 0; i < WRITES; i++) {
		CHECK_OK(try(session, insert));
		if (i < WRITES - 1)
			CHECK_OK(try(session, delete));
	}
	CHECK_OK(dqlitepy_session_close(session));
	return NULL;
}

/* Transactions that share an entry may write pages that the database has no longer at the end. */
static void members_agree_when_the_database_shrinks(void)
{
	start_cluster();
	dqlitepy_handle session = new_session();
	CHECK_OK(try(session, "PRAGMA auto_vacuum = FULL"));
	CHECK_OK(try(session, "VACUUM"));
	CHECK_OK(try(session, "CREATE TABLE t(a, b)"));
	CHECK_OK(dqlitepy_session_close(session));
	CHECK_INT(number("SELECT auto_vacuum FROM pragma_auto_vacuum"), 1);
	all_threads(grow_and_shrink);
	for (int i = 0; i < NODES; i++) {
		CHECK_OK(dqlitepy_node_open_db(nodes[i], "test.db"));
		CHECK_OK(dqlitepy_node_set_read_mode(nodes[i], DQLITEPY_READ_LINEARIZABLE | DQLITEPY_READ_LOCAL_ONLY, 0));
		CHECK_JSON(nodes[i], "SELECT count(*) AS n, sum(a) AS a, sum(length(b)) AS b FROM t", "[{\"n\": 16, \"a\": 120, \"b\": 144000}]");
		CHECK_JSON(nodes[i], "PRAGMA integrity_check", "[{\"integrity_check\": \"ok\"}]");
	}
	end_cluster();
}

enum { POOL = 48 };

static void *wait_for_the_lock(void *session)
{
	CHECK_INT(try(*(dqlitepy_handle *)session, "INSERT INTO t VALUES (1)"), DQLITEPY_SQL + 5); /* busy */
	return NULL;
}

static long long served_connections(void)
{
	long long sum = 0;
	for (int i = 0; i < NODES; i++)
		sum += metric_value(nodes[i], "dqlitepy_node_served_connections_total");
	return sum;
}

/* A session that waits asks the followers whether the leader was replaced. The others of its process must not ask as well. */
static void a_waiting_pool_shares_its_questions(void)
{
	pthread_t threads[POOL];
	dqlitepy_handle pool[POOL];
	start_cluster();
	dqlitepy_handle holder = new_session();
	CHECK_OK(try(holder, "CREATE TABLE t(a)"));
	for (int i = 0; i < POOL; i++) {
		pool[i] = new_session();
		CHECK_OK(try(pool[i], "INSERT INTO t VALUES (0); PRAGMA busy_timeout = 2000"));
	}
	CHECK_OK(try(holder, "BEGIN IMMEDIATE; INSERT INTO t VALUES (0)"));
	double start = now();
	long long before = served_connections();
	for (int i = 0; i < POOL; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, wait_for_the_lock, &pool[i]), 0);
	for (int i = 0; i < POOL; i++) {
		CHECK_INT(pthread_join(threads[i], NULL), 0);
		CHECK_OK(dqlitepy_session_close(pool[i]));
	}
	long long connections = served_connections() - before;
	/* Even while an election is due, each follower is asked at most every 10 ms. */
	if ((double)connections > (NODES - 1) * (now() - start) / 0.01)
		check_fail(__FILE__, __LINE__, "%lld connections in %.1f s", connections, now() - start);
	CHECK_OK(dqlitepy_session_close(holder));
	end_cluster();
}

static void while_the_lead_moves(void)
{
	pthread_t threads[WRITERS];
	start_cluster();
	dqlitepy_handle session = new_session();
	CHECK_OK(try(session, "CREATE TABLE t(a); INSERT INTO t VALUES (0); CREATE TABLE keys(id INTEGER PRIMARY KEY)"));
	CHECK_OK(dqlitepy_session_close(session));
	for (intptr_t i = 0; i < WRITERS; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, write_until_the_end, (void *)i), 0);
	for (int i = 0; i < 20; i++) {
		usleep(200000);
		/* Refused if that member is behind or leads already. */
		dqlitepy_client_transfer(client, (unsigned)i % NODES + 1);
	}
	atomic_store(&over, true);
	for (int i = 0; i < WRITERS; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	CHECK(atomic_load(&acknowledged) > 0);
	long long count = number("SELECT a FROM t");
	if (count < atomic_load(&acknowledged) || count > atomic_load(&acknowledged) + atomic_load(&unknown))
		check_fail(__FILE__, __LINE__, "%lld updates are there, %d were acknowledged and %d unknown", count, atomic_load(&acknowledged),
			   atomic_load(&unknown));
	long long there = 0;
	for (int i = 0; i < WRITERS; i++) {
		char sql[200];
		long long wanted = 0;
		for (int j = 0; j < 1 << 16; j++)
			wanted += atomic_load(&kept[i][j]);
		snprintf(sql, sizeof sql, "SELECT count(*) FROM keys WHERE id >> 16 = %d", i);
		there = number(sql);
		CHECK(there >= wanted);
	}
	for (unsigned i = 0; i < NODES; i++) {
		CHECK_OK(dqlitepy_node_open_db(nodes[i], "test.db"));
		CHECK_JSON(nodes[i], "PRAGMA integrity_check", "[{\"integrity_check\":\"ok\"}]");
	}
	end_cluster();
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "they_share_the_disk", they_share_the_disk, 60 },
		{ "they_share_entries", they_share_entries, 60 },
		{ "each_has_its_own_result", each_has_its_own_result, 60 },
		{ "amid_other_changes", amid_other_changes, 60 },
		{ "members_agree_when_the_database_shrinks", members_agree_when_the_database_shrinks, 60 },
		{ "a_waiting_pool_shares_its_questions", a_waiting_pool_shares_its_questions, 60 },
		{ "while_the_lead_moves", while_the_lead_moves, 60 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
