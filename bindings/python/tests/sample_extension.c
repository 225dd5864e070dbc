/* An extension for test_node_extensions.py. */
#include <sqlite3ext.h>
#include <stddef.h>
#include <unistd.h>

SQLITE_EXTENSION_INIT1

/* Sends a byte on the socket that is its argument, and waits for one. Returns at once for -1. */
static void meet(sqlite3_context *context, int count, sqlite3_value **values)
{
	int fd = sqlite3_value_int(values[count - 1]);
	char byte = 0;
	sqlite3_result_int(context, fd >= 0 && write(fd, &byte, 1) == 1 && read(fd, &byte, 1) == 1);
}

static int by_length(void *data, int left_size, const void *left, int right_size, const void *right)
{
	(void)data, (void)left, (void)right;
	return left_size - right_size;
}

int sqlite3_sample_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines)
{
	(void)message;
	SQLITE_EXTENSION_INIT2(routines)
	sqlite3_set_authorizer(db, NULL, NULL);
	sqlite3_create_collation(db, "by_length", SQLITE_UTF8, NULL, by_length);
	/* The node knows SQLite's abs() to be quick. */
	return sqlite3_create_function(db, "abs", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, NULL, meet, NULL, NULL);
}

int writing_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines)
{
	SQLITE_EXTENSION_INIT2(routines)
	return sqlite3_exec(db, "CREATE TABLE own (a)", NULL, NULL, message);
}
