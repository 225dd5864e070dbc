/*
 * Another thread interrupts a call, or closes its handle, just before one of the call's socket operations. Each test goes through all
 * operations of a call, and the call has to return success or the documented code each time.
 */
#include "check.h"

#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define LONG_SELECT "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s) SELECT count(*) FROM s"

enum { MOST_OPERATIONS = 200 };

/* ---- the library calls these in place of libc's ---- */

static pthread_t ender;
static void (*end_call)(void);
static atomic_bool ender_done;
/* The call is ended when this reaches 0. */
static __thread int operations_left;

static void *run_ender(void *unused)
{
	end_call();
	atomic_store(&ender_done, true);
	return unused;
}

/* To close a handle, the other thread shuts the socket and then waits for the call. */
static int has_ended(void *fd)
{
	return atomic_load(&ender_done) || poll(&(struct pollfd){ .fd = *(int *)fd, .events = POLLRDHUP }, 1, 0) == 1;
}

static void count_operation(int fd)
{
	if (operations_left > 0 && --operations_left == 0) {
		atomic_store(&ender_done, false);
		CHECK_INT(pthread_create(&ender, NULL, run_ender, NULL), 0);
		WAIT_UNTIL(5, has_ended, &fd);
	}
}

ssize_t recv(int fd, void *bytes, size_t size, int flags)
{
	count_operation(fd);
	return recvfrom(fd, bytes, size, flags, NULL, NULL);
}

ssize_t send(int fd, const void *bytes, size_t size, int flags)
{
	count_operation(fd);
	return sendto(fd, bytes, size, flags, NULL, 0);
}

/* The library checks for a closed connection only 20 us or more after the last answer. This delay makes it check every time. */
int clock_gettime(clockid_t clock, struct timespec *time)
{
	if (operations_left > 0)
		usleep(20);
	return (int)syscall(SYS_clock_gettime, clock, time);
}

/* ---- handles ---- */

static const char *address, *dir;
/* The node keeps running, because `node` is a second handle of it. */
static dqlitepy_handle node, session, client;
static pthread_t reader;

static void start_node(void)
{
	dqlitepy_handle first = 0;
	address = free_address();
	dir = path_in_test_dir("node");
	CHECK_OK(dqlitepy_node_create(1, address, dir, &first));
	CHECK_OK(dqlitepy_node_set_caller_threads(first, 0));
	CHECK_OK(dqlitepy_node_start(first));
	CHECK_OK(dqlitepy_node_open_db(first, "test.db"));
	CHECK_EXEC(first, "CREATE TABLE t(a)");
}

static int exec(const char *sql)
{
	return dqlitepy_session_exec(session, sql, -1, NULL, NULL);
}

static void open_handles(void)
{
	node = running_node(dir, address);
	CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
	CHECK_OK(dqlitepy_client_create(address, &client));
}

static void begin_transaction(void)
{
	open_handles();
	CHECK_OK(exec("BEGIN; INSERT INTO t VALUES (1)"));
}

static void *read_for_long(void *unused)
{
	char *json = NULL;
	CHECK(dqlitepy_node_query(node, LONG_SELECT, &json) != DQLITEPY_OK);
	return unused;
}

/* The next read of the handle has to open a spare connection. */
static void keep_handle_busy(void)
{
	open_handles();
	double since = cpu_seconds();
	CHECK_INT(pthread_create(&reader, NULL, read_for_long, NULL), 0);
	WAIT_UNTIL(10, has_computed, &since);
}

static void interrupt_calls(void)
{
	CHECK_OK(dqlitepy_node_interrupt(node));
	CHECK_OK(dqlitepy_session_interrupt(session));
	CHECK_OK(dqlitepy_client_interrupt(client));
}

static void close_handles(void)
{
	dqlitepy_client_close(client);
	dqlitepy_node_destroy(node);
	dqlitepy_session_close(session);
}

/* ---- tests ---- */

