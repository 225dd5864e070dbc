/* A forked child makes its own sessions, queues and nodes, whatever the threads of its parent were doing. */
#include "check.h"

#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { BUSY = 7, CHILDREN = 40 };

static const char *address, *dir, *other_address;
static dqlitepy_handle node, shared_session, restarted;
static atomic_int enough;
static int child_number;

/* Runs `body` in a child that ends with exit(), so that the library's destructors run too. */
static pid_t start_child(void (*body)(void))
{
	pid_t pid = fork();
	CHECK(pid >= 0);
	if (pid == 0) {
		alarm(200);
		body();
		exit(0);
	}
	return pid;
}

static void in_child(void (*body)(void))
{
	CHECK_INT(wait_for_exit(start_child(body), 40), 0);
}

static void start_parent(void)
{
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
	check_skip("the sanitizers do not support threads in a child that was forked among threads");
#endif
	address = free_address(), other_address = free_address(), dir = path_in_test_dir("node");
	node = running_node(dir, address);
	CHECK_EXEC(node, "CREATE TABLE t(a); CREATE TABLE busy(a)");
	CHECK_OK(dqlitepy_session_open(node, "test.db", &shared_session));
}

static const char *own_path(const char *kind)
{
	char name[40];
	snprintf(name, sizeof name, "%s-%d", kind, child_number);
	return path_in_test_dir(name);
}

static void run(dqlitepy_handle session, const char *sql)
{
	CHECK_OK(dqlitepy_session_exec(session, sql, -1, NULL, NULL));
}

static void run_in_queue(dqlitepy_handle session, const char *sql)
{
	dqlitepy_handle queue = 0;
	dqlitepy_completion done;
	uint64_t count = 0;
	struct pollfd ready = { .events = POLLIN };
	CHECK_OK(dqlitepy_queue_open(0, &queue));
	CHECK_OK(dqlitepy_queue_fd(queue, &ready.fd));
	CHECK_OK(dqlitepy_queue_session_exec(queue, 1, session, sql, -1, NULL, 0));
	while (count == 0) {
		CHECK_INT(poll(&ready, 1, 100000), 1);
		CHECK_OK(dqlitepy_queue_poll(queue, &done, 1, &count));
	}
	CHECK_INT(done.code, DQLITEPY_OK);
	CHECK_OK(dqlitepy_queue_close(queue));
}

static void count_message(void *count, int level, const char *message)
{
	(void)level, (void)message;
	atomic_fetch_add((atomic_int *)count, 1);
}

/* ---- among busy threads ---- */

static void *be_busy(void *number)
{
	static atomic_int messages;
	const char *seed = path_in_test_dir("seed.db");
	dqlitepy_handle session = 0;
	CHECK_OK(dqlitepy_session_open(node, (uintptr_t)number == 0 ? "restored.db" : "test.db", &session));
	while (!atomic_load(&enough)) {
		char *text = NULL;
		switch ((uintptr_t)number) {
		case 0: /* children open the same file */
			CHECK_OK(dqlitepy_session_restore(session, seed, DQLITEPY_RESTORE_REPLACE, NULL, NULL, NULL));
			break;
		case 1:
		case 2: /* these two wait for each other */
			run(shared_session, "SELECT randomblob(100)");
			break;
		case 3:
			run_in_queue(session, "INSERT INTO busy VALUES(randomblob(100))");
			break;
		case 4:
			CHECK_OK(dqlitepy_metrics(DQLITEPY_METRICS_JSON, &text));
			break;
		case 5:
			CHECK_OK(dqlitepy_set_log_callback(count_message, &messages));
			CHECK_OK(dqlitepy_set_tls(NULL, NULL, NULL));
			break;
		default:
			CHECK_OK(dqlitepy_node_start(restarted));
			CHECK_OK(dqlitepy_node_stop(restarted));
		}
		dqlitepy_free(text);
		usleep(100);
	}
	CHECK_OK(dqlitepy_session_close(session));
	return NULL;
}

static void *write_in_thread(void *session)
{
	run_in_queue(*(dqlitepy_handle *)session, "INSERT INTO t VALUES(1)");
	return NULL;
}

static void use_everything(void)
{
	static atomic_int messages;
	dqlitepy_handle session = 0, client = 0, copy = 0;
	pthread_t threads[3];
	char *text = NULL;
	CHECK_OK(dqlitepy_set_log_callback(count_message, &messages));
	CHECK_OK(dqlitepy_session_open_addresses(address, "test.db", &session));
	CHECK_RC(dqlitepy_session_close(shared_session), DQLITEPY_MISUSE);
	run(session, "INSERT INTO t VALUES(1)");
	/* New threads get the stacks of the parent's threads. */
	for (int i = 0; i < 3; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, write_in_thread, &session), 0);
	for (int i = 0; i < 3; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	CHECK_OK(dqlitepy_client_create(address, &client));
	CHECK_OK(dqlitepy_client_leader(client, &text));
	CHECK_TEXT(text, address);
	CHECK_OK(dqlitepy_metrics(DQLITEPY_METRICS_JSON, &text));
	if (child_number % 2 == 0)
		return;
	dqlitepy_handle own = running_node(own_path("node"), other_address);
	CHECK_OK(dqlitepy_session_open(own, "test.db", &copy));
	CHECK_OK(dqlitepy_session_restore(copy, path_in_test_dir("seed.db"), 0, NULL, NULL, NULL));
	CHECK_EXEC(own, "INSERT INTO t VALUES(5)");
	CHECK_JSON(own, "SELECT a FROM t", "[{\"a\":5}]");
	CHECK_OK(dqlitepy_session_dump(session, own_path("dump"), NULL, NULL));
	dqlitepy_node_destroy(own);
	CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
	CHECK(atomic_load(&messages) > 0);
}

