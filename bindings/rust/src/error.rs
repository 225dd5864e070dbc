//! Codes of the library as errors.

use std::ffi::{CStr, CString, c_int};
use std::fmt;

use crate::ffi;

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// A call that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    code: i32,
    sqlite_code: i32,
    message: String,
}

/// The effect of a failed call on the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The statement was not applied.
    NotApplied,
    /// The statement may or may not have been applied: look before you repeat it.
    Unknown,
}

impl Error {
    /// The code, as in `dqlitepy.h`: 1000 plus SQLite's primary code if SQLite refused the statement.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.code
    }

    /// SQLite's extended code, such as 2067 for a UNIQUE constraint, if SQLite refused the statement.
    #[must_use]
    pub fn sqlite_code(&self) -> Option<i32> {
        (self.code > ffi::SQL).then_some(self.sqlite_code)
    }

    /// The effect of the failed call on the database.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        if self.code == ffi::UNKNOWN {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        }
    }

    pub(crate) fn invalid(message: String) -> Self {
        Self {
            code: ffi::INVALID,
            sqlite_code: 0,
            message,
        }
    }

    /// The last error of this thread, which the library keeps.
    pub(crate) fn last(code: c_int) -> Self {
        // SAFETY: the function has no arguments and returns a string that we free, or NULL.
        let text = unsafe { ffi::dqlitepy_last_error() };
        let message = if text.is_null() {
            format!("the library reports code {code}")
        } else {
            // SAFETY: the string is NUL-terminated, and freed only after it was copied.
            let copy = unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned();
            // SAFETY: the string belongs to us and is not used afterwards.
            unsafe { ffi::dqlitepy_free(text.cast()) };
            copy
        };
        Self {
            code,
            // SAFETY: the function has no arguments.
            sqlite_code: unsafe { ffi::dqlitepy_last_sqlite_code() },
            message,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

pub(crate) fn check(code: c_int) -> Result<()> {
    if code == ffi::OK {
        Ok(())
    } else {
        Err(Error::last(code))
    }
}

pub(crate) fn c_string(text: &str, what: &str) -> Result<CString> {
    CString::new(text).map_err(|_| Error::invalid(format!("{what} contains a NUL byte")))
}
