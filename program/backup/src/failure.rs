//! Describes why a backup or a restore failed.

use std::fmt;

use dqlitepy::ErrorKind;
use dqlitepy_common::secret;

#[derive(Clone, Debug)]
pub struct Failure {
    /// The kind of the cluster's error, or `Invalid` for one that this crate has found.
    pub kind: ErrorKind,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// Secret keys are removed from the message.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Invalid,
            message: secret::redact(&message.into()).into_owned(),
        }
    }

    /// A callback has cancelled the operation.
    pub fn interrupted() -> Self {
        Self {
            kind: ErrorKind::Interrupted,
            message: "interrupted".to_owned(),
        }
    }

    /// Whether the cluster did not answer, and nothing was changed.
    pub fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Retry)
    }
}

impl From<dqlitepy::Error> for Failure {
    fn from(error: dqlitepy::Error) -> Self {
        Self {
            kind: error.kind(),
            message: error.to_string(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}
