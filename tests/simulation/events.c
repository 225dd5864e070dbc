/* Keeps the simulated time, the random numbers and the queue of events, and replaces libuv's timers. */
#include <stdlib.h>

#include "simulation.h"

micros now;
uint64_t steps;
struct node *here;

static uint64_t random_state;

void seed_random(uint64_t seed)
{
	random_state = seed * UINT64_C(0xd1342543de82ef95);
}

/* SplitMix64. */
uint64_t below(uint64_t limit)
{
	uint64_t bits = random_state += UINT64_C(0x9e3779b97f4a7c15);
	bits = (bits ^ (bits >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
	bits = (bits ^ (bits >> 27)) * UINT64_C(0x94d049bb133111eb);
	return limit > 0 ? (bits ^ (bits >> 31)) % limit : 0;
}

bool chance(unsigned per_mille)
{
	return below(1000) < per_mille;
}

micros between(micros least, micros most)
{
	unsigned doublings = 0;
	while (least << (doublings + 1) < most) {
		doublings++;
	}
	micros low = least << below(doublings + 1);
	micros drawn = low + below(low);
	return drawn < most ? drawn : most;
}

/* Half of the limits keep their value for the whole run, and the others are at most 32. */
size_t simulated_limit(size_t limit)
{
	static struct {
		size_t limit, drawn;
	} known[32];
	size_t i = 0;
	while (known[i].limit != 0 && known[i].limit != limit) {
		i++;
	}
	if (known[i].limit == 0) {
		known[i].limit = limit;
		known[i].drawn = chance(500) ? limit : chance(600) ? 1 : between(1, 32);
	}
	return known[i].drawn < limit ? known[i].drawn : limit;
}

uint64_t clock_of(const struct node *node)
{
	return node->clock_offset + now * node->clock_rate / (1000 * MS);
}

micros true_duration(const struct node *node, uint64_t ms)
{
	return ms * 1000 * MS / node->clock_rate + 1;
}

/* Most memory is never freed, because each run has a process of its own. */
void *allocate(size_t size)
{
	void *block = calloc(1, size);
	if (block == NULL) {
		abort();
	}
	return block;
}

/* ---- the queue, a binary heap ---- */

struct event {
	micros at;
	uint64_t order;
	struct node *node; /* NULL: the world */
	struct process *process;
	bool needs_loop;
	action act;
	void *data;
	uint64_t number;
};

enum { MOST_EVENTS = 1 << 18 };
static struct event events[MOST_EVENTS];
static size_t event_count;

static bool is_before(const struct event *one, const struct event *other)
{
	return one->at != other->at ? one->at < other->at : one->order < other->order;
}

static void push(struct event event)
{
	if (event_count == MOST_EVENTS) {
		violation("the nodes create events without end");
	}
	size_t place = event_count++;
	for (; place > 0 && is_before(&event, &events[(place - 1) / 2]); place = (place - 1) / 2) {
		events[place] = events[(place - 1) / 2];
	}
	events[place] = event;
}

static struct event pop(void)
{
	struct event first = events[0], last = events[--event_count];
	size_t place = 0;
	for (size_t child = 1; child < event_count; place = child, child = 2 * child + 1) {
		child += child + 1 < event_count && is_before(&events[child + 1], &events[child]);
		if (!is_before(&events[child], &last)) {
			break;
		}
		events[place] = events[child];
	}
	events[place] = last;
	return first;
}

static void schedule(struct node *node, bool needs_loop, micros delay, action act, void *data, uint64_t number)
{
	static uint64_t order;
	if (node == NULL || node->process != NULL) {
		push((struct event){ now + delay, order++, node, node != NULL ? node->process : NULL, needs_loop, act, data, number });
	}
}

void in_world(micros delay, action act, void *data, uint64_t number)
{
	schedule(NULL, false, delay, act, data, number);
}

void on_loop(struct node *node, micros delay, action act, void *data, uint64_t number)
{
	schedule(node, true, delay, act, data, number);
}

void on_thread(struct node *node, micros delay, action act, void *data, uint64_t number)
{
	schedule(node, false, delay, act, data, number);
}

void run_next_event(void)
{
	struct event event = pop();
	struct process *process = event.process;
	now = event.at;
	if (event.node != NULL && event.node->process != process) {
		return;
	}
	if (process != NULL) {
		bool is_busy = event.needs_loop && process->busy_until > process->paused_until;
		event.at = is_busy ? process->busy_until : process->paused_until;
		/* A pause can delay the boot beyond other events, which need what the boot sets up. */
		if (event.at <= now && process->glue.rules == NULL && event.act != boot) {
			event.at = now + MS;
		}
		if (event.at > now) {
			push(event);
			return;
		}
	}
	struct glue_guard guard = { .node = process != NULL ? &process->glue : NULL };
	glue_guard_top = &guard;
	here = event.node;
	steps++;
	report->steps++;
	if (event.needs_loop) {
		/* As the loop lock. */
		atomic_store(&process->glue.lock.settled, 0);
		glue_shared_withdraw(&process->glue);
	}
	event.act(event.data, event.number);
	if (event.needs_loop) {
		watch_log_writes();
		publish_state();
	}
	glue_guard_top = NULL;
	if (event.node != NULL) {
		check_step(event.node);
		forget_promises(event.node);
	}
	check_leases();
}

/* ---- libuv. `flags` is 1 while a handle is active, and `start_id` tells the starts of a timer apart. ---- */

static void fire(void *data, uint64_t start_id)
{
	uv_timer_t *timer = data;
	if (timer->flags != 0 && timer->start_id == start_id) {
		timer->flags = 0;
		uv_timer_again(timer);
		timer->timer_cb(timer);
	}
}

int uv_timer_init(uv_loop_t *loop, uv_timer_t *timer)
{
	timer->loop = loop;
	return 0;
}

int uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t timeout, uint64_t repeat)
{
	timer->timer_cb = cb;
	timer->repeat = repeat;
	timer->flags = 1;
	on_loop(here, true_duration(here, timeout) + below(MS), fire, timer, ++timer->start_id);
	return 0;
}

int uv_timer_stop(uv_timer_t *timer)
{
	timer->flags = 0;
	return 0;
}

int uv_timer_again(uv_timer_t *timer)
{
	return timer->repeat != 0 ? uv_timer_start(timer, timer->timer_cb, timer->repeat, timer->repeat) : 0;
}

void uv_timer_set_repeat(uv_timer_t *timer, uint64_t repeat)
{
	timer->repeat = repeat;
}

uint64_t uv_timer_get_repeat(const uv_timer_t *timer)
{
	return timer->repeat;
}

int uv_is_active(const uv_handle_t *handle)
{
	return handle->flags != 0;
}

int uv_is_closing(const uv_handle_t *handle)
{
	return 0;
}

void uv_unref(uv_handle_t *handle)
{
}

uint64_t uv_now(const uv_loop_t *loop)
{
	return clock_of(here);
}

void uv_update_time(uv_loop_t *loop)
{
}

int uv_poll_init(uv_loop_t *loop, uv_poll_t *poll, int fd)
{
	poll->loop = loop;
	here->process->watched[fd - FIRST_DESCRIPTOR] = poll;
	return 0;
}

int uv_poll_start(uv_poll_t *poll, int events_wanted, uv_poll_cb cb)
{
	poll->poll_cb = cb;
	poll->flags = 1;
	return 0;
}

int uv_poll_stop(uv_poll_t *poll)
{
	poll->flags = 0;
	return 0;
}

/* The handle is not freed, so `watched` stays valid. */
void uv_close(uv_handle_t *handle, uv_close_cb cb)
{
	handle->flags = 0;
}
