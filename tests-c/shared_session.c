/* Threads share one session. The stored rows must be exactly those of the calls that have succeeded. */
#include "check.h"

#include <pthread.h>
#include <sched.h>
#include <stdio.h>

enum { THREADS = 6, CALLS = 150, CONSTRAINT = DQLITEPY_SQL + 19, OWN_FAILURE = -7 };
enum step { INSERT, BATCH, READ, SKIP_DUPLICATE, TRY_COMMIT, NEST, SKIP_CONFLICT, SKIP_TRIGGER, STEPS };

typedef int (*runner)(dqlitepy_handle, dqlitepy_transaction_callback, void *);

struct client {
	dqlitepy_handle db;
	runner run;
	uint64_t dice;
	int number, call;
	/* What the model expects of the present call, and the rows of each call. */
	int code, runs, rows[CALLS];
};

static int execute(dqlitepy_handle db, const char *sql)
{
	return dqlitepy_session_exec(db, sql, -1, NULL, NULL);
}

static dqlitepy_handle open_database(const char *address, int number)
{
	char uri[1000];
	dqlitepy_handle db;
	snprintf(uri, sizeof uri, "file:%d.db?dir=%s&address=%s&replay=%s", number, path_in_test_dir("node"), address, number ? "no" : "yes");
	CHECK_OK(dqlitepy_open(uri, &db));
	CHECK_OK(execute(db, "CREATE TABLE t (call); CREATE INDEX calls ON t (call);"
			     "CREATE TABLE once (a UNIQUE ON CONFLICT ROLLBACK); INSERT INTO once VALUES (1);"
			     "CREATE TRIGGER keep BEFORE DELETE ON once BEGIN SELECT RAISE(ROLLBACK, 'no'); END"));
	return db;
}

static dqlitepy_value key_of(const struct client *client)
{
	return (dqlitepy_value){ .type = DQLITEPY_INTEGER, .integer = client->number * CALLS + client->call };
}

static int insert(const struct client *client)
{
	const dqlitepy_value key = key_of(client);
	return dqlitepy_session_exec_values(client->db, "INSERT INTO t VALUES (?)", -1, &key, 1, NULL, NULL);
}

/* Outside a transaction, a batch would begin and commit its own. */
static int insert_batch(const struct client *client)
{
	dqlitepy_handle statement;
	int code = dqlitepy_session_prepare(client->db, "INSERT INTO t VALUES (?)", -1, &statement, NULL);
	if (code != DQLITEPY_OK)
		return code;
	CHECK_OK(dqlitepy_statement_bind_int64(statement, 1, key_of(client).integer));
	CHECK_OK(dqlitepy_statement_add_batch(statement));
	code = dqlitepy_statement_exec_batch(statement, NULL);
	CHECK_OK(dqlitepy_statement_finalize(statement));
	return code;
}

/* The rows are so large that they can arrive in several parts, between which other threads call. */
static void check_rows(const struct client *client)
{
	const dqlitepy_value key = key_of(client);
	dqlitepy_handle rows;
	CHECK_OK(dqlitepy_session_query_values(client->db, "SELECT zeroblob(70000) FROM t WHERE call = ?", -1, &key, 1, &rows));
	for (int i = 0; i < client->rows[client->call]; i++)
		CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_DONE);
	CHECK_OK(dqlitepy_rows_close(rows));
}

