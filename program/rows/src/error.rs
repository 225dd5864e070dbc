//! Describes why a state could not be read.

use std::{fmt, io};

#[derive(Debug)]
pub enum Error {
    /// The bytes do not follow SQLite's file format.
    Malformed(String),
    /// The database may be valid, but its rows cannot be derived without SQLite.
    Unsupported(String),
    /// A source or a scratch file has failed.
    Io(io::Error),
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn page(number: u32, fault: &str) -> Self {
        Self::Malformed(format!("page {number} {fault}"))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(fault) => write!(f, "the database is malformed: {fault}"),
            Self::Unsupported(reason) => f.write_str(reason),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}
