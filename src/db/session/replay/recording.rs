//! Records the calls of a transaction, and repeats the call that has met a lost leader.

use std::iter;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dqlitepy_session::replay::{Digest, Record, is_busy};

use super::{Call, Method, Recording};
use crate::client::Conn;
use crate::db::session::attempt::receive_part;
use crate::db::session::describe::Description;
use crate::db::session::failure::{Failed, unread};
use crate::db::session::lost_leaders::LostLeaders;
use crate::db::session::part::Part;
use crate::db::session::transaction::Transaction;
use crate::db::session::{Changes, Keep, Session, Sink};
use crate::db::sql::value::Owned;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};
use crate::wire::{Params, Rows, Value};

pub(super) fn of_changes(changes: &Changes) -> Digest {
    Digest::default().numbers(changes.last_insert_id, changes.rows_affected)
}

pub(super) fn of_count(count: i64) -> Digest {
    Digest::default().numbers(0, count)
}

pub(super) fn of_description(description: &Description) -> Digest {
    let texts = description.columns.iter().flat_map(|it| {
        [
            Some(&it.name),
            it.declared_type.as_ref(),
            it.table.as_ref(),
            it.origin.as_ref(),
        ]
    });
    texts.fold(of_count(description.only_reads.into()), |digest, text| {
        digest.bytes(text.map_or(&[], |text| text.as_bytes_with_nul()))
    })
}

impl Session {
    #[inline(never)]
    pub(in crate::db::session) fn exec_recorded(
        &mut self,
        statement: &Statement<'_>,
        params: Option<Params<'_>>,
        deadline: Instant,
    ) -> Result<Changes> {
        let done = self.survive(deadline, |session| match params {
            Some(params) => session.exec_with(statement, params, deadline),
            None => session.exec(statement, deadline),
        });
        let seen = done.as_ref().map(of_changes).unwrap_or_default();
        match params {
            Some(params) => self.record(Method::ExecWith, statement, params.iter(), seen, done.as_ref().err()),
            None => self.record(Method::Exec, statement, [], seen, done.as_ref().err()),
        }
        done
    }

    #[inline(never)]
    pub(in crate::db::session) fn start_recorded(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        keep: Keep,
        part: &mut Part,
        deadline: Instant,
    ) -> Result<Option<Conn>> {
        let done = self.survive(deadline, |session| {
            session.start(statement, params, keep, part, deadline)
        });
        let seen = match done.is_ok() && self.is_inside() {
            true => Digest::default().rows(part.body()),
            false => Digest::default(),
        };
        self.record(Method::Start(keep), statement, params.iter(), seen, done.as_ref().err());
        done
    }

    /// Calls `run`, which runs `begin` in its own way, and records that statement if replay is on.
    #[inline(never)]
    pub(in crate::db::session) fn begin_recorded(
        &mut self,
        begin: &Statement<'_>,
        deadline: Instant,
        mut run: impl FnMut(&mut Self) -> Result<Changes>,
    ) -> Result<()> {
        if !self.replay.is_watching {
            return run(self).map(drop);
        }
        let changes = self.survive(deadline, run)?;
        self.record(Method::Exec, begin, [], of_changes(&changes), None);
        Ok(())
    }

    /// Adds a further message of the result that `start` has begun to the record.
    pub(in crate::db) fn note_part(&mut self, part: &Part) {
        if let Some(open) = &mut self.replay.open {
            open.record.amend(|seen| seen.rows(part.body()));
        }
    }

    /// Like `rows_failed`, but returns a connection with the rest of the rows if a replay succeeds. `replays` counts the call's
    /// replays.
    pub(in crate::db) fn resume_rows(
        &mut self,
        statement: &Statement<'_>,
        failed: Failed,
        replays: &mut u32,
        deadline: Instant,
    ) -> Result<Conn> {
        let error = self.rows_failed(statement, failed, deadline);
        if self.needs_replay() {
            let was_watching = std::mem::take(&mut self.replay.is_watching);
            let recovered = self.recover(true, replays, deadline);
            self.replay.is_watching = was_watching;
            return recovered?.ok_or(error);
        }
        if let Some(open) = &mut self.replay.open {
            open.record.amend(|seen| seen.error(&error));
        }
        Err(error)
    }

    /// Does the work of `query` with `start`, whose result can continue after a replay.
    #[inline(never)]
    pub(in crate::db::session) fn query_recorded(
        &mut self,
        statement: &Statement<'_>,
        sink: Sink<'_>,
        deadline: Instant,
    ) -> Result<()> {
        let (mut part, mut replays) = (Part::empty(), 0);
        let mut rest = self.start_recorded(statement, Params::NONE, Keep::No, &mut part, deadline)?;
        while part.size() > 0 {
            let rows = Rows::parse(part.body()).map_err(|fault| Error::internal(fault.to_string()));
            if let Err(error) = rows.and_then(|mut rows| sink(&mut rows)) {
                return Err(self.rows_failed(statement, Failed::Ended(unread(statement, error)), deadline));
            }
            let Some(mut conn) = rest.take() else { break };
            while let Err(failed) = receive_part(&mut conn, None, statement, &mut part, deadline) {
                self.give_back(conn);
                conn = self.resume_rows(statement, failed, &mut replays, deadline)?;
            }
            self.note_part(&part);
            match part.is_last() {
                true => self.give_back(conn),
                false => rest = Some(conn),
            }
        }
        Ok(())
    }

