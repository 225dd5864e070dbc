/*
 * Puts any libdqlitepy.so through the same measurements, by its C ABI, and beside it the floor: the same requests as
 * prebuilt bytes on the very engine that the library runs. Both take turns in short blocks, so that what else the machine
 * does meets both. One line of key=value pairs per measurement.
 */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <dlfcn.h>

#include "bench.h"

#define INSERT "INSERT INTO bench(a, b, c) VALUES (1, 'text value 1-22', 3.25)"
#define TABLE "(id INTEGER PRIMARY KEY, a INTEGER, b TEXT, c REAL)"
#define WIDE "(id INTEGER PRIMARY KEY, a INTEGER, b TEXT, c REAL, d TEXT)"
#define FILL                                                                                                           \
	"INSERT INTO wide(a, b, c, d) WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 100000) "  \
	"SELECT n * 7, 'row number ' || n, n * 0.5, 'some more text, the same in each row' FROM s"

/* How long each kind of call is measured. */
static double budget = 0.5;

/* --- One thread, in turns with the floor and with plain SQLite --- */

struct kind {
	const char *name;
	int type;
	const char *sql;
	int block; /* calls in a row */
	int warm;  /* calls that do not count */
	bool inside; /* each block is a transaction, whose begin and end do not count */
	bool plain;  /* SQLite does the same work, which a result as JSON is not */
};

static const struct kind kinds[] = {
	{ "select1", QUERY_SQL, "SELECT 1", 200, 500, false, true },
	{ "insert", EXEC_SQL, INSERT, 20, 100, false, true },
	{ "insert_orm", EXEC_SQL, "INSERT INTO t(a, b, c) VALUES ('text value 1-22', 3.25, 1)", 20, 100, false, true },
	{ "insert_inside", EXEC_SQL, INSERT, 50, 200, true, true },
	{ "insert_1mb", EXEC_SQL, "REPLACE INTO large VALUES (1, randomblob(1000000))", 2, 2, false, true },
	{ "rows_10", QUERY_SQL, "SELECT id, a, b, c, d FROM wide LIMIT 10", 50, 50, false, false },
	{ "rows_10000", QUERY_SQL, "SELECT id, a, b, c, d FROM wide LIMIT 10000", 2, 2, false, false },
	{ "rows_100000", QUERY_SQL, "SELECT id, a, b, c, d FROM wide", 1, 1, false, false },
	{ .name = NULL },
};

static void call_library(const struct library *library, handle node, const struct kind *kind)
{
	if (kind->type == EXEC_SQL) {
		run(library, node, kind->sql);
	} else {
		char *json;
		must(library, kind->sql, library->node_query(node, kind->sql, &json));
		library->free(json);
	}
}

enum { LIBRARY, FLOOR, PLAIN, SUBJECTS };

/* The subjects take turns. The floor and plain SQLite may be missing. */
struct subjects {
	const struct library *library;
	handle node;
	struct wire *wire;
	const struct plain *plain;
};

static bool takes_part(const struct subjects *all, int subject, const struct kind *kind)
{
	return subject == LIBRARY || (subject == FLOOR ? all->wire != NULL : all->plain != NULL && kind->plain);
}

static void call(const struct subjects *all, int subject, const struct kind *kind)
{
	if (subject == LIBRARY) {
		call_library(all->library, all->node, kind);
	} else if (subject == PLAIN) {
		(kind->type == EXEC_SQL ? plain_run : plain_query)(all->plain, kind->sql);
	} else {
		struct request request;
		wire_request(&request, kind->type, kind->sql);
		wire_call(all->wire, &request);
	}
}

static void control(const struct subjects *all, int subject, const struct kind *kind, const char *sql)
{
	if (kind->inside) {
		call(all, subject, &(struct kind){ .type = EXEC_SQL, .sql = sql });
	}
}

