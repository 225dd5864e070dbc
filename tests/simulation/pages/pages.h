/*
 * Declares the C side of the simulated page protocol. The engine's leader.c and the glue for versions, pages, proofs and shared
 * entries run unchanged, between a stand-in for SQLite (sqlite.c) and one for the gateway (gateway.c).
 */
#ifndef DQLITEPY_SIMULATION_PAGES_H
#define DQLITEPY_SIMULATION_PAGES_H

#include "../simulation.h"

#include "conn.h"
#include "leader.h"
#include "vfs.h"

enum { PAGE_BYTES = 4096 };

/* The pages that a transaction has written. Bit N of `mask` stands for page N. */
struct writes {
	uint32_t mask;
	uint64_t stamps[MOST_DATABASE_PAGES + 1];
};

/* One history's database at one node. */
struct served {
	struct db db;
	unsigned history;
	struct sqlite3 *applier;     /* applies the entries of other leaders */
	struct sqlite3 *first_polled; /* transactions that are committed here and not applied yet, in their order */
	bool is_broken;		     /* one of them was taken back, so nothing may run behind the others */
};

struct sqlite3 {
	struct glue_connection glue;
	struct served *served;
	uint64_t transaction; /* its number in the model */
	bool in_transaction, has_write_lock, is_behind, is_polled, is_sealed;
	bool may_commit; /* the last request has produced pages for the log */
	int changes;
	struct writes written, staged;
	struct sqlite3 *next_polled;
};

/* A client's connection. It is never freed. */
struct link {
	struct conn conn;
	uv_stream_t stream;
	struct leader leader;
	struct sqlite3 *sqlite;
	struct node *node;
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
	void (*answered)(struct link *link);
	struct thread *waiter;
	uint64_t call; /* the waiter's wait for this answer */
};

struct page_server {
	struct served served[HISTORIES];
	struct link *links;
	raft_index seen_on_disk;
};

/* The history that the cluster's addresses serve now. */
extern unsigned present_history;
/* The highest term of an entry that any node has applied. */
extern raft_term applied_term;

/* ---- sqlite.c ---- */

void open_served(struct served *served, unsigned history);

/* ---- gateway.c ---- */

/* These run on the node's loop. `open_link` returns false if the node refuses. */
bool open_link(struct link *link, bool with_database);
/* Handles the request in `conn.read`. Calls `answered` when `conn.write` holds the answer. */
void handle_request(struct link *link);
void close_link(struct link *link);

/* ---- threads.c ---- */

void wake_idle_threads(void);

/* ---- engine.rs ---- */

const struct glue_undo_functions *undo_functions(void);
const struct glue_page_functions *page_functions(void);
/* Returns the `data` for these functions of one node. */
void *new_page_records(void);

/* Returns the index that a worker takes from the state, or 0. */
uint64_t look_at_shared_state(const struct glue_publisher *publisher, bool has_ended, uint64_t now);

/* ---- model.rs and programs.rs ---- */

uint64_t first_stamp(unsigned history, uint32_t number);
void write_page(uint32_t number, uint64_t stamp, uint8_t *page);
uint64_t stamp_of(const uint8_t *page);
/* A statement of a session begins a transaction, perhaps for the second time; reads a page; writes one. */
void model_forget(uint64_t transaction);
void model_read(uint64_t transaction, uint32_t number, uint64_t stamp);
void model_write(uint64_t transaction, uint32_t number, uint64_t stamp);
/* A node has applied the entry `index` with these transactions, and has these stamps now. */
void model_apply(unsigned history, uint64_t index, const uint64_t *transactions, size_t count, const uint64_t *stamps);
void start_programs(unsigned node_count);

#endif
