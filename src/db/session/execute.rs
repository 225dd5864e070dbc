//! Takes a call from the caller to a node and back.
//!
//! `execute` lets `try_here` answer a SELECT, or chooses the route, and records and counts the result. `run` is the loop, which
//! carries out the policy's steps. `attempt` connects and applies the settings, and `send` makes the requests. The call ends in
//! `note_success` or `fail`.

use std::borrow::Cow;
use std::time::Instant;

use dqlitepy_session_rules::policy::{RECONNECT_PAUSE, Scope, Situation, Step, Tries};
use dqlitepy_session_rules::replay::is_lost_leader;

use super::call::Call;
use super::connection::rows::Receiver;
use super::empty::Progress;
use super::failure::{self, Failed};
use super::lost_leaders::LostLeaders;
use super::replay::{self, recording, recovery, survey};
use super::transaction::{Cause, RAISE_TIMEOUT, Transaction, lost_error};
use super::variants::{self, READ_ONLY};
use super::worker::Effort;
use super::{Attempt, Changes, Place, Route, Session, local_reads, pipelined, receipts, worker};
use crate::db::sql::value::check_text;
use crate::db::sql::{Kind as Sql, Statement, Variant};
use crate::error::{Error, Kind, Result};
use crate::fork;
use crate::metrics::{self, Count};
use crate::wire::Params;

/// SQLITE_NOMEM, SQLITE_IOERR and SQLITE_FULL.
const NO_MEMORY_OR_DISK: [i32; 3] = [7, 10, 13];

/// SQLite's own tables, such as sqlite_sequence, outlast the caller's.
const TEMPORARY_OBJECTS: &str = "SELECT count(*) FROM temp.sqlite_master WHERE substr(name, 1, 7) <> 'sqlite_'";

impl Session {
    pub(in crate::db) fn execute(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        deadline: Instant,
    ) -> Result<Changes> {
        if self.is_managed {
            return self.execute_managed(statement, call, deadline);
        }
        if !call.only_compiles() && !call.continues() {
            // A read-only transaction has nothing to store, and ROLLBACK succeeds even without its connection.
            if statement.kind == Sql::Commit && self.is_read_only() {
                return self.execute(&Statement::of("ROLLBACK"), call, deadline);
            }
            if let Some(deferred) = self.state.without_lock(statement) {
                return self.execute(&deferred, call, deadline);
            }
            self.check_unseen(statement, deadline)?;
        }
        let (began, was_inside, was_in_transaction) = (Instant::now(), self.is_inside(), self.in_transaction());
        let mut failed_attempt = None;
        if let Call::Query(params, _, receiver) = call {
            match self.try_here(statement, *params, receiver, began, Effort::Usual { deadline }) {
                Ok(true) => return Ok(Changes::default()),
                Ok(false) => {}
                Err(failed) => failed_attempt = Some(failed),
            }
        }
        if !call.continues() && failed_attempt.is_none() {
            self.route = local_reads::choose(self, statement, call, deadline);
            self.select_wrote = false;
        }
        if self.replay.is_on() {
            recording::before(self, call);
        }
        let done = match failed_attempt {
            None if self.settings.pipelines_commits => self.run_pipelined(statement, call, began, deadline),
            failed => self.run_after(failed, statement, call, began, deadline),
        };
        local_reads::note_time(self, statement, began);
        // Forget the base, because this call has told the caller of any loss. That does not hold for further rows and for ROLLBACK
        // TO, whose errors drivers may hide.
        if !call.continues() && !matches!(statement.kind, Sql::RollbackTo(_)) {
            self.leader.unconfirmed_base = None;
        }
        let progress = if was_in_transaction {
            self.progress
        } else {
            Progress::Nothing
        };
        self.progress = progress.after(statement, !call.only_compiles(), done.is_err());
        if self.replay.is_on() {
            recording::after(self, statement, call, was_inside, &done);
        }
        if self.place() == Place::Leader && self.may_have_shown_data(statement, call, &done) {
            self.reads.note_leader();
        }
        match (call.category(statement), &done) {
            (Some(category), _) => self.metrics().call(category, began.elapsed(), done.as_ref().err()),
            (None, Err(error)) => self.metrics().error(error),
            (None, Ok(_)) => {}
        }
        done
    }

