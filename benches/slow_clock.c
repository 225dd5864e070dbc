/* Slows the monotonic clock down for a process under valgrind (benches/instructions.py).
 *
 * A node chooses a statement's thread by the time that it took before. Under valgrind that time is near the limit, so the count
 * of instructions would depend on the machine's speed. */
#define _GNU_SOURCE
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SLOWER = 100, SECOND = 1000000000 };

/* The kernel compares deadlines with its own clock. Without a lead they would all have passed, and waiting threads would spin. */
static const int64_t LEAD = 60LL * SECOND;

static int64_t start;

static int64_t kernel_time(void)
{
	struct timespec now = {0};
	syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now);
	return now.tv_sec * SECOND + now.tv_nsec;
}

__attribute__((constructor)) static void note_start(void)
{
	start = kernel_time();
}

int clock_gettime(clockid_t clock_id, struct timespec *tp)
{
	if (clock_id != CLOCK_MONOTONIC && clock_id != CLOCK_MONOTONIC_COARSE) {
		return (int)syscall(SYS_clock_gettime, clock_id, tp);
	}
	int64_t slow = start + LEAD + (kernel_time() - start) / SLOWER;
	*tp = (struct timespec){.tv_sec = slow / SECOND, .tv_nsec = slow % SECOND};
	return 0;
}
