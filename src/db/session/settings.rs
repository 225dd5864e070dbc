//! Holds a session's settings, and emulates the PRAGMAs that the dqlite server refuses, such as journal_mode and busy_timeout.
//!
//! Each one is replaced by a statement that returns the effective value, so the emulation works with leaders of any release.

use std::borrow::Cow;
use std::time::Duration;

use dqlitepy_common::sql::ANNOUNCED_WRITE;

use super::foreign_keys::{ForeignKeys, Suspension};
use crate::db::sql::{Setting, Statement, Variant};
use crate::limits;
use crate::statements::restriction::Restriction;

/// The handle of a lease, and the fence that must hold for each commit.
pub(super) type Fence = (u64, String);

/// What the caller has chosen. It outlasts the connections, which `Connection::apply` keeps up to date.
pub(in crate::db) struct Settings {
    pub(in crate::db) busy: Busy,
    /// The value of `busy` that `set_busy` has chosen. A reset restores it after PRAGMA busy_timeout.
    pub(super) chosen_busy: Duration,
    /// Whether rows come with the descriptions of their columns.
    pub(in crate::db) column_info: bool,
    pub(in crate::db) fence: Option<Fence>,
    pub(in crate::db) restriction: Restriction,
    pub(in crate::db) foreign_keys: ForeignKeys,
    /// The maximum result size of one statement, in bytes.
    pub(in crate::db) max_result: u64,
    pub(in crate::db) cached_statements: usize,
    /// Whether preparing a read may leave its errors to the query.
    pub(in crate::db) defers_prepare: bool,
    /// Whether BEGIN IMMEDIATE asks for an early lock. No sibling session inherits this setting, so replays and restores never
    /// ask for one.
    pub(in crate::db) pipelines_commits: bool,
    /// Whether these settings may travel with the next request. That is safe only for a session that commits nothing.
    pub(super) defers_commands: bool,
    /// Whether the session is a spare that has not borrowed its connection. Its counters then differ from those of its main
    /// session.
    pub(in crate::db) lacks_counters: bool,
    /// Whether the library chooses the statements and their deadlines, so that advice about the timeout would mislead.
    pub(in crate::db) is_internal: bool,
    /// The value of `PRAGMA wal_autocheckpoint`. It is only shown, because there is no WAL.
    pub(super) autocheckpoint: i32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            busy: Busy::Retries(Duration::ZERO),
            chosen_busy: Duration::ZERO,
            column_info: false,
            lacks_counters: false,
            fence: None,
            restriction: Restriction::Unrestricted,
            foreign_keys: ForeignKeys::default(),
            max_result: u64::MAX,
            cached_statements: limits::CACHED_STATEMENTS,
            defers_prepare: false,
            pipelines_commits: false,
            defers_commands: false,
            is_internal: false,
            autocheckpoint: 0,
        }
    }
}

/// The session's busy timeout: how long a statement waits while another session's transaction locks the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Busy {
    /// While the database is locked, the session retries a statement for this duration. In addition, the leader may delay each
    /// attempt by up to its own busy timeout.
    Retries(Duration),
    /// The session waits for a locked database for this duration in total. The duration is the busy timeout of the node in this
    /// process. It is not sent to the leader, because the leader is assumed to have the same configuration.
    OfNode(Duration),
    /// The session waits for this duration in total, as set by PRAGMA busy_timeout. The value is also sent to the leader.
    Limit(Duration),
}

impl Busy {
    /// Returns how long a statement is retried while the database is locked.
    pub(super) fn retries(self) -> Duration {
        match self {
            Self::Retries(time) => time,
            // A leader of ours has kept the statement waiting for all of this time; one of go-dqlite, or one with another
            // setting, refuses it earlier. What is cut off sees to it that no second wait begins when the first one ends.
            Self::OfNode(time) | Self::Limit(time) => time - time / 20,
        }
    }

    /// Returns the timeout that the leader has to be told.
    pub(super) fn limit(self) -> Option<Duration> {
        matches!(self, Self::Limit(_)).then(|| self.time())
    }

    fn time(self) -> Duration {
        let (Self::Retries(time) | Self::OfNode(time) | Self::Limit(time)) = self;
        time
    }
}

impl Settings {
    /// Sets how long a statement outside a transaction is retried while the database is locked.
    pub(in crate::db) fn set_busy(&mut self, busy: Duration) {
        (self.busy, self.chosen_busy) = (Busy::Retries(busy), busy);
    }

    /// Returns the SQL to send in place of an announced write or an emulated PRAGMA.
    #[inline]
    pub(super) fn replacement(
        &self,
        statement: &Statement<'_>,
        data_version_offset: impl FnOnce() -> i64,
    ) -> Option<Cow<'static, str>> {
        if statement.variant == Variant::AnnouncedWrite {
            return Some([ANNOUNCED_WRITE, statement.text].concat().into());
        }
        Some(match statement.setting()? {
            // SQLite, too, returns the mode that stays if it cannot change it.
            Setting::SetJournalMode => "SELECT 'wal' AS journal_mode".into(),
            // FULL: a commit returns when a majority has it on its disks.
            Setting::GetSynchronous => "SELECT 2 AS synchronous".into(),
            Setting::GetReadUncommitted => "SELECT 0 AS read_uncommitted".into(),
            // SQLite's answer for a database without a WAL.
            Setting::Checkpoint => "SELECT 0 AS busy, -1 AS log, -1 AS checkpointed".into(),
            Setting::Autocheckpoint(pages) => {
                let pages = pages.unwrap_or(self.autocheckpoint);
                format!("SELECT {pages} AS wal_autocheckpoint").into()
            }
            // SQLite ignores a PRAGMA that it does not know, and returns no rows.
            Setting::Nothing => "PRAGMA dqlitepy_nothing".into(),
            Setting::GetDataVersion => match data_version_offset() {
                0 => return None,
                first => format!("SELECT data_version + {first} AS data_version FROM pragma_data_version").into(),
            },
            Setting::BusyTimeout(time) => {
                format!("SELECT {} AS timeout", time.unwrap_or(self.busy.time()).as_millis()).into()
            }
        })
    }

    /// Stores the value that a successful PRAGMA has set.
    pub(super) fn note(&mut self, statement: &Statement<'_>, suspension: Option<&mut Suspension>) {
        self.foreign_keys.note(statement, suspension);
        match statement.setting() {
            Some(Setting::BusyTimeout(Some(time))) => self.busy = Busy::Limit(time),
            Some(Setting::Autocheckpoint(Some(pages))) => self.autocheckpoint = pages,
            _ => {}
        }
    }
}