static int random_steps(void *data, dqlitepy_handle db)
{
	struct client *client = data;
	client->runs++;
	for (uint64_t left = next_random(&client->dice) % 7; left > 0; left--) {
		uint64_t step = next_random(&client->dice) % 2 ? INSERT : next_random(&client->dice) % STEPS;
		int refusal = client->code == DQLITEPY_OK ? CONSTRAINT : client->code;
		if (step == INSERT || step == BATCH) {
			CHECK_INT(step == INSERT ? insert(client) : insert_batch(client), client->code);
			client->rows[client->call]++;
		} else if (step == READ && client->code == DQLITEPY_OK) {
			check_rows(client);
		} else if (step == SKIP_DUPLICATE) {
			CHECK_RC(execute(db, "INSERT OR ABORT INTO once VALUES (1)"), refusal);
		} else if (step == TRY_COMMIT) {
			CHECK_RC(dqlitepy_session_commit(db), DQLITEPY_MISUSE);
		} else if (step == NEST) {
			CHECK_RC(client->run(db, random_steps, client), DQLITEPY_MISUSE);
		} else {
			CHECK_RC(execute(db, step == SKIP_CONFLICT ? "INSERT INTO once VALUES (1)" : "DELETE FROM once"), refusal);
			client->code = DQLITEPY_TRANSACTION_LOST;
			if (next_random(&client->dice) % 2)
				CHECK_OK(dqlitepy_session_rollback(db));
		}
		sched_yield();
	}
	if (next_random(&client->dice) % 4 != 0)
		return DQLITEPY_OK;
	client->code = OWN_FAILURE;
	return OWN_FAILURE;
}

static void *random_calls(void *data)
{
	struct client *client = data;
	for (client->call = 0; client->call < CALLS; client->call++) {
		if (next_random(&client->dice) % 3 == 0) {
			CHECK_OK(client->call % 2 ? insert(client) : insert_batch(client));
			client->rows[client->call] = 1;
		} else {
			client->code = DQLITEPY_OK;
			client->runs = 0;
			int code = client->run(client->db, random_steps, client);
			CHECK_INT(code, client->code);
			CHECK_INT(client->runs, 1);
			if (code != DQLITEPY_OK)
				client->rows[client->call] = 0;
		}
		check_rows(client);
	}
	return NULL;
}

static void run_model(runner run, int count)
{
	const char *address = free_address();
	const dqlitepy_handle dbs[] = { open_database(address, 0), open_database(address, 1) };
	struct client clients[THREADS];
	pthread_t threads[THREADS];
	for (int i = 0; i < count; i++) {
		clients[i] = (struct client){ .db = dbs[i % 2], .run = run, .dice = random_state(chosen_seed(1) + i), .number = i };
		CHECK_INT(pthread_create(&threads[i], NULL, random_calls, &clients[i]), 0);
	}
	for (int i = 0; i < count; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	for (int i = 0; i < count; i++)
		for (clients[i].call = 0; clients[i].call < CALLS; clients[i].call++)
			check_rows(&clients[i]);
	CHECK_OK(dqlitepy_session_close(dbs[0]));
	CHECK_OK(dqlitepy_session_close(dbs[1]));
	CHECK_OK(dqlitepy_shutdown());
}

static void a_callback_stores_all_or_nothing(void)
{
	run_model(dqlitepy_session_run_transaction, THREADS);
}

static void exclusive_callbacks_harm_no_other_thread(void)
{
	run_model(dqlitepy_session_run_exclusive, THREADS);
}

static void *insert_with_code(void *data)
{
	struct client *client = data;
	client->code = insert(client);
	return NULL;
}

static int await_other_thread(void *data, dqlitepy_handle db)
{
	pthread_t thread;
	CHECK_OK(dqlitepy_session_set_timeout(db, 50));
	CHECK_INT(pthread_create(&thread, NULL, insert_with_code, data), 0);
	CHECK_INT(pthread_join(thread, NULL), 0);
	return dqlitepy_session_set_timeout(db, 0);
}

static void another_thread_times_out(void)
{
	struct client client = { .db = open_database(free_address(), 0), .run = dqlitepy_session_run_exclusive };
	CHECK_OK(client.run(client.db, await_other_thread, &client));
	CHECK_INT(client.code, DQLITEPY_TIMEOUT);
	check_rows(&client);
	client.run = dqlitepy_session_run_transaction;
	CHECK_OK(client.run(client.db, await_other_thread, &client));
	CHECK_INT(client.code, DQLITEPY_TIMEOUT);
	check_rows(&client);
	CHECK_OK(dqlitepy_session_close(client.db));
	CHECK_OK(dqlitepy_shutdown());
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_callback_stores_all_or_nothing", a_callback_stores_all_or_nothing, 0 },
		{ "exclusive_callbacks_harm_no_other_thread", exclusive_callbacks_harm_no_other_thread, 0 },
		{ "another_thread_times_out", another_thread_times_out, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
