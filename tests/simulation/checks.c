/* Checks after every step what raft and the lease promise. */
#include "simulation.h"

#include "raft/configuration.h"
#include "raft/log.h"
#include "raft/replication.h"

enum { MOST_TERMS = 1 << 14 };

/* An entry that some node has appended. */
struct known_entry {
	struct known_entry *next; /* with the same index */
	raft_term term, term_before;
	uint64_t content;
	bool was_replicated;
	uint64_t members; /* the last list up to this entry */
};

static struct history {
	struct known_entry *appended;
	raft_term term, committed_in; /* 0: not committed yet */
	uint64_t database;
	bool was_applied;
} history[MOST_ENTRIES];

static raft_index committed;
/* A hash table, because a member that has lost its term skips many. */
static struct {
	raft_term term;
	raft_id id; /* 0: the place is free */
} leaders[MOST_TERMS];
static unsigned led_terms;

uint64_t digest_of(uint64_t digest, const struct raft_buffer *bytes)
{
	for (size_t i = 0; i < bytes->len; i++) {
		digest = (digest ^ ((const uint8_t *)bytes->base)[i]) * UINT64_C(1099511628211) + 1;
	}
	return digest;
}

/* One decimal digit for each node, from the left: 0 no member, 1 stand-by, 2 voter, 3 spare. */
static uint64_t roles_in(const struct raft_configuration *members)
{
	uint64_t digits = 0;
	EACH_NODE(node)
	{
		const struct raft_server *server = configurationGet(members, node->id);
		digits = 10 * digits + (server != NULL ? 1 + (uint64_t)server->role : 0);
	}
	return digits;
}

static struct known_entry *known(raft_index index, raft_term term)
{
	struct known_entry *entry = history[index].appended;
	while (entry != NULL && entry->term != term) {
		entry = entry->next;
	}
	return entry;
}

static void remember(raft_index index, struct known_entry entry)
{
	entry.next = history[index].appended;
	history[index].appended = allocate(sizeof entry);
	*history[index].appended = entry;
}

void check_first_entry(const struct raft_configuration *members)
{
	struct raft_buffer bytes;
	configurationEncode(members, &bytes);
	remember(1, (struct known_entry){ .term = 1, .content = digest_of(RAFT_CHANGE, &bytes), .members = roles_in(members) });
	raft_free(bytes.base);
}

static void check_leader_of_term(const struct node *node)
{
	raft_term term = raft_of(node)->current_term;
	size_t place = term % MOST_TERMS;
	while (leaders[place].id != 0 && leaders[place].term != term) {
		place = (place + 1) % MOST_TERMS;
	}
	if (leaders[place].id == 0 && ++led_terms == MOST_TERMS) {
		violation("the terms have outgrown the simulator");
	}
	if (leaders[place].id != 0 && leaders[place].id != node->id) {
		violation("two leaders: nodes %" PRIu64 " and %" PRIu64 " in term %" PRIu64, leaders[place].id, node->id, term);
	}
	leaders[place].term = term;
	leaders[place].id = node->id;
}

/* Entries with the same index and term have the same content and the same predecessor. By induction the logs match. */
void check_appended(struct node *node, const struct raft_entry entries[], unsigned n)
{
	struct raft_log *log = raft_of(node)->log;
	if (leads(node)) {
		check_leader_of_term(node);
	}
	if (logLastIndex(log) >= MOST_ENTRIES) {
		violation("the log has outgrown the simulator");
	}
	for (unsigned i = 0; i < n; i++) {
		raft_index index = logLastIndex(log) - n + 1 + i;
		struct known_entry entry = {
			.term = entries[i].term,
			.term_before = index > 1 ? logTermOf(log, index - 1) : 0,
			.content = digest_of(entries[i].type, &entries[i].buf),
		};
		note_copy(node, index, entry.term);
		struct known_entry *same = known(index, entry.term), *before = known(index - 1, entry.term_before);
		if (same != NULL && same->content == entry.content && same->term_before == entry.term_before) {
			same->was_replicated |= !leads(node);
			continue;
		}
		/* A founder that has always been alone stays in term 1, and replaces what a crash has dropped. */
		bool replaces = same != NULL && entry.term == 1 && !same->was_replicated;
		if ((same != NULL && !replaces) || before == NULL) {
			violation("logs differ: node %" PRIu64 " has another entry %" PRIu64 " of term %" PRIu64, node->id, index, entry.term);
		}
		entry.members = before->members;
		if (entries[i].type == RAFT_CHANGE) {
			struct raft_configuration members;
			configurationDecode(&entries[i].buf, &members);
			entry.members = roles_in(&members);
			configurationClose(&members);
		}
		remember(index, entry);
	}
}

void check_database(struct node *node)
{
	raft_index index = raft_of(node)->last_applied;
	if (history[index].was_applied && history[index].database != node->process->database.digest) {
		violation("committed entry changed: node %" PRIu64 " has other data at index %" PRIu64, node->id, index);
	}
	history[index].was_applied = true;
	history[index].database = node->process->database.digest;
}

void check_snapshot(const struct raft_snapshot *snapshot)
{
	const struct known_entry *entry = known(snapshot->index, snapshot->term);
	if (entry == NULL || entry->members != roles_in(&snapshot->configuration) || snapshot->configuration_index > snapshot->index) {
		violation("wrong members: the snapshot up to %" PRIu64 " has other ones than the log", snapshot->index);
	}
}

