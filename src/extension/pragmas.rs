//! Intercepts the PRAGMAs that the application's SQLite would handle incorrectly for a replicated database.

use super::host::Place;

/// The journal modes, in SQLite's order. The order matters because SQLite accepts an abbreviated name, and picks the first mode
/// that begins with it.
const JOURNAL_MODES: [&str; 6] = ["delete", "persist", "off", "truncate", "memory", "wal"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer<'a> {
    /// Lets SQLite run the PRAGMA unchanged.
    Pass,
    /// Lets SQLite run the PRAGMA with its value replaced by 0, so that the PRAGMA has no effect. Used instead of `Text` when the
    /// PRAGMA must return no row.
    PassZero,
    /// Skips the PRAGMA and returns this text as its result.
    Text(&'a str),
}

/// The state of one connection's PRAGMAs.
pub(crate) struct Pragmas {
    /// The pretended journal mode, which `PRAGMA journal_mode` reports: "wal" (the default) or "off". SQLite really keeps a
    /// rollback journal in both cases. If None, the PRAGMA reports the real mode.
    shown_mode: Option<&'static str>,
}

impl Default for Pragmas {
    fn default() -> Self {
        // Readers and the writer do not block each other, as in that mode.
        Self {
            shown_mode: Some("wal"),
        }
    }
}

impl Pragmas {
    pub(crate) fn answer(&mut self, name: &str, value: Option<&str>, place: Place) -> Answer<'static> {
        let value = value.map(str::to_ascii_lowercase);
        match (name.to_ascii_lowercase().as_str(), value.as_deref()) {
            // That mode never unlocks, so the connection would not see what others write.
            ("locking_mode", Some("exclusive")) => Answer::Text("normal"),
            // A file in WAL mode keeps its page size too. The host would use the new one for the next VACUUM.
            ("page_size", Some(value)) if !value.is_empty() => Answer::PassZero,
            ("journal_mode", value) => self.journal_mode(value, place),
            _ => Answer::Pass,
        }
    }

    fn journal_mode(&mut self, value: Option<&str>, place: Place) -> Answer<'static> {
        let asked = value.and_then(|value| JOURNAL_MODES.into_iter().find(|mode| mode.starts_with(value)));
        if let Some(mode) = asked {
            // Without a journal ROLLBACK TO and failed statements would undo nothing, so the host keeps the one that it has.
            self.shown_mode = matches!(mode, "wal" | "off").then_some(mode);
        }
        // A PRAGMA on the main database may have turned the journal off unseen. The host turns it on when it tries to enter WAL mode.
        if asked == Some("wal") && place == Place::Attached {
            return Answer::Pass;
        }
        self.shown_mode.map_or(Answer::Pass, Answer::Text)
    }
}
