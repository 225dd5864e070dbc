//! Suspends a path while the volume that has its stored files is not visible there. The host neither publishes nor places
//! anything below such a path, because no difference there is the program's work.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy_base::failure::{Cause, Failure, Result};

use crate::file::entry::Known;
use crate::file::tree::{parent, parents};
use crate::file::volumes::{Mounted, Volume, fingerprint, mount_points, mounted_on_top};
use crate::local::replica::Replica;
use crate::local::watcher::{Look, mark};

const LATE: &str = "it was mounted after run started, and with --mount a volume has to be there before";
pub(crate) const SUSPENDED: &str = "a mount or an unmount has hidden the stored files there";
const REMEDY: &str = "What to do: bring the former volume back, or restart `dqlitepy run`";
/// How often the mount table is read before a volume that it lists, but that is not at its path, counts as covered.
const MOST_SEARCHES: usize = 32;

#[derive(Default)]
pub(crate) struct Mounts {
    /// The volumes in the folder at the last look.
    present: Mounted,
    /// The volumes that have come or gone at stored files, each with the suspended path and whether it has gone.
    switches: BTreeMap<Volume, (PathBuf, bool)>,
    /// What the index knew of the suspended files. It saves sending them again when their volume is back.
    hidden: Vec<(Arc<Path>, Known)>,
    /// A volume that lies on top of the mount, so that this host sees none of its files.
    on_top: Option<PathBuf>,
    /// A volume has come or gone since the round began.
    pub(crate) has_switched: bool,
    /// This process has found other volumes than the program had last, and has not been active since.
    pub(crate) are_others: bool,
}

impl Mounts {
    pub(crate) fn suspended(&self) -> impl Iterator<Item = &PathBuf> {
        self.switches.values().map(|(path, _)| path)
    }

    pub(crate) fn suspends(&self, path: &Path) -> bool {
        self.suspended().any(|point| path.starts_with(point))
    }

    pub(crate) fn suspends_any(&self) -> bool {
        !self.switches.is_empty()
    }
}

impl Replica {
    /// Takes the volumes as they are, and compares them with those that the index has recorded.
    pub(crate) fn accept_volumes(&mut self) {
        let listed = mount_points(&self.selection.root);
        self.mounts = Mounts {
            present: self.find_volumes(&listed),
            ..Mounts::default()
        };
        self.mounts.are_others = match self.index.volumes {
            0 => listed.len() < self.index.volume_count.into(),
            recorded => recorded != self.fingerprint(),
        };
    }

    /// Records the volumes on which the program is about to run.
    pub(crate) fn record_volumes(&mut self) {
        self.index.volume_count = count(&mount_points(&self.selection.root));
        (self.index.volumes, self.mounts.are_others) = (self.fingerprint(), false);
    }

    /// Covers the volumes that have stored files, also while they are gone.
    pub(crate) fn fingerprint(&self) -> u64 {
        let Mounts { present, switches, .. } = &self.mounts;
        let gone = switches.iter().filter(|(_, (_, has_gone))| *has_gone);
        let stayed = present
            .iter()
            .filter(|(it, path)| !switches.contains_key(&it.identity()) && self.stored_path(it, path).is_some());
        fingerprint(gone.map(|it| it.0).chain(stayed.map(|it| it.0)))
    }

    fn find_volumes(&self, points: &BTreeSet<PathBuf>) -> Mounted {
        let points = points.iter().filter(|path| !self.selection.excludes(path));
        points
            .filter_map(|path| Some((Volume::at(&self.root, path)?, path.clone())))
            .collect()
    }

    /// Returns the path of a mount point in the index, if it has stored files. A directory above it may have been renamed.
    fn stored_path(&self, volume: &Volume, path: &Path) -> Option<PathBuf> {
        let (above, name) = &volume.point;
        let others = self.index.names_of(*above).filter(|_| parents(path).next().is_some());
        let mut paths = [path.to_owned()].into_iter().chain(others.map(|it| it.join(name)));
        // An empty file may only serve as the mount point.
        paths.find(|path| {
            self.index
                .tree(path)
                .any(|(inner, it)| *inner != **path || it.entry.content.size != 0)
        })
    }

