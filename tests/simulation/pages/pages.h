/*
 * Declares the C side of the simulated page protocol. The engine's leader.c and the glue for versions, pages, proofs, commits and shared
 * entries run unchanged, and so do the page store and its VFS. There are stand-ins for SQLite (sqlite.c, pager.c) and for the gateway.
 */
#ifndef DQLITEPY_SIMULATION_PAGES_H
#define DQLITEPY_SIMULATION_PAGES_H

#include <sqlite3.h>

#include "../simulation.h"

#include "conn.h"
#include "leader.h"
#include "vfs.h"

enum { PAGE_BYTES = 4096, INDEX_HEADER_WORDS = 12, SIZE_MASK = 0xff };

/* Pages that were written or are cached. Bit N of `mask` stands for page N. */
struct writes {
	uint32_t mask;
	uint64_t stamps[MOST_DATABASE_PAGES + 1];
};

static inline bool has(const struct writes *writes, uint64_t number)
{
	return number <= MOST_DATABASE_PAGES && (writes->mask >> number & 1) != 0;
}

static inline void put(struct writes *writes, uint64_t number, uint64_t stamp)
{
	writes->mask |= 1U << number;
	writes->stamps[number] = stamp;
}

struct pager {
	sqlite3_file *file, *wal;
	uint32_t *index;		     /* the WAL index, which the VFS owns */
	uint32_t header[INDEX_HEADER_WORDS]; /* its header when the cache was last valid */
	struct writes cache;
	bool is_reading, is_writing;
};

struct sqlite3 {
	struct glue_connection glue;
	struct pager pager;
	uint64_t transaction; /* its number in the model */
	bool in_transaction, is_session;
	bool may_commit; /* the last request has produced pages for the log */
	bool tells_caller; /* the results go to the caller instead of the model */
	bool is_outdated; /* the last statement could not write, because its transaction reads an old snapshot */
	bool has_violated; /* the last statement has failed for a constraint */
	uint64_t found;	   /* the stamp that the last statement has read */
	int changes;
	struct writes written;
};

/* A client's connection. It is never freed. */
struct link {
	struct conn conn;
	uv_stream_t stream;
	struct leader leader;
	struct sqlite3 *sqlite;
	struct node *node;
	struct node *home; /* the node on the client's host; the unused first one if there is none */
	struct process *process;
	struct link *next;
	unsigned history;
	raft_term term;
	bool is_local;	    /* it reads the node's own copy */
	bool is_in_process; /* the client runs in the node's process */
	bool is_on_host;    /* the client runs in another process on the node's host */
	bool has_ended;	    /* the node has closed it, and nothing of it runs any more */
	/* When the last request arrived: `applied_term`, and whether the connection had the write lock. */
	raft_term applied_term;
	bool had_write_lock;
	bool only_reads; /* it has asked for a guessed lock, and sent at most ROLLBACK since */
	uint64_t answered_ms;
	void (*answered)(struct link *link);
	struct thread *waiter;
	uint64_t call; /* the waiter's wait for this answer */
};

struct page_server {
	struct db served[HISTORIES];
	sqlite3_vfs vfs;
	struct link *links;
	raft_index seen_on_disk;
};

/* The history that the cluster's addresses serve now. */
extern unsigned present_history;
/* The highest term of an entry that any node has applied. */
extern raft_term applied_term;

/* ---- sqlite.c ---- */

void open_served(struct db *db, sqlite3_vfs *vfs, unsigned history);

/* ---- pager.c ---- */

void open_pager(struct pager *pager, sqlite3_vfs *vfs, const char *name);
void close_pager(struct pager *pager);
/* Takes the read lock if necessary. */
uint64_t read_stamp(struct pager *pager, uint64_t number);
/* Takes both locks if necessary, and returns SQLite's code. */
int begin_writing(struct pager *pager);
void commit_writes(struct pager *pager, const struct writes *writes);
/* Releases the locks. */
void end_access(struct pager *pager);

/* ---- gateway.c ---- */

/* These run on the node's loop. `open_link` returns false if the node refuses. */
bool open_link(struct link *link, bool with_database);
/* Handles the request in `conn.read`. Calls `answered` when `conn.write` holds the answer. */
void handle_request(struct link *link);
void close_link(struct link *link);

/* ---- threads.c ---- */

void wake_idle_threads(micros within);

/* ---- storage.rs and engine.rs ---- */

struct glue_store *new_store(bool is_in_files);
/* Replaces the databases by those with these stamps. */
void restore_store(struct glue_store *store, const uint64_t *stamps_by_history, uint64_t index, uint64_t term);
void read_stamps(struct glue_store *store, unsigned history, uint64_t *stamps);
/* Begins one if the store wants that, and sometimes without a reason. Both return true if a checkpoint runs afterwards. */
bool begin_checkpoint(struct glue_store *store);
bool continue_checkpoint(struct glue_store *store);

/* Returns the index that a worker takes from the state, or 0. */
uint64_t look_at_shared_state(const struct glue_publisher *publisher, bool has_ended, uint64_t now);
bool shared_state_covers(const struct glue_publisher *publisher, bool has_ended, uint64_t since);

/* ---- model.rs and programs.rs ---- */

uint64_t first_stamp(unsigned history, uint32_t number);
void write_page(uint32_t number, uint64_t stamp, uint8_t *page);
uint64_t stamp_of(const uint8_t *page);
bool model_follows_caller(uint64_t transaction);
/* A statement of a session begins a transaction, perhaps for the second time; reads a page; writes one. */
void model_forget(uint64_t transaction);
void model_read(uint64_t transaction, uint32_t number, uint64_t stamp);
void model_write(uint64_t transaction, uint32_t number, uint64_t stamp);
/* A node has applied the entry `index` with these transactions, and has these stamps now. */
void model_apply(unsigned history, uint64_t index, const uint64_t *transactions, size_t count, const uint64_t *stamps);
void start_programs(unsigned node_count);
void start_programs_of_databases(unsigned node_count);

/* ---- replays.rs ---- */

void start_replaying_sessions(void);
void start_early_sessions(void);

/* ---- availability.rs ---- */

void start_nesting_programs(unsigned node_count);
void start_writer(unsigned home, unsigned database, micros time, micros rest);

/* ---- instances.rs ---- */

void start_instances(unsigned node_count);
/* Evaluates the WHERE clause of a transaction's statement on the page with this stamp. */
bool condition_holds(struct glue_file *file, uint64_t transaction, uint64_t stamp, unsigned node, uint64_t now_ms);
/* Tells the checks of leases that a node has become the leader. */
void note_election(unsigned node, uint64_t term, uint64_t now_ms);

#endif
