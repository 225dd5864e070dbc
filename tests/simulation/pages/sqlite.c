/*
 * Replaces SQLite above its pager. A page holds one number, its stamp, and the low byte of page 1's stamp is the database's size.
 * Besides the statements that control transactions there are "GET transaction page" and "SET transaction page stamp".
 * The stamp 0 stands for the one that the page has, and the highest one violates a constraint.
 */
#include <sqlite3.h>
#include <stdlib.h>
#include <string.h>

#include "pages.h"

enum verb { SELECT, GET, SET, BEGIN_IMMEDIATE, BEGIN, COMMIT, ROLLBACK, VERBS };
static const char *const verbs[VERBS] = { "SELECT", "GET", "SET", "BEGIN IMMEDIATE", "BEGIN", "COMMIT", "ROLLBACK" };

struct sqlite3_stmt {
	sqlite3 *conn;
	enum verb verb;
	const char *sql; /* in its request */
	uint64_t transaction, page, stamp;
};

enum { STAMP_SHIFT = 8 };

static char names[HISTORIES][8] = { "pages0", "pages1", "pages2" };

void open_served(struct db *db, sqlite3_vfs *vfs, unsigned history)
{
	static struct config config = { .busy_timeout = 300, .vfs.page_size = PAGE_BYTES };
	*db = (struct db){ .config = &config, .vfs = vfs, .filename = names[history] };
	queue_init(&db->pending_queue);
}

int db__open(struct db *db, sqlite3 **opened)
{
	sqlite3 *conn = *opened = allocate(sizeof *conn);
	open_pager(&conn->pager, db->vfs, db->filename);
	conn->glue.conn = conn;
	conn->glue.takes_early_locks = true;
	conn->glue.file = glue_file_of(conn->pager.file);
	return SQLITE_OK;
}

int glue_close_v2(sqlite3 *conn)
{
	close_pager(&conn->pager);
	conn->glue.file = NULL;
	return SQLITE_OK;
}

/* ---- statements ---- */

int glue_prepare(sqlite3 *conn, const char *sql, int size, sqlite3_stmt **stmt, const char **tail)
{
	enum verb verb = SELECT;
	while (verb < ROLLBACK && strncmp(sql, verbs[verb], strlen(verbs[verb])) != 0) {
		verb++;
	}
	char *rest = NULL;
	*stmt = allocate(sizeof **stmt);
	**stmt = (sqlite3_stmt){ .conn = conn, .verb = verb, .sql = sql, .transaction = strtoull(sql + strlen(verbs[verb]), &rest, 10) };
	(*stmt)->page = strtoull(rest, &rest, 10);
	(*stmt)->stamp = strtoull(rest, &rest, 10);
	*tail = NULL;
	return SQLITE_OK;
}

static uint64_t stamp_seen(sqlite3 *conn, uint64_t number)
{
	return has(&conn->written, number) ? conn->written.stamps[number] : read_stamp(&conn->pager, number);
}

/* As in SQLite, a row that gets the value that it has counts as changed, and its page does not. */
static void access_page(const sqlite3_stmt *stmt)
{
	sqlite3 *conn = stmt->conn;
	bool exists = stmt->page <= (stamp_seen(conn, 1) & SIZE_MASK);
	uint64_t stamp = exists ? stamp_seen(conn, stmt->page) : 0;
	conn->transaction = stmt->transaction;
	conn->is_session = true;
	conn->tells_caller = model_follows_caller(stmt->transaction);
	conn->found = stamp;
	if (!conn->tells_caller && !conn->in_transaction) {
		model_forget(stmt->transaction);
	}
	if (!conn->tells_caller && !has(&conn->written, stmt->page)) {
		model_read(stmt->transaction, (uint32_t)stmt->page, stamp);
	}
	exists &= condition_holds(conn->glue.file, stmt->transaction, stamp, (unsigned)here->id, clock_of(here));
	if (stmt->verb == GET || conn->has_violated) {
		return;
	}
	conn->changes = exists;
	if (exists && stmt->stamp != 0 && stamp != stmt->stamp) {
		put(&conn->written, stmt->page, stmt->stamp);
		if (!conn->tells_caller) {
			model_write(stmt->transaction, (uint32_t)stmt->page, stmt->stamp);
		}
	}
}

static void end_transaction(sqlite3 *conn, bool commits)
{
	if (commits && conn->written.mask != 0) {
		commit_writes(&conn->pager, &conn->written);
	}
	conn->written.mask = 0;
	conn->in_transaction = false;
	end_access(&conn->pager);
}

int glue_step_to_end(sqlite3_stmt *stmt)
{
	sqlite3 *conn = stmt->conn;
	int code = sqlite3_stmt_readonly(stmt) ? SQLITE_OK : begin_writing(&conn->pager);
	conn->is_outdated = code == SQLITE_BUSY_SNAPSHOT && conn->in_transaction;
	conn->has_violated = code == SQLITE_OK && stmt->stamp == UINT64_MAX;
	if (code == SQLITE_OK && (stmt->verb == GET || stmt->verb == SET)) {
		access_page(stmt);
	}
	conn->in_transaction |= code == SQLITE_OK && (stmt->verb == BEGIN || stmt->verb == BEGIN_IMMEDIATE);
	if (!conn->in_transaction || stmt->verb == COMMIT || stmt->verb == ROLLBACK) {
		end_transaction(conn, stmt->verb != ROLLBACK);
	}
	return conn->has_violated ? SQLITE_CONSTRAINT : code == SQLITE_OK ? SQLITE_DONE : code;
}

