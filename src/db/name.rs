//! Checks the names of databases.

use crate::error::{Error, Result};
use crate::limits;

/// Refuses a database name if dqlite or its file formats cannot store it.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let reason = if name.is_empty() {
        "is empty"
    } else if name.len() > limits::DATABASE_NAME {
        "is longer than 200 bytes"
    } else if name.contains(['/', ':', '?']) {
        "contains '/', ':' or '?', and a database is a name, not a path"
    } else if name.chars().any(char::is_control) {
        "contains a control character"
    } else if limits::NO_DATABASE.iter().any(|ending| name.ends_with(ending)) {
        "ends like a name of SQLite's own for the files beside a database"
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!(
        "db_name {name:?} {reason}; use a plain name such as app.db"
    )))
}
