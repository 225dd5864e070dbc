//! The messages between the preloaded library and `dqlitepy run`. Every process loads that library, so this crate has no dependency.
//!
//! A connection carries one request: the token, the request, and then the replies. A message is a count of fields and the
//! fields, each behind its length. The content of a file follows its `File` message.

#![forbid(unsafe_code)]

mod files;

use std::io::{self, ErrorKind, Read, Write};

pub use files::{
    JOURNAL_REFUSAL, PLACEHOLDER_SIZE, RECORD_LOCKS, REPLACEMENT_PREFIX, Snapshot, begins_like_side_file,
    is_hot_journal, is_same_file, journal_database, stamp, stamp_at,
};

pub const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The beginning of the names of temporary files. `run` ignores them, and removes them at its start.
pub const TEMPORARY_PREFIX: &str = ".dqlitepy-run-";

/// The name of the node's data directory in the folder, unless `--dir` is given.
pub const DEFAULT_DIRECTORY: &str = ".dqlitepy";

/// The variables that `run` sets for its program.
pub mod variable {
    /// The replicated folder, without symbolic links.
    pub const FOLDER: &str = "DQLITEPY_RUN_FOLDER";
    /// The abstract socket's name, the id of the user who listens there, and the token, separated by spaces. If the data
    /// directory is in the folder, its relative path follows. Under `--one-instance` the token ends with a comma and a fence.
    pub const SOCKET: &str = "DQLITEPY_RUN_SOCKET";
    /// The path of libdqlitepy.so.
    pub const EXTENSION: &str = "DQLITEPY_RUN_EXTENSION";
    /// Is set under `run --attach`, whose user does not see the log.
    pub const ATTACHED: &str = "DQLITEPY_RUN_ATTACHED";
}

/// Follows the pairs of `Message::Database` if `AwaitFiles` has to precede each commit.
pub const AWAITS_FILES: &str = "awaits-files";

const LONGEST_FIELD: usize = 64 << 10;

/// One end of a rename: a path relative to the folder, or None for one outside it.
pub type End = Option<String>;

/// What the source of a rename is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Sqlite,
    /// It has the size of a placeholder.
    Placeholder,
    Other,
    Directory,
}

/// Why a program looks at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It asks whether the path exists, or lists it.
    Name,
    Size,
    Read,
    /// It opens the file for writing, and keeps the content.
    Write,
    Overwrite,
    /// It creates a file that must not exist.
    Create,
    /// A SQLite that bypasses the library opens the file.
    LocalSqlite,
    /// It opens the file for reading and writing, and keeps the content.
    Update,
}

impl Purpose {
    const ALL: [Self; 8] = [
        Self::Name,
        Self::Size,
        Self::Read,
        Self::Write,
        Self::Overwrite,
        Self::Create,
        Self::LocalSqlite,
        Self::Update,
    ];
}

#[derive(Debug, PartialEq, Eq)]
pub enum Message {
    /// The first message of a connection.
    Token(String),

    /// Asks which database a path names. Answered by `Database` or `Pass`.
    Open {
        path: String,
        creates: bool,
    },
    /// Answered by `Done`, `Pass` or `Call`.
    Remove(String),
    /// Answered by any number of `File`, `SendFile` and `Call`, and then by `Done` or `Pass`.
    Rename {
        from: End,
        to: End,
        replaces: bool,
        content: Content,
    },
    /// Asks whether a path may get a hard link, be truncated, or be exchanged with another. Answered by `Pass`.
    Alias(String),
    /// Reports a database that was opened for writing outside the folder. Has no answer.
    Outside(String),
    /// Asks for each `Warning` and `Stop`. When the sender closes its half, `run` checks the folder and answers `Done`.
    Attach,
    /// Has the other hosts' changes applied. Answered by `Pass`, or for a database by `Size` or `Descriptor`.
    Look(String, Purpose),
    /// Asks for a `Descriptor` from which a snapshot can be read up to `end`.
    Fill {
        id: u64,
        end: u64,
    },
    /// Asks for the `Descriptor` that holds the locks of a snapshot or a replacement.
    Lock(u64),
    /// Asks for the file that holds the record locks of a snapshot's or a replacement's path.
    RecordLock(u64),
    /// Reports that a descriptor of a replacement was closed. Answered by `Done`.
    Replace(u64),
    /// Reports that a file was written and closed, and has the size of a SQLite file. Answered by `Pass`.
    Written {
        path: String,
        inode: u64,
    },
    /// Reports that a directory was created or removed. Answered by `Pass`.
    Directory {
        path: String,
        exists: bool,
    },
    /// Reports that a path has got another mode or owner. Answered by `Pass`.
    Access(String),
    /// Asks whether a connection may still read the database with this name. Answered by `Pass`, or refused with `ESTALE`.
    Verify(String),
    /// Answered by a `Listed` for each database, and then by `Done`.
    List,
    /// Answered by `Done` when the ordinary files that were closed so far are stored.
    AwaitFiles,
    /// Asks for one of the two `Descriptor`s that are readable if `AwaitFiles` has anything to wait for.
    FileSignal {
        is_second: bool,
    },

