//! Classifies a failed attempt: whether the statement ran, and whether it may run again.

use crate::broken::{Broken, Cause};
use crate::error::{Detail, Error, Kind};
use crate::pages::LEASE_LOST;
use crate::wire::{Response, SESSION_ENDED};

/// The FAILURE codes that the session handles specially. [protocol 8]
pub mod code {
    pub const NOT_LEADER: u64 = 10250;
    pub const LEADERSHIP_LOST: u64 = 10506;
    /// The code that servers older than 2020 use for `NOT_LEADER`.
    pub const OLD_NOT_LEADER: u64 = 8202;
    /// The code that servers older than 2020 use for `LEADERSHIP_LOST`.
    pub const OLD_LEADERSHIP_LOST: u64 = 8458;
    /// The database or statement id is unknown, because the node has lost and regained the leadership.
    pub const NOT_OPEN: u64 = 12;
    pub const ERROR: u64 = 1;
    pub const BUSY: u64 = 5;
    pub const IO_ERROR: u64 = 10;
    pub const NOT_AUTHORIZED: u64 = 23;
}

/// The misleading error message that dqlite returns whenever a QUERY_SQL request fails before the statement starts to run.
/// [protocol 11.3]
const MISREPORTED: &[u8] = b"nonempty statement tail";
/// dqlite's generic message for error code 10 (SQLITE_IOERR). The outcome of the failed statement is unknown, because the other
/// members may still commit its log entry.
const NO_REASON: &[u8] = b"leader exec failed";
const LIKELY_REASONS: &str =
    "leader exec failed (its disk may be full, read-only or failing, its memory or descriptors short)";

/// SQLite's error message after a restore has changed the database's text encoding. Every statement on an existing connection then
/// fails with this message. Reconnecting fixes it.
const OTHER_ENCODING: &[u8] = b"attached databases must use the same text encoding as main database";

/// An explanation that is appended to the error message when the leader does not allow a statement.
const NOT_REPLICATED: &str = "this PRAGMA, ATTACH or VACUUM INTO does not go with a replicated database, or the session is restricted: leave it out. For a copy of the database, use the driver's dump or `dqlitepy backup` (docs/using/sql.md)";

/// SQLite's error code SQLITE_TOOBIG.
pub const TOO_BIG: i32 = 18;

/// The result of one attempt to run a statement.
pub type Attempt<T> = Result<T, Failed>;

/// A statement whose kind is known.
pub trait Classified {
    fn may_change(&self) -> bool;
}

/// The ways in which an attempt to run a statement can fail.
pub enum Failed {
    /// The statement did not run. It may be retried unless it was part of a transaction.
    NotRun(Error),
    /// SQLite has refused the statement. The connection remains usable.
    Refused(Error),
    /// A QUERY_SQL request failed with the generic message `MISREPORTED`, which hides the real cause.
    Misreported,
    /// The connection is no longer usable.
    Ended(Error),
    /// The connection is no longer usable, and the statement may have been committed. Its receipt tells.
    Undecided { error: Error, is_disk_failure: bool },
    /// Another thread has interrupted the call and closed its connection. `unknown` is true if the statement may have been
    /// applied.
    Woken { unknown: bool },
}

impl Failed {
    /// For a statement whose only possible SQL error is an unknown function: says that the leader runs go-dqlite, which cannot do
    /// `what`.
    pub fn or_old_leader(self, what: &str) -> Self {
        match &self {
            Self::Refused(error) if error.sqlite_code() == code::ERROR as i32 => Self::Refused(old_leader(what)),
            Self::Misreported => Self::Refused(old_leader(what)),
            _ => self,
        }
    }

    pub fn ends_connection(&self) -> bool {
        !matches!(self, Self::Refused(_) | Self::Misreported)
    }

    /// Turns a refusal into a failure that ends the connection, and with it the transaction.
    pub fn ending_connection(self) -> Self {
        if self.ends_connection() {
            self
        } else {
            Self::Ended(self.into_error())
        }
    }

    /// Returns true if the leader may have received the statement and has not answered, as after a crash.
    pub fn is_silence(&self) -> bool {
        matches!(self, Self::Ended(error) | Self::Undecided { error, .. } if !is_answer(error))
    }

    pub fn into_error(self) -> Error {
        match self {
            Self::NotRun(error) | Self::Refused(error) | Self::Ended(error) | Self::Undecided { error, .. } => error,
            Self::Misreported => misreported(),
            Self::Woken { unknown } => woken(None, unknown),
        }
    }
}

/// Returns the error for `Failed::Woken`. `why` names the interrupt, the closed session or the failed node.
pub fn woken(why: Option<Error>, unknown: bool) -> Error {
    let why = why.unwrap_or_else(|| Error::new(Kind::Shutdown, "the call was ended by another thread"));
    if unknown {
        return Error::new(Kind::Unknown, why.message()).with("it is not known whether the statement was applied");
    }
    why.with("nothing was changed")
}

