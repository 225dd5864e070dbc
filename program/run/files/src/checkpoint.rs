//! Flushes the folder now and then, so that a host need not read its resting files after a boot.

use std::fs::File;
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::entry::now;
use crate::index::Index;
use crate::volumes::mount_points;

/// The mount flushes a file's ctime before it writes, unless it has written the file within this time.
pub(crate) const RECENT: Duration = Duration::from_secs(10);
/// The kernel writes changed pages back at about this age anyway.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Checkpoints {
    began: Option<Instant>,
    /// Returns the ctime below which files are on the disk.
    running: Option<JoinHandle<Option<i64>>>,
}

impl Checkpoints {
    /// Never blocks. Call it only while no program writes the folder without the mount.
    pub(crate) fn advance(&mut self, root: &File, path: &Path, index: &mut Index) {
        if let Some(Ok(Some(flushed))) = self.running.take_if(|it| it.is_finished()).map(JoinHandle::join) {
            index.flushed = flushed;
            index.save();
        }
        let is_due = self.began.get_or_insert_with(Instant::now).elapsed() >= PAUSE;
        if is_due && self.running.is_none() && index.newest >= index.flushed {
            let (root, flushed) = (root.try_clone(), now() - 2 * RECENT.as_nanos() as i64);
            // The call would miss the file systems that are mounted inside.
            let root = root.ok().filter(|_| mount_points(path).is_empty());
            let flush = move || rustix::fs::syncfs(root?).ok().map(|()| flushed);
            self.running = thread::Builder::new()
                .name("run-files-flush".to_owned())
                .spawn(flush)
                .ok();
            self.began = None;
        }
    }
}
