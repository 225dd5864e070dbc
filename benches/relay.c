/*
 * Delays packets between hosts, for busy_hosts.py. The tests' relay needs too much time for each packet to imitate 0.5 ms.
 *
 * Arguments: the microseconds for one way, and the descriptors of the hosts' TUN devices. The last byte of an address is its host.
 */
#define _GNU_SOURCE
#include <poll.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS = 3, SLOTS = 4096, MTU = 9000, WAKING_US = 20, LAST_BYTE_OF_DESTINATION = 19 };

static struct packet {
	long due, size;
	unsigned char bytes[MTU];
} queue[SLOTS];
static unsigned head, tail;

static long now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static void receive(int device, long delay)
{
	for (; tail - head < SLOTS; tail++) {
		struct packet *packet = &queue[tail % SLOTS];
		if ((packet->size = read(device, packet->bytes, MTU)) <= 0) {
			return;
		}
		packet->due = now() + delay;
	}
}

static void deliver(const struct pollfd *hosts)
{
	for (; head != tail && queue[head % SLOTS].due <= now() + WAKING_US; head++) {
		const struct packet *packet = &queue[head % SLOTS];
		int host = packet->bytes[LAST_BYTE_OF_DESTINATION];
		if (packet->bytes[0] >> 4 == 4 && host >= 1 && host <= HOSTS) {
			(void)!write(hosts[host - 1].fd, packet->bytes, packet->size);
		}
	}
	/* The first slots are in the processor's cache. */
	if (head == tail) {
		head = tail = 0;
	}
}

int main(int count, char **arguments)
{
	/* The end of the input ends the relay. */
	struct pollfd files[HOSTS + 1] = { [HOSTS] = { STDIN_FILENO, POLLIN, 0 } };
	if (count != 2 + HOSTS) {
		return 2;
	}
	for (int i = 0; i < HOSTS; i++) {
		files[i] = (struct pollfd){ atoi(arguments[2 + i]), POLLIN, 0 };
	}
	prctl(PR_SET_TIMERSLACK, 1);
	for (long delay = atol(arguments[1]); files[HOSTS].revents == 0; deliver(files)) {
		long due = queue[head % SLOTS].due - now(), left = due > 0 ? due : 0;
		ppoll(files, HOSTS + 1, head == tail ? NULL : &(struct timespec){ left / 1000000, left % 1000000 * 1000 }, NULL);
		for (int i = 0; i < HOSTS; i++) {
			if (files[i].revents != 0) {
				receive(files[i].fd, delay);
			}
		}
	}
}
