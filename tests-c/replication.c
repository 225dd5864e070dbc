/*
 * The path of a write through three nodes: which thread does which part, how many system calls it takes, and what happens when a
 * part fails while the caller's thread does the loop's work.
 *
 * The functions at the top come before libc's, for the library too. The main thread is the caller.
 */
#include "system_calls.h"
#include "three_nodes.h"

#include <dlfcn.h>
#include <errno.h>
#include <linux/magic.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <unistd.h>

#define REAL(name) (__extension__(__typeof__(name) *) dlsym(RTLD_NEXT, #name))

enum { WRITES = 200, ATTEMPTS = 20, ACKNOWLEDGEMENT = 2, POPULATE_WRITE = 23 };

/* The first words of a follower's answer. */
struct answer {
	uint64_t type, size, term, rejected, index, features;
};

static _Thread_local bool is_caller;
static atomic_int first_loop;
static atomic_long wakeups, socket_reads, result_calls, prefaults;
static atomic_bool slow_threads;
/* Loops wait in io_submit while the disk is frozen. */
static atomic_bool is_frozen;
static atomic_int frozen_loops;
/* Runs when a statement on the caller's thread asks for the time. */
static void (*amid_statement)(void);

/* A fault happens once, on the caller's thread or the one that submits its writes, and is NONE afterwards. */
enum fault { NONE, LATER_TERM, RESET, SHORT_WRITE, BUSY_DISK };
static _Atomic enum fault fault;
static atomic_bool has_sent;
static atomic_long sent_first;
static bool loses_answers;
static long syncs;

static bool is_thread(const char *wanted)
{
	char name[16];
	return prctl(PR_GET_NAME, name) == 0 && strcmp(name, wanted) == 0;
}

static int has_thawed(void *nothing)
{
	(void)nothing;
	return !is_frozen;
}

static bool strikes(enum fault which)
{
	return (is_caller || is_thread("dqlite-submit")) && atomic_compare_exchange_strong(&fault, &which, NONE);
}

int epoll_pwait(int fd, struct epoll_event *events, int n, int timeout, const sigset_t *mask)
{
	int none = 0;
	atomic_compare_exchange_strong(&first_loop, &none, fd);
	wakeups += fd == first_loop;
	return REAL(epoll_pwait)(fd, events, n, timeout, mask);
}

ssize_t read(int fd, void *bytes, size_t size)
{
	struct stat file;
	bool is_open = fstat(fd, &file) == 0;
	socket_reads += is_open && S_ISSOCK(file.st_mode);
	/* An eventfd has no file type. */
	result_calls += is_open && (file.st_mode & S_IFMT) == 0;
	return REAL(read)(fd, bytes, size);
}

ssize_t recv(int fd, void *bytes, size_t size, int flags)
{
	struct answer answer;
	ssize_t n = REAL(recv)(fd, bytes, size, flags);
	if (!is_caller || n < (ssize_t)sizeof answer)
		return n;
	memcpy(&answer, bytes, sizeof answer);
	if (answer.type != ACKNOWLEDGEMENT || answer.size != sizeof answer - 16)
		return n;
	if (strikes(RESET)) {
		shutdown(fd, SHUT_RDWR);
		errno = ECONNRESET;
		return -1;
	}
	answer.term += strikes(LATER_TERM);
	answer.index = loses_answers ? 0 : answer.index;
	memcpy(bytes, &answer, sizeof answer);
	return n;
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags)
{
	static const uint64_t with_deltas = 200;
	static unsigned cuts[2];
	const struct iovec *parts = message->msg_iov;
	size_t n = message->msg_iovlen;
	/* An entry with deltas is a single buffer, which begins with the message's type. */
	bool is_entry = n > 1 || (parts[0].iov_len > 16 && memcmp(parts[0].iov_base, &with_deltas, 2) == 0);
	if (is_caller && is_entry)
		has_sent = true;
	if (!is_entry || n > 2 || !strikes(SHORT_WRITE))
		return REAL(sendmsg)(fd, message, flags);
	/* In turns: inside the header, behind it, and inside the entry. */
	unsigned cut = cuts[n - 1]++ % 3;
	const size_t single[] = { 15, 16, parts[0].iov_len - 1 };
	struct iovec less[] = { { parts[0].iov_base, n == 1 ? single[cut] : parts[0].iov_len - (cut == 0) },
				{ parts[n - 1].iov_base, cut == 2 } };
	return REAL(sendmsg)(fd, &(struct msghdr){ .msg_iov = less, .msg_iovlen = n }, flags);
}

int fdatasync(int fd)
{
	if (is_caller)
		syncs++;
	return REAL(fdatasync)(fd);
}

int gettimeofday(struct timeval *time, void *zone)
{
	if (is_caller && amid_statement != NULL)
		amid_statement();
	return REAL(gettimeofday)(time, zone);
}

