/*
 * The log store with its glue, on real files: what the disk holds where something goes wrong at the wrong moment.
 */
#include "storage_node.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

#include "raft/uv.h"

/* --- raft's storage --- */

static struct raft_uv_transport transport;
static struct raft_io io;
static uv_loop_t *loop;
static size_t segment_size = 8 << 20;
static bool stored; /* a snapshot */
static unsigned finished; /* appends */
static unsigned closed;
static const char *directory; /* that of the test, unless a helper says otherwise */

static int transport_init(struct raft_uv_transport *t, raft_id id, const char *address)
{
	(void)t, (void)id, (void)address;
	return 0;
}

static int transport_listen(struct raft_uv_transport *t, raft_uv_accept_cb cb)
{
	(void)t, (void)cb;
	return 0;
}

static int transport_connect(struct raft_uv_transport *t,
			     struct raft_uv_connect *request,
			     raft_id id,
			     const char *address,
			     raft_uv_connect_cb cb)
{
	(void)t, (void)request, (void)id, (void)address, (void)cb;
	return RAFT_NOCONNECTION;
}

static void transport_close(struct raft_uv_transport *t, raft_uv_transport_close_cb cb)
{
	cb(t);
}

static void open_storage(void)
{
	transport = (struct raft_uv_transport){
		.version = 1,
		.init = transport_init,
		.listen = transport_listen,
		.connect = transport_connect,
		.close = transport_close,
	};
	char lock[3000];
	snprintf(lock, sizeof lock, "%s/dqlite-lock", directory ? directory : test_dir());
	CHECK(mknod(lock, S_IFREG | 0600, 0) == 0 || errno == EEXIST);
	make_node();
	loop = &node->engine->loop;
	memset(&io, 0, sizeof io);
	CHECK_INT(uv_loop_init(loop), 0);
	CHECK_INT(raft_uv_init(&io, loop, directory ? directory : test_dir(), &transport), 0);
	raft_uv_set_snapshot_compression(&io, false);
	raft_uv_set_segment_size(&io, segment_size);
	CHECK_INT(io.init(&io, 1, "1"), 0);
}

static void was_closed(struct raft_io *which)
{
	(void)which;
	closed++;
}

static void close_storage(void)
{
	closed = 0;
	io.close(&io, was_closed);
	while (!closed) {
		uv_run(loop, UV_RUN_ONCE);
	}
}

static size_t load(struct raft_entry **entries, raft_index *first)
{
	raft_term term;
	raft_id vote;
	struct raft_snapshot *snapshot;
	size_t n;
	CHECK_INT(io.load(&io, &term, &vote, &snapshot, first, entries, &n), 0);
	CHECK_INT(io.start(&io, 100, NULL, NULL), 0);
	return n;
}

static void bootstrap(void)
{
	struct raft_configuration configuration;
	struct raft_entry *entries;
	raft_index first;
	raft_configuration_init(&configuration);
	raft_configuration_add(&configuration, 1, "1", RAFT_VOTER);
	CHECK_INT(io.bootstrap(&io, &configuration), 0);
	CHECK_INT(load(&entries, &first), 1);
}

static void was_appended(struct raft_io_append *request, int status)
{
	CHECK_INT(status, 0);
	free(request);
	finished++;
}

/* Entries of one word each; they are finished some time later. */
static void append(raft_term term, unsigned n)
{
	struct raft_io_append *request = calloc(1, sizeof *request);
	struct raft_entry *entries = calloc(n, sizeof *entries);
	for (unsigned i = 0; i < n; i++) {
		entries[i] = (struct raft_entry){ .term = term, .type = RAFT_COMMAND };
		entries[i].buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	}
	CHECK_INT(io.append(&io, request, entries, n, was_appended), 0);
}

static void run_until_finished(unsigned appends)
{
	while (finished < appends) {
		uv_run(loop, UV_RUN_ONCE);
	}
}

static void truncate_at(raft_index index)
{
	CHECK_INT(io.truncate(&io, raft_malloc(sizeof(struct raft_io_truncate)), index), 0);
}

static int of_snapshot; /* what is to become of it */

static void was_stored(struct raft_io_snapshot_put *request, int status)
{
	(void)request;
	CHECK_INT(status, of_snapshot);
	stored = true;
}

/* What keeps nothing of the log is what the leader sent. */
enum { SMALL = 8, TRAILING = 1000, INSTALLED = 0 };

static void make_snapshot(struct raft_snapshot *snapshot, raft_index index, raft_term term, size_t size)
{
	static struct raft_buffer buffer;
	buffer = (struct raft_buffer){ .base = malloc(size), .len = size };
	CHECK(buffer.base != NULL);
	memset(buffer.base, 7, size);
	*snapshot = (struct raft_snapshot){
		.index = index, .term = term, .configuration_index = 1, .bufs = &buffer, .n_bufs = 1
	};
	raft_configuration_init(&snapshot->configuration);
	raft_configuration_add(&snapshot->configuration, 1, "1", RAFT_VOTER);
}

static void put_snapshot(raft_index index,
			 raft_term term,
			 size_t size,
			 unsigned trailing,
			 struct raft_io_snapshot_put *request,
			 struct raft_snapshot *snapshot)
{
	make_snapshot(snapshot, index, term, size);
	CHECK_INT(io.snapshot_put(&io, trailing, request, snapshot, was_stored), 0);
}

/* The last entries are of the later term, and nothing stands twice. */
static void check_log(unsigned length, raft_term last, unsigned of_last)
{
	struct raft_entry *entries;
	raft_index first;
	size_t n;
	open_storage();
	n = load(&entries, &first);
	CHECK_INT(first + n - 1, length);
	for (size_t i = 0; i < n; i++) {
		raft_term want = first + i > length - of_last ? last : 1;
		CHECK_INT(entries[i].term, want);
	}
}

/* A former leader takes a snapshot, and hears from the next leader that its last entry does not hold. */
static void a_truncation_amid_a_snapshot(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	holds_snapshot = true;
	put_snapshot(4, 1, SMALL, TRAILING, &request, &snapshot);
	append(1, 2);
	run_until_finished(2);
	holds_snapshot = false;
	truncate_at(6);
	append(2, 3);
	run_until_finished(3);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	check_log(8, 2, 3);
}

static bool runs_job(int lane)
{
	return node->log.jobs[lane].kind != GLUE_STEP_WAIT;
}

/* An entry for which there is no room in the first segment. */
static void append_beyond_segment(void)
{
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8 << 20), .len = 8 << 20 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_appended), 0);
}

/* A directory has the name that the segment would get. */
static void a_segment_that_gets_no_name(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	CHECK_INT(mkdir(path_in_test_dir("0000000000000002-0000000000000004"), 0700), 0);
	if (setjmp(guard.env) != 0) {
		return;
	}
	append_beyond_segment();
	run_until_finished(2);
	while (runs_job(GLUE_LANE_FINISHING)) {
		uv_run(loop, UV_RUN_ONCE);
	}
	check_fail(__FILE__, __LINE__, "it went on");
}

