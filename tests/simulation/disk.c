/* Simulates raft's storage. Writes to the log end in order and take time; a crash keeps only some of those that have not ended. */
#include <stdlib.h>

#include "damage.h"

#include "raft/configuration.h"
#include "raft/snapshot.h"
#include "raft/uv.h"

struct disk_job {
	struct disk_job *next;
	enum { APPEND, TRUNCATE, INSTALL } kind;
	struct raft_io_append *append;
	const struct raft_entry *entries;
	unsigned n;
	raft_index index;
	struct raft_io_snapshot_put *put;
	const struct raft_snapshot *snapshot;
};

struct raft_buffer copy_of(const struct raft_buffer *bytes)
{
	uint8_t *copy = allocate(bytes->len);
	for (size_t i = 0; i < bytes->len; i++) {
		copy[i] = ((const uint8_t *)bytes->base)[i];
	}
	return (struct raft_buffer){ copy, bytes->len };
}

static struct raft_snapshot *copy_of_snapshot(const struct raft_snapshot *snapshot)
{
	struct raft_snapshot *copy = allocate(sizeof *copy);
	snapshotCopy(snapshot, copy);
	return copy;
}

micros disk_time(void)
{
	return settings.disk_latency / 2 + below(settings.disk_latency) + (chance(settings.delay) ? between(MS, 2 * SECONDS) : 0);
}

void format_disk(struct node *node, const struct raft_configuration *members)
{
	struct disk *disk = &node->disk;
	*disk = (struct disk){ .first = 1, .entries = allocate(MOST_ENTRIES * sizeof *disk->entries) };
	if (configurationGet(members, node->id) != NULL) {
		disk->term = disk->last = 1;
		disk->entries[1] = (struct stored_entry){ .term = 1, .type = RAFT_CHANGE };
		configurationEncode(members, &disk->entries[1].bytes);
		note_entry_written(node, 1);
		store_first_members(node, members);
	}
}

/* Stores the first `n` entries if the job appends. */
static void store(struct node *node, const struct disk_job *job, unsigned n)
{
	struct disk *disk = &node->disk;
	if (job->kind == TRUNCATE) {
		disk->last = job->index - 1;
	} else if (job->kind == INSTALL) {
		disk->snapshot = copy_of_snapshot(job->snapshot);
		disk->last = job->snapshot->index;
		disk->first = disk->last + 1;
	}
	for (unsigned i = 0; i < n; i++) {
		const struct raft_entry *entry = &job->entries[i];
		disk->entries[++disk->last] = (struct stored_entry){ entry->term, entry->type, copy_of(&entry->buf) };
		note_entry_written(node, disk->last);
	}
}

/* Like the real log, this one writes together what has gathered meanwhile. */
static void finish_jobs(void *last, uint64_t number)
{
	struct process *process = here->process;
	for (bool done = false; !done;) {
		struct disk_job *job = process->first_job;
		done = job == last;
		if (job->kind == TRUNCATE && raft_of(here)->last_stored >= job->index) {
			violation("node %" PRIu64 " counts entry %" PRIu64 " as stored, which its disk truncates", here->id, job->index);
		}
		store(here, job, job->n);
		if (job->kind == APPEND) {
			trace(here, "has stored up to %" PRIu64, here->disk.last);
			job->append->cb(job->append, 0);
			raft_index change = raft_of(here)->configuration_uncommitted_index;
			if (change > here->disk.last - job->n && change <= here->disk.last) {
				check_recorded(&raft_of(here)->configuration);
			}
		} else if (job->kind == INSTALL) {
			trace_milestone(here, "has installed a snapshot up to %" PRIu64, here->disk.last);
			reach(SNAPSHOT_INSTALLED);
			check_recorded(&job->snapshot->configuration);
			job->put->cb(job->put, 0);
		}
		process->first_job = job->next;
		free(job);
	}
	if (process->first_job != NULL) {
		on_loop(here, disk_time(), finish_jobs, process->last_job, 0);
	}
}

static int submit(struct disk_job what)
{
	struct process *process = here->process;
	struct disk_job *job = allocate(sizeof *job);
	*job = what;
	if (process->first_job == NULL) {
		process->first_job = job;
		on_loop(here, disk_time(), finish_jobs, job, 0);
	} else {
		process->last_job->next = job;
	}
	process->last_job = job;
	return 0;
}

