//! Applies `PRAGMA auto_vacuum` to a new database.
//!
//! SQLite turns that setting on only in a file without pages, but a new replicated database has page 1. So the connection that
//! asks for it sees this page with the setting. The PRAGMA then writes the page, as it does in any database with auto-vacuum.

use super::host::Host;
use crate::pages::{self, Field, Page};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    None,
    Full,
    Incremental,
}

impl Mode {
    /// Like SQLite, this reads the number at the start of the value, and takes anything unknown for NONE.
    fn of(value: &str) -> Self {
        let value = value.to_ascii_lowercase();
        let number = value.strip_prefix("0x").or(value.strip_prefix('+')).unwrap_or(&value);
        let radix = if value.starts_with("0x") { 16 } else { 10 };
        let digits = number.split(|it: char| !it.is_digit(radix)).next().unwrap_or_default();
        match (value.as_str(), digits.trim_start_matches('0')) {
            ("full", _) | (_, "1") => Self::Full,
            ("incremental", _) | (_, "2") => Self::Incremental,
            _ => Self::None,
        }
    }
}

/// What one connection has seen of the database.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Seen {
    #[default]
    Nothing,
    /// The database was never written or was deleted, and the connection sees it with this mode.
    New(Mode),
    Written,
}

#[derive(Default)]
pub(super) struct AutoVacuum {
    wanted: Mode,
    seen: Seen,
}

impl AutoVacuum {
    /// Takes the PRAGMA's value. Returns true if the host has seen page 1 with another mode, and should read it again.
    pub(super) fn ask_for(&mut self, value: &str, is_locked: bool, host: &dyn Host) -> bool {
        if self.seen != Seen::Written {
            self.wanted = Mode::of(value);
        }
        let is_outdated = matches!(self.seen, Seen::New(shown) if shown != self.wanted);
        if is_outdated && is_locked {
            host.warn(
                "PRAGMA auto_vacuum has no effect on the tables of this transaction, which has already used the new database. \
                 What to do: run the PRAGMA before BEGIN, or VACUUM afterwards",
            );
        }
        is_outdated
    }

    /// Records whether the database is still new. Call it with the stored page 1 before the host reads a new state.
    pub(super) fn follow(&mut self, first: &Page) {
        let had_tables = Field::Size.get(first) > 0 && Field::SchemaVersion.get(first) > 0;
        if pages::is_unused(first) && !had_tables && Field::LargestRoot.get(first) == 0 {
            self.seen = Seen::New(self.wanted);
        } else {
            self.note_written();
        }
    }

    /// From now on the stored page decides.
    pub(super) fn note_written(&mut self) {
        (self.wanted, self.seen) = (Mode::None, Seen::Written);
    }

    /// Adds the wanted mode to page 1 of a new database.
    pub(super) fn show(&self, first: &mut Page) {
        if let Seen::New(mode @ (Mode::Full | Mode::Incremental)) = self.seen {
            Field::LargestRoot.set(first, 1);
            Field::IncrementalVacuum.set(first, (mode == Mode::Incremental).into());
        }
    }
}
