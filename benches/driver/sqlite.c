#include <dlfcn.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "bench.h"

enum { SQLITE_OK = 0, SQLITE_ROW = 100 };

static void *symbol(void *object, const char *name)
{
	void *found = dlsym(object, name);
	if (found == NULL) {
		die("dlsym", dlerror());
	}
	return found;
}

void plain_open(struct plain *plain, const char *library, const char *dir)
{
	char path[4096];
	void *object = dlopen(library, RTLD_NOW | RTLD_LOCAL);
	if (object == NULL) {
		die("dlopen", dlerror());
	}
	*(void **)&plain->exec = symbol(object, "sqlite3_exec");
	*(void **)&plain->prepare = symbol(object, "sqlite3_prepare_v2");
	*(void **)&plain->step = symbol(object, "sqlite3_step");
	*(void **)&plain->text = symbol(object, "sqlite3_column_text");
	*(void **)&plain->finalize = symbol(object, "sqlite3_finalize");
	*(void **)&plain->close = symbol(object, "sqlite3_close");
	int (*open)(const char *, void **);
	*(void **)&open = symbol(object, "sqlite3_open");
	snprintf(path, sizeof path, "%s/plain.db", dir);
	if (open(path, &plain->db) != SQLITE_OK) {
		die(path, "sqlite3_open failed");
	}
	plain_run(plain, "PRAGMA journal_mode=WAL");
	plain_run(plain, "PRAGMA synchronous=FULL");
	/* Grows the WAL past its first checkpoint. A commit that extends the file takes longer than the later ones, which overwrite it. */
	plain_run(plain, "CREATE TABLE warm AS SELECT zeroblob(8000000)");
	plain_run(plain, "DROP TABLE warm");
}

void plain_run(const struct plain *plain, const char *sql)
{
	char *message = NULL;
	if (plain->exec(plain->db, sql, NULL, NULL, &message) != SQLITE_OK) {
		die(sql, message != NULL ? message : "no message");
	}
}

void plain_query(const struct plain *plain, const char *sql)
{
	void *statement;
	if (plain->prepare(plain->db, sql, -1, &statement, NULL) != SQLITE_OK) {
		die(sql, "sqlite3_prepare_v2 failed");
	}
	while (plain->step(statement) == SQLITE_ROW) {
		plain->text(statement, 0);
	}
	plain->finalize(statement);
}
