/*
 * raft alone, as the library's build has changed it, on a stand-in for its storage: what it does, and what it tells other members,
 * where something goes wrong at the wrong moment. storage.c has the storage.
 */
#include "engine.h"

#include <stdlib.h>
#include <string.h>

#include "raft/configuration.h"
#include "raft/convert.h"
#include "raft/log.h"
#include "raft/progress.h"
#include "raft/recv.h"
#include "raft/replication.h"
#include "raft/tick.h"

/* --- raft's log in memory --- */

static void an_entry_that_comes_again(void)
{
	struct raft_log *log = logInit();
	struct raft_entry *sent;
	unsigned n;
	for (long i = 1; i <= 4; i++) {
		struct raft_buffer buffer = { .base = raft_malloc(8), .len = 8 };
		memcpy(buffer.base, &i, sizeof i);
		CHECK_INT(logAppend(log, 1, RAFT_COMMAND, buffer, true, NULL), 0);
	}
	CHECK_INT(logAcquire(log, 2, &sent, &n), 0);
	logTruncate(log, 2);
	for (raft_index i = 2; i <= 4; i++) {
		bool again;
		CHECK_INT(logReinstate(log, 1, RAFT_COMMAND, &again), 0);
		CHECK(again);
	}
	for (raft_index i = 1; i <= 4; i++) {
		long content = 0;
		memcpy(&content, logGet(log, i)->buf.base, sizeof content);
		CHECK_INT(content, (long)i);
	}
	logRelease(log, 2, sent, n);
	logClose(log);
}

static void a_batch_outlives_the_log_while_it_is_sent(void)
{
	enum { SIZE = 64 << 20 }; /* malloc unmaps so much when it is freed */
	struct raft_log *log = logInit();
	struct raft_entry *sent;
	unsigned n;
	char *batch = raft_malloc(SIZE);
	strcpy(batch, "first");
	CHECK_INT(logAppend(log, 1, RAFT_COMMAND, (struct raft_buffer){ batch, 8 }, false, batch), 0);
	CHECK_INT(logAcquire(log, 1, &sent, &n), 0);
	CHECK_INT(logAppend(log, 1, RAFT_COMMAND, (struct raft_buffer){ batch + 8, 8 }, false, batch), 0);
	logSnapshot(log, 2, 0);
	CHECK(strcmp(sent[0].buf.base, "first") == 0);
	logRelease(log, 1, sent, n);
	logClose(log);
}

/* --- raft on a stand-in for its storage --- */

static struct raft_io io;
static struct raft raft;
static struct raft_io_append *appending;
static struct raft_io_snapshot_put *storing;
static struct raft_io_snapshot_get *reading;
static raft_time clock_says = 1;
static unsigned votes, answers; /* those of a follower */
static raft_index acknowledged; /* in its last answer */
static raft_term told_term; /* in its last answer to a request for its vote */
static bool refuses; /* to append */
static bool sends_nothing;
static struct raft_io_send *sending;
static raft_io_send_cb sent;
static int others = RAFT_VOTER;

static int stand_in_init(struct raft_io *which, raft_id id, const char *address)
{
	(void)which, (void)id, (void)address;
	return 0;
}

static int stand_in_load(struct raft_io *which,
			 raft_term *term,
			 raft_id *vote,
			 struct raft_snapshot **snapshot,
			 raft_index *first,
			 struct raft_entry **entries,
			 size_t *n)
{
	struct raft_configuration members;
	(void)which;
	raft_configuration_init(&members);
	raft_configuration_add(&members, 1, "1", RAFT_VOTER);
	raft_configuration_add(&members, 2, "2", others);
	raft_configuration_add(&members, 3, "3", others);
	*term = 5;
	*vote = 0;
	*snapshot = NULL;
	*first = *n = 1;
	*entries = raft_calloc(1, sizeof **entries);
	(*entries)->term = 1;
	(*entries)->type = RAFT_CHANGE;
	return configurationEncode(&members, &(*entries)->buf);
}

static int stand_in_start(struct raft_io *which, unsigned ms, raft_io_tick_cb tick, raft_io_recv_cb receive)
{
	(void)which, (void)ms, (void)tick, (void)receive;
	return 0;
}

static int stand_in_word(struct raft_io *which, raft_term word)
{
	(void)which, (void)word;
	return 0;
}

static bool is_any(const struct sm *sm, int before)
{
	(void)sm, (void)before;
	return true;
}

