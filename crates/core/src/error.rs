//! Defines the error type: an error kind and a message. `ffi::ret` maps the kind to a C return code.

use std::fmt;

/// The kinds of failure a caller can tell apart. `ffi::ret` maps each to a C return code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An argument, a file or a configuration is not acceptable.
    Invalid,
    /// The named thing does not exist.
    NotFound,
    /// The call is not allowed in the present state.
    Misuse,
    /// No leader was found before the deadline.
    NoLeader,
    /// The session, queue or node was closed before the call finished; nothing was changed.
    Shutdown,
    /// The node is stopped; nothing was changed.
    Stopped,
    /// An internal failure of the operating system, the dqlite engine or this library.
    Internal,
    /// The deadline passed; nothing was changed, a retry is safe.
    Timeout,
    /// The outcome is unknown: the change may or may not have been applied.
    Unknown,
    /// The connection was lost; nothing was changed, a retry is safe.
    Retry,
    /// Another thread interrupted the call; nothing was changed.
    Interrupted,
    /// Connection state, such as a PRAGMA setting, was lost with the connection; nothing was changed.
    SettingsLost,
    /// The request queue is at capacity.
    Full,
    /// The transaction was rolled back, for example by a lost connection. Every call fails until ROLLBACK.
    TransactionLost,
    /// An allocation failed; nothing was changed.
    NoMemory,
    /// The node's replica is too stale, and falling back to the leader is not allowed; nothing was changed.
    Stale,
    /// The leader has refused a commit because the session's lease is lost; nothing was changed.
    LeaseLost,
    /// SQLite returned an error. `Error::sqlite_code` has the extended result code.
    Sql,
}

impl Kind {
    const COUNT: usize = Self::Sql as usize + 1;

    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; Self::COUNT] = [
        Self::Invalid,
        Self::NotFound,
        Self::Misuse,
        Self::NoLeader,
        Self::Shutdown,
        Self::Stopped,
        Self::Internal,
        Self::Timeout,
        Self::Unknown,
        Self::Retry,
        Self::Interrupted,
        Self::SettingsLost,
        Self::Full,
        Self::TransactionLost,
        Self::NoMemory,
        Self::Stale,
        Self::LeaseLost,
        Self::Sql,
    ];
}

/// A cause that the library itself acts on, and that has no return code of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    None,
    /// A node accepts connections but does not answer.
    Stalled,
    /// An empty node listens, and founds its cluster when all listed hosts have answered.
    AwaitsHosts,
    /// A start waits for something that may not happen without an operator, such as a corrected list.
    NeedsOperator,
    /// The leader has answered that it could not finish the statement.
    LeaderAnswered,
    /// A search has found no leader, but this host's node has answered, so its process does not hang.
    OwnNodeAnswered,
    /// The library has refused to repeat a statement, and its caller should not do so either.
    Stopped,
    /// Another node or socket has the data directory or the port.
    InUse,
    /// A lone node has yielded to another cluster. No automatic restart may follow, which could succeed while that cluster is down.
    Yielded,
    /// A node runs a release with which this one does not work.
    Incompatible,
    /// A certificate is usable, but its key is not.
    TlsKey,
    /// TLS itself has refused a handshake, so a retry is useless.
    TlsHandshake,
}

/// The library's error type: a kind, a human-readable message, and SQLite's extended result code (0 = none).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: Kind,
    detail: Detail,
    message: String,
    sqlite_code: i32,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind,
            detail: Detail::None,
            message: message.into(),
            sqlite_code: 0,
        }
    }

    /// Creates an error from SQLite's extended result code.
    pub fn sql(code: i32, message: impl Into<String>) -> Self {
        Self {
            kind: Kind::Sql,
            detail: Detail::None,
            message: message.into(),
            sqlite_code: code,
        }
    }

    /// Creates an error for a failure of the operating system, dqlite's C code or this library.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Kind::Internal, message)
    }

    /// Creates an error for a bad argument.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Kind::Invalid, message)
    }

    /// Creates an error for a call in the wrong state.
    pub fn misuse(message: impl Into<String>) -> Self {
        Self::new(Kind::Misuse, message)
    }

    /// Prefixes the message with `place`, which says where the error happened: "place: message".
    pub fn at(mut self, place: impl fmt::Display) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// Appends `rest` to the message.
    pub fn with(mut self, rest: impl fmt::Display) -> Self {
        self.message = format!("{}; {rest}", self.message);
        self
    }

    pub fn with_detail(self, detail: Detail) -> Self {
        Self { detail, ..self }
    }

    pub fn detail(&self) -> Detail {
        self.detail
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    pub fn sqlite_code(&self) -> i32 {
        self.sqlite_code
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
