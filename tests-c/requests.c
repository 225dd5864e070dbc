/* Requests: statements and their results in one buffer each, blocking and on a queue. */
#include "check.h"

#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define ENDLESS "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
#define MANY "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) SELECT i FROM n"

enum { RUN = DQLITEPY_REQUEST_RUN, WHOLE = DQLITEPY_REQUEST_WHOLE, SCRIPT = DQLITEPY_REQUEST_SCRIPT, SHARED = DQLITEPY_REQUEST_SHARED };

struct head {
	int64_t id, changed;
	uint64_t rows;
	uint32_t columns, flags;
};

static dqlitepy_handle queue, session;
static dqlitepy_completion done;
static char request[1000];
static size_t size;
static int is_queued;

static void put(const void *bytes, size_t count)
{
	memcpy(request + size, bytes, count);
	size += count;
}

static void put_string(const char *text)
{
	put(&(uint32_t){ (uint32_t)strlen(text) }, 4);
	put(text, strlen(text));
}

static void entry(const char *sql, uint32_t values)
{
	put_string(sql);
	put(&values, 4);
}

static void integer(const char *name, int64_t value)
{
	if (name != NULL) {
		put("", 1);
		put_string(name);
	}
	put("\1", 1);
	put(&value, 8);
}

static int next(void)
{
	struct pollfd ready = { .events = POLLIN };
	uint64_t count = 0;
	CHECK_OK(dqlitepy_queue_fd(queue, &ready.fd));
	CHECK_INT(poll(&ready, 1, 20000), 1);
	dqlitepy_free(done.message);
	CHECK_OK(dqlitepy_queue_poll(queue, &done, 1, &count));
	CHECK_INT(count, 1);
	return done.code;
}

/* Sends the entries since the last call. */
static int send_numbered(uint64_t number, int how)
{
	size_t sent = size;
	size = 0;
	if (is_queued) {
		CHECK_OK(dqlitepy_queue_session_request(queue, number, session, how, request, sent));
		return next();
	}
	dqlitepy_free(done.message);
	int code = dqlitepy_session_request(session, number, how, request, sent, &done);
	CHECK_INT(done.code, code);
	return code;
}

static int send_as(int how)
{
	return send_numbered(0, how);
}

static int run(int how, const char *sql)
{
	entry(sql, 0);
	return send_as(how);
}

static struct head head_at(size_t offset)
{
	struct head head;
	CHECK(done.code == DQLITEPY_OK && done.tail >= offset + sizeof head);
	memcpy(&head, done.message + offset, sizeof head);
	return head;
}

static int64_t last_integer(void)
{
	int64_t value;
	CHECK(done.code == DQLITEPY_OK && done.message[done.tail - 9] == DQLITEPY_INTEGER);
	memcpy(&value, done.message + done.tail - 8, 8);
	return value;
}

static int64_t count_rows(void)
{
	CHECK_OK(run(RUN, "SELECT count(*) FROM t"));
	return last_integer();
}

static void both_ways(void (*body)(void))
{
	char uri[600];
	snprintf(uri, sizeof uri, "file:test.db?dir=%s&address=127.0.0.1:0", path_in_test_dir("node"));
	CHECK_OK(dqlitepy_queue_open(0, &queue));
	CHECK_OK(dqlitepy_queue_session_open_uri(queue, 1, "file:test.db?no_such_key=1"));
	CHECK_INT(next(), DQLITEPY_INVALID);
	CHECK_HAS(done.message, "no_such_key");
	CHECK_OK(dqlitepy_queue_session_open_uri(queue, 1, uri));
	CHECK_INT(next(), DQLITEPY_OK);
	session = done.handle;
	for (is_queued = 0; is_queued < 2; is_queued++) {
		CHECK_OK(run(RUN | SCRIPT, "DROP TABLE IF EXISTS t; CREATE TABLE t(a INT UNIQUE ON CONFLICT ROLLBACK)"));
		body();
	}
	dqlitepy_free(done.message);
	CHECK_OK(dqlitepy_session_close(session));
	CHECK_OK(dqlitepy_queue_close(queue));
	CHECK_OK(dqlitepy_shutdown());
}

