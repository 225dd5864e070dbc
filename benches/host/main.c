/*
 * Arguments: "open", "memory", "file" or "packed" with ADDRESS FOLDER MEMBERS, "uri" with a URI, "sqlite" with FILE, or "postgres" with
 * CONNINFO.
 * Each line of input is a command, and gets one line of JSON:
 *
 *   script SQL                                    runs the SQL
 *   value SQL                                     returns the query's integer
 *   connect WORKLOAD PARAMETER RECORDS CLIENTS    replaces the clients
 *   run SECONDS TRANSACTIONS                      runs them until either limit, and returns what they have done
 *   pace RATE WRITES                              lets one client write at this rate, and also returns each write's microseconds
 *   wakeups                                       returns how often the process's threads have slept
 *   metric NAME                                   returns a metric of the node
 */
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#include "host.h"

enum { MAX_CLIENTS = 64 };

dqlitepy_handle node;
char uri[8192];

static struct load load;
static struct client clients[MAX_CLIENTS];
static transaction *workload;
static double deadline;
static long limit;
static atomic_long done;

void fail(const char *why)
{
	fprintf(stderr, "host: %s\n", why);
	_exit(1);
}

int must(int code)
{
	if (code != DQLITEPY_OK && code != DQLITEPY_ROW && code != DQLITEPY_DONE) {
		fail(dqlitepy_last_error());
	}
	return code;
}

double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void start_node(const char *mode, const char *address, const char *folder, const char *members)
{
	if (strcmp(mode, "open") == 0) {
		if (strpbrk(folder, "%&?#") != NULL) {
			fail("the folder's name has a character that is special in a URI");
		}
		snprintf(uri, sizeof uri, "file:app.db?dir=%s&address=%s&cluster=%s&require_tls=no&sticky_leader=yes", folder, address, members);
		must(dqlitepy_open(uri, &node));
		return;
	}
	must(dqlitepy_node_create_with_cluster(dqlitepy_generate_node_id(address), address, folder, members, &node));
	must(dqlitepy_node_set_storage(node, strcmp(mode, "memory") == 0 ? DQLITEPY_STORAGE_MEMORY : DQLITEPY_STORAGE_FILE));
	must(dqlitepy_node_set_sticky_leader(node, 1));
	/* An earlier build may lack the function for settings. */
	setenv("DQLITEPY_PACKED_LOG", strcmp(mode, "packed") == 0 ? "yes" : "no", 1);
	must(dqlitepy_node_start(node));
}

static void connect_clients(const char *target, long count)
{
	if (count > MAX_CLIENTS) {
		fail("there are too many clients");
	}
	for (long i = 0; i < load.clients; i++) {
		load.backend->close(&clients[i]);
	}
	load.clients = count;
	for (long i = 0; i < count; i++) {
		clients[i] = (struct client){ .number = i, .seed = { lrand48(), lrand48(), lrand48() } };
		load.backend->open(&clients[i], target);
	}
}

static void *work(void *client)
{
	do {
		workload(&load, client);
	} while (++done < limit && now() < deadline);
	return NULL;
}

static void run_clients(double seconds)
{
	double began = now(), busy = 0;
	long writes = 0;
	deadline = began + seconds;
	done = 0;
	for (long i = 0; i < load.clients; i++) {
		writes -= clients[i].writes;
		clients[i].busy = clients[i].due = 0;
		if (pthread_create(&clients[i].thread, NULL, work, &clients[i]) != 0) {
			fail("a thread did not start");
		}
	}
	for (long i = 0; i < load.clients; i++) {
		pthread_join(clients[i].thread, NULL);
		writes += clients[i].writes;
		busy += clients[i].busy;
	}
	printf("{\"transactions\": %ld, \"writes\": %ld, \"seconds\": %f, \"busy\": %f}\n", (long)done, writes, now() - began, busy);
}

static void pace_client(struct client *client, double rate, long writes)
{
	double began = now();
	long transactions = 0;
	printf("{\"latencies\": [");
	for (long written = 0; written < writes; transactions++) {
		long before = client->writes;
		double start = now();
		workload(&load, client);
		double taken = now() - start;
		if (client->writes > before) {
			printf("%s%.0f", written++ > 0 ? "," : "", taken * 1e6);
			usleep(taken < 1 / rate ? (useconds_t)((1 / rate - taken) * 1e6) : 0);
		}
	}
	printf("], \"transactions\": %ld, \"writes\": %ld, \"seconds\": %f}\n", transactions, writes, now() - began);
}

static void print_metric(const char *name)
{
	char *text, start[80];
	snprintf(start, sizeof start, "\ndqlitepy_node_%.40s{", name);
	must(dqlitepy_node_metrics(node, DQLITEPY_METRICS_PROMETHEUS, &text));
	const char *sample = strstr(text, start);
	printf("%ld\n", sample == NULL ? -1 : atol(strchr(sample, '}') + 1));
	dqlitepy_free(text);
}

static void answer(const char *target, const char *line)
{
	char name[16];
	long count;
	double seconds, rate;
	if (strncmp(line, "script ", 7) == 0 || strncmp(line, "value ", 6) == 0) {
		struct client own = { 0 };
		load.backend->open(&own, target);
		line[0] == 's' ? load.backend->script(&own, line + 7) : load.backend->run(&own, 0, line + 6, NULL, 0);
		load.backend->close(&own);
		printf("%ld\n", own.integer);
	} else if (sscanf(line, "connect %15s %ld %ld %ld", name, &load.parameter, &load.records, &count) == 4) {
		workload = find_transaction(name);
		connect_clients(target, count);
		puts("null");
	} else if (sscanf(line, "run %lf %ld", &seconds, &limit) == 2) {
		run_clients(seconds);
	} else if (sscanf(line, "pace %lf %ld", &rate, &count) == 2) {
		pace_client(&clients[0], rate, count);
	} else if (strcmp(line, "wakeups") == 0) {
		struct rusage usage;
		getrusage(RUSAGE_SELF, &usage);
		printf("%ld\n", usage.ru_nvcsw);
	} else if (strncmp(line, "metric ", 7) == 0) {
		print_metric(line + 7);
	} else {
		fail("there is no such command");
	}
}

int main(int count, char **arguments)
{
	char line[4096];
	if (count == 5) {
		load.backend = &LIBRARY;
		start_node(arguments[1], arguments[2], arguments[3], arguments[4]);
	} else if (count == 3 && strcmp(arguments[1], "uri") == 0) {
		load.backend = &LIBRARY;
		snprintf(uri, sizeof uri, "%s", arguments[2]);
		must(dqlitepy_open(uri, &node));
	} else if (count == 3) {
		load.backend = strcmp(arguments[1], "sqlite") == 0 ? &SQLITE : &POSTGRESQL;
	} else {
		fail("benches/workloads.py starts this program");
	}
	/* With equal seeds, a host would repeat another one's updates, and SQLite does not write what is the same already. */
	srand48(getpid());
	while (fgets(line, sizeof line, stdin) != NULL) {
		line[strcspn(line, "\n")] = '\0';
		answer(arguments[2], line);
		fflush(stdout);
	}
	_exit(0);
}
