/*
 * Hosts that close descriptors: daemons close 0 to 2 and may go on printing, some close everything. What they print never
 * reaches a file or socket of the library, and what they open afterwards is never written to or closed by it.
 */
#include "three_nodes.h"

#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/uio.h>
#include <unistd.h>

enum { STANDARD = 3, MOST = 1024 };

/* ---- 0 to 2 ---- */

static const char printed[] = "printed by the host\n";
static atomic_bool prints = true;
static atomic_int went_somewhere;

static void *print_all_the_time(void *unused)
{
	for (int fd = 0; atomic_load(&prints); fd = (fd + 1) % STANDARD)
		if (write(fd, printed, sizeof printed - 1) >= 0 || errno != EBADF)
			atomic_fetch_add(&went_somewhere, 1);
	return unused;
}

static void close_standard(void)
{
	for (int fd = 0; fd < STANDARD; fd++)
		close(fd);
}

/* Every kind of descriptor that the library opens: files, sockets, what wakes a loop. */
static void use_everything(dqlitepy_handle node, const char *address, const char *copy)
{
	dqlitepy_handle session = 0, client = 0, loaded = 0;
	char *json = NULL;
	const char *dump = path_in_test_dir("dump.db");
	CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
	CHECK_OK(dqlitepy_session_dump(session, dump, NULL, NULL));
	CHECK_OK(dqlitepy_session_close(session));
	CHECK_OK(dqlitepy_session_open(node, copy, &loaded));
	CHECK_OK(dqlitepy_session_load_file(loaded, dump, NULL, NULL));
	CHECK_OK(dqlitepy_session_close(loaded));
	CHECK_INT(unlink(dump), 0);
	CHECK_OK(dqlitepy_client_create(address, &client));
	CHECK_OK(dqlitepy_client_cluster(client, &json));
	dqlitepy_free(json);
	CHECK_OK(dqlitepy_client_close(client));
}

/* `first`: before the node starts. Otherwise the host is a daemon that closes them later. */
static void prints_into_nothing(bool first)
{
	const char *dir = path_in_test_dir("node"), *address = free_address();
	dqlitepy_handle node = 0;
	pthread_t thread;
	char want[80];
	enum { ROWS = 1000, BYTES = 3000 };
	if (first)
		close_standard();
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	CHECK_OK(dqlitepy_node_set_snapshot_params(node, 200, 200, DQLITEPY_TRAILING_STATIC));
	CHECK_OK(dqlitepy_node_start(node));
	close_standard();
	CHECK_INT(pthread_create(&thread, NULL, print_all_the_time, NULL), 0);
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	CHECK_EXEC(node, "CREATE TABLE t(a)");
	for (int i = 0; i < ROWS; i++) {
		char sql[80];
		snprintf(sql, sizeof sql, "INSERT INTO t VALUES(zeroblob(%d))", BYTES);
		CHECK_EXEC(node, sql);
		if (i % 250 == 249) {
			snprintf(sql, sizeof sql, "copy%d.db", i);
			use_everything(node, address, sql);
			CHECK_OK(dqlitepy_node_stop(node));
			CHECK_OK(dqlitepy_node_start(node));
			CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
		}
	}
	dqlitepy_node_destroy(node);
	node = running_node(dir, address);
	snprintf(want, sizeof want, "[{\"n\":%d,\"bytes\":%d}]", ROWS, ROWS * BYTES);
	CHECK_JSON(node, "SELECT count(*) AS n, sum(length(a)) AS bytes FROM t", want);
	dqlitepy_node_destroy(node);
	atomic_store(&prints, false);
	CHECK_INT(pthread_join(thread, NULL), 0);
	CHECK_INT(atomic_load(&went_somewhere), 0);
	for (int fd = 0; fd < STANDARD; fd++)
		CHECK(fcntl(fd, F_GETFD) < 0 && errno == EBADF);
}

static void a_daemon_prints(void) { prints_into_nothing(false); }
static void a_host_without_standard_files(void) { prints_into_nothing(true); }

/* ---- all of them ---- */

static bool was_open[MOST];

