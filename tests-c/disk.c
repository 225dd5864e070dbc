/*
 * A disk that fills up, or that becomes read-only, under a running node and before a start: the calls say so, what was
 * acknowledged stays, and once there is room again everything goes on. Each test has a small disk of its own, in namespaces of
 * its own.
 */
#include "three_nodes.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

/* What raft keeps ready is written into before a full disk is met: three segments of 8 MiB. */
enum { MEGABYTES = 64, ROW_BYTES = 700000, MOST_ROWS = 400 };

static const char *disk, *dir, *address;
static unsigned latency; /* 0: as usual */

static void write_file(const char *path, const char *text)
{
	int fd = open(path, O_WRONLY | O_CLOEXEC);
	if (fd < 0 || write(fd, text, strlen(text)) != (ssize_t)strlen(text))
		check_skip("needs namespaces: %s: %s", path, strerror(errno));
	close(fd);
}

static void remount(unsigned long flags)
{
	char size[20];
	snprintf(size, sizeof size, "size=%dm", MEGABYTES);
	CHECK(mount(NULL, disk, NULL, MS_REMOUNT | flags, size) == 0);
}

static void make_disk(void)
{
	char users[40], groups[40], size[20];
	snprintf(users, sizeof users, "0 %u 1", (unsigned)getuid());
	snprintf(groups, sizeof groups, "0 %u 1", (unsigned)getgid());
	snprintf(size, sizeof size, "size=%dm", MEGABYTES);
	disk = path_in_test_dir("disk"), dir = path_in_test_dir("disk/node"), address = free_address();
	CHECK(mkdir(disk, 0700) == 0);
	if (unshare(CLONE_NEWUSER | CLONE_NEWNS) != 0)
		check_skip("needs namespaces: %s", strerror(errno));
	write_file("/proc/self/setgroups", "deny");
	write_file("/proc/self/uid_map", users);
	write_file("/proc/self/gid_map", groups);
	if (mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) != 0 || mount("none", disk, "tmpfs", 0, size) != 0)
		check_skip("needs mounts: %s", strerror(errno));
}

