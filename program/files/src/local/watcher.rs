//! Turns the events of inotify into paths that have to be examined.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlitepy_common::directory::LOCK;
use rustix::fs::inotify::{self, ReadFlags, WatchFlags};

use crate::file::selection::Selection;
use crate::file::tree::{Directory, parent};
use crate::local::index::Index;
use crate::ordering::gate::Gate;

/// So long after its creation, commits also wait for a file that is still open. Some programs close an upload after the commit.
const YOUTH: Duration = Duration::from_secs(2);

/// How thoroughly a path is examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Look {
    /// An unchanged ctime proves an unchanged file.
    Times,
    Content,
    /// Also everything below the path, by its times.
    Tree,
}

pub(crate) type Paths = BTreeMap<PathBuf, Look>;

pub(crate) fn mark(paths: &mut Paths, path: PathBuf, look: Look) {
    let marked = paths.entry(path).or_insert(look);
    *marked = look.max(*marked);
}

pub(crate) fn mark_all(paths: &mut Paths, others: impl IntoIterator<Item: AsRef<Path>>, look: Look) {
    others.into_iter().for_each(|it| mark(paths, it.as_ref().into(), look));
}

pub(crate) fn merge(paths: &mut Paths, others: Paths) {
    others.into_iter().for_each(|(path, look)| mark(paths, path, look));
}

#[derive(Default)]
pub(crate) struct Watcher {
    directories: BTreeMap<i32, PathBuf>,
    young: BTreeMap<PathBuf, Instant>,
    /// The paths that the next commit waits for.
    pub(crate) changed: Paths,
    /// Files that were written, and not closed since.
    pub(crate) open: BTreeSet<PathBuf>,
    /// The same files, also after they were stored, each with whether it was written since `hazards` has looked at it.
    pub(crate) written: BTreeMap<PathBuf, bool>,
    /// Each with whether it is a file, whose events the kernel sends to the directory that it comes from.
    pub(crate) mount_points: Vec<(bool, PathBuf)>,
    /// The watched directories whose file system has ended.
    pub(crate) unmounted: Vec<PathBuf>,
    /// The directories beyond the kernel's limit of watches.
    unwatched: BTreeSet<PathBuf>,
    has_warned: bool,
}

impl Watcher {
    /// Forgets all watches, and takes the whole folder for changed.
    pub(crate) fn restart(&mut self, gate: &Gate) {
        self.unwatch(gate, Path::new(""));
        mark(&mut self.changed, PathBuf::new(), Look::Tree);
    }

