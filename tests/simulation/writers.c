/* Simulates writers that lose answers and ask for their receipts, and checks what they are told against the committed log. */
#include <stdlib.h>
#include <string.h>

#include "simulation.h"

enum { WRITERS = 3, MOST_CALLS = 1 << 12, MOST_QUESTIONS = 40 };

/* The leader's side of a writer's connection. */
struct connection {
	struct node *node;
	struct process *process;
	uint64_t writer, term, since, requests;
	bool is_closed;
	unsigned running; /* statements that have arrived and are not in the log yet */
};

struct call {
	struct raft_apply apply;
	struct connection *connection;
	struct glue_question question;
	unsigned questions;
	bool has_answer; /* from the leader, in time */
	bool is_lost, has_ended, was_denied, was_confirmed;
	raft_index committed_at;
};

static struct call calls[MOST_CALLS];
static uint64_t call_count;

/* A command of dqlite with no pages. Its unused id holds the number of the call, so the checks do not depend on receipts. */
struct command {
	uint8_t header[8];
	char database[8];
	uint64_t call, is_commit, sizes;
};

static void begin_call(void *connection, uint64_t number);

static micros some_time(void)
{
	return between(100, 3 * MS * settings.election_timeout);
}

/* The writer goes on with its next call. */
static void end_call(struct call *call)
{
	if (!call->has_ended) {
		call->has_ended = true;
		in_world(1 + below(settings.write_pause), begin_call, call->is_lost ? NULL : call->connection, 0);
	}
}

/* ---- checks ---- */

static void check_call(const struct call *call)
{
	if (call->was_denied && call->committed_at != 0) {
		violation("wrong outcome: call %td was told \"not applied\", and is committed at %" PRIu64, call - calls, call->committed_at);
	}
	if (call->was_confirmed && call->committed_at == 0) {
		violation("wrong outcome: call %td was told \"applied\", and is not committed", call - calls);
	}
}

void check_outcomes(void)
{
	for (uint64_t i = 0; i < call_count; i++) {
		check_call(&calls[i]);
	}
}

void note_receipts(struct raft *raft, const struct raft_buffer *bytes)
{
	if (bytes != NULL && bytes->len > sizeof(struct command) && !settings.has_pages) {
		struct command command;
		memcpy(&command, bytes->base, sizeof command);
		calls[command.call].committed_at = raft->last_applied;
		check_call(&calls[command.call]);
		glue_receipts_note(here->process->glue.receipts, raft->last_applied, (struct glue_bytes){ bytes->base, bytes->len });
	}
}

/* ---- questions ---- */

static void answer_question(void *data, uint64_t number)
{
	static const enum transition reached[] = { TOLD_NOT_YET, TOLD_APPLIED, TOLD_NOT_APPLIED, TOLD_FORGOTTEN };
	static const char *const words[] = { "not yet", "applied", "not applied", "forgotten" };
	struct call *call = data;
	struct connection *connection = call->connection;
	/* As writers.c of the glue: the question closes the connection, which lasts until its statement has ended. */
	bool is_connected = connection->process == here->process && (!connection->is_closed || connection->running > 0);
	connection->is_closed |= is_connected;
	struct glue_receipt found = { 0 };
	enum glue_outcome outcome = glue_outcome_of(raft_of(here), &call->question, is_connected, &found);
	reach(reached[outcome]);
	trace(here, "says of call %td of term %" PRIu64 ": %s", call - calls, call->question.term, words[outcome]);
	if (outcome == GLUE_APPLIED && (found.changes != (uint64_t)(call - calls) || found.payload.size != found.changes % 8)) {
		violation("wrong outcome: call %td got the result of call %" PRIu64, call - calls, found.changes);
	}
	call->was_confirmed |= outcome == GLUE_APPLIED;
	call->was_denied |= outcome == GLUE_NOT_APPLIED;
	check_call(call);
	if (call->was_confirmed || call->was_denied) {
		end_call(call);
	}
}