static int stand_in_append(struct raft_io *which,
			   struct raft_io_append *request,
			   const struct raft_entry entries[],
			   unsigned n,
			   raft_io_append_cb cb)
{
	static const struct sm_conf any = { .name = "any", .flags = SM_INITIAL | SM_FINAL | SM_FAILURE };
	(void)which, (void)entries, (void)n;
	sm_init(&request->sm, is_any, NULL, &any, "append", 0);
	request->cb = cb;
	appending = request;
	return refuses ? RAFT_IOERR : 0;
}

static int stand_in_send(struct raft_io *which,
			 struct raft_io_send *request,
			 const struct raft_message *message,
			 raft_io_send_cb cb)
{
	(void)which;
	if (sends_nothing) {
		return RAFT_NOMEM;
	}
	if (message->type == RAFT_IO_REQUEST_VOTE_RESULT) {
		told_term = message->request_vote_result.term;
		votes += message->request_vote_result.vote_granted;
	}
	if (message->type == RAFT_IO_APPEND_ENTRIES_RESULT) {
		answers++;
		acknowledged = message->append_entries_result.last_log_index;
	}
	/* Never at once: raft still looks at the request. */
	if (sending != NULL) {
		sent(sending, 0);
	}
	sending = request;
	sent = cb;
	return 0;
}

static int stand_in_put(struct raft_io *which,
			unsigned trailing,
			struct raft_io_snapshot_put *request,
			const struct raft_snapshot *snapshot,
			raft_io_snapshot_put_cb cb)
{
	(void)which, (void)trailing, (void)snapshot;
	request->cb = cb;
	storing = request;
	return 0;
}

static int stand_in_get(struct raft_io *which, struct raft_io_snapshot_get *request, raft_io_snapshot_get_cb cb)
{
	(void)which;
	request->cb = cb;
	reading = request;
	return 0;
}

static raft_time stand_in_time(struct raft_io *which)
{
	(void)which;
	return clock_says;
}

static int stand_in_random(struct raft_io *which, int least, int most)
{
	(void)which, (void)most;
	return least;
}

static void start_on_stand_in(void)
{
	static struct raft_fsm fsm = { .version = 1 };
	io = (struct raft_io){
		.version = 2,
		.data = &raft,
		.init = stand_in_init,
		.load = stand_in_load,
		.start = stand_in_start,
		.set_term = stand_in_word,
		.set_vote = stand_in_word,
		.append = stand_in_append,
		.send = stand_in_send,
		.snapshot_put = stand_in_put,
		.snapshot_get = stand_in_get,
		.time = stand_in_time,
		.random = stand_in_random,
	};
	CHECK_INT(raft_init(&raft, &io, &fsm, 1, "1"), 0);
	CHECK_INT(raft_start(&raft), 0);
}

static void a_snapshot_that_finds_no_room(void)
{
	struct raft_message message = { .type = RAFT_IO_INSTALL_SNAPSHOT, .server_id = 2, .server_address = "2" };
	start_on_stand_in();
	message.install_snapshot = (struct raft_install_snapshot){
		.term = 5, .last_index = 1000, .last_term = 5, .conf_index = 1, .data = { .base = raft_malloc(8), .len = 8 }
	};
	CHECK_INT(configurationCopy(&raft.configuration, &message.install_snapshot.conf), 0);
	recvCb(&io, &message);
	CHECK(storing != NULL);
	if (setjmp(lost) != 0) {
		return;
	}
	storing->cb(storing, RAFT_NOSPACE);
	check_fail(__FILE__, __LINE__, "it went on");
}

static bool tried;

static int no_snapshot(struct raft_fsm *fsm, struct raft_buffer **bufs, unsigned *n)
{
	(void)fsm, (void)bufs, (void)n;
	tried = true;
	return RAFT_ERROR;
}

/* The leader of `term` sends the entry `index`, whose own term is `of_entry`. */
static void receive_entry(raft_term term, raft_index index, raft_term of_entry, raft_index committed)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	struct raft_entry *entry = raft_calloc(1, sizeof *entry);
	*entry = (struct raft_entry){ .term = of_entry, .type = RAFT_BARRIER, .buf = { .base = raft_malloc(8), .len = 8 } };
	entry->batch = entry->buf.base;
	message.append_entries = (struct raft_append_entries){
		.term = term,
		.prev_log_index = index - 1,
		.prev_log_term = index > 1 ? logTermOf(raft.log, index - 1) : 0,
		.leader_commit = committed,
		.entries = entry,
		.n_entries = 1,
	};
	recvCb(&io, &message);
}

