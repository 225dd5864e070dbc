//! Defines the C ABI. Each function reads its arguments, makes one call into the library, and writes its results.

// The names are C's, and `pub` is what cbindgen looks for.
#![allow(non_camel_case_types, unreachable_pub)]

mod alloc;
mod args;
mod guard;
mod ret;

// tools/headers/src/topics.rs divides the functions into topics by this order.
mod library;

mod code_names;

mod last_errors;

mod node;

mod corrections;

mod health;

mod options;

mod node_extensions;

mod hold;
mod leadership;

mod client;
mod status;

mod sessions;

mod session;

mod open;
mod restriction;
mod shortcuts;
mod whole;

mod statement;

mod rows;

mod columns;
mod lease;
mod watcher;

mod pools;

mod backup;
mod pages;

mod pager;

mod queue;

mod requests;

mod directory;
mod log;
mod metrics;

mod tls;

mod extension;

use std::ffi::{c_char, c_int, c_ulonglong, c_void};
use std::sync::Arc;

use crate::db::{ResultRows, without_rows};
use crate::error::Result;
use crate::handle::{self, Object};

/// The raft id of a node; never 0.
pub type dqlitepy_node_id = c_ulonglong;

/// Identifies a node, a client, a session, a statement, the rows of a result, a queue, a pager, a lease or a watcher. A handle
/// is never 0 and never reused.
pub type dqlitepy_handle = c_ulonglong;

/// A member of a cluster, with the same fields as the JSON of dqlitepy_client_cluster.
#[repr(C)]
#[expect(dead_code, reason = "only C uses it")]
pub struct dqlitepy_node_info {
    pub id: dqlitepy_node_id,
    pub address: *mut c_char,
    /// The member's role: DQLITEPY_VOTER, DQLITEPY_STANDBY or DQLITEPY_SPARE.
    pub role: c_int,
}

/// One SQL value, as a parameter or in a row. The member `type` determines which other members are valid.
#[repr(C)]
pub struct dqlitepy_value {
    /// The value's type: DQLITEPY_INTEGER, DQLITEPY_FLOAT, DQLITEPY_TEXT, DQLITEPY_BLOB, DQLITEPY_NULL, DQLITEPY_UNIXTIME,
    /// DQLITEPY_ISO8601 or DQLITEPY_BOOLEAN.
    pub r#type: c_int,
    pub integer: i64,
    pub real: f64,
    /// Bytes of a text, blob or ISO8601 time; the text of a row is not NUL-terminated.
    pub data: *const c_void,
    /// The number of bytes. For a parameter's text that ends with a NUL it may be -1.
    pub size: u64,
}

/// The result of a request, as returned by dqlitepy_queue_poll or dqlitepy_session_request.
#[repr(C)]
#[derive(Default)]
pub struct dqlitepy_completion {
    /// The token that the caller gave with the request.
    pub token: u64,
    /// The request's return code: DQLITEPY_OK, or the error code that the equivalent blocking function would return.
    pub code: c_int,
    /// SQLite's extended result code of the failure; 0 if the error is not SQLite's.
    pub sqlite_code: c_int,
    /// The error message. After a success it is NULL, or the answer of dqlitepy_session_request, or the text that the request has
    /// asked for. The caller frees it with dqlitepy_free.
    pub message: *mut c_char,
    /// The handle of the session, statement or rows that the request created, or 0 if it created none. The caller closes it.
    pub handle: dqlitepy_handle,
    /// The rowid of the last inserted row, as in `last_insert_id_out` of dqlitepy_session_exec.
    pub last_insert_id: i64,
    /// The number of changed rows, as in `rows_affected_out` of dqlitepy_session_exec. For a batch, this is the total.
    pub rows_affected: i64,
    /// The number of SQL bytes that a prepare request consumed, as in `tail_out` of dqlitepy_session_prepare. For
    /// dqlitepy_queue_session_await_change, the database's new version, as in `version_out` of dqlitepy_session_await_change.
    /// After a failure of dqlitepy_queue_session_run_whole, the position of the failed statement, from 1, or else 0.
    /// For dqlitepy_queue_lease_acquire, the number of the grant. With an answer or a text in `message`, its size in bytes.
    /// Since 0.11.0, it is 1 if `last_insert_id` names an inserted row, even the row 0.
    pub tail: u64,
}

/// Returns the object that a handle refers to.
fn object<T: Object>(handle: dqlitepy_handle) -> Result<Arc<T>> {
    handle::get(handle)
}

/// Creates a handle for a query's rows. If that fails, the rows are closed, but any changes that the query made remain.
fn rows_handle(rows: ResultRows) -> Result<dqlitepy_handle> {
    let changes = rows.may_change();
    handle::insert(rows).map_err(|error| without_rows(changes, error))
}

/// Re-exported for benches/micro.rs.
#[cfg(test)]
pub(crate) use node::dqlitepy_node_exec;
