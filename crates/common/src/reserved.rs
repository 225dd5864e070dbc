//! Names the databases that belong to leases and to the program. Backups and restores treat them differently from a user's.

/// Records which node fills a new cluster from a store.
pub const RESTORE_CLAIM: &str = "dqlitepy-restore-from";

const NAMES: [&str; 4] = [crate::lease::DATABASE, "dqlitepy-files", "dqlitepy-run", RESTORE_CLAIM];

/// Returns the message for a user who is about to create the database `name`; None if that is allowed.
pub fn refusal(name: &str) -> Option<String> {
    NAMES.contains(&name).then(|| {
        format!("the database name {name} is reserved for leases and `dqlitepy run`. What to do: choose another name")
    })
}