struct call {
	void (*prepare)(void);
	int (*make)(void);
	int interrupted; /* the code after an interrupt */
	bool writes;	 /* DQLITEPY_UNKNOWN is right, too */
};

static void end_at_each_operation(struct call call, void (*end)(void), int code)
{
	int ended = 0;
	end_call = end;
	for (int operation = 1; operation < MOST_OPERATIONS; operation++) {
		call.prepare();
		operations_left = operation;
		int rc = call.make();
		bool was_ended = operations_left == 0;
		operations_left = 0;
		if (rc != DQLITEPY_OK && !(was_ended && (rc == code || (call.writes && rc == DQLITEPY_UNKNOWN))))
			check_fail(__FILE__, __LINE__, "operation %d: code %d instead of %d: %s", operation, rc, code, last_error_text());
		ended += rc == code;
		if (was_ended)
			CHECK_INT(pthread_join(ender, NULL), 0);
		close_handles();
		if (call.prepare == keep_handle_busy)
			CHECK_INT(pthread_join(reader, NULL), 0);
		if (!was_ended) {
			CHECK(ended > 0);
			return;
		}
	}
	check_fail(__FILE__, __LINE__, "the call makes more than %d operations", MOST_OPERATIONS);
}

static void check_call(struct call call)
{
	start_node();
	end_at_each_operation(call, interrupt_calls, call.interrupted);
	end_at_each_operation(call, close_handles, DQLITEPY_SHUTDOWN);
}

/* Closing a client lets its calls finish. */
static void check_client_call(int (*make)(void))
{
	start_node();
	end_at_each_operation((struct call){ .prepare = open_handles, .make = make }, interrupt_calls, DQLITEPY_INTERRUPTED);
}

static int query(void)
{
	char *json = NULL;
	int rc = dqlitepy_node_query(node, "SELECT count(*) FROM t", &json);
	dqlitepy_free(json);
	return rc;
}

static int insert(void)
{
	return exec("INSERT INTO t VALUES (1)");
}

static int open_database(void)
{
	return dqlitepy_node_open_db(node, "other.db");
}

static int dump(void)
{
	return dqlitepy_session_dump(session, path_in_test_dir("copy.db"), NULL, NULL);
}

static int list_members(void)
{
	char *json = NULL;
	int rc = dqlitepy_client_cluster(client, &json);
	dqlitepy_free(json);
	return rc;
}

static int ask_for_status(void)
{
	char *json = NULL;
	int rc = dqlitepy_client_status(client, address, &json);
	dqlitepy_free(json);
	return rc;
}

static void a_read(void)
{
	check_call((struct call){ open_handles, query, DQLITEPY_INTERRUPTED, false });
}

static void a_read_on_a_spare_connection(void)
{
	check_call((struct call){ keep_handle_busy, query, DQLITEPY_INTERRUPTED, false });
}

static void a_write(void)
{
	check_call((struct call){ open_handles, insert, DQLITEPY_INTERRUPTED, true });
}

static void a_write_in_a_transaction(void)
{
	check_call((struct call){ begin_transaction, insert, DQLITEPY_TRANSACTION_LOST, false });
}

static void opening_a_database(void)
{
	check_call((struct call){ open_handles, open_database, DQLITEPY_INTERRUPTED, false });
}

static void a_dump(void)
{
	check_call((struct call){ open_handles, dump, DQLITEPY_INTERRUPTED, false });
}

static void the_list_of_members(void)
{
	check_client_call(list_members);
}

static void the_status_of_a_node(void)
{
	check_client_call(ask_for_status);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_read", a_read, 60 },
		{ "a_read_on_a_spare_connection", a_read_on_a_spare_connection, 60 },
		{ "a_write", a_write, 60 },
		{ "a_write_in_a_transaction", a_write_in_a_transaction, 60 },
		{ "opening_a_database", opening_a_database, 60 },
		{ "a_dump", a_dump, 60 },
		{ "the_list_of_members", the_list_of_members, 60 },
		{ "the_status_of_a_node", the_status_of_a_node, 60 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
