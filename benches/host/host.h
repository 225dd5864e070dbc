/* One host of workloads.py, or one worker of busy_hosts.py. It runs the same clients against its own node, SQLite or PostgreSQL. */
#pragma once
#include <dqlitepy.h>
#include <pthread.h>

enum { MAX_COLUMNS = 32, MAX_STATEMENTS = 16, MAX_TEXT = 1024 };

union handle {
	dqlitepy_handle number;
	void *pointer;
};

struct client {
	union handle connection, statements[MAX_STATEMENTS];
	pthread_t thread;
	unsigned short seed[3];
	long number, writes;
	/* The seconds of this run outside pauses, if the workload measures them, and when a paced client writes next. */
	double busy, due;
	/* The first and the second column of the last row that the client has received. */
	long integer;
	char text[MAX_TEXT];
};

struct backend {
	const char *begin;
	void (*open)(struct client *, const char *target);
	void (*script)(struct client *, const char *sql);
	/* Prepares `sql` if the slot is still empty, runs the slot's statement, and fetches all rows. */
	void (*run)(struct client *, int slot, const char *sql, const dqlitepy_value *values, int count);
	void (*close)(struct client *);
};

struct load {
	const struct backend *backend;
	/* `parameter` is YCSB's percentage of updates, a number of columns, rows or reads, or a client's rate. */
	long parameter, records, clients;
};

typedef void transaction(const struct load *, struct client *);

extern const struct backend LIBRARY, SQLITE, POSTGRESQL;
extern dqlitepy_handle node;
/* Empty, unless the node and its sessions come from dqlitepy_open. */
extern char uri[];
/* A build that is given as --earlier may lack it. */
#pragma weak dqlitepy_open

transaction *find_transaction(const char *name);
double now(void);
_Noreturn void fail(const char *why);
/* Ends the process if the library's code is an error, and otherwise returns it. */
int must(int code);