    /// Suspends and resumes paths. Adds those at which a volume has come or gone to the renamed and deleted ones in `vacated`.
    pub(super) fn follow_volumes(&mut self, has_new_table: bool, vacated: &mut Vec<PathBuf>) {
        let before = BTreeSet::from_iter(self.mounts.suspended().cloned());
        let points = match has_new_table || !self.watcher.unmounted.is_empty() {
            true => self.compare_volumes(),
            false => Vec::new(),
        };
        self.forget_removed_points(vacated);
        for point in points {
            self.watcher.unwatch(&self.gate, &point);
            // A bind mount shares its watches with its source, which may be anywhere in the folder.
            mark(&mut self.watcher.changed, PathBuf::new(), Look::Tree);
            self.mounts.has_switched = true;
            vacated.push(point);
        }
        let after = BTreeSet::from_iter(self.mounts.suspended().cloned());
        for point in after.difference(&before) {
            let shown = self.display(point);
            log::warn!("{shown} is not replicated at present: {SUSPENDED}. {REMEDY}");
            // Another file system may use the same numbers for its inodes.
            for (path, known) in Vec::from_iter(self.index.tree(point).filter(|it| it.1.inode != 0)) {
                self.index.set(&path, Some(Known::unplaced(known.entry)));
                self.mounts.hidden.push((path, known));
            }
        }
        for point in before.difference(&after) {
            log::info!("{} is replicated again", self.display(point));
            mark(&mut self.watcher.changed, point.clone(), Look::Tree);
            for (path, known) in std::mem::take(&mut self.mounts.hidden) {
                if self.mounts.suspends(&path) {
                    self.mounts.hidden.push((path, known));
                } else if self.index.get(&path).is_some_and(|it| it.entry == known.entry) {
                    self.index.set(&path, Some(known));
                }
            }
        }
    }

    /// Returns the paths at which a volume has come or gone since the last call.
    fn compare_volumes(&mut self) -> Vec<PathBuf> {
        if self.is_mounted {
            let mut volumes = mounted_on_top(&self.selection.root).into_iter();
            self.mounts.on_top = volumes.find(|path| path.as_os_str().is_empty() || !self.selection.excludes(path));
        }
        let former = std::mem::take(&mut self.mounts.present);
        let (mut listed, mut present) = (BTreeSet::new(), Mounted::new());
        // The kernel does not report a rename above a mount point, which may just have hidden a volume from the search.
        for _ in 0..MOST_SEARCHES {
            listed = mount_points(&self.selection.root);
            present = self.find_volumes(&listed);
            if present.len() == listed.len() || former.keys().all(|it| present.contains_key(it)) {
                break;
            }
        }
        *self.gate.volumes.has_changed() |= listed != mount_points(&self.selection.root);
        self.watcher.mount_points = Vec::from_iter(present.iter().map(|(it, path)| (it.is_file, path.clone())));
        let (ended, mut points) = (std::mem::take(&mut self.watcher.unmounted), Vec::new());
        for (volumes, others, has_gone) in [(&former, &present, true), (&present, &former, false)] {
            for (volume, path) in volumes {
                if others.contains_key(volume) && !ended.contains(path) {
                    continue;
                }
                let (identity, stored) = (volume.identity(), self.stored_path(volume, path));
                points.extend(stored.iter().chain([path]).cloned());
                match (self.mounts.switches.get(&identity), stored) {
                    (Some((point, true)), _)
                        if has_gone || !volume.is_recognizable() || self.is_outdated(point, path) => {}
                    (Some(_), _) => drop(self.mounts.switches.remove(&identity)),
                    (None, Some(stored)) => drop(self.mounts.switches.insert(identity, (stored, has_gone))),
                    (None, None) => {}
                }
                self.index.volume_count = self.index.volume_count.max(count(&listed));
            }
        }
        self.mounts.present = present;
        [points, ended].concat()
    }

