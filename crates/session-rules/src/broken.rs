//! Describes why a request got no response.

use std::io;

use crate::error::{Error, Kind};

/// Why a read or write failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The deadline passed.
    TimedOut,
    /// The other side closed or reset the connection, or its host is gone.
    Closed,
    /// Another thread interrupted the stream or shut it down.
    Woken,
    /// The peer announced a larger message than the reader accepts, or an unsent request is larger than the peer accepts.
    TooLong,
    /// Memory for the message could not be allocated.
    NoMemory,
    /// Any other operating system error.
    Other,
}

impl Cause {
    pub fn of(error: &io::Error) -> Self {
        use io::ErrorKind as K;
        match error.kind() {
            // A keep-alive or user timeout is also ETIMEDOUT, but with a number: the peer is gone.
            K::TimedOut if error.raw_os_error().is_none() => Self::TimedOut,
            K::ConnectionAborted if error.raw_os_error().is_none() => Self::Woken,
            K::UnexpectedEof
            | K::TimedOut
            | K::ConnectionAborted
            | K::ConnectionReset
            | K::BrokenPipe
            | K::NotConnected
            | K::HostUnreachable
            | K::NetworkUnreachable => Self::Closed,
            _ => Self::Other,
        }
    }
}

/// The failure of a request that got no response.
#[derive(Debug)]
pub struct Broken {
    /// Whether the request may have reached the node.
    pub sent: bool,
    pub cause: Cause,
    pub reason: String,
}

impl Broken {
    /// Converts this failure to an `Error`. Use it only for read-only requests, because the error's kind tells the caller that
    /// the request changed nothing, even if the request reached the node.
    pub fn into_error(self) -> Error {
        let kind = match self.cause {
            Cause::TimedOut => Kind::Timeout,
            Cause::Woken => Kind::Shutdown,
            Cause::Closed => Kind::Retry,
            Cause::NoMemory => Kind::NoMemory,
            Cause::TooLong | Cause::Other => Kind::Internal,
        };
        Error::new(kind, self.reason)
    }
}
