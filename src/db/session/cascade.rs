//! Warns when DROP TABLE deletes or changes rows of other tables.
//!
//! With foreign keys enforced, DROP TABLE first deletes the table's rows, which cascades to their child rows. Plain SQLite
//! enforces no foreign keys by default, so migrations written for it can silently lose the child rows here.

use std::time::Instant;

use crate::db::session::Session;
use crate::db::session::attempt::take_rows;
use crate::db::sql::Statement;
use crate::log;
use crate::wire::{Params, Request, Rows, Value};

/// If a DROP TABLE changes other tables, a warning quotes at most this many characters of the statement.
const EXCERPT: usize = 60;

/// The connection's total_changes() before a DROP TABLE.
pub(crate) struct Dropping(i64);

impl Session {
    pub(super) fn before_drop(&mut self, statement: &Statement<'_>, deadline: Instant) -> Option<Dropping> {
        if !statement.drops_table() {
            return None;
        }
        // A connection that has yet to be made has changed nothing.
        let changed = if self.conn.is_some() {
            self.changed_rows(deadline)?.0
        } else {
            0
        };
        Some(Dropping(changed))
    }

    pub(super) fn after_drop(&mut self, statement: &Statement<'_>, before: Option<Dropping>, deadline: Instant) {
        let Some(Dropping(before)) = before else { return };
        let Some((after, own)) = self.changed_rows(deadline) else {
            return;
        };
        // If nothing refers to the table its rows are not deleted one by one, and not counted.
        let others = if after > before { after - before - own } else { 0 };
        if others > 0 {
            let text: String = statement.text.chars().take(EXCERPT).collect();
            log::warn(format_args!(
                "{text:?} deleted or changed {others} rows of other tables, whose foreign keys refer to the dropped rows. To \
                 keep them, run PRAGMA foreign_keys = OFF before the transaction and PRAGMA foreign_keys = ON after it \
                 (docs/using/sql.md)"
            ));
        }
    }

    /// Returns the connection's (total_changes(), changes()). Only total_changes() includes rows changed by foreign key actions.
    fn changed_rows(&mut self, deadline: Instant) -> Option<(i64, i64)> {
        let request = Request::QuerySql {
            db: 0,
            sql: b"SELECT total_changes(), changes()",
            params: Params::NONE,
        };
        let read = crate::db::sql::statements("SELECT 1").next()?;
        let mut found = None;
        let mut take = |rows: &mut Rows<'_>| {
            while rows.next_row().is_ok_and(|there| there) {
                if let (Ok(Value::Integer(all)), Ok(Value::Integer(last))) = (rows.next_value(), rows.next_value()) {
                    found = Some((all, last));
                }
            }
            Ok(())
        };
        let conn = self.conn.as_mut()?;
        let asked = conn.send(&request, deadline).is_ok() && take_rows(conn, &read, &mut take, deadline).is_ok();
        if !asked {
            // The answer may still come, and must not be taken for that of the next statement.
            self.drop_connection("the number of changed rows could not be read");
        }
        found
    }
}
