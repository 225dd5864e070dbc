/*
 * Corrupts, loses and misplaces writes, sets directories back, and simulates the files of a member in doubt.
 *
 * Faults change the checksums that the disk keeps beside its entries. No algorithm survives the loss of every copy, so only one disk is
 * damaged at a time, and none once the cluster has had a single voter.
 */
#include "damage.h"

#include <string.h>

#include "raft/configuration.h"
#include "raft/log.h"
#include "raft/membership.h"
#include "raft/replication.h"

/* The file `starts` has a word of flags, this many own tokens, as many pairs of a peer's id and token, and a checksum. */
enum { KEPT_TOKENS = (GLUE_STARTS_SIZE / sizeof(uint64_t) - 2) / 3 };

/* The part of a data directory that `struct disk` lacks. */
struct directory {
	uint64_t *checksums; /* by index; each covers its index */
	raft_index known_end;
	bool has_bad_snapshot, has_bad_term;
	bool is_marked, has_lost_term;
	bool has_starts;
	union {
		uint8_t bytes[GLUE_STARTS_SIZE];
		uint64_t words[GLUE_STARTS_SIZE / sizeof(uint64_t)];
	} starts;
	struct raft_configuration members; /* cluster.yaml; replaced and never changed */
};

static struct directory directories[MOST_NODES + 1];

static struct copy {
	bool exists;
	struct disk disk;
	struct directory directory;
	const struct process *run; /* of which the copy was made */
} copies[MOST_NODES + 1];

static struct node *victim;
static enum { WRITES_WELL, LOSES_WRITE, MISPLACES_WRITE } next_write;
static bool hides_set_back; /* the victim has not found out yet */
static bool had_single_voter;

static uint64_t checksum_of(const struct disk *disk, raft_index index)
{
	return digest_of(index << 20 ^ disk->entries[index].term, &disk->entries[index].bytes);
}

static raft_index any_index(const struct disk *disk)
{
	raft_index count = disk->last + 1 - disk->first;
	return disk->last - below(chance(700) && count > 4 ? 4 : count);
}

/* Returns the index of the last change of members, or else the first index. */
static raft_index last_change(const struct disk *disk)
{
	raft_index index = disk->last;
	while (index > disk->first && disk->entries[index].type != RAFT_CHANGE) {
		index--;
	}
	return index;
}

void note_entry_written(struct node *node, raft_index index)
{
	struct directory *directory = &directories[node->id];
	const struct stored_entry *entry = &node->disk.entries[index];
	if (directory->checksums == NULL) {
		directory->checksums = allocate(MOST_ENTRIES * sizeof *directory->checksums);
	}
	if (entry->type == RAFT_CHANGE) {
		struct raft_configuration members;
		configurationDecode(&entry->bytes, &members);
		had_single_voter |= configurationVoterCount(&members) < 2;
		configurationClose(&members);
	}
	if (node != victim || next_write == WRITES_WELL) {
		directory->checksums[index] = checksum_of(&node->disk, index);
		return;
	}
	trace_milestone(node, "FAULT: the disk %s entry %" PRIu64, next_write == LOSES_WRITE ? "loses" : "misplaces", index);
	reach(next_write == LOSES_WRITE ? WRITE_DROPPED : WRITE_MISPLACED);
	if (next_write == MISPLACES_WRITE) {
		directory->checksums[any_index(&node->disk)] = checksum_of(&node->disk, index);
	}
	next_write = WRITES_WELL;
}

void note_torn_write(struct node *node)
{
	if (node->release == CURRENT && !had_single_voter) {
		directories[node->id].is_marked = true;
	}
}

/* Returns the index behind the log if all entries are intact. */
static raft_index first_bad_entry(const struct node *node)
{
	raft_index index = node->disk.first;
	while (index <= node->disk.last && directories[node->id].checksums[index] == checksum_of(&node->disk, index)) {
		index++;
	}
	return index;
}

static bool is_repaired(const struct node *node)
{
	const struct directory *directory = &directories[node->id];
	return next_write == WRITES_WELL && !hides_set_back && !directory->has_bad_snapshot && !directory->has_bad_term &&
	       !directory->is_marked && first_bad_entry(node) > node->disk.last;
}

static bool may_damage(const struct node *node)
{
	return !settings.has_files && node->release == CURRENT && !had_single_voter && (victim == NULL || is_repaired(victim));
}

void damage_disk(struct node *node)
{
	struct directory *directory = &directories[node->id];
	if (!may_damage(node) || node->disk.last < node->disk.first) {
		return;
	}
	victim = node;
	if (chance(250)) {
		next_write = chance(500) ? LOSES_WRITE : MISPLACES_WRITE;
	} else if (chance(150)) {
		trace_milestone(node, "FAULT: a bit flips in the term");
		directory->has_bad_term = true;
	} else if (node->disk.snapshot != NULL && chance(150)) {
		trace_milestone(node, "FAULT: a bit flips in the snapshot");
		directory->has_bad_snapshot = true;
	} else {
		raft_index index = chance(400) ? last_change(&node->disk) : any_index(&node->disk);
		trace_milestone(node, "FAULT: a bit flips in entry %" PRIu64, index);
		directory->checksums[index] ^= UINT64_C(1) << below(64);
	}
}