static void turns(const struct subjects *all, const struct kind *kind)
{
	static const char *const names[SUBJECTS] = { "library", "floor", "sqlite" };
	struct timing timing[SUBJECTS] = { 0 };
	double end = 0;
	for (int round = 0; round == 0 || now() < end; round++) {
		/* The first round warms up. */
		int calls = round == 0 ? kind->warm : kind->block;
		for (int subject = 0; subject < SUBJECTS; subject++) {
			if (!takes_part(all, subject, kind)) {
				continue;
			}
			control(all, subject, kind, "BEGIN");
			double began = now(), cpu = cpu_time();
			for (int i = 0; i < calls; i++) {
				double t = now();
				call(all, subject, kind);
				if (round > 0) {
					timing_add(&timing[subject], now() - t);
				}
			}
			if (round > 0) {
				timing[subject].wall += now() - began;
				timing[subject].cpu += cpu_time() - cpu;
			}
			control(all, subject, kind, "COMMIT");
		}
		end = round == 0 ? now() + budget : end;
	}
	for (int subject = 0; subject < SUBJECTS; subject++) {
		timing_print(&timing[subject], kind->name, names[subject], "");
	}
}

/* --- Many threads, on one handle or each with a session --- */

struct crowd {
	const struct library *library;
	handle node;
	const char *sql;
	bool reads, sessions;
	double end;
};

struct member {
	const struct crowd *crowd;
	pthread_t thread;
	struct timing timing;
	long refused;
};

static void *member_main(void *arg)
{
	struct member *member = arg;
	const struct crowd *crowd = member->crowd;
	handle session = 0;
	double t;
	if (crowd->sessions) {
		must(crowd->library, "session", crowd->library->session_open(crowd->node, "bench.db", &session));
	}
	while ((t = now()) < crowd->end) {
		int64_t id, changed;
		char *json;
		int rc = crowd->reads	 ? crowd->library->node_query(crowd->node, crowd->sql, &json) :
			 crowd->sessions ? crowd->library->session_exec(session, crowd->sql, -1, &id, &changed) :
					   crowd->library->node_exec(crowd->node, crowd->sql, &id, &changed);
		if (rc != 0) {
			member->refused++;
			continue;
		}
		if (crowd->reads) {
			crowd->library->free(json);
		}
		timing_add(&member->timing, now() - t);
	}
	if (crowd->sessions) {
		crowd->library->session_close(session);
	}
	return NULL;
}

static void threads(const struct library *library, handle node, const char *name, const char *sql, bool sessions, int count)
{
	struct crowd crowd = { library, node, sql, strncmp(sql, "SELECT", 6) == 0, sessions, now() + budget };
	struct member members[64] = { 0 };
	struct timing all = { 0 };
	double t0 = now(), c0 = cpu_time();
	long refused = 0;
	char extra[64];
	for (int i = 0; i < count; i++) {
		members[i].crowd = &crowd;
		if (pthread_create(&members[i].thread, NULL, member_main, &members[i]) != 0) {
			die(name, "no thread is left");
		}
	}
	for (int i = 0; i < count; i++) {
		pthread_join(members[i].thread, NULL);
		refused += members[i].refused;
		for (size_t k = 0; k < members[i].timing.count; k++) {
			timing_add(&all, members[i].timing.seconds[k]);
		}
		free(members[i].timing.seconds);
	}
	all.wall = now() - t0;
	all.cpu = cpu_time() - c0;
	snprintf(extra, sizeof extra, " refused=%ld", refused);
	timing_print(&all, name, "library", extra);
}

static void threads_on_one_handle(const struct library *library, handle node)
{
	threads(library, node, "select1_1thread", "SELECT 1", false, 1);
	threads(library, node, "select1_8threads", "SELECT 1", false, 8);
	threads(library, node, "insert_1thread", INSERT, false, 1);
	threads(library, node, "insert_8threads", INSERT, false, 8);
}

/* Past the first segments of the log, so slowly that it is no load: what is measured is a node that has run for a while. */
static void run_in_log(const struct library *library, handle node)
{
	run(library, node, "CREATE TABLE warm (a BLOB)");
	for (int i = 0; i < 8; i++) {
		run(library, node, "INSERT INTO warm VALUES (zeroblob(8000000))");
		run(library, node, "DELETE FROM warm");
		usleep(150 * 1000);
	}
	run(library, node, "DROP TABLE warm");
}

