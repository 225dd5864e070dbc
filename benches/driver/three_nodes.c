/*
 * Three nodes, each a process with its log on the disk: an INSERT beside the disk writes and round trips that it needs, and the first
 * INSERT after the leader has gone silent.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "bench.h"

/* Bytes that an INSERT of one small row sends to a follower, gets back, and writes to each log. */
enum { SENT = 4200, ANSWERED = 48, WRITTEN = 8192, LOG = 8 << 20, FOLLOWERS = 2 };

/* Calls of one subject before it is the other one's turn. */
enum { BLOCK = 50 };

static const char INSERT[] = "INSERT INTO bench(a, b) VALUES (42, 'text value')";

extern char **environ;

/* ---- only the writes and round trips ---- */

struct log {
	int fd;
	char *block;
	off_t end;
};

/* Its space is written already, as that of a node's log is. */
static struct log log_new(const char *dir, int number)
{
	char path[512];
	struct log log = { .end = 0 };
	snprintf(path, sizeof path, "%s/floor-%d", dir, number);
	int fd = open(path, O_CREAT | O_RDWR | O_TRUNC, 0600);
	if (fd < 0 || posix_memalign((void **)&log.block, 4096, WRITTEN) != 0) {
		die("floor", "no file");
	}
	memset(log.block, 7, WRITTEN);
	for (off_t at = 0; at < LOG; at += WRITTEN) {
		if (pwrite(fd, log.block, WRITTEN, at) != WRITTEN) {
			die("floor", "the disk is full");
		}
	}
	fdatasync(fd);
	close(fd);
	log.fd = open(path, O_WRONLY | O_DIRECT | O_DSYNC);
	unlink(path);
	return log;
}

static void log_write(struct log *log)
{
	if (pwrite(log->fd, log->block, WRITTEN, log->end) != WRITTEN) {
		die("floor", "a write failed");
	}
	/* The second half of each write is the first of the next one. */
	log->end = (log->end + WRITTEN / 2) % (LOG - WRITTEN);
}

static bool receive(int fd, size_t size)
{
	char bytes[SENT];
	for (size_t got = 0; got < size;) {
		ssize_t n = recv(fd, bytes, size - got, 0);
		if (n <= 0) {
			return false;
		}
		got += (size_t)n;
	}
	return true;
}

static void transmit(int fd, size_t size)
{
	static const char bytes[SENT];
	if (send(fd, bytes, size, MSG_NOSIGNAL) != (ssize_t)size) {
		die("floor", "a follower has gone");
	}
}

/* A process that writes what it gets, and answers then. Returns the connection to it, which ends it. */
static int follower_start(const char *dir, int number)
{
	struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	socklen_t size = sizeof address;
	int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
	if (bind(listener, (struct sockaddr *)&address, size) != 0 || listen(listener, 1) != 0 ||
	    getsockname(listener, (struct sockaddr *)&address, &size) != 0) {
		die("floor", "no port is left on 127.0.0.1");
	}
	pid_t child = fork();
	if (child == 0) {
		struct log log = log_new(dir, number);
		int fd = accept(listener, NULL, NULL);
		setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
		while (receive(fd, SENT)) {
			log_write(&log);
			transmit(fd, ANSWERED);
		}
		_exit(0);
	}
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (child < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) != 0) {
		die("floor", "no follower");
	}
	close(listener);
	setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
	return fd;
}

struct floor {
	struct log log;
	struct pollfd followers[FOLLOWERS];
	int owed[FOLLOWERS]; /* answers that nobody has waited for yet */
};

/* Done when the own write and one of the others' are. */
static void floor_insert(struct floor *floor)
{
	for (int i = 0; i < FOLLOWERS; i++) {
		transmit(floor->followers[i].fd, SENT);
		floor->owed[i]++;
	}
	log_write(&floor->log);
	for (bool stored = false; !stored;) {
		poll(floor->followers, FOLLOWERS, -1);
		for (int i = 0; i < FOLLOWERS; i++) {
			if (floor->followers[i].revents != 0 && !receive(floor->followers[i].fd, ANSWERED)) {
				die("floor", "a follower has gone");
			}
			floor->owed[i] -= floor->followers[i].revents != 0;
			stored |= floor->owed[i] == 0;
		}
	}
}

/* ---- the library ---- */

struct member {
	pid_t pid;
	char address[64];
	int ends; /* its standard input: it stops when this is closed */
};