/* The same in a stop, when there is another segment behind that one. */
static void a_stop_whose_segment_gets_no_name(void)
{
	const char *name = path_in_test_dir("0000000000000002-0000000000000004");
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	while (runs_job(GLUE_LANE_SPARES)) {
		uv_run(loop, UV_RUN_ONCE);
	}
	CHECK_INT(mkdir(name, 0700), 0);
	append_beyond_segment();
	close_storage();
	CHECK_INT(finished, 2);
	CHECK_INT(rmdir(name), 0);
	check_log(5, 1, 4);
}

static void was_refused(struct raft_io_append *request, int status)
{
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	(void)request;
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK(status != 0);
	CHECK(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_appended) != 0);
	finished++;
}

/* The entry is too large for the disk, or for what this process may write. */
static void an_append_amid_failures(void)
{
	struct rlimit small = { 9 << 20, 9 << 20 };
	struct raft_io_append *request = calloc(1, sizeof *request);
	struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	entry.buf = (struct raft_buffer){ .base = calloc(1, 16 << 20), .len = 16 << 20 };
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &small), 0);
	signal(SIGXFSZ, SIG_IGN);
	CHECK_INT(io.append(&io, request, &entry, 1, was_refused), 0);
	run_until_finished(2);
	append(2, 2);
	run_until_finished(3);
	close_storage();
	check_log(6, 2, 2);
}

static void was_dropped(struct raft_io_append *request, int status)
{
	(void)request;
	CHECK(status != 0);
	finished++;
}

/* Of what is appended here the disk takes nothing, for the first is too large for it. */
static void fail_to_append(unsigned n, size_t others)
{
	static struct raft_entry entries[12];
	struct rlimit small = { 9 << 20, 9 << 20 };
	char *content = calloc(1, 16 << 20);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &small), 0);
	signal(SIGXFSZ, SIG_IGN);
	for (unsigned i = 0; i < n; i++) {
		size_t size = i == 0 ? 16 << 20 : others;
		entries[i] = (struct raft_entry){ .term = 1, .type = RAFT_COMMAND };
		entries[i].buf = (struct raft_buffer){ .base = content, .len = size };
		CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entries[i], 1, was_dropped), 0);
	}
}

/* The second one was to stand in the next segment. */
static void an_append_behind_two_that_fail(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(2, 8);
	run_until_finished(3);
	append(2, 2);
	run_until_finished(4);
	close_storage();
	check_log(6, 2, 2);
}

/* More segments than are there already. */
static void an_append_behind_many_that_fail(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(12, 8 << 20);
	run_until_finished(13);
	while (runs_job(GLUE_LANE_SPARES)) {
		uv_run(loop, UV_RUN_ONCE);
	}
	append(2, 2);
	run_until_finished(14);
	close_storage();
	check_log(6, 2, 2);
}

/* Segments were prepared for what came behind, and nobody writes there any more. */
static void a_stop_behind_many_that_fail(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(12, 8 << 20);
	run_until_finished(13);
	/* Some are ready by then. */
	while (runs_job(GLUE_LANE_SPARES)) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	check_log(4, 1, 3);
}

/* As before, with segments that are still being prepared. */
static void a_truncation_behind_many_that_fail(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(12, 8 << 20);
	run_until_finished(13);
	truncate_at(4);
	append(2, 2);
	run_until_finished(14);
	close_storage();
	check_log(5, 2, 2);
}

/* What is to be cut off waits for the segment of an entry for which there is no room: it never comes. */
static void a_truncation_behind_a_segment_without_room(void)
{
	struct rlimit none = { 1 << 20, RLIM_INFINITY }, all = { RLIM_INFINITY, RLIM_INFINITY };
	open_storage();
	bootstrap();
	signal(SIGXFSZ, SIG_IGN);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &none), 0);
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_dropped), 0);
	truncate_at(2);
	run_until_finished(1);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &all), 0);
	append(2, 2);
	run_until_finished(2);
	close_storage();
	check_log(3, 2, 2);
}

/* A follower that hears from the next leader that an entry does not hold, while its disk has yet to refuse it. */
static void a_truncation_of_what_fails(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(1, 0);
	truncate_at(5);
	run_until_finished(2);
	append(2, 2);
	run_until_finished(3);
	close_storage();
	check_log(6, 2, 2);
}

enum { UNLIMITED = -1 };
static int removals_left = UNLIMITED;
static bool watches;
static const bool *waits_for;
static _Atomic unsigned seen;

int __real_unlinkat(int at, const char *path, int flags);
int __wrap_unlinkat(int at, const char *path, int flags);
int __wrap_unlinkat(int at, const char *path, int flags)
{
	if (removals_left == 0) {
		errno = EIO;
		return -1;
	}
	if (waits_for != NULL) {
		const volatile bool *flag = waits_for;
		waits_for = NULL;
		for (double until = now() + 30; !*flag && now() < until;)
			usleep(1000);
		usleep(100000); /* the loop goes on behind the flag */
	}
	/* Who does not wait for this has the time to go on. */
	if (watches) {
		watches = false;
		/* The loop tells of the failure first, on a busy machine after a while. */
		for (double until = now() + 10; *(volatile unsigned *)&finished == 0 && now() < until;)
			;
		for (double until = now() + 0.5; now() < until;)
			seen = *(volatile unsigned *)&finished;
	}
	if (removals_left != UNLIMITED) {
		removals_left--;
	}
	return __real_unlinkat(at, path, flags);
}

/* Parts of the entry are on the disk, until its segment is removed. */
static void an_append_waits_for_what_failed_to_go(void)
{
	open_storage();
	bootstrap();
	fail_to_append(1, 0);
	watches = true;
	run_until_finished(1);
	append(2, 2);
	run_until_finished(2);
	close_storage();
	CHECK_INT(seen, 1);
	check_log(3, 2, 2);
}

/* The file is finished on another thread before the loop hears of the stop. */
static void a_stop_behind_a_finished_segment(void)
{
	double until = now() + 40;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	truncate_at(4);
	while (access(path_in_test_dir("0000000000000002-0000000000000004"), F_OK) != 0) {
		CHECK(now() < until);
	}
	usleep(20000); /* until that thread has said so, which nothing shows */
	io.close(&io, was_closed);
	uv_run(loop, UV_RUN_DEFAULT);
	CHECK_INT(closed, 1);
}

/* It came from the leader while the disk still tried to write what this member had had to itself. */
static void a_write_that_fails_behind_a_snapshot(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	fail_to_append(1, 0);
	put_snapshot(100, 2, SMALL, INSTALLED, &request, &snapshot);
	run_until_finished(2);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	append(2, 2);
	run_until_finished(3);
	close_storage();
	check_log(102, 2, 2);
}

