//! Decides which statements run where they arrive, and not on the thread pool (vendor/glue/leader/immediate_statements.c).
//!
//! A statement on rows gets an *attempt* if none of its instructions can take long. The attempt is rolled back when it exceeds its
//! budget, meets a large value or needs the disk. A statement that controls a transaction cannot be rolled back, so it runs only if
//! its transaction is small. The temporary database counts only while it is small and in memory; CREATE and DROP get attempts there too.
//!
//! The steps of *search tables* (FTS and R-Tree) and of functions on large values have a less certain cost. Such reads get an attempt
//! only on their caller's thread and without the loop lock, where they cannot hold up the node.

use super::{hash, text};

/// The limit in bytes for requests, and for the values of statements that call no function.
pub(crate) const LARGEST_ROW: u32 = 64 * 1024;
/// The limit for other values. At this size LIKE takes up to 10 ms, and most functions 0.1 ms.
const LARGEST_VALUE: u32 = 16 * 1024;
/// The limit in bytes for the patterns of LIKE and GLOB.
pub(crate) const LONGEST_PATTERN: i32 = 64;
/// The limit without the loop lock, for reads that use neither patterns nor search tables.
const LARGEST_UNLOCKED: u32 = 128 * 1024;
/// SQLite checks the length of a constant once at most, and uses NULL instead of a blob above the limit.
const LARGEST_CONSTANT: u32 = LARGEST_VALUE / 2;
/// SQLite can be stopped only at jumps, so a program may run through all its instructions. Each costs 1, plus its `function_cost`.
const HIGHEST_COST: u16 = 2000;
const PATTERN_COST: u16 = 100;
/// The budget, in hundreds of instructions. Longer reads gain from other processors, but only one write runs at a time.
const READ_BUDGET: u32 = 40;
const WRITE_BUDGET: u32 = 160;
/// The instructions of a search table's own statements count too, and interrupt.c charges for every twenty.
const SEARCH_BUDGET: u32 = 800;
/// Committing or rolling back this many pages takes less than a millisecond.
pub(crate) const MANY_PAGES: u32 = 256;

/// PRAGMAs that do their work while they are compiled, or read only the first page.
const SHORT_PRAGMAS: [&str; 27] = [
    "application_id",
    "cache_size",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "defer_foreign_keys",
    "dqlitepy_busy_timeout",
    "dqlitepy_column_info",
    "dqlitepy_counters",
    "dqlitepy_foreign_keys",
    "dqlitepy_spare",
    "encoding",
    "foreign_key_list",
    "foreign_keys",
    "freelist_count",
    "index_info",
    "index_list",
    "index_xinfo",
    "page_count",
    "page_size",
    "query_only",
    "recursive_triggers",
    "schema_version",
    "table_info",
    "table_xinfo",
    "user_version",
];

/// The statements that may get an attempt.
#[derive(Clone, Copy)]
pub(crate) enum Candidate {
    Rows,
    ShortPragma,
    Definition,
}

impl Candidate {
    pub(crate) fn of(sql: &[u8]) -> Option<Self> {
        if sql.len() > LARGEST_ROW as usize {
            None
        } else if text::works_on_rows(text::from_verb(sql)) {
            Some(Self::Rows)
        } else if text::is_one_of_pragmas(sql, &SHORT_PRAGMAS) {
            Some(Self::ShortPragma)
        } else {
            (text::begins_with(sql, b"CREATE") || text::begins_with(sql, b"DROP")).then_some(Self::Definition)
        }
    }
}

/// Describes a compiled statement, including its triggers and views, and its connection.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct Facts {
    /// If the statement counts or clears a table, this includes one for every two pages in SQLite's cache.
    instructions: u32,
    function_cost: u32,
    largest_constant: u32,
    /// The size of the savepoints' journal, or `u32::MAX` if that is a file.
    journal_pages: u32,
    /// The size of the temporary database, or `u32::MAX` if that database has a file or if another database is attached.
    other_pages: u32,
    writes: bool,
    pub(crate) is_expired: bool,
    /// The statement uses an extension's collation, or a virtual table that is no search table. Such code may not stop, or may ignore
    /// a failure.
    uses_foreign_code: bool,
    uses_search_tables: bool,
    /// The statement uses a temporary or attached database. Such databases may be files, and their commits cannot be taken back.
    uses_other_databases: bool,
    /// The statement is a transaction of its own on the temporary database, returns no rows, and leaves nothing behind if it fails.
    writes_only_temporary: bool,
    /// Writes and commits involve hooks, other running statements, or the work of a virtual table.
    has_foreign_work: bool,
    /// The transaction has changed virtual tables. Such tables may write their pending changes at a savepoint, at a commit, or when
    /// they are read.
    has_changed_virtual_tables: bool,
    /// A database is attached, or the temporary one has content.
    has_other_databases: bool,
    /// A commit would move pages to shrink the database.
    vacuums: bool,
}

/// The limits of an attempt. A budget of 0 means that the statement gets none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Limits {
    pub(crate) budget: u32,
    pub(crate) largest_value: u32,
    /// The statement calls functions, so it can be slow within its budget.
    is_timed: bool,
    /// The statement reads search tables, and must not run with the loop lock.
    searches: bool,
}

