/* Prints the trace of a run, the violation that ends it, and the transitions that all runs have reached. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "simulation.h"

struct report *report;
uint64_t trace_from = UINT64_MAX;

void reach(enum transition transition)
{
	report->reached[transition]++;
}

void reach_by_name(const char *name)
{
#define AS_NAME(name, text) #name,
	static const char *const names[] = { TRANSITIONS(AS_NAME) };
	for (unsigned i = 0; i < TRANSITION_COUNT; i++) {
		report->reached[i] += strcmp(names[i], name) == 0;
	}
}

void print_transitions(void)
{
#define AS_TEXT(name, text) text,
	static const char *const texts[] = { TRANSITIONS(AS_TEXT) };
	for (unsigned i = 0; i < TRANSITION_COUNT; i++) {
		printf("%12" PRIu64 "  %s\n", report->reached[i], texts[i]);
	}
}

static void print_line(const struct node *node, const char *format, va_list arguments)
{
	printf("%12.3f ms  %s%s", (double)now / MS, node != NULL ? node->address : "", node != NULL ? " " : "");
	vprintf(format, arguments);
	putchar('\n');
}

void trace(const struct node *node, const char *format, ...)
{
	if (steps >= trace_from) {
		va_list arguments;
		va_start(arguments, format);
		print_line(node, format, arguments);
		va_end(arguments);
	}
}

void trace_milestone(const struct node *node, const char *format, ...)
{
	if (trace_from != UINT64_MAX) {
		va_list arguments;
		va_start(arguments, format);
		print_line(node, format, arguments);
		va_end(arguments);
	}
}

void violation(const char *format, ...)
{
	if (trace_from != UINT64_MAX) {
		va_list arguments;
		va_start(arguments, format);
		printf("VIOLATION: ");
		vprintf(format, arguments);
		putchar('\n');
		va_end(arguments);
	}
	_exit(1);
}

#define GETS "gets from %" PRIu64 " in term %" PRIu64 ": "

static void trace_append(raft_id from, const struct raft_append_entries *append)
{
	if (glue_rules_is_lease_request(append->prev_log_index)) {
		trace(here, GETS "lease request %" PRIu32, from, append->term, (uint32_t)append->prev_log_index);
	} else {
		trace(here, GETS "%u entries after %" PRIu64 " of term %" PRIu64 ", committed %" PRIu64, from, append->term,
		      append->n_entries, append->prev_log_index, append->prev_log_term, append->leader_commit);
	}
}

static void trace_result(raft_id from, const struct raft_append_entries_result *result)
{
	if (glue_rules_is_lease_request(result->rejected)) {
		trace(here, GETS "answer to lease request %" PRIu32, from, result->term, (uint32_t)result->rejected);
	} else if (result->rejected != 0) {
		trace(here, GETS "rejected %" PRIu64 ", last %" PRIu64, from, result->term, result->rejected, result->last_log_index);
	} else {
		trace(here, GETS "stored up to %" PRIu64, from, result->term, result->last_log_index);
	}
}

void trace_message(const struct raft_message *message)
{
	raft_id from = message->server_id;
	const struct raft_request_vote *request = &message->request_vote;
	const struct raft_request_vote_result *vote = &message->request_vote_result;
	struct glue_note note = glue_note_in(message);
	if (note.kind == GLUE_COMMITTED) {
		trace(here, GETS "notice of commit %" PRIu64, from, note.first, note.second);
		return;
	}
	if (note.kind == GLUE_ARRIVAL_QUESTION || note.kind == GLUE_ARRIVAL_REPORT) {
		trace(here, GETS "%s of arrivals up to %" PRIu64, from, note.first, note.kind == GLUE_ARRIVAL_REPORT ? "report" : "question",
		      note.second);
		return;
	}
	if (note.kind == GLUE_LEASE_ASK || note.kind == GLUE_LEASE_GRANT) {
		trace(here, GETS "%s read lease %" PRIu32 " of %" PRIu64 " ms, index %" PRIu64, from, note.first,
		      note.kind == GLUE_LEASE_ASK ? "request for" : "grant of", (uint32_t)note.third, note.third >> 34, note.second);
		return;
	}
	switch (message->type) {
	case RAFT_IO_APPEND_ENTRIES:
		trace_append(from, &message->append_entries);
		break;
	case RAFT_IO_APPEND_ENTRIES_RESULT:
		trace_result(from, &message->append_entries_result);
		break;
	case RAFT_IO_REQUEST_VOTE:
		trace(here, GETS "request for a %svote%s, last entry %" PRIu64 " of term %" PRIu64, from, request->term,
		      request->pre_vote ? "pre-" : "", request->disrupt_leader ? " in a transfer" : "", request->last_log_index,
		      request->last_log_term);
		break;
	case RAFT_IO_REQUEST_VOTE_RESULT:
		trace(here, GETS "%svote %s", from, vote->term, vote->pre_vote ? "pre-" : "", vote->vote_granted ? "granted" : "refused");
		break;
	case RAFT_IO_INSTALL_SNAPSHOT:
		trace(here, GETS "snapshot up to %" PRIu64, from, message->install_snapshot.term, message->install_snapshot.last_index);
		break;
	default:
		trace(here, GETS "TimeoutNow", from, message->timeout_now.term);
	}
}
