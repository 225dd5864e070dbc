/*
 * Gives a node an SQL function of this program. It needs SQLite's headers, but not its library:
 *
 *   cc function.c $(pkg-config --cflags --libs dqlitepy) -o function
 *   ./function DIRECTORY [ADDRESS]
 *
 * A linked function has to be added before the start, so this node is created by hand. It lacks the defaults of dqlitepy_open, such
 * as the demand for TLS. Other programs should begin with hello.c.
 */
#include <sqlite3ext.h>
#include <stdio.h>
#include <stdlib.h>

#include "dqlitepy.h"

/* The macros of sqlite3ext.h call the node's SQLite through this table. */
static const sqlite3_api_routines *sqlite3_api;

static void fahrenheit(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	sqlite3_result_double(context, sqlite3_value_double(values[0]) * 1.8 + 32);
}

static int initialize(sqlite3 *db, char **message, const sqlite3_api_routines *routines)
{
	(void)message;
	sqlite3_api = routines;
	return sqlite3_create_function(db, "fahrenheit", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, NULL, fahrenheit, NULL, NULL);
}

static void must(int code)
{
	if (code != DQLITEPY_OK) {
		char *message = dqlitepy_last_error();
		(void)fprintf(stderr, "%s: %s\n", dqlitepy_code_name(code), message);
		dqlitepy_free(message);
		_Exit(1);
	}
}

int main(int argc, char **argv)
{
	dqlitepy_handle node = 0;
	char *json = NULL;
	must(dqlitepy_node_create(1, argc > 2 ? argv[2] : "127.0.0.1:9001", argc > 1 ? argv[1] : "function-data", &node));
	must(dqlitepy_node_add_linked_extension(node, "temperatures 1", (dqlitepy_extension_entry)initialize));
	must(dqlitepy_node_start(node));

	must(dqlitepy_node_open_db(node, "weather.db"));
	must(dqlitepy_node_query(node, "SELECT fahrenheit(37.5) AS degrees", &json));
	puts(json);
	dqlitepy_free(json);

	must(dqlitepy_node_stop(node));
	dqlitepy_node_destroy(node);
	return 0;
}