static int stand_in_truncate(struct raft_io *which, struct raft_io_truncate *request, raft_index index)
{
	static const struct sm_conf any = { .name = "any", .flags = SM_INITIAL | SM_FINAL };
	(void)which, (void)index;
	sm_init(&request->sm, is_any, NULL, &any, "truncate", 0);
	return 0;
}

static void a_follower_applies_while_it_writes(void)
{
	start_on_stand_in();
	io.truncate = stand_in_truncate;
	receive_entry(5, 2, 5, 1);
	appending->cb(appending, 0);
	receive_entry(5, 3, 5, 2);
	CHECK_INT(raft.last_applied, 2);
	CHECK_INT(acknowledged, 2);
	appending->cb(appending, 0);
	CHECK_INT(raft.last_applied, 2);

	/* The next leader has committed another entry 3. The follower applies neither the old one nor, before it is stored, the new one. */
	receive_entry(6, 3, 6, 3);
	CHECK_INT(raft.last_applied, 2);
	appending->cb(appending, 0);
	CHECK_INT(raft.last_applied, 3);
	CHECK_INT(logTermOf(raft.log, 3), 6);
}

/* One leader replaces an entry whose write has not ended, and the next one sends it again. */
static void only_the_last_write_of_an_entry_counts(void)
{
	static const raft_term terms[] = { 5, 6, 5 };
	struct raft_io_append *writes[3];
	start_on_stand_in();
	io.truncate = stand_in_truncate;
	for (int i = 0; i < 3; i++) {
		receive_entry(5 + (raft_term)i, 2, terms[i], 1);
		writes[i] = appending;
	}
	for (int i = 0; i < 3; i++) {
		CHECK_INT(raft.last_stored, 1);
		writes[i]->cb(writes[i], 0);
	}
	CHECK_INT(raft.last_stored, 2);
}

static void a_write_that_a_snapshot_overtook_counts(void)
{
	start_on_stand_in();
	receive_entry(5, 2, 5, 1);
	struct raft_io_append *overtaken = appending;
	receive_entry(5, 3, 5, 1);
	logSnapshot(raft.log, 3, 0);
	overtaken->cb(overtaken, 0);
	appending->cb(appending, 0);
	CHECK_INT(raft.last_stored, 3);
}

static void entries_inside_the_snapshot_match(void)
{
	start_on_stand_in();
	for (raft_index index = 2; index <= 4; index++) {
		receive_entry(5, index, 5, index);
		appending->cb(appending, 0);
	}
	logSnapshot(raft.log, 4, 0);
	for (raft_index index = 3; index >= 1; index--) {
		receive_entry(5, index, 5, 1);
		CHECK_INT(acknowledged, index);
		CHECK_INT(logLastIndex(raft.log), 4);
	}
}

/* A follower that is told of an entry, then that it is committed, and has to take a snapshot behind it. */
static void a_snapshot_that_cannot_be_begun(void)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	start_on_stand_in();
	raft.fsm->snapshot = no_snapshot;
	snapshot_is_due = true;
	receive_entry(5, 2, 5, 1);
	appending->cb(appending, 0);
	CHECK_INT(raft.last_stored, 2);
	message.append_entries = (struct raft_append_entries){ .term = 5, .prev_log_index = 2, .prev_log_term = 5, .leader_commit = 2 };
	recvCb(&io, &message);
	CHECK_INT(raft.last_applied, 2);
	CHECK(tried);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
}

static void lead(void)
{
	start_on_stand_in();
	CHECK_INT(convertToCandidate(&raft, true), 0);
	CHECK_INT(convertToLeader(&raft), 0);
}

static unsigned transfers_over;

static void transfer_is_over(struct raft_transfer *transfer)
{
	(void)transfer;
	transfers_over++;
}

/* Its heir had its vote and failed, and so it leads again, before raft has given the transfer up. */
static void a_leader_again_amid_a_transfer(void)
{
	struct raft_transfer transfer = { .id = 2, .cb = transfer_is_over };
	start_on_stand_in();
	raft.transfer = &transfer;
	CHECK_INT(convertToCandidate(&raft, true), 0);
	CHECK_INT(convertToLeader(&raft), 0);
	CHECK_INT(transfers_over, 1);
	CHECK(raft.transfer == NULL);
}

