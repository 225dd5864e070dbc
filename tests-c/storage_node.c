/* Gives the library's own log store and glue just enough of a node, so that storage.c can make raft's requests itself. */
#include "storage_node.h"

#include <stdlib.h>

struct glue_guard guard;
struct glue_node *node;
_Atomic bool holds_snapshot, is_snapshot_held;
bool no_buffers;
unsigned buffers;

static void ignore_failure(void *data, const char *reason)
{
	(void)data, (void)reason;
}

void make_node(void)
{
	node = calloc(1, sizeof *node);
	CHECK(node != NULL);
	node->engine = calloc(1, sizeof *node->engine);
	CHECK(node->engine != NULL);
	node->engine->connect_func_arg = node;
	node->options.lost = ignore_failure;
	/* A start loads the whole log. */
	node->options.snapshot_threshold = node->engine->raft.snapshot.trailing = 1000000;
	glue_guard_top = NULL;
	glue_guard_enter(&guard, node);
}

/* The linker puts these in the place of what needs a page store or the node's owner. */
__typeof__(glue_fill_snapshot) __wrap_glue_fill_snapshot;
__typeof__(glue_read_snapshot) __wrap_glue_read_snapshot;
__typeof__(glue_store_make_room) __wrap_glue_store_make_room;
__typeof__(glue_store_unsaved_limit) __wrap_glue_store_unsaved_limit;
__typeof__(glue_store_is_in_files) __wrap_glue_store_is_in_files;
__typeof__(glue_monitor_count_sync) __wrap_glue_monitor_count_sync;
__typeof__(glue_log_buffer) __wrap_glue_log_buffer;
__typeof__(glue_may_replace_pages) __wrap_glue_may_replace_pages;

uint64_t __wrap_glue_store_unsaved_limit(const struct glue_store *store)
{
	(void)store;
	return UINT64_MAX;
}

bool __wrap_glue_store_is_in_files(const struct glue_store *store)
{
	(void)store;
	return false;
}

bool __wrap_glue_may_replace_pages(struct glue_node *of)
{
	(void)of;
	return true;
}

int __wrap_glue_fill_snapshot(const struct raft_snapshot **snapshot, bool is_received, raft_time *id)
{
	(void)snapshot, (void)is_received, (void)id;
	while (holds_snapshot) {
		is_snapshot_held = true;
		uv_sleep(1);
	}
	return 0;
}

int __wrap_glue_read_snapshot(const char *dir, const char *name, char *errmsg)
{
	(void)dir, (void)name, (void)errmsg;
	return 0;
}

bool __wrap_glue_store_make_room(const struct glue_store *store, size_t bytes)
{
	(void)store, (void)bytes;
	return false;
}

void __wrap_glue_monitor_count_sync(void *owner, uint64_t took_ns)
{
	(void)owner, (void)took_ns;
}

void *__wrap_glue_log_buffer(size_t alignment, size_t size)
{
	buffers++;
	return no_buffers ? NULL : raft_aligned_alloc(alignment, size);
}