void lose_unsynced_writes(struct node *node)
{
	const struct disk_job *job = node->process->first_job;
	/* Half of the crashes come before the background thread has written cluster.yaml. */
	if (node->disk.last % 2 == 0) {
		store_members(node);
	}
	for (; job != NULL && chance(400); job = job->next) {
		store(node, job, job->n);
	}
	if (job != NULL) {
		reach(WRITES_LOST);
	}
	if (job != NULL && job->kind == APPEND) {
		store(node, job, (unsigned)below(job->n));
		if (chance(500)) {
			note_torn_write(node);
		}
	}
}

static bool is_any_state(const struct sm *sm, int before)
{
	return true;
}

void init_state_machine(struct sm *sm)
{
	static const struct sm_conf any = { .name = "any", .flags = SM_INITIAL | SM_FINAL };
	sm_init(sm, is_any_state, NULL, &any, "disk", 0);
}

static int append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
	check_appended(here, entries, n);
	glue_record_voters(NULL, entries, n);
	init_state_machine(&req->sm);
	req->cb = cb;
	return submit((struct disk_job){ .kind = APPEND, .append = req, .entries = entries, .n = n });
}

static int truncate_log(struct raft_io *io, struct raft_io_truncate *req, raft_index index)
{
	trace_milestone(here, "truncates its log from %" PRIu64, index);
	reach(TRUNCATED);
	aim_at(here);
	init_state_machine(&req->sm);
	return submit((struct disk_job){ .kind = TRUNCATE, .index = index });
}

static void finish_snapshot(void *data, uint64_t trailing)
{
	struct raft_io_snapshot_put *req = data;
	struct disk *disk = &here->disk;
	disk->snapshot = copy_of_snapshot(&raft_of(here)->snapshot.pending);
	while (disk->first <= disk->last && disk->first + trailing <= disk->snapshot->index) {
		disk->first++;
	}
	trace(here, "has taken a snapshot up to %" PRIu64, disk->snapshot->index);
	reach(SNAPSHOT_TAKEN);
	req->cb(req, 0);
}

static int put_snapshot(struct raft_io *io,
			unsigned trailing,
			struct raft_io_snapshot_put *req,
			const struct raft_snapshot *snapshot,
			raft_io_snapshot_put_cb cb)
{
	req->cb = cb;
	check_snapshot(snapshot);
	if (trailing == 0) {
		record_voters(&snapshot->configuration);
		aim_at(here);
		return submit((struct disk_job){ .kind = INSTALL, .put = req, .snapshot = snapshot });
	}
	on_loop(here, 3 * disk_time(), finish_snapshot, req, trailing);
	return 0;
}

static void finish_work(void *data, uint64_t number)
{
	struct raft_io_async_work *work = data;
	work->cb(work, work->work(work));
}

static int submit_work(struct raft_io *io, struct raft_io_async_work *work, raft_io_async_work_cb cb)
{
	work->cb = cb;
	on_loop(here, disk_time(), finish_work, work, 0);
	return 0;
}

static int load(struct raft_io *io,
		raft_term *term,
		raft_id *vote,
		struct raft_snapshot **snapshot,
		raft_index *first,
		struct raft_entry *entries[],
		size_t *n)
{
	struct disk *disk = &here->disk;
	if (settings.has_files) {
		load_files();
	}
	examine_disk(here);
	/* As the log store does. */
	if (disk->snapshot != NULL && disk->last < disk->snapshot->index) {
		disk->last = disk->snapshot->index;
		disk->first = disk->last + 1;
	}
	*term = disk->term;
	*vote = disk->vote;
	*snapshot = disk->snapshot != NULL ? copy_of_snapshot(disk->snapshot) : NULL;
	*first = disk->first;
	*n = disk->last + 1 - disk->first;
	*entries = *n > 0 ? allocate(*n * sizeof **entries) : NULL;
	for (size_t i = 0; i < *n; i++) {
		const struct stored_entry *stored = &disk->entries[disk->first + i];
		(*entries)[i] = (struct raft_entry){ .term = stored->term, .type = stored->type, .buf = copy_of(&stored->bytes) };
	}
	return 0;
}

static int set_term(struct raft_io *io, raft_term term)
{
	here->disk.term = term;
	here->disk.vote = 0;
	return 0;
}

static int set_vote(struct raft_io *io, raft_id vote)
{
	trace_milestone(here, "votes for %" PRIu64 " in term %" PRIu64, vote, here->disk.term);
	here->disk.vote = vote;
	return 0;
}

void attach_disk(struct raft_io *io)
{
	io->load = load;
	io->set_term = set_term;
	io->set_vote = set_vote;
	io->append = append;
	io->truncate = truncate_log;
	io->snapshot_put = put_snapshot;
	io->async_work = submit_work;
	if (settings.has_files) {
		attach_files(io);
	}
}
