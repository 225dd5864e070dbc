//! Classifies a failed attempt: whether the statement ran, and whether it may run again.

use crate::client::Broken;
use crate::db::sql::value::TOO_BIG;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Kind};
use crate::net::Cause;
use crate::wire::Response;

/// FAILURE codes with a meaning of their own. [protocol 8]
pub(crate) mod code {
    pub(in crate::db) const NOT_LEADER: u64 = 10250;
    pub(in crate::db) const LEADERSHIP_LOST: u64 = 10506;
    /// The two above, from servers older than 2020.
    pub(in crate::db) const OLD_NOT_LEADER: u64 = 8202;
    pub(in crate::db) const OLD_LEADERSHIP_LOST: u64 = 8458;
    /// No database or statement of that id: the node lost and regained the lead meanwhile.
    pub(in crate::db) const NOT_OPEN: u64 = 12;
    pub(in crate::db) const ERROR: u64 = 1;
    pub(in crate::db) const BUSY: u64 = 5;
    pub(in crate::db) const IO_ERROR: u64 = 10;
    pub(in crate::db) const NOT_AUTHORIZED: u64 = 23;
    pub(in crate::db) const UNKNOWN_REQUEST: u64 = 1005;
}

/// What the engine says of QUERY_SQL that failed before its first step, whatever the cause. [protocol 11.3]
const MISREPORTED: &[u8] = b"nonempty statement tail";
/// What it says of code 10 when SQLite has no text for it: the statement may be committed by the others.
const NO_REASON: &[u8] = b"leader exec failed";
const LIKELY_REASONS: &str =
    "leader exec failed (its disk may be full, read-only or failing, its memory or descriptors short)";

/// What a connection says for good after a restore has changed the database's text encoding. A new connection works.
const OTHER_ENCODING: &[u8] = b"attached databases must use the same text encoding as main database";

/// How old versions of dqlite refuse, before its first step, a query without columns: most PRAGMAs that set something.
const NO_COLUMNS: &str = "not an error";

/// What SQLite's authorizer is told to refuse.
const NOT_REPLICATED: &str =
    "this PRAGMA, ATTACH or VACUUM INTO does not go with a replicated database: leave it out (docs/using/sql.md)";

/// How an attempt to run a statement ended, if it did not succeed.
pub(crate) enum Failed {
    /// It did not run; asking again is allowed outside a transaction.
    NotRun(Error),
    /// SQLite refused; the connection is fine.
    Refused(Error),
    /// The answer that QUERY_SQL gives for several reasons.
    Misreported,
    /// The connection is of no use any more.
    Ended(Error),
    /// The same for a statement that may have been committed; the cluster may know.
    Undecided { error: Error, is_disk_failure: bool },
    /// The same, because another thread wanted it; `unknown`: the statement may have been applied.
    Woken { unknown: bool },
}

impl Failed {
    /// The statement was sent as a query, and has to be sent with EXEC instead.
    pub(super) fn wants_exec(&self) -> bool {
        matches!(self, Self::Refused(error) if error.message() == NO_COLUMNS)
    }
}

/// Whether it may have changed the database, if it is not known whether it ran.
pub(crate) fn may_change(statement: &Statement<'_>) -> bool {
    match statement.kind {
        Sql::Insert | Sql::Change | Sql::Commit | Sql::Release(_) | Sql::Pragma | Sql::Other => true,
        Sql::Read | Sql::Begin | Sql::BeginReadOnly | Sql::Rollback | Sql::Savepoint(_) | Sql::RollbackTo(_) => false,
    }
}

/// Some errors end a transaction on the way: a full disk, an interrupt, ON CONFLICT ROLLBACK.
pub(super) fn may_end_transaction(error: &Error) -> bool {
    let primary = u64::from(error.sqlite_code().unsigned_abs() & 0xff);
    // What this library refused was not asked of SQLite. The engine may answer BUSY where it could not go on with a transaction.
    error.kind() == Kind::Sql && primary != code::ERROR
}

pub(crate) fn not_run(broken: &Broken) -> Failed {
    let unchanged = |kind| Error::new(kind, format!("{}; nothing was changed", broken.reason));
    match broken.cause {
        Cause::Woken => Failed::Woken { unknown: false },
        Cause::TimedOut => Failed::Ended(unchanged(Kind::Timeout)),
        // Unless it was the answer that there was no room for, the connection is as before.
        Cause::NoMemory if broken.sent => Failed::Ended(unchanged(Kind::NoMemory)),
        Cause::NoMemory => Failed::Refused(unchanged(Kind::NoMemory)),
        Cause::Closed | Cause::TooLong | Cause::Other => Failed::NotRun(Error::new(Kind::Retry, &*broken.reason)),
    }
}

