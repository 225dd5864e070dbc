/*
 * Preloaded, it makes system calls on the directory DQLITEPY_TEST_FAULTY_DIR fail.
 *
 * The file DIR.fault holds a function's name, a pattern for the file's name, an errno, the number of calls that still pass, and the
 * number that then fail. Each matching call adds a byte to DIR.calls. With the errno 0 the process is killed instead.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <linux/aio_abi.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&(function)))dlsym(RTLD_NEXT, #function))

static __thread char path[2000];

static FILE *beside(const char *dir, const char *ending, const char *mode)
{
	char name[sizeof path];
	snprintf(name, sizeof name, "%s.%s", dir, ending);
	return fopen(name, mode);
}

static void find_path(int fd, const char *name)
{
	char link[64];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t size = name[0] == '/' ? 0 : readlink(link, path, sizeof path / 2);
	snprintf(path + (size > 0 ? size : 0), sizeof path / 2, "%s%s", size > 0 && name[0] != '\0' ? "/" : "", name);
}

static bool fails(const char *function, int fd, const char *name)
{
	const char *dir = getenv("DQLITEPY_TEST_FAULTY_DIR");
	char wanted[32], pattern[64];
	int code = 0, passing = 0, failing = 0;
	FILE *file = dir != NULL && name != NULL ? beside(dir, "fault", "re") : NULL;
	if (file == NULL) {
		return false;
	}
	int fields = fscanf(file, "%31s %63s %d %d %d", wanted, pattern, &code, &passing, &failing);
	fclose(file);
	if (fields != 5 || strcmp(wanted, function) != 0) {
		return false;
	}
	find_path(fd, name);
	const char *rest = path + strlen(dir);
	if (strncmp(path, dir, strlen(dir)) != 0 || fnmatch(pattern, rest[0] == '/' ? rest + 1 : ".", 0) != 0) {
		return false;
	}
	file = beside(dir, "calls", "ae");
	fputc('.', file);
	fflush(file);
	long number = lseek(fileno(file), 0, SEEK_CUR) - passing;
	fclose(file);
	if (number > 0 && code == 0) {
		kill(getpid(), SIGKILL);
	}
	errno = code;
	return number > 0 && number <= failing;
}

/* The kernel drops the data of a failed sync, and the next one succeeds. All of a new file is unsynced. */
static bool fails_to_sync(const char *function, int fd)
{
	if (!fails(function, fd, "")) {
		return false;
	}
	int code = errno;
	if (strncmp(strrchr(path, '/'), "/tmp-", 5) == 0) {
		REAL(fallocate)(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, 1 << 20);
	}
	errno = code;
	return true;
}

#define FAILING(type, function, parameters, condition, ...)            \
	type function parameters                                       \
	{                                                              \
		return (condition) ? -1 : REAL(function)(__VA_ARGS__); \
	}

FAILING(int, fsync, (int fd), fails_to_sync("sync", fd), fd)
FAILING(int, fdatasync, (int fd), fails_to_sync("sync", fd), fd)
FAILING(int, sync_file_range, (int fd, off_t at, off_t n, unsigned how),
	how != 0 && (fails("sandbox", fd, "") || fails_to_sync("write_back", fd)), fd, at, n, how)
FAILING(ssize_t, read, (int fd, void *to, size_t n), fails("read", fd, ""), fd, to, n)
FAILING(ssize_t, write, (int fd, const void *from, size_t n), fails("write", fd, ""), fd, from, n)
FAILING(ssize_t, pwrite64, (int fd, const void *from, size_t n, off_t at), fails("write", fd, ""), fd, from, n, at)
FAILING(ssize_t, pwritev, (int fd, const struct iovec *from, int n, off_t at), fails("write", fd, ""), fd, from, n, at)
FAILING(ssize_t, pwritev64, (int fd, const struct iovec *from, int n, off_t at), fails("append", fd, ""), fd, from, n, at)
FAILING(int, fallocate, (int fd, int how, off_t at, off_t n), fails("sandbox", fd, "") || fails("allocate", fd, ""), fd, how, at, n)
FAILING(int, ftruncate64, (int fd, off_t size), fails("truncate", fd, ""), fd, size)
FAILING(int, rename, (const char *from, const char *to), fails("rename", -1, from), from, to)
FAILING(int, renameat, (int fd, const char *from, int other, const char *to), fails("rename", fd, from), fd, from, other, to)
FAILING(int, unlinkat, (int fd, const char *name, int how), fails("remove", fd, name), fd, name, how)
FAILING(int, openat64, (int fd, const char *name, int how, ...), fails("open", fd, name), fd, name, how, 0600)
FAILING(int, open64, (const char *name, int how, ...), (how & O_TMPFILE) == O_TMPFILE && fails("sandbox", -1, name), name, how, 0600)
FAILING(int, fstatat, (int fd, const char *name, struct stat *to, int how), fails("stat", fd, name), fd, name, to, how)
FAILING(int, statx, (int fd, const char *name, int how, unsigned mask, struct statx *to), fails("stat", fd, name), fd, name, how, mask, to)

/* Without AIO the log is written with pwritev64. With it, only the kernel can make a result, so "complete" always gives EFAULT. */
long syscall(long number, ...)
{
	static long (*_Atomic real)(long, ...);
	long a[6];
	va_list list;
	va_start(list, number);
	for (int i = 0; i < 6; i++) {
		a[i] = va_arg(list, long);
	}
	va_end(list);
	real = real != NULL ? real : REAL(syscall);
	if (number == SYS_io_setup && getenv("DQLITEPY_TEST_WITHOUT_AIO")[0] != '\0') {
		errno = ENOSYS;
		return -1;
	}
	if (number == SYS_io_submit) {
		struct iocb request = **(struct iocb **)a[2], *one = &request;
		struct iovec unmapped = { (void *)4096, 4096 };
		if (fails("submit", (int)request.aio_fildes, "")) {
			return -1;
		}
		if (fails("complete", (int)request.aio_fildes, "")) {
			request.aio_buf = (unsigned long)&unmapped;
			request.aio_nbytes = 1;
			return real(number, a[0], 1L, &one);
		}
	}
	return number == SYS_getdents64 && fails("list", (int)a[0], "") ? -1 : real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
