//! Decides what a session does after a failed attempt. The library and the simulator only carry out these steps.
//!
//! A request that was sent, even in part, is sent again only if it changes nothing or is known not to have been applied. A statement
//! of a transaction moves to another connection only together with that whole transaction.

use std::time::Duration;

use crate::error::{Error, Kind};
use crate::failure::{Failed, code, may_end_transaction};
use crate::limits;
use crate::replay::is_lost_leader;
use crate::snapshot::BUSY_SNAPSHOT;

/// The pause before a new connection, for example while the leadership is being transferred.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(5);
/// The first pause for a locked database. Later ones double up to `LONGEST_WAIT`.
const FIRST_WAIT: Duration = Duration::from_millis(1);
const LONGEST_WAIT: Duration = Duration::from_millis(100);
/// How often a read is repeated on the local copy. It can fail because applying a transaction locks the WAL index.
const LOCAL_REPEATS: u32 = 4;
/// SQLite's code for an interrupted statement.
const INTERRUPT: i32 = 9;

/// Where the failed statement ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// On the leader, outside a transaction.
    #[default]
    Alone,
    /// Inside a transaction that it does not commit.
    Transaction,
    /// At the end of a transaction, which it commits.
    Commit,
    /// Outside a transaction, on the copy of this process's own node.
    OwnCopy,
    /// The same for a node that another process may run, and that can therefore restart.
    HostedCopy,
}

impl Scope {
    /// Returns true if a write in this scope is committed when it succeeds.
    pub fn commits(self) -> bool {
        matches!(self, Self::Alone | Self::Commit)
    }
}

/// Everything besides the failure on which a decision depends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Situation {
    pub scope: Scope,
    /// Whether the caller has received rows of this statement.
    pub has_rows: bool,
    /// Whether the session has a record of the transaction, or of the unfinished read.
    pub is_recorded: bool,
    /// Whether the transaction has had its one `Step::ResolveConflict`.
    pub had_conflict: bool,
    /// Whether the refusal shows that another form of the statement can succeed.
    pub has_variant: bool,
    /// The number of voters, if the cluster can be asked for this request's receipt.
    pub receipt_voters: Option<u64>,
    pub time_left: Duration,
    /// The rest of the busy timeout.
    pub busy_left: Duration,
    /// A random number, so that waiting sessions do not retry together.
    pub jitter: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Report the failure. If it has ended the connection, an open transaction is lost.
    Fail,
    /// Pause, and send the call again.
    Wait(Duration),
    /// Close the connection, pause for `RECONNECT_PAUSE`, and send the call to whichever node leads.
    Reconnect,
    /// Ask the cluster whether the request was committed. The answer takes the place of the attempt's result.
    AskReceipt,
    /// Ask whether the error has rolled back the transaction. If so, report the error; otherwise decide again.
    AskTransaction,
    /// Send the call to the local copy again.
    RepeatLocally,
    /// Send the call to the leader instead of the local copy.
    UseLeader,
    /// Send the statement's variant.
    Rewrite,
    /// Repeat the record on a new connection. If its results are unchanged, send the call again.
    Replay,
    /// Report that the transaction is lost, because too many replays have lost their connections too.
    StopReplaying,
    /// Repeat the record on a second connection under the write lock. If its results are unchanged, continue there; otherwise
    /// report the error, and keep the transaction.
    ResolveConflict,
}

/// Counts what one call has tried so far.
#[derive(Default)]
pub struct Tries {
    waits: u32,
    repeats: u32,
    local_repeats: u32,
    replays: u32,
    has_asked_transaction: bool,
}