/// No answer came to a statement.
pub(crate) fn ended(statement: &Statement<'_>, broken: Broken) -> Failed {
    if !broken.sent {
        return not_run(&broken);
    }
    let changes = may_change(statement);
    let (kind, outcome) = match broken.cause {
        Cause::Woken => return Failed::Woken { unknown: changes },
        Cause::Closed | Cause::Other if changes => return unknown(&broken.reason, false),
        _ if changes => (Kind::Unknown, "it is not known whether the statement was applied"),
        Cause::TooLong => return Failed::Ended(Error::sql(TOO_BIG, broken.reason)),
        Cause::TimedOut => (Kind::Timeout, "nothing was changed, a retry is safe"),
        Cause::NoMemory => (Kind::NoMemory, "nothing was changed"),
        Cause::Closed | Cause::Other => (Kind::Retry, "nothing was changed, a retry is safe"),
    };
    Failed::Ended(Error::new(kind, format!("{}; {outcome}", broken.reason)))
}

/// The caller's time is over, and the statement still runs.
pub(crate) fn overdue(statement: &Statement<'_>, reason: &str) -> Failed {
    ended(
        statement,
        Broken {
            sent: true,
            cause: Cause::TimedOut,
            reason: reason.to_owned(),
        },
    )
}

pub(crate) fn refused(statement: &Statement<'_>, code: u64, message: &[u8]) -> Failed {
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

/// How the message of `undecided` begins.
const ANSWER: &str = "the leader says: ";

/// Returns true if the leader itself has reported this failure, and so has survived the statement.
pub(super) fn is_answer(error: &Error) -> bool {
    error.message().starts_with(ANSWER)
}

/// The leader could not finish the statement; the others may have it all the same.
pub(crate) fn undecided(statement: &Statement<'_>, text: &str) -> Failed {
    let reason = format!("{ANSWER}{text}");
    if may_change(statement) {
        return unknown(&reason, text == LIKELY_REASONS);
    }
    Failed::Ended(Error::new(Kind::Retry, reason).with("nothing was changed, a retry is safe"))
}

fn unknown(reason: &str, is_disk_failure: bool) -> Failed {
    let error = Error::new(Kind::Unknown, reason).with("it is not known whether the statement was applied");
    Failed::Undecided { error, is_disk_failure }
}

/// The message of a failed statement without what it says about the statement's outcome.
pub(super) fn cause_of(error: &Error) -> &str {
    let outcomes = ["; it is not known whether", "; nothing was changed"];
    let end = outcomes
        .iter()
        .filter_map(|outcome| error.message().find(outcome))
        .min();
    &error.message()[..end.unwrap_or(error.message().len())]
}

pub(crate) fn failure(code: u64, text: &str) -> Error {
    Error::sql(i32::try_from(code).unwrap_or(1), text)
}

pub(crate) fn senseless(statement: &Statement<'_>, request: &str, response: &Response<'_>) -> Failed {
    let answer = format!("{request} was answered with {}", response.name());
    Failed::Ended(unread(statement, Error::internal(answer)))
}

/// An answer that could not be taken: of a write only its end says that it was done.
pub(crate) fn unread(statement: &Statement<'_>, error: Error) -> Error {
    if !may_change(statement) {
        return error;
    }
    let text = format!("{}; it is not known whether the statement was applied", error.message());
    Error::new(Kind::Unknown, text)
}

/// The statement failed behind rows that were handed out: run again, it would give them twice.
pub(super) fn behind_rows(statement: &Statement<'_>, failed: Failed) -> Failed {
    match failed {
        // Its first step was done.
        Failed::NotRun(error) => undecided(statement, error.message()),
        Failed::Refused(error) if error.sqlite_code() == code::BUSY as i32 => Failed::Ended(error),
        Failed::Misreported => Failed::Refused(misreported()),
        failed => failed,
    }
}

/// The rows of a statement that was done cannot be had: where it `changes` something it must not look as if it had failed.
pub(crate) fn without_rows(changes: bool, error: Error) -> Error {
    if changes {
        return Error::new(Kind::Unknown, error.message()).with("what the statement did stays done");
    }
    error
}

/// A receipt has shown that the statement was applied.
pub(super) fn rows_are_lost() -> Error {
    let text = "the statement was applied, but its connection was lost, and with it rows that cannot be sent again";
    Error::new(Kind::Unknown, text).with("do not repeat it")
}

const KEPT: &str = "the statements before it in the text were applied";
const SETTINGS_LOST_AMID: &str = "the connection was lost amid the text, and with it what the session had made on it: the statements before were \
     applied, this one and those behind it were not run";

/// A statement of a text failed behind others that are kept: who is told that nothing was changed would run those again.
pub(crate) fn behind_kept(error: Error) -> Error {
    match error.kind() {
        Kind::SettingsLost => Error::new(Kind::Unknown, SETTINGS_LOST_AMID),
        _ => promising_nothing(error).with(KEPT),
    }
}

/// With a code that does not say that nothing was changed.
pub(crate) fn promising_nothing(error: Error) -> Error {
    match error.kind() {
        // These speak of the statement alone, and promise nothing of the others.
        Kind::Sql | Kind::Invalid | Kind::Misuse | Kind::TransactionLost => error,
        _ => Error::new(Kind::Unknown, error.message()),
    }
}

/// What stands for an error whose reason is not told.
pub(super) fn misreported() -> Error {
    Error::sql(code::ERROR as i32, String::from_utf8_lossy(MISREPORTED))
}
