/* What a host does around its calls: threads that end or are cancelled, children that are made meanwhile, several handles. */
#include "check.h"

#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

static dqlitepy_handle node, session;

static void open_session(void)
{
	node = running_node(path_in_test_dir("node"), free_address());
	CHECK_EXEC(node, "CREATE TABLE t(a)");
	CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
}

/* ---- threads that end ---- */

static pthread_key_t at_end;

/* In the first round of a thread's destructors, and in the second, when nothing of Rust's is left there. */
static void end_thread(void *rounds)
{
	if ((uintptr_t)rounds > 1) {
		pthread_setspecific(at_end, (void *)((uintptr_t)rounds - 1));
		return;
	}
	CHECK_OK(dqlitepy_session_commit(session));
	CHECK_EXEC(node, "INSERT INTO t VALUES(2)");
	CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
	CHECK_RC(dqlitepy_node_exec(77, "SELECT 1", NULL, NULL), DQLITEPY_NOTFOUND);
	CHECK_OK(dqlitepy_node_stop(node));
}

static void *begin_and_end(void *rounds)
{
	pthread_setspecific(at_end, rounds);
	CHECK_OK(dqlitepy_session_begin(session, DQLITEPY_IMMEDIATE));
	CHECK_OK(dqlitepy_session_exec(session, "INSERT INTO t VALUES(1)", -1, NULL, NULL));
	return NULL;
}

static void a_thread_that_commits_as_it_ends(void)
{
	open_session();
	CHECK_INT(pthread_key_create(&at_end, end_thread), 0);
	for (uintptr_t rounds = 1; rounds <= 2; rounds++) {
		pthread_t thread;
		CHECK_INT(pthread_create(&thread, NULL, begin_and_end, (void *)rounds), 0);
		CHECK_INT(pthread_join(thread, NULL), 0);
		CHECK_OK(dqlitepy_session_close(session));
		CHECK_OK(dqlitepy_node_start(node));
		CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
		CHECK_JSON(node, "SELECT sum(a) AS n FROM t", rounds == 1 ? "[{\"n\":3}]" : "[{\"n\":6}]");
		CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
	}
}

static atomic_int outcome = -1;

static void *count_for_long(void *ignored)
{
	(void)ignored;
	outcome = dqlitepy_session_exec(session,
					"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) INSERT INTO t "
					"SELECT count(*) FROM n",
					-1, NULL, NULL);
	pthread_testcancel();
	return NULL;
}

static int is_writing(void *other)
{
	return dqlitepy_session_exec(*(dqlitepy_handle *)other, "INSERT INTO t VALUES(1)", -1, NULL, NULL) != DQLITEPY_OK;
}

/* It ends behind its call: in the middle the process would. */
static void a_thread_that_is_cancelled(void)
{
	pthread_t thread;
	dqlitepy_handle other;
	void *result;
	open_session();
	CHECK_OK(dqlitepy_session_open(node, "test.db", &other));
	CHECK_OK(dqlitepy_session_set_busy_timeout(other, 10));
	CHECK_INT(pthread_create(&thread, NULL, count_for_long, NULL), 0);
	WAIT_UNTIL(10, is_writing, &other);
	CHECK_INT(pthread_cancel(thread), 0);
	CHECK_OK(dqlitepy_session_interrupt(session));
	CHECK_INT(pthread_join(thread, &result), 0);
	CHECK(result == PTHREAD_CANCELED);
	CHECK(outcome == DQLITEPY_INTERRUPTED || outcome == DQLITEPY_UNKNOWN);
	CHECK_EXEC(node, "INSERT INTO t VALUES(1)");
}

/* ---- signals ---- */

static atomic_int elsewhere, over;
static __thread int is_hosts;

static void take_signal(int number)
{
	(void)number;
	elsewhere += !is_hosts;
}

static void hear(void *data, int level, const char *message)
{
	(void)data, (void)level, (void)message;
}

static void mask(int how)
{
	sigset_t signals;
	sigemptyset(&signals);
	sigaddset(&signals, SIGUSR1);
	CHECK_INT(pthread_sigmask(how, &signals, NULL), 0);
}

static void *set_and_remove(void *ignored)
{
	is_hosts = 1;
	mask(SIG_UNBLOCK);
	for (double until = now() + 1; now() < until;) {
		CHECK_OK(dqlitepy_set_log_callback(hear, NULL));
		CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
	}
	over = 1;
	return ignored;
}

/* Whoever sends them blocks them, so they are for the thread that makes the calls, or for one of ours as early as it begins. */
static void no_thread_of_ours_takes_a_signal(void)
{
	pthread_t thread;
	struct sigaction action = { .sa_handler = take_signal, .sa_flags = SA_RESTART };
	CHECK_INT(sigaction(SIGUSR1, &action, NULL), 0);
	mask(SIG_BLOCK);
	CHECK_INT(pthread_create(&thread, NULL, set_and_remove, NULL), 0);
	while (!over) {
		kill(getpid(), SIGUSR1);
	}
	CHECK_INT(pthread_join(thread, NULL), 0);
	CHECK_INT(elsewhere, 0);
}

/* ---- starts ---- */

/* In a child of a process with threads, which may call no function that allocates memory. */
static int locks_held(void)
{
	enum { DESCRIPTORS = 1024 };
	int held = 0;
	for (int fd = 0; fd < DESCRIPTORS; fd++) {
		char path[40], target[4096] = "";
		snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
		if (readlink(path, target, sizeof target - 1) > 0) {
			held += strstr(target, "dqlite-lock") != NULL;
		}
	}
	return held;
}

static atomic_int started;