    /// The time of the last change is in nanoseconds since 1970.
    Size {
        bytes: u64,
        time: u64,
    },
    /// Comes with an open file.
    Descriptor,
    /// Asks the library to make the program's call, or to give the last `File` its name. Answered by `Done` or `Refused`.
    Call,
    /// The content of a file follows.
    Upload {
        size: u64,
        mode: u32,
        stamp: String,
    },
    /// A path, its database, and the time of its deletion or "".
    Listed([String; 3]),
    /// No replicated database is involved: the C library or SQLite does the work.
    Pass,
    Done,
    /// The URI parameters for the extension: keys and values in turn, beginning with the database's name.
    Database(Vec<String>),
    /// So many bytes follow. The receiver answers `Done` when they are stored durably.
    File(u64),
    /// Asks for the source of a rename as an `Upload`.
    SendFile,
    /// May answer any request. An empty message means an ordinary error, such as ENOENT.
    Refused {
        errno: i32,
        message: String,
    },
    /// Something that the operator has to know. As a request it has no answer.
    Warning(String),
    /// The program has to be killed for this reason.
    Stop(String),
}

impl Message {
    pub fn send(&self, to: &mut impl Write) -> io::Result<()> {
        let fields = self.fields();
        let mut bytes = vec![u8::try_from(fields.len()).map_err(|_| ErrorKind::InvalidInput)?];
        for field in fields {
            bytes.extend((field.len() as u32).to_le_bytes());
            bytes.extend(field.as_bytes());
        }
        to.write_all(&bytes)
    }

    pub fn receive(from: &mut impl Read) -> io::Result<Self> {
        let mut count = [0];
        from.read_exact(&mut count)?;
        let field = |_| -> io::Result<String> {
            let mut length = [0; 4];
            from.read_exact(&mut length)?;
            let length = Some(u32::from_le_bytes(length) as usize).filter(|length| *length <= LONGEST_FIELD);
            let mut bytes = vec![0; length.ok_or_else(unexpected)?];
            from.read_exact(&mut bytes)?;
            String::from_utf8(bytes).map_err(|_| unexpected())
        };
        let fields = (0..count[0]).map(field).collect::<io::Result<Vec<_>>>()?;
        Self::parse(&fields.iter().map(String::as_str).collect::<Vec<_>>()).ok_or_else(unexpected)
    }

    fn fields(&self) -> Vec<String> {
        let all = |fields: &[&dyn ToString]| fields.iter().map(|field| field.to_string()).collect();
        // The folder itself is "", so a path outside it is "/".
        let end = |end: &End| end.clone().unwrap_or_else(|| "/".to_owned());
        match self {
            Self::Token(token) => all(&[&"token", token]),
            Self::Open { path, creates } => all(&[&"open", path, creates]),
            Self::Remove(path) => all(&[&"remove", path]),
            Self::Rename {
                from,
                to,
                replaces,
                content,
            } => all(&[&"rename", &end(from), &end(to), replaces, &(*content as u8)]),
            Self::Alias(path) => all(&[&"alias", path]),
            Self::Outside(path) => all(&[&"outside", path]),
            Self::Access(path) => all(&[&"access", path]),
            Self::Verify(name) => all(&[&"verify", name]),
            Self::Attach => all(&[&"attach"]),
            Self::Look(path, purpose) => all(&[&"look", path, &(*purpose as u8)]),
            Self::Fill { id, end } => all(&[&"fill", id, end]),
            Self::RecordLock(id) => all(&[&"record-lock", id]),
            Self::Lock(id) => all(&[&"lock", id]),
            Self::Replace(id) => all(&[&"replace", id]),
            Self::Written { path, inode } => all(&[&"written", path, inode]),
            Self::Directory { path, exists } => all(&[&"directory", path, exists]),
            Self::AwaitFiles => all(&[&"await-files"]),
            Self::FileSignal { is_second } => all(&[&"file-signal", is_second]),
            Self::List => all(&[&"list"]),
            Self::Size { bytes, time } => all(&[&"size", bytes, time]),
            Self::Descriptor => all(&[&"descriptor"]),
            Self::Call => all(&[&"call"]),
            Self::Upload { size, mode, stamp } => all(&[&"upload", size, mode, stamp]),
            Self::Listed([path, name, deleted]) => all(&[&"listed", path, name, deleted]),
            Self::Pass => all(&[&"pass"]),
            Self::Done => all(&[&"done"]),
            Self::Database(parameters) => [&["database".to_owned()], parameters.as_slice()].concat(),
            Self::File(size) => all(&[&"file", size]),
            Self::SendFile => all(&[&"send-file"]),
            Self::Refused { errno, message } => all(&[&"refused", errno, message]),
            Self::Warning(text) => all(&[&"warning", text]),
            Self::Stop(text) => all(&[&"stop", text]),
        }
    }

