/*
 * Every function with odd arguments in every place: wrong, stale and foreign handles, NULL, empty, huge, invalid UTF-8,
 * numbers at and beyond their ends, and all of that in combination. Nothing may crash, take 30 seconds, give a code that
 * does not exist, fail without a message in its thread and its handles, or leave a node that does not serve. And every
 * function in forked children of a process whose threads are at work, and from every callback.
 *   MATRIX="SEED EACH" matrix     at most EACH combinations of each function; the figures are printed in the end
 */
#include "check.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define BAD_UTF8 "a\xff\xfe" "b"
#define HANDLE_KINDS "ncemrqpy"
#define HANG_SECONDS 70

enum { MOST_ARGUMENTS = 8, ARRAY = 4, TIMEOUT_MS = 300 };

static unsigned long seed;
static uint64_t dice;
static long each = 200;

typedef void (*function)(void);

/*
 * One letter for the result and for each argument:
 *   i code   v nothing   t owned text   k anything that needs no care
 *   arguments: handles of n node, c client, e session, m statement, r rows, q queue, p pager; texts: s SQL with z its size, a address,
 *   l list of addresses, d directory, f file, D database, E fences, N name; numbers: i int, u unsigned, U and k 64 bits, I signed
 *   64 bits, F double; o output, T output of text, H output of a handle; v values, w room for values, C their number,
 *   K room for completions, b bytes, B their number, P callback of progress, G of pages, L of messages, x its data, X what is freed
 *   y handle of a lease, O room for a column's description, Y entry point of an extension, R URI, W callback of a transaction
 *   M list of statements, Q request with Z its size and J its action, A room for its result, h handle of a watcher
 */