static void *start_and_stop(void *ignored)
{
	(void)ignored;
	for (int i = 0; i < 20; i++) {
		CHECK_OK(dqlitepy_node_stop(node));
		CHECK_OK(dqlitepy_node_start(node));
	}
	started = 1;
	return NULL;
}

/*
 * A child that had the lock would keep the next process from the directory, for as long as it lives. One that is made in the very
 * moment in which the engine opens the file has it; before, it was two of three.
 */
static void children_that_are_made_during_a_start(void)
{
	int children = 0, holders = 0;
	pthread_t thread;
	open_session();
	CHECK_INT(pthread_create(&thread, NULL, start_and_stop, NULL), 0);
	while (!started) {
		pid_t child = fork();
		if (child == 0) {
			_exit(locks_held());
		}
		children++;
		holders += wait_for_exit(child, 20) != 0;
	}
	CHECK_INT(pthread_join(thread, NULL), 0);
	CHECK(holders * 10 < children);
}

static pthread_barrier_t both;

static void *start_at_once(void *handle)
{
	pthread_barrier_wait(&both);
	CHECK_OK(dqlitepy_node_start((dqlitepy_handle)(uintptr_t)handle));
	return NULL;
}

static void a_directory_with_two_names(void)
{
	CHECK_INT(pthread_barrier_init(&both, NULL, 2), 0);
	for (int i = 0; i < 20; i++) {
		const char *address = free_address();
		char names[2][20];
		dqlitepy_handle handles[2];
		pthread_t threads[2];
		snprintf(names[0], sizeof names[0], "node%d", i);
		snprintf(names[1], sizeof names[1], "link%d", i);
		CHECK_INT(symlink(names[0], path_in_test_dir(names[1])), 0);
		for (int j = 0; j < 2; j++) {
			CHECK_OK(dqlitepy_node_create(1, address, path_in_test_dir(names[0]), &handles[j]));
			if (j == 0) { /* the link leads nowhere before */
				CHECK_OK(dqlitepy_node_start(handles[0]));
				CHECK_OK(dqlitepy_node_stop(handles[0]));
				dqlitepy_node_destroy(handles[0]);
				CHECK_OK(dqlitepy_node_create(1, address, path_in_test_dir(names[1]), &handles[0]));
			}
		}
		for (int j = 0; j < 2; j++) {
			CHECK_INT(pthread_create(&threads[j], NULL, start_at_once, (void *)(uintptr_t)handles[j]), 0);
		}
		for (int j = 0; j < 2; j++) {
			CHECK_INT(pthread_join(threads[j], NULL), 0);
		}
		dqlitepy_node_destroy(handles[0]);
		dqlitepy_node_destroy(handles[1]);
		CHECK_INT(locks_held(), 0);
	}
}

/* Who attaches to a node that runs has to name the same one as who starts it. */
static void a_second_handle_for_another_node(void)
{
	const char *dir = path_in_test_dir("node");
	dqlitepy_handle first, second;
	struct sockaddr_in6 loopback = { .sin6_family = AF_INET6, .sin6_addr = IN6ADDR_LOOPBACK_INIT };
	int probe = socket(AF_INET6, SOCK_STREAM, 0);
	if (bind(probe, (struct sockaddr *)&loopback, sizeof loopback) != 0) {
		check_skip("needs IPv6");
	}
	close(probe);
	CHECK_OK(dqlitepy_node_create(5, "[::1]:0", dir, &first));
	CHECK_OK(dqlitepy_node_start(first));
	CHECK_OK(dqlitepy_node_create(6, "[::1]:0", dir, &second));
	CHECK_RC(dqlitepy_node_start(second), DQLITEPY_INVALID);
	CHECK_ERROR_HAS("belongs to node 5");
	dqlitepy_node_destroy(second);
	CHECK_OK(dqlitepy_node_create(5, "127.0.0.1:0", dir, &second));
	CHECK_RC(dqlitepy_node_start(second), DQLITEPY_INVALID);
	dqlitepy_node_destroy(second);
	CHECK_OK(dqlitepy_node_create(5, "[::1]:0", dir, &second));
	CHECK_OK(dqlitepy_node_start(second));
	dqlitepy_node_destroy(second);
	dqlitepy_node_destroy(first);
}

static void a_start_behind_a_stop_that_had_no_time(void)
{
	open_session();
	CHECK_OK(dqlitepy_node_set_stop_timeout(node, 1));
	for (int i = 0; i < 10; i++) {
		int rc = dqlitepy_node_stop(node);
		CHECK(rc == DQLITEPY_OK || rc == DQLITEPY_TIMEOUT);
		CHECK_OK(dqlitepy_node_start(node));
	}
	CHECK_OK(dqlitepy_node_set_stop_timeout(node, 0));
}

/* ---- results ---- */

static void one_place_for_two_numbers(void)
{
	int64_t unused = 77;
	open_session();
	CHECK_OK(dqlitepy_node_exec(node, "INSERT INTO t VALUES(1), (2)", &unused, &unused));
	CHECK_INT(unused, 2);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_thread_that_commits_as_it_ends", a_thread_that_commits_as_it_ends, 0 },
		{ "a_thread_that_is_cancelled", a_thread_that_is_cancelled, 0 },
		{ "no_thread_of_ours_takes_a_signal", no_thread_of_ours_takes_a_signal, 0 },
		{ "children_that_are_made_during_a_start", children_that_are_made_during_a_start, 60 },
		{ "a_directory_with_two_names", a_directory_with_two_names, 60 },
		{ "a_second_handle_for_another_node", a_second_handle_for_another_node, 0 },
		{ "a_start_behind_a_stop_that_had_no_time", a_start_behind_a_stop_that_had_no_time, 60 },
		{ "one_place_for_two_numbers", one_place_for_two_numbers, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
