//! Defines the return codes and other constants of the C ABI.

use std::ffi::c_int;

use crate::error::{Error, Kind};

/// The call succeeded.
pub const DQLITEPY_OK: c_int = 0;
/// Out of memory for the call or its result. Nothing was changed. While memory is low, every call that needs memory returns this
/// code at once. Free some memory, then try again.
pub const DQLITEPY_NOMEM: c_int = 1;
/// An argument, a file or a configuration is not valid.
pub const DQLITEPY_INVALID: c_int = 2;
/// The handle, node or object does not exist.
pub const DQLITEPY_NOTFOUND: c_int = 3;
/// The call is not allowed in the current state. For example, the node is not running or is already running, no database is open,
/// or the handle was created before a fork.
pub const DQLITEPY_MISUSE: c_int = 4;
/// No leader was found before the deadline. The message lists each node that was asked, and why asking that node failed.
pub const DQLITEPY_NOLEADER: c_int = 5;
/// The session, queue or node was closed, stopped or destroyed before the call was done. Nothing was changed. A write or
/// commit that was already sent returns DQLITEPY_UNKNOWN instead.
pub const DQLITEPY_SHUTDOWN: c_int = 6;
/// The node is stopped. Nothing was changed.
pub const DQLITEPY_STOPPED: c_int = 7;
/// The operating system, the embedded dqlite or this library failed. The error message says which. No statement was applied,
/// unless the message reports a bug in this library.
pub const DQLITEPY_INTERNAL: c_int = 8;
/// The deadline passed. Nothing was changed, and a retry is safe.
pub const DQLITEPY_TIMEOUT: c_int = 100;
/// The outcome is unknown, so check the data before you repeat the statement. If the leader is lost during a write, the library
/// asks the next leader for the outcome. It returns this code only if no answer comes in time (docs/reference/errors.md). The
/// error message says what ended the call.
///
/// The code also reports two kinds of partial success:
///
/// - One of several statements could not run, but the earlier ones were applied.
/// - A change was applied, but its result rows cannot be returned.
///
/// If a COMMIT returns this code, every later call on the session returns it too, until you run ROLLBACK.
pub const DQLITEPY_UNKNOWN: c_int = 101;
/// The connection was lost. Either rows were being read at the time, or the library retried the statement and lost the connection
/// each time. Nothing was changed, and a retry is safe.
pub const DQLITEPY_RETRY: c_int = 102;
/// The transaction was rolled back, and nothing of it was kept. Every later call on the session fails until you run ROLLBACK.
pub const DQLITEPY_TRANSACTION_LOST: c_int = 103;
/// The call was interrupted or cancelled. Nothing was changed.
pub const DQLITEPY_INTERRUPTED: c_int = 104;
/// The queue holds as many requests as its capacity allows. Nothing was submitted: poll the queue, then submit again.
pub const DQLITEPY_FULL: c_int = 105;
/// The connection was lost, and the session cannot restore some of the connection's state. This applies to temporary tables,
/// attached databases, and PRAGMAs that are not plain settings. It also applies to the value of changes() if the statement needs
/// that value (docs/reference/errors.md). The failed call had no effect. Only one call returns this code, and later calls run
/// without the lost state. Recreate that state before you continue.
pub const DQLITEPY_SETTINGS_LOST: c_int = 106;
/// The node's local replica is too stale for the requested read mode, and DQLITEPY_READ_LOCAL_ONLY forbids asking the leader.
/// Nothing was changed, and a retry is safe.
pub const DQLITEPY_STALE: c_int = 107;
/// The session's lease was released or has a new holder, so the leader has refused the commit and rolled the transaction back. All
/// commits fail until dqlitepy_session_set_lease is called again.
pub const DQLITEPY_LEASE_LOST: c_int = 108;
/// A row is available.
pub const DQLITEPY_ROW: c_int = 200;
/// There are no more rows.
pub const DQLITEPY_DONE: c_int = 201;
/// All rows received so far have been read, but the query has more. Call dqlitepy_queue_rows_more to get them. Returned only for
/// rows from a queue.
pub const DQLITEPY_MORE: c_int = 202;
/// SQLite refused the statement. The code is this constant plus SQLite's primary result code. For example, 1001 means a syntax
/// error or a missing table, 1005 means "database is locked", and 1019 means a constraint violation.
///
/// The failed statement was not applied. As in SQLite, OR FAIL and RAISE(FAIL) are exceptions: they keep the changes made before
/// the error. If the SQL text has several statements, the earlier ones stay applied.
pub const DQLITEPY_SQL: c_int = 1000;

