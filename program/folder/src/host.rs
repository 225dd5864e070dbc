//! What the folder needs from the process that serves it: options, the node's state, and a receiver of events.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlitepy_base::failure::Result;

pub struct Options {
    /// The address of this host's node.
    pub address: String,
    /// The hosts that compare their files at the first start, this one included.
    pub listed: Vec<String>,
    /// The host whose files count where the hosts' files differ.
    pub import_from: Option<String>,
    /// Sets a local SQLite file aside if the cluster has a database for its path.
    pub keep_cluster: bool,
    /// Tells whether the host with this data directory has last replicated a path as an ordinary file.
    pub was_ordinary_file: Option<fn(&std::path::Path, &str) -> bool>,
    /// Another host runs the only instance of the program, so this host's files must change no database.
    pub is_waiting: bool,
    pub keep_deleted: Duration,
    /// The patterns of `--files`.
    pub files: crate::rule::Patterns,
    /// The extension's settings besides the database's name: keys and values in turn.
    pub extension: Vec<String>,
}

/// The progress of the folder.
pub enum Event<'a> {
    /// The start hashes and imports files, which may take long.
    Examining,
    /// The start waits for other hosts. The text begins with "for".
    Waiting(&'a str),
    Exported(&'a Path),
    /// `Served::reason_to_stop` has a reason now.
    MustStop,
}

/// Any thread may call these functions.
pub trait Host: Send + Sync {
    fn report(&self, event: Event<'_>);

    /// Ends waits, copies and the folder's threads when it returns true.
    fn is_stopping(&self) -> bool;

    /// Returns the leader's address, or fails after a few seconds.
    fn leader(&self) -> Result<String>;
}

/// Locks a mutex even if it is poisoned: the lists stay valid after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
