/*
 * Declares the parts of the simulator, which runs the patched raft, its glue and crates/core/src/consensus in one thread, on a simulated
 * network, disk and clock. A seed decides everything. docs/internals/simulation.md describes its use.
 */
#ifndef DQLITEPY_SIMULATION_H
#define DQLITEPY_SIMULATION_H

#include <inttypes.h>
#include <stdbool.h>

#include "glue/gateway/shared_state.h"
#include "glue/node/node.h"
#include "raft.h"

/* True time, in microseconds. */
typedef uint64_t micros;
#define MS ((micros)1000)
#define SECONDS (1000 * MS)

enum { MOST_NODES = 8, MOST_ENTRIES = 1 << 16 };

struct stored_entry {
	raft_term term;
	unsigned short type;
	struct raft_buffer bytes;
};

/* A history is the database of one cluster, which another cluster may replace. pages/model.rs has the same numbers. */
enum { HISTORIES = 3, MOST_DATABASE_PAGES = 12 };

/* What the commands have computed. */
struct database {
	uint64_t digest;
	uint64_t stamps[HISTORIES][MOST_DATABASE_PAGES + 1]; /* the content of the pages, by their numbers */
};

/* What survives a crash. */
struct disk {
	raft_term term;
	raft_id vote;
	raft_index first, last;
	struct stored_entry *entries; /* by index */
	struct raft_snapshot *snapshot;
};

/* EARLIER stands for go-dqlite, which sends no lease requests, promises nothing and has no lease. */
enum release { CURRENT, EARLIER };

/* What a crash ends. */
struct process {
	struct glue_node glue;
	struct dqlite_node engine;
	struct database database;
	struct page_server *pages; /* NULL: the run is without the page protocol */
	raft_io_tick_cb tick;
	raft_io_recv_cb receive;
	uv_poll_t *watched[MOST_NODES + 1]; /* outgoing connections, by peer */
	struct disk_job *first_job, *last_job;
	micros paused_until, busy_until; /* of all threads, and of the event loop */
	micros thread_wakes_at;
	micros stalled_until; /* the store lets entries wait */
	raft_index started_as_leader_at; /* the last entry then; a single voter keeps its term over a start */
	uint64_t beats_due;
	unsigned short seen_state;
	raft_index seen_commit;
	uint64_t seen_members;
	bool knows_deltas; /* drawn at each start, as if the node was upgraded or downgraded */
};

struct node {
	raft_id id;
	char address[2];
	enum release release;
	uint64_t clock_offset, clock_rate; /* per mille */
	struct disk disk;
	struct process *process; /* NULL: it has crashed */
	micros remoteness;	/* added to the latency of each message from or to another host */
	bool host_is_down;
	bool was_set_back; /* its directory was replaced by an earlier copy */
};

/* Drawn for each run, so that runs differ in kind and not only in order. */
struct settings {
	unsigned nodes, voters, election_timeout, snapshot_threshold;
	micros latency, disk_latency, write_pause, read_pause, fault_pause;
	unsigned loss, duplication, delay; /* per mille of the messages */
	unsigned stalls;		   /* per mille of the entries */
	unsigned aim;			   /* per mille of the moments */
	bool has_instances; /* the programs are those of `run --one-instance` */
	bool has_files;	   /* the nodes have the real log store */
	bool has_copies; /* directories are set back often */
	unsigned refusals; /* per mille of its writes */
	bool has_replay;    /* some sessions replay their transactions */
	bool has_databases; /* the programs use several, in all read modes */
	bool is_calm;	    /* nothing happens that would excuse an error (availability.c) */
	bool has_pages;
	bool has_readers; /* on followers */
	bool has_deliveries; /* writers see entries before these are durable */
	unsigned file_mode; /* per mille of the starts */
};

extern struct settings settings;
/* By id, so the first is not used. */
extern struct node nodes[MOST_NODES + 1];
#define EACH_NODE(name) for (struct node *name = &nodes[1]; name <= &nodes[settings.nodes]; name++)

static inline struct raft *raft_of(const struct node *node)
{
	return &node->process->engine.raft;
}

static inline bool leads(const struct node *node)
{
	return node->process != NULL && raft_of(node)->state == RAFT_LEADER;
}

/* ---- events.c ---- */

extern micros now;
extern uint64_t steps;
/* The node whose code runs. */
extern struct node *here;

