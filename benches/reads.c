/*
 * Reads on the leader and on other members, each in a process of its own on this host.
 *
 *   reads DIRECTORY [SECONDS] [MEMBERS]
 *
 * Prints medians of single reads, how many reads per second all members serve together, and what readers cost a writer.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "dqlitepy.h"

enum { MOST = 9, ROWS = 1000, SAMPLES = 2000000 };

static const char *const modes[] = { "leader", "linearizable", "bounded" };

struct member {
	FILE *in, *out;
	char address[40];
};

static struct member members[MOST];
static char list[MOST * 40];

static void must(const char *what, int code)
{
	if (code != DQLITEPY_OK) {
		fprintf(stderr, "reads: %s: code %d: %s\n", what, code, dqlitepy_last_error());
		exit(1);
	}
}

static double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static double processor_time(void)
{
	struct rusage usage;
	getrusage(RUSAGE_SELF, &usage);
	return (double)(usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) +
	       (double)(usage.ru_utime.tv_usec + usage.ru_stime.tv_usec) / 1e6;
}

/* ---- a member's process: obeys lines on stdin ---- */

static int by_size(const void *a, const void *b)
{
	double x = *(const double *)a, y = *(const double *)b;
	return (x > y) - (x < y);
}

static void read_once(dqlitepy_handle session, const char *sql)
{
	dqlitepy_handle rows;
	must(sql, dqlitepy_session_query(session, sql, -1, &rows));
	while (dqlitepy_rows_step(rows) == DQLITEPY_ROW) {
	}
	dqlitepy_rows_close(rows);
}

/* Does the same for some seconds, and prints how often, the median, and the processor time that the process has used. */
static void measure(dqlitepy_handle session, const char *sql, double seconds)
{
	static double samples[SAMPLES];
	size_t count = 0;
	int writes = strncmp(sql, "SELECT", 6) != 0;
	double began = now(), used = processor_time(), before = began;
	while (before < began + seconds) {
		if (writes) {
			must(sql, dqlitepy_session_exec(session, sql, -1, NULL, NULL));
		} else {
			read_once(session, sql);
		}
		double after = now();
		samples[count++ % SAMPLES] = after - before;
		before = after;
	}
	size_t kept = count < SAMPLES ? count : SAMPLES;
	qsort(samples, kept, sizeof *samples, by_size);
	printf("%f %f %f\n", (double)count / (before - began), samples[kept / 2] * 1e6, processor_time() - used);
}

static void serve(int number, const char *directory)
{
	char line[300], path[4000];
	dqlitepy_handle node, session;
	prctl(PR_SET_PDEATHSIG, SIGKILL);
	snprintf(path, sizeof path, "%s/%d", directory, number);
	must("create", dqlitepy_node_create_with_cluster((uint64_t)number + 1, members[number].address, path, list, &node));
	must("sticky leader", dqlitepy_node_set_sticky_leader(node, 1));
	must("start", dqlitepy_node_start(node));
	must("session", dqlitepy_session_open(node, "bench.db", &session));
	puts("ready");
	fflush(stdout);
	while (fgets(line, sizeof line, stdin) != NULL) {
		int mode, used = 0;
		double seconds;
		line[strcspn(line, "\n")] = 0;
		if (sscanf(line, "%d %lf %n", &mode, &seconds, &used) == 2) {
			must("mode", dqlitepy_session_set_read_mode(session, mode, 500));
			measure(session, line + used, seconds);
		} else if (strcmp(line, "leader") == 0) {
			char *address = NULL;
			must("leader", dqlitepy_session_leader(session, &address));
			puts(address);
			dqlitepy_free(address);
		} else {
			must(line, dqlitepy_session_exec(session, line, -1, NULL, NULL));
			puts("done");
		}
		fflush(stdout);
	}
	exit(0);
}

/* ---- the parent ---- */

static void free_address(char address[40])
{
	struct sockaddr_in place = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	socklen_t size = sizeof place;
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (fd < 0 || bind(fd, (struct sockaddr *)&place, size) != 0 || getsockname(fd, (struct sockaddr *)&place, &size) != 0) {
		perror("reads: no free port");
		exit(1);
	}
	snprintf(address, 40, "127.0.0.1:%d", ntohs(place.sin_port));
	close(fd);
}

static void start(int number, const char *directory)
{
	int to[2], from[2];
	if (pipe(to) != 0 || pipe(from) != 0) {
		perror("reads: pipe");
		exit(1);
	}
	if (fork() == 0) {
		dup2(to[0], 0);
		dup2(from[1], 1);
		for (int fd = 3; fd < 100; fd++) {
			close(fd);
		}
		serve(number, directory);
	}
	close(to[0]);
	close(from[1]);
	members[number].in = fdopen(to[1], "w");
	members[number].out = fdopen(from[0], "r");
}

static void tell(int member, const char *line)
{
	fprintf(members[member].in, "%s\n", line);
	fflush(members[member].in);
}

