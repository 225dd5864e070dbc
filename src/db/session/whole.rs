//! Runs a list of statements as one transaction, whose caller learns nothing before its end.
//!
//! Statements on rows travel together (`connection::whole`). Other lists, and those for go-dqlite, run call by call.

use std::time::Instant;

use dqlitepy_session_rules::policy::Tries;

use super::call::Call;
use super::connection::whole::{Answers, LATE, Whole};
use super::failure::{Failed, TOO_BIG, code};
use super::part::Part;
use super::transaction::{Cause, RAISE_TIMEOUT, Transaction};
use super::variants::{self, READ_ONLY};
use super::{Attempt, Changes, Keep, Session};
use crate::db::sql::{Kind as Sql, Statement, parameters};
use crate::error::{Error, Kind, Result};
use crate::metrics::Count;
use crate::statements::restriction::Restriction;
use crate::wire::Params;

/// A message up to this size is received even above the session's limit, so that it causes the limit's own error.
const USUAL_MESSAGE: u64 = 1 << 20;
/// The leader grants the lock behind pending commits only for exactly this text (vendor/glue/leader/early_release.c).
const BEGIN_EARLY: &str = "BEGIN IMMEDIATE";
const BEGIN_IN_TURN: &str = "BEGIN EXCLUSIVE";
const CANNOT_SEND: &str = "the statements cannot travel together";

impl Session {
    /// None of `statements` may begin or end a transaction.
    pub(in crate::db) fn run_whole(
        &mut self,
        statements: &[(Statement<'_>, Params<'_>)],
        answers: &mut Answers,
        deadline: Instant,
    ) -> Result<()> {
        if self.in_transaction() {
            return Err(Error::misuse(
                "this call is a transaction of its own: commit or roll back the open one first",
            ));
        }
        if statements.is_empty() {
            return Ok(());
        }
        let writes = !statements.iter().all(|(it, _)| it.only_reads());
        let takes_lock = writes && self.settings.restriction != Restriction::ReadOnly;
        let whole = Whole {
            begin: match takes_lock {
                // Too large a result closes the connection, so a second attempt would lack the temporary objects.
                true if self.settings.max_result != u64::MAX && self.state.has_objects() => BEGIN_IN_TURN,
                true => BEGIN_EARLY,
                false => "BEGIN",
            },
            statements,
            max_size: self.settings.max_result,
        };
        match self.run_either_way(whole, writes, answers, deadline) {
            Err(error) if takes_lock => Err(self.blame_lost_lease(error)),
            done => done,
        }
    }

    fn run_either_way(
        &mut self,
        whole: Whole<'_>,
        writes: bool,
        answers: &mut Answers,
        deadline: Instant,
    ) -> Result<()> {
        self.connect(None, deadline)?;
        if self.can_send(whole) && whole.statements.iter().all(|(it, params)| is_plain(it, *params)) {
            let effect = if writes { Statement::WRITE } else { Statement::READ };
            match self.execute(&effect, &mut Call::Whole(whole, answers), deadline) {
                // The next statement must not see this attempt's last rowid.
                Err(error) if [code::ERROR as i32, READ_ONLY].contains(&error.sqlite_code()) => {
                    self.leader.forget_pragmas();
                    let failed = answers.failed.and_then(|at| whole.statements.get(at));
                    let has_variant = failed.is_some_and(|(it, _)| variants::after(self, it, &error).is_some());
                    if !has_variant && error.message() != CANNOT_SEND {
                        return Err(error);
                    }
                }
                // The results may have included pending commits, which can still be lost.
                Err(error)
                    if error.sqlite_code() == TOO_BIG && whole.begin == BEGIN_EARLY && whole.max_size != u64::MAX =>
                {
                    self.leader.forget_pragmas();
                    let begin = BEGIN_IN_TURN;
                    return self.run_either_way(Whole { begin, ..whole }, writes, answers, deadline);
                }
                done => return done.map(drop),
            }
        }
        self.run_singly(whole, answers, deadline)
    }

