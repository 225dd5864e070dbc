//! Runs the recorded calls of a lost transaction on a new connection.

use std::iter;
use std::time::Instant;

use dqlitepy_session::replay::{Digest, Obstacle, Step, is_repeatable};

use super::recording::{of_changes, of_count, of_description};
use super::{Call, Method, Recording};
use crate::client::Conn;
use crate::db::session::Session;
use crate::db::session::attempt::receive_part;
use crate::db::session::failure::Failed;
use crate::db::session::part::Part;
use crate::db::session::transaction::Transaction;
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::metrics::Count;
use crate::wire::{Params, Value};

impl Session {
    /// Replays the lost transaction, or leaves it lost and returns the caller's error. With `is_amid_rows`, returns the connection
    /// on which the last call's result continues. `replays` counts the call's replays.
    #[cold]
    pub(super) fn recover(&mut self, is_amid_rows: bool, replays: &mut u32, deadline: Instant) -> Result<Option<Conn>> {
        let (Some(open), Transaction::Lost { reason, .. }) = (self.replay.open.take(), self.transaction.clone()) else {
            return Err(Error::internal("no transaction is there to replay"));
        };
        let state = self.state.clone();
        let settings = (
            self.foreign_keys,
            self.features.column_info,
            self.busy,
            self.most,
            self.defers_prepare,
        );
        (self.most, self.defers_prepare, self.replay.is_replaying) = (u64::MAX, false, true);
        let replayed = loop {
            *replays += 1;
            if *replays > limits::REPEATS {
                break Err(Obstacle::Failed(Error::new(
                    Kind::Retry,
                    "the connection was lost again and again",
                )));
            }
            let replayed = self.replay_once(&open, is_amid_rows, deadline);
            if !self.needs_replay() {
                break replayed;
            }
        };
        (
            self.foreign_keys,
            self.features.column_info,
            self.busy,
            self.most,
            self.defers_prepare,
        ) = settings;
        (self.replay.is_replaying, self.outlived) = (false, false);
        match replayed {
            Ok(mut rest) => {
                rest.iter_mut().for_each(|conn| conn.take_at_most(self.most));
                self.replay.open = Some(open);
                self.metrics().add(Count::Replays, 1);
                Ok(rest)
            }
            Err(obstacle) => {
                self.state = state;
                Err(self.give_up(&reason, obstacle))
            }
        }
    }

    fn give_up(&mut self, reason: &str, obstacle: Obstacle) -> Error {
        // The leader rolls back, and the PRAGMAs of the replay end with the connection.
        self.disconnect();
        let reason = format!("{reason}, and the transaction could not be replayed: {obstacle}");
        let lost = self.lose_silently(&Error::new(Kind::Retry, reason));
        self.metrics().add(
            Count::ReplayMismatches,
            matches!(obstacle, Obstacle::Mismatch(_)).into(),
        );
        let error = match obstacle {
            Obstacle::Failed(error) if error.kind() == Kind::Shutdown => error,
            _ => lost,
        };
        self.metrics().error(&error);
        error
    }

    fn replay_once(
        &mut self,
        open: &Recording,
        is_amid_rows: bool,
        deadline: Instant,
    ) -> std::result::Result<Option<Conn>, Obstacle> {
        let origin = match open.record.obstacle() {
            Some(obstacle) => Err(obstacle.clone()),
            None if self.state.has_objects => Err(Obstacle::TemporaryState),
            None if open.record.texts().any(reads_data_version) => Err(Obstacle::SawVersion),
            None => open.origin.ok_or(Obstacle::UnknownOrigin),
        }?;
        self.replay.check_version_unread()?;
        (self.state, self.foreign_keys, self.transaction) = (open.state.clone(), open.foreign_keys, Transaction::None);
        self.reconnect(deadline).map_err(Obstacle::Failed)?;
        if self.replay.lease.as_ref().is_some_and(|is_held| !is_held()) {
            return Err(Obstacle::LeaseLost);
        }
        if self.was_ended(deadline).map_err(Obstacle::Failed)? {
            return Err(Obstacle::Ended);
        }
        let (mut rest, mut has_lock) = (None, open.has_written);
        open.record.replay(|step| {
            (self.foreign_keys.mode, self.features.column_info) = (step.call.foreign_keys, step.call.column_info);
            if !self.is_inside() {
                return self.begin_again(step.sql, &mut has_lock, deadline).map(|()| step.seen);
            }
            let mut seen = Digest::default();
            let done = self.repeat(&step, is_amid_rows && step.is_last, &mut seen, deadline);
            // The next step must not run outside a transaction.
            match (done, self.is_inside()) {
                (Ok(conn), true) => rest = conn,
                (Ok(_), false) => return Err(Error::new(Kind::Retry, "the connection was lost again")),
                (Err(error), true) if is_repeatable(&error) => seen = seen.error(&error),
                (Err(error), _) => return Err(error),
            }
            Ok(seen)
        })?;
        // Only now, because a restore may have had the lock before the replay.
        let survey = self.survey_beside(rest.as_ref(), deadline).map_err(Obstacle::Failed)?;
        if !origin.continues_in(&survey.origin) {
            return Err(Obstacle::OtherDatabase);
        }
        // Another thread may have read it while this one was waiting for the write lock.
        self.replay.check_version_unread()?;
        self.note_survey(Some(&survey));
        self.replay.yields_until.take_if(|_| has_lock);
        Ok(rest)
    }

