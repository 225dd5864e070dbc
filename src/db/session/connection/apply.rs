//! Sends a connection those settings of its session that it lacks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::statements::exec_sql;
use super::{Connection, Role};
use crate::client::Connector;
use crate::db::session::Attempt;
use crate::db::session::failure::Failed;
use crate::db::session::settings::{Fence, Settings};
use crate::db::session::state::ConnectionState;
use crate::db::sql::Statement;
use crate::error::{Error, Kind};
use crate::wire::{Request, Response, Value};

/// Makes the leader refuse last_insert_rowid() and changes(), even inside a view, because only the main connection has their
/// values. Other leaders ignore it. See src/statements/authorizer.rs.
const SPARE: &str = "PRAGMA dqlitepy_spare = 1";

/// What the node has been told on this connection.
#[derive(Default)]
pub(super) struct Applied {
    column_info: bool,
    fence: Option<Fence>,
    busy_limit: Option<Duration>,
    /// Whether it has the PRAGMAs and the rowid of the session's state.
    has_state: bool,
    /// The value of last_insert_rowid(), while a spare session has the connection.
    rowid: i64,
    lacks_counters: bool,
}

impl Connection {
    /// Call it before each statement. The local copy takes no lock and commits nothing, so it needs no busy timeout and no fence.
    #[inline]
    pub(in crate::db::session) fn apply(
        &mut self,
        settings: &Settings,
        state: &mut ConnectionState,
        deadline: Instant,
    ) -> Attempt<()> {
        let applied = &self.live.applied;
        let is_complete = applied.has_state
            && applied.column_info == settings.column_info
            && (self.role == Role::Copy
                || (applied.fence == settings.fence && applied.busy_limit == settings.busy.limit()));
        self.live.cache.set_limit(settings.cached_statements);
        if !is_complete {
            self.send_difference(settings, state, deadline)?;
        }
        self.reported_rowid = None;
        Ok(())
    }

    #[cold]
    fn send_difference(&mut self, settings: &Settings, state: &mut ConnectionState, deadline: Instant) -> Attempt<()> {
        self.conn()?;
        let (is_leader, limit) = (self.role != Role::Copy, settings.busy.limit());
        let defers = settings.defers_commands && self.saves_round_trips();
        let set = |on: &mut Self, sql: &str| match defers {
            true => on.defer(&exec_sql(sql)),
            false => on.command(sql, &[], deadline),
        };
        if self.live.applied.column_info != settings.column_info {
            // A PRAGMA, because the setting can change on an open connection. go-dqlite ignores it.
            let sql = format!("PRAGMA dqlitepy_column_info = {}", u8::from(settings.column_info));
            set(self, &sql)?;
            self.live.applied.column_info = settings.column_info;
        }
        if is_leader && self.live.applied.fence != settings.fence {
            // A function, because go-dqlite would ignore a PRAGMA and commit without the fence.
            let text = Value::Text(settings.fence.as_ref().map_or("", |(_, text)| text).as_bytes());
            self.command("SELECT dqlitepy_lease_fence(?)", &[text], deadline)
                .map_err(|failed| failed.or_old_leader("fence a session"))?;
            self.live.applied.fence.clone_from(&settings.fence);
        }
        if !self.live.applied.has_state {
            if self.role == Role::Spare {
                self.command(SPARE, &[], deadline)?;
            }
            self.repeat_pragmas(state, deadline)?;
            if is_leader && let Some(rowid) = state.rowid_to_restore(self.keeps_receipts()) {
                let last_rowid = rowid.cast_unsigned();
                match defers {
                    true => self.defer(&Request::Writer { last_rowid })?,
                    false => self.send_writer(rowid, deadline)?,
                }
            }
            if is_leader && let Some(carried) = state.report_to_restore() {
                // Discard the report that came with OPEN, because it has the values of a new connection.
                self.take_report();
                if (carried.changes, carried.total_changes) != (0, 0) {
                    let counts = format!("{} {}", carried.changes, carried.total_changes);
                    set(self, &format!("PRAGMA dqlitepy_counters = '{counts}'"))?;
                }
                if carried.version.is_some() {
                    self.integers::<1>("PRAGMA data_version", deadline)?;
                }
                state.note_restored(self.take_report(), self.number);
            }
            self.live.applied.has_state = true;
        }
        if is_leader && self.live.applied.busy_limit != limit {
            let value = limit.map_or("-1".to_owned(), |time| time.as_millis().to_string());
            set(self, &format!("PRAGMA dqlitepy_busy_timeout = {value}"))?;
            self.live.applied.busy_limit = limit;
        }
        Ok(())
    }

