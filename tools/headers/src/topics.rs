//! Sorts the functions of the public header into groups and topics, and adds their headings.

use crate::Result;

/// The functions with which the header begins.
const ESSENTIALS: [&str; 12] = [
    "dqlitepy_open",
    "dqlitepy_session_exec",
    "dqlitepy_session_exec_values",
    "dqlitepy_session_query_values",
    "dqlitepy_rows_step",
    "dqlitepy_rows_row",
    "dqlitepy_rows_close",
    "dqlitepy_session_run_transaction",
    "dqlitepy_session_close",
    "dqlitepy_shutdown",
    "dqlitepy_last_error",
    "dqlitepy_free",
];

/// The other functions that the package dqlitepy declares.
const OF_SHIM: [&str; 23] = [
    "dqlitepy_client_create",
    "dqlitepy_client_close",
    "dqlitepy_client_add",
    "dqlitepy_client_remove",
    "dqlitepy_client_leader",
    "dqlitepy_client_cluster",
    "dqlitepy_generate_node_id",
    "dqlitepy_version_number",
    "dqlitepy_version_string",
    "dqlitepy_node_create",
    "dqlitepy_node_create_with_cluster",
    "dqlitepy_node_start",
    "dqlitepy_node_handover",
    "dqlitepy_node_stop",
    "dqlitepy_node_destroy",
    "dqlitepy_node_open_db",
    "dqlitepy_node_exec",
    "dqlitepy_node_query",
    "dqlitepy_node_set_bind_address",
    "dqlitepy_node_set_auto_recovery",
    "dqlitepy_node_set_busy_timeout",
    "dqlitepy_node_set_snapshot_compression",
    "dqlitepy_node_set_network_latency_ms",
];

const FIRST: &str = "What most programs need";
const SQL: &str = "Applications";
const SHIM: &str = "The Go shim: the functions of the package dqlitepy";
const ADMINISTRATION: &str = "Administration";
const PROGRAM: &str = "For the program";
const GROUPS: [&str; 5] = [FIRST, SQL, SHIM, ADMINISTRATION, PROGRAM];

/// The first function of each run of functions in the order of src/ffi/mod.rs, with the run's group and topic.
const TOPICS: &[(&str, &str, &str)] = &[
    ("dqlitepy_last_error", SQL, "errors and versions"),
    ("dqlitepy_node_create", ADMINISTRATION, "nodes"),
    ("dqlitepy_node_set_bind_address", ADMINISTRATION, "options of nodes"),
    ("dqlitepy_node_hold_clients", PROGRAM, "nodes"),
    ("dqlitepy_node_set_leader_priority", ADMINISTRATION, "options of nodes"),
    ("dqlitepy_client_create", ADMINISTRATION, "members and their roles"),
    ("dqlitepy_node_set_note", PROGRAM, "nodes"),
    ("dqlitepy_client_sessions", ADMINISTRATION, "the sessions of a cluster"),
    ("dqlitepy_session_open", SQL, "sessions and transactions"),
    ("dqlitepy_statement_parameter_count", SQL, "prepared statements"),
    ("dqlitepy_rows_step", SQL, "rows of a result"),
    ("dqlitepy_session_set_column_info", SQL, "descriptions of columns"),
    ("dqlitepy_lease_open", SQL, "leases and fences"),
    ("dqlitepy_watcher_open", SQL, "watched queries"),
    ("dqlitepy_session_reset", SQL, "connection pools"),
    ("dqlitepy_session_dump", ADMINISTRATION, "copies of whole databases"),
    ("dqlitepy_session_read_pages", PROGRAM, "pages, for backups"),
    ("dqlitepy_pager_open", PROGRAM, "pagers, for file systems"),
    ("dqlitepy_queue_open", SQL, "queues, for event loops"),
    ("dqlitepy_session_request", SQL, "requests, for drivers"),
    ("dqlitepy_directory_inspect", PROGRAM, "data directories"),
    ("dqlitepy_set_log_callback", ADMINISTRATION, "log and metrics"),
    ("dqlitepy_set_tls", ADMINISTRATION, "TLS"),
    ("sqlite3_dqlitepy_init", SQL, "the SQLite extension"),
];

/// `text` is a comment and the declaration after it.
fn is_of_shim(text: &str) -> bool {
    let declaration = text.split_once("*/").map_or("", |(_, rest)| rest);
    OF_SHIM.iter().any(|name| declaration.contains(&format!("{name}(")))
}

pub(crate) fn arrange(header: &str) -> Result<String> {
    let start_of = |function: &str| {
        let name = header.find(&format!("{function}("));
        let comment = name.and_then(|at| header[..at].rfind("/**\n"));
        comment.ok_or_else(|| format!("the header has no function {function}"))
    };
    let essentials = ESSENTIALS
        .iter()
        .map(|it| Ok(start_of(it)?))
        .collect::<Result<Vec<_>>>()?;
    let runs = TOPICS
        .iter()
        .map(|it| Ok(start_of(it.0)?))
        .collect::<Result<Vec<_>>>()?;
    let end = header.find("/* dqlitepy:cdef:end").ok_or("the header has no end")?;
    let comments = header.match_indices("/**\n").map(|(at, _)| at);
    let starts: Vec<_> = comments.filter(|at| *at >= runs[0]).chain([end]).collect();
    let mut functions = Vec::new();
    for bounds in starts.windows(2) {
        let text = &header[bounds[0]..bounds[1]];
        let (_, group, topic) = TOPICS[runs.partition_point(|at| *at <= bounds[0]) - 1];
        functions.push(match essentials.iter().position(|at| *at == bounds[0]) {
            Some(rank) => ((FIRST, rank), FIRST.to_owned(), text),
            None if is_of_shim(text) => ((SHIM, 0), SHIM.to_owned(), text),
            None => ((group, 0), format!("{group} - {topic}"), text),
        });
    }
    functions.sort_by_key(|((group, rank), ..)| (GROUPS.iter().position(|it| it == group), *rank));
    let mut arranged = header[..runs[0]].to_owned();
    for topic in functions.chunk_by(|a, b| a.1 == b.1) {
        arranged.extend(["/* ======== ", &topic[0].1, " ======== */\n\n"]);
        arranged.extend(topic.iter().map(|(.., text)| *text));
    }
    Ok(arranged + &header[end..])
}
