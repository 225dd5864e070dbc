/* The C program of benches/node_driver.py. It queues the same request by key as queries.js:   queued URI */
#include <dqlitepy.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#define QUERY "SELECT * FROM t WHERE id = ?"
#define FILL \
	"CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, amount REAL);" \
	"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) INSERT INTO t SELECT i, 'name ' || i, i / 4.0 FROM n"

struct __attribute__((packed)) request {
	uint32_t size;
	char sql[sizeof QUERY - 1];
	uint32_t values;
	uint8_t type;
	int64_t key;
};

static void check(int code)
{
	if (code != DQLITEPY_OK) {
		fprintf(stderr, "queued: code %d\n", code);
		exit(1);
	}
}

int main(int count, char **arguments)
{
	struct request request = {sizeof request.sql, QUERY, 1, DQLITEPY_INTEGER, 0};
	struct pollfd ready = {.events = POLLIN};
	dqlitepy_handle session, queue;
	check(dqlitepy_open(count == 2 ? arguments[1] : NULL, &session));
	check(dqlitepy_session_exec(session, FILL, -1, NULL, NULL));
	check(dqlitepy_queue_open(0, &queue));
	check(dqlitepy_queue_fd(queue, &ready.fd));
	for (int left; scanf("%d key", &left) == 1; puts(""), fflush(stdout)) {
		for (; left > 0; left--) {
			dqlitepy_completion done;
			request.key = 1 + left % 1000;
			int how = DQLITEPY_REQUEST_RUN | DQLITEPY_REQUEST_SHARED;
			check(dqlitepy_queue_session_request(queue, 1, session, how, &request, sizeof request));
			uint64_t found;
			check(dqlitepy_queue_poll(queue, &done, 1, &found));
			while (found == 0) {
				poll(&ready, 1, -1);
				check(dqlitepy_queue_poll(queue, &done, 1, &found));
			}
			check(done.code);
			dqlitepy_free(done.message);
		}
	}
	return 0;
}
