//! Switches foreign keys off for the statements of a migration.
//!
//! SQLite ignores `PRAGMA foreign_keys` inside a transaction, and DROP TABLE then deletes the rows that refer to the table. So the
//! session remembers what its caller has asked for, and switches foreign keys off before such a statement and on before the next
//! one. Leaders of go-dqlite can switch only outside a transaction; inside one, `cascade` and `refuse_actions` protect the rows.

use std::time::Instant;

use dqlitepy_common::sql::quoted_text;

use super::Connection;
use super::cascade::{CHOOSE, Dropping, OLD_LEADER, POOLED};
use super::statements::query_sql;
use crate::db::session::Attempt;
use crate::db::session::failure::Failed;
use crate::db::session::foreign_keys::{CONSTRAINT_FOREIGNKEY, Check, ForeignKeys};
use crate::db::sql::{Kind as Sql, Statement, words};
use crate::error::{Error, Result};
use crate::wire::{Params, Value};

/// Counts the foreign keys whose actions change rows, and the definitions through which a plain INSERT can start one.
const ACTIONS: &str = "SELECT \
    (SELECT count(*) FROM main.sqlite_master AS t, pragma_foreign_key_list(t.name, 'main') AS k \
        WHERE k.on_delete GLOB '[CS]*' OR k.on_update GLOB '[CS]*'), \
    (SELECT count(*) FROM (SELECT type, sql FROM main.sqlite_master UNION ALL SELECT type, sql FROM sqlite_temp_master) \
        WHERE type = 'trigger' OR instr(upper(sql), 'REPLACE'))";

/// What the session has done to the foreign keys of its present connection.
#[derive(Default)]
pub(super) struct Switch {
    is_known_off: bool,
    must_restore: bool,
    /// Whether the leader has ignored a switch inside a transaction.
    has_old_leader: bool,
}

impl Connection {
    /// Switches to the foreign keys that `statement` needs. Pass a `Dropping` to `check_cascade` after the statement.
    #[inline]
    pub(in crate::db::session) fn set_foreign_keys(
        &mut self,
        wanted: &ForeignKeys,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Option<Dropping>> {
        if matches!(statement.kind, Sql::Commit | Sql::Rollback) {
            return Ok(None);
        }
        let drops_table = statement.drops_table();
        let suspension = self.transaction.suspension().map(|suspension| {
            wanted.note_attempt(statement, suspension);
            *suspension
        });
        if !wanted.are_off_for(statement, suspension) {
            self.switch_back(deadline)?;
            let is_guarded = drops_table && !wanted.allow_cascade();
            let advice = if wanted.doubts_consent() { POOLED } else { CHOOSE };
            return is_guarded
                .then(|| self.begin_guarded_drop(advice, deadline))
                .transpose();
        }
        if !self.live.switch.is_known_off && self.can_switch() {
            self.switch_off(deadline)?;
        }
        if !self.live.switch.is_known_off && drops_table {
            return self.begin_guarded_drop(OLD_LEADER, deadline).map(Some);
        }
        if !self.live.switch.is_known_off && suspension.is_some_and(|it| it.is_active) {
            self.refuse_actions(statement, deadline)?;
        }
        // The check reads all child tables, which the drop of a scratch table should not cost.
        if drops_table
            && wanted.doubts_consent()
            && self.is_parent(&statement.last_name(), deadline)?
            && let Some(suspension) = self.transaction.suspension()
        {
            suspension.check = suspension.check.max(Some(Check::DroppedTable));
        }
        let could_run_with = drops_table && self.is_inside() && self.live.switch.must_restore && self.can_switch();
        if could_run_with && wanted.may_settle_violations() && !self.is_parent(&statement.last_name(), deadline)? {
            self.switch_back(deadline)?;
        }
        Ok(None)
    }

    /// Fails if `statement` may start an action such as ON DELETE CASCADE.
    #[cold]
    fn refuse_actions(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        // A migration has switched them off before its transaction.
        if !matches!(statement.kind, Sql::Insert | Sql::Change) || !self.enforces_foreign_keys(deadline)? {
            return Ok(());
        }
        let [actions, detours] = self.integers(ACTIONS, deadline)?;
        let changes_rows = |word: &str| word.eq_ignore_ascii_case("REPLACE") || word.eq_ignore_ascii_case("UPDATE");
        let only_adds = statement.kind == Sql::Insert && detours == 0 && !words(statement.text).any(changes_rows);
        if actions == 0 || only_adds {
            return Ok(());
        }
        let text = format!("the statement could run the actions of foreign keys; nothing was changed. {OLD_LEADER}");
        Err(Failed::Refused(Error::sql(CONSTRAINT_FOREIGNKEY, text)))
    }

    /// Runs a query of the library with `N` columns, and passes each row as texts. NULL becomes the empty text.
    pub(in crate::db::session) fn each_row<const N: usize>(
        &mut self,
        sql: &str,
        deadline: Instant,
        mut take: impl FnMut([String; N]) -> Result<()>,
    ) -> Attempt<()> {
        let mut row = [const { String::new() }; N];
        let mut add = |column: usize, value: Value<'_>| {
            match (row.get_mut(column), value) {
                (Some(text), Value::Text(bytes)) => *text = String::from_utf8_lossy(bytes).into_owned(),
                (Some(text), Value::Integer(number)) => *text = number.to_string(),
                _ => {}
            }
            match column + 1 == N {
                true => take(row.each_mut().map(std::mem::take)),
                false => Ok(()),
            }
        };
        self.receive_values(
            Some(&query_sql(sql, Params::NONE)),
            &Statement::READ,
            &mut add,
            deadline,
        )
    }