/// Type of a value: an integer. It is in the `integer` field of dqlitepy_value.
pub const DQLITEPY_INTEGER: c_int = 1;
/// Type of a value: a double. It is in the `real` field of dqlitepy_value.
pub const DQLITEPY_FLOAT: c_int = 2;
/// Type of a value: text. It is in the `data` and `size` fields of dqlitepy_value. The text is UTF-8 unless somebody stored other
/// bytes.
pub const DQLITEPY_TEXT: c_int = 3;
/// Type of a value: a blob, or text that contains a NUL. It is in the `data` and `size` fields of dqlitepy_value.
pub const DQLITEPY_BLOB: c_int = 4;
/// Type of a value: NULL.
pub const DQLITEPY_NULL: c_int = 5;
/// Type of a value: an integer from a column declared DATETIME, DATE or TIMESTAMP. The `integer` field of dqlitepy_value holds it
/// as seconds since 1970.
pub const DQLITEPY_UNIXTIME: c_int = 9;
/// Type of a value: text from a column declared DATETIME, DATE or TIMESTAMP. The `data` and `size` fields of dqlitepy_value hold
/// the stored text unchanged.
pub const DQLITEPY_ISO8601: c_int = 10;
/// Type of a value: an integer from a column declared BOOLEAN. The `integer` field of dqlitepy_value holds the stored number
/// unchanged.
pub const DQLITEPY_BOOLEAN: c_int = 11;

/// Transaction mode: takes locks only when they are needed.
pub const DQLITEPY_DEFERRED: c_int = 0;
/// Transaction mode: takes the write lock at the start.
pub const DQLITEPY_IMMEDIATE: c_int = 1;
/// Transaction mode: the same as DQLITEPY_IMMEDIATE, because readers never wait for writers in dqlite.
pub const DQLITEPY_EXCLUSIVE: c_int = 2;

/// Transaction mode: only reads, from one state of the database.
pub const DQLITEPY_READ_ONLY: c_int = 3;
/// For dqlitepy_statement_set_begin: the statement begins no transaction.
pub const DQLITEPY_AUTOCOMMIT: c_int = -1;

/// Read mode: the leader answers (default).
pub const DQLITEPY_READ_LEADER: c_int = 0;
/// Read mode: the node reads from its local replica. A read sees every write that was acknowledged before the read began.
pub const DQLITEPY_READ_LINEARIZABLE: c_int = 1;
/// Read mode: the node reads from its local replica. The data is no older than a maximum age that the caller sets.
pub const DQLITEPY_READ_BOUNDED: c_int = 2;
/// Flag for a read mode: never send a read to the leader. If the node's local replica cannot serve a read, the call returns
/// DQLITEPY_STALE.
pub const DQLITEPY_READ_LOCAL_ONLY: c_int = 256;

