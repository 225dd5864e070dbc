//! Connects the folder to the replication of its ordinary files (docs/internals/files.md).

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlitepy_base::failure;

use crate::client::Client;
use crate::folder::Folder;
use crate::guard::Guard;
use crate::host::lock;
use crate::machine::Request;
use crate::protocol::{self, Message};
use crate::refusal::{Answer, Refusal};
use crate::requests::perform_at;
use crate::rule::Rule;
use crate::{fence, plain};

/// Holds a commit back until the files that were closed before it are stored.
pub trait Barrier: Send + Sync {
    /// Blocks until then. An error names the file that cannot be stored, and the commit has to fail.
    fn wait(&self) -> Result<(), String>;

    /// Waits likewise, and stores the old and the new path of a directory that is about to move, or that none is.
    fn announce_rename(&self, paths: Option<[&str; 2]>) -> Result<(), String>;

    /// Returns for how long the oldest call that still waits has done so.
    fn longest_wait(&self) -> Duration;

    /// Returns two descriptors. If neither is readable, tested in this order, `wait` is not needed.
    fn signals(&self) -> [BorrowedFd<'_>; 2];
}

/// Tells which paths of the folder are databases.
pub struct Databases(pub(crate) Arc<Folder>, pub(crate) Arc<Guard>);

impl Databases {
    pub fn rule(&self) -> &Rule {
        &self.0.rule
    }

    pub fn has(&self, path: &Path) -> bool {
        let knows = || path.to_str().is_some_and(|path| self.0.knows(path));
        knows() || {
            // A rename may be under way.
            let _right = self.0.change();
            knows()
        }
    }

    /// Returns whether the cluster has databases below a directory.
    pub fn are_below(&self, directory: &str) -> failure::Result<bool> {
        Ok(!self.0.catalog.below(directory)?.is_empty())
    }

    /// Returns whether a file with these first bytes is a placeholder, or a copy of one.
    pub fn is_placeholder(beginning: &[u8]) -> bool {
        let rest = beginning.strip_prefix(protocol::SQLITE_HEADER);
        rest.is_some_and(|rest| rest.starts_with(b"\ndqlitepy placeholder"))
    }

    /// Imports a SQLite file now. Returns false if it is being written. Otherwise `has` tells whether it was accepted.
    pub fn import(&self, path: &Path, fence: &str) -> failure::Result<bool> {
        let folder = &*self.0;
        let Some(path) = path.to_str().filter(|path| folder.covers(path)) else {
            return Ok(true);
        };
        // Its writer may be a SQLite that bypasses the library.
        self.1.catch_up();
        if folder.alarms.reason_to_stop().is_some() {
            return Ok(false);
        }
        let stamp = plain::stamp(&folder.rule.path(path));
        match fence::scope(fence, || perform_at(folder, Request::Import, path)) {
            Err(refusal) if refusal.error.is_transient() => Err(refusal.error),
            _ if folder.knows(path) => Ok(true),
            Err(_) if stamp == plain::stamp(&folder.rule.path(path)) => {
                log::info!("{path:?} is no usable database, so --files replicates it as an ordinary file");
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Applies the other hosts' changes of databases and their directories.
    pub fn refresh(&self) {
        self.0.refresh();
    }
}

/// Calls `answer`. The databases and the files of a directory move in two commits, so such a rename is on record meanwhile.
pub(crate) fn around_rename<T>(
    barrier: Option<&Arc<dyn Barrier>>,
    folder: &Folder,
    paths: [Option<&str>; 2],
    answer: impl FnOnce() -> Answer<T>,
) -> Answer<T> {
    static RENAMING: Mutex<()> = Mutex::new(());
    let (Some(barrier), [Some(from), Some(to)]) = (barrier, paths) else {
        return answer();
    };
    if !folder
        .known_paths()
        .iter()
        .any(|path| Path::new(path).starts_with(from))
    {
        return answer();
    }
    let _turn = lock(&RENAMING);
    let reply = barrier
        .announce_rename(Some([from, to]))
        .map_or_else(|text| Err(Refusal::new(libc::EIO, text)), |()| answer());
    // After a failure the record stays until the files have followed.
    let _ = barrier.announce_rename(None);
    reply
}

fn refused(message: String) -> Message {
    Message::Refused {
        errno: libc::EIO,
        message,
    }
}

/// Answers `AwaitFiles` and `FileSignal`.
pub(crate) fn answer(barrier: Option<&Arc<dyn Barrier>>, request: &Message, mut client: Client<'_>) -> io::Result<()> {
    let barrier = barrier.ok_or_else(protocol::unexpected)?;
    if let Message::FileSignal { is_second } = request {
        let signal = barrier.signals()[usize::from(*is_second)];
        return client.send_descriptor(File::from(signal.try_clone_to_owned()?));
    }
    barrier
        .wait()
        .map_or_else(refused, |()| Message::Done)
        .send(&mut client.0)
}