    fn repeat_pragmas(&mut self, state: &mut ConnectionState, deadline: Instant) -> Attempt<()> {
        for (at, (name, text)) in state.pragmas.iter().enumerate() {
            // That setting must not make a copy writable.
            if self.role == Role::Copy && name.ends_with("query_only") {
                continue;
            }
            // Its outcome does not matter if the connection is lost.
            match self.exec(&Statement::of(text).as_read(), None, deadline) {
                Err(Failed::Refused(error)) if self.role != Role::Copy => {
                    let text = format!(
                        "the connection was lost, and the new leader refuses {text:?} ({error}); nothing was changed"
                    );
                    state.pragmas.remove(at);
                    return Err(Failed::Refused(Error::new(Kind::SettingsLost, text)));
                }
                done => done?,
            };
        }
        Ok(())
    }

    /// Makes the leader refuse changes() and the other counters for the rest of this connection, even inside a view.
    pub(in crate::db::session) fn drop_counters(&mut self, deadline: Instant) -> Attempt<()> {
        if !self.lacks_counters() {
            match self.command("PRAGMA dqlitepy_no_counters", &[], deadline) {
                // go-dqlite ignores the PRAGMA. A refusal likewise costs only this guard, and not the caller's statement.
                Ok(()) | Err(Failed::Refused(_)) => self.live.applied.lacks_counters = true,
                Err(failed) => return Err(failed),
            }
        }
        Ok(())
    }

    pub(in crate::db::session) fn lacks_counters(&self) -> bool {
        self.live.applied.lacks_counters
    }

    /// Sets last_insert_rowid() for a spare. Returns false if the node cannot do that. No request sets it to 0.
    pub(in crate::db::session) fn set_rowid(&mut self, rowid: i64, deadline: Instant) -> Attempt<bool> {
        if rowid != self.live.applied.rowid && rowid != 0 && !self.has_request_ahead() {
            let request = Request::Writer {
                last_rowid: rowid.cast_unsigned(),
            };
            if self.saves_round_trips() {
                self.defer(&request)?;
            } else if self.keeps_receipts() {
                self.send_writer(rowid, deadline)?;
            } else if self.role != Role::Copy || !matches!(self.ask(&request, deadline)?, Response::Writer(_)) {
                return Ok(false);
            }
            self.live.applied.rowid = rowid;
        }
        Ok(rowid == self.live.applied.rowid)
    }

    /// Records the rowid of the session that lends this connection. The node has that rowid only if the session's state has been
    /// applied to the connection.
    pub(in crate::db::session) fn note_rowid(&mut self, rowid: Option<i64>) {
        let applied = &mut self.live.applied;
        applied.rowid = rowid.filter(|_| applied.has_state).unwrap_or(0);
    }

    pub(in crate::db::session) fn has_rowid(&self, rowid: Option<i64>) -> bool {
        rowid.is_none_or(|rowid| rowid == self.live.applied.rowid)
    }

    /// Replaces the connector with which a waiting call looks for another leader, because the former connector ends with its
    /// session.
    pub(in crate::db::session) fn find_successor_with(&mut self, finder: &Arc<Connector>) {
        if let Some(conn) = &mut self.live.conn {
            conn.ends_with_lead_of(&self.address, finder);
            conn.note_term(self.opened_as.map(|writer| writer.term));
        }
    }

    /// Makes the next statement send the session's PRAGMAs again.
    pub(in crate::db::session) fn forget_pragmas(&mut self) {
        self.live.applied.has_state = false;
    }

    /// Lets the next request ask the node for a reset, or closes the connection if the node would refuse that.
    pub(in crate::db::session) fn reset(&mut self, has_settings: bool) {
        self.take_report();
        let (applied, conn) = (&mut self.live.applied, self.live.conn.as_mut());
        (applied.busy_limit, applied.has_state, applied.rowid) = (None, false, 0);
        if has_settings
            || applied.fence.is_some()
            || applied.lacks_counters
            || conn.is_some_and(|conn| !conn.reset_before_next(applied.column_info))
        {
            self.close();
        }
    }
}
