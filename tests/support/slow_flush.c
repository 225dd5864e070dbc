/* Preloaded, it delays each flush of a log by the milliseconds in the file that DQLITEPY_TEST_FLUSH_FILE names. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&(function)))dlsym(RTLD_NEXT, #function))

static void delay(void)
{
	FILE *file = fopen(getenv("DQLITEPY_TEST_FLUSH_FILE"), "re");
	double milliseconds = 0;
	if (file == NULL) {
		return;
	}
	if (fscanf(file, "%lf", &milliseconds) == 1 && milliseconds > 0) {
		usleep((useconds_t)(1000 * milliseconds));
	}
	fclose(file);
}

int fdatasync(int fd)
{
	delay();
	return REAL(fdatasync)(fd);
}

ssize_t pwritev64(int fd, const struct iovec *from, int n, off_t at)
{
	if (fcntl(fd, F_GETFL) & O_DSYNC) {
		delay();
	}
	return REAL(pwritev64)(fd, from, n, at);
}

/* On a tmpfs, a node would write its log on the event loop. */
int statfs64(const char *path, struct statfs64 *found)
{
	int result = REAL(statfs64)(path, found);
	if (result == 0 && found->f_type == TMPFS_MAGIC) {
		found->f_type = EXT4_SUPER_MAGIC;
	}
	return result;
}

/* A write through the kernel's AIO cannot be delayed, so the node must do without. */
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
	if (number == SYS_io_setup) {
		errno = ENOSYS;
		return -1;
	}
	real = real != NULL ? real : REAL(syscall);
	return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