static void a_snapshot_that_cannot_be_read(void)
{
	struct raft_progress *member;
	lead();
	member = &raft.leader_state.progress[1];
	raft.log->snapshot.last_index = 1;
	member->next_index = 1;
	member->recent_recv = true;
	clock_says = 1000;
	CHECK_INT(replicationProgress(&raft, 1), 0);
	CHECK_INT(member->state, PROGRESS__SNAPSHOT);
	reading->cb(reading, raft_malloc(sizeof(struct raft_snapshot)), RAFT_NOMEM);
	CHECK_INT(member->state, PROGRESS__PROBE);
}

/* It led, and was deposed while its disk still wrote. */
static void a_candidate_whose_write_fails(void)
{
	lead();
	convertToFollower(&raft);
	CHECK_INT(convertToCandidate(&raft, false), 0);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(logLastIndex(raft.log), 1);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
}

static void nothing(struct raft_barrier *barrier, int status)
{
	(void)barrier, (void)status;
}

/* This node wrote entries alone while it was the leader. The next leader's heartbeat covers the entry before them. */
static void entries_that_the_next_leader_lacks(void)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	struct raft_barrier barrier;
	lead();
	CHECK_INT(raft_barrier(&raft, &barrier, nothing), 0);
	appending->cb(appending, 0);
	CHECK(raft.last_stored > 1);
	message.append_entries = (struct raft_append_entries){ .term = 7, .prev_log_index = 1, .prev_log_term = 1, .leader_commit = 1 };
	recvCb(&io, &message);
	CHECK_INT(answers, 1);
	CHECK_INT(acknowledged, 1);
}

static void nothing_applied(struct raft_apply *apply, int status)
{
	(void)apply, (void)status;
}

/* Its storage has no memory to take the entry. */
static void an_entry_that_the_log_refuses(void)
{
	struct raft_apply refused, later;
	struct raft_buffer buffer = { .base = raft_calloc(1, 8), .len = 8 };
	lead();
	raft_index last = logLastIndex(raft.log);
	refuses = true;
	CHECK_INT(raft_apply(&raft, &refused, &buffer, 1, nothing_applied), RAFT_IOERR);
	CHECK_INT(logLastIndex(raft.log), last);
	refuses = false;
	buffer.base = raft_calloc(1, 8);
	CHECK_INT(raft_apply(&raft, &later, &buffer, 1, nothing_applied), 0);
	CHECK_INT(logLastIndex(raft.log), last + 1);
}

/* The others have what its disk has refused. */
static void the_only_voter_leads_again(void)
{
	struct raft_barrier barrier;
	raft_term term;
	others = RAFT_STANDBY;
	start_on_stand_in();
	CHECK_INT(raft.state, RAFT_LEADER);
	CHECK_INT(raft.current_term, 6);
	CHECK_INT(raft_barrier(&raft, &barrier, nothing), 0);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
	term = raft.current_term;
	CHECK_INT(convertToCandidate(&raft, false), 0);
	CHECK_INT(raft.state, RAFT_LEADER);
	CHECK_INT(raft.current_term, term + 1);
}

/* The other two members have the log up to there. */
static void keep(raft_index last)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES_RESULT, .server_id = 2, .server_address = "2" };
	message.append_entries_result = (struct raft_append_entries_result){ .term = raft.current_term, .last_log_index = last };
	recvCb(&io, &message);
	message.server_id = 3;
	message.server_address = "3";
	recvCb(&io, &message);
}

static void send_barrier(raft_index index, raft_term of_entry, raft_index committed, int status)
{
	receive_entry(7, index, of_entry, committed);
	appending->cb(appending, status);
}

/* It would get the entry again at once, for as long as there is no room. */
static void a_follower_without_room(void)
{
	start_on_stand_in();
	send_barrier(2, 6, 1, RAFT_NOSPACE);
	CHECK_INT(logLastIndex(raft.log), 1);
	CHECK_INT(answers, 0);
	send_barrier(2, 6, 1, 0);
	CHECK_INT(raft.last_stored, 2);
	CHECK_INT(answers, 1);
}

