//! Sends a session's settings, and emulates the PRAGMAs that the dqlite server refuses, such as journal_mode and busy_timeout.
//!
//! Each one is replaced by a statement that returns the effective value, so the emulation works with leaders of any release.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use dqlitepy_common::sql::ANNOUNCED_WRITE;

use crate::db::session::failure::{not_run, refused};
use crate::db::session::{Attempt, Session};
use crate::db::sql::{Setting, Statement, Variant};
use crate::wire::{Params, Request, Response, Value};

/// What a connection has to be told before its first statement.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Features {
    /// Rows come with the descriptions of their columns.
    pub(super) column_info: bool,
    /// The handle of a lease, and the fence that must hold for each commit.
    pub(in crate::db) fence: Option<(u64, String)>,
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

    fn time(self) -> Duration {
        let (Self::Retries(time) | Self::OfNode(time) | Self::Limit(time)) = self;
        time
    }
}

impl Session {
    /// Returns the SQL to send to the leader: the statement's own text, an announced write, or an emulated PRAGMA's replacement.
    pub(super) fn text_for_leader<'a>(&self, statement: &Statement<'a>) -> Cow<'a, str> {
        match statement.setting() {
            None if statement.variant == Variant::AnnouncedWrite => [ANNOUNCED_WRITE, statement.text].concat().into(),
            None => statement.text.into(),
            // SQLite, too, returns the mode that stays if it cannot change it.
            Some(Setting::SetJournalMode) => "SELECT 'wal' AS journal_mode".into(),
            // FULL: a commit returns when a majority has it on its disks.
            Some(Setting::GetSynchronous) => "SELECT 2 AS synchronous".into(),
            Some(Setting::GetReadUncommitted) => "SELECT 0 AS read_uncommitted".into(),
            // SQLite's answer for a database without a WAL.
            Some(Setting::Checkpoint) => "SELECT 0 AS busy, -1 AS log, -1 AS checkpointed".into(),
            Some(Setting::Autocheckpoint(pages)) => {
                let pages = pages.unwrap_or(self.state.autocheckpoint);
                format!("SELECT {pages} AS wal_autocheckpoint").into()
            }
            // SQLite ignores a PRAGMA that it does not know, and returns no rows.
            Some(Setting::Nothing) => "PRAGMA dqlitepy_nothing".into(),
            // Each connection counts from the same value, which would hide the commits between two connections.
            Some(Setting::GetDataVersion) => {
                const VERSIONS_PER_CONNECTION: u64 = 1_000_000_000;
                let reconnects = self.replay.connections.saturating_sub(1);
                let skipped = reconnects.saturating_mul(VERSIONS_PER_CONNECTION);
                match skipped.saturating_add(self.state.first_data_version) {
                    0 => statement.text.into(),
                    first => format!("SELECT data_version + {first} AS data_version FROM pragma_data_version").into(),
                }
            }
            Some(Setting::BusyTimeout(time)) => {
                format!("SELECT {} AS timeout", time.unwrap_or(self.busy.time()).as_millis()).into()
            }
        }
    }

    /// Stores the value that a successful emulated PRAGMA has set. It persists across reconnects.
    pub(super) fn note_setting(&mut self, statement: &Statement<'_>) {
        match statement.setting() {
            Some(Setting::BusyTimeout(Some(time))) => self.busy = Busy::Limit(time),
            Some(Setting::Autocheckpoint(Some(pages))) => self.state.autocheckpoint = pages,
            _ => {}
        }
    }

    /// Sends the busy timeout to the leader if it has changed, using `PRAGMA dqlitepy_busy_timeout`
    /// (src/statements/authorizer.rs). A leader that does not know this PRAGMA ignores it.
    pub(super) fn send_busy_limit(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        let limit = match self.busy {
            Busy::Limit(time) => Some(time),
            Busy::Retries(_) | Busy::OfNode(_) => None,
        };
        if limit == self.sent_busy_limit {
            return Ok(());
        }
        let value = limit.map_or("-1".to_owned(), |time| time.as_millis().to_string());
        let sql = format!("PRAGMA dqlitepy_busy_timeout = {value}");
        self.send_setting(&sql, &[], statement, deadline)?;
        self.sent_busy_limit = limit;
        Ok(())
    }

    #[inline]
    pub(super) fn send_features(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        if self.features == self.sent_features {
            return Ok(());
        }
        self.send_changed_features(statement, deadline)
    }

    #[cold]
    fn send_changed_features(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        let (column_info, fence) = (self.features.column_info, self.features.fence.clone());
        if column_info != self.sent_features.column_info {
            // Not a flag of OPEN: with an unknown one, older leaders would keep no receipts.
            let sql = format!("PRAGMA dqlitepy_column_info = {}", u8::from(column_info));
            self.send_setting(&sql, &[], statement, deadline)?;
            self.sent_features.column_info = column_info;
        }
        if fence != self.sent_features.fence {
            // A function, because older leaders would ignore a PRAGMA and commit without the fence.
            let text = Value::Text(fence.as_ref().map_or("", |(_, text)| text).as_bytes());
            self.send_setting("SELECT dqlitepy_lease_fence(?)", &[text], statement, deadline)
                .map_err(|failed| failed.or_old_leader("fence a session"))?;
            self.sent_features.fence = fence;
        }
        Ok(())
    }

    pub(super) fn send_setting(
        &mut self,
        sql: &str,
        values: &[Value<'_>],
        next: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        let (db, sql, params) = (0, sql.as_bytes(), Params::new(values));
        let response = self.conn()?.call(&Request::ExecSql { db, sql, params }, deadline);
        match response.map_err(|broken| not_run(&broken))? {
            Response::Failure { code, message } => Err(refused(&next.as_read(), code, message)),
            _ => Ok(()),
        }
    }
}