    fn reconnect(&mut self, deadline: Instant) -> Result<()> {
        self.connect(deadline)?;
        let term = self.writer().map(|writer| writer.term);
        self.replay
            .lost_leaders
            .check(&self.address, term, &self.connector, deadline)
    }

    /// Asks whether the leader has closed the lost connection on purpose. In the middle of rows it cannot send the reason.
    fn was_ended(&mut self, deadline: Instant) -> Result<bool> {
        let term = self.writer().map(|writer| writer.term);
        let Some(lost) = self.replay.lost_writer.filter(|lost| Some(lost.term) == term) else {
            return Ok(false);
        };
        let sql = format!("SELECT dqlitepy_was_ended('{}')", lost.id);
        self.attempts(&statement_of(&sql)?, deadline, |session| {
            match session.integers(&sql, deadline) {
                // The leader is older, or this client may only read.
                Err(Failed::Refused(_) | Failed::Misreported) => Ok(false),
                answer => Ok(answer? == [1]),
            }
        })
    }

    /// Repeats the statement that has begun the transaction, and sets `has_lock` if that takes the write lock.
    fn begin_again(&mut self, sql: &str, has_lock: &mut bool, deadline: Instant) -> Result<()> {
        let kind = statement_of(sql)?.kind;
        let has_word = |word| sql.to_ascii_uppercase().contains(word);
        *has_lock |= kind == Sql::Begin && (has_word("IMMEDIATE") || has_word("EXCLUSIVE"));
        let sql = match kind {
            // The transaction stays on the leader, whatever the read mode is.
            Sql::BeginReadOnly => "BEGIN",
            // A transaction that has read cannot wait for the lock.
            Sql::Begin if *has_lock => "BEGIN IMMEDIATE",
            _ => sql,
        };
        self.exec(&statement_of(sql)?, deadline)?;
        self.read_only = kind == Sql::BeginReadOnly;
        Ok(())
    }

    /// Repeats one call, and leaves its digest in `seen`, without that of its error.
    fn repeat(
        &mut self,
        step: &Step<'_, Call>,
        is_amid_rows: bool,
        seen: &mut Digest,
        deadline: Instant,
    ) -> Result<Option<Conn>> {
        let mut statement = statement_of(step.sql)?;
        statement.variant = step.call.variant;
        let values = memory::collect(step.values.clone().map(Ok), "values")?;
        let params = Params::new(&values);
        match step.call.method {
            Method::Exec => *seen = of_changes(&self.exec(&statement, deadline)?),
            Method::ExecWith => *seen = of_changes(&self.exec_with(&statement, params, deadline)?),
            Method::Prepare => drop(self.prepare(&statement, deadline)?),
            Method::Describe => *seen = of_description(&self.describe(&statement, deadline)?),
            Method::Batch => *seen = of_count(self.repeat_batch(&statement, &values, deadline)?),
            Method::Script => self.repeat_script(statement, &values, seen, deadline)?,
            Method::Start(keep) => {
                let mut part = Part::empty();
                let rest = self.start(&statement, params, keep, &mut part, deadline)?;
                *seen = seen.rows(part.body());
                let Some(mut conn) = rest else { return Ok(None) };
                // A finished result may have ended with an error in place of one more message.
                while seen.parts() < step.seen.parts() + u64::from(!is_amid_rows) {
                    if let Err(failed) = receive_part(&mut conn, None, &statement, &mut part, deadline) {
                        self.give_back(conn);
                        return Err(self.rows_failed(&statement, failed, deadline));
                    }
                    *seen = seen.rows(part.body());
                    if part.is_last() {
                        self.give_back(conn);
                        return Ok(None);
                    }
                }
                return Ok(Some(conn));
            }
        }
        Ok(None)
    }

    fn repeat_batch(&mut self, statement: &Statement<'_>, mut values: &[Value<'_>], deadline: Instant) -> Result<i64> {
        let sets = iter::from_fn(|| match values.split_off_first()? {
            Value::Integer(length) => values.split_off(..*length as usize).map(Ok),
            _ => None,
        });
        // Only a known number of sets is sent in bulk.
        let sets = memory::collect(sets, "sets of values")?;
        self.exec_many(statement, &mut sets.iter().map(|set| set.to_vec()), deadline)
    }

    fn repeat_script<'a>(
        &mut self,
        first: Statement<'a>,
        texts: &[Value<'a>],
        seen: &mut Digest,
        deadline: Instant,
    ) -> Result<()> {
        let others = texts.iter().map(|text| match text {
            Value::Text(text) => statement_of(str::from_utf8(text).unwrap_or_default()),
            _ => Err(Error::internal("a recorded script has a value that is no text")),
        });
        let all = memory::collect(iter::once(Ok(first)).chain(others), "statements")?;
        let mut total = 0;
        while let Some([first, others @ ..]) = all.get(total..) {
            let (count, done) = self.exec_some(first, others, deadline);
            total += count;
            *seen = of_count(total as i64);
            done?;
        }
        Ok(())
    }
}

/// Each connection counts this version by itself, so an equal result would not show that the database is unchanged.
fn reads_data_version(sql: &str) -> bool {
    statements(sql).any(|it| it.kind == Sql::Pragma && it.last_name() == "data_version")
        || sql.to_ascii_lowercase().contains("pragma_data_version")
}

fn statement_of(sql: &str) -> Result<Statement<'_>> {
    statements(sql)
        .next()
        .ok_or_else(|| Error::internal("a recorded call has no statement"))
}