static int mode_calls(const struct library *library, const char *dir)
{
	char address[64];
	handle node = node_up(library, dir, address);
	struct wire connection;
	struct plain sqlite;
	struct subjects all = { library, node, wire_connect_local(&connection) ? &connection : NULL, NULL };
	run(library, node, "CREATE TABLE bench " TABLE);
	run(library, node, "CREATE TABLE large (id INTEGER PRIMARY KEY, a BLOB)");
	run(library, node, ORM_TABLE);
	run_in_log(library, node);
	if (all.wire != NULL) {
		wire_open(all.wire, "bench.db");
	}
	if (getenv("BENCH_SQLITE") != NULL) {
		plain_open(&sqlite, getenv("BENCH_SQLITE"), dir);
		plain_run(&sqlite, "CREATE TABLE bench " TABLE);
		plain_run(&sqlite, "CREATE TABLE large (id INTEGER PRIMARY KEY, a BLOB)");
		plain_run(&sqlite, ORM_TABLE);
		all.plain = &sqlite;
	}
	for (const struct kind *kind = kinds; kind->name != NULL; kind++) {
		if (strcmp(kind->name, "rows_10") == 0) {
			run(library, node, "CREATE TABLE wide " WIDE);
			run(library, node, FILL);
		}
		turns(&all, kind);
	}
	if (all.wire != NULL) {
		wire_close(all.wire);
	}
	if (all.plain != NULL) {
		sqlite.close(sqlite.db);
	}
	threads_on_one_handle(library, node);
	if (library->session_open != NULL) {
		threads(library, node, "insert_1session", INSERT, true, 1);
		threads(library, node, "insert_32sessions", INSERT, true, 32);
	}
	library->node_stop(node);
	library->node_destroy(node);
	return 0;
}

/* --- What it costs to be there --- */

static int mode_start(const char *path, const char *dir)
{
	struct library library;
	struct stat file;
	char address[64];
	long memory = process_status("VmRSS"), threads_before = process_status("Threads");
	double t0 = now();
	library_load(&library, path);
	double t1 = now();
	library.version_number();
	double t2 = now();
	long loaded_memory = process_status("VmRSS"), loaded_threads = process_status("Threads");
	double t3 = now();
	handle node = node_up(&library, dir, address);
	run(&library, node, "CREATE TABLE bench " TABLE);
	run(&library, node, INSERT);
	double t4 = now();
	/* The node looks at its members half a second after the start, and then every few seconds. */
	sleep(2);
	double c0 = cpu_time(), idle = now();
	sleep(5);
	printf("start library_bytes=%ld load_us=%.1f load_threads=%ld load_kb=%ld first_write_us=%.1f idle_kb=%ld "
	       "idle_threads=%ld idle_cpu_us_s=%.1f",
	       stat(path, &file) == 0 ? (long)file.st_size : -1, (t2 - t0) * 1e6, loaded_threads - threads_before,
	       loaded_memory - memory, (t4 - t3) * 1e6, process_status("VmRSS") - memory, process_status("Threads"),
	       (cpu_time() - c0) / (now() - idle) * 1e6);
	double t5 = now();
	must(&library, "stop", library.node_stop(node));
	printf(" stop_us=%.1f dlopen_us=%.1f\n", (now() - t5) * 1e6, (t1 - t0) * 1e6);
	library.node_destroy(node);
	return 0;
}

static int mode_memory(const struct library *library, const char *dir)
{
	char address[64], *json;
	handle node = node_up(library, dir, address);
	run(library, node, "CREATE TABLE wide " WIDE);
	run(library, node, FILL);
	long filled = process_status("VmRSS"), fill_peak = process_status("VmHWM");
	peak_memory_reset();
	for (int i = 0; i < 3; i++) {
		must(library, "query", library->node_query(node, "SELECT id, a, b, c, d FROM wide", &json));
		library->free(json);
	}
	long peak = process_status("VmHWM");
	printf("memory filled_kb=%ld fill_peak_kb=%ld query_peak_kb=%ld query_adds_kb=%ld after_kb=%ld\n", filled, fill_peak,
	       peak, peak - filled, process_status("VmRSS"));
	library->node_stop(node);
	library->node_destroy(node);
	return 0;
}