static void each_descriptor(void (*look)(int))
{
	int fds[MOST], n = 0;
	DIR *dir = opendir("/proc/self/fd");
	CHECK(dir != NULL);
	for (struct dirent *entry; (entry = readdir(dir)) != NULL && n < MOST;)
		if (entry->d_name[0] != '.' && atoi(entry->d_name) != dirfd(dir))
			fds[n++] = atoi(entry->d_name);
	closedir(dir);
	for (int i = 0; i < n; i++)
		if (fds[i] < MOST)
			look(fds[i]);
}

static void note(int fd) { was_open[fd] = true; }

static void keep_open(int fd)
{
	int copy = fcntl(fd, F_DUPFD_CLOEXEC, MOST / 2);
	if (copy >= 0 && copy < MOST)
		note(copy);
}

static void close_new(int fd)
{
	if (!was_open[fd])
		close(fd);
}

/* Returns how often the other threads have gone to sleep, or -1 if one of them is awake. */
static long count_sleeps(void)
{
	static const char label[] = "\nvoluntary_ctxt_switches:";
	long sleeps = 0;
	DIR *tasks = opendir("/proc/self/task");
	CHECK(tasks != NULL);
	for (struct dirent *task; sleeps >= 0 && (task = readdir(tasks)) != NULL;) {
		char path[300], status[8192];
		snprintf(path, sizeof path, "/proc/self/task/%s/status", task->d_name);
		FILE *file = task->d_name[0] != '.' && atoi(task->d_name) != getpid() ? fopen(path, "r") : NULL;
		if (file == NULL)
			continue;
		status[fread(status, 1, sizeof status - 1, file)] = '\0';
		fclose(file);
		const char *count = strstr(status, label);
		sleeps = count != NULL && strstr(status, "\nState:\tS") != NULL ? sleeps + strtol(count + strlen(label), NULL, 10) : -1;
	}
	closedir(tasks);
	return sleeps;
}

/* One pass can miss work that moves between threads, as the preparation of segments does. Equal counts show that no thread ran. */
static int threads_sleep(void *nothing)
{
	(void)nothing;
	long before = count_sleeps();
	return before >= 0 && count_sleeps() == before;
}

/* No library can protect a number that the host takes between a thread's check and its system call. */
static void close_while_idle(void)
{
	WAIT_UNTIL(10, threads_sleep, NULL);
	each_descriptor(close_new);
	/* A timer may have woken a thread just before. */
	WAIT_UNTIL(10, threads_sleep, NULL);
}

static const char text[] = "the host's own";

