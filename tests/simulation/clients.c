/* Simulates clients and operators. They ask every node that believes it leads, also one that has been replaced. */
#include <stdlib.h>

#include "simulation.h"

#include "raft/configuration.h"
#include "raft/log.h"

raft_index acknowledged_index;
micros last_write_began, last_read_began;

/* More writes only make a run slower. */
enum { MOST_UNCOMMITTED = 50 };

struct write {
	struct raft_apply apply;
	micros began;
};

static void write_ended(struct raft_apply *apply, int status)
{
	struct write *write = (struct write *)apply;
	reach(status == 0 ? WRITE_DONE : WRITE_FAILED);
	if (status == 0) {
		trace(here, "acknowledges the write at %" PRIu64, apply->index);
		acknowledged_index = apply->index > acknowledged_index ? apply->index : acknowledged_index;
		last_write_began = write->began;
	}
	free(write);
}

static void begin_write(void *data, uint64_t number)
{
	struct raft *raft = raft_of(here);
	if (!leads(here) || logLastIndex(raft->log) > raft->commit_index + MOST_UNCOMMITTED) {
		return;
	}
	struct write *write = allocate(sizeof *write);
	struct raft_buffer command = copy_of(&(struct raft_buffer){ &steps, sizeof steps });
	write->began = now;
	if (raft_apply(raft, &write->apply, &command, 1, write_ended) != 0) {
		free(command.base);
		free(write);
	}
}

/* Like a statement, a read takes its data first and asks for the proof afterwards. */
struct read {
	struct raft_barrier barrier;
	raft_index seen, acknowledged;
	micros began;
};

static void answer_read(const struct read *read)
{
	if (read->seen < read->acknowledged) {
		violation("stale read: node %" PRIu64 " answered with index %" PRIu64 " after the write at %" PRIu64 " was acknowledged",
			  here->id, read->seen, read->acknowledged);
	}
	last_read_began = read->began;
}

static void read_ended(struct raft_barrier *barrier, int status)
{
	reach(status == 0 ? READ_BY_MAJORITY : READ_REFUSED);
	if (status == 0) {
		answer_read((struct read *)barrier);
	}
	free(barrier);
}

static void begin_read(void *data, uint64_t number)
{
	struct raft *raft = raft_of(here);
	/* The engine waits for this with a barrier. */
	bool has_applied = leads(here) && (raft->last_applied == logLastIndex(raft->log) ||
					   logTermOf(raft->log, raft->last_applied) == raft->current_term);
	if (!has_applied || raft->last_applied < here->process->started_as_leader_at) {
		return;
	}
	if (here->release != CURRENT) {
		/* go-dqlite does not prove its reads. */
		last_read_began = now;
		return;
	}
	struct read read = { .seen = raft->last_applied, .acknowledged = acknowledged_index, .began = now };
	/* In half of the runs the lease ends soon after each read. */
	if (settings.aim % 2 == 0 ? glue_lease_holds(raft) : glue_lease_holds_once(raft)) {
		reach(READ_BY_LEASE);
		answer_read(&read);
		return;
	}
	struct read *waiting = allocate(sizeof *waiting);
	*waiting = read;
	if (glue_lease_await(raft, &waiting->barrier, read_ended) != 0) {
		read_ended(&waiting->barrier, RAFT_NOTLEADER);
	}
}

/* Clients sometimes pause for long, so that leases end and clusters come to rest. */
static void run_client(void *data, uint64_t writes)
{
	EACH_NODE(node)
	{
		if (leads(node)) {
			on_loop(node, 0, writes ? begin_write : begin_read, NULL, 0);
		}
	}
	micros pause = writes ? settings.write_pause : settings.read_pause;
	if (!writes && settings.has_readers && settings.aim % 2 == 1) {
		/* The promises for the leader's own lease would hide a follower's lease that lacks some. */
		pause *= 20;
	}
	in_world(chance(5) ? between(100 * MS, 10 * SECONDS) : 1 + below(2 * pause), run_client, NULL, writes);
}

void start_clients(void)
{
	in_world(0, run_client, NULL, true);
	in_world(0, run_client, NULL, false);
}

static void change_ended(struct raft_change *change, int status)
{
	if (status == 0) {
		reach(CHANGE_DONE);
		aim_at(here);
	}
	free(change);
}

/* Mostly a node whose change brings the number of voters back to the first one, so that it does not drift to 1. */
static struct node *choose_subject(const struct raft_configuration *members)
{
	bool wants_voter = (configurationVoterCount(members) >= settings.voters) != chance(200);
	struct node *subject = &nodes[1 + below(settings.nodes)];
	for (int i = 0; i < 8 && (configurationIndexOfVoter(members, subject->id) < members->n) != wants_voter; i++) {
		subject = &nodes[1 + below(settings.nodes)];
	}
	return subject;
}

static void begin_change(void *data, uint64_t number)
{
	static const char *const roles[] = { [RAFT_STANDBY] = "stand-by", [RAFT_VOTER] = "voter", [RAFT_SPARE] = "spare" };
	struct raft *raft = raft_of(here);
	struct node *subject = choose_subject(&raft->configuration);
	const struct raft_server *server = configurationGet(&raft->configuration, subject->id);
	unsigned voters = configurationVoterCount(&raft->configuration);
	bool votes = server != NULL && server->role == RAFT_VOTER;
	/* The gateway keeps the last voter. */
	if (!leads(here) || (votes && voters == 1) || (!votes && voters == 7)) {
		return;
	}
	struct raft_change *change = allocate(sizeof *change);
	int role = !votes && chance(800) ? RAFT_VOTER : chance(700) ? RAFT_STANDBY : RAFT_SPARE;
	bool removes = server != NULL && chance(votes ? 300 : 50);
	const char *result = server == NULL ? "spare" : removes ? "former member" : roles[role];
	int rv = server == NULL ? raft_add(raft, change, subject->id, subject->address, change_ended)
		 : removes	? raft_remove(raft, change, subject->id, change_ended)
				: raft_assign(raft, change, subject->id, role, change_ended);
	reach(rv == 0 ? CHANGE_BEGUN : CHANGE_REFUSED);
	if (rv == 0) {
		trace_milestone(here, "begins to make %" PRIu64 " a %s", subject->id, result);
		aim_at(here);
	} else {
		free(change);
	}
}

void change_members_at(struct node *node)
{
	on_loop(node, 0, begin_change, NULL, 0);
}

static void transfer_ended(struct raft_transfer *transfer)
{
	free(transfer);
}

static void begin_transfer(void *data, uint64_t to)
{
	if (settings.has_pages && chance(300)) {
		glue_offer_leadership(raft_of(here), to);
		return;
	}
	struct raft_transfer *transfer = allocate(sizeof *transfer);
	if (glue_transfer(raft_of(here), transfer, to, transfer_ended) == 0) {
		trace_milestone(here, "begins to transfer its leadership to %" PRIu64, transfer->id);
	} else {
		free(transfer);
	}
}

void transfer_at(struct node *node)
{
	on_loop(node, 0, begin_transfer, NULL, below(settings.nodes + 1));
}
