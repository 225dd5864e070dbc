/*
 * Runs the commands on its standard input (see compare.py).
 *   compare node ID PORT DIR   one node of libdqlitepy on loopback, with the load in the same process
 *   compare etcd PORT          a small gRPC client for one etcd member on loopback
 *   compare client ADDRESSES   sessions to the nodes of other processes
 *   compare http HOST PORT REQUEST EXPECTED   repeats this HTTP request, whose answer must contain the expected text
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "dqlitepy.h"

enum { ROWS = 1000, MOST = 64 };
enum work { WRITE, LOCAL, LINEARIZABLE };

struct worker {
	pthread_t thread;
	dqlitepy_handle session, insert, select;
	int fd;
	uint32_t stream;
	float *times;
	size_t count, room;
};

static struct worker workers[MOST];
static char uri[4096];
static int etcd_port;
static const char *addresses, *http_request, *http_expected;
static struct sockaddr_in server;
static enum work work;
static double end;
static atomic_long next_key = 1;

static double now(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

#define CHECK(ok) \
	do { \
		if (!(ok)) { \
			char *why = dqlitepy_last_error(); \
			fprintf(stderr, "compare: line %d: %s\n", __LINE__, why ? why : #ok); \
			_exit(1); \
		} \
	} while (0)

/* ---- libdqlitepy ---- */

static void open_session(dqlitepy_handle *session)
{
	CHECK(!(addresses ? dqlitepy_session_open_addresses(addresses, "bench.db", session) : dqlitepy_open(uri, session)));
}

static void sql_open(struct worker *w)
{
	open_session(&w->session);
	CHECK(!dqlitepy_session_prepare(w->session, "INSERT INTO bench(a, b) VALUES (?, ?)", -1, &w->insert, NULL));
	CHECK(!dqlitepy_session_prepare(w->session, "SELECT a, b FROM bench WHERE id = ?", -1, &w->select, NULL));
}

static void sql_once(struct worker *w, int64_t n)
{
	int64_t value, id = n * 7919 % ROWS + 1;
	if (work == WRITE) {
		CHECK(!dqlitepy_statement_bind_int64(w->insert, 1, n) && !dqlitepy_statement_bind_text(w->insert, 2, "text value", -1));
		CHECK(!dqlitepy_statement_exec(w->insert, NULL, &value) && value == 1);
		return;
	}
	dqlitepy_handle rows;
	const char *text;
	uint64_t size;
	CHECK(!dqlitepy_statement_bind_int64(w->select, 1, id) && !dqlitepy_statement_query(w->select, &rows));
	CHECK(dqlitepy_rows_step(rows) == DQLITEPY_ROW && !dqlitepy_rows_column_int64(rows, 0, &value) && value == id);
	CHECK(!dqlitepy_rows_column_text(rows, 1, &text, &size) && size == 10 && !memcmp(text, "text value", 10));
	CHECK(dqlitepy_rows_step(rows) == DQLITEPY_DONE && !dqlitepy_rows_close(rows));
}

static void sql_state(const char *address)
{
	dqlitepy_handle client;
	char *json, *leader;
	int voters = 0;
	CHECK(!dqlitepy_client_create(address, &client) && !dqlitepy_client_cluster(client, &json) && !dqlitepy_client_leader(client, &leader));
	for (const char *at = json; (at = strstr(at, "\"role\"")) != NULL; at++)
		voters += at[strcspn(at, "0123456789")] == '0';
	printf("%d %d\n", voters, !strcmp(leader, address));
	dqlitepy_free(json);
	dqlitepy_free(leader);
	dqlitepy_client_close(client);
}

/* Counts in the node's own copy. */
static void sql_count(dqlitepy_handle session)
{
	dqlitepy_handle rows;
	int64_t count = -1;
	CHECK(!dqlitepy_session_set_read_mode(session, DQLITEPY_READ_LINEARIZABLE | DQLITEPY_READ_LOCAL_ONLY, 0));
	if (!dqlitepy_session_query(session, "SELECT count(*) FROM bench", -1, &rows)) {
		CHECK(dqlitepy_rows_step(rows) == DQLITEPY_ROW && !dqlitepy_rows_column_int64(rows, 0, &count));
		dqlitepy_rows_close(rows);
	}
	printf("%lld\n", (long long)count);
}

/* ---- HTTP/1.1 on connections that stay open ---- */

static void set_server(const char *host, int port)
{
	server = (struct sockaddr_in){ .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = inet_addr(host) };
}

