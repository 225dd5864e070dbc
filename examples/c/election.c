/*
 * Elects one of several processes, which then does the next steps of a job. Start it on each host:
 *
 *   cc election.c $(pkg-config --cflags --libs dqlitepy) -o election
 *   ./election 'file:job.db?cluster=127.0.0.1:9001' NAME
 */
#include <stdio.h>
#include <stdlib.h>

#include "dqlitepy.h"

enum { LENGTH_MS = 10000, WAIT_MS = 60000, STEPS = 20 };

static void must(int code)
{
	if (code != DQLITEPY_OK) {
		char *message = dqlitepy_last_error();
		(void)fprintf(stderr, "%s: %s\n", dqlitepy_code_name(code), message);
		dqlitepy_free(message);
		exit(1);
	}
}

/* Records each step with the number of its grant. The leader refuses that once another process has been elected. */
static void work(dqlitepy_handle session, uint64_t number)
{
	dqlitepy_handle insert = 0;
	must(dqlitepy_session_exec(session, "CREATE TABLE IF NOT EXISTS step (id INTEGER PRIMARY KEY, number)", -1, NULL, NULL));
	must(dqlitepy_session_prepare(session, "INSERT INTO step (number) VALUES (?)", -1, &insert, NULL));
	must(dqlitepy_statement_bind_int64(insert, 1, (int64_t)number));
	for (int step = 0; step < STEPS; step++) {
		int code = dqlitepy_statement_exec(insert, NULL, NULL);
		if (code == DQLITEPY_LEASE_LOST) {
			puts("another process has taken over");
			break;
		}
		must(code);
	}
	must(dqlitepy_statement_finalize(insert));
}

int main(int argc, char **argv)
{
	dqlitepy_handle session = 0, lease = 0;
	uint64_t number = 0;
	if (argc != 3) {
		(void)fputs("usage: election URI NAME\n", stderr);
		return 2;
	}
	must(dqlitepy_open(argv[1], &session));
	must(dqlitepy_lease_open(session, "job", argv[2], LENGTH_MS, &lease));
	while (number == 0) {
		must(dqlitepy_lease_acquire(lease, WAIT_MS, &number));
	}
	printf("%s is elected\n", argv[2]);

	must(dqlitepy_session_set_lease(session, lease));
	work(session, number);

	must(dqlitepy_lease_release(lease));
	must(dqlitepy_lease_close(lease));
	must(dqlitepy_session_close(session));
	must(dqlitepy_shutdown());
	return 0;
}