static const struct callee {
	const char *name, *signature;
	function function;
} callees[] = {
#define CALLEE(name, signature) { #name, signature, (function)dqlitepy_##name }
	CALLEE(session_dump, "iefPx"),
	CALLEE(session_read_pages, "ieUUGx"),
	CALLEE(session_hold_databases, "ieo"),
	CALLEE(session_read_pages_at, "ieUUUGx"),
	CALLEE(pager_open, "inDEH"),
	CALLEE(pager_lock, "ipiu"),
	CALLEE(pager_read, "ipuwB"),
	CALLEE(pager_write, "ipubB"),
	CALLEE(pager_commit, "ipu"),
	CALLEE(pager_close, "ip"),
	CALLEE(lease_open, "ieNNuH"),
	CALLEE(lease_acquire, "iy1o"),
	CALLEE(lease_remaining, "iyo"),
	CALLEE(lease_status, "iyT"),
	CALLEE(lease_release, "iy"),
	CALLEE(lease_close, "iy"),
	CALLEE(session_set_lease, "iey"),
	CALLEE(watcher_open, "ieszvCH"),
	CALLEE(watcher_open_request, "ieQZH"),
	CALLEE(watcher_next, "ih1H"),
	CALLEE(watcher_take, "ihH"),
	CALLEE(queue_watcher_await, "iqUh"),
	CALLEE(queue_watcher_refresh, "iqUh"),
	CALLEE(watcher_close, "ih"),
	CALLEE(session_set_column_info, "iei"),
	CALLEE(rows_column_info, "iriO"),
	CALLEE(statement_describe, "imoo"),
	CALLEE(statement_column_info, "imiO"),
	CALLEE(session_reset, "ie"),
	CALLEE(session_state, "ieoT"),
	CALLEE(session_resume, "ieN"),
	CALLEE(session_used_cluster, "ieT"),
	CALLEE(session_set_used_cluster, "ieN"),
	CALLEE(session_spare, "ieUH"),
	CALLEE(session_offer_lock, "ie"),
	CALLEE(sql_classify, "iszTo"),
	CALLEE(session_prepare_write, "ieszH"),
	CALLEE(session_exec_writes, "ieMCw"),
	CALLEE(session_prepare_unchecked, "ieszH"),
	CALLEE(session_run_whole, "ieMCXo"),
	CALLEE(session_set_pipelined_commits, "iei"),
	CALLEE(statement_run, "imH"),
	CALLEE(rows_changes, "irooo"),
	CALLEE(code_name, "ki"),
	CALLEE(sqlite_code_name, "ki"),
	CALLEE(node_add_extension, "infN"),
	CALLEE(node_add_linked_extension, "inNY"),
	CALLEE(node_set_reader_extensions, "ini"),
	CALLEE(session_restore, "iefufPx"),
	CALLEE(session_load_file, "iefPx"),
	CALLEE(session_load_script, "ieszPx"),
	CALLEE(session_exec_script, "ieszPx"),
	CALLEE(client_create, "ilH"),
	CALLEE(client_create_tls, "ilfffH"),
	CALLEE(client_status, "icaT"),
	CALLEE(client_check, "icaT"),
	CALLEE(client_set_timeout, "icu"),
	CALLEE(client_interrupt, "ic"),
	CALLEE(client_close, "ic"),
	CALLEE(client_add, "icka"),
	CALLEE(client_remove, "ick"),
	CALLEE(client_leader, "icT"),
	CALLEE(client_cluster, "icT"),
	CALLEE(client_assign, "icki"),
	CALLEE(client_transfer, "ick"),
	CALLEE(client_describe, "icaoo"),
	CALLEE(client_set_weight, "icaU"),
	CALLEE(client_metrics, "iciT"),
	CALLEE(client_sessions, "icT"),
	CALLEE(client_statements, "icT"),
	CALLEE(client_member_metrics, "icaT"),
	CALLEE(client_end_session, "icU"),
	CALLEE(client_cancel_statement, "icU"),
	CALLEE(last_error, "t"),
	CALLEE(last_error_code, "k"),
	CALLEE(last_sqlite_code, "k"),
	CALLEE(engine_version, "k"),
	CALLEE(free, "vX"),
	CALLEE(generate_node_id, "ka"),
	CALLEE(version_number, "k"),
	CALLEE(version_string, "t"),
	CALLEE(set_log_callback, "iLx"),
	CALLEE(remove_log_callback, "iu"),
	CALLEE(print_warnings, "ii"),
	CALLEE(set_default_timeout, "iiu"),
	CALLEE(metrics, "iiT"),
	CALLEE(node_metrics, "iniT"),
	CALLEE(set_tls, "ifff"),
	CALLEE(session_open_tls, "ilDfffH"),
	CALLEE(directory_addresses, "idT"),
	CALLEE(directory_cluster, "idT"),
	CALLEE(directory_inspect, "idT"),
	CALLEE(directory_verify, "idT"),
	CALLEE(directory_extract, "iddT"),
	CALLEE(node_set_tls, "infffN"),
	CALLEE(node_set_tls_plain, "ini"),
	CALLEE(node_create, "ikadH"),
	CALLEE(node_create_with_cluster, "ikadlH"),
	CALLEE(node_start, "in"),
	CALLEE(node_handover, "in"),
	CALLEE(node_recover, "in"),
	CALLEE(node_check_recovery, "in"),
	CALLEE(node_change_address, "in"),
	CALLEE(node_stop, "in"),
	CALLEE(node_destroy, "vn"),
	CALLEE(node_open_db, "inD"),
	CALLEE(node_exec, "insoo"),
	CALLEE(node_query, "insT"),
	CALLEE(node_query_exact, "insT"),
	CALLEE(node_exec_batch, "insvC1o"),
	CALLEE(session_exec_batch, "iesvC1o"),
	CALLEE(node_query_pickle, "insTo"),
	CALLEE(session_query_pickle, "iesTo"),
	CALLEE(json_quote_integers, "iNT"),
	CALLEE(handle_last_error, "ty"),
	CALLEE(handle_error_code, "ky"),
	CALLEE(handle_sqlite_code, "ky"),
	CALLEE(node_last_error, "tn"),
	CALLEE(node_error_code, "kn"),
	CALLEE(node_sqlite_code, "kn"),
	CALLEE(client_last_error, "tc"),
	CALLEE(client_error_code, "kc"),
	CALLEE(node_set_bind_address, "ina"),
	CALLEE(node_set_auto_recovery, "ini"),
	CALLEE(node_set_busy_timeout, "inu"),
	CALLEE(node_set_snapshot_compression, "ini"),
	CALLEE(node_set_network_latency_ms, "inu"),
	CALLEE(node_set_timeout, "inu"),
	CALLEE(node_set_start_timeout, "inu"),
	CALLEE(node_set_stop_timeout, "inu"),
	CALLEE(node_interrupt, "in"),
	CALLEE(node_set_voters, "inu"),
	CALLEE(node_set_standbys, "inu"),
	CALLEE(node_set_failure_domain, "inU"),
	CALLEE(node_set_weight, "inU"),
	CALLEE(node_set_snapshot_params, "inuui"),
	CALLEE(node_set_read_mode, "iniu"),
	CALLEE(node_set_replay, "inU"),
	CALLEE(node_set_block_size, "inu"),
	CALLEE(node_set_caller_threads, "ini"),
	CALLEE(node_set_memory_limit, "inU"),
	CALLEE(node_set_storage, "ini"),
	CALLEE(node_set_leader_priority, "ini"),
	CALLEE(node_set_sticky_leader, "ini"),
	CALLEE(node_set_shared, "ini"),
	CALLEE(node_set_bootstrap, "ini"),
	CALLEE(node_set_idle_transaction_timeout, "inu"),
	CALLEE(node_set_slow_statement_threshold, "inu"),
	CALLEE(node_set_cluster_id, "inN"),
	CALLEE(node_set_option, "inNN"),
	CALLEE(node_hold_clients, "inD"),
	CALLEE(node_set_note, "inD"),
	CALLEE(node_release_clients, "in"),
	CALLEE(node_refuse_writes, "inD"),
	CALLEE(node_state, "inT"),
	CALLEE(node_probe, "iniT"),
	CALLEE(queue_open, "iUH"),
	CALLEE(queue_fd, "iqo"),
	CALLEE(queue_poll, "iqKCo"),
	CALLEE(queue_cancel, "iqU"),
	CALLEE(queue_close, "iq"),
	CALLEE(queue_session_open, "iqUnD"),
	CALLEE(queue_session_open_addresses, "iqUlD"),
	CALLEE(queue_session_open_tls, "iqUlDfff"),
	CALLEE(queue_session_close, "iqUe"),
	CALLEE(queue_session_exec, "iqUeszvC"),
	CALLEE(queue_session_query, "iqUeszvC"),
	CALLEE(queue_session_exec_batch, "iqUeszvC1"),
	CALLEE(queue_session_prepare, "iqUesz"),
	CALLEE(queue_session_await_change, "iqUeU"),
	CALLEE(queue_statement_exec, "iqUm"),
	CALLEE(queue_statement_query, "iqUm"),
	CALLEE(queue_statement_exec_batch, "iqUm"),
	CALLEE(queue_session_run_whole, "iqUeMC"),
	CALLEE(queue_session_open_uri, "iqUR"),
	CALLEE(absolute_uri, "iRT"),
	CALLEE(queue_session_request, "iqUeJQZ"),
	CALLEE(queue_session_request_direct, "iqUeJQZwZ"),
	CALLEE(queue_statement_query_direct, "iqUmH"),
	CALLEE(session_request, "ieUJQZA"),
	CALLEE(rows_answer, "irUA"),
	CALLEE(session_cancel, "ieU"),
	CALLEE(session_may_repeat, "ieuUo"),
	CALLEE(rows_next_result, "irH"),
	CALLEE(queue_rows_more, "iqUr"),
	CALLEE(queue_rows_answer, "iqUr"),
	CALLEE(queue_node_probe, "iqUni"),
	CALLEE(queue_node_metrics, "iqUni"),
	CALLEE(queue_client_leader, "iqUc"),
	CALLEE(queue_client_cluster, "iqUc"),
	CALLEE(queue_lease_acquire, "iqUy"),
	CALLEE(queue_lease_release, "iqUy"),
	CALLEE(queue_session_dump, "iqUef"),
	CALLEE(queue_rows_close, "iqUr"),
	CALLEE(rows_step, "ir"),
	CALLEE(rows_column_count, "iro"),
	CALLEE(rows_column_name, "irio"),
	CALLEE(rows_column_type, "irio"),
	CALLEE(rows_column_int64, "irio"),
	CALLEE(rows_column_double, "irio"),
	CALLEE(rows_column_text, "irioo"),
	CALLEE(rows_column_blob, "irioo"),
	CALLEE(rows_row, "irwC"),
	CALLEE(rows_fetch, "irwCo"),
	CALLEE(rows_buffer, "ir"),
	CALLEE(rows_head, "irww1oo"),
	CALLEE(rows_close, "ir"),
	CALLEE(session_open, "inDH"),
	CALLEE(session_open_addresses, "ilDH"),
	CALLEE(open, "iRH"),
	CALLEE(shutdown, "i"),
	CALLEE(session_exec_values, "ieszvCoo"),
	CALLEE(session_query_values, "ieszvCH"),
	CALLEE(session_run_transaction, "ieWx"),
	CALLEE(session_run_exclusive, "ieWx"),
	CALLEE(session_close, "ie"),
	CALLEE(session_exec, "ieszoo"),
	CALLEE(session_query, "ieszH"),
	CALLEE(session_prepare, "ieszHo"),
	CALLEE(session_begin, "iei"),
	CALLEE(session_commit, "ie"),
	CALLEE(session_rollback, "ie"),
	CALLEE(session_savepoint, "ieN"),
	CALLEE(session_release, "ieN"),
	CALLEE(session_rollback_to, "ieN"),
	CALLEE(session_in_transaction, "ieo"),
	CALLEE(session_interrupt, "ie"),
	CALLEE(session_set_timeout, "ieu"),
	CALLEE(session_set_busy_timeout, "ieu"),
	CALLEE(session_set_deferred_prepare, "iei"),
	CALLEE(session_set_foreign_keys, "iei"),
	CALLEE(session_set_max_result, "ieU"),
	CALLEE(session_set_read_mode, "ieiu"),
	CALLEE(session_set_replay, "ieU"),
	CALLEE(session_set_idle_lock_timeout, "ieu"),
	CALLEE(session_restrict, "iei"),
	CALLEE(session_await_change, "ieUo"),
	CALLEE(session_database_version, "ieo"),
	CALLEE(session_client, "ieH"),
	CALLEE(session_own_test_node, "ie"),
	CALLEE(session_leader, "ieT"),
	CALLEE(session_last_error, "te"),
	CALLEE(session_error_code, "ke"),
	CALLEE(session_sqlite_code, "ke"),
	CALLEE(statement_check_order, "im"),
	CALLEE(statement_parameter_count, "imo"),
	CALLEE(statement_parameter_index, "imNo"),
	CALLEE(statement_parameter_name, "imiT"),
	CALLEE(statement_bind_null, "imi"),
	CALLEE(statement_bind_int64, "imiI"),
	CALLEE(statement_bind_double, "imiF"),
	CALLEE(statement_bind_bool, "imii"),
	CALLEE(statement_bind_text, "imisz"),
	CALLEE(statement_bind_blob, "imibB"),
	CALLEE(statement_bind_time, "imiIu"),
	CALLEE(statement_bind_values, "imvC"),
	CALLEE(statement_clear_bindings, "im"),
	CALLEE(statement_reset, "im"),
	CALLEE(statement_set_begin, "imi"),
	CALLEE(statement_finalize, "im"),
	CALLEE(statement_exec, "imoo"),
	CALLEE(statement_has_id, "imo"),
	CALLEE(statement_query, "imH"),
	CALLEE(statement_add_batch, "im"),
	CALLEE(statement_exec_batch, "imo"),
};
#define CALLEES (sizeof callees / sizeof *callees)