/* There is no room for the segment that the truncation waits for, while a snapshot is written. */
static void a_truncation_of_a_segment_that_cannot_be_made(void)
{
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	const char *next = path_in_test_dir("open-1");
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	check_log(4, 1, 3);
	finished = 0;
	CHECK_INT(mkdir(next, 0700), 0);
	holds_snapshot = true;
	put_snapshot(3, 1, SMALL, TRAILING, &request, &snapshot);
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_dropped), 0);
	truncate_at(4);
	run_until_finished(1);
	holds_snapshot = false;
	CHECK_INT(rmdir(next), 0);
	append(2, 2);
	run_until_finished(2);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	check_log(5, 2, 2);
}

/* In a process of its own, which ends in the middle. */
static void append_and_crash(unsigned n)
{
	int status = -1;
	pid_t child = fork();
	if (child == 0) {
		struct raft_entry *entries;
		raft_index first;
		open_storage();
		load(&entries, &first);
		finished = 0;
		append(2, n);
		run_until_finished(1);
		_exit(0);
	}
	CHECK(waitpid(child, &status, 0) == child && status == 0);
}

/* A crash came between a snapshot of the leader's and the removal of what it replaces, and another one soon after. */
static void check_log_behind(unsigned n)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	const char *log = path_in_test_dir("0000000000000002-0000000000000004"), *kept = path_in_test_dir("kept");
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	CHECK_INT(link(log, kept), 0);
	check_log(4, 1, 3);
	put_snapshot(100, 2, SMALL, INSTALLED, &request, &snapshot);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	CHECK_INT(rename(kept, log), 0);
	append_and_crash(n);
	check_log(100 + n, 2, n);
}

static void a_crash_behind_a_snapshot(void)
{
	check_log_behind(2);
}

static void a_crash_behind_a_snapshot_and_much(void)
{
	check_log_behind(120);
}

/*
 * All wait until their segment is prepared. If the power fails during a write of several batches, the disk may store only the later
 * ones, and a start would take that for damage.
 */
static void appends_that_wait_are_one_batch(void)
{
	uint64_t count = 0;
	open_storage();
	bootstrap();
	for (unsigned i = 0; i < 4; i++) {
		append(1, 3);
	}
	run_until_finished(4);
	int segment = open(path_in_test_dir("open-1"), O_RDONLY);
	/* Behind the format's version and the batch's checksums. */
	CHECK_INT(pread(segment, &count, sizeof count, 16), sizeof count);
	close(segment);
	CHECK_INT(count, 12);
	close_storage();
	check_log(13, 1, 0);
}

/* As raft of 2021 left it, which closed no segment for a snapshot: go-dqlite's directories may be so old. */
static void an_open_segment_around_a_snapshot(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	const char *log = path_in_test_dir("0000000000000002-0000000000000004"), *open = path_in_test_dir("open-1");
	const char *kept[] = { path_in_test_dir("kept-log"), path_in_test_dir("kept-open") };
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	append_and_crash(4);
	CHECK_INT(link(log, kept[0]), 0);
	CHECK_INT(rename(open, kept[1]), 0);
	CHECK_INT(unlink(path_in_test_dir(".probe")), 0);
	CHECK_INT(unlink(path_in_test_dir("manifest")), 0);
	check_log(4, 1, 3);
	put_snapshot(6, 2, SMALL, INSTALLED, &request, &snapshot);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	CHECK_INT(rename(kept[0], log), 0);
	CHECK_INT(rename(kept[1], open), 0);
	check_log(8, 2, 4);
}

/* The entry comes again, and nothing would say that it is the one in the snapshot. */
static void a_snapshot_of_what_the_disk_refused(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	of_snapshot = RAFT_CANCELED;
	put_snapshot(5, 1, SMALL, TRAILING, &request, &snapshot);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	append_and_crash(2);
	check_log(6, 2, 2);
}

/* Behind a truncation that waits for the segment before it. */
static void two_truncations_and_no_room(void)
{
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	const char *names[] = { path_in_test_dir("open-2"), path_in_test_dir("open-3") };
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	check_log(4, 1, 3);
	finished = 0;
	for (int i = 0; i < 2; i++)
		CHECK_INT(mkdir(names[i], 0700), 0);
	holds_snapshot = true;
	put_snapshot(3, 1, SMALL, TRAILING, &request, &snapshot);
	append(1, 2);
	run_until_finished(1);
	truncate_at(6);
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_dropped), 0);
	truncate_at(5);
	run_until_finished(2);
	holds_snapshot = false;
	for (int i = 0; i < 2; i++)
		CHECK_INT(rmdir(names[i]), 0);
	append(2, 2);
	run_until_finished(3);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	check_log(6, 2, 2);
}

static void run_until_stored(void)
{
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	stored = false;
}

/* It waits for a segment that takes no more entries, and so nothing but the end of a snapshot moves it. */
static void a_truncation_behind_which_nothing_comes(void)
{
	static struct raft_entry entry = { .term = 1, .type = RAFT_COMMAND };
	const char *names[] = { path_in_test_dir("open-2"), path_in_test_dir("open-3") };
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	check_log(4, 1, 3);
	finished = 0;
	for (int i = 0; i < 2; i++)
		CHECK_INT(mkdir(names[i], 0700), 0);
	holds_snapshot = true;
	put_snapshot(3, 1, SMALL, TRAILING, &request, &snapshot);
	append(1, 2);
	run_until_finished(1);
	truncate_at(6);
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_dropped), 0);
	run_until_finished(2);
	holds_snapshot = false;
	for (int i = 0; i < 2; i++)
		CHECK_INT(rmdir(names[i]), 0);
	run_until_stored();
	put_snapshot(100, 2, SMALL, INSTALLED, &request, &snapshot);
	run_until_stored();
	append(2, 2);
	run_until_finished(3);
	close_storage();
	check_log(102, 2, 2);
}

/* A snapshot ends while the segment of a write that failed is still being removed. */
static void a_truncation_behind_a_slow_disk(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	close_storage();
	check_log(4, 1, 3);
	finished = 0;
	holds_snapshot = true;
	put_snapshot(3, 1, SMALL, TRAILING, &request, &snapshot);
	for (double until = now() + 30; !is_snapshot_held;) {
		CHECK(now() < until);
		usleep(1000);
	}
	waits_for = &stored;
	fail_to_append(1, 0);
	run_until_finished(1);
	holds_snapshot = false;
	truncate_at(4);
	append(2, 2);
	run_until_finished(2);
	close_storage();
	check_log(5, 2, 2);
}

/* Nothing but a leader's snapshot is there, and no room for more. */
static void a_truncation_without_any_segment(void)
{
	static struct raft_entry entry = { .term = 2, .type = RAFT_COMMAND };
	struct rlimit none = { 1 << 20, RLIM_INFINITY }, all = { RLIM_INFINITY, RLIM_INFINITY };
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	put_snapshot(100, 2, SMALL, INSTALLED, &request, &snapshot);
	run_until_stored();
	signal(SIGXFSZ, SIG_IGN);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &none), 0);
	entry.buf = (struct raft_buffer){ .base = calloc(1, 8), .len = 8 };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), &entry, 1, was_dropped), 0);
	truncate_at(101);
	run_until_finished(1);
	CHECK_INT(setrlimit(RLIMIT_FSIZE, &all), 0);
	append(3, 2);
	run_until_finished(2);
	close_storage();
	check_log(102, 3, 2);
}