/* So many calls of one kind and nothing else, for tools that count instructions. */
static int mode_count(const struct library *library, const char *dir, const char *name, const char *count)
{
	char address[64];
	handle node = node_up(library, dir, address);
	run(library, node, "CREATE TABLE bench " TABLE);
	run(library, node, "CREATE TABLE wide " WIDE);
	if (strncmp(name, "rows", 4) == 0) {
		run(library, node, FILL);
	}
	for (const struct kind *kind = kinds; kind->name != NULL; kind++) {
		for (int i = 0; strcmp(kind->name, name) == 0 && i < atoi(count); i++) {
			if (kind->inside && i % kind->block == 0) {
				run(library, node, i == 0 ? "BEGIN" : "ROLLBACK; BEGIN");
			}
			call_library(library, node, kind);
		}
	}
	library->node_stop(node);
	library->node_destroy(node);
	return 0;
}

/* --- From outside --- */

/* A node until standard input ends, of the leader's cluster if one is named; its address goes to standard output. */
static int mode_serve(const struct library *library, const char *dir, const char *leader)
{
	char address[64];
	handle node;
	if (leader != NULL) {
		node = node_beside(library, dir, leader, address);
		must(library, "join", library->node_start(node));
	} else {
		node = node_up(library, dir, address);
		run(library, node, "CREATE TABLE bench " TABLE);
	}
	puts(address);
	fflush(stdout);
	while (getchar() != EOF) {
	}
	library->node_stop(node);
	library->node_destroy(node);
	return 0;
}

/* Takes turns: a bare connection to each of the addresses, and the library's own client to the first one. */
static int mode_remote(const struct library *library, int count, char **addresses)
{
	enum { BLOCK = 200, MOST = 4, ROW = 200 };
	struct wire wires[MOST];
	struct timing bare[MOST] = { 0 }, ours = { 0 };
	struct request request;
	handle session, rows;
	bool has_client = library->session_open_addresses != NULL;
	wire_request(&request, QUERY_SQL, "SELECT 1");
	for (int i = 0; i < count && i < MOST; i++) {
		wire_connect(&wires[i], addresses[i]);
		wire_open(&wires[i], "bench.db");
	}
	if (has_client) {
		must(library, "session", library->session_open_addresses(addresses[0], "bench.db", &session));
	}
	double end = now() + budget * (count + 1);
	for (bool warm = false; !warm || now() < end; warm = true) {
		for (int i = 0; i < count && i < MOST; i++) {
			double began = now(), c0 = cpu_time();
			for (int k = 0; k < BLOCK; k++) {
				double t = now();
				wire_call(&wires[i], &request);
				if (warm) {
					timing_add(&bare[i], now() - t);
				}
			}
			bare[i].wall += warm ? now() - began : 0;
			bare[i].cpu += warm ? cpu_time() - c0 : 0;
		}
		double began = now(), c0 = cpu_time();
		for (int k = 0; k < BLOCK && has_client; k++) {
			double t = now();
			must(library, "query", library->session_query(session, "SELECT 1", -1, &rows));
			while (library->rows_step(rows) == ROW) {
			}
			library->rows_close(rows);
			if (warm) {
				timing_add(&ours, now() - t);
			}
		}
		ours.wall += warm ? now() - began : 0;
		ours.cpu += warm ? cpu_time() - c0 : 0;
	}
	timing_print(&ours, "remote_select1", "library", "");
	for (int i = 0; i < count && i < MOST; i++) {
		timing_print(&bare[i], "remote_select1", i == 0 ? "bare" : "floor", "");
		wire_close(&wires[i]);
	}
	if (has_client) {
		library->session_close(session);
	}
	return 0;
}

/* Makes voters of bare engines, the ids 2, 3, ..., in the cluster of the first. */
static int mode_add(const struct library *library, int count, char **addresses)
{
	handle client;
	must(library, "client", library->client_create(addresses[0], &client));
	for (int i = 1; i < count; i++) {
		must(library, "add", library->client_add(client, (uint64_t)i + 1, addresses[i]));
	}
	library->client_close(client);
	return 0;
}