int madvise(void *start, size_t size, int advice)
{
	prefaults += advice == POPULATE_WRITE ? (long)size : 0;
	return (int)syscall(SYS_madvise, start, size, advice);
}

long on_system_call(long number, const long *a)
{
	if (number == SYS_io_submit && strikes(BUSY_DISK)) {
		errno = EAGAIN;
		return -1;
	}
	result_calls += number == SYS_io_getevents;
	/* The delay is the fault under test: a thread that gets no processor. */
	if (number == SYS_io_getevents && slow_threads && !is_caller)
		usleep(30 * 1000);
	if (number == SYS_io_submit && is_frozen && is_thread("dqlite-loop")) {
		frozen_loops++;
		WAIT_UNTIL(20, has_thawed, NULL);
	}
	/* No caller may submit a write itself. */
	CHECK(number != SYS_io_submit || !is_caller);
	if (number == SYS_io_submit && is_thread("dqlite-submit"))
		sent_first += has_sent;
	return real_system_call(number, a);
}

static long acknowledged, unknown;

static int insert(void)
{
	has_sent = false;
	int code = dqlitepy_node_exec(nodes[0], "INSERT INTO t VALUES (1)", NULL, NULL);
	acknowledged += code == DQLITEPY_OK;
	unknown += code == DQLITEPY_UNKNOWN;
	return code;
}

static void insert_many(int count)
{
	for (int i = 0; i < count; i++)
		CHECK_OK(insert());
}

static int has_loop(void *nothing)
{
	(void)nothing;
	return first_loop != 0;
}

/* The first node leads. Unless it is forced, it founds the cluster after the others' loops have begun, and `first_loop` is a follower's. */
static void begin(void)
{
	struct statfs fs;
	if (statfs(test_dir(), &fs) != 0 || (fs.f_type != EXT4_SUPER_MAGIC && fs.f_type != XFS_SUPER_MAGIC))
		check_skip("the file system of %s has no asynchronous writes", test_dir());
	list_members();
	CHECK_OK(dqlitepy_node_create_with_cluster(1, addresses[0], path_in_test_dir("node1"), members, &nodes[0]));
	CHECK_OK(dqlitepy_node_set_option(nodes[0], "bootstrap", "force"));
	CHECK_OK(dqlitepy_node_start(nodes[0]));
	WAIT_UNTIL(20, has_loop, NULL);
	start_members(1);
	CHECK_OK(dqlitepy_node_open_db(nodes[0], "test.db"));
	CHECK_EXEC(nodes[0], "CREATE TABLE t(a)");
	is_caller = true;
	insert_many(50);
}

static int has_moved_to(void *id)
{
	return dqlitepy_client_transfer(client, *(unsigned *)id) == DQLITEPY_OK;
}

/* Each member has every acknowledged row once. */
static void end(void)
{
	char sql[100];
	is_caller = false;
	snprintf(sql, sizeof sql, "SELECT count(*) BETWEEN %ld AND %ld AS ok FROM t", acknowledged, acknowledged + unknown);
	for (unsigned id = NODES; id > 0; id--) {
		WAIT_UNTIL(20, has_moved_to, &id);
		CHECK_JSON(nodes[0], sql, "[{\"ok\":1}]");
	}
	end_cluster();
}

/* A busy machine makes callers leave more to the loop, so the best of some attempts counts. */
static void check_fewer(atomic_long *counter, long limit)
{
	long count = limit;
	for (int i = 0; i < ATTEMPTS && count >= limit; i++) {
		*counter = 0;
		insert_many(WRITES);
		count = *counter;
	}
	if (count >= limit)
		check_fail(__FILE__, __LINE__, "%ld calls for %d writes", count, WRITES);
}

/* Writes until the fault has struck, and returns the code of that write. */
static int insert_with(enum fault which)
{
	int code = DQLITEPY_OK;
	fault = which;
	for (int i = 0; i < ATTEMPTS * WRITES && fault != NONE && code == DQLITEPY_OK; i++)
		code = insert();
	CHECK_INT(fault, NONE);
	return code;
}

static void the_leaders_loop_sleeps_during_writes(void)
{
	check_is_benchmark();
	begin();
	check_fewer(&wakeups, WRITES * 3 / 4);
	end();
}

/* A write is four messages. In parts, the two followers alone would read eight times. */
static void a_message_takes_one_read(void)
{
	check_is_benchmark();
	begin();
	check_fewer(&socket_reads, 5 * WRITES);
	end();
}

/* Otherwise each of the three members would read an eventfd and call io_getevents. */
static void results_of_writes_take_no_system_call(void)
{
	check_is_benchmark();
	begin();
	check_fewer(&result_calls, 2 * WRITES);
	end();
}

static void an_entry_is_sent_before_it_is_written(void)
{
	check_is_benchmark();
	begin();
	for (int i = 0; i < ATTEMPTS && sent_first < WRITES / 2; i++)
		insert_many(WRITES);
	CHECK(sent_first >= WRITES / 2);
	end();
}