void seed_random(uint64_t seed);
uint64_t below(uint64_t limit);
bool chance(unsigned per_mille);
/* Each order of magnitude is equally likely. */
micros between(micros least, micros most);
uint64_t clock_of(const struct node *node);
micros true_duration(const struct node *node, uint64_t ms);
void *allocate(size_t size);

typedef void (*action)(void *data, uint64_t number);
void in_world(micros delay, action act, void *data, uint64_t number);
/* These wait while the node is paused, and are dropped if its process ends. */
void on_loop(struct node *node, micros delay, action act, void *data, uint64_t number);
void on_thread(struct node *node, micros delay, action act, void *data, uint64_t number);
void run_next_event(void);

/* ---- node.c ---- */

void start_node(struct node *node);
/* The first event of a process. */
void boot(void *data, uint64_t number);
void crash_node(struct node *node, bool with_host);
/* A node of go-dqlite forgets whatever the rules have promised. */
void forget_promises(struct node *node);

/* ---- disk.c ---- */

struct raft_buffer copy_of(const struct raft_buffer *bytes);
void format_disk(struct node *node, const struct raft_configuration *members);
void attach_disk(struct raft_io *io);
void lose_unsynced_writes(struct node *node);
micros disk_time(void);
void init_state_machine(struct sm *sm);

/* ---- log_files.c ---- */

void attach_files(struct raft_io *io);
/* Starts the log store, and fills `struct disk` with what it has loaded. */
void load_files(void);
void crash_files(struct node *node, bool with_host);

/* ---- network.c ---- */

/* What happens to the connections that one node opens to another. */
enum route { OPEN, DROPS, RESETS };
extern enum route routes[MOST_NODES + 1][MOST_NODES + 1];

micros latency(void);
/* The time that a message between two hosts takes on top of that. */
micros distance(const struct node *from, const struct node *to);
enum route route_to(const struct node *from, const struct node *to);
void reset_connection(struct node *from, struct node *to, bool tell_sender, bool tell_receiver);
void end_connections_of(struct node *node);
/* The descriptor of an outgoing connection is this number plus the peer's id. */
enum { FIRST_DESCRIPTOR = 1 << 30 };

/* ---- heartbeats.c ---- */

void end_beats_of(const struct node *node);

/* ---- clients.c ---- */

extern raft_index acknowledged_index;
extern micros last_write_began, last_read_began; /* of those that succeeded */

void start_clients(void);
void change_members_at(struct node *node);
void transfer_at(struct node *node);

/* ---- readers.c ---- */

void start_readers(void);
/* Checks the read that each follower would answer at this moment. */
void check_read_leases(raft_index committed);

/* ---- deliveries.c ---- */

void start_early_writers(void);
/* The node has appended this entry to its log. */
void note_copy(const struct node *node, raft_index index, raft_term term);
void check_deliveries(struct node *node, raft_index committed);
/* The last uncommitted entry that no read may miss any more, or 0. */
raft_index last_shown(void);

/* ---- leases.rs ---- */

/* The index that a read of all databases would wait for under the lease; 0: there is no lease. */
uint64_t needed_under_lease(const struct glue_rules *rules, const struct glue_log_state *log, uint64_t clock);
bool has_promised(const struct glue_rules *rules, uint64_t clock);
void keep_only_election(const struct glue_rules *rules);

/* ---- writers.c ---- */

void start_writers(void);
/* The node has applied this command; NULL: an entry that is none. */
void note_receipts(struct raft *raft, const struct raft_buffer *bytes);
void check_outcomes(void);

/* ---- the folder pages ---- */

void start_page_clients(void);
/* The node starts; has restored a snapshot; applies a command; has run an event. */
void serve_pages(void);
void restore_pages(void);
int apply_pages(const struct raft_buffer *bytes);
void watch_log_writes(void);
/* Does what the release of the loop lock does, and checks that no node shares an older state. */
void publish_state(void);
/* Returns what the codec writes before any whole entries, or nothing if the message does not concern it. */
uv_buf_t send_deltas(const struct node *to, const struct raft_message *message, bool is_written);
void receive_deltas(const struct raft_message *message, uv_buf_t head);
/* This node's end of a connection is replaced. */
void forget_deltas(const struct node *from, const struct node *to);
/* The bytes that the entry stands for, until the next call. */
struct raft_buffer with_whole_pages(const struct raft_entry *entry);

