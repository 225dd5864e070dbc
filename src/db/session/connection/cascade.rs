//! Notices when DROP TABLE deletes or changes rows of other tables.
//!
//! With foreign keys enforced, DROP TABLE first deletes the table's rows, which cascades to their child rows. Plain SQLite
//! enforces no foreign keys by default, so migrations written for it can silently lose the child rows here.

use std::time::Instant;

use super::Connection;
use crate::db::session::{Attempt, Changes};
use crate::db::sql::Statement;
use crate::log;

/// Only total_changes() includes the rows that foreign key actions have changed.
pub(super) const CHANGED_ROWS: &str = "SELECT total_changes(), changes()";

/// If a DROP TABLE changes other tables, a warning quotes at most this many characters of the statement.
const EXCERPT: usize = 60;

/// A DROP TABLE that runs with foreign keys.
#[derive(Clone, Copy)]
pub(in crate::db::session) struct Dropping {
    pub(super) total_before: i64,
    /// Whether the caller has asked to keep the other rows. Otherwise their loss only causes a warning.
    pub(super) must_keep_rows: bool,
}

impl Dropping {
    /// Takes the result of `CHANGED_ROWS` after the DROP TABLE, and returns the number of other rows that it has changed.
    pub(super) fn others(self, [after, own]: [i64; 2]) -> i64 {
        // If nothing refers to the table its rows are not deleted one by one, and not counted.
        after.saturating_sub(self.total_before).saturating_sub(own).max(0)
    }
}

impl Connection {
    pub(super) fn before_drop(&mut self, must_keep_rows: bool, deadline: Instant) -> Attempt<Option<Dropping>> {
        match self.integers(CHANGED_ROWS, deadline) {
            Ok([total_before, _]) => Ok(Some(Dropping {
                total_before,
                must_keep_rows,
            })),
            Err(failed) if must_keep_rows || failed.ends_connection() => Err(failed),
            Err(_) => Ok(None),
        }
    }

    /// Takes the result of the DROP TABLE, and returns the one for the caller.
    #[cold]
    pub(in crate::db::session) fn check_cascade(
        &mut self,
        dropping: Dropping,
        statement: &Statement<'_>,
        done: Attempt<Changes>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        if dropping.must_keep_rows {
            return self.end_guarded_drop(dropping, statement, done, deadline);
        }
        let done = done?;
        let others = self
            .follow_up(CHANGED_ROWS, deadline)?
            .map_or(0, |after| dropping.others(after));
        if others > 0 {
            let text: String = statement.text.chars().take(EXCERPT).collect();
            log::warn(format_args!(
                "{text:?} deleted or changed {others} rows of other tables, whose foreign keys refer to the dropped rows. To \
                 keep them, run PRAGMA foreign_keys = OFF before the transaction and PRAGMA foreign_keys = ON after it \
                 (docs/using/sql.md)"
            ));
        }
        Ok(done)
    }
}