/* A directory has the name that the part which stays would get. */
static void a_truncation_that_the_disk_refuses(void)
{
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	CHECK_INT(mkdir(path_in_test_dir("0000000000000002-0000000000000003"), 0700), 0);
	if (setjmp(guard.env) != 0) {
		return;
	}
	truncate_at(4);
	append(2, 1);
	run_until_finished(2);
	check_fail(__FILE__, __LINE__, "it went on");
}

/*
 * Snapshots are told apart by their terms first, and the one that ends with this entry is the newest. And a former member may have
 * written something else in its place, in the last term.
 */
static void a_recovery_is_of_a_term_of_its_own(void)
{
	struct raft_configuration configuration;
	struct raft_entry *entries;
	raft_index first;
	open_storage();
	bootstrap();
	CHECK_INT(io.set_term(&io, 5), 0);
	raft_configuration_init(&configuration);
	raft_configuration_add(&configuration, 2, "2", RAFT_VOTER);
	CHECK_INT(io.recover(&io, &configuration), 0);
	close_storage();
	open_storage();
	CHECK_INT(load(&entries, &first), 2);
	CHECK_INT(entries[0].term, 1);
	CHECK_INT(entries[1].term, 6);
}

/* The files with the node's term are gone, and the log has reached a later one than a new node begins with. */
static void a_recovery_without_a_term(void)
{
	struct raft_configuration configuration;
	struct raft_entry *entries;
	raft_index first;
	open_storage();
	bootstrap();
	append(9, 1);
	run_until_finished(1);
	close_storage();
	CHECK_INT(unlink(path_in_test_dir("metadata1")), 0);
	unlink(path_in_test_dir("metadata2"));
	open_storage();
	raft_configuration_init(&configuration);
	raft_configuration_add(&configuration, 2, "2", RAFT_VOTER);
	CHECK_INT(io.recover(&io, &configuration), 0);
	close_storage();
	open_storage();
	CHECK_INT(load(&entries, &first), 3);
	CHECK(entries[2].term > 9);
}

/* As a crash ends it that comes between two segments. */
static void a_truncation_that_ends_between_segments(void)
{
	struct raft_entry *entries;
	raft_index first;
	for (unsigned i = 0; i < 3; i++) {
		open_storage();
		if (i == 0) {
			bootstrap();
		} else {
			load(&entries, &first);
		}
		append(1, 3);
		run_until_finished(i + 1);
		close_storage();
	}
	open_storage();
	CHECK_INT(load(&entries, &first), 10);
	removals_left = 1;
	if (setjmp(guard.env) == 0) {
		truncate_at(5);
		for (double until = now() + 30; now() < until;) {
			uv_run(loop, UV_RUN_NOWAIT);
		}
		check_fail(__FILE__, __LINE__, "it went on");
	}
	removals_left = UNLIMITED;
	open_storage();
	CHECK_INT(load(&entries, &first), 7);
}

/* The crash came between the two: the snapshot is there, and the log that it replaces. */
static void a_snapshot_whose_log_was_not_removed(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	struct raft_entry *entries;
	raft_index first;
	open_storage();
	bootstrap();
	append(1, 9);
	run_until_finished(1);
	put_snapshot(6, 2, SMALL, TRAILING, &request, &snapshot);
	while (!stored) {
		uv_run(loop, UV_RUN_ONCE);
	}
	close_storage();
	open_storage();
	CHECK_INT(io.load(&io, &(raft_term){ 0 }, &(raft_id){ 0 }, &(struct raft_snapshot *){ 0 }, &first, &entries, &(size_t){ 0 }), RAFT_CORRUPT);
	close_storage();
	/* Before a snapshot from the leader, the manifest would have forgotten the log. */
	CHECK_INT(unlink(path_in_test_dir(".probe")), 0);
	CHECK_INT(unlink(path_in_test_dir("manifest")), 0);
	for (unsigned start = 0; start < 2; start++) {
		open_storage();
		CHECK_INT(load(&entries, &first), start);
		CHECK_INT(first, 7);
		append(2, 1);
		run_until_finished(2 + start);
		close_storage();
	}
}

/* --- a disk that takes its time --- */

static _Atomic bool is_slow, has_no_room, refuses_writes;
static _Atomic bool writes_take; /* for as long as that is so */
/* How many more segments it makes; the next one takes until there are more. */
static _Atomic unsigned segments_left = 1000000;

/* Half of all that it does is quick, and little takes long. */
static void take_time(void)
{
	static _Atomic uint64_t times;
	uint64_t state = random_state(++times);
	unsigned slowness = (unsigned)(next_random(&state) % 100);
	if (is_slow && slowness >= 50) {
		usleep(slowness * (slowness < 90 ? 20 : 150));
	}
}

int __real_fallocate(int fd, int mode, off_t offset, off_t length);
int __wrap_fallocate(int fd, int mode, off_t offset, off_t length);
int __wrap_fallocate(int fd, int mode, off_t offset, off_t length)
{
	while (segments_left == 0) {
		usleep(1000);
	}
	segments_left--;
	take_time();
	return has_no_room ? (errno = ENOSPC, -1) : __real_fallocate(fd, mode, offset, length);
}

/* What is refused may be on the disk all the same. */
int __real_glue_io_getevents(aio_context_t context, long least, long most, struct io_event *events, struct timespec *limit);
int __wrap_glue_io_getevents(aio_context_t context, long least, long most, struct io_event *events, struct timespec *limit);
int __wrap_glue_io_getevents(aio_context_t context, long least, long most, struct io_event *events, struct timespec *limit)
{
	while (writes_take) {
		usleep(1000);
	}
	take_time();
	int n = __real_glue_io_getevents(context, least, most, events, limit);
	for (int i = 0; i < n && refuses_writes; i++) {
		events[i].res = events[i].res > 0 ? -EIO : events[i].res;
	}
	return n;
}

int __real_fdatasync(int fd);
int __wrap_fdatasync(int fd);
int __wrap_fdatasync(int fd)
{
	take_time();
	return __real_fdatasync(fd);
}

static int is_truncated(void *unused)
{
	(void)unused;
	uv_run(loop, UV_RUN_NOWAIT);
	return !runs_job(GLUE_LANE_FINISHING) && !runs_job(GLUE_LANE_CHANGES);
}

static int every_append_has_ended(void *appends)
{
	uv_run(loop, UV_RUN_NOWAIT);
	return finished == *(unsigned *)appends;
}

/*
 * A follower of three leaders, each of whom replaces what the one before had sent. What the second one sent is to stand in a
 * segment that is still being made, and the second truncation waits for the end of that one when the first is over.
 */
