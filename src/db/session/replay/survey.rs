//! Asks a leader for its age and for the database's identity, and leaves a new leader's write lock to a replay. [protocol 5.16]

use std::time::{Duration, Instant};

use dqlitepy_session::replay::{Origin, time_to_yield};

use crate::client::Conn;
use crate::db::session::failure::{Failed, not_run};
use crate::db::session::{Attempt, Session};
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Result};

const SURVEY: &str = "SELECT schema_version, dqlitepy_deleted_at(), dqlitepy_deletions_since(), dqlitepy_leader_age() \
    FROM pragma_schema_version";

/// Transactions share a survey for this long, which saves each a round trip. An outdated survey can only prevent a replay.
const RENEW: Duration = Duration::from_secs(5);
/// A call spends at most this fraction of its remaining time on yielding.
const YIELD_DIVISOR: u32 = 4;

pub(super) struct Survey {
    pub(super) origin: Origin,
    leader_age: Option<Duration>,
}

impl Session {
    /// Call it before each attempt of a session with replay.
    pub(in crate::db::session) fn prepare_for_replay(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        if self.replay.is_watching {
            // The record would lack this statement, which has bypassed `recording`.
            self.replay.open = None;
        }
        let begins = !self.is_inside() && matches!(statement.kind, Sql::Begin | Sql::Savepoint(_));
        let may_lock = begins || matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other);
        if may_lock && !self.replay.is_replaying {
            let is_due = self.replay.surveyed_connection != self.replay.connections
                || (begins && self.replay.origin.is_none_or(|(_, at)| at.elapsed() > RENEW));
            // A query would reset PRAGMA defer_foreign_keys, and such state rules out a replay anyway.
            if is_due && !self.is_inside() && !self.state.has_objects {
                match self.survey(deadline) {
                    Err(Failed::Refused(_) | Failed::Misreported) => self.note_survey(None),
                    survey => self.note_survey(Some(&survey?)),
                }
            }
            if let Some(until) = self.replay.yields_until.take() {
                let left = |end: Instant| end.saturating_duration_since(Instant::now());
                let paused = self.wake.pause(left(until).min(left(deadline) / YIELD_DIVISOR));
                paused.map_err(|_| Failed::Woken { unknown: false })?;
            }
        }
        if matches!(statement.kind, Sql::Other | Sql::Pragma) {
            // The statement may change the schema, or delete the database.
            self.replay.origin = None;
        }
        Ok(())
    }

    pub(super) fn note_survey(&mut self, survey: Option<&Survey>) {
        let (voters, now) = (self.writer().map_or(0, |writer| writer.voters), Instant::now());
        let replay = &mut self.replay;
        replay.origin = survey.filter(|_| !replay.is_replaying).map(|it| (it.origin, now));
        if std::mem::replace(&mut replay.surveyed_connection, replay.connections) != replay.connections {
            // Other sessions may have outlived the restart of a shared node, even if this one is new.
            let follows_loss = replay.connections > 1 || self.connector.host_node().is_some();
            let time = time_to_yield(survey.and_then(|it| it.leader_age), follows_loss, voters);
            replay.yields_until = (!time.is_zero()).then(|| now + time);
        }
    }

    /// Surveys on a second connection, which does not see the open transaction. `lent` is the session's own connection if a
    /// result has it.
    pub(super) fn survey_beside(&self, lent: Option<&Conn>, deadline: Instant) -> Result<Survey> {
        let read = statements(SURVEY)
            .next()
            .ok_or_else(|| Error::internal("the survey is no statement"))?;
        let mut sibling = self.sibling();
        sibling.features.fence = None;
        let survey = sibling.retry(&read, deadline, &false.into(), |sibling| sibling.survey(deadline))?;
        // Interrupts reach the connection that was opened last.
        if let Some(conn) = lent.or(self.conn.as_ref()) {
            self.wake.watch(Box::new(conn.waker()))?;
        }
        Ok(survey)
    }

    #[cold]
    fn survey(&mut self, deadline: Instant) -> Attempt<Survey> {
        self.renew_token(deadline)?;
        let expects_id = self.has_current_leader().into();
        let cluster = self
            .conn()?
            .cluster(expects_id, deadline)
            .map_err(|broken| not_run(&broken))?;
        let [schema_version, deleted_at, deletions_since, age] = match self.integers(SURVEY, deadline) {
            // The leader is older, or this client may only read.
            Err(Failed::Refused(_) | Failed::Misreported) => {
                let [schema_version] = self.integers("PRAGMA schema_version", deadline)?;
                [schema_version, 0, -1, -1]
            }
            numbers => numbers?,
        };
        Ok(Survey {
            origin: Origin {
                cluster,
                applied: self.writer().map_or(0, |writer| writer.since),
                schema_version: schema_version as u32,
                deleted_at: deleted_at.cast_unsigned(),
                deletions_since: deletions_since.cast_unsigned(),
            },
            leader_age: age.try_into().ok().map(Duration::from_millis),
        })
    }
}
