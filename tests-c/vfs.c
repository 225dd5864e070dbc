/*
 * The engine's databases in memory, compiled with SQLite but without a node: what connections read while others write, and while
 * transactions and snapshots come from the log.
 */
#include "engine.h"

#include <errno.h>
#include <pthread.h>
#include <sqlite3.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "glue/gateway/gateway_glue.h"
#include "glue/vfs/vfs_glue.h"
#include "vfs.h"

/* ---- functions of the glue that vfs.c calls ---- */

static bool deletes;

void *glue_page_new(unsigned long long size)
{
	return sqlite3_malloc64(size);
}

void glue_page_free(void *page)
{
	sqlite3_free(page);
}

void *glue_page_restored(const struct vfsSnapshot *snapshot, size_t i)
{
	void *page = sqlite3_malloc64(snapshot->page_size);
	return memcpy(page, snapshot->pages[i], snapshot->page_size);
}

void glue_data_resized(uint64_t *counted, uint64_t size)
{
	*counted = size;
}

bool glue_admit_write(uint64_t written, uint64_t growth, char **refusal)
{
	(void)written, (void)growth, (void)refusal;
	return true;
}

/* These tests use one name. */
bool glue_names_put(struct glue_names **names, const char *name, size_t size, void *value)
{
	(void)name, (void)size;
	*names = value;
	return true;
}

void *glue_names_get(const struct glue_names *names, const char *name, size_t size)
{
	(void)name, (void)size;
	return (void *)names;
}

void glue_names_remove(struct glue_names *names, const char *name, size_t size)
{
	(void)name, (void)size;
	check_fail(__FILE__, __LINE__, "the database %p is deleted while a test needs it", (void *)names);
}

void glue_names_free(struct glue_names *names)
{
	(void)names;
}

bool glue_image_holds(const void *page);
bool glue_image_holds(const void *page)
{
	(void)page;
	return false;
}

bool glue_deletion_is_committed(void)
{
	return deletes;
}

bool glue_deletion_is_due(const uint8_t *header, unsigned frames)
{
	(void)header, (void)frames;
	return false;
}

int glue_set_authorizer(sqlite3 *conn,
			int (*callback)(void *, int, const char *, const char *, const char *, const char *),
			void *arg)
{
	return sqlite3_set_authorizer(conn, callback, arg);
}

int glue_disable_syncs(sqlite3 *conn, char **message)
{
	return sqlite3_exec(conn, "PRAGMA synchronous=OFF", NULL, NULL, message);
}

void dqlite_fail(const char *, const char *, unsigned, const char *) __attribute__((noreturn));
void dqlite_fail(const char *assertion, const char *file, unsigned line, const char *function)
{
	(void)function;
	check_fail(file, (int)line, "an assertion of the engine's: %s", assertion);
}

/* ---- two members, of which one leads ---- */

enum { CHECKPOINT_AT = 1000, PAGE_SIZE = 4096 };

struct member {
	sqlite3_vfs vfs;
	struct vfsConfig config;
};

static struct member leader = { .config = { "leader", PAGE_SIZE, CHECKPOINT_AT } };
static struct member follower = { .config = { "follower", PAGE_SIZE, CHECKPOINT_AT } };

static int recoveries;

static void count_recoveries(void *data, int code, const char *message)
{
	(void)data, (void)message;
	recoveries += code == SQLITE_NOTICE_RECOVER_WAL;
}

static sqlite3 *connect_to(struct member *member)
{
	sqlite3 *conn;
	int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_EXRESCODE;
	if (member->vfs.xOpen == NULL) {
		CHECK_INT(VfsInit(&member->vfs, &member->config), 0);
		CHECK_INT(sqlite3_vfs_register(&member->vfs, 0), 0);
	}
	CHECK_INT(sqlite3_open_v2("test.db", &conn, flags, member->config.name), SQLITE_OK);
	CHECK_INT(sqlite3_wal_autocheckpoint(conn, 0), SQLITE_OK);
	return conn;
}