void store_first_members(struct node *node, const struct raft_configuration *members)
{
	configurationCopy(members, &directories[node->id].members);
}

/* A real node rewrites cluster.yaml soon after every change, but drops no voter before that is committed (maintenance.rs). */
void store_members(struct node *node)
{
	struct raft *raft = raft_of(node);
	struct raft_configuration committed;
	if (directories[node->id].is_marked || raft->configuration.n == 0) {
		return;
	}
	for (raft_index index = raft->last_stored + 1; index <= logLastIndex(raft->log); index++) {
		const struct raft_entry *entry = logGet(raft->log, index);
		if (entry == NULL || entry->type == RAFT_CHANGE) {
			return; /* a snapshot or a change is on its way to the disk */
		}
	}
	configurationCopy(&raft->configuration, &directories[node->id].members);
	if (raft->configuration_uncommitted_index != 0 && !replicationInstallSnapshotBusy(raft) &&
	    membershipFetchLastCommittedConfiguration(raft, &committed) == 0) {
		if (configurationVoterCount(&committed) > configurationVoterCount(&raft->configuration)) {
			configurationCopy(&committed, &directories[node->id].members);
		}
		configurationClose(&committed);
	}
}

/* As EngineCallbacks::add_voters. */
bool glue_owner_add_voters(const void *node, const void *bytes, size_t size)
{
	struct raft_configuration *members = &directories[here->id].members, stored = *members, newer;
	configurationCopy(&stored, members);
	configurationDecode(&(struct raft_buffer){ (void *)bytes, size }, &newer);
	for (const struct raft_server *it = newer.servers; it < newer.servers + newer.n; it++) {
		if (it->role == RAFT_VOTER || stored.n == 0) {
			configurationRemove(members, it->id);
			configurationAdd(members, it->id, it->address, it->role);
		}
	}
	configurationClose(&newer);
	return true;
}

void record_voters(const struct raft_configuration *members)
{
	struct raft_entry entry = { .type = RAFT_CHANGE };
	configurationEncode(members, &entry.buf);
	glue_record_voters(NULL, &entry, 1);
	raft_free(entry.buf.base);
}

void check_recorded(const struct raft_configuration *members)
{
	for (const struct raft_server *it = members->servers; it < members->servers + members->n; it++) {
		const struct raft_server *stored = configurationGet(&directories[here->id].members, it->id);
		if (it->role == RAFT_VOTER && (stored == NULL || stored->role != RAFT_VOTER)) {
			violation("unrecorded voter: only the log of node %" PRIu64 " says that node %" PRIu64 " votes", here->id, it->id);
		}
	}
}

/* As src/node/directory/doubt.rs. */
static void tell_members(struct node *node)
{
	struct raft_configuration *told = &node->process->glue.told;
	configurationCopy(&directories[node->id].members, told);
	if (told->n == 0) {
		configurationAdd(told, node->id, node->address, RAFT_SPARE);
	}
}

/* Sets cluster.yaml back to before the promotion of a third or later voter, as a crash of a release before 0.9 can leave it. */
static void forget_promotion(struct node *node)
{
	struct raft_configuration *members = &directories[node->id].members, stored = *members;
	if (configurationVoterCount(&stored) > 2) {
		configurationCopy(&stored, members);
		members->servers[below(members->n)].role = RAFT_SPARE;
	}
}

static void drop_damage(struct node *node)
{
	struct directory *directory = &directories[node->id];
	struct disk *disk = &node->disk;
	raft_index bad = first_bad_entry(node);
	if (bad > disk->last && !directory->has_bad_snapshot && !directory->has_bad_term) {
		return;
	}
	reach(DAMAGE_FOUND);
	if (!directory->is_marked && chance(500)) {
		forget_promotion(node);
	}
	directory->is_marked = true;
	directory->known_end = disk->last > directory->known_end ? disk->last : directory->known_end;
	disk->last = bad - 1;
	if (directory->has_bad_snapshot) {
		disk->snapshot = NULL;
		disk->last = disk->first == 1 ? disk->last : 0;
		disk->first = 1;
	}
	if (directory->has_bad_term) {
		directory->has_lost_term = true;
		disk->term = disk->vote = 0;
	}
}

void examine_disk(struct node *node)
{
	struct directory *directory = &directories[node->id];
	if (!had_single_voter) {
		drop_damage(node);
	}
	directory->has_bad_snapshot = directory->has_bad_term = false;
	tell_members(node);
}

static bool can_be_elected(const struct node *node)
{
	struct raft *raft = raft_of(node);
	return configurationIndexOfVoter(&raft->configuration, node->id) < raft->configuration.n ||
	       (node->release == CURRENT && membershipIsLosingVote(raft));
}