impl Tries {
    /// Returns the step that follows `failed`.
    pub fn next(&mut self, failed: &Failed, at: &Situation) -> Step {
        let is_still_open = std::mem::take(&mut self.has_asked_transaction);
        let is_inside = matches!(at.scope, Scope::Transaction | Scope::Commit);
        match failed {
            // Only a restart can tell what a failed disk has kept, unless other voters continue.
            Failed::Undecided { is_disk_failure, .. }
                if at.scope.commits() && at.receipt_voters.is_some_and(|voters| !is_disk_failure || voters > 1) =>
            {
                Step::AskReceipt
            }
            _ if at.is_recorded && is_lost_leader(failed, at.scope.commits()) => {
                match spend(&mut self.replays, limits::REPEATS) {
                    true => Step::Replay,
                    false if is_inside => Step::StopReplaying,
                    false => Step::Fail,
                }
            }
            Failed::Refused(error) if is_inside && may_end_transaction(error) && !is_still_open => {
                self.has_asked_transaction = true;
                Step::AskTransaction
            }
            // The caller would get these rows twice.
            _ if at.has_rows => Step::Fail,
            Failed::Refused(_) if at.has_variant => Step::Rewrite,
            _ => match at.scope {
                Scope::Transaction if is_conflict(failed) && at.is_recorded && !at.had_conflict => {
                    Step::ResolveConflict
                }
                Scope::Transaction | Scope::Commit => Step::Fail,
                Scope::Alone => self.alone(failed, at),
                Scope::OwnCopy | Scope::HostedCopy => self.on_copy(failed, at),
            },
        }
    }

    /// Returns true if a lost transaction of the library's own, such as that of a batch, may run once more.
    pub fn may_begin_again(&mut self, time_left: Duration) -> bool {
        !time_left.is_zero() && spend(&mut self.repeats, limits::REPEATS)
    }

    fn alone(&mut self, failed: &Failed, at: &Situation) -> Step {
        match failed {
            Failed::Refused(error) if error.sqlite_code() == code::BUSY as i32 => self.wait_for_lock(at),
            _ if at.time_left <= RECONNECT_PAUSE => Step::Fail,
            Failed::NotRun(_) => Step::Reconnect,
            // The statement has run without an effect, and may be what breaks the connection.
            Failed::Ended(error) if error.kind() == Kind::Retry && spend(&mut self.repeats, limits::REPEATS) => {
                Step::Reconnect
            }
            _ => Step::Fail,
        }
    }

    fn wait_for_lock(&mut self, at: &Situation) -> Step {
        let half = LONGEST_WAIT.min(FIRST_WAIT * 2_u32.saturating_pow(self.waits)) / 2;
        let pause = half + half.mul_f64(f64::from(at.jitter) / f64::from(u32::MAX));
        self.waits = self.waits.saturating_add(1);
        match pause < at.busy_left.min(at.time_left) {
            true => Step::Wait(pause),
            false => Step::Fail,
        }
    }

    fn on_copy(&mut self, failed: &Failed, at: &Situation) -> Step {
        let is_hosted = at.scope == Scope::HostedCopy;
        let may_pass = match failed {
            Failed::NotRun(_) | Failed::Ended(_) if is_hosted && at.time_left.is_zero() => return Step::Fail,
            Failed::NotRun(error) | Failed::Ended(error) if is_hosted => error.kind() != Kind::Timeout,
            // A node closes the databases of all its connections when it stops leading.
            Failed::NotRun(_) => true,
            // The node has ended the read: a snapshot has come, or memory is short.
            Failed::Ended(error) if error.kind() == Kind::Retry => false,
            // An operator has stopped it, so it must not run again on the leader.
            Failed::Refused(error) if error.sqlite_code() == INTERRUPT => return Step::Fail,
            // After other errors, the leader may have a newer schema.
            Failed::Refused(error) => is_transient(error),
            Failed::Misreported => false,
            Failed::Ended(_) | Failed::Undecided { .. } | Failed::Woken { .. } => return Step::Fail,
        };
        match may_pass && spend(&mut self.local_repeats, LOCAL_REPEATS) {
            true => Step::RepeatLocally,
            false => Step::UseLeader,
        }
    }
}

fn spend(used: &mut u32, limit: u32) -> bool {
    *used += 1;
    *used <= limit
}

fn is_conflict(failed: &Failed) -> bool {
    matches!(failed, Failed::Refused(error) if error.sqlite_code() == BUSY_SNAPSHOT)
}

fn is_transient(error: &Error) -> bool {
    let primary = u64::from(error.sqlite_code().unsigned_abs() & 0xff);
    matches!(primary, code::BUSY | code::IO_ERROR)
}

#[cfg(test)]
mod tests;
