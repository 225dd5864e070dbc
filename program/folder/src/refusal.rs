//! The errors that a program gets.

use std::io;

use dqlitepy_base::failure::Failure;

use crate::machine::Reason;

/// The `errno` for the program, and the cause. Its message is empty for an error that a plain folder gives too.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) errno: i32,
    pub(crate) error: Failure,
}

pub(crate) type Answer<T> = Result<T, Refusal>;

impl Refusal {
    pub(crate) fn new(errno: i32, message: impl Into<String>) -> Self {
        Self {
            errno,
            error: Failure::new(message),
        }
    }

    /// Logs and returns the cause, unless a plain folder gives this error too.
    pub(crate) fn log(&self, what: &str, path: &str) -> String {
        if self.error.message.is_empty() {
            return String::new();
        }
        let message = format!("{what} {path}: {}", self.error.message);
        log::warn!("{message}");
        message
    }

    pub(crate) fn restless() -> Self {
        Self::new(libc::EBUSY, "other processes keep changing the path")
    }

    pub(crate) fn unreverted(errno: i32) -> Self {
        let cause = io::Error::from_raw_os_error(errno);
        Self::new(
            libc::EIO,
            format!("{cause}, and the change could not be reverted. What to do: see `dqlitepy folder list`"),
        )
    }

    pub(crate) fn of(reason: Reason, path: &str) -> Self {
        let (errno, text) = match reason {
            Reason::Missing => (libc::ENOENT, ""),
            Reason::Exists => (libc::EEXIST, ""),
            Reason::IsDirectory => (libc::EISDIR, ""),
            Reason::NotDirectory => (libc::ENOTDIR, ""),
            Reason::NotEmpty => (libc::ENOTEMPTY, ""),
            Reason::Inside => (libc::EINVAL, ""),
            // `mv` and its like then copy the databases.
            Reason::Leaves => (libc::EXDEV, ""),
            Reason::Busy => (
                libc::EBUSY,
                "is open for writing as a file, or locked. What to do: close it first",
            ),
            Reason::Hidden => (libc::EINVAL, "hides a replicated database. What to do: move it away"),
            Reason::Stray => (
                libc::EINVAL,
                "is a copy of a placeholder, or was made with another --databases, and holds no data. What to do: correct \
                 --databases, or delete the copy",
            ),
            Reason::Foreign => (
                libc::EINVAL,
                "is a placeholder of another cluster. What to do: delete it",
            ),
            Reason::Encrypted => (
                libc::EINVAL,
                "is encrypted or no database, so it cannot be replicated. What to do: keep it local with --except",
            ),
            Reason::NoData => (
                libc::EINVAL,
                "was not replaced, because the new file is a copy of a placeholder and holds no data",
            ),
            Reason::Rejected => (libc::EIO, "is unchanged, because the file was not imported"),
        };
        Self::new(
            errno,
            if text.is_empty() {
                String::new()
            } else {
                format!("{path} {text}")
            },
        )
    }
}

impl From<Failure> for Refusal {
    fn from(error: Failure) -> Self {
        Self {
            errno: libc::EIO,
            error,
        }
    }
}

impl From<dqlitepy::Error> for Refusal {
    fn from(error: dqlitepy::Error) -> Self {
        Failure::from(error).into()
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::new(error.raw_os_error().unwrap_or(libc::EIO), error.to_string())
    }
}