/* Not a byte is left. */
static void fill(void)
{
	static const char zeros[1 << 16];
	int fd = open(path_in_test_dir("disk/ballast"), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
	CHECK(fd >= 0);
	for (size_t size = sizeof zeros; size > 0; size /= 16)
		while (write(fd, zeros, size) > 0)
			;
	CHECK_INT(errno, ENOSPC);
	close(fd);
}

static void empty(void)
{
	CHECK(unlink(path_in_test_dir("disk/ballast")) == 0);
}

/* ---- rows, and what was said of each ---- */

static int outcomes[MOST_ROWS], rows;

static int insert(dqlitepy_handle node)
{
	char sql[120];
	CHECK(rows < MOST_ROWS);
	snprintf(sql, sizeof sql, "INSERT INTO t VALUES(%d, randomblob(%d))", rows, ROW_BYTES);
	return outcomes[rows++] = dqlitepy_node_exec(node, sql, NULL, NULL);
}

/* A write that meets the fault has an unknown outcome. The node may also notice the fault first, between two writes. */
static void insert_until_failed(dqlitepy_handle node)
{
	int got;
	do
		got = insert(node);
	while (got == DQLITEPY_OK || got == DQLITEPY_UNKNOWN);
	CHECK_RC(got, DQLITEPY_INTERNAL);
	CHECK_ERROR_HAS("the node again");
}

/* Until the disk has refused so many. The leader steps down then and takes the lead again. */
static void insert_until_refused(dqlitepy_handle node, int times, int code)
{
	for (int refused = 0; refused < times;) {
		double start = now();
		int got = insert(node);
		CHECK_BEFORE_TIMER(start, NODE_TIMEOUT);
		if (got == DQLITEPY_OK)
			continue;
		CHECK_RC(got, code);
		refused++;
		/* On a busy machine the disk may refuse what the leader writes as it takes the lead, before it is asked for this one. */
		if (code == DQLITEPY_UNKNOWN && strstr(last_error_text(), "leadership lost") != NULL)
			continue;
		CHECK_ERROR_HAS(code == DQLITEPY_UNKNOWN ? "disk may be full" : "the node again");
	}
}

static int is_writable(void *node)
{
	return insert(*(dqlitepy_handle *)node) == DQLITEPY_OK;
}

/* What was acknowledged is there once; of the rest nothing is known. */
static void check_rows(dqlitepy_handle node)
{
	char sql[120];
	for (int i = 0; i < rows; i++) {
		if (outcomes[i] == DQLITEPY_UNKNOWN || outcomes[i] == DQLITEPY_INTERNAL)
			continue;
		snprintf(sql, sizeof sql, "SELECT count(*) = %d AS ok FROM t WHERE n = %d", outcomes[i] == 0, i);
		CHECK_JSON(node, sql, "[{\"ok\":1}]");
	}
	CHECK_JSON(node, "PRAGMA integrity_check", "[{\"integrity_check\":\"ok\"}]");
}

static dqlitepy_handle node_with_rows(unsigned threshold)
{
	dqlitepy_handle node = 0;
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	CHECK_OK(dqlitepy_node_set_snapshot_params(node, threshold, threshold, DQLITEPY_TRAILING_STATIC));
	if (latency)
		CHECK_OK(dqlitepy_node_set_network_latency_ms(node, latency));
	CHECK_OK(dqlitepy_node_start(node));
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	CHECK_EXEC(node, "CREATE TABLE t(n, filling)");
	for (int i = 0; i < 5; i++)
		CHECK_OK(insert(node));
	return node;
}

static void full_and_back(unsigned threshold, int rounds)
{
	make_disk();
	dqlitepy_handle node = node_with_rows(threshold);
	for (int round = 0; round < rounds; round++) {
		fill();
		insert_until_refused(node, 1 + round, DQLITEPY_UNKNOWN);
		check_rows(node); /* reads go on */
		empty();
		WAIT_UNTIL(10, is_writable, &node);
		check_rows(node);
		CHECK_EXEC(node, "UPDATE t SET filling = NULL");
		CHECK_OK(dqlitepy_node_stop(node));
		CHECK_OK(dqlitepy_node_start(node));
		CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
		check_rows(node);
	}
	dqlitepy_node_destroy(node);
}

static void full_and_back_without_snapshots(void) { full_and_back(1000, 2); }
static void full_and_back_with_snapshots(void) { full_and_back(8, 1); }

/* Nothing goes round and round. */
static void check_is_idle(void)
{
	double spent = 1;
	for (int i = 0; i < 5 && spent >= 0.2; i++) {
		double before = cpu_seconds();
		usleep(500000);
		spent = cpu_seconds() - before;
	}
	CHECK(spent < 0.2);
}

/* Raft's timers take longer than any call's deadline here, and the only voter waits for none. */
static void reads_go_on_at_once(void)
{
	make_disk();
	latency = 60 * 1000;
	dqlitepy_handle node = node_with_rows(1000);
	fill();
	for (int i = 0; i < 5; i++) {
		insert_until_refused(node, 1, DQLITEPY_UNKNOWN);
		CHECK_JSON(node, "SELECT count(*) AS n FROM t WHERE n < 5", "[{\"n\":5}]");
	}
	check_is_idle();
	empty();
	CHECK_OK(insert(node));
	check_rows(node);
	dqlitepy_node_destroy(node);
}

/* ---- one of three ---- */

static int leads(void *which)
{
	char *leader = NULL;
	int first = dqlitepy_client_leader(client, &leader) == DQLITEPY_OK && strcmp(leader, address) == 0;
	dqlitepy_free(leader);
	return first == *(int *)which;
}

/* The first one has the small disk, and leads. */
static void start_beside_a_small_disk(void)
{
	addresses[0] = address;
	addresses[1] = free_address();
	addresses[2] = free_address();
	snprintf(members, sizeof members, "%s,%s,%s", addresses[0], addresses[1], addresses[2]);
	CHECK_OK(dqlitepy_client_create(members, &client));
	for (unsigned i = 0; i < NODES; i++) {
		const char *place = i == 0 ? dir : path_in_test_dir(i == 1 ? "second" : "third");
		CHECK_OK(dqlitepy_node_create_with_cluster(i + 1, addresses[i], place, members, &nodes[i]));
		CHECK_OK(dqlitepy_node_start(nodes[i]));
	}
	WAIT_UNTIL(20, all_vote, NULL);
	CHECK_OK(dqlitepy_client_transfer(client, 1));
	for (unsigned i = 0; i < NODES; i++)
		CHECK_OK(dqlitepy_node_open_db(nodes[i], "test.db"));
	CHECK_EXEC(nodes[1], "CREATE TABLE t(n, filling)");
}

static void a_full_leader_hands_over(void)
{
	make_disk();
	start_beside_a_small_disk();
	fill();
	/* The write that the disk refuses is finished by the next leader. */
	while (leads(&(int){ 1 }))
		CHECK_OK(insert(nodes[1]));
	WAIT_UNTIL(2, is_writable, &nodes[1]);
	/* Few, for it has to have room for them later. */
	for (int i = 0; i < 4; i++)
		insert(nodes[1]);
	for (double start = now(); now() - start < 1;)
		CHECK(leads(&(int){ 0 }));
	check_is_idle();
	empty();
	for (unsigned i = 0; i < NODES; i++) {
		CHECK_OK(dqlitepy_client_transfer(client, i + 1));
		CHECK_OK(insert(nodes[i]));
		check_rows(nodes[i]);
	}
	for (unsigned i = 0; i < NODES; i++)
		dqlitepy_node_destroy(nodes[i]);
	CHECK_OK(dqlitepy_client_close(client));
}

static void check_start_fails(dqlitepy_handle node, const char *reason)
{
	for (int i = 0; i < 3; i++) {
		double start = now();
		CHECK(dqlitepy_node_start(node) != DQLITEPY_OK);
		CHECK_BEFORE_TIMER(start, NODE_TIMEOUT);
		CHECK_ERROR_HAS(dir);
		CHECK_ERROR_HAS(reason);
	}
}

static void a_start_makes_room(void)
{
	make_disk();
	dqlitepy_handle node = running_node(dir, address);
	CHECK_EXEC(node, "CREATE TABLE t(n)");
	CHECK_OK(dqlitepy_node_stop(node));
	fill();
	/* What a crash leaves of a snapshot. */
	CHECK_INT(rename(path_in_test_dir("disk/ballast"), path_in_test_dir("disk/node/tmp-snapshot-1-2-3")), 0);
	CHECK_OK(dqlitepy_node_start(node));
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	CHECK_EXEC(node, "INSERT INTO t VALUES(1)");
	dqlitepy_node_destroy(node);
}

static void starts_on_a_full_disk(void)
{
	dqlitepy_handle node = 0;
	make_disk();
	fill();
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	check_start_fails(node, "make some and start again");
	empty();
	dqlitepy_node_destroy(node);
	node = node_with_rows(1000);
	CHECK_OK(dqlitepy_node_stop(node));
	fill();
	check_start_fails(node, "make some and start again");
	empty();
	CHECK_OK(dqlitepy_node_start(node));
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	check_rows(node);
	dqlitepy_node_destroy(node);
}

static void starts_on_a_read_only_disk(void)
{
	dqlitepy_handle node = 0;
	make_disk();
	remount(MS_RDONLY);
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	check_start_fails(node, "read-only");
	remount(0);
	dqlitepy_node_destroy(node);
	node = node_with_rows(1000);
	CHECK_OK(dqlitepy_node_stop(node));
	remount(MS_RDONLY);
	check_start_fails(node, "read-only");
	remount(0);
	CHECK_OK(dqlitepy_node_start(node));
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	check_rows(node);
	dqlitepy_node_destroy(node);
}

/* The log store's descriptor leads beneath a later mount. This comes before libc's function, and fails as the path would. */
int renameat(int at, const char *from, int to_at, const char *to)
{
	return access(dir, W_OK) != 0 && errno == EROFS ? -1 : renameat2(at, from, to_at, to, 0);
}

/* A mount with files that are open for writing cannot be made read-only. So the same directory is laid over it: what is open
 * stays as it is, and nothing can be made, renamed or removed. A node that cannot keep its log is lost, and says so. */
static void read_only_while_running(void)
{
	make_disk();
	dqlitepy_handle node = node_with_rows(8);
	CHECK(mount(dir, dir, NULL, MS_BIND, NULL) == 0);
	CHECK(mount(NULL, dir, NULL, MS_REMOUNT | MS_BIND | MS_RDONLY, NULL) == 0);
	insert_until_failed(node);
	insert_until_refused(node, 1, DQLITEPY_INTERNAL);
	CHECK_OK(dqlitepy_node_stop(node));
	check_start_fails(node, "read-only");
	CHECK(umount2(dir, MNT_DETACH) == 0);
	CHECK_OK(dqlitepy_node_start(node));
	CHECK_OK(dqlitepy_node_open_db(node, "test.db"));
	CHECK_OK(insert(node));
	check_rows(node);
	dqlitepy_node_destroy(node);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "full_and_back_without_snapshots", full_and_back_without_snapshots, 60 },
		{ "full_and_back_with_snapshots", full_and_back_with_snapshots, 60 },
		{ "reads_go_on_at_once", reads_go_on_at_once, 60 },
		{ "a_full_leader_hands_over", a_full_leader_hands_over, 60 },
		{ "a_start_makes_room", a_start_makes_room, 0 },
		{ "starts_on_a_full_disk", starts_on_a_full_disk, 60 },
		{ "starts_on_a_read_only_disk", starts_on_a_read_only_disk, 60 },
		{ "read_only_while_running", read_only_while_running, 60 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
