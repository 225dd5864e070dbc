//! Describes calls that failed.

use std::ffi::{CStr, c_int};
use std::fmt;

use crate::ffi;

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// A call that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    code: i32,
    sqlite_code: i32,
    message: String,
    statement_index: Option<usize>,
}

/// Why a call failed. docs/reference/errors.md says what to do in each case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// SQLite refused the statement with this primary code, such as 19 for a constraint.
    Sqlite(i32),
    /// A query that had to return a row returned none.
    NoRows,
    /// A row has no such column, or its value does not fit the requested type.
    Column,
    /// There is no memory for the call or its result.
    NoMemory,
    /// An argument, a file or a configuration is not valid.
    Invalid,
    /// The member, parameter or request does not exist.
    NotFound,
    /// The call is not allowed in the present state.
    Misuse,
    /// No leader was found in time.
    NoLeader,
    /// The connection, queue or node was closed before the call was done.
    Shutdown,
    /// The node is stopped.
    Stopped,
    /// The operating system, the engine or the library failed.
    Internal,
    /// The deadline passed. A retry is safe.
    Timeout,
    /// The change may or may not have been applied.
    Unknown,
    /// The connection was lost. A retry is safe.
    Retry,
    /// The transaction is gone, and nothing of it was kept.
    TransactionLost,
    /// The call was interrupted or cancelled.
    Interrupted,
    /// The queue is full: poll it, then submit again.
    Full,
    /// The connection was lost, together with its temporary tables or settings.
    SettingsLost,
    /// The node's own copy of the database is not recent enough.
    Stale,
    /// The connection's lease was released or has a new holder, so the commit was refused.
    LeaseLost,
}

impl ErrorKind {
    fn of(code: c_int) -> Self {
        match code {
            ffi::NOMEM => Self::NoMemory,
            ffi::INVALID => Self::Invalid,
            ffi::NOTFOUND => Self::NotFound,
            ffi::MISUSE => Self::Misuse,
            ffi::NOLEADER => Self::NoLeader,
            ffi::SHUTDOWN => Self::Shutdown,
            ffi::STOPPED => Self::Stopped,
            ffi::TIMEOUT => Self::Timeout,
            ffi::UNKNOWN => Self::Unknown,
            ffi::RETRY => Self::Retry,
            ffi::TRANSACTION_LOST => Self::TransactionLost,
            ffi::INTERRUPTED => Self::Interrupted,
            ffi::FULL => Self::Full,
            ffi::SETTINGS_LOST => Self::SettingsLost,
            ffi::STALE => Self::Stale,
            ffi::LEASE_LOST => Self::LeaseLost,
            ffi::SQL.. => Self::Sqlite(code - ffi::SQL),
            _ => Self::Internal,
        }
    }
}

/// The effect of a failed call on the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The statement was not applied. Earlier statements of the same text stay, as do the rows before the one at which
    /// `INSERT OR FAIL` failed.
    NotApplied,
    /// The statement may or may not have been applied: look before you repeat it.
    Unknown,
}

impl Error {
    /// Returns why the call failed.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The code, as in `dqlitepy.h`: 1000 plus SQLite's primary code if SQLite refused the statement.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.code
    }

    /// The name of [`code`](Self::code), such as `DQLITEPY_TIMEOUT` or `SQLITE_CONSTRAINT`.
    #[must_use]
    pub fn code_name(&self) -> Option<&'static str> {
        // SAFETY: the function returns NULL or a static string.
        unsafe {
            let name = ffi::dqlitepy_code_name(self.code);
            (!name.is_null()).then(|| CStr::from_ptr(name).to_str().ok())?
        }
    }

    /// SQLite's extended code, such as 2067 for a UNIQUE constraint, if SQLite refused the statement.
    #[must_use]
    pub fn sqlite_code(&self) -> Option<i32> {
        (self.code > ffi::SQL).then_some(self.sqlite_code)
    }

    /// The name of [`sqlite_code`](Self::sqlite_code), such as `SQLITE_CONSTRAINT_UNIQUE`.
    #[must_use]
    pub fn sqlite_code_name(&self) -> Option<&'static str> {
        // SAFETY: the function returns NULL or a static string.
        unsafe {
            let name = ffi::dqlitepy_sqlite_code_name(self.sqlite_code()?);
            (!name.is_null()).then(|| CStr::from_ptr(name).to_str().ok())?
        }
    }

    /// The position, from 0, of the statement that has made a whole transaction fail. None for other causes, such as its commit.
    #[must_use]
    pub fn statement_index(&self) -> Option<usize> {
        self.statement_index
    }

    pub(crate) fn at(mut self, position: i64) -> Self {
        self.statement_index = position.try_into().ok();
        self
    }

    /// The effect of the failed call on the database.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self.kind {
            // The last two are found after the statement has run, and it may have been a write.
            ErrorKind::Unknown | ErrorKind::NoRows | ErrorKind::Column => Outcome::Unknown,
            _ => Outcome::NotApplied,
        }
    }

    pub(crate) fn new(code: c_int, sqlite_code: c_int, message: Option<String>) -> Self {
        Self {
            kind: ErrorKind::of(code),
            code,
            sqlite_code,
            statement_index: None,
            message: message.unwrap_or_else(|| format!("the library reports code {code}")),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ffi::INVALID, 0, Some(message.into()))
    }

    pub(crate) fn internal(message: String) -> Self {
        Self::new(ffi::INTERNAL, 0, Some(message))
    }

    pub(crate) fn column(message: String) -> Self {
        Self {
            kind: ErrorKind::Column,
            ..Self::invalid(message)
        }
    }

    pub(crate) fn no_rows() -> Self {
        Self {
            kind: ErrorKind::NoRows,
            ..Self::new(ffi::NOTFOUND, 0, Some("the query returned no rows".to_owned()))
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// Adds [`optional`](Self::optional) to the result of `query_row`.
pub trait OptionalExtension<T> {
    /// Turns the error [`ErrorKind::NoRows`] into `None`.
    fn optional(self) -> Result<Option<T>>;
}

impl<T> OptionalExtension<T> for Result<T> {
    fn optional(self) -> Result<Option<T>> {
        match self {
            Err(error) if error.kind == ErrorKind::NoRows => Ok(None),
            other => other.map(Some),
        }
    }
}
