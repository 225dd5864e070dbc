//! Tracks a session's connection state, and restores it after a reconnect.

use std::time::{Instant, UNIX_EPOCH};

use super::saved::{Flag, Saved};
use super::{Attempt, Changes, Session};
use crate::db::session::failure::{Failed, may_change, not_run, refused};
use crate::db::sql::{Kind as Sql, Lifetime, Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::wire::{Params, Request, Response};

/// A no-op statement that returns no columns, because SQLite ignores an unknown PRAGMA.
const WITHOUT_COLUMNS: &str = "PRAGMA dqlitepy_no_columns";

#[derive(Clone, Default)]
pub(in crate::db) struct ConnectionState {
    /// The PRAGMAs to replay after a reconnect, in order. Each entry is a name and the latest SQL that set it.
    pragmas: Vec<(String, String)>,
    /// Whether the connection has state that cannot be restored: temporary objects, attached databases, or PRAGMAs that are not
    /// safe to replay.
    pub(super) has_objects: bool,
    rowid: Rowid,
    /// The last insert rowid that the leader reported for the current statement. It is stored here until the method `note` records
    /// the statement's success.
    reported_rowid: Option<i64>,
    /// Whether a statement has changed rows since the last reconnect.
    has_changed: bool,
    /// Whether a write was attempted. Failed writes and some DDL change the counters too.
    has_tried_write: bool,
    /// Whether a reconnect has reset the value of changes().
    lost_changes: bool,
    /// Whether a reconnect has reset the value of total_changes().
    lost_total: bool,
    /// Whether `pragmas` and `rowid` still have to be restored on the current connection.
    is_new: bool,
    /// The offset of `PRAGMA data_version`. Each reset takes a new one from the clock, because a pool's user may compare the value
    /// with that of another session, and because SQLite does not count the commits of this session's other users.
    pub(super) first_data_version: u64,
    /// The value of `PRAGMA wal_autocheckpoint`. It is only shown, because there is no WAL.
    pub(super) autocheckpoint: i32,
}

/// The session's knowledge of the value of SQLite's last_insert_rowid().
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rowid {
    #[default]
    Zero,
    Known(i64),
    /// Only the server knows the last inserted rowid, because the INSERT ran as a query and query responses carry no rowid.
    Unreported,
    Lost,
}

impl ConnectionState {
    pub(super) fn is_default(&self) -> bool {
        self.pragmas.is_empty() && !self.has_objects
    }

    pub(super) fn has_counters(&self) -> bool {
        self.has_tried_write || matches!(self.rowid, Rowid::Known(_))
    }

    /// Saves the state as `move_on` would leave it.
    pub(super) fn save(&self, saved: &mut Saved) {
        saved.set_pragmas(&self.pragmas);
        saved.add_if(Flag::LostObjects, self.has_objects);
        saved.add_if(Flag::LostRowid, matches!(self.rowid, Rowid::Unreported | Rowid::Lost));
        saved.add_if(Flag::LostChanges, self.has_changed || self.lost_changes);
        saved.add_if(Flag::LostTotal, self.has_changed || self.lost_total);
        if let Rowid::Known(rowid) = self.rowid {
            saved.rowid = rowid;
        }
    }

    pub(super) fn resumed(saved: Saved) -> Self {
        Self {
            has_objects: saved.has(Flag::LostObjects),
            rowid: match saved.rowid {
                _ if saved.has(Flag::LostRowid) => Rowid::Lost,
                0 => Rowid::Zero,
                rowid => Rowid::Known(rowid),
            },
            lost_changes: saved.has(Flag::LostChanges),
            lost_total: saved.has(Flag::LostTotal),
            is_new: true,
            first_data_version: UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
            pragmas: saved.pragmas,
            ..Self::default()
        }
    }

    pub(in crate::db) fn report_rowid(&mut self, rowid: i64) {
        self.reported_rowid = Some(rowid);
    }

    /// Updates the tracked state after a successful statement.
    pub(super) fn note(&mut self, statement: &Statement<'_>, in_transaction: bool) {
        let changes_rows = matches!(statement.kind, Sql::Insert | Sql::Change);
        match self.reported_rowid.take() {
            Some(0) if self.rowid == Rowid::Lost => {}
            Some(0) => self.rowid = Rowid::Zero,
            Some(rowid) => self.rowid = Rowid::Known(rowid),
            None if statement.kind == Sql::Insert => self.rowid = Rowid::Unreported,
            None => {}
        }
        self.has_changed |= changes_rows;
        self.lost_changes &= !changes_rows;
        if !statement.taints_session() {
            return;
        }
        match statement.lifetime(in_transaction) {
            Lifetime::Transaction => {}
            Lifetime::Connection => self.has_objects = true,
            Lifetime::Session(name) => {
                self.pragmas.retain(|(known, _)| *known != name);
                self.pragmas.push((name, statement.text.to_owned()));
            }
        }
    }

    /// Updates the tracked state after a statement has succeeded as part of a group commit.
    pub(in crate::db) fn note_grouped(&mut self, statement: &Statement<'_>, changes: Changes) {
        self.reported_rowid = Some(changes.last_insert_id).filter(|rowid| *rowid != 0);
        self.note(statement, true);
    }

    /// Records a reconnect. A reconnect may reset the values of SQLite functions such as changes(). Any such value is marked as
    /// lost.
    pub(super) fn move_on(&mut self) {
        self.is_new = true;
        if self.rowid == Rowid::Unreported {
            self.rowid = Rowid::Lost;
        }
        if std::mem::take(&mut self.has_changed) {
            (self.lost_changes, self.lost_total) = (true, true);
        }
    }

    /// Returns true if `check_counters` may fail.
    pub(super) fn may_refuse(&self, statement: &Statement<'_>) -> bool {
        let counters = ["last_insert_rowid", "changes", "total_changes"];
        (self.rowid == Rowid::Lost || self.lost_changes || self.lost_total)
            && counters.iter().any(|name| statement.calls(name))
    }

    /// Fails if the statement calls last_insert_rowid(), changes() or total_changes() and a reconnect has reset that function's
    /// value to 0. Only the first call of each function after the reconnect fails; later calls are allowed.
    fn check_counters(&mut self, statement: &Statement<'_>) -> Result<()> {
        let lost_rowid = self.rowid == Rowid::Lost;
        if !(lost_rowid || self.lost_changes || self.lost_total) {
            return Ok(());
        }
        let name = if lost_rowid && statement.calls("last_insert_rowid") {
            self.rowid = Rowid::Zero;
            "last_insert_rowid"
        } else if self.lost_changes && statement.calls("changes") {
            self.lost_changes = false;
            "changes"
        } else if self.lost_total && statement.calls("total_changes") {
            self.lost_total = false;
            "total_changes"
        } else {
            return Ok(());
        };
        Err(Error::new(
            Kind::SettingsLost,
            format!(
                "the connection was lost, and with it the value of {name}(); nothing was changed. Use the numbers that the \
                 statement itself has returned"
            ),
        ))
    }
}

impl Session {
    /// Restores the session's state on the connection after a reconnect. Call it before each statement.
    pub(super) fn prepare_connection(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        self.send_features(statement, deadline)?;
        if self.state.is_new {
            self.repeat_pragmas(deadline)?;
            match self.state.rowid {
                Rowid::Known(rowid) if self.has_current_leader() => self.send_writer(rowid, deadline)?,
                Rowid::Known(_) => self.state.rowid = Rowid::Lost,
                _ => {}
            }
            self.state.is_new = false;
        }
        self.state.reported_rowid = None;
        self.state.check_counters(statement).map_err(Failed::Refused)?;
        self.send_busy_limit(statement, deadline)?;
        self.check_returning(statement, deadline)?;
        if self.replay.is_on() {
            self.prepare_for_replay(statement, deadline)?;
        }
        if may_change(statement) {
            self.state.has_tried_write |= matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other);
            self.renew_token(deadline)
        } else {
            Ok(())
        }
    }

    /// Refuses a write with RETURNING outside a transaction if the leader runs an old dqlite version. That leader would acknowledge
    /// the write without replicating it. To detect such a leader, this sends a query without columns, which old versions refuse.
    fn check_returning(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<()> {
        let commits_in_query =
            statement.rows && matches!(statement.kind, Sql::Insert | Sql::Change) && !self.is_inside();
        if !commits_in_query || self.has_current_leader() {
            return Ok(());
        }
        let (db, sql, params) = (0, WITHOUT_COLUMNS.as_bytes(), Params::NONE);
        match self
            .conn()?
            .call(&Request::QuerySql { db, sql, params }, deadline)
            .map_err(|broken| not_run(&broken))?
        {
            Response::Failure { code, message } => match refused(&statement.as_read(), code, message) {
                failed if failed.wants_exec() => Err(Failed::Refused(Error::misuse(
                    "the leader runs an old version of dqlite, which loses a write with RETURNING outside a transaction; \
                     nothing was changed. Put it between BEGIN and COMMIT",
                ))),
                failed => Err(failed),
            },
            _ => Ok(()),
        }
    }

    fn repeat_pragmas(&mut self, deadline: Instant) -> Attempt<()> {
        for (name, text) in self.state.pragmas.clone() {
            // Its outcome does not matter if the connection is lost.
            let repeat = |pragma: Statement<'_>| self.exec_prepared(&pragma.as_read(), Params::NONE, deadline);
            if let Err(failed) = statements(&text).next().map(repeat).transpose() {
                let Failed::Refused(error) = failed else {
                    return Err(failed);
                };
                self.state.pragmas.retain(|(known, _)| *known != name);
                let text = format!(
                    "the connection was lost, and the new leader refuses {text:?} ({error}); nothing was changed"
                );
                return Err(Failed::Refused(Error::new(Kind::SettingsLost, text)));
            }
        }
        Ok(())
    }
}
