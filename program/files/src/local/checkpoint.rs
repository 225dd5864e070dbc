//! Flushes the folder now and then. After a boot, a host neither reads its resting files nor takes their edits for damage.
//!
//! Each changed file is synced by itself. `syncfs` would wait for all other writers of the disk, and a process cannot end while
//! one of its threads is in that call.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlitepy_folder::lock;

use crate::file::tree::{Directory, tolerate};
use crate::local::index::Index;
use crate::ordering::busy::Busy;

/// The kernel writes changed pages back at about this age anyway.
const PAUSE: Duration = Duration::from_secs(30);
/// A stop begins no further sync after this time. The files then keep counting as unflushed.
const LONGEST_AT_STOP: Duration = Duration::from_secs(5);

/// Paths, each with the inode that was synced there, if any.
type Synced = Vec<(Arc<Path>, Option<u64>)>;

#[derive(Default)]
pub(crate) struct Checkpoints {
    began: Option<Instant>,
    running: Option<JoinHandle<io::Result<Synced>>>,
    /// The disk has lost a write. Linux reports that once, so a later sync would succeed without the data.
    has_lost_writes: bool,
}

impl Checkpoints {
    /// Does not wait for the folder's disk. Call it only while the index has all but the latest changes of the folder.
    pub(crate) fn advance(&mut self, root: &Directory, index: &mut Index, busy: &Mutex<Busy>) {
        if let Some(synced) = self.take_result() {
            // After a failure the files keep counting as unflushed.
            let _ = complete(index, busy, synced, false);
            self.began = None;
        }
        let is_due = !self.has_lost_writes && self.began.get_or_insert_with(Instant::now).elapsed() >= PAUSE;
        if is_due && self.running.is_none() && (index.awaits_flush() || lock(busy).awaits_flush()) {
            index.begin_flush();
            let (root, paths) = (root.0.try_clone().map(Directory), index.unflushed());
            self.running = thread::Builder::new()
                .name("run-files-flush".to_owned())
                .spawn(move || flush(&root?, &paths, Duration::MAX))
                .ok();
            self.began = None;
        }
    }

    /// Makes the last checkpoint, when the program has ended and all of its changes are stored.
    pub(crate) fn conclude(&mut self, root: &Directory, index: &mut Index, busy: &Mutex<Busy>) -> io::Result<()> {
        lock(busy).end();
        index.begin_flush();
        let synced = flush(root, &index.unflushed(), LONGEST_AT_STOP)?;
        self.take_result();
        if self.has_lost_writes {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        complete(index, busy, synced, true)
    }

    /// Returns what the running flush has synced, once it has succeeded.
    fn take_result(&mut self) -> Option<Synced> {
        let result = self.running.take_if(|it| it.is_finished())?.join().ok()?;
        if let Err(error) = &result
            && matches!(error.raw_os_error(), Some(libc::EIO | libc::ENOSPC | libc::EDQUOT))
        {
            self.has_lost_writes = true;
            log::warn!(
                "the folder's disk has failed a sync: {error}. What to do: check the disk and reboot this host, which then \
                 repairs its files from the cluster"
            );
        }
        result.ok()
    }
}

fn complete(index: &mut Index, busy: &Mutex<Busy>, synced: Synced, is_final: bool) -> io::Result<()> {
    // First, because a file may rest only once its next change would be noted.
    lock(busy).expire(is_final, index.inodes())?;
    for (path, inode) in synced {
        // A file that was not at its path waits for the next flush.
        if let Some(known) = index
            .get(&path)
            .filter(|it| index.is_unflushed(&path) && Some(it.inode) != inode)
        {
            index.set(&path, Some(known));
        }
    }
    index.end_flush();
    index.save();
    index.sync()
}

/// Syncs these paths, and the directories that lead to them.
pub(crate) fn flush(root: &Directory, paths: &[Arc<Path>], limit: Duration) -> io::Result<Synced> {
    let began = Instant::now();
    let paths: BTreeSet<_> = paths.iter().flat_map(|path| path.ancestors()).collect();
    let sync = |path: &Path| match began.elapsed() < limit {
        true => Ok((path.into(), sync_path(root, path)?)),
        false => Err(ErrorKind::TimedOut.into()),
    };
    paths.into_iter().rev().map(sync).collect()
}

/// Returns the inode that was synced, or None if the path is missing or may not be read.
pub(crate) fn sync_path(root: &Directory, path: &Path) -> io::Result<Option<u64>> {
    let opened = match (!path.as_os_str().is_empty()).then(|| root.find(path)) {
        None => root.0.try_clone(),
        Some(Ok(Some((place, found)))) if found.is_file() || found.is_dir() => place.open(false),
        // A symbolic link reaches the disk with its directory.
        Some(Ok(other)) => return Ok(other.map(|(_, found)| found.ino())),
        Some(Err(error)) => Err(error),
    };
    let Some(file) = tolerate(&[libc::ENOENT, libc::EACCES, libc::EPERM], opened)? else {
        return Ok(None);
    };
    // Some file systems have nothing to sync.
    tolerate(&[libc::EINVAL, libc::EROFS], file.sync_all())?;
    Ok(Some(file.metadata()?.ino()))
}
