/* The same loops on SQLite's C interface (with -DPLAIN) and on the library's. Any error ends the process. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

void *attach(const char *name);
void detach(void *db);
int script(void *db, const char *sql);
/* Runs the statement once for each key, reads all values, and returns the number of rows. */
long repeat(void *db, const char *sql, int first, int end);

#ifdef PLAIN
#include <sqlite3.h>

static int must(sqlite3 *db, int code) {
    if (code && code < SQLITE_ROW) {
        (void)fputs(sqlite3_errmsg(db), stderr);
        abort();
    }
    return code;
}

void *attach(const char *name) {
    sqlite3 *db = NULL;
    int code = sqlite3_open(name, &db);
    must(db, code);
    return db;
}

void detach(void *db) { sqlite3_close(db); }

int script(void *db, const char *sql) { return must(db, sqlite3_exec(db, sql, NULL, NULL, NULL)); }

long repeat(void *db, const char *sql, int first, int end) {
    sqlite3_stmt *statement = NULL;
    long rows = 0;
    must(db, sqlite3_prepare_v2(db, sql, -1, &statement, NULL));
    for (int key = first; key < end; key++) {
        sqlite3_bind_int64(statement, 1, key);
        for (; must(db, sqlite3_step(statement)) == SQLITE_ROW; rows++) {
            for (int at = sqlite3_column_count(statement); at--;) {
                if (sqlite3_column_type(statement, at) == SQLITE_TEXT) {
                    sqlite3_column_text(statement, at);
                } else {
                    sqlite3_column_int64(statement, at);
                }
            }
        }
        sqlite3_reset(statement);
    }
    sqlite3_finalize(statement);
    return rows;
}

#else
#include <dqlitepy.h>

static int must(int code) {
    if (code && code != DQLITEPY_ROW && code != DQLITEPY_DONE) {
        (void)fputs(dqlitepy_last_error(), stderr);
        abort();
    }
    return code;
}

void *attach(const char *name) {
    dqlitepy_handle *session = malloc(sizeof *session);
    must(dqlitepy_open(name, session));
    return session;
}

void detach(void *db) {
    dqlitepy_session_close(*(dqlitepy_handle *)db);
    free(db);
}

int script(void *db, const char *sql) { return must(dqlitepy_session_exec(*(dqlitepy_handle *)db, sql, -1, NULL, NULL)); }

long repeat(void *db, const char *sql, int first, int end) {
    dqlitepy_handle statement = 0;
    dqlitepy_value row[256];
    long rows = 0;
    must(dqlitepy_session_prepare(*(dqlitepy_handle *)db, sql, -1, &statement, NULL));
    for (int key = first; key < end; key++) {
        must(dqlitepy_statement_bind_int64(statement, 1, key));
        if (*sql != 'S') {
            must(dqlitepy_statement_exec(statement, NULL, NULL));
            continue;
        }
        dqlitepy_handle result = 0;
        int columns = 0;
        must(dqlitepy_statement_query(statement, &result));
        must(dqlitepy_rows_column_count(result, &columns));
        for (; must(dqlitepy_rows_step(result)) == DQLITEPY_ROW; rows++) {
            must(dqlitepy_rows_row(result, row, columns));
        }
        must(dqlitepy_rows_close(result));
    }
    dqlitepy_statement_finalize(statement);
    return rows;
}
#endif