static void run(sqlite3 *conn, const char *sql)
{
	int rv = sqlite3_exec(conn, sql, NULL, NULL, NULL);
	if (rv != SQLITE_OK) {
		check_fail(__FILE__, __LINE__, "%s: %d, %s", sql, rv, sqlite3_errmsg(conn));
	}
}

/* The first value of the result, which is a number. */
static long long number(sqlite3 *conn, const char *sql)
{
	sqlite3_stmt *stmt;
	CHECK_INT(sqlite3_prepare_v2(conn, sql, -1, &stmt, NULL), SQLITE_OK);
	int rv = sqlite3_step(stmt);
	if (rv != SQLITE_ROW) {
		check_fail(__FILE__, __LINE__, "%s: %d, %s", sql, rv, sqlite3_errmsg(conn));
	}
	long long value = sqlite3_column_int64(stmt, 0);
	CHECK_INT(sqlite3_finalize(stmt), SQLITE_OK);
	return value;
}

/* What the log would carry, or nothing. */
static struct vfsTransaction polled(sqlite3 *conn)
{
	struct vfsTransaction transaction;
	CHECK_INT(VfsPoll(conn, &transaction), 0);
	for (unsigned i = 0; i < transaction.n_pages; i++) {
		transaction.pages[i] = memcpy(malloc(PAGE_SIZE), transaction.pages[i], PAGE_SIZE);
	}
	return transaction;
}

/* Runs the statements as one transaction. */
static struct vfsTransaction written(sqlite3 *conn, const char *sql)
{
	run(conn, "BEGIN IMMEDIATE");
	run(conn, sql);
	run(conn, "COMMIT");
	struct vfsTransaction transaction = polled(conn);
	CHECK(transaction.n_pages > 0);
	return transaction;
}

static void forget(struct vfsTransaction *transaction)
{
	for (unsigned i = 0; i < transaction->n_pages; i++) {
		free(transaction->pages[i]);
	}
	sqlite3_free(transaction->pages);
	sqlite3_free(transaction->page_numbers);
}

/* On the member that wrote it, and on the other one if it has a connection. */
static void replicate(sqlite3 *writer, sqlite3 *applier, const char *sql)
{
	struct vfsTransaction transaction = written(writer, sql);
	CHECK_INT(VfsApply(writer, &transaction), 0);
	if (applier != NULL) {
		CHECK_INT(VfsApply(applier, &transaction), 0);
	}
	forget(&transaction);
}

static void restore(sqlite3 *from, sqlite3 *to)
{
	struct vfsSnapshot snapshot;
	CHECK_INT(VfsAcquireSnapshot(from, &snapshot), 0);
	CHECK_INT(VfsRestore(to, &snapshot), 0);
	CHECK_INT(VfsReleaseSnapshot(from, &snapshot), 0);
}

/* ---- readers on a follower ---- */

/* Some of the transactions are larger than a part of the index, some are read by a connection that has just been opened. */
static void readers_beside_transactions_from_the_log(void)
{
	sqlite3_config(SQLITE_CONFIG_LOG, count_recoveries, NULL);
	sqlite3 *writer = connect_to(&leader), *applier = connect_to(&follower), *reader = connect_to(&follower);
	sqlite3 *busy = connect_to(&follower);
	replicate(writer, applier, "CREATE TABLE t(a, b); CREATE INDEX i ON t(a)");
	for (int i = 1; i <= 3000; i++) {
		char sql[200];
		const char *size = i % 500 == 0 ? "20000000" : i % 7 == 0 ? "20000" : "10";
		snprintf(sql, sizeof sql, "INSERT INTO t VALUES(%d, zeroblob(%s)); DELETE FROM t WHERE a < %d AND a > 5", i, size, i - 20);
		replicate(writer, applier, sql);
		CHECK_INT(number(reader, "SELECT max(a) FROM t"), i);
		if (i % 100 == 0) {
			CHECK_INT(number(reader, "SELECT count(*) FROM pragma_integrity_check WHERE integrity_check = 'ok'"), 1);
			sqlite3 *late = connect_to(&follower);
			CHECK_INT(number(late, "SELECT max(a) FROM t"), i);
			sqlite3_close(late);
		}
	}
	CHECK_INT(recoveries, 0);
	/* Nobody needs the write lock to read. */
	replicate(writer, applier, "INSERT INTO t VALUES(5000, 1)");
	run(busy, "BEGIN IMMEDIATE");
	CHECK_INT(number(reader, "SELECT max(a) FROM t"), 5000);
	run(busy, "ROLLBACK");
}