static void truncate_behind_a_slow_segment(void)
{
	open_storage();
	bootstrap();
	segments_left = 1;
	append(1, 3);
	run_until_finished(1);
	truncate_at(4);
	append(2, 4);
	truncate_at(4);
	append(3, 2);
	WAIT_UNTIL(5, is_truncated, NULL);
	CHECK_INT(finished, 1);
}

static void a_third_truncation_behind_a_slow_segment(void)
{
	unsigned appends = 4;
	truncate_behind_a_slow_segment();
	truncate_at(4);
	append(4, 3);
	segments_left = 1000000;
	WAIT_UNTIL(5, every_append_has_ended, &appends);
	close_storage();
	check_log(6, 4, 3);
}

static void a_snapshot_behind_a_slow_segment(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	unsigned appends = 3;
	truncate_behind_a_slow_segment();
	const char *of_second_leader = path_in_test_dir("0000000000000004-0000000000000007");
	put_snapshot(3, 1, SMALL, TRAILING, &request, &snapshot);
	segments_left = 1000000;
	WAIT_UNTIL(5, every_append_has_ended, &appends);
	run_until_stored();
	close_storage();
	/* A start reads one of the two if both are there, which is a matter of luck. */
	CHECK(access(of_second_leader, F_OK) != 0);
	check_log(5, 3, 2);
}

static int no_segment_is_being_made(void *unused)
{
	(void)unused;
	uv_run(loop, UV_RUN_NOWAIT);
	return !runs_job(GLUE_LANE_SPARES);
}

static int is_stored(void *unused)
{
	(void)unused;
	uv_run(loop, UV_RUN_NOWAIT);
	return stored;
}

static void append_in_vain(raft_term term)
{
	struct raft_entry *entry = calloc(1, sizeof *entry);
	*entry = (struct raft_entry){ .term = term, .type = RAFT_COMMAND, .buf = { .base = calloc(1, 8), .len = 8 } };
	CHECK_INT(io.append(&io, calloc(1, sizeof(struct raft_io_append)), entry, 1, was_dropped), 0);
}

/*
 * What is to be cut off waits for the end of a segment that is still written to, and there is no room for what comes behind it.
 */
static void a_truncation_behind_which_all_fails(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	unsigned appends = 6;
	open_storage();
	bootstrap();
	node->log.writer.async = false;
	append(1, 3);
	run_until_finished(1);
	WAIT_UNTIL(5, no_segment_is_being_made, NULL);
	writes_take = has_no_room = true;
	append(1, 1);
	/* Segments are there for two of these. */
	for (raft_term term = 2; term < 5; term++) {
		truncate_at(5);
		if (term < 4) {
			append(term, 1);
		} else {
			append_in_vain(term);
		}
	}
	append_in_vain(5);
	writes_take = false;
	WAIT_UNTIL(5, every_append_has_ended, &appends);
	has_no_room = false;
	put_snapshot(100, 6, SMALL, INSTALLED, &request, &snapshot);
	WAIT_UNTIL(5, is_stored, NULL);
	append(6, 2);
	run_until_finished(7);
	close_storage();
	check_log(102, 6, 2);
}

/*
 * As a crash leaves it, or a disk that fails: the snapshot is there, and of the log that it replaces the end, without the entry that
 * would tell that it is another one.
 */
static void a_snapshot_whose_log_was_removed_in_part(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	struct raft_entry *entries;
	raft_index first;
	for (unsigned i = 0; i < 3; i++) {
		open_storage();
		if (i == 0) {
			bootstrap();
		} else {
			load(&entries, &first);
		}
		append(1, 3);
		run_until_finished(i + 1);
		close_storage();
	}
	open_storage();
	CHECK_INT(load(&entries, &first), 10);
	removals_left = 3;
	of_snapshot = RAFT_IOERR;
	put_snapshot(6, 2, SMALL, INSTALLED, &request, &snapshot);
	run_until_stored();
	removals_left = UNLIMITED;
	close_storage();
	open_storage();
	CHECK_INT(load(&entries, &first), 0);
	CHECK_INT(first, 7);
}

/* --- raft's storage without memory --- */

/* What was copied each time that the buffer grew, by a page, was the work of minutes for a member that is behind. */
static void many_entries_that_wait(void)
{
	enum { MANY = 10000 };
	open_storage();
	bootstrap();
	buffers = 0;
	for (unsigned i = 0; i < MANY; i++)
		append(1, 1);
	run_until_finished(MANY);
	CHECK(buffers < 20); /* their 400 KB are a hundred pages */
	close_storage();
	check_log(MANY + 1, 1, MANY + 1);
}

static unsigned reallocations_left = 1000000;

void *__real_raft_realloc(void *block, size_t size);
void *__wrap_raft_realloc(void *block, size_t size);
void *__wrap_raft_realloc(void *block, size_t size)
{
	return reallocations_left-- == 0 ? NULL : __real_raft_realloc(block, size);
}

static void an_open_segment_without_memory(void)
{
	struct raft_entry *entries;
	struct raft_snapshot *snapshot;
	raft_index first;
	raft_term term;
	raft_id vote;
	size_t n;
	int rv = RAFT_NOMEM;
	open_storage();
	bootstrap();
	append(1, 3);
	run_until_finished(1);
	append(1, 2);
	run_until_finished(2);
	close_storage();
	CHECK_INT(rename(path_in_test_dir("0000000000000002-0000000000000006"), path_in_test_dir("open-1")), 0);
	for (unsigned left = 0; rv == RAFT_NOMEM; left++) {
		open_storage();
		reallocations_left = left;
		rv = io.load(&io, &term, &vote, &snapshot, &first, &entries, &n);
	}
	CHECK_INT(rv, 0);
	CHECK_INT(n, 6);
}

static void a_write_without_a_buffer(void)
{
	open_storage();
	bootstrap();
	if (setjmp(guard.env) != 0) {
		return;
	}
	append(1, 1);
	no_buffers = true;
	for (double until = now() + 30; finished == 0 && now() < until;) {
		uv_run(loop, UV_RUN_NOWAIT);
	}
	check_fail(__FILE__, __LINE__, "it went on");
}

static int refuse_to_apply(struct raft_fsm *fsm, const struct raft_buffer *entry)
{
	unsigned *refusals = fsm->data;
	return (*refusals)-- > 0 ? RAFT_NOMEM : 0;
}

/* The process has free memory meanwhile, as when a small entry needs a large allocation of the page store. */
static int apply_after(unsigned refusals)
{
	struct raft_fsm fsm = { .data = &refusals, .apply = refuse_to_apply };
	make_node();
	node->engine->raft.fsm = &fsm;
	return glue_fsm_apply(&node->engine->raft, &(struct raft_buffer){ 0 });
}

static void an_entry_is_applied_when_memory_returns(void)
{
	CHECK_INT(apply_after(100), 0);
}