int glue_query_batch(sqlite3_stmt *stmt, struct buffer *buffer)
{
	return glue_step_to_end(stmt);
}

int sqlite3_exec(sqlite3 *conn, const char *sql, int (*row)(void *, int, char **, char **), void *data, char **error)
{
	sqlite3_stmt *stmt = NULL;
	const char *tail = NULL;
	glue_prepare(conn, sql, -1, &stmt, &tail);
	glue_step_to_end(stmt);
	free(stmt);
	return SQLITE_OK;
}

int sqlite3_stmt_readonly(sqlite3_stmt *stmt)
{
	return stmt->verb != SET && stmt->verb != BEGIN_IMMEDIATE;
}

int sqlite3_stmt_isexplain(sqlite3_stmt *stmt)
{
	return 0;
}

bool glue_stmt_readonly(sqlite3_stmt *stmt)
{
	return sqlite3_stmt_readonly(stmt);
}

int sqlite3_column_count(sqlite3_stmt *stmt)
{
	return stmt->verb < SET;
}

bool glue_begins_with(sqlite3_stmt *stmt, const char *word)
{
	return strncmp(verbs[stmt->verb], word, strlen(word)) == 0;
}

bool glue_statement_controls_transaction(sqlite3_stmt *stmt)
{
	return stmt->verb > SET;
}

/* The name stands in for the flag of OPEN, so that one session can have both kinds of transactions. */
bool glue_statement_begins_immediate(sqlite3_stmt *stmt)
{
	return strcmp(stmt->sql, "BEGIN IMMEDIATE TRANSACTION ordinary") == 0;
}

struct glue_attempt_limits glue_statements_admit(struct glue_statements *state, sqlite3_stmt *stmt, bool is_behind, bool is_unlocked)
{
	return (struct glue_attempt_limits){ .budget = stmt->verb <= SET && chance(stmt->conn->in_transaction ? 600 : 900) };
}

bool glue_statements_is_small_transaction(const struct glue_statements *state, sqlite3_stmt *stmt, uint32_t written)
{
	return chance(stmt->verb == BEGIN_IMMEDIATE ? 900 : 600);
}

enum glue_early_statement glue_statements_classify_early(const struct glue_statements *state, sqlite3_stmt *stmt, uint32_t written, bool has_extensions)
{
	reach(EARLY_STATEMENT);
	return chance(50) ? GLUE_EARLY_OTHER : stmt->verb > SET ? GLUE_EARLY_CONTROL : stmt->verb == SET ? GLUE_EARLY_WRITE : GLUE_EARLY_QUERY;
}

bool glue_writes_only_own_objects(struct exec *exec)
{
	return exec->leader->conn->glue.early.serial != 0;
}

const char *sqlite3_sql(sqlite3_stmt *stmt)
{
	return stmt->sql;
}

int sqlite3_get_autocommit(sqlite3 *conn)
{
	return !conn->in_transaction;
}

int sqlite3_txn_state(sqlite3 *conn, const char *schema)
{
	return conn->pager.is_writing ? SQLITE_TXN_WRITE : SQLITE_TXN_NONE;
}

int sqlite3_changes(sqlite3 *conn)
{
	return conn->changes;
}

struct glue_connection *glue_connection_of(sqlite3 *conn)
{
	return &conn->glue;
}

/* ---- transactions on their way to the log ---- */

void *sqlite3_malloc64(sqlite3_uint64 size)
{
	return allocate(size);
}

void sqlite3_free(void *memory)
{
	free(memory);
}

int VfsPoll(sqlite3 *conn, struct vfsTransaction *transaction)
{
	int code = glue_file_poll(conn->glue.file, transaction);
	conn->may_commit |= transaction->n_pages > 0;
	/* The stamps of the extension's programs contain the number of their transaction. */
	if (transaction->n_pages > 0 && !conn->is_session) {
		conn->transaction = stamp_of(transaction->pages[0]) >> STAMP_SHIFT;
	}
	return code;
}

/* Of the refusals that have a message, the simulation has only those of fences. */
int sqlite3_set_errmsg(sqlite3 *conn, int code, const char *message)
{
	reach(FENCED_OFF);
	return SQLITE_OK;
}

int glue_vfs_abort(sqlite3 *conn)
{
	glue_file_abort(conn->glue.file);
	return SQLITE_OK;
}

void glue_take_back(sqlite3 *conn)
{
	struct vfsTransaction transaction = { 0 };
	if (glue_file_poll(conn->glue.file, &transaction) != SQLITE_OK || transaction.n_pages > 0) {
		free((void *)transaction.pages);
		free(transaction.page_numbers);
		glue_vfs_abort(conn);
	}
}

enum glue_patience glue_statement_must_wait(struct glue_connection *connection, bool is_coming)
{
	(void)is_coming;
	return GLUE_BLOCKS;
}

bool glue_compiles_later(struct exec *exec, raft_barrier_cb compile_again)
{
	exec->status = glue_prepare(exec->leader->conn, exec->sql, -1, &exec->stmt, &exec->tail);
	return false;
}
