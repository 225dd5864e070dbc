/* Replaces the engine's gateway and its server's part in changes of leadership: passes requests to the glue and to leader.c. */
#include <sqlite3.h>
#include <stdio.h>
#include <string.h>

#include "pages.h"

#include "protocol.h"
#include "raft/log.h"

static struct link *link_of(const struct gateway *gateway)
{
	return (struct link *)((char *)gateway - offsetof(struct link, conn.gateway));
}

bool glue_reads_locally(const struct leader *leader)
{
	return link_of(leader->data)->is_local;
}

bool glue_may_handle(const struct gateway *gateway, const struct handle *req)
{
	return gateway->raft->state == RAFT_LEADER;
}

/* Every simulated client reconnects after a change of the leader, and only the extension reads a node's own copy. */
struct glue_writer *glue_writer_of(struct conn *conn)
{
	static struct glue_writer writer = { .id = 1 };
	return &writer;
}

struct glue_session *glue_session_of(struct conn *conn)
{
	static struct glue_session session = { .is_extension = true };
	return &session;
}

/* ---- opening and closing ---- */

static void leader_closed(struct leader *leader)
{
	struct gateway *gateway = leader->data;
	gateway->leader = NULL;
	link_of(gateway)->has_ended = true;
}

static void close_leader(struct gateway *gateway)
{
	if (gateway->leader != NULL) {
		leader__close(gateway->leader, leader_closed);
	}
}

void glue_gateway_close_leader(struct gateway *gateway)
{
	close_leader(gateway);
}

bool open_link(struct link *link, bool with_database)
{
	struct page_server *server = here->process->pages;
	struct gateway *gateway = &link->conn.gateway;
	if (server == NULL || (!link->is_local && !leads(here))) {
		return false;
	}
	link->stream.loop = &here->process->engine.loop;
	link->conn.transport.stream = &link->stream;
	link->conn.handle.data = &link->conn;
	link->term = raft_of(here)->current_term;
	link->next = server->links;
	server->links = link;
	queue_insert_tail(&here->process->engine.conns, &link->conn.queue);
	gateway->raft = raft_of(here);
	if (link->is_on_host) {
		glue_shared_locate(&here->process->glue, (uint8_t *)(uint64_t[5]){ 0 });
	}
	if (with_database) {
		leader__init(&link->leader, &server->served[link->history], gateway->raft);
		link->leader.data = gateway;
		link->sqlite = link->leader.conn;
		gateway->leader = &link->leader;
	}
	return true;
}

void close_link(struct link *link)
{
	struct gateway *gateway = &link->conn.gateway;
	if (link->conn.closed) {
		return;
	}
	link->conn.closed = true;
	gateway->close_cb = close_leader;
	if (gateway->req == NULL) {
		close_leader(gateway);
	} else if (gateway->leader != NULL && gateway->leader->exec != NULL) {
		gateway->req->cancellation_requested = true;
		leader_exec_abort(gateway->leader->exec);
	}
}

/* As state_cb of dqlite's server.c. */
static void change_state(struct raft *raft, unsigned short before, unsigned short after)
{
	struct page_server *server = here->process->pages;
	for (struct link *link = server->links; before == RAFT_LEADER && after != RAFT_LEADER && link != NULL; link = link->next) {
		if (!link->conn.closed) {
			close_leader(&link->conn.gateway);
		}
	}
	for (unsigned i = 0; before != RAFT_LEADER && after == RAFT_LEADER && i < HISTORIES; i++) {
		server->served[i].read_index = 0;
	}
	if (after == RAFT_LEADER) {
		note_election((unsigned)here->id, raft->current_term, clock_of(here));
	}
}

/* ---- the wait for the write lock ---- */

enum { WRITERS_TICK_MS = 50, LONGEST_GUESS_MS = 500 };

static void end_wait(void *data, uint64_t repeat)
{
	struct raft_timer *timer = data;
	if (timer->handle != NULL) {
		on_loop(here, MS * repeat, end_wait, timer, repeat);
		timer->cb(timer);
	}
}

static int start_wait(struct raft_io *io, struct raft_timer *timer, uint64_t timeout, uint64_t repeat, raft_timer_cb cb)
{
	*timer = (struct raft_timer){ .cb = cb, .handle = timer };
	on_loop(here, MS * timeout, end_wait, timer, repeat);
	return 0;
}

static bool only_reads(const struct leader *leader)
{
	return leader != NULL && link_of(leader->data)->only_reads;
}

