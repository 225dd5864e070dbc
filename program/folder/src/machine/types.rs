//! The inputs and outputs of the state machine.

use crate::protocol::Content;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Somebody looks at the file, or reads it.
    Look,
    /// A program opens the file to write it.
    Write,
    /// A SQLite opens the database.
    Open {
        creates: bool,
    },
    /// The file may be a new or changed SQLite file.
    Import,
    Remove,
    /// A copy over a database is a rename of the finished copy.
    Rename {
        replaces: bool,
        content: Content,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    /// The request's path and a rename's target, if they are replicated.
    pub(crate) place: Option<Place>,
    pub(crate) target: Option<Place>,
    pub(crate) upload: Upload,
}

/// Whether the request's SQLite file has been copied into a database that has no path yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upload {
    Wanted,
    Ready,
    /// It is incomplete or damaged, or does not fit.
    Rejected,
}

/// A path in the catalog and on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) path: String,
    pub(crate) entry: Option<Entry>,
    pub(crate) file: File,
    pub(crate) has_parent: bool,
    /// A process has the file open for writing, or locked.
    pub(crate) is_busy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) is_used: bool,
    /// It is unused, and this host has imported it.
    pub(crate) follows_file: bool,
    /// A start has found its source, so that is kept as an original.
    pub(crate) is_installed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum File {
    Missing,
    Empty,
    /// The placeholder that this process has placed for the entry.
    Placeholder,
    /// Any other placeholder of this path.
    Outdated,
    /// The placeholder of another path.
    Stray,
    /// The placeholder of another cluster.
    Foreign,
    /// The unchanged source of the entry.
    Source,
    /// The unchanged source of a database that has been deleted or renamed.
    FormerSource {
        name: String,
        is_installed: bool,
    },
    /// Any other file that begins like a SQLite file.
    Sqlite,
    /// An ordinary file, and whether it has the size of a database.
    Other {
        has_pages: bool,
    },
    Directory,
    /// Something that is never touched, such as a symbolic link or an excepted file.
    Obstacle,
}

impl Place {
    /// Returns whether the file is the source of an unused database, changed or not.
    pub(super) fn has_source(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.follows_file)
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.is_installed)
    }

    pub(crate) fn deletion(&self) -> Vec<Edit> {
        self.entry
            .iter()
            .map(|entry| Edit::Delete(entry.name.clone()))
            .collect()
    }

    pub(super) fn publication(&self, is_used: bool) -> Edit {
        Edit::Publish {
            path: self.path.clone(),
            is_used,
            is_installed: !is_used && self.is_installed(),
        }
    }
}

/// A change of the catalog. A single text is a database's name, except in `Create`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// Gives the path a new, empty database.
    Create(String),
    /// Gives the path the uploaded database.
    Publish {
        path: String,
        is_used: bool,
        is_installed: bool,
    },
    /// If the source is on this host, it becomes an ordinary file.
    Delete(String),
    Move {
        name: String,
        to: String,
    },
    Use(String),
}

/// A single text is a path, except in `Forget`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Commit(Vec<Edit>),
    /// Puts the placeholder of the path's database in place of the file.
    Place(String),
    Unlink(String),
    /// Gives a source a second name that ends in `.original`.
    Keep(String),
    /// Does the same for a file whose content the cluster lacks, and warns of that.
    SetAside(String),
    /// Records that the source of this database is gone.
    Forget(String),
    /// Lets the program make its own call, so that the kernel checks its rights and names.
    Call,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Observe and decide again.
    Again,
    /// Do the same after uploading the request's file.
    Upload,
    /// Write the entry's database to the target, and delete it.
    MoveOut,
    /// No database is involved.
    Pass,
    Done,
    /// The request concerns the entry's database.
    Database,
    Refuse(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Missing,
    Exists,
    IsDirectory,
    NotDirectory,
    NotEmpty,
    /// A directory would move into itself.
    Inside,
    /// A directory of databases would leave the replicated paths.
    Leaves,
    Busy,
    Hidden,
    Stray,
    Foreign,
    Encrypted,
    /// A placeholder would replace a database.
    NoData,
    Rejected,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    pub(crate) outcome: Outcome,
}

impl Plan {
    pub(super) fn new(steps: Vec<Step>, outcome: Outcome) -> Self {
        Self { steps, outcome }
    }
}

impl From<Outcome> for Plan {
    fn from(outcome: Outcome) -> Self {
        Self::new(Vec::new(), outcome)
    }
}

impl From<Reason> for Plan {
    fn from(reason: Reason) -> Self {
        Outcome::Refuse(reason).into()
    }
}

pub(crate) struct DirectoryState {
    pub(crate) exists: bool,
    pub(crate) has_databases: bool,
    /// It has or has had databases, so the other hosts have it too.
    pub(crate) is_shared: bool,
    pub(crate) target: Target,
}

/// The new path of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// Databases there would not be replicated.
    Outside,
    Free,
    Refused(Reason),
}
