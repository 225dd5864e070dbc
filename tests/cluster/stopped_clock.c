/*
 * Stops the monotonic clocks of the process that preloads this library, while the symbolic link STOPPED_AT exists. The link's text
 * holds CLOCK_MONOTONIC and CLOCK_BOOTTIME in nanoseconds.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* The test defines its own path. clang-tidy compiles the file without one. */
#ifndef STOPPED_AT
#define STOPPED_AT "stopped"
#endif

enum { SECOND = 1000 * 1000 * 1000 };

int stopped_clock_gettime(clockid_t clock, struct timespec *time) __asm__("clock_gettime");

int stopped_clock_gettime(clockid_t clock, struct timespec *time)
{
	int result = (int)syscall(SYS_clock_gettime, clock, time);
	int error = errno;
	char text[64] = "";
	if ((clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME) &&
	    readlink(STOPPED_AT, text, sizeof text - 1) > 0) {
		char *rest = NULL;
		long long monotonic = strtoll(text, &rest, 10);
		long long end = clock == CLOCK_BOOTTIME ? strtoll(rest, NULL, 10) : monotonic;
		if ((long long)time->tv_sec * SECOND + time->tv_nsec > end) {
			*time = (struct timespec){ end / SECOND, end % SECOND };
		}
	}
	errno = error;
	return result;
}