/// Foreign key mode: DROP TABLE keeps other tables' rows while the latest PRAGMA foreign_keys has said OFF (default).
/// Until that PRAGMA is set, a DROP TABLE that would change them fails with DQLITEPY_SQL + 19.
pub const DQLITEPY_FOREIGN_KEYS_DEFAULT: c_int = 0;
/// Foreign key mode: DROP TABLE keeps other tables' rows unless PRAGMA foreign_keys has switched them on.
pub const DQLITEPY_FOREIGN_KEYS_KEEP_ROWS: c_int = 1;
/// Foreign key mode: all statements run without foreign keys.
pub const DQLITEPY_FOREIGN_KEYS_OFF: c_int = 2;
/// Foreign key mode for migrations: a transaction runs without foreign keys, and its commit fails if it leaves new orphans.
/// Statements outside a transaction run as with DQLITEPY_FOREIGN_KEYS_KEEP_ROWS. Since 0.11.0.
pub const DQLITEPY_FOREIGN_KEYS_AT_COMMIT: c_int = 3;
/// Foreign key mode: as DQLITEPY_FOREIGN_KEYS_AT_COMMIT. The commit also fails if more foreign keys would refer to a missing table,
/// or to columns that are missing or not unique. Since 0.11.0.
pub const DQLITEPY_FOREIGN_KEYS_AT_COMMIT_STRICT: c_int = 4;
/// Foreign key mode: as DQLITEPY_FOREIGN_KEYS_DEFAULT, but PRAGMA foreign_keys inside a transaction affects only DROP TABLE. It
/// suits sessions that share one setting. Since 0.11.0.
pub const DQLITEPY_FOREIGN_KEYS_FIXED: c_int = 5;
/// Foreign key mode for a pool, where OFF and ON may reach different sessions: as DQLITEPY_FOREIGN_KEYS_KEEP_ROWS, but no PRAGMA
/// lets DROP TABLE change other tables. Without an OFF, its transaction fails if it leaves new orphans, and outside a transaction it
/// fails if it would change them. A session that writes after its own OFF and DROP TABLE, before the ON, logs a warning.
/// Since 0.11.0.
pub const DQLITEPY_FOREIGN_KEYS_POOLED: c_int = 6;

/// Restriction: SQL reaches nothing beyond the session's database.
pub const DQLITEPY_RESTRICT_OWN_DATABASE: c_int = 1;
/// Restriction: as DQLITEPY_RESTRICT_OWN_DATABASE, and the session cannot write.
pub const DQLITEPY_RESTRICT_READ_ONLY: c_int = 2;

/// The usual limit for dqlitepy_session_set_replay: 1 MiB.
pub const DQLITEPY_REPLAY_LIMIT: c_int = 1_048_576;
const _: () = assert!(DQLITEPY_REPLAY_LIMIT as u64 == dqlitepy_session_rules::replay::DEFAULT_LIMIT);

/// Metrics format: JSON.
pub const DQLITEPY_METRICS_JSON: c_int = 0;
/// Metrics format: Prometheus' text format.
pub const DQLITEPY_METRICS_PROMETHEUS: c_int = 1;

/// Role of a member that votes and holds the databases.
#[expect(dead_code, reason = "only C uses it")]
pub const DQLITEPY_VOTER: c_int = 0;
/// Role of a member that holds the databases and does not vote.
#[expect(dead_code, reason = "only C uses it")]
pub const DQLITEPY_STANDBY: c_int = 1;
/// Role of a member that neither votes nor holds the databases.
#[expect(dead_code, reason = "only C uses it")]
pub const DQLITEPY_SPARE: c_int = 2;

pub(super) fn code(error: &Error) -> c_int {
    match error.kind() {
        Kind::Invalid => DQLITEPY_INVALID,
        Kind::NotFound => DQLITEPY_NOTFOUND,
        Kind::Misuse => DQLITEPY_MISUSE,
        Kind::NoLeader => DQLITEPY_NOLEADER,
        Kind::Shutdown => DQLITEPY_SHUTDOWN,
        Kind::Stopped => DQLITEPY_STOPPED,
        Kind::Internal => DQLITEPY_INTERNAL,
        Kind::Timeout => DQLITEPY_TIMEOUT,
        Kind::Unknown => DQLITEPY_UNKNOWN,
        Kind::Retry => DQLITEPY_RETRY,
        Kind::SettingsLost => DQLITEPY_SETTINGS_LOST,
        Kind::Full => DQLITEPY_FULL,
        Kind::Interrupted => DQLITEPY_INTERRUPTED,
        Kind::TransactionLost => DQLITEPY_TRANSACTION_LOST,
        Kind::NoMemory => DQLITEPY_NOMEM,
        Kind::Stale => DQLITEPY_STALE,
        Kind::LeaseLost => DQLITEPY_LEASE_LOST,
        Kind::Sql => sql_code(error.sqlite_code()),
    }
}

/// Converts an extended SQLite result code to a return code. dqlite's own codes (1001 to 1005) contain no SQLite primary code, so
/// they map to SQLITE_ERROR. See docs/internals/protocol.md, section 8.
fn sql_code(extended: c_int) -> c_int {
    match extended {
        0 | 1001..=1005 => DQLITEPY_SQL + 1,
        extended => DQLITEPY_SQL + (extended & 0xff),
    }
}