    /// Returns true if a foreign key in any schema refers to a table of this name.
    fn is_parent(&mut self, table: &str, deadline: Instant) -> Attempt<bool> {
        let sql = format!(
            "SELECT count(*) FROM pragma_table_list AS t, pragma_foreign_key_list(t.name, t.schema) AS k \
             WHERE k.[table] = {} COLLATE NOCASE",
            quoted_text(table)
        );
        Ok(self.integers(&sql, deadline)? != [0])
    }

    fn switch_back(&mut self, deadline: Instant) -> Attempt<()> {
        self.live.switch.is_known_off = false;
        if self.live.switch.must_restore && self.can_switch() {
            self.live.switch.must_restore = !self.switch_to(true, deadline)?;
        }
        Ok(())
    }

    fn can_switch(&self) -> bool {
        !(self.live.switch.has_old_leader && self.is_inside())
    }

    /// Asks for the present state first, because a PRAGMA takes effect even if it is only prepared.
    fn switch_off(&mut self, deadline: Instant) -> Attempt<()> {
        if self.enforces_foreign_keys(deadline)? {
            // The switch may take effect even if it fails.
            self.live.switch.must_restore = true;
            if !self.switch_to(false, deadline)? {
                self.live.switch.must_restore = false;
                return Ok(());
            }
        }
        self.live.switch.is_known_off = true;
        Ok(())
    }

    /// Returns false if the leader has ignored the switch.
    fn switch_to(&mut self, is_on: bool, deadline: Instant) -> Attempt<bool> {
        let prefix = if self.is_inside() { "dqlitepy_" } else { "" };
        let sql = format!("PRAGMA {prefix}foreign_keys = {}", u8::from(is_on));
        self.command(&sql, &[], deadline)?;
        let has_switched = !self.is_inside() || self.enforces_foreign_keys(deadline)? == is_on;
        self.live.switch.has_old_leader |= !has_switched;
        Ok(has_switched)
    }

    fn enforces_foreign_keys(&mut self, deadline: Instant) -> Attempt<bool> {
        Ok(self.integers("PRAGMA foreign_keys", deadline)? != [0])
    }
}
