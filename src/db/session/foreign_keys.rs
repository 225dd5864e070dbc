//! Decides which statements run without foreign keys, from the mode and the PRAGMAs of the caller.

mod orphans;

use crate::db::session::failure::code;
use crate::db::session::saved::{Flag, Saved};
use crate::db::sql::{Kind as Sql, Statement, Variant};
use crate::error::Error;
use crate::log;

/// SQLite's code for a violated foreign key.
pub(super) const CONSTRAINT_FOREIGNKEY: i32 = 787;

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
    /// All statements of a transaction; its commit then checks for new orphans. Outside a transaction, as under `KeepRows`.
    AtCommit { is_strict: bool },
    /// As under `Default`, but no PRAGMA suspends foreign keys. It suits sessions that share their setting.
    Fixed,
    /// As under `KeepRows`, but no ON is consent to a cascade, and only an OFF permits orphans. The OFF of a rebuild may reach
    /// another session, or be left out.
    Pooled,
}

/// Why a commit has to look for new orphans. A later variant includes the checks of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    DroppedTable,
    Pragma,
    Migration,
    /// The commit also refuses new keys to a missing table, or to columns that are not unique.
    StrictMigration,
}

/// What a transaction has done to its foreign keys. It is part of the open transaction, and so ends with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Suspension {
    /// Whether the transaction's latest PRAGMA has said OFF while foreign keys were on only by default. SQLite ignores that
    /// PRAGMA, but a file would have had no foreign keys in the first place.
    pub(super) is_active: bool,
    /// Is set before the first change that runs without foreign keys, because a failed one may keep some rows.
    pub(super) check: Option<Check>,
}

/// Returns true for SQLite's "foreign key mismatch". It checks the code too, because a trigger can raise the same text after it has
/// changed rows.
pub(super) fn is_mismatch(error: &Error) -> bool {
    error.sqlite_code() == code::ERROR as i32 && error.message().starts_with("foreign key mismatch")
}

/// How far a pooled session has come since its latest PRAGMA has switched foreign keys off.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rebuild {
    #[default]
    None,
    Announced,
    /// A table was dropped in the open transaction.
    Running,
    Ended,
}

const STILL_OFF: &str = "a connection of a pool writes without foreign keys after the rebuild of a table, because it has received \
    PRAGMA foreign_keys = OFF and no ON. What to do: send both on one connection, or leave both out";

/// What the caller wants. It outlasts the connection.
#[derive(Clone, Copy, Default)]
pub(in crate::db) struct ForeignKeys {
    pub(in crate::db) mode: ForeignKeyMode,
    /// Whether the latest PRAGMA has said OFF, even if SQLite has ignored it.
    is_requested_off: bool,
    /// Whether the latest PRAGMA that took effect has said ON. It does not change under `ForeignKeyMode::Pooled`.
    is_switched_on: bool,
    /// Whether the latest PRAGMA that took effect has said OFF.
    is_switched_off: bool,
    /// Whether the caller has read the setting while it was on only by default. On a file it would have read OFF.
    has_read_default: bool,
    /// Whether the open transaction has changed rows, and so may violate a deferred foreign key.
    may_have_violations: bool,
    rebuild: Rebuild,
}

impl ForeignKeys {
    /// Returns true if DROP TABLE must leave the rows of other tables alone.
    pub(in crate::db) fn keep_rows(&self) -> bool {
        match self.mode {
            ForeignKeyMode::Default | ForeignKeyMode::Fixed => self.is_requested_off,
            ForeignKeyMode::KeepRows | ForeignKeyMode::AtCommit { .. } | ForeignKeyMode::Pooled => {
                self.is_requested_off || !self.allow_cascade()
            }
            ForeignKeyMode::Off => true,
        }
    }

    /// Returns true if the caller may expect a cascade that DROP TABLE will not run, so that it must not leave orphans.
    pub(super) fn doubts_consent(&self) -> bool {
        self.mode == ForeignKeyMode::Pooled && !(self.is_requested_off && self.is_switched_off)
    }

    /// Returns true if the caller has switched foreign keys on, so that DROP TABLE may change the rows of other tables.
    pub(super) fn allow_cascade(&self) -> bool {
        self.is_switched_on && self.mode != ForeignKeyMode::Pooled
    }

    pub(super) fn save(&self, saved: &mut Saved) {
        saved.add_if(Flag::KeysRequestedOff, self.is_requested_off);
        saved.add_if(Flag::KeysSwitchedOn, self.is_switched_on);
        saved.add_if(Flag::KeysDefaultRead, self.has_read_default);
    }

    pub(super) fn resume(&mut self, saved: &Saved) {
        let mut pragmas = saved.pragmas.iter().rev();
        let latest = pragmas.find_map(|(_, sql)| Statement::of(sql).requests_foreign_keys());
        *self = Self {
            mode: self.mode,
            is_requested_off: saved.has(Flag::KeysRequestedOff),
            is_switched_on: saved.has(Flag::KeysSwitchedOn),
            is_switched_off: latest == Some(false),
            has_read_default: saved.has(Flag::KeysDefaultRead),
            may_have_violations: false,
            rebuild: Rebuild::None,
        };
    }