/*
 * A connection that makes the index anew reads everything anew, so another one reads first each time. The reader sees the first
 * and the third log. Each of them begins with the same page.
 */
static void two_logs_that_begin_alike(void)
{
	sqlite3 *writer = connect_to(&leader), *applier = connect_to(&follower);
	sqlite3 *other = connect_to(&follower), *reader = connect_to(&follower);
	replicate(writer, applier, "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO t VALUES(1); INSERT INTO u VALUES(1)");
	CHECK_INT(VfsCheckpoint(applier), 0);
	struct vfsTransaction first = written(writer, "UPDATE t SET a = 2");
	CHECK_INT(VfsApply(writer, &first), 0);
	CHECK_INT(VfsApply(applier, &first), 0);
	CHECK_INT(number(other, "SELECT t.a + u.a FROM t, u"), 3);
	CHECK_INT(number(reader, "SELECT t.a + u.a FROM t, u"), 3);
	CHECK_INT(VfsCheckpoint(applier), 0);
	replicate(writer, applier, "UPDATE u SET a = 10");
	CHECK_INT(VfsCheckpoint(applier), 0);
	CHECK_INT(VfsApply(applier, &first), 0);
	CHECK_INT(number(other, "SELECT t.a + u.a FROM t, u"), 12);
	CHECK_INT(number(reader, "SELECT t.a + u.a FROM t, u"), 12);
	forget(&first);
}

static void readers_between_two_snapshots(void)
{
	sqlite3 *writer = connect_to(&leader), *applier = connect_to(&follower);
	sqlite3 *other = connect_to(&follower), *reader = connect_to(&follower);
	replicate(writer, NULL, "CREATE TABLE t(a); INSERT INTO t VALUES(0)");
	for (int i = 1; i <= 5; i++) {
		replicate(writer, NULL, "UPDATE t SET a = a + 1");
		restore(writer, applier);
		CHECK_INT(number(other, "SELECT a FROM t"), i);
		CHECK_INT(number(reader, "SELECT a FROM t"), i);
	}
}

/* A transaction and a checkpoint that were refused for lack of memory work when there is some. */
static void a_follower_without_memory(void)
{
	sqlite3 *writer = connect_to(&leader), *applier = connect_to(&follower);
	replicate(writer, applier, "CREATE TABLE t(a)");
	struct vfsTransaction transaction = written(writer, "INSERT INTO t VALUES(zeroblob(1000000))");
	CHECK_INT(VfsApply(writer, &transaction), 0);
	sqlite3_hard_heap_limit64(sqlite3_memory_used() + 100000);
	CHECK(VfsApply(applier, &transaction) != 0);
	sqlite3_hard_heap_limit64(0);
	CHECK_INT(VfsApply(applier, &transaction), 0);
	sqlite3_hard_heap_limit64(sqlite3_memory_used() + 100);
	CHECK(VfsCheckpoint(applier) != 0);
	sqlite3_hard_heap_limit64(0);
	CHECK_INT(VfsCheckpoint(applier), 0);
	CHECK_INT(number(applier, "SELECT length(a) FROM t"), 1000000);
	forget(&transaction);
}

/* ---- the member that writes ---- */

/* Two members that take turns in leading. */
struct pair {
	struct member *members[2];
	sqlite3 *writers[2][2], *appliers[2], *readers[2];
	unsigned seed;
	long long rows, sum; /* what was applied */
};

static int below(struct pair *pair, int limit)
{
	pair->seed = pair->seed * 1103515245 + 12345;
	return (int)(pair->seed >> 8) % limit;
}