/* Each write takes a page for the log and one for the WAL, on each member. */
static void memory_grows_in_large_steps(void)
{
#ifndef __GLIBC__
	check_skip("musl has no heap whose pages could be prepared");
#endif
	begin();
	insert_many(2 * WRITES);
	CHECK(prefaults >= acknowledged * NODES * 4096);
	CHECK(prefaults <= acknowledged * NODES * 4096 * 4);
	end();
}

static void callers_store_no_terms(void)
{
	begin();
	int code = insert_with(LATER_TERM);
	CHECK(code == DQLITEPY_OK || code == DQLITEPY_UNKNOWN);
	CHECK_INT(syncs, 0);
	end();
}

static void writes_survive(enum fault which)
{
	begin();
	for (int i = 0; i < 6; i++) {
		CHECK_OK(insert_with(which));
		insert_many(20);
	}
	end();
}

static void a_socket_takes_a_part_of_an_entry(void) { writes_survive(SHORT_WRITE); }
static void the_disk_is_busy_after_the_entry_was_sent(void) { writes_survive(BUSY_DISK); }

/* A thread repeats the refused write. Its result waits in the kernel's ring while the caller and the loop look for their own. */
static void a_result_is_left_to_the_thread_that_wrote(void)
{
	slow_threads = true;
	writes_survive(BUSY_DISK);
}

static void a_connection_is_reset_under_the_caller(void)
{
	begin();
	CHECK_OK(insert_with(RESET));
	insert_many(WRITES);
	end();
}

/* The caller hears of no progress. It hands the wait over to the loop, which gets the answers to raft's next heartbeat. */
static void the_loop_takes_over_from_a_waiting_caller(void)
{
	begin();
	loses_answers = true;
	insert_many(8);
	end();
}

static pthread_t writer;

static void *write_once(void *nothing)
{
	insert();
	return nothing;
}

static int have_followers_frozen(void *nothing)
{
	(void)nothing;
	return frozen_loops >= NODES - 1;
}

static void freeze_followers(void)
{
	amid_statement = NULL;
	is_frozen = true;
	CHECK_INT(pthread_create(&writer, NULL, write_once, NULL), 0);
	WAIT_UNTIL(20, have_followers_frozen, NULL);
}

/* The follower's loop takes the loop lock and waits for its disk while the read runs without that lock. */
static void a_local_read_ends_while_the_disk_stalls(void)
{
	static const char sql[] = "SELECT unixepoch() > 0 AS ok";
	int code = DQLITEPY_OK;
	begin();
	CHECK_OK(dqlitepy_node_open_db(nodes[1], "test.db"));
	CHECK_OK(dqlitepy_node_set_read_mode(nodes[1], DQLITEPY_READ_BOUNDED, 60 * 1000));
	for (int i = 0; i < WRITES; i++)
		CHECK_JSON(nodes[1], sql, "[{\"ok\":1}]");
	CHECK_OK(dqlitepy_set_default_timeout(DQLITEPY_FOR_CALLS, 1000));
	amid_statement = freeze_followers;
	for (int i = 0; i < ATTEMPTS * WRITES && !is_frozen; i++) {
		char *rows = NULL;
		code = dqlitepy_node_query(nodes[1], sql, &rows);
		dqlitepy_free(rows);
	}
	CHECK(is_frozen && (code == DQLITEPY_OK || code == DQLITEPY_TIMEOUT));
	is_frozen = false;
	CHECK_INT(pthread_join(writer, NULL), 0);
	CHECK_OK(dqlitepy_set_default_timeout(DQLITEPY_FOR_CALLS, 30000));
	CHECK_JSON(nodes[1], sql, "[{\"ok\":1}]");
	end();
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "the_leaders_loop_sleeps_during_writes", the_leaders_loop_sleeps_during_writes, 90 },
		{ "a_message_takes_one_read", a_message_takes_one_read, 90 },
		{ "results_of_writes_take_no_system_call", results_of_writes_take_no_system_call, 90 },
		{ "an_entry_is_sent_before_it_is_written", an_entry_is_sent_before_it_is_written, 90 },
		{ "memory_grows_in_large_steps", memory_grows_in_large_steps, 90 },
		{ "callers_store_no_terms", callers_store_no_terms, 90 },
		{ "a_socket_takes_a_part_of_an_entry", a_socket_takes_a_part_of_an_entry, 90 },
		{ "the_disk_is_busy_after_the_entry_was_sent", the_disk_is_busy_after_the_entry_was_sent, 90 },
		{ "a_result_is_left_to_the_thread_that_wrote", a_result_is_left_to_the_thread_that_wrote, 90 },
		{ "a_connection_is_reset_under_the_caller", a_connection_is_reset_under_the_caller, 90 },
		{ "the_loop_takes_over_from_a_waiting_caller", the_loop_takes_over_from_a_waiting_caller, 90 },
		{ "a_local_read_ends_while_the_disk_stalls", a_local_read_ends_while_the_disk_stalls, 90 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