/* ---- what stands for itself while the others are odd ---- */

static struct {
	dqlitepy_handle node, unused, client, session, statement, rows, queue, pager, lease, watcher, stale;
	const char *address;
	int number;
} good;

static char huge[300001], scratch[MOST_ARGUMENTS][256], bytes[64];

static void make_all(void)
{
	char name[40];
	snprintf(name, sizeof name, "node%d", good.number++);
	good.address = free_address();
	good.node = running_node(path_in_test_dir(name), good.address);
	CHECK_OK(dqlitepy_node_create(1, free_address(), path_in_test_dir("unused"), &good.unused));
	CHECK_OK(dqlitepy_client_create(good.address, &good.client));
	CHECK_OK(dqlitepy_session_open(good.node, "test.db", &good.session));
	CHECK_EXEC(good.node, "CREATE TABLE t(a)");
	CHECK_OK(dqlitepy_session_prepare(good.session, "SELECT ?1, :name, ?3", -1, &good.statement, NULL));
	CHECK_OK(dqlitepy_session_query(good.session, "SELECT 1 UNION ALL SELECT 'x'", -1, &good.rows));
	CHECK_OK(dqlitepy_queue_open(1000, &good.queue));
	CHECK_OK(dqlitepy_pager_open(good.node, "pages.db", "", &good.pager));
	CHECK_OK(dqlitepy_lease_open(good.session, "good", "", 10000, &good.lease));
	CHECK_OK(dqlitepy_watcher_open(good.session, "SELECT 1", -1, NULL, 0, &good.watcher));
	good.stale = good.unused;
	dqlitepy_node_destroy(good.stale);
	CHECK_OK(dqlitepy_node_create(1, free_address(), path_in_test_dir("unused"), &good.unused));
}

static void set_default_timeouts(unsigned ms)
{
	for (int what = DQLITEPY_FOR_CALLS; what <= DQLITEPY_FOR_STOP; what++)
		CHECK_OK(dqlitepy_set_default_timeout(what, ms));
}

/* Odd numbers in earlier calls must not make later ones slow. */
static void short_patience(void)
{
	set_default_timeouts(0);
	dqlitepy_node_set_timeout(good.node, 0);
	dqlitepy_node_set_stop_timeout(good.node, 0);
	CHECK_OK(dqlitepy_client_set_timeout(good.client, TIMEOUT_MS));
	CHECK_OK(dqlitepy_session_set_timeout(good.session, TIMEOUT_MS));
	CHECK_OK(dqlitepy_session_set_busy_timeout(good.session, 20));
	CHECK_OK(dqlitepy_session_set_max_result(good.session, 1 << 20));
}

static void close_any(dqlitepy_handle handle)
{
	dqlitepy_rows_close(handle);
	dqlitepy_statement_finalize(handle);
	dqlitepy_session_close(handle);
	dqlitepy_client_close(handle);
	dqlitepy_queue_close(handle);
	dqlitepy_pager_close(handle);
	dqlitepy_lease_close(handle);
	dqlitepy_watcher_close(handle);
	dqlitepy_node_destroy(handle);
}

static void close_all(void)
{
	const dqlitepy_handle all[] = { good.rows, good.statement, good.session, good.client, good.queue, good.pager,
					good.lease, good.watcher, good.unused, good.node };
	for (size_t i = 0; i < sizeof all / sizeof *all; i++)
		close_any(all[i]);
}

/* Takes what came out of the queue, so that it never fills. */
static void empty_queue(void)
{
	dqlitepy_completion done[32];
	uint64_t count = 0;
	while (dqlitepy_queue_poll(good.queue, done, 32, &count) == 0 && count > 0)
		for (uint64_t i = 0; i < count; i++) {
			dqlitepy_free(done[i].message);
			if (done[i].handle)
				close_any(done[i].handle);
		}
}

/* ---- arguments ---- */

static int told(void *data, uint64_t done, uint64_t total)
{
	return data != NULL && done > total;
}

static int paged(void *data, const dqlitepy_page_run *run)
{
	return data != NULL && run->page_count > 1;
}

static int transacted(void *data, dqlitepy_handle session)
{
	return dqlitepy_session_exec(session, data ? "SELECT 1" : "NONSENSE", -1, NULL, NULL);
}

static void logged(void *data, int level, const char *message)
{
	(void)data, (void)level, (void)message;
}

static int extended(void *conn, char **message, const void *routines)
{
	return conn == NULL || message == NULL || routines == NULL;
}

static dqlitepy_column columns[] = { { .size = sizeof(dqlitepy_column) }, { .size = 8 } };
static const int64_t numbers[] = { 1, 0, -1, 2, 7, 1000, INT_MAX, INT_MIN, UINT_MAX, INT64_MAX, INT64_MIN, 1ll << 40 };
static const int64_t sizes[] = { -1, 0, 1, -2, INT64_MIN };
static const int64_t lengths[] = { ARRAY, 0, 1, 3 };
static const int64_t request_sizes[] = { 16, 0, 1, 8, 15 };
static const int64_t actions[] = { 0, 1, 6, 7, 16, 32, 33, 48, 64 + 128, 6 + 128, -1, INT_MAX, INT_MIN };
static const double reals[] = { 1.5, 0, -0.0, 1e308, -1e308 };

#define TEXTS(...) \
	do { \
		const char *const texts[] = { __VA_ARGS__ }; \
		*count = (int)(sizeof texts / sizeof *texts); \
		return (uintptr_t)texts[i % *count]; \
	} while (0)
#define NUMBERS(list) \
	do { \
		*count = (int)(sizeof(list) / sizeof *(list)); \
		return (uint64_t)(list)[i % *count]; \
	} while (0)