    /// Answers a query on this thread, if that needs no request, no new schema and no time beyond `until`. Otherwise returns
    /// false, and the caller still has to run the query.
    pub(in crate::db) fn try_at_once(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        receiver: &mut Receiver<'_>,
        until: Instant,
    ) -> bool {
        let tried = self.try_here(statement, params, receiver, Instant::now(), Effort::AtOnce { until });
        matches!(tried, Ok(true))
    }

    /// Makes an attempt if the route allows one. Returns true if `receiver` has the whole result, and the call is counted.
    #[inline]
    fn try_here(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        receiver: &mut Receiver<'_>,
        began: Instant,
        effort: Effort,
    ) -> Attempt<bool> {
        let Some(place) = local_reads::attempt_place(self, statement, receiver) else {
            return Ok(false);
        };
        (self.route, self.select_wrote) = (Route::Attempt(place), false);
        let Some(took) = worker::try_read(self, statement, params, receiver, (began, effort))? else {
            self.route = Route::at(place);
            return Ok(false);
        };
        self.progress = Progress::Nothing.after(statement, true, false);
        self.replay.stop_recording();
        match place {
            Place::Leader => self.reads.note_leader(),
            Place::Copy => self.metrics().add(self.reads.count(), 1),
        }
        self.metrics().call(metrics::Call::Read, took, None);
        Ok(true)
    }

    fn is_read_only(&self) -> bool {
        self.leader.transaction.is_read_only() || self.copy.connection.is_inside()
    }

    /// Returns false if the caller has learned nothing of the database, so that a bounded read need not catch up with the leader.
    fn may_have_shown_data(&self, statement: &Statement<'_>, call: &Call<'_>, done: &Result<Changes>) -> bool {
        match (done.as_ref().map_err(Error::kind), &statement.kind) {
            _ if call.only_compiles() => false,
            _ if call.has_rows() => true,
            (Err(Kind::NoLeader | Kind::Timeout | Kind::Retry | Kind::TransactionLost | Kind::Interrupted), _) => false,
            (_, Sql::Begin | Sql::BeginReadOnly) => !matches!(call, Call::Exec(_) | Call::Query(..) | Call::Begin(_)),
            // A pipelined transaction has seen commits that were still pending at its statements.
            (_, Sql::Rollback) => self.settings.pipelines_commits,
            _ => true,
        }
    }

    /// Runs a call of a session with pipelined commits, whose BEGIN asks for an early lock. The replay's record keeps the caller's
    /// own BEGIN, so a replay waits for the write lock as usual.
    #[inline(never)]
    fn run_pipelined(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        began: Instant,
        deadline: Instant,
    ) -> Result<Changes> {
        let begins = statement.begins_with_lock() && !matches!(call, Call::Group(..));
        let early = begins.then(|| statement.with_text(pipelined::BEGIN));
        let done = self.run(early.as_ref().unwrap_or(statement), call, began, deadline);
        self.leader.note_pipelined(begins, &self.target.database);
        done
    }

    /// Runs a call on `self.route` until it succeeds or the policy ends it. The busy timeout counts from `began`.
    pub(in crate::db) fn run(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        began: Instant,
        deadline: Instant,
    ) -> Result<Changes> {
        self.run_after(None, statement, call, began, deadline)
    }

