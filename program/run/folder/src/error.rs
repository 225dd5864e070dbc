//! The errors of the folder.

use std::path::Path;
use std::{fmt, io};

use dqlitepy::ErrorKind;

/// An error of the cluster, or with the kind `Invalid` one that needs the operator.
#[derive(Clone, Debug)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Invalid,
            message: message.into(),
        }
    }

    /// Returns whether the cause is the lack of a leader or of an answer.
    pub fn is_temporary(&self) -> bool {
        use ErrorKind::{NoLeader, Retry, Shutdown, Sqlite, Stale, Stopped, Timeout, TransactionLost, Unknown};
        const BUSY: i32 = 5;
        matches!(
            self.kind,
            NoLeader | Timeout | Retry | Unknown | TransactionLost | Stale | Stopped | Shutdown | Sqlite(BUSY)
        )
    }

    pub fn interrupted() -> Self {
        Self {
            kind: ErrorKind::Interrupted,
            message: "interrupted".to_owned(),
        }
    }
}

impl From<dqlitepy::Error> for Error {
    fn from(error: dqlitepy::Error) -> Self {
        Self {
            kind: error.kind(),
            message: error.to_string(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// Returns a function that turns an I/O error into an error that names `path`.
pub(crate) fn file_failed(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::new(format!("{}: {error}", path.display()))
}