static uint64_t handle_argument(dqlitepy_handle own, int i, int *count)
{
	const dqlitepy_handle all[] = { own, 0, 99, ~0ull, 1ull << 63, own ^ 1, own ^ 1ull << 22, own ^ 1ull << 60, own | 1ull << 63,
					good.stale, good.unused, good.node, good.client, good.session, good.statement, good.rows,
					good.queue };
	*count = (int)(sizeof all / sizeof *all);
	return all[i % *count];
}

static uint64_t values_argument(int i, int *count)
{
	static const dqlitepy_value lists[][ARRAY] = {
		{ { 1, 5, 0, NULL, 0 }, { 2, 0, 1.5, NULL, 0 }, { 3, 0, 0, "text", 4 }, { 5, 0, 0, NULL, 0 } },
		{ { 0, 0, 0, NULL, 0 }, { -1, 0, 0, NULL, 0 }, { 99, 0, 0, NULL, 0 }, { 6, 0, 0, NULL, 0 } },
		{ { 3, 0, 0, NULL, 5 }, { 4, 0, 0, NULL, 5 }, { 10, 0, 0, NULL, 5 }, { 4, 0, 0, NULL, UINT64_MAX } },
		{ { 3, 0, 0, BAD_UTF8, 4 }, { 10, 0, 0, BAD_UTF8, 4 }, { 9, INT64_MAX, 0, NULL, 0 }, { 11, 7, 0, NULL, 0 } },
		{ { 3, 0, 0, "x", UINT64_MAX }, { 4, 0, 0, "x", 1ull << 63 }, { 3, 0, 0, "x", 0 }, { 4, 0, 0, "", 0 } },
		{ { 2, 0, 0, NULL, 0 }, { 2, 0, 1e308, NULL, 0 }, { 9, INT64_MIN, 0, NULL, 0 }, { 10, 0, 0, "no time", 7 } },
	};
	*count = (int)(sizeof lists / sizeof *lists) + 1;
	return i % *count == *count - 1 ? 0 : (uintptr_t)lists[i % *count];
}

/* The argument of that kind with the number i, of which the first is a good one; and how many there are. */
static uint64_t argument(char kind, int place, int i, int *count)
{
	*count = 1;
	switch (kind) {
	case 'n': return handle_argument(good.node, i, count);
	case 'c': return handle_argument(good.client, i, count);
	case 'e': return handle_argument(good.session, i, count);
	case 'm': return handle_argument(good.statement, i, count);
	case 'M': {
		static _Thread_local dqlitepy_handle list[ARRAY];
		list[0] = list[1] = handle_argument(good.statement, i, count);
		return list[0] == 0 ? 0 : (uintptr_t)list;
	}
	case 'r': return handle_argument(good.rows, i, count);
	case 'q': return handle_argument(good.queue, i, count);
	case 'p': return handle_argument(good.pager, i, count);
	case 'y': return handle_argument(good.lease, i, count);
	case 'h': return handle_argument(good.watcher, i, count);
	case 'O': *count = 3; return i % 3 == 2 ? 0 : (uintptr_t)&columns[i % 3];
	case 'Y': *count = 2; return i % 2 ? 0 : (uintptr_t)extended;
	case 'W': *count = 2; return i % 2 ? 0 : (uintptr_t)transacted;
	case 'R':
		TEXTS("file:a?cluster=127.0.0.1:1", NULL, "", "/", "file:", "file://", "file:?&=&", "file:%?%f=%ff", "file:%00", huge, BAD_UTF8);
	case 'E': TEXTS("", NULL, "test.db/2/1/0=x", "nonsense", ",", huge, BAD_UTF8);
	case 's':
		TEXTS("SELECT 1", NULL, "", " ", ";;;", "SELECT", "NONSENSE", BAD_UTF8, "SELECT '\xc3", huge, "BEGIN", "COMMIT",
		      "INSERT INTO t VALUES(?, ?)", "INSERT INTO t VALUES(1)", "SELECT 1; SELECT 2", "SELECT ?32766, ?1",
		      "SELECT ?99999999999", "-- \n", "/*", "'", "ATTACH 'x' AS y", "PRAGMA journal_mode = DELETE", "VACUUM",
		      "DELETE FROM t RETURNING *", "EXPLAIN SELECT 1", "SELECT x'00', 'a' || char(0), NULL, 1e999, -0.0",
		      "WITH RECURSIVE c(x) AS (VALUES(1) UNION ALL SELECT x + 1 FROM c) SELECT x FROM c LIMIT 3000");
	case 'a':
		TEXTS(good.address, NULL, "", " ", ":", "127.0.0.1", "127.0.0.1:", "127.0.0.1:99999", ":9001", BAD_UTF8, huge,
		      "127.0.0.1:-1", "[::1", "[]:1", "/tmp/socket", "\x01:9001", "127.0.0.1:1,127.0.0.1:2");
	case 'l':
		TEXTS(good.address, NULL, "", ",", ",,,,", "nonsense", "127.0.0.1:99999", BAD_UTF8, huge, "127.0.0.1:", " ");
	case 'd':
		TEXTS(path_in_test_dir("made"), NULL, "", "/proc/dqlitepy/node", "/dev/null", huge, BAD_UTF8, "/", "\n");
	case 'f':
		TEXTS(path_in_test_dir("file"), NULL, "", "/", "/dev/null/x", "/proc/version", huge, BAD_UTF8, test_dir());
	case 'D':
		TEXTS("test.db", NULL, "", "a/b.db", "../x", ":memory:", "file:x?mode=memory", "a?b", huge, BAD_UTF8, ".", "\n", "a b");
	case 'N':
		TEXTS("name", NULL, "", ":name", "a b", "\"", "'; DROP TABLE t; --", huge, BAD_UTF8, "?1", "@", "\n");
	case 'Q': {
		static const char requests[][16] = { "\10\0\0\0SELECT 1", "\7\0\0\0SELECT?\1\0\0\0\5", "\377\377\377\377", "\0\0\0\0\1\0\0\0\77", "" };
		*count = 6;
		return i % 6 == 5 ? 0 : (uintptr_t)requests[i % 6];
	}
	case 'Z': NUMBERS(request_sizes);
	case 'J': NUMBERS(actions);
	case 'z': NUMBERS(sizes);
	case 'i':
	case 'u':
	case 'U':
	case 'I':
	case 'k': NUMBERS(numbers);
	case '1': return 1;
	case 'C':
	case 'B': NUMBERS(lengths);
	case 'F': *count = (int)(sizeof reals / sizeof *reals); return (uint64_t)i;
	case 'b': *count = 2; return i % 2 ? 0 : (uintptr_t)bytes;
	case 'v': return values_argument(i, count);
	case 'o':
	case 'T':
	case 'H':
	case 'w':
	case 'A':
	case 'K': *count = 2; return i % 2 ? 0 : (uintptr_t)scratch[place];
	case 'P': *count = 2; return i % 2 ? 0 : (uintptr_t)told;
	case 'G': *count = 2; return i % 2 ? 0 : (uintptr_t)paged;
	case 'L': *count = 2; return i % 2 ? 0 : (uintptr_t)logged;
	case 'x': *count = 2; return i % 2 ? 0 : (uintptr_t)bytes;
	case 'X': return 0;
	}
	check_fail(__FILE__, __LINE__, "no such kind of argument: %c", kind);
}