    /// Like `run`, for a call whose first request may have `failed` already.
    fn run_after(
        &mut self,
        failed: Option<Failed>,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        began: Instant,
        deadline: Instant,
    ) -> Result<Changes> {
        let mut statement = Cow::Borrowed(statement);
        let (mut tries, mut lost_leaders) = (Tries::default(), LostLeaders::default());
        let mut outcome = match failed {
            Some(failed) => Err(failed),
            None => self.attempt(&statement, call, &mut lost_leaders, began, deadline)?,
        };
        // The statement's own error, if `outcome` is that of the question which has followed it.
        let mut refusal = None;
        loop {
            self.note_report();
            let failed = match outcome {
                Ok(changes) => {
                    if statement.kind == Sql::Commit && self.leader.has_left_base() {
                        receipts::await_base(self, deadline)?;
                    }
                    self.note_success(&statement, call, changes, deadline);
                    return Ok(changes);
                }
                Err(failed) => self.leader.end_after_returning(&statement, failed),
            };
            let variant = match (&failed, &call) {
                (_, Call::Script(..) | Call::Describe(_) | Call::Whole(..)) => None,
                (Failed::Refused(error), _) => variants::after(self, &statement, error),
                _ => None,
            };
            let at = self.situation(&statement, call, variant.is_some(), began, deadline);
            let step = tries.next(&failed, &at);
            if at.is_recorded && step != Step::AskReceipt {
                self.replay.note_failure(&failed, at.scope.commits());
            }
            // A step either has an outcome of its own, or prepares the next attempt.
            let mut answer = None;
            match step {
                Step::Fail => {
                    let error = self.fail(&statement, failed, at.scope, at.time_left.is_zero());
                    return self.end_lost(&statement, refusal.unwrap_or(error), deadline);
                }
                Step::Wait(pause) => {
                    self.metrics().add(Count::Retries, 1);
                    self.wake().pause(pause)?;
                }
                Step::Reconnect if self.route == Route::Detour => local_reads::end_detour(self),
                Step::Reconnect => {
                    self.leader.close();
                    lost_leaders.note(failed.is_silence(), &self.leader);
                    let has_run = matches!(failed, Failed::Ended(_)) && !call.only_compiles();
                    self.metrics().add(
                        Count::RepeatedWrites,
                        (has_run && failure::may_change(&*statement)).into(),
                    );
                    self.metrics().add(Count::Retries, 1);
                    self.wake().pause(RECONNECT_PAUSE)?;
                }
                Step::AskReceipt => {
                    answer = Some(receipts::resolve(self, &statement, call, failed.into_error(), deadline));
                }
                Step::AskTransaction => match self.connection().ask_transaction(deadline) {
                    Ok(true) => answer = Some(Err(failed)),
                    Ok(false) => {
                        let error = self.fail(&statement, failed, at.scope, at.time_left.is_zero());
                        // A query that lacks memory or disk rolls back. Its error may lie behind rows that nobody reads, and
                        // the later statements must not commit alone.
                        let lacks_room = NO_MEMORY_OR_DISK.contains(&(error.sqlite_code() & 0xff));
                        if call.continues() || (statement.kind == Sql::Read && lacks_room) {
                            self.connection().transaction = Transaction::Lost {
                                reason: format!("a query has failed: {}", error.message()),
                                cause: Cause::Stopped,
                            };
                        }
                        return Err(error);
                    }
                    Err(unanswered) => (answer, refusal) = (Some(Err(unanswered)), Some(failed.into_error())),
                },
                Step::RepeatLocally => local_reads::note_failure(self, &failed),
                Step::UseLeader => local_reads::redirect(self, &statement, call, failed)?,
                Step::Rewrite => {
                    statement = variant.map_or(statement, Cow::Owned);
                    (self.route, self.select_wrote) = (Route::Leader, statement.variant == Variant::AnnouncedWrite);
                }
                Step::Replay => {
                    answer = recovery::replay(self, failed, call.continues(), &mut lost_leaders, deadline)?.map(Err);
                }
                Step::StopReplaying => return Err(recovery::stop(self, failed)),
                Step::ResolveConflict if recovery::resolve_conflict(self, at.busy_left, deadline) => {}
                // An interrupt has ended the first connection too.
                Step::ResolveConflict if self.wake().check().is_err() => {
                    answer = Some(Err(Failed::Woken { unknown: false }));
                }
                Step::ResolveConflict => return Err(failed.into_error()),
            }
            outcome = match answer {
                Some(answer) => answer,
                None => {
                    refusal = None;
                    self.attempt(&statement, call, &mut lost_leaders, began, deadline)?
                }
            };
        }
    }