static void check_reads(struct pair *pair, const char *what)
{
	static const char *const count = "SELECT count(*) FROM t", *const sum = "SELECT ifnull(sum(a), 0) FROM t";
	for (int i = 0; i < 2; i++) {
		long long rows = number(pair->readers[i], count), all = number(pair->readers[i], sum);
		if (rows != pair->rows || all != pair->sum) {
			check_fail(__FILE__, __LINE__, "member %d %s: %lld rows and a sum of %lld, not %lld and %lld", i, what, rows,
				   all, pair->rows, pair->sum);
		}
	}
}

/* Changes that are larger than the cache, some of which are taken back. */
static void change(struct pair *pair, sqlite3 *writer)
{
	char sql[300];
	for (int i = below(pair, 4); i >= 0; i--) {
		bool kept = below(pair, 3) != 0;
		int rows = 1 + below(pair, 30), size = below(pair, 4) == 0 ? 40000 : 100;
		snprintf(sql, sizeof sql,
			 "SAVEPOINT s; INSERT INTO t(a, b) WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n LIMIT %d) "
			 "SELECT i, zeroblob(%d) FROM n; DELETE FROM t WHERE rowid %% 11 = %d; %s RELEASE s",
			 rows, size, below(pair, 11), kept ? "" : "ROLLBACK TO s;");
		run(writer, sql);
	}
}

static void write_once(struct pair *pair, int leads)
{
	sqlite3 *writer = pair->writers[leads][below(pair, 2)];
	run(writer, "BEGIN IMMEDIATE");
	change(pair, writer);
	check_reads(pair, "amid a transaction");
	long long rows = number(writer, "SELECT count(*) FROM t"), sum = number(writer, "SELECT ifnull(sum(a), 0) FROM t");
	if (below(pair, 5) == 0) {
		run(writer, "ROLLBACK");
		check_reads(pair, "after ROLLBACK");
		return;
	}
	run(writer, "COMMIT");
	struct vfsTransaction transaction = polled(writer);
	check_reads(pair, "before a transaction is applied");
	if (transaction.n_pages > 0 && below(pair, 4) == 0) {
		CHECK_INT(VfsAbort(writer), 0);
	} else if (transaction.n_pages > 0) {
		CHECK_INT(VfsApply(writer, &transaction), 0);
		CHECK_INT(VfsApply(pair->appliers[!leads], &transaction), 0);
		pair->rows = rows;
		pair->sum = sum;
	}
	forget(&transaction);
	check_reads(pair, "after a transaction");
}

static void transactions_are_hidden_until_they_are_applied(void)
{
	struct pair pair = { .members = { &leader, &follower }, .seed = 1 };
	for (int i = 0; i < 2; i++) {
		pair.appliers[i] = connect_to(pair.members[i]);
		pair.readers[i] = connect_to(pair.members[i]);
		for (int j = 0; j < 2; j++) {
			pair.writers[i][j] = connect_to(pair.members[i]);
			run(pair.writers[i][j], "PRAGMA cache_size = 10");
		}
	}
	replicate(pair.writers[0][0], pair.appliers[1], "CREATE TABLE t(a, b); CREATE INDEX i ON t(a)");
	for (int i = 0; i < 2000; i++) {
		int leads = i / 20 % 2;
		write_once(&pair, leads);
		if (below(&pair, 100) == 0) {
			restore(pair.appliers[leads], pair.appliers[!leads]);
			check_reads(&pair, "after a snapshot");
		}
		for (int j = 0; j < 2 && i % 100 == 0; j++) {
			CHECK_INT(number(pair.readers[j], "SELECT count(*) FROM pragma_integrity_check WHERE integrity_check = 'ok'"), 1);
		}
	}
}

enum { LONGEST_CHAIN = 8 };

/* Transactions that wait for the log, each written behind the one before. */
struct chain {
	unsigned n;
	struct link {
		sqlite3 *writer;
		struct vfsTransaction transaction;
		long long rows, sum; /* after it */
	} links[LONGEST_CHAIN];
};

