/* Starts and crashes nodes, and replaces the parts of the glue that need SQLite, sockets or threads. */
#include <string.h>

#include "simulation.h"

#include "glue/raft/acknowledged_bytes.h"
#include "raft/log.h"
#include "raft/uv.h"

struct node nodes[MOST_NODES + 1];
__thread struct glue_guard *glue_guard_top;

/* ---- the database ---- */

/* In file mode a committed entry may wait for the disk, a checkpoint or a repair. */
static bool stalls(struct process *process)
{
	if (now >= process->stalled_until && chance(settings.stalls)) {
		process->stalled_until = now + between(MS, MS * settings.election_timeout);
	}
	if (now < process->stalled_until) {
		glue_apply_later(&process->glue);
	}
	return now < process->stalled_until;
}

static int apply(struct raft_fsm *fsm, const struct raft_buffer *command)
{
	int rv = stalls(here->process) ? RAFT_BUSY : apply_pages(command);
	if (rv == 0) {
		here->process->database.digest = digest_of(here->process->database.digest, command);
	}
	return rv;
}

static int take_snapshot(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *n)
{
	*n = 1;
	*buffers = allocate(sizeof **buffers);
	**buffers = copy_of(&(struct raft_buffer){ &here->process->database, sizeof(struct database) });
	return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *snapshot)
{
	here->process->database = *(struct database *)snapshot->base;
	raft_free(snapshot->base);
	return 0;
}

/* ---- raft's clock and timer ---- */

static int init(struct raft_io *io, raft_id id, const char *address)
{
	return 0;
}

static void tick(uv_timer_t *timer)
{
	here->process->tick(&here->process->engine.raft_io);
}

static int start(struct raft_io *io, unsigned ms, raft_io_tick_cb on_tick, raft_io_recv_cb on_message)
{
	here->process->tick = on_tick;
	here->process->receive = on_message;
	return uv_timer_start(&((struct uv *)io->impl)->timer, tick, ms, ms);
}

static raft_time time_now(struct raft_io *io)
{
	return clock_of(here);
}

static int draw(struct raft_io *io, int least, int most)
{
	return least + (int)below((uint64_t)(most - least));
}

/* ---- the node's owner ---- */

static void ignore_change(void *data)
{
}

static void ignore_progress(void *data, const struct glue_progress *progress)
{
}

static bool is_whole(void *data, const struct glue_piece *piece)
{
	return true;
}

static bool yields_to(void *data, uint64_t voter, bool is_return)
{
	trace_milestone(here, "%s the leadership to %" PRIu64, is_return ? "returns" : "offers", voter);
	return true;
}

static void left_out(void *data, uint64_t peer, const char *what)
{
	/* The answer to a request for votes may arrive after the node has forgotten that request. */
	if (here->was_set_back && strstr(what, "vote that was not asked for") != NULL) {
		return;
	}
	/* Healthy leaders send these two: a TimeoutNow amid a snapshot, and the whole log after a connection has ended. */
	if (strstr(what, "snapshot is being installed") == NULL && strstr(what, "which a snapshot holds") == NULL) {
		violation("node %" PRIu64 " sent %s", peer, what);
	}
}

void boot(void *data, uint64_t number)
{
	static struct raft_fsm fsm = { .version = 1, .apply = apply, .snapshot = take_snapshot, .restore = restore };
	struct glue_node *glue = &here->process->glue;
	struct dqlite_node *engine = &here->process->engine;
	struct raft *raft = &engine->raft;
	glue->engine = engine;
	engine->connect_func_arg = glue;
	glue->rules = glue_rules_new();
	glue->receipts = glue_receipts_new();
	glue->options = (struct glue_options){
		.changed = ignore_change,
		.progress = ignore_progress,
		.whole = is_whole,
		.left_out = left_out,
		.yields_to = yields_to,
		.snapshot_threshold = settings.snapshot_threshold,
	};
	engine->raft_io = (struct raft_io){
		.version = 2,
		.impl = allocate(sizeof(struct uv)),
		.init = init,
		.start = start,
		.send = glue_send,
		.snapshot_get = glue_snapshot_get,
		.time = time_now,
		.random = draw,
	};
	attach_disk(&engine->raft_io);
	if (raft_init(raft, &engine->raft_io, &fsm, here->id, here->address) != 0) {
		violation("raft_init failed");
	}
	/* As dqlite's server.c. */
	raft_set_election_timeout(raft, settings.election_timeout);
	raft_set_heartbeat_timeout(raft, settings.election_timeout == 3000 ? 500 : settings.election_timeout / 10);
	raft_set_snapshot_trailing(raft, settings.snapshot_threshold);
	raft_set_pre_vote(raft, true);
	raft_set_max_catch_up_rounds(raft, 100);
	raft_set_max_catch_up_round_duration(raft, 50 * 1000);
	glue_applying_open(glue);
	queue_init(&engine->conns);
	glue_drain_open(glue);
	glue_early_open(glue);
	glue_voters_open(glue);
	glue_outgoing_open(glue);
	glue_election_open(&glue->election, raft, &engine->loop);
	glue_doubt_open(&glue->doubt, raft, &engine->loop);
	glue_lease_open(&glue->lease, raft, &engine->loop);
	glue_promises_open(&glue->promises, raft, &engine->loop);
	glue_install_open(&glue->install, raft, &engine->loop);
	glue->transfers = glue_transfers_open(glue);
	glue->codec = glue_codec_new();
	if (settings.has_pages) {
		serve_pages();
		here->process->knows_deltas = here->release == CURRENT && chance(850);
	}
	if (raft_start(raft) != 0) {
		violation("node %" PRIu64 " does not start: %s", here->id, raft->errmsg);
	}
	here->process->started_as_leader_at = leads(here) ? logLastIndex(raft->log) : 0;
	glue->doubt.is_started &= here->release == CURRENT;
	aim_at(here);
	trace_milestone(here, "starts in term %" PRIu64 " with a log up to %" PRIu64, raft->current_term, logLastIndex(raft->log));
}