    fn parse(fields: &[&str]) -> Option<Self> {
        let end = |text: &str| (text != "/").then(|| text.to_owned());
        Some(match *fields {
            ["token", token] => Self::Token(token.to_owned()),
            ["open", path, creates] => Self::Open {
                path: path.to_owned(),
                creates: creates.parse().ok()?,
            },
            ["remove", path] => Self::Remove(path.to_owned()),
            ["rename", from, to, replaces, content] => Self::Rename {
                from: end(from),
                to: end(to),
                replaces: replaces.parse().ok()?,
                content: *[
                    Content::Sqlite,
                    Content::Placeholder,
                    Content::Other,
                    Content::Directory,
                ]
                .get(content.parse::<usize>().ok()?)?,
            },
            ["alias", path] => Self::Alias(path.to_owned()),
            ["outside", path] => Self::Outside(path.to_owned()),
            ["access", path] => Self::Access(path.to_owned()),
            ["verify", name] => Self::Verify(name.to_owned()),
            ["attach"] => Self::Attach,
            ["look", path, purpose] => Self::Look(path.to_owned(), *Purpose::ALL.get(purpose.parse::<usize>().ok()?)?),
            ["fill", id, end] => Self::Fill {
                id: id.parse().ok()?,
                end: end.parse().ok()?,
            },
            ["record-lock", id] => Self::RecordLock(id.parse().ok()?),
            ["lock", id] => Self::Lock(id.parse().ok()?),
            ["replace", id] => Self::Replace(id.parse().ok()?),
            ["written", path, inode] => Self::Written {
                path: path.to_owned(),
                inode: inode.parse().ok()?,
            },
            ["directory", path, exists] => Self::Directory {
                path: path.to_owned(),
                exists: exists.parse().ok()?,
            },
            ["await-files"] => Self::AwaitFiles,
            ["file-signal", is_second] => Self::FileSignal {
                is_second: is_second.parse().ok()?,
            },
            ["list"] => Self::List,
            ["size", bytes, time] => Self::Size {
                bytes: bytes.parse().ok()?,
                time: time.parse().ok()?,
            },
            ["descriptor"] => Self::Descriptor,
            ["call"] => Self::Call,
            ["upload", size, mode, stamp] => Self::Upload {
                size: size.parse().ok()?,
                mode: mode.parse().ok()?,
                stamp: stamp.to_owned(),
            },
            ["listed", path, name, deleted] => Self::Listed([path, name, deleted].map(str::to_owned)),
            ["pass"] => Self::Pass,
            ["done"] => Self::Done,
            ["database", ref parameters @ ..] => Self::Database(parameters.iter().map(|it| (*it).to_owned()).collect()),
            ["file", size] => Self::File(size.parse().ok()?),
            ["send-file"] => Self::SendFile,
            ["refused", errno, message] => Self::Refused {
                errno: errno.parse().ok()?,
                message: message.to_owned(),
            },
            ["warning", text] => Self::Warning(text.to_owned()),
            ["stop", text] => Self::Stop(text.to_owned()),
            _ => return None,
        })
    }
}

/// Copies exactly `size` bytes.
pub fn copy(from: &mut impl Read, to: &mut impl Write, size: u64) -> io::Result<()> {
    match io::copy(&mut from.take(size), to)? == size {
        true => Ok(()),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
}

pub fn unexpected() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "an unexpected message: the program dqlitepy and its libraries may be of different releases",
    )
}
