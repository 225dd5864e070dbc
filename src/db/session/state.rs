//! Tracks what a session's SQL has left on its connection, so that a new connection gets it too or its loss is reported.
//!
//! The leader decides what is carried over and what keeps it in place (vendor/glue/gateway/session_state.c), and reports that. The
//! session's own reading of the SQL counts where a report is missing: with a leader of 0.10 or go-dqlite, and after a write without
//! an answer.

use std::time::UNIX_EPOCH;

use super::saved::{Flag, Saved};
use crate::db::sql::{Kind as Sql, Lifetime, Statement};
use crate::error::{Error, Kind, Result};
use crate::wire::ConnectionReport;

/// SQLite's primary code for a violated constraint.
const CONSTRAINT: i32 = 19;

#[derive(Clone, Default)]
pub(in crate::db) struct ConnectionState {
    /// The PRAGMAs to replay after a reconnect, in order. Each entry is a name and the latest SQL that set it.
    pub(super) pragmas: Vec<(String, String)>,
    temporary: Temporary,
    /// Whether the connection has other state that cannot be restored, such as attached databases.
    pub(super) has_other_objects: bool,
    /// Whether a PRAGMA has run that is not safe to repeat. `report` says whether it is still in effect.
    has_set_other_pragma: bool,
    /// The leader's last report, with the data version as the caller sees it. None if it may be outdated.
    report: Option<ConnectionReport>,
    /// Whether the present connection has yet to get the values of `report`.
    is_carrying: bool,
    /// The number of a connection that continues its predecessor's data version, and the offset for that.
    continued_version: Option<(u64, i64)>,
    rowid: Rowid,
    /// Whether a statement has changed rows since the counters were last lost.
    has_changed: bool,
    /// Whether a write was attempted. Failed writes and some DDL change the counters too.
    has_tried_write: bool,
    /// Whether a reconnect has reset the value of changes().
    lost_changes: bool,
    /// Whether a reconnect has reset the value of total_changes().
    lost_total: bool,
    /// The offset of `PRAGMA data_version`. Each reset takes a new one from the clock, because a pool's user may compare the value
    /// with that of another session, and because SQLite does not count the commits of this session's other users.
    first_data_version: u64,
}