/* A real writer stops at the first final answer. This one sometimes asks on, because any node's answer could have been the first. */
static void ask(void *data, uint64_t number)
{
	struct call *call = data;
	if (call->has_answer || (call->has_ended && chance(200))) {
		return;
	}
	call->is_lost = true;
	struct node *node = &nodes[1 + below(settings.nodes)];
	if (node->release == CURRENT) {
		on_loop(node, latency(), answer_question, call, 0);
	}
	if (++call->questions < MOST_QUESTIONS) {
		in_world(some_time(), ask, call, 0);
	} else {
		end_call(call);
	}
}

/* ---- writes ---- */

static void write_ended(struct raft_apply *apply, int status)
{
	struct call *call = (struct call *)apply;
	if (status == 0 && !call->is_lost && chance(800)) {
		call->has_answer = true;
		end_call(call);
	}
}

static void append_entry(void *data, uint64_t number)
{
	struct call *call = data;
	call->connection->running--;
	if (!leads(here) || raft_of(here)->current_term != call->question.term) {
		return;
	}
	struct command command = { .header = { 1, 2 }, .database = "db", .call = number, .is_commit = 1 };
	/* The second one stands for another writer of a shared entry. */
	struct glue_receipt receipts[] = {
		{ .writer = call->question.writer, .request = call->question.request, .changes = number, .payload = { "1234567", number % 8 } },
		{ .writer = UINT64_MAX, .request = number, .payload = { "", 0 } },
	};
	size_t count = 1 + below(2), size = sizeof command + glue_receipts_encode(receipts, count, NULL);
	struct raft_buffer bytes = { allocate(size), size };
	memcpy(bytes.base, &command, sizeof command);
	glue_receipts_encode(receipts, count, (char *)bytes.base + sizeof command);
	if (raft_apply(raft_of(here), &call->apply, &bytes, 1, write_ended) != 0) {
		free(bytes.base);
		return;
	}
	trace(here, "appends call %" PRIu64 " at %" PRIu64, number, call->apply.index);
	if (chance(100)) {
		aim_at(here);
	}
}

static void receive_request(void *data, uint64_t number)
{
	struct call *call = data;
	if (call->is_lost) {
		reach(LATE_REQUEST);
	}
	if (!call->connection->is_closed) {
		call->connection->running++;
		on_loop(here, chance(100) ? some_time() : 0, append_entry, call, number);
	}
}

/* NULL: no node of this release believes that it leads. */
static struct connection *connect_to_leader(void)
{
	for (unsigned i = 0, first = (unsigned)below(settings.nodes); i < settings.nodes; i++) {
		struct node *node = &nodes[1 + (first + i) % settings.nodes];
		if (leads(node) && node->release == CURRENT) {
			struct connection *connection = allocate(sizeof *connection);
			*connection = (struct connection){ node, node->process, call_count + 1, raft_of(node)->current_term,
							   raft_of(node)->last_applied, 0, false, 0 };
			return connection;
		}
	}
	return NULL;
}

static void begin_call(void *data, uint64_t number)
{
	struct connection *connection = data != NULL ? data : connect_to_leader();
	if (call_count == MOST_CALLS) {
		return;
	}
	if (connection == NULL) {
		in_world(some_time(), begin_call, NULL, 0);
		return;
	}
	struct call *call = &calls[call_count];
	call->connection = connection;
	/* Reads and statements inside transactions count too, and leave no receipt. */
	connection->requests += 1 + below(3);
	call->question = (struct glue_question){ connection->term, connection->writer, connection->requests, connection->since, 0 };
	if (connection->node->process == connection->process) {
		on_loop(connection->node, chance(100) ? some_time() : latency(), receive_request, call, call_count);
	}
	call_count++;
	in_world(some_time(), ask, call, 0);
}

void start_writers(void)
{
	for (unsigned i = 0; i < WRITERS; i++) {
		in_world(some_time(), begin_call, NULL, 0);
	}
}