static void tcp_open(struct worker *w)
{
	int yes = 1;
	w->fd = socket(AF_INET, SOCK_STREAM, 0);
	CHECK(!connect(w->fd, (struct sockaddr *)&server, sizeof server) && !setsockopt(w->fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes));
}

static bool is_whole_answer(const char *text)
{
	static const char header[] = "content-length:";
	const char *gap = strstr(text, "\r\n\r\n"), *length = strcasestr(text, header);
	if (!gap)
		return false;
	/* A chunked body ends with another empty line. */
	return length ? strlen(gap + 4) == strtoul(length + strlen(header), NULL, 10) : strstr(gap + 4, "\r\n\r\n") != NULL;
}

/* Replaces ######## in the request by a new number. */
static void http_once(struct worker *w, int64_t n)
{
	(void)n;
	char text[4096];
	int before = (int)strcspn(http_request, "#");
	int size = http_request[before] ?
			   snprintf(text, sizeof text, "%.*s%ld%s", before, http_request, 10000000 + next_key++, http_request + before + 8) :
			   snprintf(text, sizeof text, "%s", http_request);
	CHECK(size < (int)sizeof text && write(w->fd, text, size) == size);
	size_t have = 0;
	do {
		ssize_t got = read(w->fd, text + have, sizeof text - 1 - have);
		CHECK(got > 0);
		text[have += got] = 0;
	} while (!is_whole_answer(text));
	if (!strstr(text, http_expected)) {
		fprintf(stderr, "compare: unexpected answer: %s\n", text);
		_exit(1);
	}
}

/* ---- etcd: unary gRPC over HTTP/2, one call at a time on each connection ---- */

enum { DATA = 0, HEADERS = 1, RESET = 3, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW = 8 };

static ssize_t frame(unsigned char *out, int type, int flags, uint32_t stream, const void *body, size_t size)
{
	unsigned char head[9] = { 0, size >> 8, size, type, flags, stream >> 24, stream >> 16, stream >> 8, stream };
	memcpy(out, head, 9);
	memcpy(out + 9, body, size);
	return 9 + (ssize_t)size;
}

static void etcd_open(struct worker *w)
{
	unsigned char out[64] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
	tcp_open(w);
	ssize_t size = 24 + frame(out + 24, SETTINGS, 0, 0, "", 0);
	size += frame(out + size, WINDOW, 0, 0, "\x70\0\0\0", 4);
	CHECK(write(w->fd, out, size) == size);
	w->stream = 1;
}

static void etcd_once(struct worker *w, int64_t n)
{
	unsigned char out[512], in[4096];
	char headers[128], message[64] = { 0 };
	const char *path = work == WRITE ? "/etcdserverpb.KV/Put" : "/etcdserverpb.KV/Range";
	int h = sprintf(headers, "\x83\x86\x04%c%s\x01\x09localhost\x0f\x10\x10" "application/grpc", (int)strlen(path), path);
	long key = work == WRITE ? next_key++ : n * 7919 % ROWS + 1;
	int m = sprintf(message + 5, "\x0a\x0bk%d%09ld%s", etcd_port % 10 * (key > ROWS), key,
			work == WRITE ? "\x12\x0atext value" : work == LOCAL ? "\x38\x01" : "");
	message[4] = (char)m;
	ssize_t size = frame(out, HEADERS, 4, w->stream, headers, h);
	size += frame(out + size, DATA, 1, w->stream, message, 5 + m);
	CHECK(write(w->fd, out, size) == size);
	bool answered = false, ended = false;
	for (size_t have = 0; !ended || have > 0;) {
		ssize_t got = read(w->fd, in + have, sizeof in - have);
		CHECK(got > 0);
		have += got;
		for (size_t length; have >= 9 && have >= 9 + (length = in[1] << 8 | in[2]);) {
			int type = in[3], last = in[4] & 1;
			CHECK(type != RESET && type != GOAWAY);
			if ((type == SETTINGS || type == PING) && !last) {
				size = frame(out, type, 1, 0, in + 9, type == PING ? 8 : 0);
				CHECK(write(w->fd, out, size) == size);
			}
			answered |= type == DATA && (work == WRITE || memmem(in, 9 + length, "text value", 10));
			ended |= type == HEADERS && last;
			memmove(in, in + 9 + length, have -= 9 + length);
		}
	}
	CHECK(answered);
	w->stream += 2;
}

/* ---- measuring ---- */