/* The other two have kept the entry before the leader's disk refuses it. */
static void a_committed_entry_that_the_disk_refuses(void)
{
	lead();
	keep(2);
	CHECK_INT(raft.last_applied, 2);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
	CHECK_INT(logLastIndex(raft.log), 1);
	send_barrier(2, 6, 2, 0);
	CHECK_INT(raft.last_stored, 2);
	send_barrier(3, 7, 3, 0);
	CHECK_INT(raft.last_applied, 3);
}

static int small_snapshot(struct raft_fsm *fsm, struct raft_buffer **bufs, unsigned *n)
{
	(void)fsm;
	*n = 1;
	*bufs = raft_malloc(sizeof **bufs);
	**bufs = (struct raft_buffer){ .base = raft_malloc(8), .len = 8 };
	return 0;
}

/* It was large enough for a snapshot of its own. */
static void a_refused_entry_in_a_snapshot(void)
{
	lead();
	raft.fsm->snapshot = small_snapshot;
	snapshot_is_due = true;
	keep(2);
	CHECK(storing != NULL);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(logLastIndex(raft.log), 1);
	storing->cb(storing, 0);
	snapshot_is_due = false;
	send_barrier(2, 6, 2, 0);
	CHECK_INT(raft.last_stored, 2);
}

static void a_candidate_without_memory(void)
{
	use_own_heap();
	start_on_stand_in();
	no_memory = true;
	CHECK_INT(convertToCandidate(&raft, false), RAFT_NOMEM);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
}

/* There is none for the answer to a leader of before, or none to send it. What had come was freed twice. */
static void an_answer_without_memory(void)
{
	use_own_heap();
	start_on_stand_in();
	for (int i = 0; i < 2; i++) {
		struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
		struct raft_entry *entry = raft_calloc(1, sizeof *entry);
		*entry = (struct raft_entry){ .term = 4, .type = RAFT_BARRIER, .buf = { .base = raft_malloc(8), .len = 8 } };
		entry->batch = entry->buf.base;
		message.append_entries = (struct raft_append_entries){
			.term = 4, .prev_log_index = 1, .prev_log_term = 1, .leader_commit = 1, .entries = entry, .n_entries = 1
		};
		no_memory = i == 0;
		sends_nothing = i == 1;
		recvCb(&io, &message);
		no_memory = sends_nothing = false;
		CHECK_INT(raft.state, RAFT_FOLLOWER);
	}
	CHECK_INT(answers, 0);
}

static void ask_for_vote(raft_id candidate, const char *address)
{
	struct raft_message message = { .type = RAFT_IO_REQUEST_VOTE, .server_id = candidate, .server_address = address };
	message.request_vote = (struct raft_request_vote){
		.term = 6, .candidate_id = candidate, .last_log_index = 1, .last_log_term = 1, .disrupt_leader = true
	};
	recvCb(&io, &message);
}

/* It was the leader, and had begun to hand on the lead to 2 when 3 stood for election. */
static void one_vote_a_term(void)
{
	struct raft_transfer transfer = { .id = 2 };
	start_on_stand_in();
	raft.transfer = &transfer;
	ask_for_vote(3, "3");
	CHECK_INT(votes, 1);
	ask_for_vote(2, "2");
	CHECK_INT(votes, 1);
}

static void hear_leader(void)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	message.append_entries = (struct raft_append_entries){ .term = 5, .prev_log_index = 1, .prev_log_term = 1, .leader_commit = 1 };
	recvCb(&io, &message);
	CHECK_INT(raft.follower_state.current_leader.id, 2);
}

/* The leader sends heartbeats, and no entries for so long that raft's timer expires. */
static void a_member_keeps_its_promise(void)
{
	start_on_stand_in();
	hear_leader();
	has_promised = true;
	clock_says += 10 * raft.election_timeout;
	tickCb(&io);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
	has_promised = false;
	tickCb(&io);
	CHECK_INT(raft.state, RAFT_CANDIDATE);
}

/* They answer when they have all of it. */
static void a_leader_whose_members_receive(void)
{
	lead();
	members_receive = true;
	clock_says += raft.election_timeout;
	tickCb(&io);
	CHECK_INT(raft.state, RAFT_LEADER);
	members_receive = false;
	clock_says += raft.election_timeout;
	tickCb(&io);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
}