/* Takes turns: bare connections to the leaders of two clusters, the library's first. */
static int mode_replicated(char **addresses)
{
	enum { BLOCK = 50, SUBJECTS = 2 };
	const char *who[SUBJECTS] = { "bare", "floor" };
	struct wire wires[SUBJECTS];
	struct timing timing[SUBJECTS] = { 0 };
	struct request request, create;
	wire_request(&create, EXEC_SQL, "CREATE TABLE IF NOT EXISTS bench " TABLE);
	wire_request(&request, EXEC_SQL, INSERT);
	for (int i = 0; i < SUBJECTS; i++) {
		wire_connect(&wires[i], addresses[i]);
		wire_open(&wires[i], "bench.db");
		wire_call(&wires[i], &create);
	}
	double end = now() + budget * SUBJECTS;
	for (bool warm = false; !warm || now() < end; warm = true) {
		for (int i = 0; i < SUBJECTS; i++) {
			double began = now(), c0 = cpu_time();
			for (int k = 0; k < BLOCK; k++) {
				double t = now();
				wire_call(&wires[i], &request);
				if (warm) {
					timing_add(&timing[i], now() - t);
				}
			}
			timing[i].wall += warm ? now() - began : 0;
			timing[i].cpu += warm ? cpu_time() - c0 : 0;
		}
	}
	for (int i = 0; i < SUBJECTS; i++) {
		timing_print(&timing[i], "replicated_insert", who[i], "");
		wire_close(&wires[i]);
	}
	return 0;
}

int main(int argc, char **argv)
{
	struct library library;
	const char *mode = argc > 3 ? argv[1] : "";
	if (getenv("BENCH_SECONDS") != NULL) {
		budget = atof(getenv("BENCH_SECONDS"));
	}
	if (strcmp(mode, "start") == 0) {
		return mode_start(argv[2], argv[3]);
	}
	if (argc > 3) {
		library_load(&library, argv[2]);
	}
	if (strcmp(mode, "calls") == 0) {
		return mode_calls(&library, argv[3]);
	}
	if (strcmp(mode, "memory") == 0) {
		return mode_memory(&library, argv[3]);
	}
	if (strcmp(mode, "count") == 0 && argc == 6) {
		return mode_count(&library, argv[3], argv[4], argv[5]);
	}
	if (strcmp(mode, "serve") == 0) {
		return mode_serve(&library, argv[3], argc > 4 ? argv[4] : NULL);
	}
	if (strcmp(mode, "remote") == 0) {
		return mode_remote(&library, argc - 3, argv + 3);
	}
	if (strcmp(mode, "add") == 0) {
		return mode_add(&library, argc - 3, argv + 3);
	}
	if (strcmp(mode, "replicated") == 0 && argc == 5) {
		return mode_replicated(argv + 3);
	}
	if (strcmp(mode, "batch") == 0 && argc == 5) {
		return mode_batch(&library, argv[3], atol(argv[4]));
	}
	if (strcmp(mode, "growth") == 0) {
		return mode_growth(&library, argv[3], argc - 4, argv + 4);
	}
	if (strcmp(mode, "connections") == 0) {
		return mode_connections(&library, argv[3], argc - 4, argv + 4);
	}
	if (strcmp(mode, "cluster") == 0) {
		return mode_cluster(&library, argv[3], argc - 4, argv + 4);
	}
	if (strcmp(mode, "values") == 0) {
		return mode_values(&library, argv[3], argc - 4, argv + 4);
	}
	if (strcmp(mode, "results") == 0) {
		return mode_results(&library, argv[3], argc - 4, argv + 4);
	}
	if (strcmp(mode, "setting") == 0) {
		return mode_setting(&library, argv[3], argc - 4, argv + 4);
	}
	fprintf(stderr, "usage: driver start|calls|memory|serve LIBRARY DIRECTORY, driver serve LIBRARY DIRECTORY LEADER,\n"
			"driver remote|add LIBRARY ADDRESS..., driver replicated LIBRARY LEADER LEADER,\n"
			"driver count LIBRARY DIRECTORY KIND CALLS, or driver batch|growth|connections|cluster|values|results LIBRARY DIRECTORY NUMBER...,\n"
			"or driver setting LIBRARY DIRECTORY MEGABYTES [THRESHOLD TRAILING|uncompressed]\n"
			"BENCH_SECONDS: how long each kind of call is measured (0.5)\n"
			"BENCH_SQLITE: a libsqlite3.so that takes part in calls\n");
	return 2;
}