#define BOTH_WAYS(name) \
	static void name##_body(void); \
	static void name(void) \
	{ \
		both_ways(name##_body); \
	} \
	static void name##_body(void)

BOTH_WAYS(names_rows_and_changes)
{
	static const char rest[] = "\1\0\0\0a" "\3\0\0\0INT" "\1\0\0\0b" "\0\0\0\0" "\1\7\0\0\0\0\0\0\0" "\3\2\0\0\0hi";
	CHECK_OK(dqlitepy_session_set_column_info(session, 1));
	entry("INSERT INTO t VALUES (?) RETURNING a", 1);
	integer(NULL, 7);
	CHECK_OK(send_as(RUN));
	struct head head = head_at(0);
	CHECK(head.id == 1 && head.changed == 1 && head.rows == 1 && head.columns == 1 && head.flags == 3);
	CHECK_OK(run(RUN, "SELECT a, 'hi' AS b FROM t"));
	CHECK_INT(done.tail, sizeof head + sizeof rest - 1);
	CHECK(memcmp(done.message + sizeof head, rest, sizeof rest - 1) == 0);
	CHECK_OK(run(RUN | DQLITEPY_REQUEST_NO_ROWS, "UPDATE t SET a = 8 RETURNING a"));
	head = head_at(0);
	CHECK(done.tail == sizeof head && head.changed == 1 && head.flags == 1);
	CHECK_OK(run(RUN, "-- nothing"));
	CHECK_INT(head_at(0).columns, 0);
}

BOTH_WAYS(values_find_their_parameters)
{
	entry("INSERT INTO t VALUES (?), (:x); SELECT sum(a) * 1000 + @x * 100 + ? * 10 + $y FROM t", 5);
	integer("x", 2), integer(NULL, 1), integer("$y", 4), integer("unused", 9), integer(NULL, 3);
	CHECK_OK(send_as(RUN | SCRIPT));
	CHECK_INT(last_integer(), 3234);
	const char *const wrong[] = { "DELETE FROM t", "DELETE FROM t WHERE ? + ?", "DELETE FROM t; SELECT ?, ?", "DELETE FROM t; SELECT 1",
				      "SELECT 1", "BEGIN", "" };
	for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
		entry(wrong[i], 1);
		integer(NULL, 1);
		CHECK_INT(send_as(RUN | SCRIPT), DQLITEPY_INVALID);
	}
	CHECK_INT(run(RUN, "DELETE FROM t WHERE :x IS NULL"), DQLITEPY_INVALID);
	CHECK_INT(run(RUN, "DELETE FROM t; SELECT 1"), DQLITEPY_SQL + 1);
	CHECK_INT(count_rows(), 2);
}

BOTH_WAYS(a_cut_request_runs_nothing)
{
	entry("INSERT INTO t VALUES (:a)", 1);
	integer("a", 1);
	for (size_t cut = size; cut-- > 0;) {
		size = cut;
		CHECK_INT(send_as(RUN), DQLITEPY_INVALID);
	}
	CHECK_INT(count_rows(), 0);
}

BOTH_WAYS(long_results)
{
	CHECK_OK(run(RUN, MANY));
	CHECK(head_at(0).rows == 20000 && last_integer() == 20000 && done.handle == 0);
	CHECK_OK(run(RUN | DQLITEPY_REQUEST_FIRST_ROWS, MANY));
	dqlitepy_handle rows = done.handle;
	uint64_t count = head_at(0).rows, answers = 0;
	CHECK(rows != 0 && count > 0 && head_at(0).flags == 0);
	do {
		if (is_queued && answers++ % 2 == 0) {
			CHECK_OK(dqlitepy_queue_rows_answer(queue, 1, rows));
			CHECK_INT(next(), DQLITEPY_OK);
		} else {
			if (is_queued) {
				CHECK_OK(dqlitepy_queue_rows_more(queue, 1, rows));
				CHECK_INT(next(), DQLITEPY_OK);
			}
			dqlitepy_free(done.message);
			CHECK_OK(dqlitepy_rows_answer(rows, 0, &done));
		}
		count += head_at(0).rows;
		CHECK(head_at(0).rows > 0 ? last_integer() == (int64_t)count : done.handle == 0);
	} while (done.handle == rows);
	CHECK_INT(count, 20000);
	CHECK_OK(dqlitepy_rows_close(rows));
}