/* ---- one call ---- */

static char current[400];
static _Atomic double began;
static long done_calls, refused_calls;
static double slowest;
static char slowest_call[400];

static void *watch(void *unused)
{
	for (;;) {
		usleep(200000);
		double since = atomic_load(&began);
		if (since > 0 && now() - since > HANG_SECONDS)
			check_fail(__FILE__, __LINE__, "%s takes more than %d s", current, HANG_SECONDS);
	}
	return unused;
}

static void died(int number)
{
	char text[500];
	int n = snprintf(text, sizeof text, "signal %d in %s\n", number, current);
	if (write(2, text, (size_t)n) < 0)
		_exit(3);
	signal(number, SIG_DFL);
	raise(number);
}

static void watch_signals(void)
{
	const int signals[] = { SIGSEGV, SIGBUS, SIGABRT, SIGFPE, SIGILL };
	for (size_t i = 0; i < sizeof signals / sizeof *signals; i++) {
		struct sigaction before;
		/* Not where a sanitizer has its own. */
		if (sigaction(signals[i], NULL, &before) == 0 && before.sa_handler == SIG_DFL)
			signal(signals[i], died);
	}
}

static void describe(const struct callee *callee, const int *choice)
{
	int n = snprintf(current, sizeof current, "dqlitepy_%s (%s) with", callee->name, callee->signature + 1);
	for (int p = 0; callee->signature[p + 1]; p++)
		n += snprintf(current + n, sizeof current - (size_t)n, " %d", choice[p]);
}

static int is_code(int code)
{
	return (code >= DQLITEPY_OK && code <= DQLITEPY_INTERNAL) || (code >= DQLITEPY_TIMEOUT && code <= DQLITEPY_LEASE_LOST) ||
	       (code >= DQLITEPY_ROW && code <= DQLITEPY_MORE) || (code > DQLITEPY_SQL && code < DQLITEPY_SQL + 256);
}

static uint64_t make_call(const struct callee *callee, const uint64_t *a)
{
	if (strchr(callee->signature, 'F'))
		return (uint64_t)((int (*)(uint64_t, int, double))callee->function)(a[0], (int)a[1], reals[a[2] % 5]);
	return ((uint64_t(*)(uint64_t, uint64_t, uint64_t, uint64_t, uint64_t, uint64_t, uint64_t, uint64_t))callee->function)(
		a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]);
}

/* All of them anew, if the call took one of them away. */
static void renew(const struct callee *callee, int rc)
{
	static const char *const ends[] = { "close", "destroy", "stop", "finalize", "handover", "start" };
	int ended = 0;
	for (size_t i = 0; i < sizeof ends / sizeof *ends; i++)
		ended |= strstr(callee->name, ends[i]) != NULL;
	if (rc == 0 && (strcmp(callee->name, "session_restrict") == 0 || strcmp(callee->name, "session_set_idle_lock_timeout") == 0)) {
		close_all();
		make_all();
		short_patience();
	}
	if (rc == 0 && callee->function == (function)dqlitepy_watcher_close)
		CHECK_OK(dqlitepy_watcher_open(good.session, "SELECT 1", -1, NULL, 0, &good.watcher));
	if (ended && (rc == 0 || callee->signature[0] == 'v')) {
		char *json = NULL;
		int inside = 0, fd = -1;
		empty_queue();
		if (dqlitepy_node_query(good.node, "SELECT 1", &json) != 0 || dqlitepy_session_in_transaction(good.session, &inside) != 0 ||
		    dqlitepy_statement_parameter_count(good.statement, &inside) != 0 || dqlitepy_queue_fd(good.queue, &fd) != 0 ||
		    dqlitepy_rows_column_count(good.rows, &inside) != 0 || dqlitepy_node_set_busy_timeout(good.unused, 20) != 0 ||
		    dqlitepy_lease_remaining(good.lease, &(uint32_t){ 0 }) != 0 || dqlitepy_session_set_lease(good.session, 0) == DQLITEPY_NOTFOUND ||
		    dqlitepy_pager_lock(good.pager, 0, 0) != 0 || dqlitepy_client_set_timeout(good.client, TIMEOUT_MS) != 0) {
			close_all();
			make_all();
		}
		dqlitepy_free(json);
	}
}

static void tidy_up(const struct callee *callee, const uint64_t *arguments, int rc)
{
	for (int p = 0; callee->signature[p + 1]; p++) {
		char kind = callee->signature[p + 1];
		if (kind == 'T' && arguments[p] && rc == 0)
			dqlitepy_free(*(char **)arguments[p]);
		if (kind == 'A' && arguments[p])
			dqlitepy_free(((dqlitepy_completion *)arguments[p])->message);
		if (kind == 'H' && arguments[p] && rc == 0)
			close_any(*(dqlitepy_handle *)arguments[p]);
	}
	if (strcmp(callee->name, "set_log_callback") == 0)
		CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
	if (strcmp(callee->name, "node_refuse_writes") == 0 && rc == 0)
		CHECK_OK(dqlitepy_node_refuse_writes(arguments[0], ""));
	if (strcmp(callee->name, "queue_poll") == 0 && rc == 0 && arguments[1] && arguments[3])
		for (uint64_t i = 0; i < *(uint64_t *)arguments[3]; i++)
			dqlitepy_free(((dqlitepy_completion *)arguments[1])[i].message);
	renew(callee, rc);
	if (strstr(callee->name, "session") || strstr(callee->name, "statement") || strchr(callee->signature, 's')) {
		int inside = 0;
		empty_queue();
		dqlitepy_node_exec(good.node, "ROLLBACK", NULL, NULL);
		if (dqlitepy_session_in_transaction(good.session, &inside) == 0 && inside)
			dqlitepy_session_rollback(good.session);
	}
	if (strncmp(callee->name, "client_", 7) == 0 || strstr(callee->name, "set_"))
		short_patience();
}

/* Gives each handle among the arguments an error that the call cannot cause, so that an outdated one is noticed. */
static void plant_errors(const struct callee *callee, const uint64_t *arguments)
{
	for (int p = 0; callee->signature[p + 1]; p++)
		if (strchr(HANDLE_KINDS, callee->signature[p + 1]))
			CHECK_RC(dqlitepy_session_begin(arguments[p], 4711), DQLITEPY_INVALID);
}

static int is_valid(dqlitepy_handle handle)
{
	const dqlitepy_handle all[] = { good.node, good.unused, good.client, good.session, good.statement,
					good.rows, good.queue, good.pager, good.lease, good.watcher };
	for (size_t i = 0; i < sizeof all / sizeof *all; i++)
		if (all[i] == handle)
			return 1;
	return 0;
}

