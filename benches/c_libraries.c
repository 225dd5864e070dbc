/*
 * The work with which c_libraries.py compares the builds for glibc and musl:  c_libraries DIRECTORY ADDRESS
 *
 * Prints the processor microseconds of a SELECT by key and of a write among 16 writers, and the MB of heap that stay after a stop.
 */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "dqlitepy.h"

enum { ROWS = 1000, READS = 50000, WRITERS = 16, WRITES = 500 };

static dqlitepy_handle node;

static void must(int code)
{
	if (code != DQLITEPY_OK) {
		fprintf(stderr, "c_libraries: code %d: %s\n", code, dqlitepy_last_error());
		exit(1);
	}
}

static dqlitepy_handle new_session(void)
{
	dqlitepy_handle session = 0;
	must(dqlitepy_session_open(node, "bench.db", &session));
	return session;
}

static void execute(dqlitepy_handle session, const char *sql)
{
	must(dqlitepy_session_exec(session, sql, -1, NULL, NULL));
}

static void read_rows(dqlitepy_handle session)
{
	dqlitepy_handle statement = 0;
	must(dqlitepy_session_prepare(session, "SELECT value FROM t WHERE id = ?", -1, &statement, NULL));
	for (int i = 0; i < READS; i++) {
		dqlitepy_handle rows = 0;
		must(dqlitepy_statement_bind_int64(statement, 1, 1 + i % ROWS));
		must(dqlitepy_statement_query(statement, &rows));
		must(dqlitepy_rows_step(rows) != DQLITEPY_ROW);
		must(dqlitepy_rows_close(rows));
	}
	must(dqlitepy_statement_finalize(statement));
}

static void *write_rows(void *unused)
{
	dqlitepy_handle session = new_session();
	for (int i = 0; i < WRITES; i++) {
		execute(session, "INSERT INTO t (value) VALUES (randomblob(100))");
	}
	must(dqlitepy_session_close(session));
	return unused;
}

static double anonymous_megabytes(void)
{
	char line[256];
	double kilobytes = 0;
	FILE *status = fopen("/proc/self/status", "r");
	must(status == NULL);
	while (fgets(line, sizeof line, status) != NULL && sscanf(line, "RssAnon: %lf", &kilobytes) != 1) {
	}
	fclose(status);
	return kilobytes / 1024;
}

int main(int argc, char **argv)
{
	must(argc != 3);
	must(dqlitepy_node_create(1, argv[2], argv[1], &node));
	must(dqlitepy_node_start(node));
	dqlitepy_handle session = new_session();
	execute(session, "CREATE TABLE t (id INTEGER PRIMARY KEY, value)");

	pthread_t threads[WRITERS];
	clock_t began = clock();
	for (int i = 0; i < WRITERS; i++) {
		must(pthread_create(&threads[i], NULL, write_rows, NULL));
	}
	for (int i = 0; i < WRITERS; i++) {
		must(pthread_join(threads[i], NULL));
	}
	clock_t written = clock();
	read_rows(session);
	printf("%f %f ", (double)(clock() - written) / READS, (double)(written - began) / (WRITERS * WRITES));

	for (int i = 0; i < 50; i++) {
		execute(session, "INSERT INTO t (value) SELECT zeroblob(1000) FROM t LIMIT 1000");
	}
	must(dqlitepy_session_close(session));
	dqlitepy_node_destroy(node);
	printf("%f\n", anonymous_megabytes());
	return 0;
}