    /// Sends a call once. The outer error ends the call without a decision, because nothing was sent.
    #[inline(always)]
    fn attempt(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        lost_leaders: &mut LostLeaders,
        began: Instant,
        deadline: Instant,
    ) -> Result<Attempt<Changes>> {
        if call.continues() {
            return Ok(self.send(statement, call, deadline));
        }
        let is_read_only = self.leader.transaction.is_read_only() || self.copy.connection.in_transaction();
        if is_read_only && !statement.only_reads() && !call.only_compiles() {
            let text = "the transaction was begun as READ ONLY, and allows SELECT only: end it first";
            return Err(Error::sql(READ_ONLY, text));
        }
        if let Err(lost) = self.connection().transaction.check() {
            return self.end_lost(statement, lost, deadline).map(Ok);
        }
        check_text(statement.text)?;
        if self.place() == Place::Leader {
            if !(statement.spare && self.route == Route::Detour) {
                self.connect(Some(began), deadline)?;
            }
            lost_leaders.check(&self.leader, self.connector(), deadline)?;
            return Ok(self.send_to_leader(statement, call, deadline));
        }
        if !self.copy.connection.is_inside() {
            // Only a failed PREPARE needs the newest schema. After a successful one the query waits for it.
            if call.only_compiles() && local_reads::try_stale(self, statement, call, deadline).is_ok() {
                return Ok(Ok(Changes::default()));
            }
            if !matches!(call, Call::Requests(_)) {
                local_reads::await_pipelined(self, deadline)?;
            }
            if let Err(stale) = local_reads::await_fresh(self, self.reads.mode(), deadline) {
                return Ok(Err(Failed::Refused(stale)));
            }
        }
        Ok(self.send_to_copy(statement, call, deadline))
    }

    /// Connects to the leader if necessary. An open transaction gets no new connection, on which its statements would commit alone.
    pub(super) fn connect(&mut self, call_began: Option<Instant>, deadline: Instant) -> Result<()> {
        receipts::await_undecided(self, deadline)?;
        // The leader may close such a connection at any time, so it must get no state.
        if self.leader.is_for_detours() && !self.leader.has_more_rows() {
            self.leader.close();
        }
        if !self.leader.is_open() && !self.is_inside() {
            self.note_report();
            self.state.report_lost_objects()?;
            let waited = call_began.map(|began| began.elapsed()).unwrap_or_default();
            self.leader
                .open(&self.target, self.settings.restriction, waited, deadline)?;
            self.state.move_on(self.leader.restores_counters());
        }
        Ok(())
    }

    #[inline]
    pub(super) fn note_report(&mut self) {
        if let Some(report) = self.leader.take_report() {
            self.state.note_report(report, self.leader.number);
        }
    }

    #[inline(always)]
    pub(super) fn send_to_leader(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let suspension = self.leader.transaction.suspension().copied();
        let compiled = call
            .only_compiles()
            .then(|| self.settings.foreign_keys.for_compiling(statement, suspension));
        let effect = compiled.as_ref().unwrap_or(statement);
        self.leader.skip_release_before(effect);
        self.leader.apply(&self.settings, &mut self.state, deadline)?;
        if self.settings.lacks_counters && !call.continues() {
            self.leader.drop_counters(deadline)?;
        }
        self.state.check_counters(effect).map_err(Failed::Refused)?;
        let is_distant_begin = matches!(effect.kind, Sql::Begin | Sql::BeginReadOnly | Sql::Savepoint(_))
            && matches!(call, Call::Begin(_) | Call::Exec(_) | Call::Query(..))
            && !self.is_inside()
            && self.leader.saves_round_trips();
        if self.replay.is_on() {
            survey::before(self, effect, is_distant_begin, deadline)?;
        }
        if failure::may_change(effect) {
            if let Some(check) = suspension.and_then(|it| it.check)
                && self.leader.transaction.is_committed_by(&effect.kind)
            {
                self.check_orphans(check, deadline)?;
            }
            self.leader.check_returning(effect, deadline)?;
            self.leader.renew_token(deadline)?;
            self.state.note_write(effect);
        }
        match self
            .leader
            .set_foreign_keys(&self.settings.foreign_keys, effect, deadline)?
        {
            None if is_distant_begin => self.send_begin(statement, call, deadline),
            None => self.send(statement, call, deadline),
            Some(dropping) => {
                let done = self.send(statement, call, deadline);
                self.leader.check_cascade(dropping, statement, done, deadline)
            }
        }
    }

    fn send_begin(&mut self, begin: &Statement<'_>, call: &Call<'_>, deadline: Instant) -> Attempt<Changes> {
        let needs_more = |next| self.settings.foreign_keys.are_off_for(next, None) || self.state.may_refuse(next);
        let first = match call {
            Call::Begin(first) => first.filter(|first| !needs_more(first.statement)),
            _ => None,
        };
        survey::renew_with_begin(self, begin, first, deadline)
    }