static void check_three_members(raft_index last)
{
	CHECK_INT(raft.configuration.n, 3);
	for (unsigned i = 0; i < 3; i++) {
		CHECK_INT(raft.configuration.servers[i].id, i + 1);
		CHECK_INT(atoi(raft.configuration.servers[i].address), i + 1);
		CHECK_INT(raft.configuration.servers[i].role, RAFT_VOTER);
	}
	CHECK_INT(raft.configuration_uncommitted_index, 0);
	CHECK_INT(logLastIndex(raft.log), last);
}

static int outcome;

static void was_changed(struct raft_change *change, int status)
{
	(void)change;
	outcome = status;
}

static void lead_and_commit(void)
{
	lead();
	appending->cb(appending, 0);
	keep(2);
}

/* A former leader may have begun another change, whose majority has no member in common with that of this one. */
static void no_change_before_an_entry_of_the_term(void)
{
	struct raft_change change;
	lead();
	appending->cb(appending, 0);
	CHECK_INT(raft_add(&raft, &change, 4, "4", was_changed), RAFT_CANTCHANGE);
	CHECK_INT(raft_assign(&raft, &change, 2, RAFT_SPARE, was_changed), RAFT_CANTCHANGE);
	CHECK_INT(raft_remove(&raft, &change, 2, was_changed), RAFT_CANTCHANGE);
	check_three_members(2);
	keep(2);
	CHECK_INT(raft_remove(&raft, &change, 2, was_changed), 0);
}

/* Its storage has no descriptor for the next segment. */
static void a_change_that_the_log_refuses(void)
{
	struct raft_change change;
	lead_and_commit();
	refuses = true;
	CHECK_INT(raft_add(&raft, &change, 4, "4", was_changed), RAFT_IOERR);
	check_three_members(2);
	CHECK_INT(raft_remove(&raft, &change, 2, was_changed), RAFT_IOERR);
	check_three_members(2);
	CHECK_INT(raft_assign(&raft, &change, 2, RAFT_SPARE, was_changed), RAFT_IOERR);
	check_three_members(2);
	CHECK(raft.leader_state.change == NULL);
	refuses = false;
	CHECK_INT(raft_add(&raft, &change, 4, "4", was_changed), 0);
	CHECK_INT(raft.configuration.n, 4);
	CHECK_INT(progressNextIndex(&raft, 3), 4);
}

/* Its leader's disk refuses what the others have kept, and the next leader sends it again. */
static void a_refused_change_of_members(void)
{
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	struct raft_change change;
	struct raft_entry *entry = raft_calloc(1, sizeof *entry);
	lead_and_commit();
	CHECK_INT(raft_add(&raft, &change, 4, "4", was_changed), 0);
	*entry = (struct raft_entry){ .term = 6, .type = RAFT_CHANGE };
	CHECK_INT(configurationEncode(&raft.configuration, &entry->buf), 0);
	entry->batch = entry->buf.base;
	keep(3);
	CHECK_INT(raft.last_applied, 3);
	appending->cb(appending, RAFT_NOSPACE);
	message.append_entries = (struct raft_append_entries){
		.term = 7, .prev_log_index = 2, .prev_log_term = 6, .leader_commit = 3, .entries = entry, .n_entries = 1
	};
	recvCb(&io, &message);
	appending->cb(appending, 0);
	CHECK_INT(raft.last_stored, 3);
	CHECK_INT(raft.configuration.n, 4);
	CHECK_INT(raft.configuration_uncommitted_index, 0);
}

/* The others have kept it, and it was applied; the next one they have not heard of. */
static void a_refused_change_before_another(void)
{
	struct raft_change changes[2];
	struct raft_io_append *first;
	lead_and_commit();
	CHECK_INT(raft_add(&raft, &changes[0], 4, "4", was_changed), 0);
	first = appending;
	keep(3);
	CHECK_INT(raft.configuration_committed_index, 3);
	CHECK_INT(raft_add(&raft, &changes[1], 5, "5", was_changed), 0);
	CHECK_INT(raft.configuration.n, 5);
	first->cb(first, RAFT_NOSPACE);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(logLastIndex(raft.log), 2);
	CHECK_INT(raft.configuration.n, 4);
	CHECK_INT(raft.configuration_uncommitted_index, 0);
}

static void a_change_that_the_disk_refuses(void)
{
	struct raft_change change;
	lead_and_commit();
	CHECK_INT(raft_add(&raft, &change, 4, "4", was_changed), 0);
	appending->cb(appending, RAFT_NOSPACE);
	CHECK_INT(outcome, RAFT_LEADERSHIPLOST);
	check_three_members(2);
}

