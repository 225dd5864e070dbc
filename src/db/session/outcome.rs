//! Finds out whether a write was committed after its response was lost (docs/internals/adr/0017). The leader stores each write's
//! result, called a *receipt*, in the write's Raft log entry, and this module asks the cluster for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Attempt, Changes, Session};
use crate::client::{Conn, Member, Role, members};
use crate::db::session::attempt::numbers;
use crate::db::session::failure::{Failed, cause_of, code, failure, is_answer, not_run, rows_are_lost};
use crate::db::sql::{Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::metrics::Count;
use crate::receipts::{Outcome, Question};
use crate::statements::restriction::Restriction;
use crate::wire::{Request, Response, Writer};

/// The interval at which a connection renews its `Token`. If the response to a write is lost, the session uses the token to look up
/// the write's result. The token holds the log index at which that lookup starts. The index must stay recent, because the members
/// discard the results of old log entries.
const RENEW: Duration = Duration::from_secs(5);
/// The pause between requests for a write's outcome. If a write's response is lost, the session polls until the outcome is decided.
const PAUSE: Duration = Duration::from_millis(5);
/// While polling for a write's outcome, the session reconnects to the leader after this many polls. Without reconnecting, it
/// could keep asking a deposed leader in a network partition, which answers "not decided yet" forever.
const QUESTIONS: u32 = 20;

/// The id under which the leader stores the results of this connection's writes, so that they can be looked up after a lost
/// response.
pub(super) struct Token {
    writer: Writer,
    renewed: Instant,
}

impl Token {
    pub(super) fn new(writer: Writer) -> Self {
        let renewed = Instant::now();
        Self { writer, renewed }
    }

    /// Returns the Raft term of the leader that issued this `Token`.
    pub(super) fn term(&self) -> u64 {
        self.writer.term
    }
}

/// The result of a committed write, recovered from the Raft log after its response was lost.
pub(in crate::db) struct Applied {
    last_rowid: i64,
    changes: u64,
    code: u32,
    payload: Option<Vec<u8>>,
}

enum Answer {
    Applied(Applied),
    NotApplied,
    NotYet,
    /// The node cannot tell the write's outcome: it has discarded the result, does not store results, or does not respond.
    None,
}

impl Applied {
    pub(in crate::db) fn changes(&self, statement: &Statement<'_>) -> Changes {
        numbers(statement, self.last_rowid, self.changes)
    }

    /// Returns the result rows of the committed write, encoded as a ROWS message without its end marker. Fails if the rows are
    /// not available.
    pub(in crate::db) fn rows(self) -> Attempt<Vec<u8>> {
        self.payload.ok_or_else(|| Failed::Ended(rows_are_lost()))
    }
}

impl Session {
    /// Returns true if the connected leader speaks this library's current protocol, unlike go-dqlite. Such a leader can report
    /// the result of a write whose response was lost, and can send and receive raw database pages.
    pub(in crate::db) fn has_current_leader(&self) -> bool {
        self.token.is_some()
    }

    /// Renews the connection's `Token` if it is older than `RENEW`. Call this before a write. If the write's response is lost, the
    /// session needs the token to look up the outcome.
    pub(super) fn renew_token(&mut self, deadline: Instant) -> Attempt<()> {
        match &self.token {
            Some(token) if token.renewed.elapsed() > RENEW && !self.has_request_ahead() => {
                self.send_writer(0, deadline)
            }
            _ => Ok(()),
        }
    }

    /// Renews the connection's `Token` without a request, because the leader has just reported its `applied` index.
    pub(in crate::db) fn note_applied(&mut self, applied: u64) {
        if let Some(token) = &mut self.token {
            (token.writer.since, token.renewed) = (applied, Instant::now());
        }
    }

    /// Sends a WRITER request, which renews the connection's `Token`. The token is the id under which the leader stores the results
    /// of this connection's writes. The request also sets last_insert_rowid() to `last_rowid`, unless that is 0.
    pub(super) fn send_writer(&mut self, last_rowid: i64, deadline: Instant) -> Attempt<()> {
        let last_rowid = last_rowid.cast_unsigned();
        match self.conn()?.call(&Request::Writer { last_rowid }, deadline) {
            Ok(Response::Writer(writer)) => {
                self.token = Some(Token::new(writer));
                Ok(())
            }
            Ok(Response::Failure {
                code: code::NOT_LEADER,
                message,
            }) => Err(Failed::NotRun(Error::new(
                Kind::Retry,
                String::from_utf8_lossy(message),
            ))),
            Ok(_) => Err(Failed::NotRun(Error::new(Kind::Retry, "the leader has changed"))),
            Err(broken) => Err(not_run(&broken)),
        }
    }

    /// Finds out whether the last request was committed, if `failed` says that its outcome is unknown. Closes the connection and
    /// looks up the write's stored result in the cluster. Returns that result if the write was committed.
    ///
    /// Otherwise fails with one of these errors:
    /// * The statement's own error.
    /// * An error saying that the write was not applied.
    /// * An error saying that the outcome is still unknown.
    pub(in crate::db) fn resolve(
        &mut self,
        statement: &Statement<'_>,
        failed: Failed,
        deadline: Instant,
    ) -> Attempt<Applied> {
        if !self.transaction.is_kept_by(&statement.kind) {
            return Err(failed);
        }
        let Failed::Undecided { error, is_disk_failure } = failed else {
            return Err(failed);
        };
        let (Some(token), Some(conn)) = (&self.token, &self.conn) else {
            return Err(Failed::Ended(error));
        };
        // Only a restart can tell what a failed disk has kept, unless other voters continue.
        if is_disk_failure && token.writer.voters < 2 {
            self.disconnect();
            return Err(Failed::Ended(error));
        }
        let writer = token.writer;
        let mut question = Question {
            term: token.writer.term,
            writer: token.writer.id,
            request: conn.requests_sent(),
            since: token.writer.since,
            fence: 0,
        };
        self.disconnect();
        match self.inquirer().ask_cluster(&mut question, deadline) {
            Ok(Answer::Applied(applied)) => {
                self.metrics().add(Count::ResolvedWrites, 1);
                self.state.report_rowid(applied.last_rowid);
                if applied.code == 0 {
                    return Ok(applied);
                }
                let message = String::from_utf8_lossy(applied.payload.as_deref().unwrap_or_default());
                Err(Failed::Refused(failure(applied.code.into(), &message)))
            }
            Ok(Answer::NotApplied) => {
                let cause = match is_answer(&error) {
                    true => cause_of(&error),
                    false => "the connection to the leader was lost before the commit",
                };
                let error = Error::new(Kind::Retry, cause).with_detail(error.detail());
                Err(match self.in_transaction() {
                    true => Failed::NotRun(error),
                    false => Failed::Ended(error.with("nothing was changed, a retry is safe")),
                })
            }
            Ok(Answer::None | Answer::NotYet) => {
                Err(Failed::Ended(error.with(
                    "asking the cluster did not help: no member that answers still has the receipts of that time",
                )))
            }
            Err(reason) => {
                self.note_undecided(Some(writer));
                Err(Failed::Ended(
                    error.with(format!("asking the cluster did not help: {reason}")),
                ))
            }
        }
    }

    /// Returns the id of the current connection, if its leader keeps receipts.
    pub(in crate::db) fn writer(&self) -> Option<Writer> {
        self.token.as_ref().map(|token| token.writer)
    }

    /// Records that a write of this connection may still be committed, although its call has returned.
    pub(in crate::db) fn note_undecided(&self, writer: Option<Writer>) {
        if writer.is_some() {
            *self.undecided.lock() = writer;
        }
    }

    pub(in crate::db) fn has_undecided_write(&self) -> bool {
        self.undecided.lock().is_some()
    }

    /// Waits until an earlier write of unknown outcome is applied, or never will be. Otherwise a caller could look for that write,
    /// miss it, and make it a second time.
    pub(super) fn await_undecided(&self, deadline: Instant) -> Result<()> {
        let Some(writer) = *self.undecided.lock() else {
            return Ok(());
        };
        // No receipt has these numbers. So the answer comes when the connection can commit nothing more, and needs no old entries.
        let mut question = Question {
            term: writer.term,
            writer: writer.id,
            request: u64::MAX,
            since: u64::MAX,
            fence: 0,
        };
        self.inquirer()
            .ask_cluster(&mut question, deadline)
            .map_err(|error| error.at("asking the cluster for the outcome of the session's previous write"))?;
        *self.undecided.lock() = None;
        match &self.conn {
            // Interrupts reach the connection that was opened last.
            Some(conn) => self.wake.watch(Box::new(conn.waker())),
            None => Ok(()),
        }
    }

    /// Returns a sibling that does not wait for this session's undecided write, and can therefore ask about it.
    fn inquirer(&self) -> Self {
        let mut inquirer = self.sibling();
        inquirer.undecided = Arc::default();
        // The next leader may be too old for restrictions, and the inquirer runs no SQL of the caller. A reader's must not write.
        if self.restriction == Restriction::OwnDatabase {
            inquirer.restriction = Restriction::Unrestricted;
        }
        inquirer
    }

    /// Returns true if a leader of a term before `term` still has a majority. Then a new cluster has replaced the one of `term`.
    fn is_in_other_cluster(&mut self, term: u64, deadline: Instant) -> bool {
        let is_earlier = |session: &Self| session.writer().is_some_and(|writer| writer.term < term);
        is_earlier(self) && self.texts("PRAGMA user_version", deadline).is_ok() && is_earlier(self)
    }

    /// Polls the cluster for the request's outcome, until the answer is another one than `Answer::NotYet`.
    fn ask_cluster(&mut self, question: &mut Question, deadline: Instant) -> Result<Answer> {
        let (mut silent, mut asked) = (Vec::new(), 0_u32);
        loop {
            asked = (asked + 1) % QUESTIONS;
            if asked == 0 {
                self.disconnect();
            }
            let answer = match self.connect(deadline) {
                Ok(()) => self.ask_once(question, &mut silent, deadline),
                Err(error) if error.kind() == Kind::Retry => Answer::NotYet,
                Err(error) => return Err(error),
            };
            match answer {
                Answer::Applied(_) | Answer::NotApplied | Answer::None => return Ok(answer),
                Answer::NotYet if asked == 0 && self.is_in_other_cluster(question.term, deadline) => {
                    return Ok(Answer::None);
                }
                Answer::NotYet if Instant::now() + PAUSE < deadline => self.wake.pause(PAUSE)?,
                Answer::NotYet => return Err(Error::new(Kind::Timeout, "it had not decided when the deadline passed")),
            }
        }
    }

    /// Asks the leader whether a write was applied, after the write's response was lost. If the leader does not know, asks the
    /// other members. Skips the members whose ids are in `silent`. Adds a member to `silent` if it does not respond or will never
    /// know the outcome.
    fn ask_once(&mut self, question: &mut Question, silent: &mut Vec<u64>, deadline: Instant) -> Answer {
        let is_current = self.has_current_leader();
        let Some(conn) = &mut self.conn else {
            return Answer::NotYet;
        };
        let listed = match is_current.then(|| ask(conn, question, deadline)) {
            Some(Some(Answer::None)) | None => members(conn, deadline).ok(),
            Some(Some(answer)) => return answer,
            Some(None) => None,
        };
        let Some(listed) = listed else {
            self.disconnect();
            return Answer::NotYet;
        };
        let mut best = Answer::None;
        for Member { id, address, role } in listed {
            if address == self.address || silent.contains(&id) {
                continue;
            }
            // Old versions of dqlite never answer a request that they do not know.
            let deadline = deadline.min(Instant::now() + limits::PROBE);
            let conn = self.connector.for_call(&self.wake).dial(&address, deadline);
            match conn
                .ok()
                .and_then(|mut conn| ask(&mut conn, &mut question.clone(), deadline))
            {
                // A spare is not sent the log, so it will never know more.
                Some(Answer::NotYet) if role != Role::Spare => best = Answer::NotYet,
                Some(Answer::NotYet | Answer::None) | None => silent.push(id),
                Some(answer) => return answer,
            }
        }
        if matches!(best, Answer::NotYet) && !is_current {
            self.commit_nothing(deadline);
        }
        best
    }

    /// Commits a no-op write, so that the members can decide the outcome of an earlier write whose response was lost. That outcome
    /// is certain only after the new leader has committed an entry in its own term. An idle go-dqlite leader appends no such entry
    /// by itself.
    fn commit_nothing(&mut self, deadline: Instant) {
        let run =
            |session: &mut Self, sql: &str| statements(sql).try_for_each(|it| session.exec(&it, deadline).map(drop));
        let written = run(self, "BEGIN IMMEDIATE").and_then(|()| {
            let version = self.texts("PRAGMA user_version", deadline)?.concat().parse::<i32>();
            let version = version.map_err(|error| Error::internal(error.to_string()))?;
            run(self, &format!("PRAGMA user_version = {version}; COMMIT"))
        });
        if written.is_err() {
            self.take_back(deadline);
        }
    }
}

/// Asks one node for the outcome of a write whose response was lost. Returns None if the connection fails.
fn ask(conn: &mut Conn, question: &mut Question, deadline: Instant) -> Option<Answer> {
    let Question {
        term,
        writer,
        request,
        since,
        fence,
    } = *question;
    Some(
        match conn
            .call(
                &Request::Outcome {
                    term,
                    writer,
                    request,
                    since,
                    fence,
                },
                deadline,
            )
            .ok()?
        {
            Response::Outcome(Outcome::Applied(receipt)) => Answer::Applied(Applied {
                last_rowid: receipt.last_rowid,
                changes: receipt.changes,
                code: receipt.code,
                payload: receipt
                    .payload
                    .and_then(|bytes| memory::copy(bytes, "rows").ok())
                    .map(Vec::from),
            }),
            Response::Outcome(Outcome::NotApplied) => Answer::NotApplied,
            Response::Outcome(Outcome::NotYet { fence }) => {
                question.fence = fence;
                Answer::NotYet
            }
            _ => Answer::None,
        },
    )
}