    pub(super) fn send_to_copy(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        local_reads::connect(self, deadline).map_err(Failed::NotRun)?;
        self.copy.connection.apply(&self.settings, &mut self.state, deadline)?;
        // A view may call last_insert_rowid(). Outside transactions the copy refuses that function, and the leader answers.
        if statement.kind == Sql::BeginReadOnly
            && self.given_rowid.is_none()
            && let Some(rowid) = self.state.known_rowid()
        {
            self.copy.connection.set_rowid(rowid, deadline)?;
        }
        self.send(statement, call, deadline)
    }

    fn send(&mut self, statement: &Statement<'_>, call: &mut Call<'_>, deadline: Instant) -> Attempt<Changes> {
        if let Some(rowid) = self
            .given_rowid
            .filter(|_| statement.kind == Sql::Read && !call.continues())
        {
            self.apply_counters(rowid, statement, deadline)?;
        }
        worker::note_sent(self, statement);
        let text = self
            .settings
            .replacement(statement, || self.state.data_version_offset(self.leader.number));
        let replaced = text.as_deref().map(|text| statement.with_text(text));
        let max_size = self.settings.max_result;
        let (statement, on) = (replaced.as_ref().unwrap_or(statement), self.connection());
        match call {
            Call::Exec(params) => return on.exec(statement, *params, deadline),
            Call::Query(params, keep, receiver) => return on.query(statement, *params, *keep, receiver, deadline),
            Call::NextRows(receiver) => on.next_rows(statement, receiver, deadline)?,
            Call::StopRows(may_close) => on.stop_rows(statement, *may_close, max_size, deadline)?,
            Call::Batch(sets) => return on.exec_sets(statement, *sets, deadline),
            Call::Script(others, done) => return on.exec_script(statement, others, done, deadline),
            Call::Chained(params, later) => {
                // A variant's foreign keys must not apply to the later writes, and each further variant would send them in vain.
                if statement.variant != Variant::Plain {
                    *later = &[];
                }
                // A write that the session will refuse must not run ahead.
                let later = later.iter().take_while(|(next, _)| !self.state.may_refuse(next));
                return self.leader.exec_chained(statement, *params, later, deadline);
            }
            Call::Begin(_) => return on.exec(statement, None, deadline),
            Call::Deferred => return on.exec_deferred(statement, deadline),
            Call::Group(all, begun) => return on.begin_group(statement, all, begun, deadline),
            Call::Whole(whole, answers) => return self.send_whole(statement, *whole, answers, deadline),
            Call::Prepare(count) => **count = on.prepared(statement, deadline)?.parameters,
            Call::Describe(description) => **description = on.describe(statement, deadline)?,
            Call::Requests(send) => send(self)?,
        }
        Ok(Changes::default())
    }

    #[cold]
    fn situation(
        &mut self,
        statement: &Statement<'_>,
        call: &Call<'_>,
        has_variant: bool,
        began: Instant,
        deadline: Instant,
    ) -> Situation {
        let writer = self.leader.writer().filter(|_| failure::may_change(statement));
        Situation {
            scope: self.scope(statement),
            has_rows: call.has_rows(),
            is_recorded: self.replay.is_recording() && statement.kind != Sql::Rollback,
            had_conflict: self.replay.had_conflict(),
            has_variant,
            receipt_voters: writer.map(|writer| writer.voters),
            time_left: deadline.saturating_duration_since(Instant::now()),
            busy_left: self.settings.busy.retries().saturating_sub(began.elapsed()),
            jitter: fork::random() as u32,
        }
    }

    fn scope(&mut self, statement: &Statement<'_>) -> Scope {
        match (self.place(), self.copy.is_hosted(), &self.connection().transaction) {
            (Place::Leader, _, Transaction::None) => Scope::Alone,
            (Place::Copy, true, Transaction::None) => Scope::HostedCopy,
            (Place::Copy, false, Transaction::None) => Scope::OwnCopy,
            (Place::Leader, _, open) if open.is_committed_by(&statement.kind) => Scope::Commit,
            _ => Scope::Transaction,
        }
    }

