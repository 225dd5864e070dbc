//! Decides which PRAGMAs change a connection's settings, so that a reset has to replace the connection.
//!
//! SQLite's authorizer reports each PRAGMA while it is compiled, which is also when most of them take effect. So a statement counts
//! even if it is only prepared, described or explained, or fails later.

use dqlitepy_common::sql::STATELESS_PRAGMAS;

use super::authorizer::is_in;

/// vendor/glue/gateway/resets.c restores these settings.
const RESTORED: [&str; 3] = ["dqlitepy_busy_timeout", "dqlitepy_column_info", "dqlitepy_counters"];
const SET_WITHOUT_ARGUMENT: [&str; 3] = ["delete_database", "dqlitepy_no_counters", "dqlitepy_spare"];

pub(crate) fn pragma_outlasts_reset(name: &[u8], argument: Option<&[u8]>) -> bool {
    match argument {
        None => is_in(name, &SET_WITHOUT_ARGUMENT),
        // The node runs this one to read the schema again.
        Some(b"RESET") if name == b"writable_schema" => false,
        Some(_) => !is_in(name, &STATELESS_PRAGMAS) && !is_in(name, &RESTORED),
    }
}
