/*
 * Another thread ends a call whose statement runs on the caller's own thread. The engine then stops the statement, and the caller has
 * to get the documented code instead of SQLite's "interrupted".
 */
#include "check.h"

#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>

#define READ "SELECT count(*) FROM t WHERE a > 0"
#define WRITE "INSERT INTO u " READ

enum { ATTEMPTS = 20 };

static dqlitepy_handle node, session;
static pthread_t other;
/* Runs on another thread in the middle of this thread's next statement. */
static __thread void *(*end_call)(void *);

/*
 * The engine polls for POLLRDHUP during a statement, to see whether its client is gone. The replacement has another name in C, because
 * glibc 2.36 declares the entries of poll write-only.
 */
int watched_poll(struct pollfd *entries, nfds_t n, int timeout_ms) __asm__("poll");
int watched_poll(struct pollfd *entries, nfds_t n, int timeout_ms)
{
	if (end_call != NULL && n == 1 && (entries[0].events & POLLRDHUP) != 0) {
		CHECK_INT(pthread_create(&other, NULL, end_call, NULL), 0);
		end_call = NULL;
		timeout_ms = 20000;
	}
	struct timespec timeout = { timeout_ms / 1000, timeout_ms % 1000 * 1000000L };
	return ppoll(entries, n, timeout_ms < 0 ? NULL : &timeout, NULL);
}

static int exec(const char *sql)
{
	return dqlitepy_session_exec(session, sql, -1, NULL, NULL);
}

static int query(const char *sql)
{
	char *json = NULL;
	int rc = dqlitepy_node_query(node, sql, &json);
	dqlitepy_free(json);
	return rc;
}

static void start_node(int attempt)
{
	char name[20];
	snprintf(name, sizeof name, "node%d", attempt);
	node = running_node(path_in_test_dir(name), free_address());
	CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
	CHECK_OK(exec("CREATE TABLE t(a); CREATE TABLE u(a);"
		      "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 100) INSERT INTO t SELECT n FROM s"));
}

/* Repeats the call until its statement runs on this thread, and ends it there. Returns the call's code. */
static int end_in_the_middle(int (*call)(const char *), const char *sql, void *(*end)(void *))
{
	int rc = DQLITEPY_OK;
	end_call = end;
	while (end_call != NULL) {
		CHECK_OK(rc);
		rc = call(sql);
	}
	CHECK_INT(pthread_join(other, NULL), 0);
	return rc;
}

static void check_ended(const char *before, int (*call)(const char *), const char *sql, void *(*end)(void *), int code)
{
	int rc = DQLITEPY_OK;
	/* A statement that has just made its last step succeeds. */
	for (int attempt = 0; attempt < ATTEMPTS && rc == DQLITEPY_OK; attempt++) {
		start_node(attempt);
		CHECK_OK(exec(before));
		rc = end_in_the_middle(call, sql, end);
		if (rc != DQLITEPY_OK)
			CHECK_RC(rc, code);
		dqlitepy_session_close(session);
		dqlitepy_node_destroy(node);
	}
	CHECK_INT(rc, code);
}

static void *interrupt_node(void *unused)
{
	CHECK_OK(dqlitepy_node_interrupt(node));
	return unused;
}

static void *interrupt_session(void *unused)
{
	CHECK_OK(dqlitepy_session_interrupt(session));
	return unused;
}

static void *destroy_node(void *unused)
{
	dqlitepy_node_destroy(node);
	return unused;
}

static void an_interrupted_read(void)
{
	check_ended("", query, READ, interrupt_node, DQLITEPY_INTERRUPTED);
}

static void an_interrupted_write(void)
{
	check_ended("", exec, WRITE, interrupt_session, DQLITEPY_UNKNOWN);
}

static void an_interrupted_transaction(void)
{
	check_ended("BEGIN; INSERT INTO u VALUES (1)", exec, "INSERT INTO u VALUES (1)", interrupt_session, DQLITEPY_TRANSACTION_LOST);
}

static void a_read_on_a_destroyed_node(void)
{
	check_ended("", query, READ, destroy_node, DQLITEPY_SHUTDOWN);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "an_interrupted_read", an_interrupted_read, 60 },
		{ "an_interrupted_write", an_interrupted_write, 60 },
		{ "an_interrupted_transaction", an_interrupted_transaction, 60 },
		{ "a_read_on_a_destroyed_node", a_read_on_a_destroyed_node, 60 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