void start_node(struct node *node)
{
	if (node->process == NULL) {
		node->process = allocate(sizeof *node->process);
		node->host_is_down = false;
		on_loop(node, 0, boot, NULL, 0);
	}
}

void crash_node(struct node *node, bool with_host)
{
	lose_unsynced_writes(node);
	crash_files(node, with_host);
	node->process = NULL;
	node->host_is_down = with_host;
	end_connections_of(node);
	end_beats_of(node);
}

void forget_promises(struct node *node)
{
	if (node->release != CURRENT && !leads(node)) {
		keep_only_election(node->process->glue.rules);
	}
}

/* ---- stand-ins for the glue ---- */

void dqlite_fail(const char *assertion, const char *file, unsigned line, const char *function)
{
	violation("an assertion failed in %s, line %u: %s", function, line, assertion);
}

void glue_convert_to_unavailable(struct raft *raft)
{
	violation("raft stopped on node %" PRIu64 ": %s", raft->id, raft->errmsg);
}

void glue_not_installed(void)
{
	violation("a snapshot was not installed");
}

void glue_fail_node(const char *reason)
{
	violation("node %" PRIu64 " has failed: %s", here->id, reason);
}

void glue_fail_node_if_any(const char *reason)
{
	glue_fail_node(reason);
}

int glue_fsm_apply(struct raft *raft, const struct raft_buffer *command)
{
	return raft->fsm->apply(raft->fsm, command);
}

int glue_restore(struct raft_fsm *fsm, struct raft_buffer *snapshot)
{
	return fsm->restore(fsm, snapshot);
}

void glue_applied(struct raft *raft, const struct raft_buffer *command)
{
	check_database(here);
	note_receipts(raft, command);
	if (settings.has_pages) {
		glue_store_advance(here->process->glue.store, raft->last_applied, logTermOf(raft->log, raft->last_applied));
	}
	glue_log_applied(raft);
	glue_tell_listeners(raft);
	/* In half of the runs entries also leave the memory without a snapshot on the disk. */
	if (settings.snapshot_threshold % 2 == 1 && raft->last_applied % 3 == 0) {
		raft_index checked = here->process->seen_commit; /* the checks read the terms of committed entries */
		glue_log_trim(raft, checked < raft->last_applied ? checked : raft->last_applied - 1, 0);
	}
}

void glue_restored(struct raft *raft)
{
	glue_log_restored(raft);
	restore_pages();
	check_database(here);
	glue_receipts_note(here->process->glue.receipts, raft->last_applied, (struct glue_bytes){ NULL, 0 });
}

void glue_snapshot_ended(struct raft *raft, int status)
{
}

bool glue_snapshot_is_due(struct raft *raft)
{
	return raft->last_applied >= logSnapshotIndex(raft->log) + settings.snapshot_threshold;
}

/* The message carries the whole state. For the glue it is an offer, which the member takes some time to fetch. */
int glue_image_for_member(struct raft *raft, struct glue_image **image, struct raft_buffer *placeholder)
{
	*image = (struct glue_image *)raft;
	*placeholder = copy_of(&(struct raft_buffer){ &here->process->database, sizeof(struct database) });
	return 0;
}

int glue_image_complete(struct glue_node *node, struct glue_image *image, bool is_fetched, struct raft_buffer *placeholder)
{
	return 0;
}

struct glue_fetching __wrap_glue_image_fetching(const struct glue_image *image)
{
	return (struct glue_fetching){ .total = sizeof(struct database), .is_done = true };
}

bool __wrap_glue_store_keep_unapplied(const struct glue_store *store, const void *entry, size_t size, uint64_t most)
{
	return false;
}

enum glue_fault __wrap_glue_store_catch_up(const struct glue_store *store, const void *snapshot, size_t size, const char *leader, char *reason)
{
	return chance(500) ? GLUE_WOULD_BLOCK : GLUE_DONE;
}

void __wrap_glue_store_cancel_catch_up(const struct glue_store *store)
{
}

void __wrap_glue_image_free(struct glue_image *image)
{
}

unsigned glue_trailing_on_disk(struct raft *raft, raft_index snapshot)
{
	return raft->snapshot.trailing;
}

uint64_t glue_spare_memory(const struct glue_node *node)
{
	return UINT64_MAX;
}

uint64_t glue_trailing_bytes(uint64_t snapshot_size)
{
	return UINT64_MAX;
}

bool glue_waits_for_readers(struct raft *raft, struct raft_io_snapshot_put *install, int status, raft_io_snapshot_put_cb installed)
{
	return false;
}

bool glue_answers_must_defer(const struct glue_node *node, const struct raft_message *message)
{
	return false;
}

bool glue_answers_defer(struct glue_node *node, const struct raft_message *message)
{
	return false;
}

void glue_prefault_heap(struct glue_heap_growth *heap, size_t used)
{
}

uint64_t glue_tcp_acknowledged(int fd)
{
	return 0;
}

bool glue_tcp_is_answered(int fd)
{
	return route_to(here, &nodes[fd - FIRST_DESCRIPTOR]) == OPEN;
}

size_t glue_stream_unsent(const uv_stream_t *stream)
{
	return 0;
}

int uv_fileno(const uv_handle_t *handle, uv_os_fd_t *fd)
{
	return UV_EBADF;
}
