/* Gives raft the real log store on a simulated directory (log_files.rs). `struct disk` then only shows the checks what it has stored. */
#include <stdlib.h>

#include "damage.h"

#include "raft/configuration.h"

typedef const struct raft_buffer *bytes;

struct log_files *files_new(bytes members);
uint64_t files_start(struct log_files *files, raft_term *term, raft_id *vote, raft_index *last, bool *is_unclear);
bool files_have_packed_entry(const struct log_files *files);
void files_crash(struct log_files *files, bool loses_power);
void files_set_term(struct log_files *files, uint64_t term);
void files_set_vote(struct log_files *files, uint64_t vote);
uint64_t files_append(struct log_files *files, void *request, const struct raft_entry *entries, size_t n);
void files_truncate(struct log_files *files, uint64_t index);
void files_put(struct log_files *files, uint64_t term, uint64_t index, uint64_t trailing, uint64_t members_index, bytes members, bytes data);
bool files_begin_work(struct log_files *files);
int files_advance(struct log_files *files, uint64_t refusals);
void *files_take_ended(struct log_files *files, int *status);

struct append {
	struct raft_io_append *request;
	const struct raft_entry *entries;
	unsigned n;
	raft_index first;
};

static struct log {
	struct log_files *files;
	bool is_scheduled;
	struct raft_io_snapshot_put *put;
	raft_index installed; /* 0: the snapshot is the node's own */
	raft_index stored;    /* raft's last_stored at the crash */
} logs[MOST_NODES + 1];

void found_entry(uint64_t term, unsigned short type, bytes data)
{
	here->disk.entries[++here->disk.last] = (struct stored_entry){ term, type, copy_of(data) };
}

void found_snapshot(uint64_t term, uint64_t index, uint64_t members_index, bytes members, bytes data)
{
	struct raft_snapshot *snapshot = here->disk.snapshot = allocate(sizeof *snapshot);
	*snapshot = (struct raft_snapshot){ .term = term, .index = index, .configuration_index = members_index, .n_bufs = 1 };
	configurationDecode(members, &snapshot->configuration);
	snapshot->bufs = allocate(sizeof *snapshot->bufs);
	*snapshot->bufs = copy_of(data);
}

void load_files(void)
{
	struct log *log = &logs[here->id];
	struct disk *disk = &here->disk, before = *disk;
	bool is_unclear = false;
	if (log->files == NULL) {
		log->files = files_new(disk->last > 0 ? &disk->entries[1].bytes : NULL);
	}
	disk->snapshot = NULL;
	disk->first = files_start(log->files, &disk->term, &disk->vote, &disk->last, &is_unclear);
	if (disk->term != before.term || disk->vote != before.vote || disk->last < log->stored) {
		violation("the log store of node %" PRIu64 " has lost a vote or an entry", here->id);
	}
	*log = (struct log){ .files = log->files };
	for (raft_index index = disk->first; index <= disk->last; index++) {
		note_entry_written(here, index);
	}
	if (is_unclear) {
		note_torn_write(here);
	}
}

void crash_files(struct node *node, bool with_host)
{
	struct log *log = &logs[node->id];
	if (log->files != NULL) {
		reach(files_have_packed_entry(log->files) ? PACKED_FILES_CRASHED : FILES_CRASHED);
		log->stored = raft_of(node)->last_stored;
		files_crash(log->files, with_host);
	}
}

static void advance(void *data, uint64_t number);

static int schedule(void)
{
	struct log *log = &logs[here->id];
	if (files_begin_work(log->files) && !log->is_scheduled) {
		log->is_scheduled = true;
		on_loop(here, disk_time() / 4, advance, log, 0);
	}
	return 0;
}

static void advance(void *data, uint64_t number)
{
	struct log *log = data;
	int status = files_advance(log->files, settings.refusals);
	log->is_scheduled = false;
	if (status == 0 && log->installed != 0) {
		here->disk.last = log->installed;
		here->disk.first = log->installed + 1;
	}
	if (status >= 0) {
		log->put->cb(log->put, status != 0 ? RAFT_CANCELED : 0);
	}
	for (struct append *ended; (ended = files_take_ended(log->files, &status)) != NULL; free(ended)) {
		if (status != 0) {
			trace_milestone(here, "FAULT: the disk refuses entry %" PRIu64, ended->first);
			reach(WRITE_REFUSED);
		}
		for (unsigned i = 0; status == 0 && i < ended->n; i++) {
			here->disk.last = ended->first + i - 1;
			found_entry(ended->entries[i].term, ended->entries[i].type, &ended->entries[i].buf);
			note_entry_written(here, here->disk.last);
		}
		ended->request->cb(ended->request, status != 0 ? RAFT_IOERR : 0);
	}
	schedule();
}

static int append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
	struct append *new = allocate(sizeof *new);
	init_state_machine(&req->sm);
	req->cb = cb;
	*new = (struct append){ req, entries, n, files_append(logs[here->id].files, new, entries, n) };
	if (new->first == 0) {
		return RAFT_IOERR;
	}
	check_appended(here, entries, n);
	glue_record_voters(NULL, entries, n);
	return schedule();
}

static int truncate_log(struct raft_io *io, struct raft_io_truncate *req, raft_index index)
{
	trace_milestone(here, "truncates its log from %" PRIu64, index);
	aim_at(here);
	init_state_machine(&req->sm);
	files_truncate(logs[here->id].files, index);
	return schedule();
}

static int put_snapshot(struct raft_io *io,
			unsigned trailing,
			struct raft_io_snapshot_put *req,
			const struct raft_snapshot *snapshot,
			raft_io_snapshot_put_cb cb)
{
	struct log *log = &logs[here->id];
	struct raft_buffer members;
	check_snapshot(snapshot);
	if (trailing == 0) {
		record_voters(&snapshot->configuration);
	}
	aim_at(here);
	req->cb = cb;
	log->put = req;
	log->installed = trailing == 0 ? snapshot->index : 0;
	configurationEncode(&snapshot->configuration, &members);
	files_put(log->files, snapshot->term, snapshot->index, trailing, snapshot->configuration_index, &members, snapshot->bufs);
	raft_free(members.base);
	return schedule();
}

static int set_term(struct raft_io *io, raft_term term)
{
	files_set_term(logs[here->id].files, here->disk.term = term);
	here->disk.vote = 0;
	return 0;
}

static int set_vote(struct raft_io *io, raft_id vote)
{
	files_set_vote(logs[here->id].files, here->disk.vote = vote);
	return 0;
}

void attach_files(struct raft_io *io)
{
	io->set_term = set_term;
	io->set_vote = set_vote;
	io->append = append;
	io->truncate = truncate_log;
	io->snapshot_put = put_snapshot;
}