    /// Records a statement that is about to run in a transaction.
    #[inline]
    pub(super) fn note_attempt(&self, statement: &Statement<'_>, suspension: &mut Suspension) {
        let check = match self.mode {
            ForeignKeyMode::Off => return,
            ForeignKeyMode::AtCommit { is_strict: true } => Check::StrictMigration,
            ForeignKeyMode::AtCommit { .. } => Check::Migration,
            _ if suspension.is_active => Check::Pragma,
            // A table that is moved aside may leave its children behind, and is then no parent when it is dropped.
            _ if self.doubts_consent() && statement.renames_table() => Check::DroppedTable,
            _ => return,
        };
        if matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other) {
            suspension.check = suspension.check.max(Some(check));
        }
    }

    /// Records a successful statement. `suspension` is that of the transaction in which it has run.
    pub(super) fn note(&mut self, statement: &Statement<'_>, suspension: Option<&mut Suspension>) {
        let in_transaction = suspension.is_some();
        let changes_rows = matches!(statement.kind, Sql::Insert | Sql::Change);
        self.may_have_violations = in_transaction && (self.may_have_violations || changes_rows);
        if self.rebuild != Rebuild::None {
            self.follow_rebuild(statement, in_transaction);
        }
        if statement.kind != Sql::Pragma {
            return;
        }
        if let Some(is_on) = statement.requests_foreign_keys() {
            // Migration tools read the setting, switch it off, and put back what they have read.
            let restores_default = self.has_read_default && self.is_requested_off;
            self.is_requested_off = !is_on;
            if let Some(suspension) = suspension {
                let is_default = !self.is_switched_on && !self.is_switched_off;
                suspension.is_active = !is_on && is_default && self.mode != ForeignKeyMode::Fixed;
            } else if self.mode == ForeignKeyMode::Pooled {
                self.is_switched_off = !is_on;
                self.rebuild = if is_on { Rebuild::None } else { Rebuild::Announced };
            } else {
                (self.is_switched_on, self.is_switched_off) = (is_on && !restores_default, !is_on);
                self.has_read_default &= !self.is_switched_on;
            }
        } else if statement.last_name() == "foreign_keys" {
            self.has_read_default |= !self.is_switched_on && !self.is_requested_off;
        }
    }

    #[cold]
    fn follow_rebuild(&mut self, statement: &Statement<'_>, in_transaction: bool) {
        let has_dropped = self.rebuild == Rebuild::Running || statement.drops_table();
        if self.rebuild == Rebuild::Ended && matches!(statement.kind, Sql::Insert | Sql::Change) {
            log::warn(format_args!("{STILL_OFF}"));
            self.rebuild = Rebuild::None;
        } else if has_dropped {
            self.rebuild = if in_transaction {
                Rebuild::Running
            } else {
                Rebuild::Ended
            };
        }
    }

    /// `suspension` is None outside a transaction.
    pub(super) fn are_off_for(&self, statement: &Statement<'_>, suspension: Option<Suspension>) -> bool {
        let are_off_for_all = match self.mode {
            ForeignKeyMode::Off => true,
            // A leader of go-dqlite can switch only before the transaction.
            ForeignKeyMode::AtCommit { .. } => suspension.is_some() || statement.controls_transaction(),
            _ => suspension.is_some_and(|it| it.is_active),
        };
        if are_off_for_all {
            // The caller's PRAGMA sets the state that is restored later.
            statement.requests_foreign_keys().is_none()
        } else if statement.renames_table() {
            // With foreign keys, references follow a table that is moved aside, in spite of PRAGMA legacy_alter_table.
            self.is_requested_off || !self.is_switched_on
        } else if suspension.is_none() && self.doubts_consent() && statement.drops_table() {
            // No commit follows that could look for orphans, so the statement runs with foreign keys, and is guarded.
            false
        } else {
            self.keep_rows() && (statement.variant == Variant::WithoutForeignKeys || statement.drops_table())
        }
    }

    pub(super) fn waits_for_commit(&self) -> bool {
        matches!(self.mode, ForeignKeyMode::AtCommit { .. })
    }

    /// Returns a read that needs the same foreign keys as `statement`.
    pub(super) fn for_compiling<'a>(&self, statement: &Statement<'a>, suspension: Option<Suspension>) -> Statement<'a> {
        match self.are_off_for(statement, suspension) {
            true => statement.without_foreign_keys().as_read(),
            false => statement.as_read(),
        }
    }

    /// SQLite counts the violations of deferred foreign keys. DROP TABLE subtracts those of its rows only if it runs with them.
    pub(super) fn may_settle_violations(&self) -> bool {
        self.may_have_violations && self.mode != ForeignKeyMode::Off && !self.waits_for_commit()
    }
}
