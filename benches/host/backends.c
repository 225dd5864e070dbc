/* Runs prepared statements through the C interface of each system. */
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "host.h"

static void keep_text(struct client *client, const void *text, size_t size)
{
	if (text == NULL || size >= MAX_TEXT) {
		fail("a text is missing or too long");
	}
	memcpy(client->text, text, size);
	client->text[size] = '\0';
}

/* ---- the library ---- */

static void library_open(struct client *client, const char *address)
{
	(void)address;
	dqlitepy_handle *session = &client->connection.number;
	must(uri[0] != '\0' ? dqlitepy_open(uri, session) : dqlitepy_session_open(node, "app.db", session));
	must(dqlitepy_session_exec(client->connection.number, "PRAGMA busy_timeout = 100000", -1, NULL, NULL));
}

static void library_script(struct client *client, const char *sql)
{
	must(dqlitepy_session_exec(client->connection.number, sql, -1, NULL, NULL));
}

static void library_run(struct client *client, int slot, const char *sql, const dqlitepy_value *values, int count)
{
	dqlitepy_handle rows, *statement = &client->statements[slot].number;
	dqlitepy_value row[MAX_COLUMNS];
	int columns;
	if (*statement == 0) {
		must(dqlitepy_session_prepare(client->connection.number, sql, -1, statement, NULL));
	}
	if (count > 0) {
		must(dqlitepy_statement_bind_values(*statement, values, count));
	}
	if (strncmp(sql, "SELECT", 6) != 0 && strstr(sql, "RETURNING") == NULL) {
		must(dqlitepy_statement_exec(*statement, NULL, NULL));
		return;
	}
	must(dqlitepy_statement_query(*statement, &rows));
	must(dqlitepy_rows_column_count(rows, &columns));
	while (must(dqlitepy_rows_step(rows)) == DQLITEPY_ROW) {
		must(dqlitepy_rows_row(rows, row, columns));
		client->integer = row[0].integer;
		if (columns > 1) {
			keep_text(client, row[1].data, row[1].size);
		}
	}
	must(dqlitepy_rows_close(rows));
}

static void library_close(struct client *client)
{
	for (int slot = 0; slot < MAX_STATEMENTS; slot++) {
		if (client->statements[slot].number != 0) {
			must(dqlitepy_statement_finalize(client->statements[slot].number));
		}
	}
	must(dqlitepy_session_close(client->connection.number));
}

const struct backend LIBRARY = { "BEGIN IMMEDIATE", library_open, library_script, library_run, library_close };

/* ---- SQLite ---- */

static int sqlite_must(struct client *client, int code)
{
	if (code != SQLITE_OK && code != SQLITE_ROW && code != SQLITE_DONE) {
		fail(sqlite3_errmsg(client->connection.pointer));
	}
	return code;
}

static void sqlite_script(struct client *client, const char *sql)
{
	sqlite_must(client, sqlite3_exec(client->connection.pointer, sql, NULL, NULL, NULL));
}

static void sqlite_open(struct client *client, const char *path)
{
	sqlite3 *db;
	int code = sqlite3_open(path, &db);
	client->connection.pointer = db;
	sqlite_must(client, code);
	sqlite_script(client, "PRAGMA busy_timeout = 100000; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL");
}

static void sqlite_run(struct client *client, int slot, const char *sql, const dqlitepy_value *values, int count)
{
	sqlite3_stmt *statement = client->statements[slot].pointer;
	if (statement == NULL) {
		sqlite_must(client, sqlite3_prepare_v2(client->connection.pointer, sql, -1, &statement, NULL));
		client->statements[slot].pointer = statement;
	}
	for (int i = 0; i < count; i++) {
		if (values[i].type == DQLITEPY_INTEGER) {
			sqlite_must(client, sqlite3_bind_int64(statement, i + 1, values[i].integer));
		} else {
			sqlite_must(client, sqlite3_bind_text(statement, i + 1, values[i].data, (int)values[i].size, SQLITE_STATIC));
		}
	}
	while (sqlite_must(client, sqlite3_step(statement)) == SQLITE_ROW) {
		client->integer = sqlite3_column_int64(statement, 0);
		for (int i = sqlite3_column_count(statement) - 1; i > 0; i--) {
			const unsigned char *text = sqlite3_column_text(statement, i);
			keep_text(client, text, sqlite3_column_bytes(statement, i));
		}
	}
	sqlite3_reset(statement);
}

static void sqlite_close(struct client *client)
{
	for (int slot = 0; slot < MAX_STATEMENTS; slot++) {
		sqlite3_finalize(client->statements[slot].pointer);
	}
	sqlite3_close(client->connection.pointer);
}

const struct backend SQLITE = { "BEGIN IMMEDIATE", sqlite_open, sqlite_script, sqlite_run, sqlite_close };

/* ---- PostgreSQL ---- */

/* The lints also run on machines without libpq-dev. */
#if __has_include(<postgresql/libpq-fe.h>)
#include <postgresql/libpq-fe.h>

static PGresult *postgres_must(PGresult *result)
{
	if (PQresultStatus(result) > PGRES_TUPLES_OK) {
		fail(PQresultErrorMessage(result));
	}
	return result;
}

static void postgres_open(struct client *client, const char *settings)
{
	client->connection.pointer = PQconnectdb(settings);
	if (PQstatus(client->connection.pointer) != CONNECTION_OK) {
		fail(PQerrorMessage(client->connection.pointer));
	}
}

static void postgres_script(struct client *client, const char *sql)
{
	PQclear(postgres_must(PQexec(client->connection.pointer, sql)));
}

static void postgres_run(struct client *client, int slot, const char *sql, const dqlitepy_value *values, int count)
{
	char name[] = { (char)('a' + slot), '\0' }, digits[MAX_COLUMNS][24];
	const char *texts[MAX_COLUMNS];
	if (client->statements[slot].number == 0) {
		PQclear(postgres_must(PQprepare(client->connection.pointer, name, sql, 0, NULL)));
		client->statements[slot].number = 1;
	}
	for (int i = 0; i < count; i++) {
		texts[i] = values[i].data;
		if (values[i].type == DQLITEPY_INTEGER) {
			snprintf(digits[i], sizeof digits[i], "%ld", (long)values[i].integer);
			texts[i] = digits[i];
		}
	}
	PGresult *result = postgres_must(PQexecPrepared(client->connection.pointer, name, count, texts, NULL, NULL, 0));
	for (int row = 0; row < PQntuples(result); row++) {
		client->integer = atol(PQgetvalue(result, row, 0));
		if (PQnfields(result) > 1) {
			keep_text(client, PQgetvalue(result, row, 1), PQgetlength(result, row, 1));
		}
	}
	PQclear(result);
}

static void postgres_close(struct client *client)
{
	PQfinish(client->connection.pointer);
}

const struct backend POSTGRESQL = { "BEGIN", postgres_open, postgres_script, postgres_run, postgres_close };
#endif
