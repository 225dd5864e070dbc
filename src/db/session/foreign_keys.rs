//! Decides which statements run without foreign keys, from the mode and the PRAGMAs of the caller.

use crate::db::session::saved::{Flag, Saved};
use crate::db::sql::{Kind as Sql, Statement, Variant};

/// The statements that a session runs without foreign keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ForeignKeyMode {
    /// DROP TABLE, while the latest PRAGMA has said OFF. Renames are as under `KeepRows`.
    #[default]
    Default,
    /// DROP TABLE and renames, unless a PRAGMA has switched foreign keys on.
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

impl ForeignKeys {
    /// Returns true if DROP TABLE must leave the rows of other tables alone.
    pub(in crate::db) fn keep_rows(&self) -> bool {
        match self.mode {
            ForeignKeyMode::Default => self.is_requested_off,
            ForeignKeyMode::KeepRows => self.is_requested_off || !self.is_switched_on,
            ForeignKeyMode::Off => true,
        }
    }

    /// Returns true if the caller has switched foreign keys on, so that DROP TABLE may change the rows of other tables.
    pub(super) fn allow_cascade(&self) -> bool {
        self.is_switched_on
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
            // With foreign keys, references follow a table that is moved aside, in spite of PRAGMA legacy_alter_table.
            _ if statement.renames() => self.is_requested_off || !self.is_switched_on,
            _ if !self.keep_rows() => false,
            _ => statement.variant == Variant::WithoutForeignKeys || statement.drops_table(),
        }
    }

    /// Returns a read that needs the same foreign keys as `statement`.
    pub(super) fn for_compiling<'a>(&self, statement: &Statement<'a>) -> Statement<'a> {
        match self.are_off_for(statement) {
            true => statement.without_foreign_keys().as_read(),
            false => statement.as_read(),
        }
    }

    /// SQLite counts the violations of deferred foreign keys. DROP TABLE subtracts those of its rows only if it runs with them.
    pub(super) fn may_settle_violations(&self) -> bool {
        self.may_have_violations && self.mode != ForeignKeyMode::Off
    }
}
