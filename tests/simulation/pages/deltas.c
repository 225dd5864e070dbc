/*
 * Runs the codec of raft connections beside the simulated messages. Their entries hold only stamps, so the codec gets the entries
 * that those stand for, and the receiver has to compute the same bytes.
 */
#include <stdlib.h>
#include <string.h>

#include "pages.h"

#include "raft/entry.h"
#include "raft/uv_encoding.h"

enum { PREAMBLE = 16 };

/* A new connection has the address of its predecessor, as with malloc. */
static uv_stream_t streams[MOST_NODES + 1][MOST_NODES + 1];

void forget_deltas(const struct node *from, const struct node *to)
{
	glue_codec_close(here->process->glue.codec, &streams[from->id][to->id]);
}

uv_buf_t send_deltas(const struct node *to, const struct raft_message *message, bool is_written)
{
	if (!settings.has_pages || message->type != RAFT_IO_APPEND_ENTRIES || !here->process->knows_deltas) {
		return (uv_buf_t){ 0 };
	}
	const uv_stream_t *stream = &streams[here->id][to->id];
	struct raft_message whole = *message;
	unsigned count = message->append_entries.n_entries, n = 0;
	struct raft_entry *entries = whole.append_entries.entries = allocate((count + 1) * sizeof *entries);
	for (unsigned i = 0; i < count; i++) {
		entries[i] = message->append_entries.entries[i];
		const struct raft_buffer bytes = with_whole_pages(&entries[i]);
		entries[i].buf = (struct raft_buffer){ memcpy(allocate(bytes.len), bytes.base, bytes.len), bytes.len };
	}
	uv_buf_t *bufs = NULL;
	uvEncodeMessage(&whole, &bufs, &n);
	glue_deltas_encode(&here->process->glue, stream, bufs, n);
	if (!is_written) {
		glue_codec_note_unsent(here->process->glue.codec, stream);
	}
	const uv_buf_t head = bufs[0];
	for (unsigned i = 0; i < count; i++) {
		free(entries[i].buf.base);
	}
	free(entries);
	raft_free(bufs);
	return head;
}

static void check_decoding(const struct raft_message *message, const uv_buf_t *header)
{
	struct raft_message decoded;
	if (!here->process->knows_deltas) {
		violation("wrong deltas: node %" PRIu64 " runs a release without them", here->id);
	}
	if (glue_deltas_decode(&here->process->glue, &streams[message->server_id][here->id], header, &decoded) != 0) {
		violation("wrong deltas: node %" PRIu64 " has other bases than the sender", here->id);
	}
	for (unsigned i = 0; i < message->append_entries.n_entries; i++) {
		const struct raft_buffer sent = with_whole_pages(&message->append_entries.entries[i]), got = decoded.append_entries.entries[i].buf;
		if (got.len != sent.len || memcmp(got.base, sent.base, sent.len) != 0) {
			violation("wrong deltas: node %" PRIu64 " computes another entry", here->id);
		}
	}
	entryBatchesDestroy(decoded.append_entries.entries, decoded.append_entries.n_entries);
	reach(DELTAS_DECODED);
}

void receive_deltas(const struct raft_message *message, uv_buf_t head)
{
	const uv_buf_t header = { .base = head.base + PREAMBLE, .len = head.len - PREAMBLE };
	if ((uint8_t)head.base[0] == GLUE_ENTRIES_WITH_DELTAS) {
		check_decoding(message, &header);
	} else if (here->process->knows_deltas) {
		glue_deltas_answer_token(raft_of(here), message->server_id, &header);
	}
	raft_free(head.base);
}