/* After a failed call, each valid handle among the arguments has the same error as this thread. */
static void check_errors_of_handles(const struct callee *callee, const uint64_t *arguments, int rc)
{
	/* Closing the handle 0 keeps the thread's earlier error, so only the queue has the new one. */
	if (strncmp(callee->signature, "iqU", 3) == 0 && strstr(callee->name, "_close") && arguments[2] == 0) {
		if (is_valid(arguments[0]))
			CHECK_INT(dqlitepy_handle_error_code(arguments[0]), rc);
		return;
	}
	char *expected = dqlitepy_last_error();
	int sqlite_code = dqlitepy_last_sqlite_code();
	for (int p = 0; callee->signature[p + 1]; p++) {
		dqlitepy_handle handle = arguments[p];
		if (!strchr(HANDLE_KINDS, callee->signature[p + 1]) || !is_valid(handle))
			continue;
		int shares = handle == good.session || handle == good.statement || handle == good.rows;
		char *found = shares ? dqlitepy_session_last_error(good.session) : dqlitepy_handle_last_error(handle);
		if (!found || strcmp(found, expected) != 0 || dqlitepy_handle_error_code(handle) != rc ||
		    dqlitepy_handle_sqlite_code(handle) != sqlite_code)
			check_fail(__FILE__, __LINE__, "%s gave %d (%.200s), but argument %d has: %.200s", current, rc, expected, p,
				   found ? found : "no error");
		dqlitepy_free(found);
	}
	dqlitepy_free(expected);
}

/* A request that fails in the background would replace its session's error during the next check. */
static void await_request(const struct callee *callee, const uint64_t *arguments)
{
	struct pollfd results = { .events = POLLIN };
	if (strncmp(callee->signature, "iqU", 3) != 0 || strcmp(callee->name, "queue_cancel") == 0)
		return;
	if (strstr(callee->name, "await_change"))
		dqlitepy_queue_cancel(good.queue, arguments[1]);
	CHECK_OK(dqlitepy_queue_fd(good.queue, &results.fd));
	CHECK_INT(poll(&results, 1, HANG_SECONDS * 1000), 1);
	empty_queue();
}

static void call(const struct callee *callee, const int *choice)
{
	uint64_t arguments[MOST_ARGUMENTS] = { 0 };
	int count;
	memset(scratch, 0, sizeof scratch);
	for (int p = 0; callee->signature[p + 1]; p++)
		arguments[p] = argument(callee->signature[p + 1], p, choice[p], &count);
	describe(callee, choice);
	plant_errors(callee, arguments);
	double start = now();
	atomic_store(&began, start);
	uint64_t got = make_call(callee, arguments);
	atomic_store(&began, 0);
	double taken = now() - start;
	if (taken > slowest) {
		slowest = taken;
		memcpy(slowest_call, current, sizeof current);
	}
	done_calls++;
	int rc = (int)got;
	if (callee->signature[0] == 'i') {
		if (!is_code(rc))
			check_fail(__FILE__, __LINE__, "%s gave %d, which is no code", current, rc);
		if (rc != 0 && rc < DQLITEPY_ROW && last_error_text()[0] == 0)
			check_fail(__FILE__, __LINE__, "%s gave %d and no message", current, rc);
		if (rc == 0) {
			await_request(callee, arguments);
		} else if (rc < DQLITEPY_ROW || rc > DQLITEPY_MORE) {
			check_errors_of_handles(callee, arguments, rc);
			refused_calls++;
		}
	} else if (callee->signature[0] == 't') {
		dqlitepy_free((void *)(uintptr_t)got);
	}
	tidy_up(callee, arguments, rc);
}

/* ---- all of them ---- */

static void combinations(const struct callee *callee)
{
	int counts[MOST_ARGUMENTS] = { 0 }, choice[MOST_ARGUMENTS] = { 0 }, places = (int)strlen(callee->signature) - 1;
	long all = 1, made = 0;
	for (int p = 0; p < places; p++) {
		argument(callee->signature[p + 1], p, 0, &counts[p]);
		all = all > 1000000 ? all : all * counts[p];
	}
	if (all <= each) {
		for (long number = 0; number < all; number++) {
			long rest = number;
			for (int p = 0; p < places; p++, rest /= counts[p - 1])
				choice[p] = (int)(rest % counts[p]);
			call(callee, choice);
		}
		return;
	}
	for (int p = 0; p < places; p++) /* each odd one among good ones */
		for (int i = p > 0; i < counts[p]; i++, made++) {
			memset(choice, 0, sizeof choice);
			choice[p] = i;
			call(callee, choice);
		}
	for (; made < each; made++) {
		for (int p = 0; p < places; p++) /* the first is likelier, else a wrong handle hides the rest */
			choice[p] = next_random(&dice) % 3 == 0 ? 0 : (int)(next_random(&dice) % (uint64_t)counts[p]);
		call(callee, choice);
	}
}

static void report(const char *format, ...) __attribute__((format(printf, 1, 2)));
static void report(const char *format, ...)
{
	va_list arguments;
	FILE *file = getenv("MATRIX_REPORT") ? fopen(getenv("MATRIX_REPORT"), "a") : NULL;
	if (!file)
		return;
	va_start(arguments, format);
	vfprintf(file, format, arguments);
	va_end(arguments);
	fclose(file);
}

static void family(const char *prefix)
{
	pthread_t watcher;
	memset(huge, 'y', sizeof huge - 1);
	watch_signals();
	CHECK_INT(pthread_create(&watcher, NULL, watch, NULL), 0);
	make_all();
	short_patience();
	for (size_t i = 0; i < CALLEES; i++) {
		int is_meant = strncmp(callees[i].name, prefix, strlen(prefix)) == 0;
		if (!*prefix)
			is_meant = !strchr("ncsrq", callees[i].name[0]) || strncmp(callees[i].name, "set_", 4) == 0 ||
				   strstr(callees[i].name, "code_name") != NULL || strcmp(callees[i].name, "remove_log_callback") == 0;
		if (is_meant)
			combinations(&callees[i]);
	}
	/* Nothing of all that is left: a node serves, and writes. */
	close_all();
	make_all();
	CHECK_EXEC(good.node, "INSERT INTO t VALUES(1)");
	CHECK_JSON(good.node, "SELECT count(*) AS n FROM t", "[{\"n\":1}]");
	close_all();
	report("%ld %ld %.3f %s\n", done_calls, refused_calls, slowest, slowest_call);
}

static void node(void) { family("node_"); }
static void client(void) { family("client_"); }
static void session(void) { family("session_"); }
static void statement(void) { family("statement_"); }
static void rows(void) { family("rows_"); }
static void queue(void) { family("queue_"); }
static void others(void) { family(""); }

/* ---- from callbacks ---- */

enum { DUMP, RESTORE, LOAD_FILE, LOAD_SCRIPT, EXEC_SCRIPT, READ_PAGES, LOG, CALLBACKS };

static struct {
	const struct callee *callee;
	uint64_t arguments[MOST_ARGUMENTS], result;
	atomic_int has_returned;
} nested;

static void call_nested(void)
{
	if (!nested.has_returned) {
		nested.result = make_call(nested.callee, nested.arguments);
		nested.has_returned = 1;
	}
}

static int nest_in_progress(void *data, uint64_t done, uint64_t total)
{
	(void)data, (void)done, (void)total;
	call_nested();
	return 0;
}

static int nest_in_pages(void *data, const dqlitepy_page_run *run)
{
	return nest_in_progress(data, 0, run->page_count);
}

static void nest_in_log(void *data, int level, const char *message)
{
	(void)data, (void)level, (void)message;
	call_nested();
}