/* False: the statement has changed nothing, or the writer has to wait. */
static bool write_behind(struct pair *pair, struct chain *chain, sqlite3 *writer)
{
	char sql[200];
	struct link *link = &chain->links[chain->n];
	*link = chain->n > 0 ? link[-1] : (struct link){ .rows = pair->rows, .sum = pair->sum };
	if (chain->n > 0 && !glue_vfs_write_behind(writer)) {
		return false;
	}
	int what = below(pair, 10), value = below(pair, 1000);
	if (what == 0) {
		/* This key exists since the beginning. */
		CHECK_INT(sqlite3_exec(writer, "INSERT INTO t(rowid, a) VALUES(1, 1)", NULL, NULL, NULL), SQLITE_CONSTRAINT_ROWID);
	} else if (what < 5) {
		snprintf(sql, sizeof sql, "INSERT INTO t(a, b) VALUES(%d, zeroblob(%d))", value, below(pair, 50) ? value : 200000);
		run(writer, sql);
		link->rows++;
		link->sum += value;
	} else {
		snprintf(sql, sizeof sql, "UPDATE t SET a = a + 1 WHERE rowid %% 50 = %d", value % 60);
		run(writer, sql);
		link->sum += sqlite3_changes(writer);
	}
	link->writer = writer;
	link->transaction = polled(writer);
	glue_vfs_write_behind_ends(writer);
	chain->n += link->transaction.n_pages > 0;
	return link->transaction.n_pages > 0;
}

static void transactions_behind_others(void)
{
	struct pair pair = { .members = { &leader, &follower }, .seed = 1, .rows = 1, .sum = 1 };
	sqlite3 *writers[LONGEST_CHAIN];
	for (int i = 0; i < 2; i++) {
		pair.appliers[i] = connect_to(pair.members[i]);
		pair.readers[i] = connect_to(pair.members[i]);
	}
	for (int i = 0; i < LONGEST_CHAIN; i++) {
		writers[i] = connect_to(&leader);
	}
	replicate(writers[0], pair.appliers[1], "CREATE TABLE t(a, b); CREATE INDEX i ON t(a); INSERT INTO t(a) VALUES(1)");
	long long longest = 0;
	for (int i = 0; i < 600; i++) {
		struct chain chain = { 0 };
		int first = below(&pair, LONGEST_CHAIN), wanted = 1 + below(&pair, LONGEST_CHAIN);
		for (int j = 0; j < wanted; j++) {
			write_behind(&pair, &chain, writers[(first + j) % LONGEST_CHAIN]);
		}
		longest = chain.n > longest ? chain.n : longest;
		check_reads(&pair, "before any is applied");
		/* The log refuses the last ones, or the member loses its lead and all of them that are left. */
		unsigned kept = below(&pair, 5) == 0 ? (unsigned)below(&pair, (int)chain.n + 1) : chain.n;
		for (unsigned j = chain.n; j > kept && i % 2; j--) {
			CHECK_INT(VfsAbort(chain.links[j - 1].writer), 0);
		}
		for (unsigned j = 0; j < kept; j++) {
			struct link *link = &chain.links[j];
			CHECK_INT(VfsApply(link->writer, &link->transaction), 0);
			CHECK_INT(VfsApply(pair.appliers[1], &link->transaction), 0);
			pair.rows = link->rows;
			pair.sum = link->sum;
			check_reads(&pair, "behind a transaction");
		}
		for (unsigned j = kept; j < chain.n && i % 2 == 0; j++) {
			CHECK_INT(VfsAbort(chain.links[j].writer), 0);
		}
		for (unsigned j = 0; j < chain.n; j++) {
			forget(&chain.links[j].transaction);
		}
		check_reads(&pair, "in the end");
		for (int j = 0; j < 2 && i % 100 == 0; j++) {
			CHECK_INT(number(pair.readers[j], "SELECT count(*) FROM pragma_integrity_check WHERE integrity_check = 'ok'"), 1);
		}
	}
	CHECK_INT(longest, LONGEST_CHAIN);
}

static bool no_address_space;

/* This function comes before libc's, for the engine, too. */
void *mmap64(void *address, size_t size, int protection, int flags, int fd, off64_t offset)
{
	if (no_address_space) {
		errno = ENOMEM;
		return MAP_FAILED;
	}
	return (void *)syscall(SYS_mmap, address, size, protection, flags, fd, offset);
}

