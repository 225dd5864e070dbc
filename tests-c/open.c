/* dqlitepy_open, SQL with values, and callbacks that run as transactions. */
#include "check.h"

#include <stdio.h>

static char uri[1000];

static dqlitepy_handle open_node(const char *dir, const char *address, const char *more)
{
	dqlitepy_handle db;
	snprintf(uri, sizeof uri, "file:app.db?dir=%s&address=%s&%s", path_in_test_dir(dir), address, more);
	CHECK_OK(dqlitepy_open(uri, &db));
	return db;
}

static int insert(dqlitepy_handle db, int64_t number)
{
	const dqlitepy_value value = { .type = DQLITEPY_INTEGER, .integer = number };
	return dqlitepy_session_exec_values(db, "INSERT INTO t VALUES (?)", -1, &value, 1, NULL, NULL);
}

static int64_t sum_above(dqlitepy_handle db, int64_t least)
{
	const dqlitepy_value value = { .type = DQLITEPY_INTEGER, .integer = least };
	dqlitepy_handle rows;
	int64_t sum;
	CHECK_OK(dqlitepy_session_query_values(db, "SELECT coalesce(sum(a), 0) FROM t WHERE a > ?", -1, &value, 1, &rows));
	CHECK_INT(dqlitepy_rows_step(rows), DQLITEPY_ROW);
	CHECK_OK(dqlitepy_rows_column_int64(rows, 0, &sum));
	CHECK_OK(dqlitepy_rows_close(rows));
	return sum;
}

static void the_node_runs_until_the_shutdown(void)
{
	const char *address = free_address();
	dqlitepy_handle db = open_node("node", address, ""), client;
	CHECK_OK(dqlitepy_session_exec_values(db, "CREATE TABLE t (a); INSERT INTO t VALUES (1)", -1, NULL, 0, NULL, NULL));
	dqlitepy_handle rows;
	CHECK_RC(dqlitepy_session_exec_values(db, "INSERT INTO t VALUES (?)", -1, NULL, 0, NULL, NULL), DQLITEPY_INVALID);
	CHECK_RC(dqlitepy_session_query_values(db, "SELECT :a", -1, NULL, 0, &rows), DQLITEPY_INVALID);
	const dqlitepy_value pair[] = { { .type = DQLITEPY_INTEGER, .integer = 1 }, { .type = DQLITEPY_INTEGER, .integer = 2 } };
	CHECK_RC(dqlitepy_session_exec_values(db, "UPDATE t SET a = $2 WHERE a = $1", -1, pair, 2, NULL, NULL), DQLITEPY_INVALID);
	CHECK_OK(dqlitepy_session_exec_values(db, "SELECT '?' AS a$b -- :a", -1, NULL, 0, NULL, NULL));
	CHECK_OK(dqlitepy_session_close(db));
	CHECK_OK(dqlitepy_session_open_addresses(address, "app.db", &client));
	CHECK_OK(insert(client, 2));
	CHECK_OK(dqlitepy_session_close(client));
	CHECK_INT(metric_value(0, "dqlitepy_node_up{"), 1);

	CHECK_OK(dqlitepy_open(uri, &db));
	CHECK_OK(dqlitepy_shutdown());
	CHECK_RC(insert(db, 4), DQLITEPY_SHUTDOWN);
	CHECK_OK(dqlitepy_session_close(db));
	dqlitepy_node_destroy(running_node(path_in_test_dir("other"), address));

	CHECK_OK(dqlitepy_open(uri, &db));
	CHECK_INT(sum_above(db, 1), 2);
	CHECK_OK(dqlitepy_session_close(db));
	CHECK_OK(dqlitepy_shutdown());
}

struct work {
	const char *address;
	int runs, restarts, second, interrupts, result;
};

/* Inserts the number of its run, and `second` unless that is 0. */
static int work(void *data, dqlitepy_handle db)
{
	struct work *it = data;
	CHECK_OK(insert(db, ++it->runs));
	if (it->interrupts)
		CHECK_OK(dqlitepy_session_interrupt(db));
	if (it->runs <= it->restarts) {
		CHECK_OK(dqlitepy_shutdown());
		CHECK_OK(dqlitepy_session_close(open_node("node", it->address, "")));
	}
	return it->second ? insert(db, it->second) : it->result;
}

