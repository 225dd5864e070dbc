/*
 * Shifts the wall clock of the process that preloads this library. Monotonic clocks stay as they are. The file that
 * WRONG_CLOCK_FILE names holds the shift in seconds as a 64-bit number, which wrong_clock.py changes while the process runs.
 */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *shift;

__attribute__((constructor)) static void map_shift(void)
{
	const char *path = getenv("WRONG_CLOCK_FILE");
	int file = path != NULL ? open(path, O_RDONLY | O_CLOEXEC) : -1;
	void *mapped = file >= 0 ? mmap(NULL, sizeof *shift, PROT_READ, MAP_SHARED, file, 0) : MAP_FAILED;
	if (mapped == MAP_FAILED) {
		abort();
	}
	close(file);
	shift = mapped;
}

int shifted_clock_gettime(clockid_t clock, struct timespec *time) __asm__("clock_gettime");

int shifted_clock_gettime(clockid_t clock, struct timespec *time)
{
	int result = (int)syscall(SYS_clock_gettime, clock, time);
	if (result == 0 && clock == CLOCK_REALTIME && shift != NULL) {
		time->tv_sec += *shift;
	}
	return result;
}