static void an_entry_waits_ten_seconds_for_memory(void)
{
	double began = now();
	CHECK_INT(apply_after(UINT32_MAX), RAFT_NOMEM);
	CHECK(now() - began >= 10);
}

static void a_failed_write_closes_its_segment(void)
{
	open_storage();
	bootstrap();
	fail_to_append(1, 0);
	run_until_finished(1);
	close_storage();
	for (int fd = 0; fd < 100; fd++) {
		char link[32], target[4096] = { 0 };
		snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
		CHECK(readlink(link, target, sizeof target - 1) < 0 || strstr(target, "/open-") == NULL);
	}
}

/* Its temporary file cannot be created, and no descriptor of the host takes that file's place. */
static void a_snapshot_without_a_name(void)
{
	struct raft_io_snapshot_put request;
	struct raft_snapshot snapshot;
	open_storage();
	bootstrap();
	CHECK_INT(setrlimit(RLIMIT_NOFILE, &(struct rlimit){ 3, 3 }), 0);
	of_snapshot = RAFT_IOERR;
	put_snapshot(1, 1, SMALL, TRAILING, &request, &snapshot);
	run_until_stored();
	CHECK(fcntl(0, F_GETFD) >= 0);
}

/* Where the stack's words are, when they were never set. */
static __attribute__((noinline)) void soil_stack(void)
{
	volatile char words[1 << 15];
	for (size_t i = 0; i < sizeof words; i++) {
		words[i] = 0x55;
	}
}

static void a_directory_that_cannot_be_listed(void)
{
	struct rlimit few = { 3, 3 };
	struct raft_entry *entries;
	struct raft_snapshot *snapshot;
	raft_index first;
	raft_term term;
	raft_id vote;
	size_t n;
	open_storage();
	bootstrap();
	CHECK_INT(setrlimit(RLIMIT_NOFILE, &few), 0);
	soil_stack();
	CHECK_INT(io.load(&io, &term, &vote, &snapshot, &first, &entries, &n), RAFT_IOERR);
}

/* The store holds its directory by a descriptor. */
static void another_directory_takes_the_path(void)
{
	const char *moved = path_in_test_dir("moved");
	directory = path_in_test_dir("node");
	CHECK_INT(mkdir(directory, 0700), 0);
	open_storage();
	bootstrap();
	CHECK(rename(directory, moved) == 0 && mkdir(directory, 0700) == 0);
	CHECK_INT(io.set_term(&io, 2), 0);
	append(1, 3);
	truncate_at(4);
	append(2, 2);
	run_until_finished(2);
	close_storage();
	CHECK_INT(rmdir(directory), 0);
	directory = moved;
	check_log(5, 2, 2);
}

/* --- random operations --- */

/*
 * Whatever raft may ask of its storage, in any order in which it may, on a disk that is slow and refuses things, in several lives
 * of which some end amid everything; and a model that knows what the disk must hold then. A seed decides on the operations, but
 * not on the disk's pace, so that what it finds may take some repetitions to come again.
 *   STORAGE_SEED=1000 STORAGE_SECONDS=600 storage random_operations     the seeds from there on, for so long
 */
enum { MOST_ENTRIES = 6000, LIVES = 4, AT_ONCE = 16 };

/* In a file, for it outlives the processes. */
static struct model {
	uint64_t random;
	raft_term term;
	/* The log as raft has it in memory: what stands in each place, and where the next entry comes. */
	raft_term terms[MOST_ENTRIES];
	uint64_t contents[MOST_ENTRIES];
	raft_index next;
	raft_index written;   /* up to there the disk has acknowledged it */
	raft_index committed; /* up to there nobody takes it back */
	raft_index snapshot;  /* the last one's end */
	raft_index installed; /* the end of the leader's that is being written, or 0 */
	bool stores;          /* that, or one of its own */
	unsigned appends;     /* that have not ended */
	unsigned truncations, installations;
	bool rested; /* before the last stop, and so the disk holds all of the log */
} *model;

/* With what a check says, so that it stands behind the operations. */
static void tell(const char *format, ...) __attribute__((format(printf, 1, 2)));
static void tell(const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	vfprintf(stderr, format, arguments);
	va_end(arguments);
}

static unsigned below(raft_index limit)
{
	return (unsigned)(next_random(&model->random) % limit);
}

struct model_append {
	struct raft_io_append request;
	raft_index first, last;
	unsigned truncations, installations; /* before it */
};

static void forget_from(raft_index index)
{
	if (index < model->next) {
		model->next = index;
	}
	if (index <= model->written) {
		model->written = index - 1;
	}
}

static void model_append_ended(struct raft_io_append *request, int status)
{
	struct model_append *append = request->data;
	tell("  %" PRIu64 " to %" PRIu64 ": %d\n", append->first, append->last, status);
	model->appends--;
	if (append->installations != model->installations) {
		/* Nobody asks any more. */
	} else if (status != 0) {
		forget_from(append->first);
	} else if (append->truncations == model->truncations) {
		model->written = append->last;
	}
	free(append);
}

static void model_append(void)
{
	struct model_append *append = calloc(1, sizeof *append);
	unsigned n = 1 + below(3);
	struct raft_entry *entries = calloc(n, sizeof *entries);
	append->request.data = append;
	append->first = model->next;
	append->last = model->next + n - 1;
	append->truncations = model->truncations;
	append->installations = model->installations;
	for (unsigned i = 0; i < n; i++, model->next++) {
		size_t size = 8 * (1 + below(below(4) == 0 ? 700 : 20));
		uint64_t *content = calloc(1, size);
		*content = model->contents[model->next] = next_random(&model->random) << 32; /* without a seal */
		model->terms[model->next] = model->term;
		entries[i] = (struct raft_entry){ .term = model->term, .type = RAFT_COMMAND };
		entries[i].buf = (struct raft_buffer){ .base = content, .len = size };
	}
	tell("append %" PRIu64 " to %" PRIu64 ", term %" PRIu64 "\n", append->first, append->last, model->term);
	model->appends++;
	if (io.append(&io, &append->request, entries, n, model_append_ended) != 0) {
		model_append_ended(&append->request, RAFT_ERROR);
	}
}

/* A leader of a later term has something else there. */
static void model_truncate(void)
{
	raft_index least = model->committed + 1, index;
	if (least >= model->next) {
		return;
	}
	index = least + below(model->next - least);
	model->term++;
	model->truncations++;
	forget_from(index);
	tell("truncate at %" PRIu64 "\n", index);
	truncate_at(index);
	if (below(5) > 0) {
		model_append();
	}
}

static void model_commit(void)
{
	if (model->committed < model->written) {
		model->committed += 1 + below(model->written - model->committed);
	}
}

static void model_is_replaced(const struct raft_snapshot *snapshot)
{
	model->terms[snapshot->index] = snapshot->term;
	model->committed = model->written = snapshot->index;
	model->next = snapshot->index + 1;
	model->installed = 0;
}