    /// Returns true if the volume at `place` is older than a stored file below `point`. A disk's snapshot has the disk's identity.
    fn is_outdated(&self, point: &Path, place: &Path) -> bool {
        let inner = Vec::from_iter(self.mounts.suspended().filter(|it| !point.starts_with(it)));
        let hidden = BTreeMap::from_iter(self.mounts.hidden.iter().map(|(path, known)| (path, known)));
        let mut files = (self.index.tree(point))
            .filter(|(path, known)| !known.entry.is_directory() && !inner.iter().any(|other| path.starts_with(other)));
        files.any(|(path, known)| {
            let visible = PathBuf::from_iter(place.iter().chain(path.iter().skip(point.iter().count())));
            // The program's deletion of a file has changed the directory above it, but a snapshot's directory is older.
            let found = visible.ancestors().find_map(|it| self.root.find(it).ok().flatten());
            found.is_none_or(|(_, found)| hidden.get(&path).map_or(known, |it| **it).is_later_than(&found))
        })
    }

    /// Takes the removal of a mount point for the deletion of its files. The rename of a directory above it deletes nothing.
    fn forget_removed_points(&mut self, vacated: &[PathBuf]) {
        for (volume, (path, _)) in self.mounts.switches.clone() {
            let is_missing = || {
                let above = self.root.open(parent(&path)).ok().flatten();
                let above = above.filter(|it| it.0.metadata().is_ok_and(|it| it.ino() == volume.point.0));
                above.is_some_and(|it| matches!(it.place(&path).status(), Ok(None)))
            };
            let is_outermost = self.mounts.suspends(&path) && !self.mounts.suspends(parent(&path));
            if is_outermost && (vacated.contains(&path) || is_missing()) {
                let shown = self.display(&path);
                log::warn!("the mount point {shown} was removed, so this host takes its files for deleted");
                self.mounts.switches.retain(|_, (other, _)| !other.starts_with(&path));
            }
        }
    }

    /// Returns why the active host cannot store what is visible on a volume.
    pub(crate) fn volume_problem(&self) -> Option<String> {
        let problem = |path, reason: &str| format!("{} cannot be stored: {reason}", self.display(path));
        let shown = self.mounts.suspended().find(|point| self.shows_files(point));
        let suspended = shown.map(|point| problem(point, &format!("{SUSPENDED}. {REMEDY}")));
        suspended.or_else(|| Some(problem(self.mounts.on_top.as_ref()?, LATE)))
    }

    /// Returns true if a mount point has anything that `--files` selects. Stored directories do not count, because the folder
    /// creates them again for the placeholders of its databases.
    fn shows_files(&self, point: &Path) -> bool {
        let mut paths = vec![(point.to_owned(), true)];
        while let Some((path, is_directory)) = paths.pop() {
            let is_stored_directory = self.index.get(&path).is_some_and(|it| it.entry.is_directory());
            let counts = |found: Metadata| !(found.is_dir() && is_stored_directory);
            if self.covers(&path) && self.find(&path).ok().flatten().is_some_and(|(_, found)| counts(found)) {
                return true;
            }
            match is_directory.then(|| self.root.children(&path)) {
                Some(Ok(names)) => paths.extend(names.into_iter().filter(|it| !self.selection.excludes(&it.0))),
                Some(Err(_)) if self.covers(&path) => return true,
                _ => {}
            }
        }
        false
    }

    /// Fails while a path is suspended. A host that is not active then leaves its whole folder as it is.
    pub(crate) fn require_volumes(&mut self) -> Result<()> {
        let has_new_table = *self.gate.volumes.has_changed();
        if has_new_table || self.mounts.suspends_any() {
            self.drain();
        }
        self.mounts.suspended().next().map_or(Ok(()), |point| {
            let shown = self.display(point);
            let message = format!("{shown} cannot be brought up to date: {SUSPENDED}. {REMEDY}");
            Err(Failure::with_cause(Cause::Internal, message))
        })
    }
}

fn count(points: &BTreeSet<PathBuf>) -> u8 {
    points.len().try_into().unwrap_or(u8::MAX)
}
