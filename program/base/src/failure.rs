//! Describes why a command failed, and chooses the program's exit code.

use std::path::Path;
use std::{fmt, io};

use dqlitepy::ErrorKind;

use crate::secret;

/// An error of the library, or one that this program has found.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The kind of error, or None if the reader of the output has gone.
    pub(crate) kind: Option<ErrorKind>,
    pub(crate) message: String,
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// An error that this program found itself.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            kind: Some(ErrorKind::Invalid),
            message: secret::redact(&message.into()).into_owned(),
        }
    }

    /// The user pressed Ctrl-C, or a progress callback ended the operation.
    pub(crate) fn interrupted() -> Self {
        Self {
            kind: Some(ErrorKind::Interrupted),
            message: "interrupted".to_owned(),
        }
    }

    /// Nobody reads the output any more.
    pub(crate) fn closed() -> Self {
        Self {
            kind: None,
            message: "the output was closed".to_owned(),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.kind.is_none()
    }

    /// The program's exit code for this failure, as docs/using/shell.md lists them.
    pub(crate) fn exit_code(&self) -> i32 {
        match self.kind {
            Some(ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Retry) => 3,
            Some(ErrorKind::Unknown) => 4,
            Some(ErrorKind::Interrupted) => 130,
            Some(_) => 1,
            // As if the signal that a closed pipe sends had ended the program.
            None => 141,
        }
    }

    /// Returns the text that follows the message in a command with `--timeout`.
    pub(crate) fn timeout_advice(&self) -> &'static str {
        if self.is_temporary() && !self.message.contains("--timeout") {
            " (--timeout sets how long to wait)"
        } else {
            ""
        }
    }

    pub(crate) fn is_interrupt(&self) -> bool {
        self.kind == Some(ErrorKind::Interrupted)
    }

    /// Returns true for the error of a start that continues in the background: it waits for other members or reads a
    /// long log.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.kind, Some(ErrorKind::NoLeader | ErrorKind::Timeout))
    }

    /// Returns true for the error of a start that waits for other nodes or a name, not for its own disk.
    pub(crate) fn lacks_other_nodes(&self) -> bool {
        self.kind == Some(ErrorKind::NoLeader)
    }
}

impl From<dqlitepy::Error> for Failure {
    fn from(error: dqlitepy::Error) -> Self {
        Self {
            kind: Some(error.kind()),
            message: error.to_string(),
        }
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::new(format!("unexpected JSON: {error}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Converts an error of writing the output. A closed pipe is no error: the user has left the pager, or `head` has read
/// enough.
pub(crate) fn output_failed(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::closed(),
        _ => Failure::new(format!("writing the output: {error}")),
    }
}

/// Returns a function that turns an I/O error into a failure that names `path`.
pub(crate) fn file_failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(format!("{}: {error}", path.display()))
}
