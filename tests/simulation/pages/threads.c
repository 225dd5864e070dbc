/*
 * Runs the threads of client programs as coroutines, so that the extension's blocking code runs unchanged, and carries their
 * requests and answers. Both may be late, and connections break before, during and after a request. world.rs declares these functions.
 */
#include <stdlib.h>
#include <ucontext.h>

#include "pages.h"

enum { STACK_BYTES = 1 << 20 };

struct thread {
	ucontext_t context;
	void (*run)(void *data);
	void *data;
	uint64_t wait; /* tells its waits apart, so that only the first event of each wakes it */
	bool has_answer, is_idle;
	struct thread *next;
};

unsigned present_history;
static ucontext_t scheduler;
static struct thread *threads, *running;
static unsigned lateness, breakage; /* per mille of the messages */

/* ---- threads ---- */

static void wake(void *data, uint64_t wait)
{
	struct thread *thread = data;
	if (thread->wait == wait) {
		thread->wait++;
		running = thread;
		swapcontext(&scheduler, &thread->context);
	}
}

static void enter(void)
{
	running->run(running->data);
}

void thread_start(void (*run)(void *data), void *data)
{
	struct thread *thread = allocate(sizeof *thread);
	getcontext(&thread->context);
	thread->context.uc_stack = (stack_t){ .ss_sp = allocate(STACK_BYTES), .ss_size = STACK_BYTES };
	thread->context.uc_link = &scheduler;
	makecontext(&thread->context, enter, 0);
	thread->next = threads;
	threads = thread;
	thread->run = run;
	thread->data = data;
	in_world(0, wake, thread, 0);
}

void thread_sleep(micros time)
{
	in_world(time, wake, running, running->wait);
	swapcontext(&running->context, &scheduler);
}

/* Sleeps like thread_sleep, but may end early when a new leader has applied its first entry. */
void thread_idle(micros time)
{
	running->is_idle = true;
	thread_sleep(time);
	running->is_idle = false;
}

void thread_idle_until_multiple(micros period)
{
	thread_idle(period - now % period);
}

void wake_idle_threads(micros within)
{
	for (struct thread *thread = threads; thread != NULL; thread = thread->next) {
		if (thread->is_idle && chance(700)) {
			in_world(between(50, within), wake, thread, thread->wait);
		}
	}
}

micros election_time(void)
{
	return MS * settings.election_timeout;
}

/* ---- connections ---- */

static micros travel_time(const struct link *link)
{
	/* Several reads must fit between the acknowledgment of a commit and its arrival at a follower. */
	if (settings.has_databases && chance(link->is_local ? 900 : 600)) {
		return between(5, 50);
	}
	return chance(lateness) ? between(MS, 6 * election_time()) : latency() + distance(link->home, link->node);
}

static bool is_alive(const struct link *link)
{
	return link->node->process == link->process;
}

static void deliver_answer(void *data, uint64_t call)
{
	struct link *link = data;
	link->waiter->has_answer |= link->waiter->wait == call;
	wake(link->waiter, call);
}

static void deliver_close(void *link, uint64_t number)
{
	close_link(link);
}

static void break_link(struct link *link)
{
	close_link(link);
	in_world(travel_time(link), wake, link->waiter, link->call);
}

static void send_answer(struct link *link)
{
	if (!chance(breakage)) {
		in_world(travel_time(link), deliver_answer, link, link->call);
		return;
	}
	/* The node ends the connection. Its last answer is lost, or has been held up like everything else on that path. */
	on_loop(here, 0, deliver_close, link, 0);
	if (chance(400)) {
		in_world(travel_time(link), wake, link->waiter, link->call);
	} else {
		in_world(below(3 * election_time()), deliver_answer, link, link->call);
	}
}

/* Runs `act` at the node. Returns true if the node answers before the client gives up. */
static bool wait_for_node(struct link *link, action act, uint64_t number)
{
	link->waiter = running;
	link->call = running->wait;
	running->has_answer = false;
	if (!is_alive(link)) {
		thread_sleep(latency());
		return false;
	}
	on_loop(link->node, travel_time(link), act, link, number);
	thread_sleep(SECONDS + 4 * election_time());
	return running->has_answer;
}

static void deliver_open(void *data, uint64_t with_database)
{
	struct link *link = data;
	bool is_open = !link->conn.closed && open_link(link, with_database);
	in_world(latency(), is_open ? deliver_answer : wake, is_open ? (void *)link : link->waiter, link->call);
}

void link_close(struct link *link)
{
	if (is_alive(link)) {
		on_loop(link->node, travel_time(link), deliver_close, link, 0);
	}
}

/* Returns any node of this release that believes that it leads, or NULL. */
static struct node *any_leader(void)
{
	struct node *found = NULL;
	unsigned seen = 0;
	EACH_NODE(node)
	{
		found = leads(node) && node->release == CURRENT && below(++seen) == 0 ? node : found;
	}
	return found;
}