/* As look_for_writers of silent_clients.c, for one waiting statement. */
static void look_for_guess(void *data, uint64_t number)
{
	const struct exec *exec = data;
	const struct leader *holder = exec->timer.handle != NULL ? exec->leader->db->active_leader : NULL;
	if (holder == NULL) {
		return;
	}
	if (glue_guess_yields(holder)) {
		reach(GUESS_YIELDED);
	} else if (only_reads(holder) && holder->exec == NULL && clock_of(here) > link_of(holder->data)->answered_ms + LONGEST_GUESS_MS) {
		violation("blocking reader: node %" PRIu64 " lets a writer wait for a slow reader", here->id);
	}
	on_loop(here, MS * WRITERS_TICK_MS, look_for_guess, data, 0);
}

int glue_wait_for_writer(struct raft *raft, struct raft_timer *timer, uint64_t timeout, uint64_t repeat, raft_timer_cb cb)
{
	const struct exec *exec = (const struct exec *)((const char *)timer - offsetof(struct exec, timer));
	struct glue_connection *connection = glue_connection_of(exec->leader->conn);
	connection->waiting_since = clock_of(here);
	on_loop(here, below(MS * WRITERS_TICK_MS), look_for_guess, (void *)exec, 0);
	return glue_start_busy_timer(raft, timer, connection->has_busy_limit ? connection->busy_limit_ms : timeout, cb);
}

static int stop_wait(struct raft_io *io, struct raft_timer *timer)
{
	timer->handle = NULL;
	return 0;
}

/* ---- statements ---- */

static void refuse(struct handle *req, int code)
{
	glue_refuse_request(req, req->cb, code, "refused");
}

static void end_statement(struct exec *exec)
{
	struct gateway *gateway = exec->data;
	struct handle *req = gateway->req;
	gateway->req = NULL;
	if (exec->status == RAFT_BUSY && !only_reads(gateway->leader) && only_reads(gateway->leader->db->active_leader)) {
		violation("blocking reader: node %" PRIu64 " refuses a writer because of a transaction that only reads", here->id);
	}
	if (exec->status == RAFT_BUSY && glue_drain_blocks(gateway->leader->db)) {
		violation("needless error: node %" PRIu64 " refuses a writer because it holds another one back", here->id);
	}
	if (exec->status != RAFT_OK) {
		glue_file_unstage(gateway->leader->conn->glue.file);
		glue_take_back(gateway->leader->conn);
	}
	const struct conn *conn = req->data;
	bool has_fingerprint = conn->request.type == DQLITE_REQUEST_EXEC_SQL && gateway->leader->conn->in_transaction;
	const struct glue_early *early = &glue_connection_of(gateway->leader->conn)->early;
	if (gateway->close_cb != NULL) {
		close_leader(gateway);
	} else if (exec->status == RAFT_OK && early->has_left) {
		/* As gateway/writers.c answers an empty COMMIT whose base is pending. */
		enum { PENDING_WITHOUT_LOCK = 2 };
		const uint64_t words[] = { 0, 0, 0, early->base, 0, PENDING_WITHOUT_LOCK };
		memcpy(buffer__advance(req->buffer, sizeof words), words, sizeof words);
		req->cb(req, 0, DQLITE_RESPONSE_RESULT, 0);
	} else if (exec->status == RAFT_OK && (gateway->leader->conn->tells_caller || has_fingerprint)) {
		/* The stamp takes the place of the row id. */
		uint64_t *words = buffer__advance(req->buffer, 2 * sizeof *words);
		words[0] = gateway->leader->conn->found;
		words[1] = (uint64_t)gateway->leader->conn->changes;
		if (has_fingerprint) {
			glue_early_fingerprint(gateway->leader, buffer__advance(req->buffer, 4 * sizeof *words));
		}
		req->cb(req, 0, DQLITE_RESPONSE_RESULT, 0);
	} else if (exec->status == RAFT_OK) {
		*(uint64_t *)buffer__advance(req->buffer, sizeof(uint64_t)) = 0;
		req->cb(req, 0, DQLITE_RESPONSE_EMPTY, 0);
	} else if (exec->status == RAFT_ERROR && gateway->leader->conn->has_violated) {
		char stamp[24];
		snprintf(stamp, sizeof stamp, "%" PRIu64, gateway->leader->conn->found);
		glue_refuse_request(req, req->cb, SQLITE_CONSTRAINT, stamp);
	} else if (exec->status == RAFT_BUSY || exec->status == RAFT_ERROR) {
		refuse(req, exec->status == RAFT_ERROR && gateway->leader->conn->is_outdated ? SQLITE_BUSY_SNAPSHOT : SQLITE_BUSY);
	} else {
		refuse(req, exec->status == RAFT_NOTLEADER ? SQLITE_IOERR_NOT_LEADER : SQLITE_IOERR_LEADERSHIP_LOST);
	}
}