/* ---- faults.c ---- */

void start_faults(void);
void end_faults(void);
/* Something has happened at this node that makes a fault interesting. */
void aim_at(struct node *node);
/* The same when a leader has received its promise. That happens all the time, so most of these moments pass. */
void aim_at_promise(struct node *voter);

/* ---- availability.c ---- */

void draw_calm_settings(void);
/* Runs the programs and the planned operations until the run's end. */
void check_availability(void);

/* ---- checks.c ---- */

uint64_t digest_of(uint64_t digest, const struct raft_buffer *bytes);
void check_first_entry(const struct raft_configuration *members);
void check_appended(struct node *node, const struct raft_entry entries[], unsigned n);
void check_database(struct node *node);
void check_snapshot(const struct raft_snapshot *snapshot);
void check_step(struct node *node);
void check_leases(void);
bool has_recovered(micros since);

/* ---- report.c ---- */

#define TRANSITIONS(X) \
	X(STOOD, "follower becomes candidate") \
	X(ELECTED, "node becomes leader") \
	X(OUTVOTED, "candidate becomes follower") \
	X(DEPOSED, "leader steps down") \
	X(TWO_LEADERS, "leader elected while a former one still leads") \
	X(EVEN_ELECTION, "leader elected by an even number of voters") \
	X(UNCOMMITTED_ELECTION, "leader elected amid a change of members") \
	X(TRUNCATED, "log truncated") \
	X(CHANGE_BEGUN, "change of members begun") \
	X(CHANGE_REFUSED, "change of members refused") \
	X(CHANGE_DONE, "change of members committed") \
	X(TIMEOUT_NOW, "TimeoutNow sent") \
	X(VOTE_HELD, "message held back by a promise") \
	X(SNAPSHOT_TAKEN, "snapshot taken") \
	X(SNAPSHOT_INSTALLED, "snapshot installed") \
	X(WRITE_DONE, "write acknowledged") \
	X(WRITE_FAILED, "write failed") \
	X(TOLD_APPLIED, "writer told \"applied\"") \
	X(TOLD_NOT_APPLIED, "writer told \"not applied\"") \
	X(TOLD_NOT_YET, "writer told \"not yet\"") \
	X(TOLD_FORGOTTEN, "writer told \"forgotten\"") \
	X(LATE_REQUEST, "request arrives after the writer has given it up") \
	X(READ_BY_LEASE, "read answered under the lease") \
	X(READ_BY_MAJORITY, "read answered after asking the majority") \
	X(READ_REFUSED, "read refused") \
	X(HOLDER_READ, "follower answers a read under its lease") \
	X(HOLDER_OF_FIVE, "the same among five or more voters") \
	X(HOLDER_WITHOUT_VOTE, "the same on a stand-by") \
	X(HOLDER_BESIDE_EARLIER, "the same beside a member of go-dqlite") \
	X(FOLLOWER_WAITED, "follower answers a read after waiting") \
	X(FOLLOWER_REFUSED, "follower refuses a read") \
	X(BOUNDED_READ, "follower answers a bounded read") \
	X(COMMIT_HELD, "commit waits for the holder of a lease") \
	X(LEASE_BY_THREAD, "lease message on a heartbeat connection") \
	X(SILENCE, "silence noticed by the heartbeat thread") \
	X(WRITES_LOST, "unsynced write dropped by a crash") \
	X(FILES_CRASHED, "crash of a node with the log store") \
	X(PACKED_FILES_CRASHED, "crash of a node with packed entries") \
	X(WRITE_REFUSED, "write of the log store refused") \
	X(WRITE_DROPPED, "acknowledged write lost by a disk") \
	X(WRITE_MISPLACED, "write misplaced by a disk") \
	X(DAMAGE_FOUND, "damage found by a start") \
	X(SET_BACK, "directory set back") \
	X(SET_BACK_IN_RUN, "directory set back to a copy of the same run") \
	X(DOUBT_CAUGHT_UP, "doubt ended by a leader") \
	X(DOUBT_HEARD_ALL, "doubt ended without a leader") \
	X(RESET, "connection reset") \
	X(LOST, "message lost") \
	X(DUPLICATED, "message duplicated") \
	X(DELAYED, "message overtaken") \
	X(GUESS_CLAIMED, "program has claimed a guessed lock") \
	X(GUESS_YIELDED, "guessed lock has yielded to a writer") \
	X(COMMITTED_BEHIND, "program has committed behind pending commits") \
	X(RUN_AGAIN, "program has lost the commits before its own") \
	X(SHARED_READ, "worker has found a valid shared state") \
	X(PENDING_PASSED, "worker has passed pending entries") \
	X(PENDING_AWAITED, "worker has read a marked page") \
	X(TAKEN_OVER, "lease of a host has expired") \
	X(AGED_UNASKED, "lease has aged before the leader was first asked") \
	X(INSTANCE_COMMITTED, "instance has committed behind its fence") \
	X(FENCED_OFF, "commit of a former instance refused") \
	X(PAGES_READ, "transaction of the extension has only read") \
	X(PAGES_COMMITTED, "pages committed") \
	X(DELTAS_DECODED, "entries computed from deltas") \
	X(DELTAS_COMMITTED, "pages committed as deltas") \
	X(DELTAS_REFUSED, "damaged deltas of a commit refused") \
	X(NOTHING_COMMITTED, "commit without pages") \
	X(COMMIT_REPEATED, "commit lost with its connection") \
	X(SNAPSHOT_OUTRUN, "write lock refused for an old snapshot") \
	X(SNAPSHOT_GONE, "pages of a snapshot gone") \
	X(NODE_PROVEN, "read after a proof for the node") \
	X(DATABASE_PROVEN, "read after a proof for its database") \
	X(BOUNDED_VERSION, "version read in bounded mode") \
	X(FOLLOWER_READ, "version read from a follower") \
	X(STATEMENTS_DONE, "transaction of a session acknowledged") \
	X(REPLAYED, "transaction replayed") \
	X(COMMIT_REPLAYED, "transaction replayed after a lost commit") \
	X(REPLAY_OVERTAKEN, "replay has met a commit since its write lock") \
	X(REPLAY_DIFFERED, "replay has had another result") \
	X(CONFLICT_RESOLVED, "transaction continued after a conflict") \
	X(SKEW_REFUSED, "conflict kept for a page that was only read") \
	X(PHANTOM_REFUSED, "conflict kept for a page that has appeared") \
	X(UNKNOWN_NOT_REPLAYED, "unknown outcome reported despite replay") \
	X(EARLY_STATEMENT, "statement of a transaction with an early lock") \
	X(EARLY_HELD, "answer held for a base, or refused") \
	X(ENTRY_SHOWN, "entry shown before it is committed") \
	X(SHOWN_FORGOTTEN, "shown entry forgotten by one member") \
	X(SHOWN_EXCUSED, "shown entry forgotten by further members") \
	X(WRITER_HELD, "statement held before a transfer") \
	X(NESTED_DONE, "transaction over several databases acknowledged") \
	X(PLANNED_CHANGE, "leader changed or stopped without an error") \
	X(LEADER_RETURNED, "leadership moved to the writing host and back") \
	X(LEADER_STAYED, "leadership kept from a host with a broken link") \
	X(ENTRY_SHARED, "entry shared by several transactions") \
	X(CHECKPOINT_TAKEN, "checkpoint taken in file mode") \
	X(DISK_NEEDED, "block was not cached") \
	X(ENTRY_WAITED, "entry has waited for the store") \
	X(CLUSTER_REPLACED, "cluster replaced by another one") \
	X(RECOVERED, "cluster recovered after the faults")

#define AS_ENUMERATOR(name, text) name,
enum transition { TRANSITIONS(AS_ENUMERATOR) TRANSITION_COUNT };

/* Shared by the process of a run and the one that starts it. */
struct report {
	uint64_t reached[TRANSITION_COUNT];
	uint64_t steps;
	micros simulated;
};

extern struct report *report;
/* The first step that is printed. */
extern uint64_t trace_from;

void reach(enum transition transition);
void reach_by_name(const char *name);
void print_transitions(void);
void trace(const struct node *node, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* As trace, but also before `trace_from` once that is set: faults and changes of state explain a failure much later. */
void trace_milestone(const struct node *node, const char *format, ...) __attribute__((format(printf, 2, 3)));
void trace_message(const struct raft_message *message);
void violation(const char *format, ...) __attribute__((format(printf, 1, 2), noreturn));

#endif