static void a_refused_pre_vote_tells_the_later_term(void)
{
	struct raft_message message = { .type = RAFT_IO_REQUEST_VOTE, .server_id = 2, .server_address = "2" };
	message.request_vote = (struct raft_request_vote){
		.term = 3, .candidate_id = 2, .last_log_index = 9, .last_log_term = 2, .pre_vote = true
	};
	start_on_stand_in();
	recvCb(&io, &message);
	CHECK_INT(votes, 0);
	CHECK_INT(told_term, 5);
}

static void a_snapshot_replaces_entries_of_a_later_term(void)
{
	struct raft_message message = { .type = RAFT_IO_INSTALL_SNAPSHOT, .server_id = 2, .server_address = "2" };
	start_on_stand_in();
	receive_entry(5, 2, 5, 1);
	appending->cb(appending, 0);
	message.install_snapshot = (struct raft_install_snapshot){
		.term = 6, .last_index = 2, .last_term = 4, .conf_index = 1, .data = { .base = raft_malloc(8), .len = 8 }
	};
	CHECK_INT(configurationCopy(&raft.configuration, &message.install_snapshot.conf), 0);
	recvCb(&io, &message);
	CHECK(storing != NULL);
}

/* Two voters are left, and this leader's removal is in its own log only. */
static void remove_itself_and_step_down(void)
{
	static struct raft_change change;
	lead_and_commit();
	CHECK_INT(raft_remove(&raft, &change, 3, was_changed), 0);
	appending->cb(appending, 0);
	keep(3);
	CHECK_INT(raft_remove(&raft, &change, 1, was_changed), 0);
	appending->cb(appending, 0);
	convertToFollower(&raft);
}

static void a_leader_that_removed_itself_completes_the_change(void)
{
	struct raft_message vote = { .type = RAFT_IO_REQUEST_VOTE_RESULT, .server_id = 2, .server_address = "2" };
	remove_itself_and_step_down();
	clock_says += 10 * raft.election_timeout;
	tickCb(&io);
	CHECK_INT(raft.state, RAFT_CANDIDATE);
	vote.request_vote_result = (struct raft_request_vote_result){ .term = raft.current_term, .vote_granted = true };
	recvCb(&io, &vote);
	CHECK_INT(raft.state, RAFT_LEADER);
	CHECK_INT(raft.commit_index, 3);
	appending->cb(appending, 0);
	keep(5);
	CHECK_INT(raft.configuration_committed_index, 4);
	CHECK_INT(raft.state, RAFT_FOLLOWER);
}

static void a_leader_that_removed_itself_still_votes(void)
{
	struct raft_message message = { .type = RAFT_IO_REQUEST_VOTE, .server_id = 2, .server_address = "2" };
	message.request_vote = (struct raft_request_vote){ .term = 8, .candidate_id = 2, .last_log_index = 4, .last_log_term = 7 };
	remove_itself_and_step_down();
	recvCb(&io, &message);
	CHECK_INT(votes, 1);
}

/* Stores a list of the voters 1 to `count` from the leader of term 5, which does not say that it is committed. */
static void receive_members(raft_index index, raft_id count)
{
	static const char *const addresses[] = { "1", "2", "3", "4", "5" };
	struct raft_message message = { .type = RAFT_IO_APPEND_ENTRIES, .server_id = 2, .server_address = "2" };
	struct raft_entry *entry = raft_calloc(1, sizeof *entry);
	struct raft_configuration members;
	raft_configuration_init(&members);
	for (raft_id id = 1; id <= count; id++) {
		raft_configuration_add(&members, id, addresses[id - 1], RAFT_VOTER);
	}
	*entry = (struct raft_entry){ .term = 5, .type = RAFT_CHANGE };
	CHECK_INT(configurationEncode(&members, &entry->buf), 0);
	raft_configuration_close(&members);
	entry->batch = entry->buf.base;
	message.append_entries = (struct raft_append_entries){
		.term = 5, .prev_log_index = index - 1, .prev_log_term = index > 1 ? logTermOf(raft.log, index - 1) : 0, .entries = entry, .n_entries = 1
	};
	recvCb(&io, &message);
	appending->cb(appending, 0);
}

static void the_last_member_leads_in_a_new_term(void)
{
	start_on_stand_in();
	receive_members(2, 1);
	CHECK_INT(convertToCandidate(&raft, false), 0);
	CHECK_INT(raft.state, RAFT_LEADER);
	CHECK_INT(raft.current_term, 6);
}

