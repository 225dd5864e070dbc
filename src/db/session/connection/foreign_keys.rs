//! Switches foreign keys off for the statements of a migration.
//!
//! SQLite ignores `PRAGMA foreign_keys` inside a transaction, and DROP TABLE then deletes the rows that refer to the table. So the
//! session remembers what its caller has asked for, and switches foreign keys off before such a statement and on before the next
//! one. Leaders of go-dqlite can switch only outside a transaction; inside one, `cascade` protects the rows.

use std::time::Instant;

use dqlitepy_common::sql::quoted_text;

use super::Connection;
use super::cascade::{CHOOSE, Dropping, OLD_LEADER};
use crate::db::session::Attempt;
use crate::db::session::foreign_keys::ForeignKeys;
use crate::db::sql::{Kind as Sql, Statement};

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
        if !wanted.are_off_for(statement) {
            self.switch_back(deadline)?;
            let is_guarded = drops_table && !wanted.allow_cascade();
            return is_guarded
                .then(|| self.begin_guarded_drop(CHOOSE, deadline))
                .transpose();
        }
        if !self.live.switch.is_known_off && self.can_switch() {
            self.switch_off(deadline)?;
        }
        if !self.live.switch.is_known_off && drops_table {
            return self.begin_guarded_drop(OLD_LEADER, deadline).map(Some);
        }
        let could_run_with = drops_table && self.is_inside() && self.live.switch.must_restore && self.can_switch();
        if could_run_with && wanted.may_settle_violations() && !self.is_parent(&statement.last_name(), deadline)? {
            self.switch_back(deadline)?;
        }
        Ok(None)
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
