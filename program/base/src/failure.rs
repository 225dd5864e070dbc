//! Describes why a command failed, and chooses the program's exit code.

use std::path::Path;
use std::{fmt, io};

use dqlitepy::ErrorKind;
use dqlitepy_common::secret;
pub use dqlitepy_common::shell::quoted;

/// An error of the library, or one that this program has found.
#[derive(Clone, Debug)]
pub struct Failure {
    pub cause: Cause,
    /// For people only. Code decides by the cause.
    pub message: String,
}

/// What callers can tell apart. A variant without a comment means the same as the library's `ErrorKind` of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Wrong arguments, settings or data, without a more exact cause.
    Invalid,
    /// The store has no backup of a database or path.
    NoBackup,
    /// A line of an imported file is wrong. The message begins with that line's number.
    BadLine,
    /// Nobody reads the output any more.
    OutputClosed,
    /// The leader runs go-dqlite, which lacks what the call needs.
    OldLeader,
    NoLeader,
    Timeout,
    Retry,
    Unknown,
    Interrupted,
    Internal,
    /// Any other error of the library or of SQLite.
    Library(ErrorKind),
}

impl Cause {
    fn of(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Invalid => Self::Invalid,
            ErrorKind::NoLeader => Self::NoLeader,
            ErrorKind::Timeout => Self::Timeout,
            ErrorKind::Retry => Self::Retry,
            ErrorKind::Unknown => Self::Unknown,
            ErrorKind::Interrupted => Self::Interrupted,
            ErrorKind::Internal => Self::Internal,
            kind => Self::Library(kind),
        }
    }
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// An error that this program found itself.
    pub fn new(message: impl Into<String>) -> Self {
        Self::with_cause(Cause::Invalid, message)
    }

    /// Secret keys are removed from the message.
    pub fn with_cause(cause: Cause, message: impl Into<String>) -> Self {
        Self {
            cause,
            message: secret::redact(&message.into()).into_owned(),
        }
    }

    /// The user pressed Ctrl-C, or a progress callback ended the operation.
    pub fn interrupted() -> Self {
        Self {
            cause: Cause::Interrupted,
            message: "interrupted".to_owned(),
        }
    }

    /// Nobody reads the output any more.
    pub fn closed() -> Self {
        Self {
            cause: Cause::OutputClosed,
            message: "the output was closed".to_owned(),
        }
    }

    pub fn is_closed(&self) -> bool {
        self.cause == Cause::OutputClosed
    }

    /// The program's exit code for this failure, as docs/using/shell.md lists them.
    pub fn exit_code(&self) -> i32 {
        match self.cause {
            Cause::NoLeader | Cause::Timeout | Cause::Retry => 3,
            Cause::Unknown => 4,
            Cause::Interrupted => 130,
            // As if the signal that a closed pipe sends had ended the program.
            Cause::OutputClosed => 141,
            _ => 1,
        }
    }

    /// Returns the text that follows the message in a command with `--timeout`.
    pub fn timeout_advice(&self) -> &'static str {
        if self.is_unanswered() {
            " (--timeout sets how long to wait)"
        } else {
            ""
        }
    }

    pub fn is_interrupt(&self) -> bool {
        self.cause == Cause::Interrupted
    }

    /// Whether arguments, settings or data are wrong, so that another attempt does not help.
    pub fn needs_operator(&self) -> bool {
        matches!(self.cause, Cause::Invalid | Cause::NoBackup | Cause::BadLine)
    }

    /// Whether no leader was found, or the time ran out. A node's start then continues in the background.
    pub fn is_unanswered(&self) -> bool {
        matches!(self.cause, Cause::NoLeader | Cause::Timeout)
    }

    /// Whether the cluster could not serve the request now, and nothing was changed.
    pub fn is_safe_to_retry(&self) -> bool {
        self.is_unanswered() || self.cause == Cause::Retry
    }

    /// Whether the cause may pass by itself. A write may have been applied nevertheless.
    pub fn is_transient(&self) -> bool {
        use ErrorKind::{Shutdown, Sqlite, Stale, Stopped, TransactionLost};
        const BUSY: i32 = 5;
        self.is_safe_to_retry()
            || matches!(
                self.cause,
                Cause::Unknown | Cause::Library(TransactionLost | Stale | Stopped | Shutdown | Sqlite(BUSY))
            )
    }

    /// Returns true for the error of a start that waits for other nodes or a name, not for its own disk.
    pub fn lacks_other_nodes(&self) -> bool {
        self.cause == Cause::NoLeader
    }
}

impl From<dqlitepy::Error> for Failure {
    fn from(error: dqlitepy::Error) -> Self {
        Self {
            cause: Cause::of(error.kind()),
            message: without_api_hints(&error.to_string()),
        }
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::new(format!("unexpected JSON: {error}"))
    }
}

impl From<dqlitepy_rows::Error> for Failure {
    fn from(error: dqlitepy_rows::Error) -> Self {
        Self::new(error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Removes the remarks "(API: ...)" from a message of the library, because an operator cannot call its functions.
pub fn without_api_hints(message: &str) -> String {
    let mut parts = message.split(" (API: dqlitepy_");
    let first = parts.next().into_iter();
    first
        .chain(parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest)))
        .collect()
}

/// Converts an error of writing the output. A closed pipe is no error: the user has left the pager, or `head` has read
/// enough.
pub fn output_failed(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::closed(),
        _ => Failure::new(format!("writing the output: {error}")),
    }
}

/// Returns a function that turns an I/O error into a failure that names `path`.
pub fn file_failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(format!("{}: {error}", path.display()))
}
