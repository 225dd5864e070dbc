//! Continues a transaction on another connection (docs/concepts/failover.md).
//!
//! `recording` stores the session's calls, `recovery` runs them again, and `survey` asks a leader about itself and the database.
//! This file has the setting and the state.

pub(super) mod recording;
pub(super) mod recovery;
pub(in crate::db) mod survey;

use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use dqlitepy_common::setting::switch;
use dqlitepy_session_rules::replay::{DEFAULT_LIMIT, Obstacle, Origin, Record};

use crate::db::session::Keep;
use crate::db::session::failure::Failed;
use crate::db::session::foreign_keys::{ForeignKeyMode, ForeignKeys};
use crate::db::session::state::ConnectionState;
use crate::error::{Error, Result};
use crate::wire::Fingerprint;

const VARIABLE: &str = "DQLITEPY_REPLAY";
/// A smaller number in the variable is more likely a mistake than a limit.
const LEAST_IN_VARIABLE: u64 = 1024;

pub(super) const ADVICE: &str =
    "with replay (replay=True, DQLITEPY_REPLAY=yes) transactions survive a lost leader: docs/concepts/failover.md";

/// Returns true while the lease that fences a session is held.
pub(crate) type LeaseCheck = Box<dyn Fn() -> bool + Send>;

#[derive(Default)]
pub(in crate::db) struct Replay {
    /// The limit of a record in bytes; 0 if replay is off.
    pub(super) limit: u64,
    /// Whether the caller can choose the setting, unlike with the library's own sessions.
    is_offered: bool,
    open: Option<Box<Recording>>,
    /// Whether any thread has asked for the database's version since the open transaction began.
    pub(in crate::db) has_read_version: Arc<AtomicBool>,
    pub(in crate::db) lease: Option<LeaseCheck>,
    /// The `Connection::number` of the last survey.
    surveyed_connection: u64,
    /// Whether that leader has answered the whole survey, so that the next one needs no second query and can travel with BEGIN.
    can_join_survey: bool,
    /// The result of the last survey, and its time.
    origin: Option<(Origin, Instant)>,
    yields_until: Option<Instant>,
}

/// The open transaction or unfinished read, and the session's state at its beginning.
struct Recording {
    record: Record<Recorded>,
    origin: Option<Origin>,
    state: ConnectionState,
    foreign_keys: ForeignKeys,
    began_on_copy: bool,
    has_lock: bool,
    fingerprint: Option<Fingerprint>,
}

/// A recorded call, with the settings that a caller can change inside a transaction.
#[derive(Clone, Copy)]
struct Recorded {
    method: Method,
    foreign_keys: ForeignKeyMode,
    column_info: bool,
    /// The size of a query's first message if that was a short one, and otherwise 0.
    short_part: u32,
    /// Whether the caller has closed a query's rows before their end.
    was_stopped: bool,
}

/// The kind of a `Call`, without what that borrows.
#[derive(Clone, Copy)]
enum Method {
    Exec,
    ExecWith,
    Query(Keep),
    /// The values are those of all sets, followed by the number of sets.
    Batch,
    /// The values are the texts of the further statements.
    Script,
    Prepare,
    Describe,
}

/// Returns the limit that DQLITEPY_REPLAY sets, or 0.
pub(crate) fn replay_of_environment() -> Result<u64> {
    match env::var_os(VARIABLE).unwrap_or_default().to_string_lossy().trim() {
        word if word.is_empty() || switch(word) == Some(false) => Ok(0),
        word if switch(word) == Some(true) => Ok(DEFAULT_LIMIT),
        other => other
            .parse()
            .ok()
            .filter(|bytes| *bytes >= LEAST_IN_VARIABLE)
            .ok_or_else(|| {
                Error::invalid(format!(
                    "{VARIABLE}={other}: use yes, no, or a limit of at least {LEAST_IN_VARIABLE} bytes"
                ))
            }),
    }
}

impl Replay {
    /// Call it only outside a transaction.
    pub(in crate::db) fn set_limit(&mut self, limit: u64) {
        (self.limit, self.is_offered, self.open) = (limit, true, None);
    }

    pub(in crate::db) fn is_on(&self) -> bool {
        self.limit != 0
    }

    /// Leaves the open transaction without replay.
    pub(in crate::db) fn stop_recording(&mut self) {
        self.open = None;
    }

    /// Returns true if the caller could have chosen replay, and has not.
    pub(super) fn is_declined(&self) -> bool {
        self.is_offered && !self.is_on()
    }

    pub(super) fn is_recording(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn had_conflict(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.record.had_conflict)
    }

    pub(super) fn note_failure(&mut self, failed: &Failed, commits: bool) {
        if let Some(open) = &mut self.open {
            open.record.note_failure(failed, commits);
        }
    }

    pub(super) fn note_stopped_rows(&mut self) {
        if let Some(query) = self.open.as_mut().and_then(|open| open.record.last_call()) {
            query.was_stopped = true;
        }
    }

    pub(super) fn has_lost_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|is_held| !is_held())
    }

    /// Fails if the transaction depends on more than its results: on an unchanged database, or on a lease that is lost.
    fn check_premises(&self) -> std::result::Result<(), Obstacle> {
        if self.has_read_version.load(Ordering::SeqCst) {
            Err(Obstacle::SawVersion)
        } else if self.has_lost_lease() {
            Err(Obstacle::LeaseLost)
        } else {
            Ok(())
        }
    }
}
