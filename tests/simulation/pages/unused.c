/*
 * Defines the functions that the engine and the glue call for matters that the simulation lacks, such as limits, parameters and
 * schemas. Their results are constant, so they ignore their arguments, and this file includes none of their declarations.
 */
#include <stdint.h>
#include <stdlib.h>

#define RETURNS(name, value) \
	intptr_t name(void) \
	{ \
		return value; \
	}

#define UNREACHABLE(name) \
	void name(void) \
	{ \
		abort(); \
	}

RETURNS(VfsDatabaseSize, 0)
RETURNS(VfsDatabaseSizeLimit, -1)
RETURNS(__wrap_glue_file_admits_polled, 1)
RETURNS(__wrap_glue_file_has_large_commit, 0)
RETURNS(__wrap_glue_file_parts, 0)
RETURNS(bind__params, 0)
RETURNS(glue_adopt, 1)
RETURNS(glue_announces_write, 0)
RETURNS(glue_allow_disk, 0)
RETURNS(glue_budget_begin, 0)
RETURNS(glue_budget_end, 0)
RETURNS(glue_budget_is_spent, 0)
RETURNS(glue_budget_took_long, 0)
RETURNS(glue_client_round_trip, 0)
RETURNS(glue_commit_begins, 0)
RETURNS(glue_deletion_is_committed, 0)
RETURNS(glue_fetch_missed_page, 0)
RETURNS(glue_finalize_all, 0)
RETURNS(glue_forbid_disk, 0)
RETURNS(glue_is_bulk, 0)
RETURNS(glue_is_part, 0)
RETURNS(glue_is_refused_locally, 0)
RETURNS(glue_is_refused_to_ended_reader, 0)
RETURNS(glue_old_readers_count, 0)
RETURNS(glue_read_begins, 0)
RETURNS(glue_progress_handler, 0)
RETURNS(glue_schema_renew, 0)
RETURNS(glue_sqlite_abandon, 1)
RETURNS(glue_sqlite_attempt_begin, 0)
RETURNS(glue_sqlite_attempt_end, 0)
RETURNS(glue_sqlite_forget_search_settings, 0)
RETURNS(glue_sqlite_restore_counters, 0)
RETURNS(glue_state_keeps_leader, 0)
RETURNS(glue_statements_learn, 0)
RETURNS(glue_statements_pattern_was_long, 0)
RETURNS(glue_turn_is_borrowed, 0)
RETURNS(glue_turn_takes_read, 0)
RETURNS(glue_turn_takes_work, 0)
RETURNS(glue_flow_send_first, 0)
RETURNS(glue_visitor_has_rows, 0)
RETURNS(glue_visitor_note_rows, 0)
RETURNS(sqlite3_db_mutex, 0)
RETURNS(sqlite3_errcode, 0)
RETURNS(sqlite3_extended_errcode, 0)
RETURNS(sqlite3_limit, 0)
RETURNS(sqlite3_mutex_enter, 0)
RETURNS(sqlite3_mutex_leave, 0)
RETURNS(sqlite3_reset, 0)
RETURNS(tuple_decoder__remaining, 0)
RETURNS(uv_hrtime, 0)

UNREACHABLE(glue_close_conn)
UNREACHABLE(glue_explain_fault)
UNREACHABLE(glue_fsm_restore)
UNREACHABLE(glue_fsm_snapshot)
UNREACHABLE(glue_fsm_snapshot_end)
UNREACHABLE(glue_growth_drop_log)
UNREACHABLE(glue_no_memory_for)
UNREACHABLE(glue_schema_replaced)
UNREACHABLE(glue_send_in_parts)
UNREACHABLE(sqlite3_errmsg)
UNREACHABLE(sqlite3_errstr)
UNREACHABLE(sqlite3_mprintf)
UNREACHABLE(sqlite3_snprintf)
