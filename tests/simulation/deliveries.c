/*
 * Simulates writers that see entries before these are durable, and checks what such a *shown* entry promises: every later leader has
 * it and no read misses it, unless two members have forgotten it. The checks also watch the early locks of the page protocol.
 */
#include <stdlib.h>

#include "simulation.h"

#include "raft/log.h"

/* An uncommitted entry that some member has had in its log. */
struct copy {
	struct copy *next;
	raft_index index;
	raft_term term;
	unsigned held_by, forgotten_by; /* bits by the members' ids */
	bool is_shown;
};

static struct copy *copies;

static struct copy *copy_at(raft_index index, raft_term term)
{
	struct copy *copy = copies;
	while (copy != NULL && (copy->index != index || copy->term != term)) {
		copy = copy->next;
	}
	return copy;
}

static bool is_promised(const struct copy *copy)
{
	return copy->is_shown && __builtin_popcount(copy->forgotten_by) < 2;
}

static bool has_entry(const struct node *node, const struct copy *copy)
{
	struct raft_log *log = raft_of(node)->log;
	return logTermOf(log, copy->index) == copy->term || copy->index < logSnapshotIndex(log);
}

raft_index last_shown(void)
{
	raft_index last = 0;
	for (const struct copy *copy = copies; copy != NULL; copy = copy->next) {
		last = is_promised(copy) && copy->index > last ? copy->index : last;
	}
	return last;
}

void note_copy(const struct node *node, raft_index index, raft_term term)
{
	if (!settings.has_deliveries) {
		return;
	}
	struct copy *copy = copy_at(index, term);
	if (copy == NULL) {
		copy = allocate(sizeof *copy);
		*copy = (struct copy){ .next = copies, .index = index, .term = term };
		copies = copy;
	}
	copy->held_by |= 1U << node->id;
}

static void check_leader(const struct node *node, const struct copy *copy)
{
	if (leads(node) && is_promised(copy) && raft_of(node)->current_term > copy->term && !has_entry(node, copy)) {
		violation("shown entry lost: node %" PRIu64 " leads in term %" PRIu64 " without entry %" PRIu64 " of term %" PRIu64, node->id,
			  raft_of(node)->current_term, copy->index, copy->term);
	}
}

static void note_shown(struct node *leader)
{
	struct raft *raft = raft_of(leader);
	raft_index shown = glue_shown_index(raft);
	struct copy *copy = shown > raft->commit_index ? copy_at(shown, raft->current_term) : NULL;
	if (copy != NULL && !copy->is_shown) {
		copy->is_shown = true;
		trace_milestone(leader, "shows entry %" PRIu64, shown);
		reach(ENTRY_SHOWN);
		EACH_NODE(other)
		{
			check_leader(other, copy);
		}
		aim_at_promise(chance(500) ? leader : &nodes[1 + below(settings.nodes)]);
	}
	if (shown != 0 && glue_current_for(&leader->process->glue, clock_of(leader)) != 0) {
		violation("stale state: node %" PRIu64 " shares its state without the shown entry %" PRIu64, leader->id, shown);
	}
}

void check_deliveries(struct node *node, raft_index committed)
{
	for (struct copy **place = &copies, *copy; (copy = *place) != NULL;) {
		unsigned bit = 1U << node->id;
		if ((copy->held_by & ~copy->forgotten_by & bit) != 0 && !has_entry(node, copy)) {
			copy->forgotten_by |= bit;
			report->reached[is_promised(copy) ? SHOWN_FORGOTTEN : SHOWN_EXCUSED] += copy->is_shown;
		}
		check_leader(node, copy);
		if (copy->index <= committed) {
			*place = copy->next;
			free(copy);
		} else {
			place = &copy->next;
		}
	}
	if (settings.has_deliveries && leads(node)) {
		note_shown(node);
	}
}

/* ---- the writers ---- */

/* As early_release.c, but without the leader's lease, which the rule does not need. */
static void try_early_lock(void *data, uint64_t number)
{
	struct raft *raft = raft_of(here);
	raft_index last = logLastIndex(raft->log);
	if (here->release != CURRENT || last <= raft->commit_index) {
		return;
	}
	/* The entries after the base belong to other databases. */
	raft_index base = last - (chance(700) ? 0 : below(last - raft->commit_index));
	if (glue_is_delivered(raft, base)) {
		glue_show_entries(raft, base);
	}
}

/* Questions would pause in most runs, so the rules also hear of locks behind committed entries. */
static void keep_asking(void *data, uint64_t number)
{
	if (leads(here)) {
		glue_show_entries(raft_of(here), raft_of(here)->commit_index);
	}
}

static void run_writers(void *data, uint64_t number)
{
	EACH_NODE(node)
	{
		if (leads(node)) {
			on_loop(node, 0, chance(900) ? try_early_lock : keep_asking, NULL, 0);
		}
	}
	in_world(1 + below(settings.disk_latency), run_writers, NULL, 0);
}

void start_early_writers(void)
{
	in_world(0, run_writers, NULL, 0);
}