static void transactions_are_repeated_only_when_lost(void)
{
	const char *address = free_address();
	const struct {
		struct work work;
		int code, runs, sum;
	} cases[] = {
		{ { .second = 100 }, DQLITEPY_OK, 1, 101 },
		{ { .second = 1 }, DQLITEPY_SQL + 19, 1, 0 },
		{ { .result = -7 }, -7, 1, 0 },
		{ { .restarts = 1, .second = 100 }, DQLITEPY_OK, 2, 102 },
		{ { .restarts = 1 }, DQLITEPY_OK, 2, 2 },
		{ { .result = DQLITEPY_TRANSACTION_LOST }, DQLITEPY_TRANSACTION_LOST, 10, 0 },
		{ { .result = DQLITEPY_TRANSACTION_LOST, .interrupts = 1 }, DQLITEPY_TRANSACTION_LOST, 1, 0 },
	};
	dqlitepy_handle db;
	CHECK_OK(dqlitepy_session_close(open_node("node", address, "")));
	snprintf(uri, sizeof uri, "file:app.db?cluster=%s&replay=no", address);
	CHECK_OK(dqlitepy_open(uri, &db));
	for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
		struct work it = cases[i].work;
		it.address = address;
		CHECK_OK(dqlitepy_session_exec(db, "CREATE TABLE IF NOT EXISTS t (a UNIQUE); DELETE FROM t", -1, NULL, NULL));
		CHECK_RC(dqlitepy_session_run_transaction(db, work, &it), cases[i].code);
		if (cases[i].code > DQLITEPY_SQL)
			CHECK_ERROR_HAS("UNIQUE");
		if (cases[i].code == -7)
			CHECK_ERROR_HAS("the callback returned -7");
		CHECK_INT(it.runs, cases[i].runs);
		CHECK_INT(sum_above(db, 0), cases[i].sum);
	}
	CHECK_OK(dqlitepy_session_begin(db, DQLITEPY_DEFERRED));
	CHECK_RC(dqlitepy_session_run_transaction(db, work, NULL), DQLITEPY_MISUSE);
	CHECK_OK(dqlitepy_session_commit(db));
	CHECK_OK(dqlitepy_session_close(db));
	CHECK_OK(dqlitepy_shutdown());
}

static void a_folder_that_means_nothing_is_refused(void)
{
	const struct {
		const char *path, *more;
		int code;
	} cases[] = {
		{ "ada/app.db", "", DQLITEPY_INVALID },
		{ "bob/app.db", "", DQLITEPY_INVALID },
		{ "bob/app.db", "alias=off", DQLITEPY_INVALID },
		{ "bob/app.db", "alias=on", DQLITEPY_OK },
		{ "app.db", "replay_limit=5000", DQLITEPY_OK },
	};
	dqlitepy_handle db = open_node("node", "127.0.0.1:0", "voters=5");
	CHECK_OK(dqlitepy_session_exec(db, "CREATE TABLE t AS SELECT 7 AS a", -1, NULL, NULL));
	CHECK_OK(dqlitepy_session_close(db));
	for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
		snprintf(uri, sizeof uri, "file:%s?dir=%s&address=127.0.0.1:0&voters=5&%s", cases[i].path, path_in_test_dir("node"),
			 cases[i].more);
		CHECK_RC(dqlitepy_open(uri, &db), cases[i].code);
		if (cases[i].code != DQLITEPY_OK) {
			CHECK_ERROR_HAS("alias=yes");
			continue;
		}
		CHECK_INT(sum_above(db, 0), 7);
		CHECK_OK(dqlitepy_session_close(db));
	}
	CHECK_OK(dqlitepy_shutdown());
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "the_node_runs_until_the_shutdown", the_node_runs_until_the_shutdown, 0 },
		{ "transactions_are_repeated_only_when_lost", transactions_are_repeated_only_when_lost, 0 },
		{ "a_folder_that_means_nothing_is_refused", a_folder_that_means_nothing_is_refused, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
