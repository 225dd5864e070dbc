//! Refuses unsafe statements while SQLite compiles them.
//!
//! PRAGMA optimize may write (it runs ANALYZE), although SQLite reports it as read-only. It is treated as a write, because dqlite
//! would otherwise run it during another connection's transaction and deadlock on the write lock. The table `pragma_optimize` and
//! FTS3's function `optimize` write from inside a SELECT, and are refused. Users can optimize an FTS3 table with its INSERT
//! command instead.
//!
//! PRAGMAs that change SQLite for the whole process are refused, because one client could starve all nodes by setting a heap
//! limit. PRAGMAs that change journaling or locking are refused, because the page store relies on those settings. ATTACH may open
//! only a temporary database, because any other name could give access to a file on the machine, or let a client change a node's
//! database without going through the Raft log.

use dqlitepy_common::sql::{ANNOUNCED_WRITE, REPEATABLE_PRAGMAS, STATELESS_PRAGMAS};

use super::text;

const PROCESS_WIDE: [&str; 3] = ["hard_heap_limit", "soft_heap_limit", "temp_store_directory"];
const FIXED: [&str; 4] = ["journal_mode", "page_size", "wal_autocheckpoint", "synchronous"];
const FORBIDDEN: [&str; 4] = ["wal_checkpoint", "busy_timeout", "read_uncommitted", "locking_mode"];
const COUNTERS: [&str; 2] = ["changes", "total_changes"];

/// An action that SQLite asks the authorizer to approve.
#[derive(Clone, Copy)]
pub(crate) enum Action<'a> {
    Pragma { name: &'a [u8], has_argument: bool },
    Function { name: &'a [u8] },
    Read { table: &'a [u8] },
    Attach { is_temporary: bool },
}

/// The authorizer's decision about an `Action`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub(crate) enum Verdict {
    Allowed,
    Refused,
    /// The action is allowed in a client's statement, but refused in a nested statement that SQLite compiles internally. For
    /// example, the table `pragma_optimize` runs a nested PRAGMA.
    RefusedWithinStatement,
    /// The action's result depends on the connection, as with `last_insert_rowid()`. It is therefore refused on the extra
    /// connections that a client opens for reads. A client normally sends such statements to its main connection, but it cannot
    /// detect the action inside a view.
    RefusedOnSpare,
    /// The action is `PRAGMA dqlitepy_spare`. A client sends it to mark a connection as an extra one for reads, rather than its
    /// main connection. Connection-specific functions such as `last_insert_rowid()` are then refused (see `RefusedOnSpare`).
    MarksSpare,
    /// The action reads a counter that only the session's own connection has, as `changes()` does. Besides the connections of
    /// `RefusedOnSpare`, those to the local copy and those after `DropsCounters` refuse it.
    ReadsCounter,
    /// `PRAGMA dqlitepy_no_counters`, which a spare session sends on a connection that it has not borrowed.
    DropsCounters,
    /// `PRAGMA dqlitepy_busy_timeout = N`, which a client sends in place of `PRAGMA busy_timeout`.
    SetsBusyLimit,
    /// `PRAGMA dqlitepy_column_info = 0 or 1`, which decides whether rows come with the descriptions of their columns.
    SetsColumnInfo,
    /// `PRAGMA dqlitepy_foreign_keys = 0 or 1`, which unlike `PRAGMA foreign_keys` also works inside a transaction.
    SetsForeignKeys,
    /// A PRAGMA whose setting a session cannot restore on another leader.
    SetsUnrepeatable,
    /// `PRAGMA dqlitepy_counters = 'CHANGES TOTAL'`, with which a session continues its counters on a new connection.
    SetsCounters,
    /// `PRAGMA data_version`. The connection's reports include that value from then on.
    ReadsVersion,
}

pub(crate) fn judge(action: Action<'_>) -> Verdict {
    match action {
        Action::Pragma { name, has_argument } => match name {
            _ if is_in(name, &["optimize"]) => Verdict::RefusedWithinStatement,
            _ if is_in(name, &["dqlitepy_spare"]) => Verdict::MarksSpare,
            _ if is_in(name, &["dqlitepy_no_counters"]) => Verdict::DropsCounters,
            _ if is_in(name, &FORBIDDEN) => Verdict::Refused,
            _ if has_argument && (is_in(name, &PROCESS_WIDE) || is_in(name, &FIXED)) => Verdict::Refused,
            _ if has_argument && is_in(name, &["dqlitepy_busy_timeout"]) => Verdict::SetsBusyLimit,
            _ if has_argument && is_in(name, &["dqlitepy_column_info"]) => Verdict::SetsColumnInfo,
            _ if has_argument && is_in(name, &["dqlitepy_foreign_keys"]) => Verdict::SetsForeignKeys,
            _ if has_argument && is_in(name, &["dqlitepy_counters"]) => Verdict::SetsCounters,
            _ if !has_argument && is_in(name, &["data_version"]) => Verdict::ReadsVersion,
            _ if has_argument && is_unrepeatable(name) => Verdict::SetsUnrepeatable,
            _ => Verdict::Allowed,
        },
        Action::Function { name } if is_in(name, &["optimize"]) => Verdict::Refused,
        Action::Function { name } if is_in(name, &COUNTERS) => Verdict::ReadsCounter,
        Action::Read { table } if is_in(table, &["pragma_data_version"]) => Verdict::ReadsCounter,
        Action::Function { name } | Action::Read { table: name }
            if is_in(name, &["last_insert_rowid"]) || text::has_prefix(name, "pragma_") =>
        {
            Verdict::RefusedOnSpare
        }
        Action::Attach { is_temporary: false } => Verdict::Refused,
        _ => Verdict::Allowed,
    }
}

/// Leaves `defer_foreign_keys` out, because it counts only while it is on. vendor/glue/gateway/session_state.c asks SQLite for
/// that.
fn is_unrepeatable(pragma: &[u8]) -> bool {
    let mut harmless = (REPEATABLE_PRAGMAS.split(' ').chain(STATELESS_PRAGMAS)).chain(["defer_foreign_keys"]);
    !harmless.any(|known| pragma.eq_ignore_ascii_case(known.as_bytes()))
}

/// Returns true if the statement may write even though SQLite reports it as read-only.
pub(crate) fn writes_unannounced(sql: &[u8]) -> bool {
    text::is_pragma(sql, b"optimize") || sql.starts_with(ANNOUNCED_WRITE.as_bytes())
}

pub(super) fn is_in(name: &[u8], names: &[&str]) -> bool {
    names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}