/* The library logs the start of a node. Removing the callback waits for its running call. */
static int cause_message(void)
{
	static dqlitepy_handle talker;
	if (talker == 0)
		CHECK_OK(dqlitepy_node_create(1, free_address(), path_in_test_dir("talker"), &talker));
	CHECK_OK(dqlitepy_set_log_callback(nest_in_log, NULL));
	int rc = dqlitepy_node_start(talker);
	while (!nested.has_returned) /* `watch` limits this */
		usleep(200);
	CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
	set_default_timeouts(HANG_SECONDS * 2000);
	dqlitepy_node_stop(talker);
	return rc;
}

static int cause_callback(int callback, const char *file)
{
	switch (callback) {
	case DUMP: return dqlitepy_session_dump(good.session, path_in_test_dir("copy"), nest_in_progress, NULL);
	case RESTORE: return dqlitepy_session_restore(good.session, file, DQLITEPY_RESTORE_REPLACE, NULL, nest_in_progress, NULL);
	case LOAD_FILE:
		CHECK_OK(dqlitepy_session_exec(good.session, "DROP TABLE IF EXISTS t", -1, NULL, NULL));
		return dqlitepy_session_load_file(good.session, file, nest_in_progress, NULL);
	case LOAD_SCRIPT: return dqlitepy_session_load_script(good.session, "SELECT 1", -1, nest_in_progress, NULL);
	case EXEC_SCRIPT: return dqlitepy_session_exec_script(good.session, "SELECT 1", -1, nest_in_progress, NULL);
	case READ_PAGES: return dqlitepy_session_read_pages(good.session, 0, 0, nest_in_pages, NULL);
	default: return cause_message();
	}
}

static void call_from(int callback, const struct callee *callee, const char *file)
{
	int count;
	/* A call that waits for its own caller must not be rescued by a deadline. */
	set_default_timeouts(HANG_SECONDS * 2000);
	CHECK_OK(dqlitepy_session_set_timeout(good.session, 0));
	CHECK_OK(dqlitepy_session_set_busy_timeout(good.session, HANG_SECONDS * 2000));
	memset(scratch, 0, sizeof scratch);
	nested.callee = callee;
	nested.has_returned = 0;
	for (int p = 0; callee->signature[p + 1]; p++)
		nested.arguments[p] = argument(callee->signature[p + 1], p, 0, &count);
	snprintf(current, sizeof current, "dqlitepy_%s from callback %d", callee->name, callback);
	atomic_store(&began, now());
	int outer = cause_callback(callback, file), rc = (int)nested.result;
	atomic_store(&began, 0);
	if (!nested.has_returned || !is_code(outer) || (callee->signature[0] == 'i' && !is_code(rc)))
		check_fail(__FILE__, __LINE__, "%s gave %d, and the outer call %d: %s", current, rc, outer, last_error_text());
	if (callee->signature[0] == 't')
		dqlitepy_free((void *)(uintptr_t)nested.result);
	set_default_timeouts(0);
	tidy_up(callee, nested.arguments, rc);
}

static void from_callbacks(void)
{
	pthread_t watcher;
	char file[PATH_MAX];
	snprintf(file, sizeof file, "%s", path_in_test_dir("original"));
	watch_signals();
	CHECK_INT(pthread_create(&watcher, NULL, watch, NULL), 0);
	make_all();
	CHECK_OK(dqlitepy_session_dump(good.session, file, NULL, NULL));
	for (size_t i = 0; i < CALLEES; i++)
		for (int callback = 0; callback < CALLBACKS; callback++)
			call_from(callback, &callees[i], file);
	close_all();
}

/* ---- in a forked child ---- */

enum { BUSY = 8, LIVE_ON = 8, CHILD_ENDED_WELL = 7 };

static atomic_int enough;
static dqlitepy_handle restarted, broken;
static atomic_long inserted;

static void submit_and_poll(void)
{
	const struct timespec pause = { .tv_nsec = 100000 };
	dqlitepy_completion done[8];
	uint64_t count = 0;
	for (uint64_t token = 0; token < 8; token++)
		CHECK_OK(dqlitepy_queue_session_exec(good.queue, token, good.session, "SELECT 1", -1, NULL, 0));
	for (uint64_t left = 8; left > 0; left -= count) {
		CHECK_OK(dqlitepy_queue_poll(good.queue, done, left, &count));
		for (uint64_t i = 0; i < count; i++)
			CHECK_INT(done[i].code, 0);
		if (count == 0)
			nanosleep(&pause, NULL);
	}
}

static void read_rows(dqlitepy_handle session)
{
	dqlitepy_handle statement = 0, rows = 0;
	CHECK_OK(dqlitepy_session_prepare(session, "WITH RECURSIVE s(n) AS (VALUES(1) UNION ALL SELECT n + 1 FROM s) SELECT n FROM s LIMIT 300", -1, &statement, NULL));
	CHECK_OK(dqlitepy_statement_query(statement, &rows));
	while (dqlitepy_rows_step(rows) == DQLITEPY_ROW)
		;
	CHECK_OK(dqlitepy_rows_close(rows));
	CHECK_OK(dqlitepy_statement_finalize(statement));
}

static void *be_busy(void *number)
{
	dqlitepy_handle session = 0, out = 0;
	char *text = NULL;
	CHECK_OK(dqlitepy_session_open(good.node, "test.db", &session));
	while (!atomic_load(&enough)) {
		switch ((uintptr_t)number) {
		case 0:
			submit_and_poll();
			break;
		case 1:
			read_rows(session);
			break;
		case 2:
			CHECK_OK(dqlitepy_metrics(DQLITEPY_METRICS_JSON, &text));
			break;
		case 3:
			CHECK_OK(dqlitepy_set_log_callback(logged, NULL));
			CHECK_OK(dqlitepy_set_log_callback(NULL, NULL));
			break;
		case 4: /* their port is in no child's hands */
			CHECK(dqlitepy_node_start(broken) != 0);
			CHECK_ERROR_HAS("metadata");
			CHECK_OK(dqlitepy_node_start(restarted));
			CHECK_OK(dqlitepy_node_stop(restarted));
			break;
		case 5:
			CHECK_RC(dqlitepy_session_exec(session, "NONSENSE", -1, NULL, NULL), DQLITEPY_SQL + 1);
			CHECK_OK(dqlitepy_node_create(1, good.address, test_dir(), &out));
			dqlitepy_node_destroy(out);
			break;
		case 6:
			CHECK_OK(dqlitepy_client_leader(good.client, &text));
			break;
		default:
			CHECK_OK(dqlitepy_session_exec(session, "INSERT INTO t VALUES(1)", -1, NULL, NULL));
			inserted++;
		}
		dqlitepy_free(text);
		text = NULL;
	}
	CHECK_OK(dqlitepy_session_close(session));
	return NULL;
}

