/* The job of job.py in C: job CLUSTER MILLISECONDS */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "dqlitepy.h"

static void must(int code)
{
	if (code != DQLITEPY_OK) {
		puts(dqlitepy_last_error());
		exit(1);
	}
}

static int run(dqlitepy_handle session, const char *sql)
{
	return dqlitepy_session_exec(session, sql, -1, NULL, NULL);
}

int main(int argc, char **argv)
{
	dqlitepy_handle session = 0, lease = 0;
	uint64_t number = 0;
	char insert[80], command[16];
	if (argc != 3 || setvbuf(stdout, NULL, _IOLBF, 0) != 0) {
		return 2;
	}
	must(dqlitepy_session_open_addresses(argv[1], "job.db", &session));
	must(dqlitepy_lease_open(session, "job", "C", (uint32_t)strtoul(argv[2], NULL, 10), &lease));
	must(dqlitepy_lease_acquire(lease, 0, &number));
	if (number == 0) {
		puts("taken");
		return 0;
	}
	must(dqlitepy_session_set_lease(session, lease));
	printf("%" PRIu64 "\n", number);
	(void)snprintf(insert, sizeof insert, "INSERT INTO step (number) VALUES (%" PRIu64 ")", number);
	while (fgets(command, sizeof command, stdin) != NULL) {
		int code = strcmp(command, "begin\n") == 0 ? run(session, "BEGIN IMMEDIATE") : DQLITEPY_OK;
		if (strcmp(command, "leave\n") == 0) {
			(void)dqlitepy_lease_release(lease);
		} else if (code == DQLITEPY_OK) {
			code = run(session, strcmp(command, "commit\n") == 0 ? "COMMIT" : insert);
		}
		puts(code == DQLITEPY_OK ? "ok" : dqlitepy_code_name(code));
		if (code != DQLITEPY_OK) {
			(void)run(session, "ROLLBACK");
		}
	}
	(void)run(session, insert);
	return 0;
}
