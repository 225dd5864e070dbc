//! Remembers for one connection which statements are bounded: they end quickly whatever the database contains.
//!
//! Such a statement may run on the event loop without interruption, even inside a transaction, which SQLite would roll
//! back if a write was interrupted (vendor/glue/leader/immediate_statements.c).
//!
//! A result holds for one text and one version of the schema. No other connection changes the schema while a statement
//! runs here. Anything else that changes compiled programs (settings, temporary objects) is a statement on the same
//! connection, and is noticed.

use std::ffi::CStr;

use super::program::{self, Bound, Connection};
use super::{hash, text};

/// The maximum length of an SQL text that is examined, in bytes.
const LONGEST: usize = 4096;
const SHAPES: usize = 256;
/// The maximum total time of a transaction's writes for its COMMIT to count as bounded. A COMMIT takes about as long as the
/// writes did.
const LONGEST_COMMIT_NS: u64 = 1_000_000;

#[derive(Clone, Copy, Default)]
struct Entry {
    shape: u64,
    /// The cached result for this statement shape, or None if it has not been examined.
    bound: Option<Bound>,
}

pub(crate) struct Bounds {
    entries: [Entry; SHAPES],
    /// True if a statement that may invalidate compiled programs has been compiled but has not run yet.
    change_is_pending: bool,
    /// True if a statement that may invalidate compiled programs is pending or has run in the open transaction.
    is_unsettled: bool,
    /// A statement may have created temporary objects or attached a database.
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
    /// Records that a statement was compiled. Many PRAGMAs take effect at compile time.
    pub(crate) fn compiled(&mut self, sql: &[u8]) {
        if text::may_change_programs(sql) {
            self.forget();
            self.change_is_pending = true;
        }
    }

    /// Notes a statement that is about to run.
    pub(crate) fn enter(&mut self, conn: &impl Connection, sql: &[u8]) {
        let changes_programs = text::may_change_programs(sql);
        // SQLite is asked after such a statement has run, because a table may be called "templates".
        if changes_programs && text::may_create_own_objects(sql) {
            self.may_have_own_objects = true;
        } else if self.may_have_own_objects {
            self.may_have_own_objects = false;
            self.has_own_objects =
                conn.has_attached_databases() || conn.first_number(c"SELECT 1 FROM temp.sqlite_schema") == Some(1);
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

    /// Adds the time of a statement to that of its transaction.
    pub(crate) fn spent(&mut self, ns: u64) {
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Whether the connection has temporary objects or attached databases.
    pub(crate) fn has_own_objects(&self) -> bool {
        self.has_own_objects
    }

    /// Returns true if the statement is known to finish quickly. A statement is examined only when its shape is seen for the
    /// second time.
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