static void open_files(int fds[], int files)
{
	for (int i = 0; i < files; i++) {
		char name[40];
		snprintf(name, sizeof name, "file%d", i);
		fds[i] = open(path_in_test_dir(name), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
		CHECK(fds[i] >= 0 && write(fds[i], text, sizeof text) == sizeof text);
	}
}

static void check_files(const int fds[], int files)
{
	for (int i = 0; i < files; i++) {
		char found[100];
		struct stat stat;
		CHECK(fstat(fds[i], &stat) == 0 && stat.st_size == sizeof text);
		CHECK(pread(fds[i], found, sizeof found, 0) == sizeof text && memcmp(found, text, sizeof text) == 0);
	}
}

/* As `os.closerange(3, 1024)` does, but for what the test needs itself; the host opens files of its own then. */
static void closes_all(int files)
{
	const char *dir = path_in_test_dir("node"), *address = free_address();
	static int fds[MOST];
	each_descriptor(note);
	dqlitepy_handle node = running_node(dir, address), other = 0, session = 0;
	CHECK_EXEC(node, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
	CHECK_OK(dqlitepy_session_open(node, "test.db", &session));
	close_while_idle();
	open_files(fds, files);
	for (int i = 0; i < 3; i++) {
		double start = now();
		CHECK(dqlitepy_node_exec(node, "INSERT INTO t VALUES(2)", NULL, NULL) != DQLITEPY_OK);
		CHECK(dqlitepy_session_exec(session, "INSERT INTO t VALUES(2)", -1, NULL, NULL) != DQLITEPY_OK);
		CHECK_BEFORE_TIMER(start, NODE_TIMEOUT);
	}
	CHECK_ERROR_HAS("closed");
	/* Another one does not notice. */
	other = running_node(path_in_test_dir("other"), free_address());
	CHECK_EXEC(other, "CREATE TABLE t(a)");
	CHECK_OK(dqlitepy_session_close(session));
	dqlitepy_node_destroy(node);
	CHECK_EXEC(other, "INSERT INTO t VALUES(1)");
	check_files(fds, files);
	dqlitepy_node_destroy(other);
	/* And it starts again. */
	node = running_node(dir, address);
	CHECK_JSON(node, "SELECT count(*) AS n FROM t WHERE a = 1", "[{\"n\":1}]");
	dqlitepy_node_destroy(node);
}

static void closes_everything(void) { closes_all(0); }
static void closes_everything_and_opens_files(void) { closes_all(60); }

/* There a worker thread writes the log. */
static void closes_everything_on_overlayfs(void)
{
	struct statfs found;
	CHECK(chdir(path_in_test_dir(".")) == 0 && statfs(".", &found) == 0);
	CHECK(mkdir("node", 0700) == 0 && mkdir("upper", 0700) == 0 && mkdir("work", 0700) == 0);
	if (found.f_type != OVERLAYFS_SUPER_MAGIC &&
	    (unshare(CLONE_NEWNS) != 0 || mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) != 0 ||
	     mount("overlay", "node", "overlay", 0, "lowerdir=node,upperdir=upper,workdir=work") != 0))
		check_skip("needs mounts: %s", strerror(errno));
	closes_all(60);
}

static void closes_everything_and_opens_sockets(void)
{
	enum { SOCKETS = 100 };
	int fds[SOCKETS];
	const char *dir = path_in_test_dir("node"), *address = free_address();
	char *json = NULL;
	each_descriptor(note);
	dqlitepy_handle node = running_node(dir, address);
	CHECK_OK(dqlitepy_client_create(address, &client));
	CHECK_OK(dqlitepy_client_cluster(client, &json));
	dqlitepy_free(json);
	each_descriptor(keep_open);
	close_while_idle();
	for (int i = 0; i < SOCKETS; i += 2)
		CHECK_INT(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, &fds[i]), 0);
	CHECK_OK(dqlitepy_client_set_timeout(client, 200));
	CHECK(dqlitepy_client_cluster(client, &json) != DQLITEPY_OK);
	CHECK_OK(dqlitepy_client_close(client));
	dqlitepy_node_destroy(node);
	for (int i = 0; i < SOCKETS; i++)
		CHECK_INT(poll(&(struct pollfd){ .fd = fds[i], .events = POLLIN | POLLRDHUP }, 1, 0), 0);
}

/* This thread's messages that went to the number of a file. A socket of the host would have accepted them. */
static _Thread_local int misdirected;

/* A short statement runs on its caller's thread, which then writes to the followers' connections. */
static void closes_everything_between_writes(void)
{
	enum { FILES = 300 };
	static int fds[FILES];
	each_descriptor(note);
	start_cluster();
	CHECK_OK(dqlitepy_node_open_db(nodes[0], "test.db"));
	CHECK_EXEC(nodes[0], "CREATE TABLE t(a)");
	for (int i = 0; i < 20; i++)
		CHECK_EXEC(nodes[0], "INSERT INTO t VALUES(1)");
	/* As a child process would, copies keep the connections open, so that no loop wakes up. */
	each_descriptor(keep_open);
	close_while_idle();
	open_files(fds, FILES);
	CHECK(dqlitepy_node_exec(nodes[0], "INSERT INTO t VALUES(1)", NULL, NULL) != DQLITEPY_OK);
	check_files(fds, FILES);
	CHECK_INT(misdirected, 0);
	double start = now();
	end_cluster();
	CHECK_BEFORE_TIMER(start, NODE_TIMEOUT);
}

/* ---- after the library's last check ---- */

/* The host's file takes the number of the next socket that gets one buffer, and of the next that gets several. */
static atomic_bool replaces[2];
static atomic_int replacements;
static int replacing_file;

/* Returns a copy of the socket, or -1 if it stays in place. */
static int replace_socket(int fd, size_t buffers)
{
	struct stat file;
	atomic_bool *is_due = &replaces[buffers > 1];
	if (!*is_due || fstat(fd, &file) != 0 || !S_ISSOCK(file.st_mode) || !atomic_exchange(is_due, false))
		return -1;
	int copy = dup(fd);
	CHECK(copy >= 0 && dup2(replacing_file, fd) == fd);
	return copy;
}