bool needs_recovery(void)
{
	bool waits = false;
	EACH_NODE(node)
	{
		EACH_NODE(other)
		{
			struct glue_rules *rules = node->process->glue.rules;
			bool is_awaited = other->release == CURRENT ? glue_rules_doubt_has_heard_all(rules) && glue_rules_doubt_waits_for(rules, other->id)
								    : glue_rules_doubt_lacks_answer(rules, other->id);
			waits |= node->process->glue.doubt.is_active && is_awaited && !can_be_elected(other);
		}
	}
	return waits;
}

/* ---- copies ---- */

static void *duplicate(void *bytes, size_t used, size_t size)
{
	uint8_t *copy = allocate(size);
	for (size_t i = 0; bytes != NULL && i < used; i++) {
		copy[i] = ((const uint8_t *)bytes)[i];
	}
	return copy;
}

/* Returns the token of `node` in the file `starts` of `peer`, or 0. */
static uint64_t stored_token(const struct node *peer, const struct node *node)
{
	const uint64_t *words = directories[peer->id].starts.words;
	for (size_t i = 1 + KEPT_TOKENS; i < 1 + 3 * KEPT_TOKENS; i += 2) {
		if (words[i] == node->id) {
			return words[i + 1];
		}
	}
	return 0;
}

/* Greetings rely on the order within a connection, and on members that remember a token from after the copy. */
static bool is_detectable(const struct node *node, const struct directory *copy)
{
	bool is = settings.loss + settings.delay + settings.duplication == 0;
	EACH_NODE(other)
	{
		is &= other == node || (other->release == CURRENT && other->process != NULL && stored_token(other, node) > copy->starts.words[1]);
	}
	return is;
}

bool copy_directory(struct node *node, const struct process *run)
{
	struct copy *copy = &copies[node->id];
	size_t count = node->disk.last + 1;
	if (copy->exists || !may_damage(node) || !directories[node->id].has_starts || settings.nodes != settings.voters) {
		return false;
	}
	*copy = (struct copy){ true, node->disk, directories[node->id], run };
	copy->disk.entries = duplicate(copy->disk.entries, count * sizeof(struct stored_entry), MOST_ENTRIES * sizeof(struct stored_entry));
	copy->directory.checksums = duplicate(copy->directory.checksums, count * sizeof(uint64_t), MOST_ENTRIES * sizeof(uint64_t));
	return true;
}

bool may_set_back(const struct node *node)
{
	return copies[node->id].exists && may_damage(node) && is_detectable(node, &copies[node->id].directory);
}

void set_directory_back(struct node *node, const struct process *run)
{
	struct copy *copy = &copies[node->id];
	trace_milestone(node, "FAULT: the directory is set back to entry %" PRIu64, copy->disk.last);
	reach(run == copy->run ? SET_BACK_IN_RUN : SET_BACK);
	node->disk = copy->disk;
	directories[node->id] = copy->directory;
	copy->exists = false;
	victim = node;
	hides_set_back = true;
	node->was_set_back = true;
}

/* ---- stand-ins for src/engine/doubt_files.rs ---- */

bool glue_doubt_mark(const char *dir, const char *reason, bool lost_term)
{
	if (strstr(reason, "set back") != NULL && !here->was_set_back) {
		violation("needless doubt: node %" PRIu64 " has its own directory, but says: %s", here->id, reason);
	}
	store_members(here);
	tell_members(here);
	hides_set_back &= here != victim || !lost_term;
	directories[here->id].is_marked = true;
	directories[here->id].has_lost_term |= lost_term;
	return true;
}

bool glue_doubt_read(const char *dir, void *reason, size_t size, bool *lost_term)
{
	*(char *)reason = '\0';
	*lost_term = directories[here->id].has_lost_term;
	return directories[here->id].is_marked;
}

uint64_t glue_doubt_known_end(const char *dir)
{
	return directories[here->id].known_end;
}

bool glue_doubt_report_loss(const char *dir, uint64_t last_index)
{
	(void)dir;
	(void)last_index;
	return false;
}

void glue_doubt_unmark(const char *dir)
{
	directories[here->id].is_marked = directories[here->id].has_lost_term = false;
	directories[here->id].known_end = 0;
}

void glue_doubt_log(uint64_t id, const char *address, const char *reason)
{
	const struct raft *raft = raft_of(here);
	trace_milestone(here, "is %sin doubt. %s", reason != NULL ? "" : "no longer ", reason != NULL ? reason : "");
	if (reason == NULL) {
		reach(raft->state == RAFT_FOLLOWER && raft->follower_state.current_leader.id != 0 ? DOUBT_CAUGHT_UP : DOUBT_HEARD_ALL);
	}
	aim_at(here);
}

void glue_doubt_log_peers(uint64_t id, const char *const *addresses, size_t count)
{
}

bool glue_starts_read(const char *dir, void *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) {
		((uint8_t *)bytes)[i] = directories[here->id].starts.bytes[i];
	}
	return directories[here->id].has_starts;
}

bool glue_starts_write(const char *dir, const void *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) {
		directories[here->id].starts.bytes[i] = ((const uint8_t *)bytes)[i];
	}
	return directories[here->id].has_starts = true;
}

uint64_t glue_doubt_random(void)
{
	return below(UINT32_MAX);
}