static const char *hear(int member)
{
	static char line[300];
	if (fgets(line, sizeof line, members[member].out) == NULL) {
		fprintf(stderr, "reads: member %d has ended\n", member + 1);
		exit(1);
	}
	line[strcspn(line, "\n")] = 0;
	return line;
}

struct result {
	double rate, median, processor;
};

static void begin(int member, int mode, double seconds, const char *sql)
{
	char line[300];
	snprintf(line, sizeof line, "%d %f %s", mode, seconds, sql);
	tell(member, line);
}

static struct result end(int member)
{
	struct result result;
	if (sscanf(hear(member), "%lf %lf %lf", &result.rate, &result.median, &result.processor) != 3) {
		exit(1);
	}
	return result;
}

static int find_leader(int count)
{
	tell(0, "leader");
	const char *address = hear(0);
	for (int i = 0; i < count; i++) {
		if (strcmp(members[i].address, address) == 0) {
			return i;
		}
	}
	exit(1);
}

/* In turns, so that what else the machine does meets all of them; the median of the rounds. */
static void compare_latencies(int leader, int follower, double seconds)
{
	enum { ROUNDS = 7 };
	static const char *const reads[] = { "SELECT 1", "SELECT v FROM t WHERE id = 500" };
	printf("%-34s %14s %14s %14s %14s\n", "median, us", "leader's own", "leader", "linearizable", "bounded");
	for (int kind = 0; kind < 2; kind++) {
		double found[4][ROUNDS];
		for (int round = 0; round < ROUNDS; round++) {
			begin(leader, DQLITEPY_READ_LEADER, seconds / ROUNDS, reads[kind]);
			found[0][round] = end(leader).median;
			for (int mode = 0; mode < 3; mode++) {
				begin(follower, mode, seconds / ROUNDS, reads[kind]);
				found[mode + 1][round] = end(follower).median;
			}
		}
		printf("%-34s", reads[kind]);
		for (int i = 0; i < 4; i++) {
			qsort(found[i], ROUNDS, sizeof(double), by_size);
			printf(" %14.1f", found[i][ROUNDS / 2]);
		}
		printf("\n");
	}
}

static void compare_members(int count, double seconds)
{
	printf("\n%-34s", "reads per second, readers on");
	for (int readers = 1; readers <= count; readers++) {
		printf(" %8d", readers);
	}
	printf(" members\n");
	for (int mode = 0; mode < 3; mode++) {
		printf("%-34s", modes[mode]);
		for (int readers = 1; readers <= count; readers++) {
			double sum = 0;
			for (int i = 0; i < readers; i++) {
				begin(i, mode, seconds, "SELECT v FROM t WHERE id = 500");
			}
			for (int i = 0; i < readers; i++) {
				sum += end(i).rate;
			}
			printf(" %8.0f", sum);
			fflush(stdout);
		}
		printf("\n");
	}
}

/* Readers pause between reads by reading through a session of their own; the writer's rate counts per second of its processor. */
static void compare_writes(int count, int leader, double seconds)
{
	double alone = 0, beside = 0;
	for (int round = 0; round < 3; round++) {
		begin(leader, 0, seconds, "UPDATE t SET v = v + 1 WHERE id = 7");
		struct result result = end(leader);
		alone += result.rate * seconds / result.processor;
		begin(leader, 0, seconds, "UPDATE t SET v = v + 1 WHERE id = 7");
		for (int i = 0; i < count; i++) {
			if (i != leader) {
				begin(i, DQLITEPY_READ_BOUNDED, seconds, "SELECT v FROM t WHERE id = 500");
			}
		}
		result = end(leader);
		beside += result.rate * seconds / result.processor;
		for (int i = 0; i < count; i++) {
			if (i != leader) {
				end(i);
			}
		}
	}
	printf("\nwrites per second of the leader's processor time, while all others read: %.2f of those without readers\n", beside / alone);
}

int main(int argc, char **argv)
{
	const char *directory = argc > 1 ? argv[1] : NULL;
	double seconds = argc > 2 ? atof(argv[2]) : 2;
	int count = argc > 3 ? atoi(argv[3]) : 3;
	if (directory == NULL || seconds <= 0 || count < 2 || count > MOST) {
		fprintf(stderr, "usage: reads DIRECTORY [SECONDS] [MEMBERS]\n");
		return 2;
	}
	for (int i = 0; i < count; i++) {
		free_address(members[i].address);
		strcat(strcat(list, i > 0 ? "," : ""), members[i].address);
	}
	for (int i = 0; i < count; i++) {
		start(i, directory);
	}
	for (int i = 0; i < count; i++) {
		hear(i);
	}
	tell(0, "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, v INTEGER); CREATE INDEX t_v ON t(v);"
		"INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 "
		"FROM n WHERE i < 1000) SELECT i, i FROM n");
	hear(0);
	int leader = find_leader(count);
	compare_latencies(leader, (leader + 1) % count, seconds);
	compare_members(count, seconds);
	compare_writes(count, leader, seconds);
	return 0;
}
