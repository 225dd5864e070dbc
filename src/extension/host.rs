//! Defines `Host`, the application's SQLite connection to a replicated database. The extension uses this trait to inspect the
//! connection. This module also classifies the connection's running statement.

use std::time::Duration;

use crate::db::words;
use crate::engine::checksum::checksum;

/// The application's SQLite connection that has opened the replicated file.
pub(crate) trait Host {
    /// Returns a running statement, preferably one that can write.
    fn running(&self) -> Option<Running<'_>>;
    /// Returns the intent of a caller that has no statements.
    fn declared_intent(&self) -> Option<Intent> {
        None
    }
    fn is_in_transaction(&self) -> bool;
    /// Returns true only if the connection is known to have neither a temporary nor an attached database.
    fn has_one_database(&self) -> bool;
    fn place(&self) -> Place;
    /// Calls the busy handler without letting it sleep. Returns the requested sleep time, or None if the handler stops retrying.
    fn next_wait(&self) -> Option<Duration>;
    /// Returns true only if the running statement is a transaction of its own, returns no rows, and can be made to run again.
    fn can_run_again(&self) -> bool {
        false
    }
    fn warn(&self, message: &str);
}

/// Whether the file is a connection's main database or an attached one, and whether another VFS wraps ours. This matters because
/// SQLite passes a PRAGMA without a schema name only to the main database's topmost VFS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Main,
    /// The file is the connection's main database, and SQLite accesses it through another VFS that wraps this extension's VFS.
    Stacked,
    Attached,
}

#[derive(Clone, Copy)]
pub(crate) struct Running<'a> {
    pub(crate) sql: &'a [u8],
    pub(crate) can_write: bool,
}

impl Running<'_> {
    /// Returns a checksum of the SQL text, used to recognize a retry of the statement.
    pub(super) fn fingerprint(self) -> u32 {
        checksum(self.sql, 0)
    }
}

/// The running statement's expected use of the database file, such as reading or writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    Read,
    /// The statement is certain to ask for the write lock.
    Write,
    /// A caller without statements guesses that its transaction will write.
    Guess,
    /// The statement may or may not write to this database. For example, it may write only to another attached database, or find
    /// nothing to change.
    Unknown,
    /// The statement is a VACUUM. Plain VACUUM writes to the database, but VACUUM INTO only reads it.
    Vacuum,
    /// SQLite takes the write lock to change the journal mode, but does not change any replicated page.
    JournalMode,
}

impl Intent {
    pub(super) fn of(running: Option<Running<'_>>, host: &dyn Host) -> Self {
        let Some(writer) = running.filter(|running| running.can_write) else {
            return host.declared_intent().unwrap_or(Self::Read);
        };
        let mut words = words(str::from_utf8(writer.sql).unwrap_or_default());
        let verb = words.next().unwrap_or_default();
        let is = |wanted: &str| verb.eq_ignore_ascii_case(wanted);
        let changes_rows = ["INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"].into_iter().any(is);
        // A BEGIN that can write is IMMEDIATE or EXCLUSIVE, and locks every database of the connection.
        if is("BEGIN") || (changes_rows && host.has_one_database()) {
            Self::Write
        } else if is("VACUUM") {
            Self::Vacuum
        } else if is("PRAGMA") && words.any(|word| word.eq_ignore_ascii_case("journal_mode")) {
            Self::JournalMode
        } else {
            Self::Unknown
        }
    }
}