void glue_exec_resume(struct exec *exec)
{
	if (glue_early_holds_answer(exec)) {
		reach(EARLY_HELD);
		return;
	}
	leader_exec_resume(exec);
}

static void work_done(struct raft_io_async_work *work, int result)
{
	if (result != SQLITE_DONE) {
		leader_exec_result(work->data, RAFT_ERROR);
	}
	glue_exec_resume(work->data);
}

static void end_on_pool(void *data, uint64_t result)
{
	struct raft_io_async_work *work = data;
	work->cb(work, (int)result);
}

/* A statement reads the database some time before the loop learns of its end. */
static void run_on_pool(struct exec *exec)
{
	struct gateway *gateway = exec->data;
	gateway->work = (struct raft_io_async_work){ .data = exec, .cb = glue_work_done(gateway, work_done) };
	gateway->req->parameters_bound = true;
	int result = glue_step_to_end(exec->stmt);
	micros time = !settings.is_calm && chance(20) ? between(MS, 3 * MS * settings.election_timeout) : below(MS);
	on_loop(here, time, end_on_pool, &gateway->work, (uint64_t)result);
}

int gateway__handle(struct gateway *gateway, struct handle *req, int type, int schema, struct buffer *buffer, handle_cb cb)
{
	*req = (struct handle){ .data = req->data, .type = type, .buffer = buffer, .cursor = req->cursor, .cb = cb };
	if (!glue_may_handle(gateway, req)) {
		refuse(req, SQLITE_IOERR_NOT_LEADER);
	} else if (gateway->leader == NULL || gateway->leader->close_cb != NULL) {
		refuse(req, SQLITE_NOTFOUND);
	} else {
		struct exec *exec = allocate(sizeof *exec);
		exec->data = gateway;
		exec->sql = req->cursor.p + sizeof(uint64_t);
		gateway->req = req;
		glue_exec_quick(gateway->leader, exec, run_on_pool, end_statement);
		report->reached[WRITER_HELD] += !queue_empty(&here->process->glue.drain.held);
	}
	return 0;
}

/* ---- requests ---- */

/* A leader that a later one had replaced when a request arrived may only send pages, and begin, continue and roll back a transaction. */
static void check_answer(const struct link *link)
{
	const struct conn *conn = &link->conn;
	enum { STAGE = 206, VERSION = 210, FETCH = 211, TERM_AT = 3 };
	/* This worker has its own proof. */
	if (conn->request.type == VERSION && ((const uint64_t *)conn->read.data)[TERM_AT] == UINT64_MAX) {
		return;
	}
	if (link->is_local || conn->request.type == STAGE || conn->request.type == FETCH || link->applied_term <= raft_of(here)->current_term) {
		return;
	}
	const char *sql = (const char *)conn->read.data + 2 * sizeof(uint64_t);
	/* A write with RETURNING continues a transaction too. Its rows come from the state that was proved with the lock, and COMMIT will fail. */
	bool returns_changes = conn->request.type == DQLITE_REQUEST_QUERY_SQL && link->had_write_lock && strncmp(sql, "SET ", 4) == 0 &&
			       link->sqlite->changes > 0;
	if (conn->request.type == DQLITE_REQUEST_EXEC_SQL || returns_changes) {
		bool continues = link->sqlite->in_transaction && link->sqlite->pager.is_writing == link->had_write_lock;
		/* Without the write lock, COMMIT does the same as ROLLBACK. */
		if (continues || strcmp(sql, "ROLLBACK") == 0 || (strcmp(sql, "COMMIT") == 0 && !link->had_write_lock)) {
			return;
		}
	}
	violation("stale answer: node %" PRIu64 " answers a request of type %d in term %" PRIu64 ", after an entry of term %" PRIu64, here->id,
		  conn->request.type, raft_of(here)->current_term, link->applied_term);
}

