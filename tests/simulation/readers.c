/* Simulates programs that read the copies of followers, and checks the followers' read leases. */
#include <stdlib.h>

#include "simulation.h"

#include "raft/configuration.h"

/* When each entry was committed. A client may have seen it from then on. */
static micros committed_at[MOST_ENTRIES];
static raft_index last_committed;

struct read {
	struct glue_follower_read request;
	raft_index needed, shown;
	uint64_t step;
};

static bool reads(const struct node *node)
{
	return node->process != NULL && node->release == CURRENT && raft_of(node)->state == RAFT_FOLLOWER;
}

static void note_holder(void)
{
	const struct raft_configuration *members = &raft_of(here)->configuration;
	reach(HOLDER_READ);
	report->reached[HOLDER_OF_FIVE] += configurationVoterCount(members) >= 5;
	report->reached[HOLDER_WITHOUT_VOTE] += configurationIndexOfVoter(members, here->id) == members->n;
	EACH_NODE(other)
	{
		report->reached[HOLDER_BESIDE_EARLIER] += other->release != CURRENT;
	}
}

static void read_ended(struct glue_follower_read *request, bool is_fresh)
{
	struct read *read = (struct read *)request;
	if (!is_fresh) {
		reach(FOLLOWER_REFUSED);
	} else if (raft_of(here)->last_applied < read->needed) {
		violation("stale read: follower %" PRIu64 " answered with index %" PRIu64 " after entry %" PRIu64 " was committed", here->id,
			  raft_of(here)->last_applied, read->needed);
	} else if (raft_of(here)->last_applied < read->shown && read->shown <= last_shown()) {
		violation("stale read: follower %" PRIu64 " answered with index %" PRIu64 " after entry %" PRIu64 " was shown", here->id,
			  raft_of(here)->last_applied, read->shown);
	} else if (request->age_ms > 0) {
		reach(BOUNDED_READ);
	} else if (read->step != steps) {
		reach(FOLLOWER_WAITED);
	} else {
		note_holder();
	}
	free(read);
}

static void begin_read(void *data, uint64_t age_ms)
{
	if (!reads(here)) {
		return;
	}
	struct read *read = allocate(sizeof *read);
	*read = (struct read){ { .age_ms = age_ms, .bound_ms = age_ms, .done = read_ended }, last_committed, age_ms == 0 ? last_shown() : 0, steps };
	while (age_ms > 0 && read->needed > 0 && committed_at[read->needed] + true_duration(here, age_ms) > now) {
		read->needed--;
	}
	glue_await_freshness(raft_of(here), &read->request);
}

static void run_reader(void *node, uint64_t age_ms)
{
	on_loop(node, 0, begin_read, NULL, age_ms);
	in_world(chance(3) ? between(100 * MS, 15 * SECONDS) : 1 + below(2 * settings.read_pause), run_reader, node, age_ms);
}

void start_readers(void)
{
	EACH_NODE(node)
	{
		if (chance(600)) {
			in_world(0, run_reader, node, chance(850) ? 0 : between(20, 2000));
		}
	}
}

/* An election at the wrong moment is rare, so this checks that none is possible. The holder's own vote would end its lease. */
static void check_promises(const struct node *holder, const struct raft_configuration *members)
{
	unsigned unbound = 0;
	EACH_NODE(node)
	{
		const struct glue_rules *rules = node != holder && node->process != NULL ? node->process->glue.rules : NULL;
		unbound += rules != NULL && configurationIndexOfVoter(members, node->id) < members->n && !has_promised(rules, clock_of(node));
	}
	if (2 * unbound > configurationVoterCount(members)) {
		violation("unprotected lease: node %" PRIu64 " has one, and a majority may vote", holder->id);
	}
}

static void check_holder(const struct node *node)
{
	struct glue_rules *rules = node->process->glue.rules;
	struct glue_view view = glue_view_of(raft_of(node));
	glue_rules_observe(rules, &view, false, clock_of(node));
	raft_index needed = needed_under_lease(rules, &view.log, clock_of(node));
	if (needed == 0) {
		return;
	}
	if (needed < last_committed && view.log.applied < last_committed) {
		violation("stale read: follower %" PRIu64 " has a lease, and would not wait for the committed entry %" PRIu64, node->id,
			  last_committed);
	}
	if (needed < last_shown()) {
		violation("stale read: follower %" PRIu64 " has a lease, and would not wait for the shown entry %" PRIu64, node->id, last_shown());
	}
	if (leads(here) && raft_of(here)->current_term > view.standing.term) {
		violation("stale read: follower %" PRIu64 " has a lease, and node %" PRIu64 " leads in a later term", node->id, here->id);
	}
	if (leads(here) && raft_of(here)->current_term == view.standing.term) {
		if (!glue_holds_read_lease(raft_of(here), node->id)) {
			violation("unprotected lease: node %" PRIu64 " has one, and commits do not wait for it", node->id);
		}
		check_promises(node, &raft_of(here)->configuration);
	}
}

void check_read_leases(raft_index committed)
{
	while (last_committed < committed) {
		committed_at[++last_committed] = now;
	}
	if (here == NULL || here->process == NULL) {
		return;
	}
	if (settings.has_readers && leads(here) && here->release == CURRENT) {
		struct glue_view view = glue_view_of(raft_of(here));
		if (glue_rules_has_lease(here->process->glue.rules, &view, false, clock_of(here), &(bool){ false })) {
			check_promises(here, &raft_of(here)->configuration);
		}
	}
	report->reached[COMMIT_HELD] += here->process->glue.lease.grants.held != 0;
	EACH_NODE(node)
	{
		if ((node == here || leads(here)) && reads(node) && node->process->glue.lease.of_follower.was_used) {
			check_holder(node);
		}
	}
}