BOTH_WAYS(whole_transactions)
{
	entry("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)", 0), entry("", 0), entry("INSERT INTO t VALUES (1)", 0);
	CHECK_INT(send_as(WHOLE | SCRIPT), DQLITEPY_SQL + 19);
	CHECK_INT(done.tail, 3);
	entry("INSERT INTO t VALUES (1), (2)", 0), entry("", 0), entry("SELECT count(*) FROM t", 0);
	CHECK_OK(send_as(WHOLE));
	CHECK(head_at(0).changed == 2 && head_at(32).changed == 0 && head_at(64).rows == 1 && last_integer() == 2);
}

BOTH_WAYS(a_transaction_stays_whole)
{
	int repeat = 7;
	CHECK_OK(send_as(DQLITEPY_REQUEST_BEGIN));
	CHECK_OK(run(RUN, "INSERT INTO t VALUES (1)"));
	CHECK_INT(run(RUN, "COMMIT"), DQLITEPY_MISUSE);
	CHECK_INT(run(RUN, "INSERT INTO t VALUES (1)"), DQLITEPY_SQL + 19);
	CHECK_INT(run(RUN, "INSERT INTO t VALUES (2)"), DQLITEPY_TRANSACTION_LOST);
	CHECK_INT(send_as(DQLITEPY_REQUEST_COMMIT), DQLITEPY_TRANSACTION_LOST);
	CHECK_OK(send_as(DQLITEPY_REQUEST_ROLLBACK));
	CHECK_OK(dqlitepy_session_may_repeat(session, 1, 0, &repeat));
	CHECK_INT(repeat, 0);
	CHECK_OK(send_as(DQLITEPY_REQUEST_ROLLBACK));
	CHECK_OK(send_as(DQLITEPY_REQUEST_BEGIN_READ_ONLY));
	CHECK_INT(run(RUN, "INSERT INTO t VALUES (3)"), DQLITEPY_SQL + 8);
	CHECK_OK(send_as(DQLITEPY_REQUEST_ROLLBACK));
	CHECK_OK(send_as(DQLITEPY_REQUEST_BEGIN_DEFERRED));
	CHECK_OK(run(RUN, "INSERT INTO t VALUES (4)"));
	CHECK_OK(send_as(DQLITEPY_REQUEST_COMMIT));
	CHECK_INT(count_rows(), 1);
}

BOTH_WAYS(a_shared_session_keeps_no_state)
{
	const char *const refused[] = { "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT a", "CREATE TEMP TABLE u(a)", "CREATE TABLE temp.u(a)",
					"ATTACH ':memory:' AS m", "PRAGMA foreign_keys = OFF", "PRAGMA busy_timeout = 1",
					"PRAGMA defer_foreign_keys = ON", "SELECT last_insert_rowid()", "INSERT INTO t VALUES (1); BEGIN",
					"EXPLAIN PRAGMA foreign_keys = OFF", "explain query plan pragma query_only(1)" };
	for (size_t i = 0; i < sizeof refused / sizeof *refused; i++) {
		CHECK_INT(run(RUN | SCRIPT | SHARED, refused[i]), DQLITEPY_MISUSE);
		CHECK_HAS(done.message, "share this session");
	}
	CHECK_INT(count_rows(), 0);
	CHECK_OK(run(RUN | SCRIPT | SHARED, "PRAGMA user_version = 3; PRAGMA journal_mode = WAL; PRAGMA table_info(t); PRAGMA foreign_keys"));
	CHECK_OK(run(RUN | SCRIPT | SHARED, "EXPLAIN PRAGMA table_info(t); EXPLAIN QUERY PLAN SELECT a = 1 FROM t"));
	CHECK_OK(run(WHOLE | SCRIPT | SHARED, "PRAGMA defer_foreign_keys = ON; SAVEPOINT a; INSERT INTO t VALUES (9); SELECT changes()"));
	CHECK_INT(last_integer(), 1);
	CHECK_OK(send_as(DQLITEPY_REQUEST_BEGIN));
	CHECK_OK(run(RUN | SHARED, "SAVEPOINT a"));
	CHECK_OK(run(RUN | SHARED, "SELECT changes()"));
	CHECK_INT(run(RUN | SHARED, "PRAGMA foreign_keys = OFF"), DQLITEPY_MISUSE);
	CHECK_OK(send_as(DQLITEPY_REQUEST_ROLLBACK));
}