static void model_snapshot_ended(struct raft_io_snapshot_put *request, int status)
{
	const struct raft_snapshot *snapshot = request->data;
	tell("  snapshot of %" PRIu64 ": %d\n", snapshot->index, status);
	model->stores = false;
	if (status == 0) {
		model->snapshot = snapshot->index;
	}
	if (status == 0 && model->installed != 0) {
		model_is_replaced(snapshot);
	} else if (model->installed != 0 && !node->log.uv->closing) {
		glue_not_installed();
	}
}

static void model_put(raft_index index, raft_term term, unsigned trailing)
{
	static struct raft_io_snapshot_put request;
	static struct raft_snapshot snapshot;
	make_snapshot(&snapshot, index, term, below(3) == 0 ? 4 << 20 : SMALL);
	request.data = &snapshot;
	model->stores = true;
	tell("snapshot of %" PRIu64 ", term %" PRIu64 ", keep %u\n", index, term, trailing);
	CHECK_INT(io.snapshot_put(&io, trailing, &request, &snapshot, model_snapshot_ended), 0);
}

static void model_take_snapshot(void)
{
	if (!model->stores && model->snapshot < model->committed) {
		model_put(model->committed, model->terms[model->committed], 1 + below(6));
	}
}

/* It replaces the log, of which a part may still be on its way to the disk. */
static void model_install_snapshot(void)
{
	if (model->stores) {
		return;
	}
	model->installed = model->committed + 1 + below(model->next - model->committed + 8);
	model->installations++;
	model->next = model->installed + 1;
	model_put(model->installed, ++model->term, INSTALLED);
}

static void operate(void)
{
	unsigned which = below(100);
	if (which < 8) {
		has_no_room = below(4) == 0;
		refuses_writes = below(4) == 0;
		tell("no room %d, no writes %d\n", has_no_room, refuses_writes);
	} else if (which < 40) {
		for (unsigned turns = 1 + below(12); turns > 0; turns--) {
			uv_run(loop, UV_RUN_NOWAIT);
			usleep(below(200));
		}
	} else if (model->installed != 0) {
		/* raft takes nothing else meanwhile. */
	} else if (which < 72) {
		model_append();
	} else if (which < 82) {
		model_truncate();
	} else if (which < 90) {
		model_commit();
	} else if (which < 98) {
		model_take_snapshot();
	} else {
		model_install_snapshot();
	}
}

static int is_at_rest(void *unused)
{
	(void)unused;
	for (int i = 0; i < 10; i++) {
		uv_run(loop, UV_RUN_NOWAIT);
	}
	return model->appends == 0 && !model->stores && !runs_job(GLUE_LANE_SPARES) && !runs_job(GLUE_LANE_FINISHING) &&
	       !runs_job(GLUE_LANE_CHANGES);
}

static int is_closed(void *unused)
{
	(void)unused;
	uv_run(loop, UV_RUN_NOWAIT);
	return closed > 0;
}

/* The disk holds all of the log if the storage rested before its end, and otherwise what it has acknowledged, and maybe more. */
static void check_against_model(void)
{
	struct raft_entry *entries;
	struct raft_snapshot *snapshot;
	raft_index first;
	raft_term term;
	raft_id vote;
	size_t n;
	if (io.load(&io, &term, &vote, &snapshot, &first, &entries, &n) != 0) {
		check_fail(__FILE__, __LINE__, "the log cannot be loaded: %s", io.errmsg);
	}
	CHECK_INT(io.start(&io, 100, NULL, NULL), 0);
	raft_index end_of_snapshot = snapshot != NULL ? snapshot->index : 0;
	tell("loaded %" PRIu64 " to %" PRIu64 ", snapshot of %" PRIu64 "\n", first, first + n - 1, end_of_snapshot);
	if (snapshot != NULL && end_of_snapshot == model->installed) {
		model_is_replaced(snapshot);
		CHECK_INT(n, 0);
	}
	CHECK(model->snapshot <= end_of_snapshot);
	CHECK(model->written < first + n);
	if (model->rested) {
		CHECK_INT(first + n, model->next);
	}
	for (model->next = first; model->next < first + n; model->next++) {
		const struct raft_entry *entry = &entries[model->next - first];
		uint64_t content = 0; /* of the members, which are the first entry, too */
		if (entry->type == RAFT_COMMAND) {
			memcpy(&content, entry->buf.base, sizeof content);
		}
		if (model->next > model->written) {
			model->terms[model->next] = entry->term;
			model->contents[model->next] = content;
		}
		CHECK_INT(entry->term, model->terms[model->next]);
		CHECK(content == model->contents[model->next]);
	}
	model->written = model->next - 1;
	model->snapshot = end_of_snapshot;
}

static void begin_life(void)
{
	segment_size = 4096 * (4 + below(4));
	open_storage();
	if (model->next == 0) {
		bootstrap();
		model->next = 2;
		model->written = model->committed = model->terms[1] = 1;
	} else {
		check_against_model();
	}
	model->rested = model->stores = false;
	model->appends = model->installed = 0;
	model->term++;
	node->log.writer.async &= below(2) == 0;
	is_slow = below(5) > 0;
}

/* Nothing is wrong any more: all that was begun comes to an end, and the disk takes the next entry. */
static void rest(void)
{
	has_no_room = refuses_writes = false;
	WAIT_UNTIL(5, is_at_rest, NULL);
	model_append();
	WAIT_UNTIL(5, is_at_rest, NULL);
	CHECK_INT(model->written, model->next - 1);
	model->rested = true;
}

static void live(void)
{
	enum { RESTS, STOPS, DIES } end = below(3);
	begin_life();
	for (unsigned i = 20 + below(120); i > 0; i--) {
		operate();
	}
	if (end == DIES) {
		tell("die\n");
		_exit(0);
	}
	if (end == RESTS) {
		rest();
	}
	tell("stop\n");
	io.close(&io, was_closed);
	WAIT_UNTIL(5, is_closed, NULL);
}