static void children_of_a_busy_parent(void)
{
	pthread_t threads[BUSY];
	char want[40];
	start_parent();
	CHECK_OK(dqlitepy_session_dump(shared_session, path_in_test_dir("seed.db"), NULL, NULL));
	CHECK_OK(dqlitepy_node_create(1, free_address(), path_in_test_dir("restarted"), &restarted));
	for (uintptr_t i = 0; i < BUSY; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, be_busy, (void *)i), 0);
	for (child_number = 0; child_number < CHILDREN; child_number++)
		in_child(use_everything);
	atomic_store(&enough, 1);
	for (int i = 0; i < BUSY; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	snprintf(want, sizeof want, "[{\"n\":%d}]", 4 * CHILDREN);
	CHECK_JSON(node, "SELECT count(*) AS n FROM t", want);
	dqlitepy_node_destroy(restarted);
	dqlitepy_node_destroy(node);
}

/* ---- handles ---- */

static void make_handles_and_fork(void)
{
	dqlitepy_handle inherited = shared_session, closed = 0;
	CHECK_OK(dqlitepy_session_open_addresses(address, "test.db", &closed));
	CHECK_OK(dqlitepy_session_open_addresses(address, "test.db", &shared_session));
	CHECK_OK(dqlitepy_session_close(closed));
	CHECK_RC(dqlitepy_session_close(closed), DQLITEPY_NOTFOUND);
	CHECK_RC(dqlitepy_session_close(inherited), DQLITEPY_MISUSE);
	CHECK_ERROR_HAS("forked");
	CHECK_RC(dqlitepy_node_stop(node), DQLITEPY_MISUSE);
	if (++child_number < 3)
		in_child(make_handles_and_fork);
	run(shared_session, "INSERT INTO t VALUES(1)");
}

static void three_generations(void)
{
	start_parent();
	in_child(make_handles_and_fork);
	CHECK_JSON(node, "SELECT count(*) AS n FROM t", "[{\"n\":3}]");
	dqlitepy_node_destroy(node);
}

/* ---- the parent's directory ---- */

static int to_child[2], to_parent[2];

static void take_over(void)
{
	dqlitepy_handle own = 0;
	char byte;
	CHECK_OK(dqlitepy_node_create(1, address, dir, &own));
	CHECK(dqlitepy_node_start(own) != DQLITEPY_OK);
	CHECK_INT(write(to_parent[1], "x", 1), 1);
	CHECK_INT(read(to_child[0], &byte, 1), 1);
	CHECK_OK(dqlitepy_node_start(own));
	CHECK_OK(dqlitepy_node_open_db(own, "test.db"));
	CHECK_EXEC(own, "INSERT INTO t VALUES(2)");
	dqlitepy_node_destroy(own);
}

static void a_child_takes_the_node_over(void)
{
	char byte;
	start_parent();
	CHECK(pipe(to_child) == 0 && pipe(to_parent) == 0);
	pid_t child = start_child(take_over);
	close(to_parent[1]);
	CHECK_INT(read(to_parent[0], &byte, 1), 1);
	CHECK_EXEC(node, "INSERT INTO t VALUES(1)");
	dqlitepy_node_destroy(node);
	CHECK_INT(write(to_child[1], "x", 1), 1);
	CHECK_INT(wait_for_exit(child, 40), 0);
	node = running_node(dir, address);
	CHECK_JSON(node, "SELECT a FROM t", "[{\"a\":1},{\"a\":2}]");
	dqlitepy_node_destroy(node);
}

static void insert_random_number(void)
{
	node = running_node(dir, address);
	CHECK_EXEC(node, "INSERT INTO t VALUES(random())");
	dqlitepy_node_destroy(node);
}

static void children_get_different_random_numbers(void)
{
	start_parent();
	CHECK_EXEC(node, "INSERT INTO t VALUES(random())");
	dqlitepy_node_destroy(node);
	for (int i = 0; i < 3; i++)
		in_child(insert_random_number);
	node = running_node(dir, address);
	CHECK_JSON(node, "SELECT count(DISTINCT a) AS n FROM t", "[{\"n\":4}]");
	dqlitepy_node_destroy(node);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "children_of_a_busy_parent", children_of_a_busy_parent, 100 },
		{ "three_generations", three_generations, 0 },
		{ "a_child_takes_the_node_over", a_child_takes_the_node_over, 0 },
		{ "children_get_different_random_numbers", children_get_different_random_numbers, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
