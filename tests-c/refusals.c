/*
 * Kernels, file systems and service managers that refuse what the engine takes for granted: a node works without it, or its start
 * names the cause. The refusals are made here; these functions come before libc's, for the library, too.
 */
#include "check.h"
#include "system_calls.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* What each call fails with; 0: it works. */
static atomic_int sync_of_directories, direct_io, locks, unix_sockets, kernel_aio;
static atomic_int refused;

static int refuse(int failure)
{
	atomic_fetch_add(&refused, 1);
	errno = failure;
	return -1;
}

int fsync(int fd)
{
	struct stat stat;
	int failure = atomic_load(&sync_of_directories);
	if (failure != 0 && fstat(fd, &stat) == 0 && S_ISDIR(stat.st_mode))
		return refuse(failure);
	return (int)syscall(SYS_fsync, fd);
}

#define FCNTL(name)                                                                                \
	int name(int fd, int operation, ...)                                                      \
	{                                                                                         \
		va_list rest;                                                                     \
		va_start(rest, operation);                                                        \
		void *argument = va_arg(rest, void *);                                            \
		va_end(rest);                                                                     \
		int failure = operation == F_SETFL && ((long)argument & O_DIRECT) ? direct_io : 0; \
		return failure != 0 ? refuse(failure) : (int)syscall(SYS_fcntl, fd, operation, argument); \
	}

FCNTL(fcntl)
FCNTL(fcntl64)

int flock(int fd, int operation)
{
	int failure = atomic_load(&locks);
	return failure != 0 && operation != LOCK_UN ? refuse(failure) : (int)syscall(SYS_flock, fd, operation);
}

/* As systemd's RestrictAddressFamilies does it, which leaves socketpair alone. */
int socket(int domain, int type, int protocol)
{
	int failure = atomic_load(&unix_sockets);
	return failure != 0 && domain == AF_UNIX ? refuse(failure) : (int)syscall(SYS_socket, domain, type, protocol);
}

long on_system_call(long number, const long *a)
{
	int failure = atomic_load(&kernel_aio);
	if (failure != 0 && number == SYS_io_setup)
		return refuse(failure);
	return real_system_call(number, a);
}

/* Starts, writes, takes snapshots, joins and stops as ever; what was acknowledged is there after each start. */
static void works(void)
{
	const char *dir = path_in_test_dir("node"), *address = free_address(), *joining = free_address();
	dqlitepy_handle node = 0, other = 0, client = 0;
	char want[40];
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	CHECK_OK(dqlitepy_node_set_snapshot_params(node, 20, 20, DQLITEPY_TRAILING_STATIC));
	for (int round = 1; round <= 3; round++) {
		CHECK_OK(dqlitepy_node_start(node));
		CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
		CHECK_EXEC(node, "CREATE TABLE IF NOT EXISTS t(a)");
		for (int i = 0; i < 50; i++)
			CHECK_EXEC(node, "INSERT INTO t VALUES(randomblob(200000))");
		snprintf(want, sizeof want, "[{\"n\":%d}]", 50 * round);
		CHECK_JSON(node, "SELECT count(*) AS n FROM t", want);
		if (round < 3)
			CHECK_OK(dqlitepy_node_stop(node));
	}
	CHECK_OK(dqlitepy_node_create_with_cluster(2, joining, path_in_test_dir("other"), address, &other));
	CHECK_OK(dqlitepy_node_start(other));
	CHECK_OK(dqlitepy_node_open_db(other, "test.db"));
	CHECK_JSON(other, "SELECT count(*) AS n FROM t", want);
	CHECK_OK(dqlitepy_client_create(address, &client));
	CHECK_OK(dqlitepy_client_close(client));
	dqlitepy_node_destroy(other);
	dqlitepy_node_destroy(node);
	CHECK(atomic_load(&refused) > 0);
}

/* VirtualBox shares and SMB do; SQLite goes on, too. */
static void directories_that_cannot_be_synced(void)
{
	atomic_store(&sync_of_directories, EINVAL);
	works();
}

static void no_direct_io(void)
{
	atomic_store(&direct_io, EINVAL);
	works();
}

/* NFS without a lock daemon. */
static void files_that_cannot_be_locked(void)
{
	static const int failures[] = { ENOLCK, EOPNOTSUPP, ENOSYS };
	dqlitepy_handle node = 0;
	const char *dir = path_in_test_dir("node");
	CHECK_OK(dqlitepy_node_create(1, free_address(), dir, &node));
	for (size_t i = 0; i < sizeof failures / sizeof *failures; i++) {
		atomic_store(&locks, failures[i]);
		CHECK_RC(dqlitepy_node_start(node), DQLITEPY_INTERNAL);
		CHECK_ERROR_HAS(dir);
		CHECK_ERROR_HAS("does not lock files");
		CHECK_ERROR_HAS(strerror(failures[i]));
		CHECK(strstr(last_error_text(), "in use") == NULL);
	}
	atomic_store(&locks, 0);
	CHECK_OK(dqlitepy_node_start(node));
	dqlitepy_node_destroy(node);
}

static void no_unix_sockets(void)
{
	atomic_store(&unix_sockets, EAFNOSUPPORT);
	works();
}

/* All of its contexts are in use, an old container host or a sandbox forbids it, qemu-user and gVisor do not have it. */
static void without_aio(int failure)
{
	atomic_store(&kernel_aio, failure);
	works();
}

static void kernel_aio_is_exhausted(void) { without_aio(EAGAIN); }
static void kernel_aio_is_missing(void) { without_aio(ENOSYS); }
static void kernel_aio_is_forbidden(void) { without_aio(EPERM); }

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "directories_that_cannot_be_synced", directories_that_cannot_be_synced, 60 },
		{ "no_direct_io", no_direct_io, 60 },
		{ "files_that_cannot_be_locked", files_that_cannot_be_locked, 0 },
		{ "no_unix_sockets", no_unix_sockets, 60 },
		{ "kernel_aio_is_exhausted", kernel_aio_is_exhausted, 60 },
		{ "kernel_aio_is_missing", kernel_aio_is_missing, 60 },
		{ "kernel_aio_is_forbidden", kernel_aio_is_forbidden, 60 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