    fn can_send(&self, whole: Whole<'_>) -> bool {
        self.leader.keeps_receipts()
            && !self.settings.foreign_keys.waits_for_commit()
            && !whole.statements.iter().any(|(it, _)| self.state.may_refuse(it))
    }

    pub(super) fn send_whole(
        &mut self,
        effect: &Statement<'_>,
        whole: Whole<'_>,
        answers: &mut Answers,
        deadline: Instant,
    ) -> Attempt<Changes> {
        *answers = Answers::default();
        // A retry may have found a leader of go-dqlite, which would ignore the conditions.
        if !self.can_send(whole) {
            return Err(Failed::Refused(Error::sql(code::ERROR as i32, CANNOT_SEND)));
        }
        self.leader.exec_whole(effect, whole, answers, deadline)
    }

    fn run_singly(&mut self, whole: Whole<'_>, answers: &mut Answers, deadline: Instant) -> Result<()> {
        self.settings.max_result = whole.max_size.max(USUAL_MESSAGE);
        let mut tries = Tries::default();
        loop {
            *answers = Answers::default();
            self.exec(&Statement::of(whole.begin), deadline)?;
            // No record is needed: the caller has seen no result yet, so a repetition is free to have other results.
            self.replay.stop_recording();
            let state = self.state.clone();
            let Err(error) = self.run_and_commit(whole, answers, deadline) else {
                return Ok(());
            };
            if self.leader.has_more_rows() {
                self.drop_rows();
            }
            let transaction = self.leader.transaction.clone();
            self.roll_back(deadline);
            let (Kind::TransactionLost, Transaction::Lost { reason, cause }) = (error.kind(), transaction) else {
                return Err(error);
            };
            self.state = state;
            let time_left = deadline.saturating_duration_since(Instant::now());
            let kind = match (self.wake().check(), cause) {
                (Err(why), _) => why.kind(),
                (_, Cause::Leader { .. }) if tries.may_begin_again(time_left) => {
                    self.metrics().add(Count::RepeatedWrites, 1);
                    continue;
                }
                (_, Cause::Stopped) => Kind::Interrupted,
                _ if time_left.is_zero() => Kind::Timeout,
                _ => Kind::Retry,
            };
            let error = Error::new(kind, reason).with("nothing was changed");
            return Err(if kind == Kind::Timeout {
                error.with(RAISE_TIMEOUT)
            } else {
                error
            });
        }
    }

    fn run_and_commit(&mut self, whole: Whole<'_>, answers: &mut Answers, deadline: Instant) -> Result<()> {
        for (at, (statement, params)) in whole.statements.iter().enumerate() {
            answers.failed = Some(at);
            if !statement.rows {
                answers.add_changes(Some(self.exec_with(statement, *params, deadline)?))?;
                continue;
            }
            let counts = matches!(statement.kind, Sql::Insert | Sql::Change);
            let mut part = Part::empty();
            self.start(
                statement,
                *params,
                if counts { Keep::AndCount } else { Keep::Yes },
                0,
                &mut part,
                deadline,
            )?;
            loop {
                answers.add_rows(statement, std::mem::take(&mut part))?;
                answers.check_size(whole.max_size)?;
                if answers.complete.len() > at {
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(Error::new(Kind::Timeout, LATE).with("nothing was changed"));
                }
                self.next_rows(statement, &mut part, deadline)?;
            }
        }
        answers.failed = None;
        self.exec(&Statement::of("COMMIT"), deadline).map(drop)
    }
}

/// Returns true if the statement needs no further request, not even a PREPARE that counts its parameters.
fn is_plain(statement: &Statement<'_>, params: Params<'_>) -> bool {
    matches!(statement.kind, Sql::Read | Sql::Insert | Sql::Change)
        && !statement.taints_session()
        && !statement.explains_setting()
        && !statement.has_uncounted_parameter()
        && parameters(statement.text).len() == params.len()
}
