/* Injects faults at random times, and right after the moments that matter. No fault knows of a particular bug. */
#include "damage.h"

static bool faults_have_ended;

/* Faults cause moments and moments cause faults. This limits the chain until the next random fault. */
enum { MOST_AIMED = 8 };
static unsigned aimed_left;
static bool aims_at_next_promise;

static struct node *any_node(void)
{
	return &nodes[1 + below(settings.nodes)];
}

static struct node *any_leader(void)
{
	struct node *found = any_node();
	unsigned seen = 0;
	EACH_NODE(node)
	{
		found = leads(node) && below(++seen) == 0 ? node : found;
	}
	return found;
}

static micros fault_duration(void)
{
	return between(MS, chance(500) ? 100 * MS : 5 * MS * settings.election_timeout);
}

static void set_route(struct node *from, struct node *to, enum route route)
{
	routes[from->id][to->id] = from != to ? route : OPEN;
	if (route == RESETS && from != to) {
		reset_connection(from, to, chance(900), chance(900));
	}
}

static enum route any_barrier(void)
{
	return chance(650) ? DROPS : RESETS;
}

static const char *name_of(enum route route)
{
	return route == DROPS ? "drops" : "resets";
}

static void open_routes(void)
{
	EACH_NODE(from)
	{
		EACH_NODE(to)
		{
			set_route(from, to, OPEN);
		}
	}
}

static void heal(void)
{
	trace_milestone(NULL, "FAULT ends: the network is whole");
	open_routes();
}

static void isolate(struct node *node)
{
	enum route route = any_barrier();
	bool inbound = chance(850), outbound = !inbound || chance(800);
	trace_milestone(node, "FAULT: the network %s%s%s", name_of(route), inbound ? " inbound" : "", outbound ? " outbound" : "");
	EACH_NODE(other)
	{
		if (inbound) {
			set_route(other, node, route);
		}
		if (outbound) {
			set_route(node, other, route);
		}
	}
}

static void cut(struct node *node)
{
	struct node *other = !leads(node) && chance(750) ? any_leader() : any_node();
	enum route route = any_barrier();
	bool both = chance(700);
	trace_milestone(node, "FAULT: the network %s to%s %" PRIu64, name_of(route), both ? " and from" : "", other->id);
	set_route(node, other, route);
	if (both) {
		set_route(other, node, route);
	}
}

static void partition(struct node *node)
{
	uint64_t sides = below(1 << MOST_NODES) << 1, group = 0;
	enum route route = any_barrier();
	open_routes();
	EACH_NODE(from)
	{
		group = (sides >> from->id & 1) != 0 ? 10 * group + from->id : group;
		EACH_NODE(to)
		{
			if ((sides >> from->id & 1) != (sides >> to->id & 1)) {
				set_route(from, to, route);
			}
		}
	}
	trace_milestone(NULL, "FAULT: the network only %s between the nodes {%.0" PRIu64 "} and the others", name_of(route), group);
}

static void reset(struct node *node)
{
	trace_milestone(node, "FAULT: connections are reset");
	EACH_NODE(other)
	{
		if (chance(800)) {
			reset_connection(node, other, chance(800), chance(800));
			reset_connection(other, node, chance(800), chance(800));
		}
	}
}

static void pause_node(struct node *node)
{
	micros duration = between(10 * MS, 5 * MS * settings.election_timeout);
	bool whole = chance(700);
	if (node->process != NULL) {
		trace_milestone(node, "FAULT: %s pauses for %" PRIu64 " ms", whole ? "the process" : "the event loop", duration / MS);
		*(whole ? &node->process->paused_until : &node->process->busy_until) = now + duration;
	}
}

static void restart(void *node, uint64_t number)
{
	start_node(node);
}

static void crash(struct node *node)
{
	bool with_host = chance(300);
	if (node->process != NULL) {
		trace_milestone(node, "FAULT: %s", with_host ? "the host loses power" : "the process is killed");
		crash_node(node, with_host);
		in_world(fault_duration(), restart, node, 0);
		aim_at(node);
	}
}