static void *cancel_later(void *number)
{
	WAIT_UNTIL(20, has_computed, &(double){ cpu_seconds() });
	CHECK_OK(dqlitepy_session_cancel(session, *(uint64_t *)number));
	return NULL;
}

BOTH_WAYS(cancelled_at_any_time)
{
	pthread_t thread;
	if (is_queued) {
		entry(ENDLESS, 0);
		CHECK_OK(dqlitepy_queue_session_request(queue, 5, session, RUN, request, size));
		CHECK_OK(dqlitepy_queue_cancel(queue, 5));
		CHECK_INT(next(), DQLITEPY_INTERRUPTED);
		return;
	}
	CHECK_OK(dqlitepy_session_cancel(session, 2));
	CHECK_OK(dqlitepy_session_cancel(session, 1));
	entry("INSERT INTO t VALUES (1)", 0);
	CHECK_INT(send_numbered(2, RUN), DQLITEPY_INTERRUPTED);
	entry("INSERT INTO t VALUES (2)", 0);
	CHECK_OK(send_numbered(3, RUN));
	CHECK_INT(pthread_create(&thread, NULL, cancel_later, &(uint64_t){ 4 }), 0);
	entry(ENDLESS, 0);
	CHECK_INT(send_numbered(4, RUN), DQLITEPY_INTERRUPTED);
	CHECK_INT(pthread_join(thread, NULL), 0);
	CHECK_INT(count_rows(), 1);
}

BOTH_WAYS(a_text_may_end_with_its_nul)
{
	dqlitepy_value text = { .type = DQLITEPY_TEXT, .data = "four", .size = (uint64_t)-1 };
	CHECK_OK(dqlitepy_session_exec_values(session, "INSERT INTO t VALUES (length(?))", -1, &text, 1, NULL, NULL));
	CHECK_OK(run(RUN, "SELECT a FROM t"));
	CHECK_INT(last_integer(), 4);
}

static void a_uri_becomes_absolute(void)
{
	const char *const pairs[][2] = { { "a%?#.db", "file:///usr/a%25%3F%23.db?alias=yes" },
					 { "file:a.db?alias=no&dir=d%26", "file:///usr/a.db?dir=d%26&alias=yes" },
					 { "file:b%2Fa.db?dir=d", "file:///usr/b%2Fa.db?dir=d" },
					 { "file://localhost/a.db?dir=d", "file://localhost/a.db?dir=d" },
					 { "/a?.db", "/a?.db" } };
	char *found;
	CHECK(chdir("/usr") == 0);
	for (size_t i = 0; i < sizeof pairs / sizeof *pairs; i++) {
		CHECK_OK(dqlitepy_absolute_uri(pairs[i][0], &found));
		CHECK(strcmp(found, pairs[i][1]) == 0);
		dqlitepy_free(found);
	}
	CHECK_INT(dqlitepy_absolute_uri("file:a.db?alias=maybe", &found), DQLITEPY_INVALID);
	CHECK_INT(dqlitepy_absolute_uri("file:?dir=d", &found), DQLITEPY_INVALID);
}

static const struct test tests[] = {
	{ "a_uri_becomes_absolute", a_uri_becomes_absolute, 0 },
	{ "names_rows_and_changes", names_rows_and_changes, 0 },
	{ "values_find_their_parameters", values_find_their_parameters, 0 },
	{ "a_cut_request_runs_nothing", a_cut_request_runs_nothing, 0 },
	{ "long_results", long_results, 0 },
	{ "whole_transactions", whole_transactions, 0 },
	{ "a_transaction_stays_whole", a_transaction_stays_whole, 0 },
	{ "a_shared_session_keeps_no_state", a_shared_session_keeps_no_state, 0 },
	{ "cancelled_at_any_time", cancelled_at_any_time, 0 },
	{ "a_text_may_end_with_its_nul", a_text_may_end_with_its_nul, 0 },
	{ NULL, NULL, 0 },
};

int main(int argc, char **argv)
{
	return check_main(argc, argv, tests);
}
