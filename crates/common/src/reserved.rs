//! Names the databases that belong to leases and to the program. Backups and restores treat them differently from a user's.

/// Records which node fills a new cluster from a store.
pub const RESTORE_CLAIM: &str = "dqlitepy-restore-from";
/// A part of the script that creates the claim.
pub const CLAIM_SCHEMA: &str = "CREATE TABLE IF NOT EXISTS begun (name TEXT PRIMARY KEY)";
/// The table in the leases' database that names the clusters from which a restore has filled this one. Backups leave that database out.
pub const ANCESTORS: &str = "ancestors";

const NAMES: [&str; 4] = [crate::lease::DATABASE, "dqlitepy-files", "dqlitepy-run", RESTORE_CLAIM];

/// Returns the message for a user who is about to create the database `name`; None if that is allowed.
pub fn refusal(name: &str) -> Option<String> {
    NAMES.contains(&name).then(|| {
        format!("the database name {name} is reserved for leases and `dqlitepy run`. What to do: choose another name")
    })
}

/// Returns true if `sql` may create a user's table in a database that backups skip. Leases and restores use the same sessions as
/// users, so only the text tells their statements apart.
#[inline]
pub fn is_foreign_creation(name: &str, sql: &str) -> bool {
    let own_schema = match name {
        crate::lease::DATABASE => crate::lease::SCHEMA,
        RESTORE_CLAIM => CLAIM_SCHEMA,
        _ => return false,
    };
    !sql.contains(own_schema) && sql.as_bytes().windows(6).any(|it| it.eq_ignore_ascii_case(b"CREATE"))
}