static void writes_map_no_memory(void)
{
	sqlite3 *writer = connect_to(&leader), *reader = connect_to(&leader);
	replicate(writer, NULL, "CREATE TABLE t(a)");
	CHECK_INT(number(reader, "SELECT count(*) FROM t"), 0);
	no_address_space = true;
	for (int i = 1; i <= 10; i++) {
		replicate(writer, NULL, "INSERT INTO t VALUES(1)");
		CHECK_INT(number(reader, "SELECT count(*) FROM t"), i);
	}
	no_address_space = false;
}

enum { ACCOUNTS = 100, READERS = 3 };

static atomic_bool over;

static void *add_up(void *reader)
{
	long long before = 0, reads = 0;
	while (!atomic_load(&over)) {
		sqlite3_exec(reader, "BEGIN", NULL, NULL, NULL);
		long long sum = number(reader, "SELECT sum(a) FROM t"), transfers = number(reader, "SELECT a FROM n");
		sqlite3_exec(reader, "COMMIT", NULL, NULL, NULL);
		if (sum != 0 || transfers < before) {
			check_fail(__FILE__, __LINE__, "a sum of %lld, transfer %lld after %lld", sum, transfers, before);
		}
		before = transfers;
		reads++;
	}
	CHECK(reads > 0);
	return NULL;
}

/* Every second transfer is aborted. Another one is written behind each of them, and shares its fate. */
static void readers_beside_writers(void)
{
	pthread_t threads[READERS];
	sqlite3 *writer = connect_to(&leader), *behind = connect_to(&leader);
	struct pair pair = { .seed = 1 };
	replicate(writer, NULL,
		  "CREATE TABLE t(a, b); CREATE TABLE n(a); INSERT INTO n VALUES(0); INSERT INTO t WITH RECURSIVE n(i) AS "
		  "(VALUES(1) UNION ALL SELECT i + 1 FROM n LIMIT 100) SELECT 0, zeroblob(2000) FROM n");
	for (int i = 0; i < READERS; i++) {
		CHECK_INT(pthread_create(&threads[i], NULL, add_up, connect_to(&leader)), 0);
	}
	double start = now();
	for (int i = 0; now() - start < 1; i++) {
		char sql[300];
		snprintf(sql, sizeof sql, "UPDATE t SET a = a + 1 WHERE rowid = %d; UPDATE t SET a = a - 1 WHERE rowid = %d; UPDATE n SET a = %d",
			 1 + below(&pair, ACCOUNTS), 1 + below(&pair, ACCOUNTS), i % 2 ? i : 1000000000);
		struct vfsTransaction transaction = written(writer, sql), second = { 0 };
		if (glue_vfs_write_behind(behind)) {
			run(behind, "UPDATE t SET a = a + CASE rowid WHEN 1 THEN 1 ELSE -1 END WHERE rowid IN (1, 2)");
			second = polled(behind);
		}
		CHECK_INT(i % 2 ? VfsApply(writer, &transaction) : VfsAbort(writer), 0);
		CHECK_INT(i % 2 && second.n_pages > 0 ? VfsApply(behind, &second) : VfsAbort(behind), 0);
		forget(&transaction);
		forget(&second);
	}
	atomic_store(&over, true);
	for (int i = 0; i < READERS; i++) {
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	}
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "readers_beside_transactions_from_the_log", readers_beside_transactions_from_the_log, 0 },
		{ "two_logs_that_begin_alike", two_logs_that_begin_alike, 0 },
		{ "a_follower_without_memory", a_follower_without_memory, 0 },
		{ "readers_between_two_snapshots", readers_between_two_snapshots, 0 },
		{ "transactions_are_hidden_until_they_are_applied", transactions_are_hidden_until_they_are_applied, 0 },
		{ "transactions_behind_others", transactions_behind_others, 0 },
		{ "writes_map_no_memory", writes_map_no_memory, 0 },
		{ "readers_beside_writers", readers_beside_writers, 0 },
		{ NULL, NULL, 0 },
	};
	/* a_follower_without_memory limits the heap, which works only if SQLite counts its memory. */
	sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 1);
	return check_main(argc, argv, tests);
}
