//! Switches foreign keys off for the statements of a migration.
//!
//! SQLite ignores `PRAGMA foreign_keys` inside a transaction, and DROP TABLE then deletes the rows that refer to the table. So the
//! session remembers what its caller has asked for, and switches foreign keys off before such a statement and on before the next
//! one. Leaders before 0.6 can switch only outside a transaction; inside one, `cascade` protects the rows.

use std::time::Instant;

use crate::db::session::saved::{Flag, Saved};
use crate::db::session::{Attempt, Session};
use crate::db::sql::{Kind as Sql, Statement, Variant};

/// The statements that a session runs without foreign keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ForeignKeyMode {
    /// DROP TABLE, while the latest PRAGMA has said OFF.
    #[default]
    Default,
    /// DROP TABLE, unless a PRAGMA has switched foreign keys on.
    KeepRows,
    /// All statements.
    Off,
}

/// What the caller wants. It outlasts the connection.
#[derive(Clone, Copy, Default)]
pub(in crate::db) struct ForeignKeys {
    pub(in crate::db) mode: ForeignKeyMode,
    /// Whether the latest PRAGMA has said OFF, even if SQLite has ignored it.
    is_requested_off: bool,
    /// Whether the latest PRAGMA that took effect has said ON.
    is_switched_on: bool,
    /// Whether the caller has read the setting while it was on only by default. On a file it would have read OFF.
    has_read_default: bool,
    /// Whether the open transaction has changed rows, and so may violate a deferred foreign key.
    may_have_violations: bool,
}

/// What the session has done to the foreign keys of its present connection.
#[derive(Default)]
pub(super) struct Switch {
    is_known_off: bool,
    must_restore: bool,
    /// Whether the leader has ignored a switch inside a transaction.
    has_old_leader: bool,
}

impl ForeignKeys {
    /// Returns true if DROP TABLE must leave the rows of other tables alone.
    pub(in crate::db) fn keep_rows(&self) -> bool {
        match self.mode {
            ForeignKeyMode::Default => self.is_requested_off,
            ForeignKeyMode::KeepRows => self.is_requested_off || !self.is_switched_on,
            ForeignKeyMode::Off => true,
        }
    }

    pub(super) fn save(&self, saved: &mut Saved) {
        saved.add_if(Flag::KeysRequestedOff, self.is_requested_off);
        saved.add_if(Flag::KeysSwitchedOn, self.is_switched_on);
        saved.add_if(Flag::KeysDefaultRead, self.has_read_default);
    }

    pub(super) fn resume(&mut self, saved: &Saved) {
        *self = Self {
            mode: self.mode,
            is_requested_off: saved.has(Flag::KeysRequestedOff),
            is_switched_on: saved.has(Flag::KeysSwitchedOn),
            has_read_default: saved.has(Flag::KeysDefaultRead),
            may_have_violations: false,
        };
    }

    /// Records a successful statement.
    pub(super) fn note(&mut self, statement: &Statement<'_>, in_transaction: bool) {
        let changes_rows = matches!(statement.kind, Sql::Insert | Sql::Change);
        self.may_have_violations = in_transaction && (self.may_have_violations || changes_rows);
        if statement.kind != Sql::Pragma {
            return;
        }
        if let Some(is_on) = statement.requests_foreign_keys() {
            // Migration tools read the setting, switch it off, and put back what they have read.
            let restores_default = self.has_read_default && self.is_requested_off;
            self.is_requested_off = !is_on;
            if !in_transaction {
                self.is_switched_on = is_on && !restores_default;
                self.has_read_default &= !self.is_switched_on;
            }
        } else if statement.last_name() == "foreign_keys" {
            self.has_read_default |= !self.is_switched_on && !self.is_requested_off;
        }
    }

    pub(super) fn are_off_for(&self, statement: &Statement<'_>) -> bool {
        match self.mode {
            // The caller's PRAGMA sets the state that is restored later.
            ForeignKeyMode::Off => statement.requests_foreign_keys().is_none(),
            _ if !self.keep_rows() => false,
            // With foreign keys, references follow a table that is moved aside, in spite of PRAGMA legacy_alter_table.
            ForeignKeyMode::KeepRows if statement.renames() => true,
            _ => statement.variant == Variant::WithoutForeignKeys || statement.drops_table(),
        }
    }
}

impl Session {
    /// Runs `attempt` with the foreign keys that `statement` needs.
    pub(super) fn with_foreign_keys<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Attempt<T> {
        if matches!(statement.kind, Sql::Commit | Sql::Rollback) {
            return attempt(self);
        }
        if !self.foreign_keys.are_off_for(statement) {
            self.switch_back(statement, deadline)?;
            return attempt(self);
        }
        if !self.switch.is_known_off && self.can_switch() {
            self.switch_off(statement, deadline)?;
        }
        if !self.switch.is_known_off && statement.drops_table() {
            return self.drop_unless_cascading(statement, deadline, attempt);
        }
        if self.may_settle_violations(statement) && !self.is_parent(&statement.last_name(), deadline)? {
            self.switch_back(statement, deadline)?;
        }
        attempt(self)
    }

    /// SQLite counts the violations of deferred foreign keys. DROP TABLE subtracts those of its rows only if it runs with them.
    fn may_settle_violations(&self, statement: &Statement<'_>) -> bool {
        self.foreign_keys.may_have_violations
            && self.foreign_keys.mode != ForeignKeyMode::Off
            && self.is_inside()
            && self.switch.must_restore
            && self.can_switch()
            && statement.drops_table()
    }

    /// Returns true if a foreign key in any schema refers to a table of this name.
    fn is_parent(&mut self, table: &str, deadline: Instant) -> Attempt<bool> {
        let sql = format!(
            "SELECT count(*) FROM pragma_table_list AS t, pragma_foreign_key_list(t.name, t.schema) AS k \
             WHERE k.[table] = '{}' COLLATE NOCASE",
            table.replace('\'', "''")
        );
        Ok(self.integers(&sql, deadline)? != [0])
    }

    fn switch_back(&mut self, next: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        self.switch.is_known_off = false;
        if self.switch.must_restore && self.can_switch() {
            self.switch.must_restore = !self.switch_to(true, next, deadline)?;
        }
        Ok(())
    }

    fn can_switch(&self) -> bool {
        !(self.switch.has_old_leader && self.is_inside())
    }

    /// Asks for the present state first, because a PRAGMA takes effect even if it is only prepared.
    fn switch_off(&mut self, next: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        if self.enforces_foreign_keys(deadline)? {
            // The switch may take effect even if it fails.
            self.switch.must_restore = true;
            if !self.switch_to(false, next, deadline)? {
                self.switch.must_restore = false;
                return Ok(());
            }
        }
        self.switch.is_known_off = true;
        Ok(())
    }

    /// Returns false if the leader has ignored the switch.
    fn switch_to(&mut self, is_on: bool, next: &Statement<'_>, deadline: Instant) -> Attempt<bool> {
        let prefix = if self.is_inside() { "dqlitepy_" } else { "" };
        let sql = format!("PRAGMA {prefix}foreign_keys = {}", u8::from(is_on));
        self.send_setting(&sql, &[], next, deadline)?;
        let has_switched = !self.is_inside() || self.enforces_foreign_keys(deadline)? == is_on;
        self.switch.has_old_leader |= !has_switched;
        Ok(has_switched)
    }

    fn enforces_foreign_keys(&mut self, deadline: Instant) -> Attempt<bool> {
        Ok(self.integers("PRAGMA foreign_keys", deadline)? != [0])
    }
}