#define REAL(name) (__extension__(__typeof__(name) *) dlsym(RTLD_NEXT, #name))
#define REPLACING(name, parameters, arguments, buffers)                                    \
	ssize_t name parameters                                                            \
	{                                                                                  \
		int copy = replace_socket(fd, buffers);                                    \
		ssize_t written = REAL(name) arguments;                                    \
		misdirected += written < 0 && errno == ENOTSOCK;                           \
		if (copy >= 0) {                                                           \
			CHECK(dup2(copy, fd) == fd && close(copy) == 0);                   \
			replacements++;                                                    \
		}                                                                          \
		return written;                                                            \
	}

REPLACING(write, (int fd, const void *bytes, size_t size), (fd, bytes, size), 1)
REPLACING(writev, (int fd, const struct iovec *parts, int n), (fd, parts, n), (size_t)n)
REPLACING(sendmsg, (int fd, const struct msghdr *message, int flags), (fd, message, flags), message->msg_iovlen)

static int writes_after_both_replacements(void *nothing)
{
	(void)nothing;
	bool were_replaced = replacements == 2;
	return dqlitepy_node_exec(nodes[0], "INSERT INTO t VALUES(randomblob(300000))", NULL, NULL) == DQLITEPY_OK && were_replaced;
}

static void a_file_replaces_a_socket_during_a_write(void)
{
	start_cluster();
	CHECK_OK(dqlitepy_node_open_db(nodes[0], "test.db"));
	CHECK_EXEC(nodes[0], "CREATE TABLE t(a)");
	open_files(&replacing_file, 1);
	replaces[0] = replaces[1] = true;
	WAIT_UNTIL(10, writes_after_both_replacements, NULL);
	check_files(&replacing_file, 1);
	end_cluster();
}

/* ---- children ---- */

static int is_prepared(void *segment)
{
	struct stat found;
	return stat(segment, &found) == 0 && found.st_size > 0;
}

/* A host that was killed leaves a child behind, such as a worker of its pool, and a segment that is not finished. */
static void a_child_outlives_its_host(void)
{
	const char *dir = path_in_test_dir("node"), *address = free_address();
	int pids[2];
	pid_t child;
	CHECK_INT(pipe(pids), 0);
	pid_t host = fork();
	if (host == 0) {
		dqlitepy_handle node = running_node(dir, address);
		CHECK_EXEC(node, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
		/* A child keeps a segment that another thread opens in the very moment of the fork. A start opens three. */
		WAIT_UNTIL(10, is_prepared, (void *)path_in_test_dir("node/open-3"));
		if (fork() == 0) {
			/* By now it has let go of the directory. */
			child = getpid();
			alarm(120);
			CHECK_INT(write(pids[1], &child, sizeof child), sizeof child);
		}
		pause();
	}
	CHECK_INT(read(pids[0], &child, sizeof child), sizeof child);
	CHECK_INT(kill(host, SIGKILL), 0);
	CHECK_INT(wait_for_exit(host, 10), -SIGKILL);
	dqlitepy_handle node = running_node(dir, address);
	CHECK_JSON(node, "SELECT count(*) AS n FROM t", "[{\"n\":1}]");
	dqlitepy_node_destroy(node);
	CHECK_INT(kill(child, SIGKILL), 0);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_daemon_prints", a_daemon_prints, 60 },
		{ "a_host_without_standard_files", a_host_without_standard_files, 60 },
		{ "closes_everything", closes_everything, 60 },
		{ "closes_everything_and_opens_files", closes_everything_and_opens_files, 60 },
		{ "closes_everything_on_overlayfs", closes_everything_on_overlayfs, 60 },
		{ "closes_everything_between_writes", closes_everything_between_writes, 60 },
		{ "closes_everything_and_opens_sockets", closes_everything_and_opens_sockets, 60 },
		{ "a_file_replaces_a_socket_during_a_write", a_file_replaces_a_socket_during_a_write, 60 },
		{ "a_child_outlives_its_host", a_child_outlives_its_host, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
