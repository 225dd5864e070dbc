/* Replaces the sockets and the thread of vendor/glue/raft/heartbeat_connections.c. The rules that they ask are the real ones. */
#include <stdlib.h>

#include "simulation.h"

/* As in that file. */
enum { MOST_UNANSWERED = 20 };

struct beating {
	bool is_open, was_answered;
	unsigned unanswered;
};

/* By leader and voter. */
static struct beating beatings[MOST_NODES + 1][MOST_NODES + 1];

static struct glue_rules *rules(void)
{
	return here->process->glue.rules;
}

uint64_t glue_beat_now(void)
{
	return clock_of(here);
}

static void wake_loop(void *data, uint64_t number)
{
	glue_heartbeat_news(raft_of(here));
}

static void run_thread(void *data, uint64_t planned_at);

static void wake_thread(uint64_t at)
{
	uint64_t clock = clock_of(here);
	micros delay = at > clock ? true_duration(here, at - clock) : 1;
	if (here->process->thread_wakes_at == 0 || now + delay < here->process->thread_wakes_at) {
		here->process->thread_wakes_at = now + delay;
		on_thread(here, delay, run_thread, NULL, now + delay);
	}
}

static void take_answer(void *data, uint64_t from)
{
	struct glue_beat *answer = data;
	struct beating *beating = &beatings[here->id][from];
	beating->unanswered -= beating->unanswered > 0;
	beating->was_answered = true;
	glue_rules_take_beat_answer(rules(), from, answer, clock_of(here));
	free(answer);
}

static void answer_beat(void *data, uint64_t from)
{
	struct glue_beat *beat = data;
	*beat = glue_rules_answer_beat(rules(), from, beat, clock_of(here));
	uint64_t deadline = glue_rules_thread_deadline(rules());
	if (deadline != 0) {
		wake_thread(deadline);
	}
	if (route_to(&nodes[from], here) == OPEN) {
		on_thread(&nodes[from], latency() + distance(here, &nodes[from]), take_answer, beat, here->id);
	}
}

static void end_beating(raft_id voter)
{
	glue_rules_end_connection(rules(), voter, beatings[here->id][voter].was_answered);
	beatings[here->id][voter].is_open = false;
}

/* False: the connection has ended. */
static bool send_beat(struct node *voter)
{
	struct glue_beat beat;
	enum route route = route_to(here, voter);
	if (route == RESETS || ++beatings[here->id][voter->id].unanswered > MOST_UNANSWERED ||
	    !glue_rules_next_beat(rules(), voter->id, clock_of(here), &beat)) {
		end_beating(voter->id);
		atomic_store(&here->process->glue.heartbeat.lacks_connection, true);
		on_loop(here, 0, wake_loop, NULL, 0);
		return false;
	}
	if (route == OPEN && !chance(settings.loss)) {
		on_thread(voter, latency() + distance(here, voter), answer_beat, copy_of(&(struct raft_buffer){ &beat, sizeof beat }).base, here->id);
	}
	return true;
}

static void run_thread(void *data, uint64_t planned_at)
{
	struct process *process = here->process;
	uint64_t clock = clock_of(here), deadline = glue_rules_thread_deadline(rules());
	if (planned_at != process->thread_wakes_at) {
		return;
	}
	process->thread_wakes_at = 0;
	if (deadline != 0 && clock >= deadline && glue_rules_notice_silence(rules(), clock)) {
		reach(SILENCE);
		on_loop(here, 0, wake_loop, NULL, 0);
	}
	bool is_due = clock >= process->beats_due, beats = false;
	if (is_due) {
		process->beats_due = clock + glue_rules_beat_interval(rules());
	}
	if (process->busy_until <= now) {
		glue_rules_loop_ran(rules(), clock);
	}
	EACH_NODE(voter)
	{
		beats |= beatings[here->id][voter->id].is_open && (!is_due || send_beat(voter));
	}
	if (beats) {
		wake_thread(process->beats_due);
	}
	deadline = glue_rules_thread_deadline(rules());
	if (deadline != 0) {
		wake_thread(deadline);
	}
}

static void finish_dial(void *data, uint64_t number)
{
	struct node *voter = data;
	if (route_to(here, voter) != OPEN || here->release == EARLIER || voter->release != CURRENT) {
		glue_rules_end_connection(rules(), voter->id, false);
		return;
	}
	if (beatings[here->id][voter->id].is_open) {
		end_beating(voter->id);
	}
	beatings[here->id][voter->id] = (struct beating){ .is_open = true };
	here->process->beats_due = 0;
	wake_thread(0);
}

bool glue_heartbeat_dial(struct glue_node *node, const struct raft_server *voter)
{
	struct node *to = &nodes[voter->id];
	on_thread(here, route_to(here, to) == DROPS ? 1 * SECONDS : 2 * latency(), finish_dial, to, 0);
	return true;
}

/* A promise may end early once a later leader exists. readers.c checks that no lease is left then. */
static void check_promise(void *data, uint64_t term)
{
	const struct node *voter = data;
	const struct glue_rules *of_voter = voter->process != NULL ? voter->process->glue.rules : NULL;
	if (of_voter != NULL && !voter->was_set_back && raft_of(voter)->current_term <= term && !has_promised(of_voter, clock_of(voter))) {
		violation("unprotected lease: node %" PRIu64 " may vote before the end of its promise", voter->id);
	}
}

static void take_lease_message(void *data, uint64_t from)
{
	struct glue_lease_message *message = data;
	reach(LEASE_BY_THREAD);
	trace(here, "gets from %" PRIu64 " a lease message of kind %" PRIu64 " on its heartbeat connection", from, message->kind);
	*message = glue_rules_receive_message(rules(), from, message, clock_of(here));
	if (message->kind == 0) {
		on_loop(here, 0, wake_loop, NULL, 0);
		free(message);
	} else if (route_to(&nodes[from], here) == OPEN) {
		on_thread(&nodes[from], latency() + distance(here, &nodes[from]), take_lease_message, message, here->id);
		if (message->term != 0 && settings.has_readers) {
			in_world(true_duration(here, message->tag >> 34) * 9 / 10, check_promise, here, message->term);
		}
		aim_at_promise(here);
	}
}

static void send_lease_messages(void *data, uint64_t number)
{
	EACH_NODE(voter)
	{
		struct glue_lease_message message;
		while (beatings[here->id][voter->id].is_open && (message = glue_rules_take_message(rules(), voter->id)).kind != 0) {
			if (route_to(here, voter) == OPEN) {
				micros delay = chance(settings.delay) ? between(100, 2 * SECONDS) : latency() + distance(here, voter);
				on_thread(voter, delay, take_lease_message, copy_of(&(struct raft_buffer){ &message, sizeof message }).base, here->id);
			}
		}
	}
}

void glue_heartbeat_send(struct glue_node *node)
{
	on_thread(here, 0, send_lease_messages, NULL, 0);
}

/* The simulated thread takes each answer when it arrives. */
void glue_heartbeat_take_answers(struct glue_node *node)
{
}

void end_beats_of(const struct node *node)
{
	EACH_NODE(other)
	{
		beatings[node->id][other->id].is_open = false;
		beatings[other->id][node->id].unanswered = MOST_UNANSWERED;
	}
}