/// Returns the failure of an undecided write that has turned out not to be applied.
pub fn not_applied(undecided: &Error, in_transaction: bool) -> Failed {
    let cause = match is_answer(undecided) {
        true => cause_of(undecided),
        false => "the connection to the leader was lost before the commit",
    };
    let error = Error::new(Kind::Retry, cause).with_detail(undecided.detail());
    match in_transaction {
        true => Failed::NotRun(error),
        false => Failed::Ended(error.with("nothing was changed, a retry is safe")),
    }
}

/// Returns true if the work was ended on purpose. The protocol has no code for that, so a node uses fixed words.
pub fn was_stopped(error: &Error) -> bool {
    error.detail() == Detail::Stopped || error.message().contains(SESSION_ENDED)
}

pub fn old_leader(what: &str) -> Error {
    Error::misuse(format!(
        "the leader runs go-dqlite, which cannot {what}; nothing was changed. Upgrade all members"
    ))
}

/// Returns true if the statement may change the database.
pub fn may_change(statement: &impl Classified) -> bool {
    statement.may_change()
}

/// Returns true if the error may have rolled back the transaction, as a full disk, an interrupt and ON CONFLICT ROLLBACK do.
pub fn may_end_transaction(error: &Error) -> bool {
    let primary = u64::from(error.sqlite_code().unsigned_abs() & 0xff);
    // What this library refused was not asked of SQLite. The engine may answer BUSY where it could not go on with a transaction.
    error.kind() == Kind::LeaseLost || (error.kind() == Kind::Sql && primary != code::ERROR)
}

pub fn not_run(broken: &Broken) -> Failed {
    let unchanged = |kind| Error::new(kind, format!("{}; nothing was changed", broken.reason));
    match broken.cause {
        Cause::Woken => Failed::Woken { unknown: false },
        Cause::TimedOut => Failed::Ended(unchanged(Kind::Timeout)),
        // Unless it was the answer that there was no room for, the connection is as before.
        Cause::NoMemory if broken.sent => Failed::Ended(unchanged(Kind::NoMemory)),
        Cause::NoMemory => Failed::Refused(unchanged(Kind::NoMemory)),
        Cause::TooLong if !broken.sent => {
            Failed::Refused(Error::sql(TOO_BIG, &*broken.reason).with("nothing was changed"))
        }
        Cause::Closed | Cause::TooLong | Cause::Other => Failed::NotRun(Error::new(Kind::Retry, &*broken.reason)),
    }
}

/// Classifies the failure of a statement whose request got no response.
pub fn ended(statement: &impl Classified, broken: Broken) -> Failed {
    if !broken.sent {
        return not_run(&broken);
    }
    let changes = may_change(statement);
    let (kind, outcome) = match broken.cause {
        Cause::Woken => return Failed::Woken { unknown: changes },
        Cause::Closed | Cause::Other if changes => return unknown(&broken.reason, Detail::None, false),
        _ if changes => (Kind::Unknown, "it is not known whether the statement was applied"),
        Cause::TooLong => return Failed::Ended(Error::sql(TOO_BIG, broken.reason)),
        Cause::TimedOut => (Kind::Timeout, "nothing was changed, a retry is safe"),
        Cause::NoMemory => (Kind::NoMemory, "nothing was changed"),
        Cause::Closed | Cause::Other => (Kind::Retry, "nothing was changed, a retry is safe"),
    };
    Failed::Ended(Error::new(kind, format!("{}; {outcome}", broken.reason)))
}

/// Returns the error for a statement that is still running when the caller's deadline passes. If the statement may write, the error
/// reports an unknown outcome. Otherwise it reports a timeout.
pub fn overdue(statement: &impl Classified, reason: &str) -> Failed {
    ended(
        statement,
        Broken {
            sent: true,
            cause: Cause::TimedOut,
            reason: reason.to_owned(),
        },
    )
}

pub fn refused(statement: &impl Classified, code: u64, message: &[u8]) -> Failed {
    let text = String::from_utf8_lossy(message);
    match code {
        code::NOT_LEADER | code::OLD_NOT_LEADER | code::NOT_OPEN => Failed::NotRun(failure(code, &text)),
        code::LEADERSHIP_LOST | code::OLD_LEADERSHIP_LOST => undecided(statement, &text),
        code::IO_ERROR if message == NO_REASON => undecided(statement, LIKELY_REASONS),
        code::ERROR if message == MISREPORTED => Failed::Misreported,
        code::ERROR if message == OTHER_ENCODING => Failed::NotRun(failure(code, &text)),
        code::NOT_AUTHORIZED => Failed::Refused(failure(code, &text).with(NOT_REPLICATED)),
        _ => Failed::Refused(failure(code, &text)),
    }
}

