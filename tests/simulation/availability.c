/*
 * Runs clusters that always have a connected majority, and in which only planned operations happen. One host may be far away, and
 * the link between two followers may be broken. The programs of pages/availability.rs accept no error.
 */
#include "pages/pages.h"

enum { PLANNED_CHANGES = 5 };

/* The ends of the broken link; NULL: there is none. */
static struct node *broken[2];

bool is_calm(void)
{
	return settings.is_calm;
}

void draw_calm_settings(void)
{
	settings = (struct settings){ .is_calm = true, .has_pages = true, .election_timeout = 3000, .snapshot_threshold = 256 };
	settings.voters = chance(700) ? 3 : 5;
	settings.nodes = settings.voters + chance(300);
	settings.latency = between(50, 2 * MS);
	settings.disk_latency = between(50, 2 * MS);
}

static void run_for(micros time)
{
	for (micros end = now + time; now < end;) {
		run_next_event();
	}
}

static struct node *await_leader(const struct node *other_than, micros time)
{
	for (micros end = now + time; now < end; run_next_event()) {
		EACH_NODE(node)
		{
			if (leads(node) && node != other_than) {
				return node;
			}
		}
	}
	return NULL;
}

/* Returns one of the first nodes that neither leads nor has the broken link. */
static struct node *any_follower(unsigned among)
{
	for (;;) {
		struct node *node = &nodes[1 + below(among)];
		if (!leads(node) && node != broken[0] && node != broken[1]) {
			return node;
		}
	}
}

static void break_link_of(struct node *follower)
{
	enum route route = chance(500) ? DROPS : RESETS;
	broken[0] = follower;
	broken[1] = any_follower(settings.nodes);
	trace_milestone(follower, "FAULT: the link to %" PRIu64 " is broken", broken[1]->id);
	for (int i = 0; i < 2; i++) {
		routes[broken[i]->id][broken[1 - i]->id] = route;
		if (route == RESETS) {
			reset_connection(broken[i], broken[1 - i], true, true);
		}
	}
}

static void begin_transfer(void *data, uint64_t to)
{
	trace_milestone(here, "begins to transfer its leadership to %" PRIu64, to);
	if (glue_transfer(raft_of(here), allocate(sizeof(struct raft_transfer)), to, NULL) != 0) {
		violation("needless error: node %" PRIu64 " refuses a transfer", here->id);
	}
}

/* An operator moves the leadership, and sometimes restarts the former leader, as in an upgrade. */
static void change_leaders(struct node *leader)
{
	any_follower(settings.nodes)->remoteness = chance(500) ? between(MS, 8 * MS) : 0;
	if (settings.voters > 3 && chance(500)) {
		break_link_of(any_follower(settings.voters));
	}
	start_nesting_programs(settings.nodes);
	for (int i = 0; i < PLANNED_CHANGES; i++) {
		struct node *former = leader;
		run_for(between(200 * MS, SECONDS));
		on_loop(former, 0, begin_transfer, NULL, any_follower(settings.voters)->id);
		leader = await_leader(former, 6 * SECONDS);
		if (leader == NULL) {
			violation("needless error: the transfer of node %" PRIu64 " has failed", former->id);
		}
		if (chance(300)) {
			trace_milestone(former, "stops");
			crash_node(former, false);
			run_for(between(10 * MS, 500 * MS));
			start_node(former);
		}
		reach(PLANNED_CHANGE);
	}
	run_for(SECONDS);
}

/* A job on a follower's host makes nearly all commits for a while. */
static void run_job(struct node *leader)
{
	struct node *host = any_follower(settings.voters);
	micros job_time = (chance(800) ? 65 : 100) * SECONDS;
	host->remoteness = chance(600) ? between(15 * MS, 50 * MS) : 0;
	if (chance(400)) {
		break_link_of(host);
	}
	start_writer(host->id, 0, job_time, 400 * MS);
	if (broken[0] != NULL) {
		/* A single commit in a period stays below a tenth. */
		start_writer(broken[1]->id, 1, job_time, 12 * SECONDS);
		run_for(job_time + 20 * SECONDS);
		reach(LEADER_STAYED);
		return;
	}
	run_for(job_time);
	if (!leads(host)) {
		violation("misplaced leader: the only writing host, that of node %" PRIu64 ", does not lead", host->id);
	}
	/* Two hosts share the commits, so that neither attracts the leadership. A remote leader has to leave without any. */
	if (host->remoteness == 0 || chance(500)) {
		start_writer(leader->id, 0, 40 * SECONDS, 2 * SECONDS);
		start_writer(0, 1, 40 * SECONDS, 2 * SECONDS);
	}
	if (await_leader(host, 40 * SECONDS) != leader) {
		violation("misplaced leader: node %" PRIu64 " has not returned the leadership after its host's job", host->id);
	}
	run_for(3 * SECONDS);
	reach(LEADER_RETURNED);
}

void check_availability(void)
{
	/* Raft's own timers may split the votes of the first election several times. */
	struct node *leader = await_leader(NULL, 60 * SECONDS);
	if (leader == NULL) {
		violation("no progress: the cluster has elected no leader");
	}
	run_for(2 * SECONDS);
	if (chance(600)) {
		change_leaders(leader);
	} else {
		run_job(leader);
	}
}
