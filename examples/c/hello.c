/*
 * Stores two rows in one transaction, and reads them. The URI's key `cluster` adds other hosts.
 *
 *   cc hello.c $(pkg-config --cflags --libs dqlitepy) -o hello
 *   ./hello 'file:hello.db?dir=hello-data&address=127.0.0.1:9001'
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "dqlitepy.h"

/* The message belongs to the thread whose call has failed. exit stops the node as dqlitepy_shutdown does. */
static int must(int code)
{
	if (code == DQLITEPY_OK || code == DQLITEPY_ROW || code == DQLITEPY_DONE) return code;
	char *message = dqlitepy_last_error();
	(void)fprintf(stderr, "%s: %s\n", dqlitepy_code_name(code), message ? message : "");
	dqlitepy_free(message);
	exit(1);
}

/* Returns its first failure, which rolls the transaction back. It may run again after a failover. */
static int store(void *texts, dqlitepy_handle db)
{
	int code = dqlitepy_session_exec(db, "CREATE TABLE IF NOT EXISTS greeting (id INTEGER PRIMARY KEY, text TEXT)", -1, NULL, NULL);
	for (const char **text = texts; code == DQLITEPY_OK && *text != NULL; text++) {
		dqlitepy_value value = { .type = DQLITEPY_TEXT, .data = *text, .size = -1 };
		code = dqlitepy_session_exec_values(db, "INSERT INTO greeting (text) VALUES (?)", -1, &value, 1, NULL, NULL);
	}
	return code;
}

int main(int argc, char **argv)
{
	const char *texts[] = { "hello", "world", NULL };
	dqlitepy_handle db, rows; /* A session has one transaction, so each thread opens its own. */
	must(dqlitepy_open(argc > 1 ? argv[1] : "file:hello.db?dir=hello-data&address=127.0.0.1:9001", &db));

	/* After DQLITEPY_UNKNOWN it may be committed, so look before you repeat it. */
	must(dqlitepy_session_run_transaction(db, store, texts));

	int code = dqlitepy_session_exec(db, "INSERT INTO greeting (id) VALUES (1)", -1, NULL, NULL);
	if (code == DQLITEPY_SQL + 19) puts("id 1 exists already"); /* 19: SQLITE_CONSTRAINT */
	else must(code);

	must(dqlitepy_session_query(db, "SELECT id, text FROM greeting ORDER BY id DESC LIMIT 2", -1, &rows));
	while (must(dqlitepy_rows_step(rows)) == DQLITEPY_ROW) {
		dqlitepy_value row[2]; /* Its text is borrowed until the next step, and has no NUL. */
		must(dqlitepy_rows_row(rows, row, 2));
		printf("%" PRId64 ": %.*s\n", row[0].integer, (int)row[1].size, (const char *)row[1].data);
	}
	must(dqlitepy_rows_close(rows));

	/* A leader hands over first. A server does this after SIGTERM too, but never inside the signal handler. */
	must(dqlitepy_session_close(db));
	return must(dqlitepy_shutdown());
}