static void a_truncated_change_restores_the_one_before(void)
{
	start_on_stand_in();
	io.truncate = stand_in_truncate;
	receive_members(2, 4);
	receive_members(3, 5);
	receive_entry(6, 3, 6, 1);
	CHECK_INT(raft.configuration.n, 4);
}

static void no_snapshot_holds_later_members(void)
{
	start_on_stand_in();
	raft.fsm->snapshot = no_snapshot;
	snapshot_is_due = true;
	receive_members(2, 4);
	receive_members(3, 5);
	receive_members(4, 4);
	/* As raft_start leaves it. */
	raft.configuration_committed_index = 3;
	receive_entry(5, 5, 5, 2);
	CHECK_INT(raft.last_applied, 2);
	CHECK_INT(raft.configuration_committed_index, 3);
	CHECK(!tried);
	receive_entry(5, 6, 5, 3);
	CHECK(tried);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "an_entry_that_comes_again", an_entry_that_comes_again, 0 },
		{ "a_snapshot_that_finds_no_room", a_snapshot_that_finds_no_room, 0 },
		{ "a_follower_applies_while_it_writes", a_follower_applies_while_it_writes, 0 },
		{ "only_the_last_write_of_an_entry_counts", only_the_last_write_of_an_entry_counts, 0 },
		{ "a_write_that_a_snapshot_overtook_counts", a_write_that_a_snapshot_overtook_counts, 0 },
		{ "entries_inside_the_snapshot_match", entries_inside_the_snapshot_match, 0 },
		{ "a_batch_outlives_the_log_while_it_is_sent", a_batch_outlives_the_log_while_it_is_sent, 0 },
		{ "a_snapshot_that_cannot_be_begun", a_snapshot_that_cannot_be_begun, 0 },
		{ "a_leader_again_amid_a_transfer", a_leader_again_amid_a_transfer, 0 },
		{ "a_snapshot_that_cannot_be_read", a_snapshot_that_cannot_be_read, 0 },
		{ "a_candidate_whose_write_fails", a_candidate_whose_write_fails, 0 },
		{ "the_only_voter_leads_again", the_only_voter_leads_again, 0 },
		{ "a_follower_without_room", a_follower_without_room, 0 },
		{ "a_committed_entry_that_the_disk_refuses", a_committed_entry_that_the_disk_refuses, 0 },
		{ "a_refused_entry_in_a_snapshot", a_refused_entry_in_a_snapshot, 0 },
		{ "a_refused_change_of_members", a_refused_change_of_members, 0 },
		{ "a_refused_change_before_another", a_refused_change_before_another, 0 },
		{ "a_candidate_without_memory", a_candidate_without_memory, 0 },
		{ "an_answer_without_memory", an_answer_without_memory, 0 },
		{ "one_vote_a_term", one_vote_a_term, 0 },
		{ "a_member_keeps_its_promise", a_member_keeps_its_promise, 0 },
		{ "a_leader_whose_members_receive", a_leader_whose_members_receive, 0 },
		{ "an_entry_that_the_log_refuses", an_entry_that_the_log_refuses, 0 },
		{ "entries_that_the_next_leader_lacks", entries_that_the_next_leader_lacks, 0 },
		{ "no_change_before_an_entry_of_the_term", no_change_before_an_entry_of_the_term, 0 },
		{ "a_change_that_the_log_refuses", a_change_that_the_log_refuses, 0 },
		{ "a_change_that_the_disk_refuses", a_change_that_the_disk_refuses, 0 },
		{ "a_refused_pre_vote_tells_the_later_term", a_refused_pre_vote_tells_the_later_term, 0 },
		{ "a_snapshot_replaces_entries_of_a_later_term", a_snapshot_replaces_entries_of_a_later_term, 0 },
		{ "a_leader_that_removed_itself_completes_the_change", a_leader_that_removed_itself_completes_the_change, 0 },
		{ "a_leader_that_removed_itself_still_votes", a_leader_that_removed_itself_still_votes, 0 },
		{ "the_last_member_leads_in_a_new_term", the_last_member_leads_in_a_new_term, 0 },
		{ "a_truncated_change_restores_the_one_before", a_truncated_change_restores_the_one_before, 0 },
		{ "no_snapshot_holds_later_members", no_snapshot_holds_later_members, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