/* Connects to a leader, or to the own copy of the node `home`, which is 0 for a program without one. Returns NULL on failure. */
struct link *link_open(unsigned home, bool is_local, bool with_database, unsigned history)
{
	struct node *node = is_local ? &nodes[home] : any_leader();
	if (node == NULL || node->process == NULL || node->release != CURRENT) {
		return NULL;
	}
	/* In the other runs clients also reach a leader that is cut off, which tests more. */
	if (settings.is_calm && routes[home][node->id] != OPEN) {
		return NULL;
	}
	struct link *link = allocate(sizeof *link);
	*link = (struct link){ .node = node, .process = node->process, .history = history, .answered = send_answer };
	link->home = &nodes[home];
	link->is_local = is_local;
	link->is_in_process = node->id == home && chance(700);
	link->is_on_host = !link->is_in_process && chance(600);
	buffer__init(&link->conn.read);
	buffer__init(&link->conn.write);
	if (!wait_for_node(link, deliver_open, with_database)) {
		link_close(link);
		return NULL;
	}
	return link;
}

static void deliver_request(void *data, uint64_t number)
{
	struct link *link = data;
	if (link->conn.closed || link->history < present_history || chance(breakage)) {
		break_link(link);
	} else {
		handle_request(link);
	}
}

/* Returns the answer with its header, which is valid until the next call, or NULL if the connection is of no more use. */
const uint8_t *link_call(struct link *link, const uint8_t *request, size_t size)
{
	link->conn.read.offset = 0;
	uint64_t *words = buffer__advance(&link->conn.read, size);
	for (size_t i = 0; i < size / sizeof *words; i++) {
		words[i] = ((const uint64_t *)request)[i];
	}
	if (link->sqlite != NULL) {
		link->sqlite->may_commit = false;
	}
	return wait_for_node(link, deliver_request, 0) ? link->conn.write.data : NULL;
}

unsigned link_history(const struct link *link)
{
	return link->history;
}

/* Returns the index that a client on the node's host learns without a request, or 0. */
uint64_t link_settled(struct link *link, bool needs_lease)
{
	/* A worker keeps the memory of a node that has crashed. */
	if (link->is_on_host && link->history >= present_history) {
		uint64_t index = look_at_shared_state(link->process->glue.readers.publisher, !is_alive(link), clock_of(link->node));
		if (index != 0) {
			reach(SHARED_READ);
		}
		return index;
	}
	if (!link->is_in_process || !is_alive(link) || link->history < present_history) {
		return 0;
	}
	here = link->node;
	uint64_t applied = glue_node_settled(&link->process->glue, needs_lease);
	here = NULL;
	return applied;
}

/* Returns true if a worker sees in the shared state that the node lacks no write older than `age_ms`. */
bool link_is_recent(struct link *link, uint64_t age_ms)
{
	uint64_t time = clock_of(link->node);
	return link->is_on_host && shared_state_covers(link->process->glue.readers.publisher, !is_alive(link), time > age_ms ? time - age_ms : 0);
}

/* Returns the shared memory that the client can read, or NULL. */
const struct glue_publisher *link_publisher(struct link *link, bool *has_ended, uint64_t *time)
{
	*has_ended = !is_alive(link);
	*time = clock_of(link->node);
	bool is_near = link->is_on_host || link->is_in_process;
	return is_near && link->history >= present_history ? link->process->glue.readers.publisher : NULL;
}

/* Returns the time of the node's host in ns. Like a real clock, it never shows the same time to two events. */
uint64_t host_time(unsigned id)
{
	static uint64_t last[sizeof nodes / sizeof *nodes];
	uint64_t time = nodes[id].clock_offset * 1000 * MS + now * nodes[id].clock_rate;
	last[id] = time > last[id] ? time : last[id] + 1;
	return last[id];
}

/* Returns another number after each start of the node. */
uintptr_t process_of(unsigned id)
{
	return (uintptr_t)nodes[id].process;
}

/* Returns true if the last request of a closed connection cannot be applied any more. It stands in for receipts, which writers.c checks. */
bool link_is_over(const struct link *link)
{
	return applied_term > link->term || ((link->has_ended || !is_alive(link)) && !link->sqlite->may_commit);
}

/* Returns the last entry that a follower has applied, or 0 if the node leads or does not run. */
uint64_t applied_by_follower(unsigned id)
{
	return nodes[id].process != NULL && !leads(&nodes[id]) ? raft_of(&nodes[id])->last_applied : 0;
}

/* ---- the run ---- */

/*
 * Another cluster takes over the addresses. Its database is a second one in the same log, which is the worst case: each index has the
 * same term in both clusters.
 */
static void replace_cluster(void *data, uint64_t number)
{
	trace_milestone(NULL, "FAULT: another cluster takes the place of this one");
	reach(CLUSTER_REPLACED);
	present_history++;
}

unsigned history_now(void)
{
	return present_history;
}

void start_page_clients(void)
{
	lateness = chance(700) ? (unsigned)between(2, 100) : 0;
	breakage = chance(600) ? (unsigned)between(4, 120) : 0;
	if (settings.has_instances) {
		start_instances(settings.nodes);
		return;
	}
	if (settings.has_databases) {
		start_programs_of_databases(settings.nodes);
		return;
	}
	for (unsigned i = 1; i < HISTORIES; i++) {
		if (chance(200)) {
			in_world(below(2 * SECONDS + 20 * election_time()), replace_cluster, NULL, 0);
		}
	}
	if (settings.has_replay) {
		start_replaying_sessions();
		start_early_sessions();
	}
	if (!settings.has_replay || chance(700)) {
		start_programs(settings.nodes);
	}
}