/* A node reads its disk only when it starts. */
static void damage(struct node *node)
{
	damage_disk(node);
	if (chance(700)) {
		crash(node);
	}
}

static void set_back_when_detectable(void *data, uint64_t tries)
{
	struct node *node = data;
	const struct process *run = node->process;
	if (faults_have_ended || tries == 0) {
		return;
	}
	if (run == NULL || !may_set_back(node)) {
		in_world(between(1, 200 * MS), set_back_when_detectable, node, tries - 1);
		return;
	}
	crash(node);
	set_directory_back(node, run);
}

/* An image of a disk is made after a crash, or while the node runs. */
static void set_back(struct node *node)
{
	const struct process *run = node->process;
	if (run != NULL && chance(300)) {
		crash(node);
	}
	if (run != NULL && copy_directory(node, run)) {
		in_world(fault_duration(), set_back_when_detectable, node, 100);
	}
}

static void cut_power(struct node *first)
{
	trace_milestone(NULL, "FAULT: all hosts lose power");
	EACH_NODE(node)
	{
		if (node->process != NULL) {
			crash_node(node, true);
			in_world(fault_duration(), restart, node, 0);
		}
		if (chance(500)) {
			note_torn_write(node);
		}
	}
}

static void change_members(struct node *node)
{
	change_members_at(leads(node) ? node : any_leader());
}

static void transfer(struct node *node)
{
	transfer_at(leads(node) ? node : any_leader());
}

typedef void (*fault)(struct node *node);

/* Each run has only a few kinds of faults, so that these meet often. */
enum { MOST_KINDS = 6 };
static fault kinds[MOST_KINDS];
static unsigned kind_count;

static void inject(void *node, uint64_t kind)
{
	if (!faults_have_ended) {
		kinds[kind](node);
	}
}

static void inject_at_random(void *data, uint64_t number)
{
	if (faults_have_ended) {
		return;
	}
	aimed_left = MOST_AIMED;
	if (chance(300)) {
		heal();
	}
	aims_at_next_promise = chance(500);
	inject(chance(500) ? any_leader() : any_node(), below(kind_count));
	in_world(1 + below(2 * settings.fault_pause), inject_at_random, NULL, 0);
}

void aim_at(struct node *node)
{
	for (unsigned kind = 0; kind < kind_count; kind++) {
		if (aimed_left > 0 && chance(settings.aim)) {
			aimed_left--;
			in_world(chance(800) ? 0 : between(50, 200 * MS), inject, chance(750) ? node : any_node(), kind);
		}
	}
}

void aim_at_promise(struct node *voter)
{
	if (aims_at_next_promise) {
		aims_at_next_promise = chance(500);
		aim_at(voter);
	}
}

void start_faults(void)
{
	static const fault of_network[] = { partition, partition, isolate, cut, cut, reset };
	static const fault of_nodes[] = { change_members, change_members, transfer, crash, crash, pause_node };
	static const fault of_disks[] = { damage, damage, damage, damage, set_back, set_back, cut_power };
	kind_count = chance(600) ? 2 : 3 + (unsigned)below(MOST_KINDS - 2);
	for (unsigned i = 0; i < kind_count; i++) {
		bool is_of_network = i == 0 || (i > 1 && chance(300));
		kinds[i] = is_of_network ? of_network[below(sizeof of_network / sizeof(fault))] : of_nodes[below(sizeof of_nodes / sizeof(fault))];
	}
	if (settings.has_copies) {
		kinds[kind_count - 1] = set_back;
	}
	if (kind_count < MOST_KINDS && chance(250)) {
		kinds[kind_count++] = of_disks[below(sizeof of_disks / sizeof(fault))];
	}
	in_world(MS * settings.election_timeout, inject_at_random, NULL, 0);
}

void end_faults(void)
{
	faults_have_ended = true;
	settings.loss = settings.duplication = settings.delay = settings.refusals = 0;
	trace_milestone(NULL, "all faults end");
	open_routes();
	EACH_NODE(node)
	{
		start_node(node);
	}
}