/* Without a `leader` it founds the cluster. */
static struct member member_start(const char *path, const char *dir, int number, const char *leader)
{
	char folder[512];
	int in[2], out[2];
	struct member member = { 0 };
	posix_spawn_file_actions_t actions;
	snprintf(folder, sizeof folder, "%s/%d", dir, number);
	char *const words[] = { "driver", "serve", (char *)path, folder, (char *)leader, NULL };
	if (pipe2(in, O_CLOEXEC) != 0 || pipe2(out, O_CLOEXEC) != 0) {
		die("members", "no pipe");
	}
	posix_spawn_file_actions_init(&actions);
	posix_spawn_file_actions_adddup2(&actions, in[0], 0);
	posix_spawn_file_actions_adddup2(&actions, out[1], 1);
	if (posix_spawn(&member.pid, "/proc/self/exe", &actions, NULL, words, environ) != 0) {
		die("members", "no process");
	}
	posix_spawn_file_actions_destroy(&actions);
	close(in[0]);
	close(out[1]);
	if (read(out[0], member.address, sizeof member.address - 1) <= 0) {
		die("members", "one did not start");
	}
	close(out[0]);
	member.address[strcspn(member.address, "\n")] = '\0';
	member.ends = in[1];
	return member;
}

static int voters(const struct library *library, handle client)
{
	char *json;
	int count = 0;
	must(library, "cluster", library->client_cluster(client, &json));
	for (const char *at = json; (at = strstr(at, "\"role\"")) != NULL; at++) {
		count += at[strcspn(at, "0123456789")] == '0';
	}
	library->free(json);
	return count;
}

static void await_voters(const struct library *library, const char *address)
{
	handle client;
	must(library, "client", library->client_create(address, &client));
	for (int i = 0; i < 1000 && voters(library, client) < 1 + FOLLOWERS; i++) {
		usleep(10 * 1000);
	}
	library->client_close(client);
}

int mode_three_nodes(const struct library *library, const char *path, const char *dir, double seconds)
{
	char address[64], folder[512];
	struct floor floor = { .owed = { 0 } };
	struct timing ours = { 0 }, bare = { 0 };
	struct member members[FOLLOWERS];
	mkdir(dir, 0700);
	/* Before there are threads, because they fork. */
	for (int i = 0; i < FOLLOWERS; i++) {
		floor.followers[i] = (struct pollfd){ follower_start(dir, i + 1), POLLIN, 0 };
	}
	floor.log = log_new(dir, 0);
	snprintf(folder, sizeof folder, "%s/1", dir);
	handle node = node_up(library, folder, address);
	run(library, node, "CREATE TABLE bench (id INTEGER PRIMARY KEY, a INTEGER, b TEXT)");
	for (int i = 0; i < FOLLOWERS; i++) {
		members[i] = member_start(path, dir, i + 2, address);
	}
	await_voters(library, address);
	double end = now() + 2 * seconds;
	for (bool warm = false; !warm || now() < end; warm = true) {
		for (int i = 0; i < 2 * BLOCK; i++) {
			double began = now();
			if (i < BLOCK) {
				run(library, node, INSERT);
			} else {
				floor_insert(&floor);
			}
			struct timing *timing = i < BLOCK ? &ours : &bare;
			if (warm) {
				timing_add(timing, now() - began);
				timing->wall += now() - began;
			}
		}
	}
	timing_print(&ours, "three_nodes", "library", "");
	timing_print(&bare, "three_nodes", "floor", "");
	for (int i = 0; i < FOLLOWERS; i++) {
		close(members[i].ends);
		waitpid(members[i].pid, NULL, 0);
		close(floor.followers[i].fd);
	}
	library->node_stop(node);
	library->node_destroy(node);
	return 0;
}

/* A stopped process is as silent as a host that has disappeared, and needs no network namespace. */
int mode_failover(const struct library *library, const char *path, const char *dir)
{
	char address[64], folder[512];
	int64_t id, changed;
	mkdir(dir, 0700);
	struct member leader = member_start(path, dir, 1, NULL), other = member_start(path, dir, 2, leader.address);
	snprintf(folder, sizeof folder, "%s/3", dir);
	handle node = node_beside(library, folder, leader.address, address);
	must(library, "join", library->node_start(node));
	must(library, "open_db", library->node_open_db(node, "bench.db"));
	await_voters(library, leader.address);
	/* New voters take part in the heartbeats after some tenths of a second. */
	for (double end = now() + 1.5; now() < end;) {
		run(library, node, INSERT);
	}
	double began = now();
	kill(leader.pid, SIGSTOP);
	waitpid(leader.pid, NULL, WUNTRACED);
	int rc;
	do {
		rc = library->node_exec(node, INSERT, &id, &changed);
	} while (rc != 0 && now() - began < 60);
	double took = now() - began;
	kill(leader.pid, SIGKILL);
	kill(other.pid, SIGKILL);
	waitpid(leader.pid, NULL, 0);
	waitpid(other.pid, NULL, 0);
	must(library, "a write after the failover", rc);
	printf("failover seconds=%.3f\n", took);
	library->node_destroy(node);
	return 0;
}
