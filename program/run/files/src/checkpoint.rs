//! Flushes the folder now and then. After a boot, a host neither reads its resting files nor takes their edits for damage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlitepy_folder::lock;
use rustix::fs::syncfs;

use crate::busy::Busy;
use crate::index::Index;
use crate::selection::Selection;
use crate::tree::Directory;
use crate::volumes::mount_points;

/// The kernel writes changed pages back at about this age anyway.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Checkpoints {
    began: Option<Instant>,
    running: Option<JoinHandle<io::Result<()>>>,
}

impl Checkpoints {
    /// Does not wait for the folder's disk. Call it only while the index has all but the latest changes of the folder.
    pub(crate) fn advance(&mut self, root: &Directory, selection: &Selection, index: &mut Index, busy: &Mutex<Busy>) {
        if let Some(Ok(Ok(()))) = self.running.take_if(|it| it.is_finished()).map(JoinHandle::join) {
            // After a failure the files keep counting as unflushed.
            let _ = complete(index, busy, false);
            self.began = None;
        }
        let is_due = self.began.get_or_insert_with(Instant::now).elapsed() >= PAUSE;
        if is_due && self.running.is_none() && (index.awaits_flush() || lock(busy).awaits_flush()) {
            index.begin_flush();
            let (root, volumes) = (root.0.try_clone().map(Directory), volumes(selection));
            self.running = thread::Builder::new()
                .name("run-files-flush".to_owned())
                .spawn(move || flush(&root?, &volumes))
                .ok();
            self.began = None;
        }
    }
}

/// Makes the last checkpoint, when the program has ended and all of its changes are stored.
pub(crate) fn conclude(
    root: &Directory,
    selection: &Selection,
    index: &mut Index,
    busy: &Mutex<Busy>,
) -> io::Result<()> {
    lock(busy).end();
    index.begin_flush();
    flush(root, &volumes(selection))?;
    complete(index, busy, true)
}

fn complete(index: &mut Index, busy: &Mutex<Busy>, is_final: bool) -> io::Result<()> {
    // First, because a file may rest only once its next change would be noted.
    lock(busy).expire(is_final, index.inodes())?;
    index.end_flush();
    index.save();
    index.sync()
}

fn volumes(selection: &Selection) -> Vec<PathBuf> {
    let points = mount_points(&selection.root).into_iter();
    points.filter(|path| !selection.excludes(path)).collect()
}

fn flush(root: &Directory, volumes: &[PathBuf]) -> io::Result<()> {
    let flush_volume = |path: &Path| match root.find(path)? {
        Some((place, found)) if found.is_dir() || found.is_file() => Ok(syncfs(place.open(false)?)?),
        _ => Ok(()),
    };
    syncfs(&root.0)?;
    volumes.iter().try_for_each(|path| flush_volume(path))
}
