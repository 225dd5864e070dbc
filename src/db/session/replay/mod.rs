//! Continues a transaction on the next leader (docs/using/replay.md). `dqlitepy_session::replay` decides.
//!
//! `recording` wraps the session's calls, `recovery` runs them again, and `survey` asks a leader about itself and the database.
//! This file has the setting and the state.

mod recording;
mod recovery;
mod survey;

use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use dqlitepy_session::replay::{DEFAULT_LIMIT, Obstacle, Origin, Record, is_lost_leader};

use crate::db::session::failure::Failed;
use crate::db::session::foreign_keys::{ForeignKeyMode, ForeignKeys};
use crate::db::session::lost_leaders::LostLeaders;
use crate::db::session::state::ConnectionState;
use crate::db::session::{Keep, Session};
use crate::db::sql::Variant;
use crate::error::{Error, Result};
use crate::wire::Writer;

const VARIABLE: &str = "DQLITEPY_REPLAY";
/// A smaller number in the variable is more likely a mistake than a limit.
const LEAST_IN_VARIABLE: u64 = 1024;

pub(super) const ADVICE: &str =
    "with replay (replay=True, DQLITEPY_REPLAY=yes) transactions survive a lost leader: docs/using/replay.md";

/// Returns true while the lease that fences a session is held.
pub(crate) type LeaseCheck = Box<dyn Fn() -> bool + Send>;

#[derive(Default)]
pub(in crate::db) struct Replay {
    /// The limit of a record in bytes; 0 if replay is off.
    limit: u64,
    /// Whether the caller can choose the setting, unlike with the library's own sessions.
    is_offered: bool,
    /// Whether the next call has to go through `recording`. False inside such a call.
    pub(super) is_watching: bool,
    /// Whether the running call has lost its transaction together with the leader.
    has_lost_leader: bool,
    is_replaying: bool,
    open: Option<Box<Recording>>,
    /// Whether any thread has asked for the database's version since the open transaction began.
    pub(in crate::db) has_read_version: Arc<AtomicBool>,
    lost_leaders: LostLeaders,
    /// The last connection that was closed inside a transaction.
    pub(super) lost_writer: Option<Writer>,
    pub(in crate::db) lease: Option<LeaseCheck>,
    /// The number of connections so far, and that number at the last survey.
    pub(super) connections: u64,
    surveyed_connection: u64,
    /// The result of the last survey, and its time.
    origin: Option<(Origin, Instant)>,
    yields_until: Option<Instant>,
}

/// The open transaction, and the session's state at its beginning.
struct Recording {
    record: Record<Call>,
    origin: Option<Origin>,
    state: ConnectionState,
    foreign_keys: ForeignKeys,
    has_written: bool,
}

/// A recorded call, with the settings that a caller can change inside a transaction.
#[derive(Clone, Copy)]
struct Call {
    method: Method,
    variant: Variant,
    foreign_keys: ForeignKeyMode,
    column_info: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Method {
    Exec,
    ExecWith,
    Start(Keep),
    /// The values are those of all sets, each after its length.
    Batch,
    /// The values are the texts of the further statements.
    Script,
    Prepare,
    Describe,
}

/// Returns the limit that DQLITEPY_REPLAY sets, or 0.
pub(crate) fn replay_of_environment() -> Result<u64> {
    match env::var_os(VARIABLE).unwrap_or_default().to_string_lossy().trim() {
        "" | "no" | "false" | "0" => Ok(0),
        "yes" | "true" | "1" => Ok(DEFAULT_LIMIT),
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
        (self.limit, self.is_watching, self.is_offered) = (limit, limit != 0, true);
        (self.open, self.has_lost_leader) = (None, false);
    }

    pub(in crate::db) fn is_on(&self) -> bool {
        self.limit != 0
    }

    /// Leaves the open transaction without replay.
    pub(in crate::db) fn stop_recording(&mut self) {
        self.open = None;
    }

    /// Fails if the writes of the open transaction may depend on the database being unchanged.
    fn check_version_unread(&self) -> std::result::Result<(), Obstacle> {
        if self.has_read_version.load(Ordering::SeqCst) {
            Err(Obstacle::SawVersion)
        } else {
            Ok(())
        }
    }

    /// Returns true if the caller will not see the result of the present statement, so that the metrics omit it.
    pub(super) fn hides_result(&self) -> bool {
        self.has_lost_leader || self.is_replaying
    }

    /// Returns true if the setting, which is off, could have hidden this failure.
    pub(super) fn would_help(&self, failed: &Failed, commits: bool) -> bool {
        self.is_offered && !self.is_on() && is_lost_leader(failed, commits)
    }
}

impl Session {
    /// Tells the record of a failed attempt. Call it before the connection is closed. A transaction that is lost without this
    /// call is never replayed.
    pub(super) fn note_failure(&mut self, failed: &Failed, commits: bool) {
        let (term, replay) = (self.writer().map(|writer| writer.term), &mut self.replay);
        replay.has_lost_leader = match &mut replay.open {
            Some(open) => open.record.note_failure(failed, commits),
            None => replay.is_replaying && is_lost_leader(failed, commits),
        };
        if let (true, Failed::Ended(error) | Failed::Undecided { error, .. }) = (replay.has_lost_leader, failed) {
            let was_abandoned = self.conn.as_ref().is_some_and(|conn| conn.is_abandoned);
            replay.lost_leaders.note(error, &self.address, term, was_abandoned);
        }
    }
}