static void *loop(void *data)
{
	struct worker *w = data;
	w->count = 0;
	for (double start; (start = now()) < end; w->count++) {
		(http_request ? http_once : etcd_port ? etcd_once : sql_once)(w, (int64_t)w->count);
		float took = (float)((now() - start) * 1e6);
		if (w->count == w->room)
			w->times = realloc(w->times, (w->room = 2 * w->room + 4096) * sizeof(float));
		w->times[w->count] = took;
	}
	return NULL;
}

static int ascending(const void *a, const void *b)
{
	return (*(float *)a > *(float *)b) - (*(float *)a < *(float *)b);
}

static void measure(int threads, double seconds)
{
	for (int i = 0; i < threads; i++) {
		struct worker *w = &workers[i];
		if (!w->session && !w->fd)
			(http_request ? tcp_open : etcd_port ? etcd_open : sql_open)(w);
		int mode = work == WRITE ? DQLITEPY_READ_LEADER :
					   DQLITEPY_READ_LOCAL_ONLY | (work == LOCAL ? DQLITEPY_READ_BOUNDED : DQLITEPY_READ_LINEARIZABLE);
		CHECK(!w->session || !dqlitepy_session_set_read_mode(w->session, mode, work == LOCAL ? 5000 : 0));
	}
	double began = now();
	size_t total = 0;
	float *all = NULL;
	end = began + seconds;
	for (int i = 0; i < threads; i++)
		CHECK(!pthread_create(&workers[i].thread, NULL, loop, &workers[i]));
	for (int i = 0; i < threads; i++)
		pthread_join(workers[i].thread, NULL);
	double wall = now() - began;
	for (int i = 0; i < threads; total += workers[i++].count) {
		all = realloc(all, (total + workers[i].count + 1) * sizeof(float));
		memcpy(all + total, workers[i].times, workers[i].count * sizeof(float));
	}
	CHECK(total > 0);
	qsort(all, total, sizeof(float), ascending);
	printf("%zu %f %f %f\n", total, wall, all[total / 2], all[total * 99 / 100]);
	free(all);
}

int main(int argc, char **argv)
{
	char address[32], members[96], line[96], word[32];
	dqlitepy_handle session = 0;
	setvbuf(stdout, NULL, _IOLBF, 0);
	if (argc == 6) {
		set_server(argv[2], atoi(argv[3]));
		http_request = argv[4];
		http_expected = argv[5];
	} else if (argc == 3 && !strcmp(argv[1], "client")) {
		addresses = argv[2];
		open_session(&session);
	} else if (argc == 3) {
		etcd_port = atoi(argv[2]);
		set_server("127.0.0.1", etcd_port);
		next_key = ROWS + 1;
	} else {
		CHECK(argc == 5);
		int id = atoi(argv[2]), port = atoi(argv[3]);
		sprintf(address, "127.0.0.1:%d", port + id);
		sprintf(members, "127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", port + 1, port + 2, port + 3);
		CHECK(!strpbrk(argv[4], "%&?#"));
		int length = snprintf(uri, sizeof uri, "file:bench.db?dir=%s&address=%s&cluster=%s&sticky_leader=yes", argv[4], address, members);
		CHECK(length > 0 && (size_t)length < sizeof uri);
		open_session(&session);
	}
	puts("up");
	while (fgets(line, sizeof line, stdin)) {
		int threads = 0;
		double seconds = 0;
		sscanf(line, "%31s %d %lf", word, &threads, &seconds);
		if (!strcmp(word, "state")) {
			sql_state(address);
		} else if (!strcmp(word, "count")) {
			sql_count(session);
		} else if (!strcmp(word, "index")) {
			CHECK(!dqlitepy_session_exec(session, "CREATE INDEX by_a ON bench(a); CREATE INDEX by_b ON bench(b)", -1, NULL,
						     NULL));
			puts("done");
		} else if (!strcmp(word, "setup")) {
			CHECK(!dqlitepy_session_exec(session,
						     "CREATE TABLE bench(id INTEGER PRIMARY KEY, a INTEGER, b TEXT);"
						     "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) "
						     "INSERT INTO bench SELECT i, i, 'text value' FROM n",
						     -1, NULL, NULL));
			puts("done");
		} else {
			work = !strcmp(word, "write") ? WRITE : !strcmp(word, "local") ? LOCAL : LINEARIZABLE;
			CHECK(threads >= 1 && threads <= MOST);
			measure(threads, seconds);
		}
	}
	_exit(0);
}