/// `is_known` is false for the functions of extensions.
pub(crate) fn function_cost(name: &[u8], is_known: bool) -> u16 {
    match name {
        _ if !is_known => HIGHEST_COST,
        // The first four functions take quadratic time, and the last one compiles arbitrary SQL.
        b"json_patch" | b"jsonb_patch" | b"json_pretty" | b"snippet" | b"dqlitepy_describe" => HIGHEST_COST,
        b"like" | b"glob" | b"regexp" => PATTERN_COST,
        _ => 4,
    }
}

impl Facts {
    fn may_write(&self) -> bool {
        !self.has_foreign_work && self.journal_pages < MANY_PAGES
    }

    /// A search table that is stopped in a write cannot be rolled back alone.
    fn may_search(&self) -> bool {
        !self.writes && !self.has_foreign_work && !self.has_changed_virtual_tables
    }

    fn largest_value(&self, is_unlocked: bool) -> u32 {
        match self.function_cost {
            _ if self.uses_search_tables => LARGEST_VALUE,
            cost if is_unlocked && cost < PATTERN_COST.into() => LARGEST_UNLOCKED,
            0 => LARGEST_ROW,
            _ => LARGEST_VALUE,
        }
    }

    /// A write behind others may have to start again after its commit, which only the main database can take back.
    fn may_use_other_databases(&self, is_behind: bool) -> bool {
        let is_plain = self.other_pages < MANY_PAGES && !self.uses_search_tables;
        match self.writes {
            true => is_plain && self.writes_only_temporary && !is_behind,
            false => is_plain || !self.has_other_databases,
        }
    }

    /// Returns the limits of the statement's attempt. `is_behind` says that the statement would run on top of pending commits.
    /// `is_unlocked` says that the statement is a read whose thread does not hold the loop lock.
    pub(crate) fn limits(&self, candidate: Candidate, is_behind: bool, is_unlocked: bool) -> Option<Limits> {
        let searches = self.uses_search_tables;
        let can_start_again = match candidate {
            Candidate::Rows => true,
            Candidate::ShortPragma => !self.writes,
            Candidate::Definition => self.writes_only_temporary,
        };
        let is_short = can_start_again
            && self.instructions.saturating_add(self.function_cost) <= HIGHEST_COST.into()
            && self.largest_constant <= LARGEST_CONSTANT
            && !self.uses_foreign_code
            && (!self.uses_other_databases || self.may_use_other_databases(is_behind))
            && (!searches || self.may_search())
            && (!self.writes || self.may_write());
        is_short.then_some(Limits {
            budget: match (self.writes, searches) {
                (true, _) => WRITE_BUDGET,
                (false, true) => SEARCH_BUDGET,
                (false, false) => READ_BUDGET,
            },
            largest_value: self.largest_value(is_unlocked),
            is_timed: self.function_cost > 0 || searches,
            searches,
        })
    }

    /// Judges a statement that controls a transaction with so many changed pages.
    pub(crate) fn is_small_transaction(&self, pages: u32) -> bool {
        pages < MANY_PAGES
            && self.may_write()
            && !self.has_changed_virtual_tables
            && !self.has_other_databases
            && !self.vacuums
    }
}

/// What an attempt has shown about its statement.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
#[allow(dead_code, reason = "the glue creates the values")]
pub(crate) enum Pace {
    #[default]
    Short,
    Long,
    /// It needed the disk.
    Cold,
}

#[derive(Clone, Copy, Default)]
struct Kind {
    hash: u32,
    /// The number of runs that follow the next failure without an attempt. Failures double it, and successes halve it.
    penalty: u8,
    skips: u8,
    is_cold: bool,
}

/// Spares a connection the attempts of statements that usually fail theirs.
#[derive(Default)]
pub(crate) struct Backoff {
    kinds: [Kind; 32],
    /// A bit for each of `kinds` that has a penalty. Without any, no text is hashed.
    failing: u32,
}

impl Backoff {
    /// Returns true if the statement gets no attempt now. Behind other transactions, missing pages are loaded for it.
    pub(crate) fn skips(&mut self, sql: &[u8], is_behind: bool) -> bool {
        if self.failing == 0 {
            return false;
        }
        let hash = hash::kind(sql);
        let kind = &mut self.kinds[(hash % u32::BITS) as usize];
        let skips = kind.hash == hash && kind.skips > 0 && !(is_behind && kind.is_cold);
        kind.skips -= u8::from(skips && !is_behind);
        skips
    }

    pub(crate) fn learn<'a>(&mut self, sql: impl FnOnce() -> &'a [u8], pace: Pace) {
        if self.failing == 0 && pace == Pace::Short {
            return;
        }
        let hash = hash::kind(sql());
        let at = hash % u32::BITS;
        let kind = &mut self.kinds[at as usize];
        if pace != Pace::Short {
            kind.penalty *= u8::from(kind.hash == hash);
            (kind.hash, kind.skips, kind.is_cold) = (hash, kind.penalty, pace == Pace::Cold);
            kind.penalty = kind.penalty << 1 | 1;
        } else if kind.hash == hash {
            kind.penalty >>= 1;
        }
        self.failing = self.failing & !(1 << at) | u32::from(kind.penalty > 0) << at;
    }
}
