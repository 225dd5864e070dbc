/* An extension whose functions write, for test_writing_functions.py. */
#include <sqlite3.h>
#include <sqlite3ext.h>
#include <stddef.h>

SQLITE_EXTENSION_INIT1

/* Runs each argument as SQL, and returns how many have succeeded. Like SpatiaLite's functions, it raises no error. */
static void run(sqlite3_context *context, int count, sqlite3_value **values)
{
	int done = 0;
	for (int i = 0; i < count; i++) {
		const char *sql = (const char *)sqlite3_value_text(values[i]);
		done += sqlite3_exec(sqlite3_context_db_handle(context), sql, NULL, NULL, NULL) == SQLITE_OK;
	}
	sqlite3_result_int(context, done);
}

/* Increments the first byte of the table t without a statement. */
static void increment(sqlite3_context *context, int count, sqlite3_value **values)
{
	sqlite3_blob *blob = NULL;
	char byte = 0;
	sqlite3_blob_open(sqlite3_context_db_handle(context), "main", "t", "a", 1, 1, &blob);
	sqlite3_blob_read(blob, &byte, 1, 0);
	byte++;
	sqlite3_blob_write(blob, &byte, 1, 0);
	sqlite3_blob_close(blob);
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api)
{
	SQLITE_EXTENSION_INIT2(api);
	sqlite3_create_function(db, "increment", 0, SQLITE_UTF8, NULL, increment, NULL, NULL);
	return sqlite3_create_function(db, "run", -1, SQLITE_UTF8, NULL, run, NULL, NULL);
}