static void send_answer(struct handle *req, int status, uint8_t type, uint8_t schema)
{
	struct conn *conn = req->data;
	struct message header = { .words = (uint32_t)(conn->write.offset / sizeof(uint64_t) - 1), .type = type };
	*(struct message *)conn->write.data = header;
	struct link *link = link_of(&conn->gateway);
	if (type != DQLITE_RESPONSE_FAILURE) {
		check_answer(link);
	}
	link->answered_ms = clock_of(here);
	link->answered(link);
}

static bool is_guess(const struct conn *conn)
{
	enum { LOCK = 212, FLAGS_AT = 6, IS_GUESS = 2 };
	return conn->request.type == LOCK && conn->request.words >= FLAGS_AT && (((const uint64_t *)conn->read.data)[FLAGS_AT] & IS_GUESS) != 0;
}

void handle_request(struct link *link)
{
	struct conn *conn = &link->conn;
	conn->request = *(const struct message *)conn->read.data;
	conn->handle.cursor = (struct cursor){ (const char *)conn->read.data + sizeof(uint64_t), conn->read.offset - sizeof(uint64_t) };
	conn->write.offset = sizeof(uint64_t);
	link->applied_term = applied_term;
	link->had_write_lock = link->sqlite != NULL && link->sqlite->pager.is_writing;
	int type = conn->request.type;
	link->only_reads = is_guess(conn) || (link->only_reads && type == DQLITE_REQUEST_EXEC_SQL);
	int rv = type == GLUE_REQUEST_INDEX	 ? glue_answer_index(&conn->gateway, &conn->handle, &conn->write, send_answer)
		 : glue_is_version_request(type) ? glue_answer_version(&conn->gateway, &conn->handle, type, &conn->write, send_answer)
		 : glue_is_page_request(type)	 ? glue_answer_pages(&conn->gateway, &conn->handle, type, &conn->write, send_answer)
						 : gateway__handle(&conn->gateway, &conn->handle, type, 0, &conn->write, send_answer);
	if (rv != 0) {
		violation("node %" PRIu64 " cannot parse a request of type %d", here->id, type);
	}
	if (link->is_in_process) {
		glue_versions_settle(&here->process->glue, type);
	}
}

/* ---- the node ---- */

void serve_pages(void)
{
	struct process *process = here->process;
	process->pages = allocate(sizeof *process->pages);
	/* A node may start in another mode each time. */
	process->glue.store = new_store(chance(settings.file_mode));
	glue_store_make_vfs(process->glue.store, &process->pages->vfs, "simulated");
	for (unsigned i = 0; i < HISTORIES; i++) {
		open_served(&process->pages->served[i], &process->pages->vfs, i);
		for (uint32_t number = 1; number <= MOST_DATABASE_PAGES; number++) {
			process->database.stamps[i][number] = first_stamp(i, number);
		}
	}
	restore_store(process->glue.store, process->database.stamps[0], 0, 0);
	process->engine.raft_io.version = 3;
	process->engine.raft_io.timer_start = start_wait;
	process->engine.raft_io.timer_stop = stop_wait;
	raft_register_state_cb(raft_of(here), change_state);
	glue_watch_elections(raft_of(here));
}

void publish_state(void)
{
	if (here->process == NULL) {
		return;
	}
	glue_shared_publish(&here->process->glue);
	/* A worker could look at any moment. */
	EACH_NODE(node)
	{
		const struct glue_publisher *publisher = node->process != NULL ? node->process->glue.readers.publisher : NULL;
		uint64_t index = publisher != NULL ? look_at_shared_state(publisher, false, clock_of(node)) : 0;
		if (index != 0 && index < raft_of(here)->last_applied) {
			violation("stale state: node %" PRIu64 " shares index %" PRIu64 ", and node %" PRIu64 " has applied more", node->id, index,
				  here->id);
		}
	}
}

void restore_pages(void)
{
	struct process *process = here->process;
	struct raft *raft = raft_of(here);
	if (process->pages != NULL) {
		restore_store(process->glue.store, process->database.stamps[0], raft->last_applied, logTermOf(raft->log, raft->last_applied));
	}
}

/* shared_entries.c gathers transactions while the log is being written. */
void watch_log_writes(void)
{
	struct process *process = here->process;
	if (process == NULL || process->pages == NULL) {
		return;
	}
	if (process->pages->seen_on_disk != here->disk.last) {
		process->pages->seen_on_disk = here->disk.last;
		glue_log_is_free(&process->engine.loop);
	}
	process->glue.log.is_writing = process->first_job != NULL;
}