    pub(crate) fn watch(&mut self, gate: &Gate, path: &Path, directory: &Directory) -> io::Result<()> {
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let contents = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::ATTRIB;
        match inotify::add_watch(&gate.inotify, directory.path(), names | contents) {
            Ok(watch) => drop(self.directories.insert(watch, path.to_owned())),
            Err(rustix::io::Errno::NOSPC) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    log::warn!(
                        "--files cannot watch all directories, so each commit waits for a scan of the others. What to do: \
                         raise fs.inotify.max_user_watches"
                    );
                }
                self.unwatched.insert(path.to_owned());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Returns whether each change of the folder causes an event.
    pub(crate) fn sees_all(&self) -> bool {
        self.unwatched.is_empty() && !self.mount_points.iter().any(|(is_file, _)| *is_file)
    }

    /// Takes the paths without events for changed. Their examination tries to watch them again.
    pub(crate) fn rescan(&mut self) {
        mark_all(&mut self.changed, std::mem::take(&mut self.unwatched), Look::Tree);
        for (_, path) in self.mount_points.iter().filter(|(is_file, _)| *is_file) {
            mark(&mut self.changed, path.clone(), Look::Times);
        }
    }

    /// Reads at least the events that are queued now. Returns the names that were renamed or deleted.
    pub(crate) fn drain(&mut self, gate: &Gate, selection: &Selection, index: &Index) -> Vec<PathBuf> {
        const SMALLEST_EVENT: u64 = 16;
        let mut vacated = Vec::new();
        gate.raise();
        let mut left = rustix::io::ioctl_fionread(&gate.inotify).unwrap_or(u64::MAX) / SMALLEST_EVENT;
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut reader = inotify::Reader::new(&gate.inotify, &mut buffer);
        let (mut rename, mut has_closed) = (None, false);
        while left > 0 || !reader.is_buffer_empty() {
            let Ok(event) = reader.next() else { break };
            left = left.saturating_sub(1);
            let flags = event.events();
            has_closed |= flags.contains(ReadFlags::CLOSE_WRITE);
            if flags.contains(ReadFlags::MOVED_FROM) {
                rename = Some(event.cookie());
            } else if flags.contains(ReadFlags::MOVED_TO) && rename != Some(event.cookie()) {
                // An earlier call may have read the first half of this rename, so any name may be its source.
                vacated.push(PathBuf::new());
            }
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                mark(&mut self.changed, PathBuf::new(), Look::Tree);
                vacated.push(PathBuf::new());
            } else if flags.contains(ReadFlags::UNMOUNT) {
                self.unmounted.extend(self.directories.remove(&event.wd()));
            } else if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            } else if let (Some(directory), Some(name)) = (self.directories.get(&event.wd()), event.file_name()) {
                let path = directory.join(OsStr::from_bytes(name.to_bytes()));
                // The kernel names a file of O_TMPFILE after its inode, also when it has got a link.
                let inode = name
                    .to_str()
                    .ok()
                    .and_then(|name| name.strip_prefix('#')?.parse::<u64>().ok());
                for name in inode.into_iter().flat_map(|inode| index.names_of(inode)) {
                    self.note(gate, name.to_path_buf(), flags);
                }
                if !selection.excludes(&path) {
                    if flags.intersects(ReadFlags::MOVED_FROM | ReadFlags::DELETE) {
                        vacated.push(path.clone());
                    }
                    self.note(gate, path, flags);
                }
            }
        }
        // The events of a file keep the name under which it was opened, also if only a new link is left.
        mark_all(&mut self.changed, self.young.keys().filter(|_| has_closed), Look::Times);
        // Only now, because the events may have waited through a long round.
        self.young.retain(|_, created| created.elapsed() < YOUTH);
        vacated
    }

    /// Ends the watches of a directory and of those below it.
    pub(crate) fn unwatch(&mut self, gate: &Gate, path: &Path) {
        self.directories.retain(|watch, directory| {
            let is_below = directory.starts_with(path);
            if is_below {
                let _ = inotify::remove_watch(&gate.inotify, *watch);
            }
            !is_below
        });
    }

    fn note(&mut self, gate: &Gate, path: PathBuf, flags: ReadFlags) {
        if flags.contains(ReadFlags::ISDIR | ReadFlags::MOVED_FROM) {
            // If the directory is still in the folder, it is watched anew under its new name.
            self.unwatch(gate, &path);
        }
        if path.ends_with(LOCK) && flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            // The files that were copied before it are a node's.
            mark(&mut self.changed, parent(&path).to_owned(), Look::Tree);
        }
        let look = if flags.contains(ReadFlags::ATTRIB) || flags.contains(ReadFlags::ISDIR | ReadFlags::MODIFY) {
            Look::Times
        } else if flags.contains(ReadFlags::ISDIR) {
            Look::Tree
        } else {
            Look::Content
        };
        if flags == ReadFlags::CREATE {
            self.young.insert(path.clone(), Instant::now());
        } else if flags == ReadFlags::CLOSE_WRITE {
            self.young.remove(&path);
            self.open.remove(&path);
            self.written.remove(&path);
        } else if flags == ReadFlags::MODIFY && !self.young.contains_key(&path) {
            self.written.insert(path.clone(), true);
            self.open.insert(path);
            return;
        }
        mark(&mut self.changed, path, look);
    }
}
