//! Notices when DROP TABLE deletes or changes rows of other tables, and warns or undoes it.
//!
//! With foreign keys enforced, DROP TABLE first deletes the table's rows, which cascades to their child rows. Plain SQLite
//! enforces no foreign keys by default, so migrations written for it can silently lose the child rows here.

use std::time::Instant;

use crate::db::session::failure::{Failed, code, misreported};
use crate::db::session::{Attempt, Session};
use crate::db::sql::Statement;
use crate::error::Error;
use crate::log;

/// Only total_changes() includes the rows that foreign key actions have changed.
const CHANGED_ROWS: &str = "SELECT total_changes(), changes()";

/// Counts the main database's tables, the triggers that can fire on them, and their foreign keys whose parent table is missing.
const SCHEMA_COUNTS: &str = "WITH t AS (SELECT name FROM main.sqlite_master WHERE type = 'table') \
    SELECT (SELECT count(*) FROM t), \
    (SELECT count(*) FROM (SELECT type FROM main.sqlite_master UNION ALL SELECT type FROM sqlite_temp_master) \
        WHERE type = 'trigger'), \
    (SELECT count(*) FROM t, pragma_foreign_key_list(t.name, 'main') AS k WHERE lower(k.[table]) NOT IN \
        (SELECT lower(name) FROM t))";

const CONSTRAINT_FOREIGNKEY: i32 = 787;

/// If a DROP TABLE changes other tables, a warning quotes at most this many characters of the statement.
const EXCERPT: usize = 60;

/// The connection's total_changes() before a DROP TABLE.
#[derive(Clone, Copy)]
pub(crate) struct Dropping(i64);

impl Dropping {
    /// Takes the result of `CHANGED_ROWS` after the DROP TABLE, and returns the number of other rows that it has changed.
    fn others(self, [after, own]: [i64; 2]) -> i64 {
        // If nothing refers to the table its rows are not deleted one by one, and not counted.
        after.saturating_sub(self.0).saturating_sub(own).max(0)
    }
}

impl Session {
    pub(super) fn before_drop(&mut self, statement: &Statement<'_>, deadline: Instant) -> Option<Dropping> {
        if !statement.drops_table() || self.foreign_keys.keep_rows() {
            return None;
        }
        // A connection that has yet to be made has changed nothing.
        let changed = if self.conn.is_some() {
            self.changed_rows(deadline)?[0]
        } else {
            0
        };
        Some(Dropping(changed))
    }

    pub(super) fn after_drop(&mut self, statement: &Statement<'_>, before: Option<Dropping>, deadline: Instant) {
        let Some(before) = before else { return };
        let others = self.changed_rows(deadline).map_or(0, |after| before.others(after));
        if others > 0 {
            let text: String = statement.text.chars().take(EXCERPT).collect();
            log::warn(format_args!(
                "{text:?} deleted or changed {others} rows of other tables, whose foreign keys refer to the dropped rows. To \
                 keep them, run PRAGMA foreign_keys = OFF before the transaction and PRAGMA foreign_keys = ON after it \
                 (docs/using/sql.md)"
            ));
        }
    }

    /// Runs a DROP TABLE inside a transaction whose foreign keys cannot be switched off, and undoes it if it changes other rows.
    pub(super) fn drop_unless_cascading<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Attempt<T> {
        self.send_setting("SAVEPOINT dqlitepy_drop", &[], statement, deadline)?;
        let [before, _] = self.integers(CHANGED_ROWS, deadline)?;
        let done = attempt(self);
        if let Err(Failed::Refused(_)) = done {
            // A trigger's RAISE(FAIL) keeps the changes so far. The savepoint ends with the transaction, which may be over already.
            match self.send_setting("ROLLBACK TO dqlitepy_drop", &[], statement, deadline) {
                Err(Failed::Refused(error)) if error.sqlite_code() == code::ERROR as i32 => {}
                Err(Failed::Refused(error)) => return Err(Failed::Ended(error)),
                undone => undone?,
            }
        }
        let done = done?;
        match self.undo_cascade(statement, Dropping(before), deadline) {
            Ok(0) => Ok(done),
            Ok(others) => Err(Failed::Refused(Error::sql(
                CONSTRAINT_FOREIGNKEY,
                format!(
                    "DROP TABLE would delete or change {others} rows that refer to the table, because a leader that runs \
                     go-dqlite or a libdqlitepy before 0.6 cannot switch foreign keys off inside a transaction; nothing was \
                     changed. Run PRAGMA foreign_keys = OFF before the transaction"
                ),
            ))),
            // Rows may be missing, so the transaction must not be committed.
            Err(Failed::Refused(error)) => Err(Failed::Ended(error)),
            Err(Failed::Misreported) => Err(Failed::Ended(misreported())),
            Err(failed) => Err(failed),
        }
    }

    /// Ends the savepoint of a DROP TABLE, and returns the number of other rows that it had changed.
    fn undo_cascade(&mut self, statement: &Statement<'_>, before: Dropping, deadline: Instant) -> Attempt<i64> {
        let mut others = before.others(self.integers(CHANGED_ROWS, deadline)?);
        if others > 0 {
            let [tables, triggers, parentless] = self.integers(SCHEMA_COUNTS, deadline)?;
            self.send_setting("ROLLBACK TO dqlitepy_drop", &[], statement, deadline)?;
            // If the table has no triggers and no other table refers to it, the changed rows were its own.
            if parentless == 0 && self.integers(SCHEMA_COUNTS, deadline)? == [tables.saturating_add(1), triggers, 0] {
                self.send_setting(statement.text, &[], statement, deadline)?;
                others = 0;
            }
        }
        self.send_setting("RELEASE dqlitepy_drop", &[], statement, deadline)?;
        Ok(others)
    }

    fn changed_rows(&mut self, deadline: Instant) -> Option<[i64; 2]> {
        self.conn.as_ref()?;
        let found = self.integers(CHANGED_ROWS, deadline);
        if let Err(failed) = &found {
            self.note_failure(failed, false);
            // The answer may still come, and must not be taken for that of the next statement.
            self.drop_connection("the number of changed rows could not be read");
        }
        found.ok()
    }
}