/* Voters prefer the log with the higher last term. So such a log must have the last committed entry, or its node could win without. */
static void check_rivals(void)
{
	raft_term term = history[committed].term;
	EACH_NODE(node)
	{
		const struct disk *disk = &node->disk;
		bool is_preferred = disk->last >= disk->first && disk->entries[disk->last].term > term;
		if (is_preferred && disk->first <= committed && (disk->last < committed || disk->entries[committed].term != term)) {
			violation("committed entry in danger: node %" PRIu64 " lacks entry %" PRIu64 " of term %" PRIu64 " and has a later term",
				  node->id, committed, term);
		}
	}
}

static void check_commits(struct node *node)
{
	struct raft *raft = raft_of(node);
	raft_index before = committed;
	for (raft_index index = node->process->seen_commit + 1; index <= raft->commit_index; index++) {
		raft_term term = logTermOf(raft->log, index);
		if (index > committed) {
			history[index].term = term;
			history[index].committed_in = raft->current_term;
			committed = index;
		} else if (term != 0 && term != history[index].term) {
			violation("committed entry changed: node %" PRIu64 " commits another entry %" PRIu64, node->id, index);
		}
	}
	node->process->seen_commit = raft->commit_index;
	if (committed > before && history[committed].term != 0) {
		check_rivals();
	}
}

static void check_new_leader(struct node *node)
{
	struct raft *raft = raft_of(node);
	raft_term term = raft->current_term;
	check_leader_of_term(node);
	for (raft_index index = logSnapshotIndex(raft->log) + 1; index <= committed; index++) {
		if (history[index].committed_in < term && logTermOf(raft->log, index) != history[index].term) {
			violation("committed entry lost: node %" PRIu64 " leads in term %" PRIu64 " without entry %" PRIu64, node->id, term,
				  index);
		}
	}
	reach(ELECTED);
	if (configurationVoterCount(&raft->configuration) % 2 == 0) {
		reach(EVEN_ELECTION);
	}
	if (raft->configuration_uncommitted_index != 0) {
		reach(UNCOMMITTED_ELECTION);
	}
	EACH_NODE(other)
	{
		if (other != node && leads(other)) {
			reach(TWO_LEADERS);
		}
	}
}

/* A follower adopts a list of members when it has stored it. */
static void check_members(struct node *node, uint64_t members)
{
	struct raft *raft = raft_of(node);
	raft_index last = logLastIndex(raft->log);
	if (raft->last_stored > last) {
		violation("node %" PRIu64 " counts entry %" PRIu64 " as stored, which it lacks", node->id, raft->last_stored);
	}
	const struct known_entry *entry = last > 0 && raft->last_stored == last ? known(last, logLastTerm(raft->log)) : NULL;
	/* A former leader keeps the members that the others have committed, also if its own disk has refused that entry. */
	raft_index named_at = raft->configuration_committed_index;
	if (entry != NULL && settings.has_files && named_at > last && named_at <= committed) {
		entry = known(named_at, history[named_at].term);
	}
	if (entry != NULL && entry->members != members) {
		violation("wrong members: node %" PRIu64 " uses the roles %" PRIu64 ", and its log says %" PRIu64, node->id, members,
			  entry->members);
	}
}

void check_step(struct node *node)
{
	static const char *const states[] = { [RAFT_FOLLOWER] = "follower", [RAFT_CANDIDATE] = "candidate", [RAFT_LEADER] = "LEADER" };
	struct process *process = node->process;
	struct raft *raft = raft_of(node);
	uint64_t members = roles_in(&raft->configuration);
	bool has_new_state = raft->state != process->seen_state, has_changed = has_new_state || members != process->seen_members;
	if (has_changed) {
		trace_milestone(node, "is %s in term %" PRIu64 "; last entry %" PRIu64 " of term %" PRIu64 ", roles %0*" PRIu64,
				states[raft->state], raft->current_term, logLastIndex(raft->log), logLastTerm(raft->log),
				(int)settings.nodes, members);
	}
	if (has_new_state && leads(node)) {
		check_new_leader(node);
		aim_at(node);
	} else if (has_new_state && process->seen_state != RAFT_UNAVAILABLE) {
		reach(raft->state == RAFT_CANDIDATE ? STOOD : process->seen_state == RAFT_LEADER ? DEPOSED : OUTVOTED);
	}
	process->seen_state = raft->state;
	process->seen_members = members;
	check_commits(node);
	check_deliveries(node, committed);
	check_members(node, members);
}

/* Checks the read that each leader would answer at this moment, also a paused one. */
void check_leases(void)
{
	check_read_leases(committed);
	EACH_NODE(node)
	{
		if (!leads(node) || raft_of(node)->commit_index >= committed ||
		    history[committed].committed_in <= raft_of(node)->current_term) {
			continue;
		}
		struct glue_view view = glue_view_of(raft_of(node));
		bool renew = false;
		if (node->release == CURRENT && glue_rules_has_lease(node->process->glue.rules, &view, false, clock_of(node), &renew)) {
			violation("stale read: node %" PRIu64 " has a lease in term %" PRIu64 ", and entry %" PRIu64
				  " was committed in term %" PRIu64,
				  node->id, raft_of(node)->current_term, committed, history[committed].committed_in);
		}
	}
}

/* A write and a read have succeeded since then, and every member that is sent the log has applied that write. */
bool has_recovered(micros since)
{
	static raft_index goal;
	if (last_write_began <= since || last_read_began <= since) {
		return false;
	}
	goal = goal != 0 ? goal : acknowledged_index;
	EACH_NODE(leader)
	{
		bool all = leads(leader);
		for (unsigned i = 0; all && i < raft_of(leader)->configuration.n; i++) {
			const struct raft_server *server = &raft_of(leader)->configuration.servers[i];
			all = server->role == RAFT_SPARE || raft_of(&nodes[server->id])->last_applied >= goal;
		}
		if (all) {
			return true;
		}
	}
	return false;
}