/// Whether the connection has temporary tables, views or triggers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Temporary {
    #[default]
    None,
    Some,
    /// A DROP or a rollback may have removed the last one. The session asks once it is outside a transaction.
    Uncertain,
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
        self.pragmas.is_empty() && !self.has_objects()
    }

    /// Returns true if the connection has state that a new one cannot get.
    pub(super) fn has_objects(&self) -> bool {
        self.has_other_state() || self.temporary != Temporary::None
    }

    fn has_other_state(&self) -> bool {
        self.has_other_objects || (self.has_set_other_pragma && self.report.is_none_or(|it| it.has_settings))
    }

    /// Returns the deferred form of a BEGIN that takes the write lock, if `PRAGMA query_only` is on. SQLite would refuse the lock,
    /// which drivers ask for by default, and which a transaction without writes does not need.
    #[inline]
    pub(super) fn without_lock<'a>(&self, begin: &Statement<'a>) -> Option<Statement<'a>> {
        let mut latest = self.pragmas.iter().rev();
        let is_deferred = begin.kind == Sql::Begin
            && latest.find_map(|(_, sql)| Statement::of(sql).switches("query_only")) == Some(true)
            && begin.begins_with_lock();
        is_deferred.then(|| begin.with_text("BEGIN"))
    }

    pub(super) fn may_have_dropped_all(&self) -> bool {
        self.temporary == Temporary::Uncertain && !self.has_other_state()
    }

    pub(super) fn note_temporary(&mut self, has_any: bool) {
        self.temporary = if has_any { Temporary::Some } else { Temporary::None };
    }

    /// Fails once if the lost connection had such state.
    pub(super) fn report_lost_objects(&mut self) -> Result<()> {
        let has_objects = self.has_objects();
        self.has_set_other_pragma = false;
        if !has_objects {
            return Ok(());
        }
        (self.temporary, self.has_other_objects) = (Temporary::None, false);
        Err(Error::new(
            Kind::SettingsLost,
            "the connection was lost, and with it the temporary tables, attached databases or unusual settings (PRAGMA) \
             that were made on it; nothing was changed. Make them again: the next call runs without them",
        ))
    }

    /// Each connection counts `PRAGMA data_version` from the same value, which would hide the commits between two connections.
    pub(super) fn data_version_offset(&self, connections: u64) -> i64 {
        const VERSIONS_PER_CONNECTION: u64 = 1_000_000_000;
        let skipped = connections.saturating_sub(1).saturating_mul(VERSIONS_PER_CONNECTION);
        match self.continued_version {
            Some((number, offset)) if number == connections => offset,
            _ => skipped.saturating_add(self.first_data_version).cast_signed(),
        }
    }

    /// Records a report of the connection with this `number`.
    #[inline]
    pub(super) fn note_report(&mut self, mut report: ConnectionReport, number: u64) {
        if let Some((version, _)) = &mut report.version {
            *version = version.wrapping_add(self.data_version_offset(number));
        }
        if !self.is_carrying {
            self.report = Some(report);
        }
    }

    /// Call it if a statement may have run, but its answer and the report in it are lost. COMMIT changes no counter.
    pub(super) fn note_unanswered(&mut self, statement: &Statement<'_>) {
        if statement.kind != Sql::Commit {
            (self.report, self.is_carrying) = (None, false);
        }
    }

    pub(super) fn report_to_restore(&self) -> Option<ConnectionReport> {
        self.report.filter(|_| self.is_carrying)
    }

    /// `first` is the report of the new connection. Its data version continues the former one if nobody has committed between them.
    pub(super) fn note_restored(&mut self, first: Option<ConnectionReport>, number: u64) {
        let versions = self
            .report
            .and_then(|it| it.version)
            .zip(first.and_then(|it| it.version));
        if let Some(((shown, before), (version, now))) = versions
            && before.checksum == now.checksum
            && now.changed <= before.index
        {
            self.continued_version = Some((number, shown.wrapping_sub(version)));
        }
        self.is_carrying = false;
        if let Some(first) = first {
            self.note_report(first, number);
        }
    }

    pub(super) fn known_rowid(&self) -> Option<i64> {
        match self.rowid {
            Rowid::Zero => Some(0),
            Rowid::Known(rowid) => Some(rowid),
            Rowid::Unreported | Rowid::Lost => None,
        }
    }

    pub(super) fn forget_reported_rowid(&mut self) {
        if !self.has_tried_write {
            (self.rowid, self.report) = (Rowid::Zero, None);
            self.is_carrying = false;
        }
    }

    pub(super) fn has_tried_write(&self) -> bool {
        self.has_tried_write
    }

    pub(super) fn has_counters(&self) -> bool {
        self.has_tried_write || matches!(self.rowid, Rowid::Known(_))
    }

    /// Saves the state as `move_on` would leave it without a report.
    pub(super) fn save(&self, saved: &mut Saved) {
        saved.set_pragmas(&self.pragmas);
        saved.add_if(Flag::LostObjects, self.has_objects());
        saved.add_if(Flag::LostRowid, matches!(self.rowid, Rowid::Unreported | Rowid::Lost));
        saved.add_if(Flag::LostChanges, self.has_changed || self.lost_changes);
        saved.add_if(Flag::LostTotal, self.has_changed || self.lost_total);
        if let Rowid::Known(rowid) = self.rowid {
            saved.rowid = rowid;
        }
    }

    pub(super) fn resumed(saved: Saved) -> Self {
        Self {
            has_other_objects: saved.has(Flag::LostObjects),
            rowid: match saved.rowid {
                _ if saved.has(Flag::LostRowid) => Rowid::Lost,
                0 => Rowid::Zero,
                rowid => Rowid::Known(rowid),
            },
            lost_changes: saved.has(Flag::LostChanges),
            lost_total: saved.has(Flag::LostTotal),
            first_data_version: UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
            pragmas: saved.pragmas,
            ..Self::default()
        }
    }

    /// Returns the last_insert_rowid() that a new connection needs. It is lost unless that connection `can_set` it.
    pub(super) fn rowid_to_restore(&mut self, can_set: bool) -> Option<i64> {
        let Rowid::Known(rowid) = self.rowid else { return None };
        if !can_set {
            self.rowid = Rowid::Lost;
        }
        can_set.then_some(rowid)
    }

    pub(super) fn note_write(&mut self, statement: &Statement<'_>) {
        self.has_tried_write |= matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other);
    }

    /// A write that a constraint has stopped may have counted rows, as with OR FAIL.
    pub(super) fn note_refusal(&mut self, statement: &Statement<'_>, error: &Error) {
        self.has_changed |=
            matches!(statement.kind, Sql::Insert | Sql::Change) && error.sqlite_code() & 0xff == CONSTRAINT;
    }

    /// Updates the counters after a successful statement. `rowid` came with its result.
    pub(super) fn note_counters(&mut self, statement: &Statement<'_>, rowid: Option<i64>) {
        let changes_rows = matches!(statement.kind, Sql::Insert | Sql::Change);
        match rowid {
            Some(rowid) => self.note_rowid(rowid),
            None if statement.kind == Sql::Insert => self.rowid = Rowid::Unreported,
            None => {}
        }
        self.has_changed |= changes_rows;
        self.lost_changes &= !changes_rows;
    }

    fn note_rowid(&mut self, rowid: i64) {
        self.rowid = match rowid {
            0 if self.rowid == Rowid::Lost => Rowid::Lost,
            0 => Rowid::Zero,
            rowid => Rowid::Known(rowid),
        };
    }

    /// Updates the objects and PRAGMAs after a successful statement. Returns true if it has set a lasting PRAGMA.
    #[inline]
    pub(super) fn note_objects(&mut self, statement: &Statement<'_>, in_transaction: bool) -> bool {
        if self.temporary == Temporary::Some && (statement.begins_with("DROP") || statement.begins_with("ROLLBACK")) {
            self.temporary = Temporary::Uncertain;
        }
        if !statement.taints_session() {
            return false;
        }
        match statement.lifetime(in_transaction) {
            Lifetime::Transaction => {}
            Lifetime::Connection if statement.begins_with("CREATE") => self.temporary = Temporary::Some,
            Lifetime::Connection if statement.kind == Sql::Pragma => self.has_set_other_pragma = true,
            Lifetime::Connection => self.has_other_objects = true,
            Lifetime::Session(name) => {
                self.pragmas.retain(|(known, _)| *known != name);
                self.pragmas.push((name, statement.text.to_owned()));
                return true;
            }
        }
        false
    }

    /// Records a reconnect. Values such as changes() are carried over if they were reported and the new leader `restores` them.
    /// Otherwise they are marked as lost.
    pub(super) fn move_on(&mut self, restores: bool) {
        // Until the session writes, its connection may lack the rowid or have that of a spare.
        if let Some(report) = self.report.filter(|_| self.has_tried_write || self.has_changed) {
            self.note_rowid(report.rowid);
        }
        self.report = self.report.filter(|_| restores);
        self.is_carrying = self.report.is_some();
        if self.is_carrying {
            return;
        }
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
    pub(super) fn check_counters(&mut self, statement: &Statement<'_>) -> Result<()> {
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