/* Each function that takes a handle, as it would work but for the fork. */
static void refused_in_a_child(const struct callee *callee)
{
	uint64_t arguments[MOST_ARGUMENTS] = { 0 };
	int choice[MOST_ARGUMENTS] = { 0 }, count;
	memset(scratch, 1, sizeof scratch);
	for (int p = 0; callee->signature[p + 1]; p++)
		arguments[p] = argument(callee->signature[p + 1], p, 0, &count);
	describe(callee, choice);
	double start = now();
	uint64_t got = make_call(callee, arguments);
	CHECK_BEFORE_TIMER(start, CLIENT_TIMEOUT);
	if (callee->signature[0] == 'i' && (int)got != DQLITEPY_MISUSE)
		check_fail(__FILE__, __LINE__, "%s gave %d in a forked child", current, (int)got);
	if (callee->signature[0] == 'i')
		CHECK_ERROR_HAS("forked");
	if (callee->signature[0] == 't')
		dqlitepy_free((void *)(uintptr_t)got);
	for (int p = 0; callee->signature[p + 1]; p++)
		if (strchr("TH", callee->signature[p + 1]))
			CHECK(*(uint64_t *)(void *)scratch[p] == 0);
}

static void be_a_child(int number, int lives_on, const int *hosts, const int *ends, int living)
{
	char byte;
	signal(SIGALRM, died);
	alarm(50);
	/* What the library closes here is its own. */
	for (int i = 0; i < 6; i++)
		CHECK(fcntl(hosts[i], F_GETFD) >= 0);
	for (size_t i = 0; i < CALLEES; i++)
		if (strpbrk(callees[i].signature + 1, HANDLE_KINDS) != NULL)
			refused_in_a_child(&callees[i]);
	for (int i = 0; i < living; i++)
		close(ends[i]);
	if (lives_on) { /* until the parent closes the other end */
		alarm(300);
		close(hosts[1]);
		CHECK_INT(read(hosts[0], &byte, 1), 0);
	}
	if (number % 2)
		exit(CHILD_ENDED_WELL);
	_exit(CHILD_ENDED_WELL);
}

/* Two nodes with one address; the directory of one is damaged. */
static void make_two(void)
{
	const char *address = free_address(), *dir = path_in_test_dir("broken"), *files[] = { "broken/metadata1", "broken/open-1" };
	CHECK_OK(dqlitepy_node_create(1, address, path_in_test_dir("restarted"), &restarted));
	CHECK_OK(dqlitepy_node_create(1, address, dir, &broken));
	CHECK_INT(mkdir(dir, 0700), 0);
	for (int i = 0; i < 2; i++) {
		int fd = open(path_in_test_dir(files[i]), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
		CHECK_INT(write(fd, huge, 64), 64);
		close(fd);
	}
}

static void forked_children(void)
{
	pthread_t threads[BUSY];
	pid_t alive[LIVE_ON];
	int ends[LIVE_ON], hosts[6], living = 0, children = (int)(each / 2);
	char want[60];
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
	check_skip("the sanitizer's malloc may hang in a child that was forked among threads");
#endif
	watch_signals();
	memset(huge, 'y', sizeof huge - 1);
	make_all();
	make_two();
	for (uintptr_t i = 0; i < BUSY; i++)
		CHECK_INT(pthread_create(&threads[i], NULL, be_busy, (void *)i), 0);
	for (int number = 0; number < children; number++) {
		int lives_on = living < LIVE_ON && number % 2;
		for (int i = 0; i < 6; i += 2)
			CHECK_INT(pipe2(hosts + i, O_CLOEXEC), 0);
		pid_t pid = fork();
		if (pid == 0)
			be_a_child(number, lives_on, hosts, ends, living);
		CHECK(pid > 0);
		for (int i = 0; i < 6; i++)
			if (!lives_on || i != 1)
				close(hosts[i]);
		if (lives_on)
			alive[living] = pid, ends[living++] = hosts[1];
		else
			CHECK_INT(wait_for_exit(pid, 15), CHILD_ENDED_WELL);
	}
	atomic_store(&enough, 1);
	for (int i = 0; i < BUSY; i++)
		CHECK_INT(pthread_join(threads[i], NULL), 0);
	for (int i = 0; i < living; i++) {
		close(ends[i]);
		CHECK_INT(wait_for_exit(alive[i], 15), CHILD_ENDED_WELL);
	}
	/* The parent has noticed nothing. */
	snprintf(want, sizeof want, "[{\"n\":%ld}]", (long)inserted);
	CHECK_JSON(good.node, "SELECT count(*) AS n FROM t", want);
	dqlitepy_node_destroy(restarted);
	dqlitepy_node_destroy(broken);
	close_all();
}

/* A function that is new in the header has to come into the table above. */
static void every_function(void)
{
	char line[1000];
	const char *path = getenv("HEADER");
	FILE *header = path ? fopen(path, "r") : NULL;
	size_t found = 0;
	if (!header)
		check_skip("HEADER does not name the header");
	while (fgets(line, sizeof line, header)) {
		char *name = strstr(line, "dqlitepy_"), *end = strchr(line, '(');
		/* A prototype stands at the start of a line; comments and members do not. */
		if (line[0] < 'a' || line[0] > 'z' || strncmp(line, "typedef", 7) == 0 || !end)
			continue;
		/* Only a SQLite can call this one; see tests/extension. */
		if (strstr(line, "sqlite3_dqlitepy_init("))
			continue;
		for (char *at = name; at && at < end; at = strstr(at + 1, "dqlitepy_"))
			name = at;
		*end = 0;
		size_t i = 0;
		while (i < CALLEES && strcmp(callees[i].name, name + 9) != 0)
			i++;
		if (i == CALLEES)
			check_fail(__FILE__, __LINE__, "%s is not in the table of tests-c/matrix.c: add it", name);
		found++;
	}
	fclose(header);
	CHECK_INT(found, CALLEES);
}

static void print_report(const char *path)
{
	char text[500];
	long made = 0, refused = 0, sum = 0, sum_refused = 0;
	double longest = 0, taken;
	FILE *file = fopen(path, "r");
	text[0] = 0;
	for (char line[500], what[450]; file && fgets(line, sizeof line, file);) {
		if (sscanf(line, "%ld %ld %lf %449[^\n]", &made, &refused, &taken, what) != 4)
			continue;
		sum += made, sum_refused += refused;
		if (taken > longest) {
			longest = taken;
			memcpy(text, what, sizeof what);
		}
	}
	if (file)
		fclose(file);
	printf("%ld calls, %ld of them refused, seed %lu; the longest took %.2f s: %s\n", sum, sum_refused, seed, longest, text);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "every_function", every_function, 0 },
		{ "node", node, 100 },
		{ "client", client, 100 },
		{ "session", session, 100 },
		{ "statement", statement, 100 },
		{ "rows", rows, 100 },
		{ "queue", queue, 100 },
		{ "others", others, 100 },
		{ "from_callbacks", from_callbacks, 200 },
		{ "forked_children", forked_children, 100 },
		{ NULL, NULL, 0 },
	};
	const char *numbers_asked = getenv("MATRIX");
	char path[] = "/tmp/dqlitepy-matrix-XXXXXX";
	int is_child = argc > 1 && strcmp(argv[1], "--test") == 0, fd = -1;
	seed = chosen_seed(1);
	if (numbers_asked)
		sscanf(numbers_asked, "%lu %ld", &seed, &each);
	dice = random_state(seed);
	if (!is_child && (fd = mkstemp(path)) >= 0) {
		close(fd);
		setenv("MATRIX_REPORT", path, 1);
	}
	int code = check_main(argc, argv, tests);
	if (fd >= 0) {
		print_report(path);
		unlink(path);
	}
	return code;
}