static int be_storage(char **arguments)
{
	char path[3000];
	int fd;
	directory = arguments[0];
	snprintf(path, sizeof path, "%s/operations", directory);
	fd = open(path, O_CREAT | O_WRONLY | O_APPEND, 0600);
	CHECK(fd >= 0 && dup2(fd, 2) == 2);
	snprintf(path, sizeof path, "%s/model", directory);
	fd = open(path, O_CREAT | O_RDWR, 0600);
	CHECK(fd >= 0 && ftruncate(fd, sizeof *model) == 0);
	model = mmap(NULL, sizeof *model, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	CHECK(model != MAP_FAILED);
	if (model->random == 0) {
		model->random = random_state(strtoull(arguments[1], NULL, 10));
	}
	if (setjmp(guard.env) != 0) {
		check_fail(__FILE__, __LINE__, "%s", node->reason); /* none of these faults may fail a node */
	}
	live();
	return 0;
}

static const char *last_operations(const char *dir)
{
	static char text[3000];
	char path[3000];
	FILE *f;
	snprintf(path, sizeof path, "%s/operations", dir);
	f = fopen(path, "r");
	CHECK(f != NULL);
	if (fseek(f, 1 - (long)sizeof text, SEEK_END) != 0) {
		rewind(f); /* it is shorter */
	}
	text[fread(text, 1, sizeof text - 1, f)] = 0;
	return text;
}

static void remove_directory(const char *path)
{
	DIR *dir = opendir(path);
	struct dirent *entry;
	CHECK(dir != NULL);
	while ((entry = readdir(dir)) != NULL) {
		unlinkat(dirfd(dir), entry->d_name, 0);
	}
	closedir(dir);
	CHECK_INT(rmdir(path), 0);
}

/* Several at once, for they do little but wait. */
static void run_lives(const char *const directories[], unsigned long first)
{
	struct helper storages[AT_ONCE];
	char seed[30];
	for (unsigned i = 0; i < AT_ONCE; i++) {
		snprintf(seed, sizeof seed, "%lu", first + i);
		storages[i] = start_helper((const char *const[]){ directories[i], seed, NULL });
	}
	for (unsigned i = 0; i < AT_ONCE; i++) {
		int code = wait_for_exit(storages[i].pid, 60);
		if (code != 0) {
			check_fail(__FILE__, __LINE__, "seed %lu ends with %d behind\n%s", first + i, code,
				   last_operations(directories[i]));
		}
		close(storages[i].in);
		close(storages[i].out);
	}
}

static void run_seeds(unsigned long first)
{
	const char *directories[AT_ONCE];
	char name[30];
	for (unsigned i = 0; i < AT_ONCE; i++) {
		snprintf(name, sizeof name, "%lu", first + i);
		directories[i] = path_in_test_dir(name);
		CHECK_INT(mkdir(directories[i], 0700), 0);
	}
	for (int i = 0; i < LIVES; i++) {
		run_lives(directories, first);
	}
	for (unsigned i = 0; i < AT_ONCE; i++) {
		remove_directory(directories[i]);
	}
}

static void random_operations(void)
{
	const char *seed = getenv("STORAGE_SEED"), *seconds = getenv("STORAGE_SECONDS");
	unsigned long next = seed != NULL ? strtoul(seed, NULL, 10) : chosen_seed(1);
	unsigned long end = next + 80;
	double until = now() + (seconds != NULL ? atof(seconds) : 0);
	do {
		run_seeds(next);
		next += AT_ONCE;
	} while (next < end || now() < until);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_truncation_amid_a_snapshot", a_truncation_amid_a_snapshot, 60 },
		{ "a_segment_that_gets_no_name", a_segment_that_gets_no_name, 0 },
		{ "a_stop_whose_segment_gets_no_name", a_stop_whose_segment_gets_no_name, 0 },
		{ "an_append_amid_failures", an_append_amid_failures, 0 },
		{ "an_append_behind_two_that_fail", an_append_behind_two_that_fail, 0 },
		{ "an_append_behind_many_that_fail", an_append_behind_many_that_fail, 0 },
		{ "a_stop_behind_many_that_fail", a_stop_behind_many_that_fail, 0 },
		{ "a_truncation_behind_many_that_fail", a_truncation_behind_many_that_fail, 0 },
		{ "a_truncation_behind_a_segment_without_room", a_truncation_behind_a_segment_without_room, 0 },
		{ "a_truncation_of_what_fails", a_truncation_of_what_fails, 0 },
		{ "an_append_waits_for_what_failed_to_go", an_append_waits_for_what_failed_to_go, 0 },
		{ "a_stop_behind_a_finished_segment", a_stop_behind_a_finished_segment, 0 },
		{ "a_write_that_fails_behind_a_snapshot", a_write_that_fails_behind_a_snapshot, 0 },
		{ "a_truncation_of_a_segment_that_cannot_be_made", a_truncation_of_a_segment_that_cannot_be_made, 60 },
		{ "a_crash_behind_a_snapshot", a_crash_behind_a_snapshot, 0 },
		{ "a_crash_behind_a_snapshot_and_much", a_crash_behind_a_snapshot_and_much, 0 },
		{ "appends_that_wait_are_one_batch", appends_that_wait_are_one_batch, 0 },
		{ "an_open_segment_around_a_snapshot", an_open_segment_around_a_snapshot, 0 },
		{ "a_snapshot_of_what_the_disk_refused", a_snapshot_of_what_the_disk_refused, 0 },
		{ "two_truncations_and_no_room", two_truncations_and_no_room, 60 },
		{ "a_truncation_behind_which_nothing_comes", a_truncation_behind_which_nothing_comes, 60 },
		{ "a_truncation_behind_a_slow_disk", a_truncation_behind_a_slow_disk, 60 },
		{ "a_truncation_without_any_segment", a_truncation_without_any_segment, 0 },
		{ "a_truncation_that_the_disk_refuses", a_truncation_that_the_disk_refuses, 0 },
		{ "a_recovery_is_of_a_term_of_its_own", a_recovery_is_of_a_term_of_its_own, 0 },
		{ "a_recovery_without_a_term", a_recovery_without_a_term, 0 },
		{ "a_truncation_that_ends_between_segments", a_truncation_that_ends_between_segments, 0 },
		{ "a_snapshot_whose_log_was_not_removed", a_snapshot_whose_log_was_not_removed, 0 },
		{ "a_third_truncation_behind_a_slow_segment", a_third_truncation_behind_a_slow_segment, 0 },
		{ "a_snapshot_behind_a_slow_segment", a_snapshot_behind_a_slow_segment, 0 },
		{ "a_truncation_behind_which_all_fails", a_truncation_behind_which_all_fails, 0 },
		{ "a_snapshot_whose_log_was_removed_in_part", a_snapshot_whose_log_was_removed_in_part, 0 },
		{ "many_entries_that_wait", many_entries_that_wait, 0 },
		{ "an_open_segment_without_memory", an_open_segment_without_memory, 0 },
		{ "a_write_without_a_buffer", a_write_without_a_buffer, 0 },
		{ "an_entry_is_applied_when_memory_returns", an_entry_is_applied_when_memory_returns, 0 },
		{ "an_entry_waits_ten_seconds_for_memory", an_entry_waits_ten_seconds_for_memory, 0 },
		{ "a_failed_write_closes_its_segment", a_failed_write_closes_its_segment, 0 },
		{ "a_snapshot_without_a_name", a_snapshot_without_a_name, 0 },
		{ "a_directory_that_cannot_be_listed", a_directory_that_cannot_be_listed, 0 },
		{ "another_directory_takes_the_path", another_directory_takes_the_path, 0 },
		{ "random_operations", random_operations, 7200 },
		{ NULL, NULL, 0 },
	};
	if (argc == 4 && strcmp(argv[1], "--helper") == 0) {
		return be_storage(argv + 2);
	}
	return check_main(argc, argv, tests);
}
