/*
 * Replaces SQLite and the engine's VFS. A page is one number, its stamp, and the low byte of page 1's stamp is the database's size.
 * Besides the statements that control transactions there are "GET transaction page" and "SET transaction page stamp".
 * The stamp 0 stands for the one that the page has.
 */
#include <sqlite3.h>
#include <stdlib.h>
#include <string.h>

#include "pages.h"

#include "command.h"
#include "raft/log.h"

enum verb { SELECT, GET, SET, BEGIN_IMMEDIATE, BEGIN, COMMIT, ROLLBACK, VERBS };
static const char *const verbs[VERBS] = { "SELECT", "GET", "SET", "BEGIN IMMEDIATE", "BEGIN", "COMMIT", "ROLLBACK" };

struct sqlite3_stmt {
	sqlite3 *conn;
	enum verb verb;
	uint64_t transaction, page, stamp;
};

enum { MOST_SHARED = 16, SIZE_MASK = 0xff, STAMP_SHIFT = 8 };

/* Begins like a command of dqlite. */
struct page_command {
	uint8_t header[8];
	char database[8];
	uint64_t count, transactions[MOST_SHARED];
	struct writes writes;
};

static char names[HISTORIES][8] = { "pages0", "pages1", "pages2" };
raft_term applied_term;

static uint64_t *applied_stamps(const struct served *served)
{
	return here->process->database.stamps[served->history];
}

static bool has(const struct writes *writes, uint64_t number)
{
	return number <= MOST_DATABASE_PAGES && (writes->mask >> number & 1) != 0;
}

static void put(struct writes *writes, uint64_t number, uint64_t stamp)
{
	writes->mask |= 1U << number;
	writes->stamps[number] = stamp;
}

static sqlite3 *connect_to(struct served *served)
{
	sqlite3 *conn = allocate(sizeof *conn);
	conn->glue.conn = conn;
	conn->served = served;
	return conn;
}

void open_served(struct served *served, unsigned history)
{
	static struct config config = { .busy_timeout = 300, .vfs.page_size = PAGE_BYTES };
	served->db = (struct db){ .config = &config, .vfs = (sqlite3_vfs *)served, .filename = names[history] };
	queue_init(&served->db.pending_queue);
	served->history = history;
	served->applier = connect_to(served);
	for (uint32_t number = 1; number <= MOST_DATABASE_PAGES; number++) {
		applied_stamps(served)[number] = first_stamp(history, number);
	}
}

int db__open(struct db *db, sqlite3 **conn)
{
	*conn = connect_to((struct served *)db);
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
	**stmt = (sqlite3_stmt){ .conn = conn, .verb = verb, .transaction = strtoull(sql + strlen(verbs[verb]), &rest, 10) };
	(*stmt)->page = strtoull(rest, &rest, 10);
	(*stmt)->stamp = strtoull(rest, &rest, 10);
	*tail = NULL;
	return SQLITE_OK;
}

static uint64_t stamp_seen(const sqlite3 *conn, uint64_t number)
{
	uint64_t stamp = applied_stamps(conn->served)[number];
	for (const sqlite3 *ahead = conn->is_behind ? conn->served->first_polled : NULL; ahead != NULL; ahead = ahead->next_polled) {
		stamp = has(&ahead->written, number) ? ahead->written.stamps[number] : stamp;
	}
	return has(&conn->written, number) ? conn->written.stamps[number] : stamp;
}

/* As in SQLite, a row that gets the value that it has counts as changed, and its page does not. */
static void access_page(const sqlite3_stmt *stmt)
{
	sqlite3 *conn = stmt->conn;
	bool exists = stmt->page <= (stamp_seen(conn, 1) & SIZE_MASK);
	uint64_t stamp = exists ? stamp_seen(conn, stmt->page) : 0;
	conn->transaction = stmt->transaction;
	if (!conn->in_transaction) {
		model_forget(stmt->transaction);
	}
	if (!has(&conn->written, stmt->page)) {
		model_read(stmt->transaction, (uint32_t)stmt->page, stamp);
	}
	if (stmt->verb == GET) {
		return;
	}
	conn->has_write_lock = conn->in_transaction;
	conn->changes = exists;
	if (exists && stmt->stamp != 0 && stamp != stmt->stamp) {
		put(&conn->written, stmt->page, stmt->stamp);
		model_write(stmt->transaction, (uint32_t)stmt->page, stmt->stamp);
	}
}

