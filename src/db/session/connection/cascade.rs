//! Undoes and refuses a DROP TABLE that has deleted or changed rows of other tables.
//!
//! With foreign keys enforced, DROP TABLE first deletes the table's rows, which cascades to their child rows. Plain SQLite
//! enforces no foreign keys by default, so migrations written for it would silently lose the child rows here.

use std::time::Instant;

use super::Connection;
use super::statements::exec_sql;
use crate::db::session::failure::{Failed, code};
use crate::db::session::foreign_keys::CONSTRAINT_FOREIGNKEY;
use crate::db::session::{Attempt, Changes};
use crate::db::sql::Statement;
use crate::error::Error;

/// Only total_changes() includes the rows that foreign key actions have changed.
const CHANGED_ROWS: &str = "SELECT total_changes(), changes()";

/// Counts the main database's tables, the triggers that can fire on them, and their foreign keys whose parent table is missing.
const SCHEMA_COUNTS: &str = "WITH t AS (SELECT name FROM main.sqlite_master WHERE type = 'table') \
    SELECT (SELECT count(*) FROM t), \
    (SELECT count(*) FROM (SELECT type FROM main.sqlite_master UNION ALL SELECT type FROM sqlite_temp_master) \
        WHERE type = 'trigger'), \
    (SELECT count(*) FROM t, pragma_foreign_key_list(t.name, 'main') AS k WHERE lower(k.[table]) NOT IN \
        (SELECT lower(name) FROM t))";

pub(super) const CHOOSE: &str = "To keep them, as for the rebuild of a table, run PRAGMA foreign_keys = OFF before BEGIN; in \
    Node.js, use a transaction of the mode \"migration\". To let them change, DELETE the table's rows first";
pub(super) const POOLED: &str =
    "To keep them, rebuild the table in one transaction. To let them change, DELETE the table's rows first";
pub(super) const OLD_LEADER: &str = "A leader that runs go-dqlite cannot switch foreign keys off inside a transaction: run PRAGMA \
    foreign_keys = OFF before the transaction";

/// A DROP TABLE that runs with foreign keys, inside a savepoint.
#[derive(Clone, Copy)]
pub(in crate::db::session) struct Dropping {
    total_before: i64,
    advice: &'static str,
}

impl Connection {
    pub(super) fn begin_guarded_drop(&mut self, advice: &'static str, deadline: Instant) -> Attempt<Dropping> {
        self.command("SAVEPOINT dqlitepy_drop", &[], deadline)?;
        let [total_before, _] = self
            .integers(CHANGED_ROWS, deadline)
            .map_err(Failed::ending_connection)?;
        Ok(Dropping { total_before, advice })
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
        let done = done.and_then(|_| self.release_unless_cascaded(dropping, statement, deadline));
        if done.as_ref().is_err_and(|failed| !failed.ends_connection()) {
            // A trigger's RAISE(FAIL) keeps the changes so far. The savepoint ends with the transaction, which may be over already.
            let undo = match self.is_inside() {
                true => "ROLLBACK TO dqlitepy_drop",
                false => "ROLLBACK",
            };
            match self.command(undo, &[], deadline) {
                Err(Failed::Refused(error)) if error.sqlite_code() == code::ERROR as i32 => {}
                undone => undone.map_err(Failed::ending_connection)?,
            }
        }
        done
    }

    fn release_unless_cascaded(
        &mut self,
        dropping: Dropping,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let others = self.count_other_rows(dropping, statement, deadline)?;
        if others > 0 {
            let text = format!(
                "DROP TABLE would delete or change {others} rows that refer to the table; nothing was changed. {} \
                 (docs/using/sql.md)",
                dropping.advice
            );
            return Err(Failed::Refused(Error::sql(CONSTRAINT_FOREIGNKEY, text)));
        }
        // Outside a transaction RELEASE commits, so its receipt serves as the receipt of the DROP TABLE.
        self.exec_request(&exec_sql("RELEASE dqlitepy_drop"), statement, deadline)
    }

    fn count_other_rows(&mut self, dropping: Dropping, statement: &Statement<'_>, deadline: Instant) -> Attempt<i64> {
        let [total, own] = self.integers(CHANGED_ROWS, deadline)?;
        // If nothing refers to the table its rows are not deleted one by one, and not counted.
        let others = total.saturating_sub(dropping.total_before).saturating_sub(own);
        if others <= 0 {
            return Ok(0);
        }
        let [tables, triggers, parentless] = self.integers(SCHEMA_COUNTS, deadline)?;
        self.command("ROLLBACK TO dqlitepy_drop", &[], deadline)?;
        // If the table has no triggers and no other table has lost its parent, the changed rows were its own.
        let [tables_before, triggers_before, parentless_before] = self.integers(SCHEMA_COUNTS, deadline)?;
        if tables_before > tables && triggers_before == triggers && (parentless, parentless_before) == (0, 0) {
            return self.command(statement.text, &[], deadline).map(|()| 0);
        }
        Ok(others)
    }
}