    #[inline(always)]
    fn note_success(&mut self, statement: &Statement<'_>, call: &Call<'_>, changes: Changes, deadline: Instant) {
        if call.only_compiles() || call.continues() {
            return;
        }
        let was_inside = self.connection().is_inside();
        self.connection().transaction.advance(&statement.kind);
        if self.place() == Place::Copy {
            return self
                .metrics()
                .add(self.reads.count(), (!was_inside && statement.spare).into());
        }
        if changes.rows_affected != 0 {
            self.metrics()
                .add(Count::RowsChanged, changes.rows_affected.unsigned_abs());
        }
        self.state.note_counters(statement, self.leader.reported_rowid.take());
        self.settings.note(statement, self.leader.transaction.suspension());
        if self.state.note_objects(statement, was_inside) {
            self.copy.connection.forget_pragmas();
        }
        if self.state.may_have_dropped_all() && !self.is_inside() && !self.leader.has_more_rows() {
            let count = self.leader.follow_up(TEMPORARY_OBJECTS, deadline);
            self.state.note_temporary(!matches!(count, Ok(Some([0]))));
        }
    }

    /// Ends a call after `failed`, and returns the error, which says what became of the statement and the transaction.
    #[cold]
    fn fail(&mut self, statement: &Statement<'_>, failed: Failed, scope: Scope, is_overdue: bool) -> Error {
        if !failed.ends_connection() {
            let error = failed.into_error();
            self.state.note_refusal(statement, &error);
            return error;
        }
        let (commits, is_inside) = (scope.commits(), self.connection().is_inside());
        let (has_run, is_silence) = (!matches!(failed, Failed::NotRun(_)), failed.is_silence());
        let has_lost_leader = is_lost_leader(&failed, commits);
        // After the only voter's disk has failed, nobody can decide a write.
        let can_be_decided = !matches!(
            failed,
            Failed::Undecided {
                is_disk_failure: true,
                ..
            }
        );
        let error = match failed {
            Failed::Woken { unknown } => failure::woken(self.wake().check().err(), unknown && commits),
            Failed::NotRun(error) if scope == Scope::Alone => Error::new(Kind::NoLeader, error.message()),
            failed => failed.into_error(),
        };
        let may_be_slow = is_overdue && !has_lost_leader && !self.settings.is_internal;
        let with_timeout_advice = |error: Error| match error.kind() {
            Kind::Unknown | Kind::Timeout if may_be_slow && scope == Scope::Alone => error.with(RAISE_TIMEOUT),
            _ => error,
        };
        // Of the statements in a transaction, only the one that commits can have taken effect.
        if commits && error.kind() == Kind::Unknown {
            self.note_undecided(self.leader.writer().filter(|_| can_be_decided));
            self.metrics().add(Count::UnknownWrites, 1);
            self.state.note_unanswered(statement);
            self.leader.abandon(error.message(), Cause::UnknownCommit);
            return with_timeout_advice(error);
        }
        let cause = if has_lost_leader {
            Cause::Leader { is_silence }
        } else {
            Cause::of(&error)
        };
        let needs_advice = has_lost_leader && self.is_inside() && self.replay.is_declined();
        self.connection().abandon(failure::cause_of(&error), cause);
        let keeps_code = !is_inside || (has_run && (commits || error.kind() == Kind::Shutdown));
        let error = if keeps_code {
            with_timeout_advice(error)
        } else if may_be_slow {
            lost_error(failure::cause_of(&error)).with(RAISE_TIMEOUT)
        } else {
            lost_error(failure::cause_of(&error))
        };
        if needs_advice {
            error.with(replay::ADVICE)
        } else if has_lost_leader && self.place() == Place::Copy {
            error.with(local_reads::WHY_ENDED)
        } else {
            error
        }
    }

    /// Ends an unfinished result whose reader cannot continue, and returns the error to report.
    pub(in crate::db) fn abort_rows(&mut self, statement: &Statement<'_>, failed: Failed) -> Error {
        let scope = self.scope(statement);
        let error = self.fail(statement, failed, scope, false);
        self.reads.note_leader();
        self.metrics().error(&error);
        error
    }

    /// Returns `error`, unless the statement is the ROLLBACK of a lost transaction, which has ended with its connection.
    fn end_lost(&mut self, statement: &Statement<'_>, error: Error, deadline: Instant) -> Result<Changes> {
        let transaction = &mut self.connection().transaction;
        if statement.kind != Sql::Rollback || transaction.cause_of_loss().is_none() {
            return Err(error);
        }
        *transaction = Transaction::None;
        receipts::confirm_base(self, deadline).map(|()| Changes::default())
    }
}
