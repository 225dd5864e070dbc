//! Caches, for one connection, which statements are *bounded*: certain to finish quickly, whatever the database contains.
//!
//! A bounded statement may run directly on the event loop, because it never has to be interrupted. That matters inside a
//! transaction, because SQLite rolls back the whole transaction if a write is interrupted
//! (vendor/glue/leader/immediate_statements.c).
//!
//! The cache key is the statement's text without its literal values (`hash::shape`), and an entry is valid for one schema
//! version. No other connection can change the schema while a statement runs on this connection. How a statement compiles also
//! depends on the connection's settings and temporary objects, so any statement that may change those clears the cache.

use std::ffi::CStr;

use super::program::{self, Bound, Connection};
use super::{hash, text};

/// The maximum length in bytes of a statement that is analysed to find out whether it finishes quickly.
const LONGEST: usize = 4096;
const SHAPES: usize = 256;
/// A COMMIT is assumed to be quick if the transaction's writes have run for at most this many nanoseconds in total, because a
/// COMMIT takes about as long as the writes did.
const LONGEST_COMMIT_NS: u64 = 1_000_000;

#[derive(Clone, Copy, Default)]
struct Entry {
    shape: u64,
    /// Whether the statement is certain to finish quickly, or None if it has not been analysed yet.
    bound: Option<Bound>,
}

pub(crate) struct Bounds {
    entries: [Entry; SHAPES],
    /// Whether a DDL statement, PRAGMA or similar has been compiled but has not run yet. Running it may change how other
    /// statements compile.
    change_is_pending: bool,
    /// Whether the cached analyses of statements are unreliable. That is the case if a DDL statement, PRAGMA or similar is about
    /// to run, or has run in the open transaction.
    is_unsettled: bool,
    /// True if the last statement may have created a temporary object or attached a database, so that `has_own_objects` must be
    /// refreshed.
    may_have_own_objects: bool,
    has_own_objects: bool,
    /// The total time of the transaction's writes in ns, or `u64::MAX` if the time of one write is unknown.
    spent_ns: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            entries: [Entry::default(); SHAPES],
            change_is_pending: false,
            is_unsettled: false,
            may_have_own_objects: false,
            has_own_objects: false,
            spent_ns: 0,
        }
    }
}

impl Bounds {
    /// Records that `sql` was compiled. If `sql` may change how other statements compile, discards the cached analyses of all
    /// statements. That cannot wait until `sql` runs, because many PRAGMAs take effect when they are compiled.
    pub(crate) fn compiled(&mut self, sql: &[u8]) {
        if text::may_change_programs(sql) {
            self.forget();
            self.change_is_pending = true;
        }
    }

    /// Records that `sql` is about to run. If `sql` may change how other statements compile, discards the cached analyses of all
    /// statements.
    pub(crate) fn enter(&mut self, conn: &impl Connection, sql: &[u8]) {
        let changes_programs = text::may_change_programs(sql);
        // SQLite is asked after such a statement has run, because a table may be called "templates".
        if changes_programs && text::may_create_own_objects(sql) {
            self.may_have_own_objects = true;
        } else if self.may_have_own_objects {
            // The query fails if the main schema is only on the disk. Then it is repeated for the next statement.
            let count = conn.first_number(c"SELECT count(*) FROM temp.sqlite_schema");
            self.may_have_own_objects = count.is_none();
            self.has_own_objects = conn.has_attached_databases() || count != Some(0);
        }
        if !conn.in_transaction() {
            self.is_unsettled = self.change_is_pending;
            self.spent_ns = 0;
        }
        if changes_programs {
            self.forget();
            self.change_is_pending = false;
        }
    }

    fn forget(&mut self) {
        self.entries.fill(Entry::default());
        self.is_unsettled = true;
    }

    /// Adds a statement's run time, in nanoseconds, to the total of the open transaction.
    pub(crate) fn spent(&mut self, ns: u64) {
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Returns true if the connection has temporary objects or attached databases.
    pub(crate) fn has_own_objects(&self) -> bool {
        self.has_own_objects
    }

    /// Returns true if the statement is known to finish quickly. The analysis is done only for repeated statements, so this
    /// returns false the first time that it sees one. Statements that differ only in inserted values count as the same
    /// (`hash::shape`).
    pub(crate) fn is_bounded(&mut self, conn: &impl Connection, sql: &CStr) -> bool {
        if self.is_unsettled || sql.count_bytes() > LONGEST {
            return false;
        }
        let shape = hash::shape(sql.to_bytes());
        let entry = &mut self.entries[shape as usize % SHAPES];
        if entry.shape != shape {
            *entry = Entry { shape, bound: None };
            return false;
        }
        match *entry.bound.get_or_insert_with(|| program::bound(conn, sql)) {
            Bound::Unbounded => false,
            Bound::ControlsTransaction => self.spent_ns <= LONGEST_COMMIT_NS,
            Bound::InSchema(version) if conn.schema_version() == Some(version.into()) => true,
            Bound::InSchema(_) => {
                entry.bound = None;
                false
            }
        }
    }
}
