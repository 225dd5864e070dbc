//! Names the databases that belong to leases and to `dqlitepy run`. Backups and restores treat them differently from a user's.

const NAMES: [&str; 3] = [crate::lease::DATABASE, "dqlitepy-files", "dqlitepy-run"];

/// Returns the message for a user who is about to create the database `name`; None if that is allowed.
pub fn refusal(name: &str) -> Option<String> {
    NAMES.contains(&name).then(|| {
        format!("the database name {name} is reserved for leases and `dqlitepy run`. What to do: choose another name")
    })
}