static void end_transaction(sqlite3 *conn, bool commits)
{
	conn->in_transaction = conn->has_write_lock = false;
	if (conn->is_sealed) {
		conn->written = conn->staged;
	} else if (!commits) {
		conn->written.mask = 0;
	}
	glue_vfs_unstage(conn);
}

int glue_step_to_end(sqlite3_stmt *stmt)
{
	if (stmt->verb == GET || stmt->verb == SET) {
		access_page(stmt);
	} else if (stmt->verb == BEGIN || stmt->verb == BEGIN_IMMEDIATE) {
		stmt->conn->in_transaction = true;
		stmt->conn->has_write_lock = stmt->verb == BEGIN_IMMEDIATE;
	} else if (stmt->verb != SELECT) {
		end_transaction(stmt->conn, stmt->verb == COMMIT);
	}
	return SQLITE_DONE;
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

bool glue_statement_is_one_step(sqlite3_stmt *stmt)
{
	return stmt->verb > SET;
}

uint32_t glue_statement_kind(sqlite3_stmt *stmt, const char *database)
{
	return 1 + stmt->verb;
}

bool glue_statements_is_bounded(struct glue_statements *state, sqlite3_stmt *stmt)
{
	return chance(600);
}

int sqlite3_get_autocommit(sqlite3 *conn)
{
	return !conn->in_transaction;
}

int sqlite3_txn_state(sqlite3 *conn, const char *schema)
{
	return conn->has_write_lock ? SQLITE_TXN_WRITE : SQLITE_TXN_NONE;
}

int sqlite3_changes(sqlite3 *conn)
{
	return conn->changes;
}

const char *sqlite3_db_filename(sqlite3 *conn, const char *schema)
{
	return conn->served->db.filename;
}

int sqlite3_file_control(sqlite3 *conn, const char *schema, int op, void *result)
{
	*(sqlite3_vfs **)result = conn->served->db.vfs;
	return SQLITE_OK;
}

struct glue_connection *glue_connection_of(sqlite3 *conn)
{
	return &conn->glue;
}

/* ---- pages ---- */

uint64_t glue_vfs_size(sqlite3_vfs *vfs, const char *filename)
{
	return (applied_stamps((struct served *)vfs)[1] & SIZE_MASK) * PAGE_BYTES;
}

/* Like the engine, it keeps the pages that were cut off. */
void glue_vfs_find_pages(void *vfs, const char *filename, const uint32_t *numbers, size_t n, const void **pages)
{
	static uint8_t bytes[MOST_DATABASE_PAGES + 1][PAGE_BYTES];
	for (size_t i = 0; i < n; i++) {
		pages[i] = NULL;
		if (numbers[i] <= MOST_DATABASE_PAGES) {
			write_page(numbers[i], applied_stamps(vfs)[numbers[i]], bytes[numbers[i]]);
			pages[i] = bytes[numbers[i]];
		}
	}
}

/* The stamps of the extension's programs contain the number of their transaction. */
bool glue_vfs_stage(sqlite3 *conn, uint32_t number, const void *page)
{
	put(&conn->staged, number, stamp_of(page));
	conn->transaction = stamp_of(page) >> STAMP_SHIFT;
	return true;
}

bool glue_vfs_has_staged(sqlite3 *conn)
{
	return conn->staged.mask != 0;
}

void glue_vfs_seal(sqlite3 *conn, uint32_t database_size)
{
	conn->is_sealed = true;
}

void glue_vfs_unstage(sqlite3 *conn)
{
	conn->staged.mask = 0;
	conn->is_sealed = false;
}

bool glue_vfs_has_written(sqlite3 *conn)
{
	return conn->written.mask != 0;
}

void glue_take_back(sqlite3 *conn)
{
	conn->written.mask = conn->in_transaction ? conn->written.mask : 0;
}

/* ---- transactions on their way to the log ---- */

/* The caller frees the two lists. The pages stay until the run ends. */
static struct vfsTransaction transaction_of(const struct writes *writes)
{
	struct vfsTransaction transaction = {
		.page_numbers = allocate(MOST_DATABASE_PAGES * sizeof(uint64_t)),
		.pages = (void **)allocate(MOST_DATABASE_PAGES * sizeof(void *)),
	};
	for (uint32_t number = 1; number <= MOST_DATABASE_PAGES; number++) {
		if (has(writes, number)) {
			transaction.page_numbers[transaction.n_pages] = number;
			transaction.pages[transaction.n_pages] = allocate(PAGE_BYTES);
			write_page(number, writes->stamps[number], transaction.pages[transaction.n_pages++]);
		}
	}
	return transaction;
}

void sqlite3_free(void *memory)
{
	free(memory);
}

int glue_vfs_poll(sqlite3 *conn, struct vfsTransaction *transaction)
{
	if (conn->in_transaction || conn->written.mask == 0) {
		return SQLITE_OK;
	}
	sqlite3 **end = &conn->served->first_polled;
	while (*end != NULL) {
		end = &(*end)->next_polled;
	}
	*end = conn;
	conn->is_polled = conn->may_commit = true;
	*transaction = transaction_of(&conn->written);
	return SQLITE_OK;
}

static void end_polled(sqlite3 *conn)
{
	sqlite3 **place = &conn->served->first_polled;
	while (*place != conn) {
		place = &(*place)->next_polled;
	}
	*place = conn->next_polled;
	conn->next_polled = NULL;
	conn->is_polled = conn->is_behind = false;
	conn->written.mask = 0;
	conn->served->is_broken &= conn->served->first_polled != NULL;
}

/* The engine also calls it for a transaction that was applied after its client had left. */
int glue_vfs_abort(sqlite3 *conn)
{
	if (conn->is_polled) {
		conn->served->is_broken |= conn->next_polled != NULL;
		end_polled(conn);
	}
	return SQLITE_OK;
}

bool glue_vfs_write_behind(sqlite3 *conn)
{
	conn->is_behind = conn->served->first_polled != NULL && !conn->served->is_broken;
	return conn->is_behind;
}

void glue_vfs_write_behind_ends(sqlite3 *conn)
{
	conn->is_behind = false;
}

int glue_encode_entry(struct exec *const execs[], unsigned n, const struct command_frames *frames, struct raft_buffer *buf)
{
	struct page_command *command = allocate(sizeof *command);
	command->header[0] = 1;
	command->header[1] = COMMAND_FRAMES;
	for (size_t i = 0; i < sizeof command->database; i++) {
		command->database[i] = frames->filename[i];
	}
	for (; command->count < n; command->count++) {
		command->transactions[command->count] = execs[command->count]->leader->conn->transaction;
	}
	for (uint32_t i = 0; i < frames->frames.n_pages; i++) {
		put(&command->writes, frames->frames.page_numbers[i], stamp_of(frames->frames.pages[i]));
	}
	if (n > 1) {
		reach(ENTRY_SHARED);
	}
	*buf = (struct raft_buffer){ command, sizeof *command };
	return 0;
}

int glue_encode(struct exec *exec, const struct command_frames *frames, struct raft_buffer *buf)
{
	return glue_encode_entry(&exec, 1, frames, buf);
}

/* ---- applying entries ---- */

const char *glue_changed_by(const struct raft_buffer *command)
{
	return command->len == sizeof(struct page_command) ? ((const struct page_command *)command->base)->database : NULL;
}

static int apply_transaction(sqlite3 *conn, const struct vfsTransaction *transaction)
{
	/* A commit that leaves one page stands for the deletion of the database. */
	bool deletes = transaction->n_pages == 1 && transaction->page_numbers[0] == 1 && (stamp_of(transaction->pages[0]) & SIZE_MASK) == 1;
	glue_undo_note(&here->process->glue, conn, transaction, deletes);
	for (uint32_t i = 0; i < transaction->n_pages; i++) {
		applied_stamps(conn->served)[transaction->page_numbers[i]] = stamp_of(transaction->pages[i]);
	}
	if (conn->is_polled) {
		if (conn->served->first_polled != conn) {
			violation("node %" PRIu64 " applies a transaction before one that it builds on", here->id);
		}
		end_polled(conn);
	}
	return SQLITE_OK;
}

void apply_pages(const struct raft_buffer *bytes)
{
	struct raft *raft = raft_of(here);
	raft_term term = logTermOf(raft->log, raft->last_applied + 1);
	if (term > applied_term) {
		applied_term = term;
		wake_idle_threads();
	}
	if (glue_changed_by(bytes) == NULL) {
		return;
	}
	struct page_command command = *(const struct page_command *)bytes->base;
	struct served *served = &here->process->pages->served[command.database[strlen("pages")] - '0'];
	struct vfsTransaction transaction = transaction_of(&command.writes);
	glue_entry_apply(served->db.active_leader != NULL ? served->db.active_leader->conn : served->applier, &transaction, apply_transaction);
	model_apply(served->history, raft->last_applied + 1, command.transactions, command.count, applied_stamps(served));
	for (uint32_t i = 0; i < transaction.n_pages; i++) {
		free(transaction.pages[i]);
	}
	free((void *)transaction.pages);
	free(transaction.page_numbers);
}
