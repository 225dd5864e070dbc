/*
 * Puts transactions into the log and applies them to the store. The log holds only the pages' stamps, because whole pages would make
 * its checks slow. The glue's applying.c gets the entry that they stand for.
 */
#include <stdlib.h>
#include <string.h>

#include "pages.h"

#include "command.h"
#include "fsm.h"
#include "raft/log.h"

enum { MOST_SHARED = 32 };

/* Begins like a command of dqlite. */
struct page_command {
	uint8_t header[8];
	char database[8];
	uint64_t count, transactions[MOST_SHARED];
	struct writes writes;
};

raft_term applied_term;

int glue_encode_entry(const struct glue_commit *commit, struct raft_buffer *buf)
{
	struct page_command *command = allocate(sizeof *command);
	command->header[0] = 1;
	command->header[1] = COMMAND_FRAMES;
	for (size_t i = 0; i < sizeof command->database; i++) {
		command->database[i] = commit->execs[0]->leader->db->filename[i];
	}
	for (; command->count < commit->n; command->count++) {
		const struct leader *leader = commit->execs[command->count]->leader;
		const struct link *link = (const struct link *)((const char *)leader - offsetof(struct link, leader));
		command->transactions[command->count] = leader->conn->transaction;
		glue_placement_count(leader->raft, link->home->id);
	}
	for (uint32_t i = 0; i < commit->pages->n_pages; i++) {
		put(&command->writes, commit->pages->page_numbers[i], stamp_of(commit->pages->pages[i]));
	}
	if (commit->n > 1) {
		reach(ENTRY_SHARED);
	}
	*buf = (struct raft_buffer){ command, sizeof *command };
	return 0;
}

const char *glue_changed_by(const struct raft_buffer *command)
{
	return command->len >= sizeof(struct page_command) ? ((const struct page_command *)command->base)->database : NULL;
}

/* Returns the FRAMES entry, which stays until the next call. [docs/internals/protocol.md, 12] */
static struct raft_buffer expand(const struct page_command *command)
{
	enum { HEAD_WORDS = 5, PAGE_WORDS = PAGE_BYTES / sizeof(uint64_t) };
	static uint64_t words[HEAD_WORDS + MOST_DATABASE_PAGES * (1 + PAGE_WORDS)];
	size_t count = (size_t)__builtin_popcount(command->writes.mask);
	uint64_t *numbers = words + HEAD_WORDS, *end = numbers + count;
	words[0] = *(const uint64_t *)command->header;
	words[1] = *(const uint64_t *)command->database;
	words[3] = UINT64_C(1) << 32;
	words[4] = count | (uint64_t)PAGE_BYTES << 32;
	for (uint32_t number = 1; number <= MOST_DATABASE_PAGES; number++) {
		if (has(&command->writes, number)) {
			*numbers++ = number;
			write_page(number, command->writes.stamps[number], (uint8_t *)end);
			end += PAGE_WORDS;
		}
	}
	return (struct raft_buffer){ words, (size_t)(end - words) * sizeof(uint64_t) };
}

struct raft_buffer with_whole_pages(const struct raft_entry *entry)
{
	return entry->type == RAFT_COMMAND && glue_changed_by(&entry->buf) != NULL ? expand(entry->buf.base) : entry->buf;
}

/* Returns the entry whose pages a node marks. Its page 1 has no stamp, so that it differs from earlier ones only in the size. */
const void *command_to_mark(const void *command, size_t *size)
{
	enum { HEAD_WORDS = 5, STAMP_AT = 128 };
	if (glue_changed_by(&(struct raft_buffer){ (void *)command, *size }) == NULL) {
		*size = 0;
		return command;
	}
	const struct writes *writes = &((const struct page_command *)command)->writes;
	const struct raft_buffer entry = expand(command);
	if (has(writes, 1)) {
		((uint64_t *)entry.base)[HEAD_WORDS + __builtin_popcount(writes->mask) + STAMP_AT / sizeof(uint64_t)] = 0;
	}
	*size = entry.len;
	return entry.base;
}

/* The store's entries may wait for it, so one that is long lets the log run ahead of the databases. */
static void run_checkpoint(void *data, uint64_t has_begun)
{
	if (!has_begun || continue_checkpoint(here->process->glue.store)) {
		on_loop(here, chance(20) ? between(MS, MS * settings.election_timeout) : below(2 * settings.disk_latency), run_checkpoint, NULL, true);
	}
}

static int apply_to_store(const struct page_command *command)
{
	struct process *process = here->process;
	struct raft_fsm fsm;
	const struct raft_buffer entry = expand(command);
	fsm__init(&fsm, NULL, NULL);
	fsm.data = &process->glue;
	int rv = fsm.apply(&fsm, &entry);
	if (rv != 0) {
		reach(ENTRY_WAITED);
		return rv;
	}
	unsigned history = (unsigned)(command->database[strlen("pages")] - '0');
	read_stamps(process->glue.store, history, process->database.stamps[history]);
	model_apply(history, raft_of(here)->last_applied + 1, command->transactions, command->count, process->database.stamps[history]);
	if (begin_checkpoint(process->glue.store)) {
		run_checkpoint(NULL, false);
	}
	return 0;
}

int apply_pages(const struct raft_buffer *bytes)
{
	struct raft *raft = raft_of(here);
	raft_term term = logTermOf(raft->log, raft->last_applied + 1);
	int rv = glue_changed_by(bytes) != NULL ? apply_to_store(bytes->base) : 0;
	if (rv == 0 && term > applied_term) {
		applied_term = term;
		wake_idle_threads(50 * MS);
	}
	return rv;
}