/// Returns true if `error` means that the leader replied but could not finish the statement (see the function `undecided`). Returns
/// false for other errors, such as a lost connection.
fn is_answer(error: &Error) -> bool {
    error.detail() == Detail::LeaderAnswered
}

/// Builds the failure for a statement that the leader began but could not finish, for example because it lost leadership. For a
/// write, the outcome is unknown, because the other members may still commit it. For a read, the error says that a retry is safe.
pub fn undecided(statement: &impl Classified, text: &str) -> Failed {
    let reason = format!("the leader says: {text}");
    if may_change(statement) {
        return unknown(&reason, Detail::LeaderAnswered, text == LIKELY_REASONS);
    }
    let error = Error::new(Kind::Retry, reason).with_detail(Detail::LeaderAnswered);
    Failed::Ended(error.with("nothing was changed, a retry is safe"))
}

fn unknown(reason: &str, detail: Detail, is_disk_failure: bool) -> Failed {
    let error = Error::new(Kind::Unknown, reason)
        .with_detail(detail)
        .with("it is not known whether the statement was applied");
    Failed::Undecided { error, is_disk_failure }
}

/// Returns the error's message without a suffix about the outcome, such as "; nothing was changed".
pub fn cause_of(error: &Error) -> &str {
    let outcomes = ["; it is not known whether", "; nothing was changed"];
    let end = outcomes
        .iter()
        .filter_map(|outcome| error.message().find(outcome))
        .min();
    &error.message()[..end.unwrap_or(error.message().len())]
}

pub fn failure(code: u64, text: &str) -> Error {
    match i32::try_from(code).unwrap_or(1) {
        LEASE_LOST => Error::new(Kind::LeaseLost, text),
        code => Error::sql(code, text),
    }
}

pub fn unexpected(statement: &impl Classified, request: &str, response: &Response<'_>) -> Failed {
    let answer = format!("{request} was answered with {}", response.name());
    Failed::Ended(unread(statement, Error::internal(answer)))
}

/// Returns the error to report if the response to `statement` cannot be read. For a write, the error has the kind `Kind::Unknown`,
/// because the write may or may not have been committed.
pub fn unread(statement: &impl Classified, error: Error) -> Error {
    if !may_change(statement) {
        return error;
    }
    let text = format!("{}; it is not known whether the statement was applied", error.message());
    Error::new(Kind::Unknown, text)
}

/// Converts a retryable failure into one that is not retried. Used once the caller has received rows, which a retry would deliver
/// again.
pub fn behind_rows(statement: &impl Classified, failed: Failed) -> Failed {
    match failed {
        // Its first step was done.
        Failed::NotRun(error) => undecided(statement, error.message()),
        Failed::Refused(error) if error.sqlite_code() == code::BUSY as i32 => Failed::Ended(error),
        Failed::Misreported => Failed::Refused(misreported()),
        failed => failed,
    }
}

/// Returns the error to report if a statement succeeded but its rows cannot be delivered. `changes` is true if the statement may
/// have written. The error then has the kind `Kind::Unknown`, to prevent a retry.
pub fn without_rows(changes: bool, error: Error) -> Error {
    if changes {
        return Error::new(Kind::Unknown, error.message()).with("what the statement did stays done");
    }
    error
}

/// Returns the error to report if a write was applied, but the connection broke and its result rows were lost.
pub fn rows_are_lost() -> Error {
    let text = "the statement was applied, but its connection was lost, and with it rows that cannot be sent again";
    Error::new(Kind::Unknown, text).with("do not repeat it")
}

const KEPT: &str = "the statements before it in the text were applied";
const SETTINGS_LOST_AMID: &str = "the connection was lost amid the text, and with it what the session had made on it: the statements before were \
     applied, this one and those behind it were not run";

/// Adjusts the error of a statement that failed after earlier statements of the same SQL text were committed. The error must not
/// claim that nothing was changed, or the caller would repeat the committed statements.
pub fn after_commits(error: Error) -> Error {
    match error.kind() {
        Kind::SettingsLost => Error::new(Kind::Unknown, SETTINGS_LOST_AMID),
        _ => promising_nothing(error).with(KEPT),
    }
}

/// Adjusts the error of a statement that failed after earlier statements were committed. Some error kinds could suggest that
/// nothing was changed, so they are replaced with `Kind::Unknown`. An error is left unchanged if its kind describes only the failed
/// statement or its transaction.
pub fn promising_nothing(error: Error) -> Error {
    match error.kind() {
        // These speak of the statement alone, and promise nothing of the others.
        Kind::Sql | Kind::Invalid | Kind::Misuse | Kind::TransactionLost | Kind::LeaseLost => error,
        _ => Error::new(Kind::Unknown, error.message()),
    }
}

/// Returns the error for a failed query whose real cause dqlite did not report (see `MISREPORTED`).
fn misreported() -> Error {
    Error::sql(code::ERROR as i32, String::from_utf8_lossy(MISREPORTED))
}