    /// Like `exec_many`, for sets that a replay can read again.
    pub(in crate::db) fn exec_sets(
        &mut self,
        statement: &Statement<'_>,
        sets: &[Vec<Owned>],
        deadline: Instant,
    ) -> Result<i64> {
        let run = |session: &mut Self| {
            let mut values = sets.iter().map(|set| set.iter().map(Owned::as_value).collect());
            session.exec_many(statement, &mut values, deadline)
        };
        if !self.replay.is_watching {
            return run(self);
        }
        let done = self.survive(deadline, run);
        let values = sets
            .iter()
            .flat_map(|set| iter::once(Value::Integer(set.len() as i64)).chain(set.iter().map(Owned::as_value)));
        let seen = done.as_ref().map(|count| of_count(*count)).unwrap_or_default();
        self.record(Method::Batch, statement, values, seen, done.as_ref().err());
        done
    }

    pub(in crate::db::session) fn exec_some_recorded(
        &mut self,
        first: &Statement<'_>,
        others: &[Statement<'_>],
        deadline: Instant,
    ) -> (usize, Result<()>) {
        let mut count = 0;
        let done = self.survive(deadline, |session| {
            let done;
            (count, done) = session.exec_some(first, others, deadline);
            done
        });
        // If only temporary tables were written so far, a later statement of the request can find the database locked.
        let error = done.as_ref().err().filter(|error| !is_busy(error));
        if let Some(further) = (count + usize::from(error.is_some())).checked_sub(1) {
            let texts = others.iter().take(further).map(|it| Value::Text(it.text.as_bytes()));
            self.record(Method::Script, first, texts, of_count(count as i64), error);
        }
        (count, done)
    }

    pub(in crate::db::session) fn prepare_recorded(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Result<u64> {
        let done = self.survive(deadline, |session| session.prepare(statement, deadline));
        // An error tells the caller about the schema, and a PRAGMA takes effect when it is prepared.
        if done.is_err() || statement.kind == Sql::Pragma {
            self.record(Method::Prepare, statement, [], Digest::default(), done.as_ref().err());
        }
        done
    }

    pub(in crate::db::session) fn describe_recorded(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Result<Description> {
        let done = self.survive(deadline, |session| session.describe(statement, deadline));
        let seen = done.as_ref().map(of_description).unwrap_or_default();
        self.record(Method::Describe, statement, [], seen, done.as_ref().err());
        done
    }

    /// Calls `run`, and again after each successful replay. Begins and ends the record together with the transaction.
    #[inline]
    fn survive<T>(&mut self, deadline: Instant, mut run: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let (was_inside, mut replays) = (self.is_inside(), 0);
        if !was_inside {
            self.replay.open = None;
        }
        (self.replay.is_watching, self.replay.has_lost_leader) = (false, false);
        self.replay.lost_leaders = LostLeaders::default();
        let done = loop {
            // Even a success is repeated: the connection may have been lost while the session asked for the row id.
            let done = run(self);
            if !self.needs_replay() {
                break done;
            }
            if let Err(error) = self.recover(false, &mut replays, deadline) {
                break Err(error);
            }
        };
        self.replay.is_watching = true;
        match (was_inside, self.is_inside()) {
            (true, true) => {}
            (false, true) => self.begin_recording(),
            (_, false) => self.replay.open = None,
        }
        done
    }

    pub(super) fn needs_replay(&mut self) -> bool {
        std::mem::take(&mut self.replay.has_lost_leader)
            && matches!(self.transaction, Transaction::Lost { unknown: false, .. })
    }

    /// Copies the state after BEGIN, because the answer to BEGIN has the value of last_insert_rowid().
    fn begin_recording(&mut self) {
        self.replay.has_read_version.store(false, Ordering::SeqCst);
        self.replay.open = Some(Box::new(Recording {
            record: Record::new(self.replay.limit),
            origin: self.replay.origin.map(|(origin, _)| origin),
            state: self.state.clone(),
            foreign_keys: self.foreign_keys,
            has_written: false,
        }));
    }

    #[inline]
    fn record<'a>(
        &mut self,
        method: Method,
        statement: &Statement<'_>,
        values: impl IntoIterator<Item = Value<'a>>,
        seen: Digest,
        error: Option<&Error>,
    ) {
        let Some(open) = &mut self.replay.open else { return };
        let seen = match error {
            Some(error) if is_busy(error) => return,
            Some(error) => seen.error(error),
            None => seen,
        };
        let has_run = error.is_none() && !matches!(method, Method::Prepare | Method::Describe);
        open.has_written |=
            has_run && (self.select_wrote || matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other));
        let call = Call {
            method,
            variant: statement.variant,
            foreign_keys: self.foreign_keys.mode,
            column_info: self.features.column_info,
        };
        open.record.push(call, statement.text, values, seen);
    }
}
