//! Stores the present state of some paths. The other hosts see all of a round or nothing, so a renamed file is never missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dqlitepy_base::failure::Result;
use dqlitepy_folder::lock;

use crate::file::entry::{Content, Entry, Known, SECOND, changed, now};
use crate::file::kinds::{companions, is_sqlite};
use crate::file::patch::CHUNK;
use crate::file::tree::{Place, parent, parents};
use crate::local::replica::suspension::SUSPENDED;
use crate::local::replica::{Attempt, Fault, Replica};
use crate::local::watcher::{Look, Paths, mark, mark_all, merge};
use crate::ordering::order::{Pause, file_id, shape};
use crate::publish::cut::Cut;
use crate::publish::suspects::Suspects;
use crate::publish::upload::{Base, Upload};
use crate::publish::writer::Writer;

/// How often a round follows files that are renamed while it looks for them.
const MOST_PURSUITS: usize = 32;
/// How long the import of a SQLite file waits, unless a commit does. A writer without the library may be about to rename it.
const QUIET: u64 = 2 * SECOND as u64;

pub(crate) struct Round<'a> {
    replica: &'a mut Replica,
    writer: &'a mut Writer,
    /// The upload of a large open file. The round ends it if it meets that file.
    background: &'a mut Option<(PathBuf, Upload)>,
    /// Is set if the mount is paused during the round.
    pub(crate) cut: Option<&'a mut Cut>,
    /// Is set if the program runs without that pause.
    pub(crate) suspects: Option<&'a mut Suspects>,
    staged: BTreeMap<PathBuf, Option<Known>>,
    /// What has been sent of the files that may turn up under another name, by their inodes.
    sent: BTreeMap<u64, Content>,
    /// The paths whose file was gone or replaced.
    missed: BTreeSet<PathBuf>,
    /// The inodes of changed files with other names. The kernel reports only the name that was used.
    aliased: BTreeSet<u64>,
    /// The files beside those that were offered to the folder.
    companions: Vec<PathBuf>,
    pub(crate) report: Report,
}

#[derive(Default)]
pub(crate) struct Report {
    /// All paths that the round has taken on.
    pub(crate) taken: Paths,
    /// Those that could not be read, with the reasons.
    pub(crate) failed: BTreeMap<PathBuf, String>,
    /// The size and the path of the largest changed file.
    pub(crate) largest: Option<(u64, PathBuf)>,
}

impl<'a> Round<'a> {
    pub(crate) fn new(
        replica: &'a mut Replica,
        writer: &'a mut Writer,
        background: &'a mut Option<(PathBuf, Upload)>,
    ) -> Self {
        replica.rejected.clear();
        Self {
            replica,
            writer,
            background,
            cut: None,
            suspects: None,
            staged: BTreeMap::new(),
            sent: BTreeMap::new(),
            missed: BTreeSet::new(),
            aliased: BTreeSet::new(),
            companions: Vec::new(),
            report: Report::default(),
        }
    }

    /// Sends the contents of these paths, and of those to which their files move meanwhile. Returns false if the round must not
    /// be published, because a volume has come or gone.
    pub(crate) fn pursue(&mut self, mut paths: Paths) -> Result<bool> {
        for _ in 0..MOST_PURSUITS {
            self.examine_all(paths)?;
            let (missed, has_new_table) = (
                std::mem::take(&mut self.missed),
                *self.replica.gate.volumes.has_changed(),
            );
            let explains_miss = |vacated: &PathBuf| {
                missed
                    .range(vacated.clone()..)
                    .next()
                    .is_some_and(|path| path.starts_with(vacated))
            };
            let has_escaped = (has_new_table || !missed.is_empty()) && self.replica.drain().iter().any(explains_miss);
            if self.replica.mounts.has_switched || !(has_escaped || has_new_table) {
                return Ok(!self.replica.mounts.has_switched);
            }
            // The round may have seen a volume that has come and gone since.
            paths = if has_new_table { self.outdated() } else { Paths::new() };
            if has_escaped {
                merge(&mut paths, std::mem::take(&mut self.replica.watcher.changed));
            }
        }
        self.examine_all(paths)?;
        self.replica.drain();
        // A file that has escaped keeps its former name until a later round finds it.
        self.staged.retain(|path, known| {
            if known.is_none() {
                mark(&mut self.replica.watcher.changed, path.clone(), Look::Tree);
            }
            known.is_some()
        });
        Ok(!self.replica.mounts.has_switched)
    }

    /// Returns the staged paths that now lead to another inode.
    fn outdated(&self) -> Paths {
        let inode = |path| {
            self.replica
                .root
                .find(path)
                .ok()
                .flatten()
                .map(|(_, found)| found.ino())
        };
        let outdated = self
            .staged
            .iter()
            .filter(|(path, known)| known.map(|it| it.inode) != inode(path));
        outdated.map(|(path, _)| (path.clone(), Look::Tree)).collect()
    }

    pub(crate) fn examine_all(&mut self, mut paths: Paths) -> Result<()> {
        let mut staged_below = Vec::new();
        for (path, look) in &paths {
            mark(&mut self.report.taken, path.clone(), *look);
            if *look == Look::Tree {
                let later = self.staged.range(path.clone()..).map(|it| it.0);
                staged_below.extend(later.take_while(|it| it.starts_with(path)).cloned());
            }
        }
        mark_all(&mut paths, staged_below, Look::Times);
        self.report.failed.extend(self.replica.expand(&mut paths));
        paths
            .into_iter()
            .try_for_each(|(path, look)| self.attempt(path, look))?;
        while let Some(path) = self.companions.pop() {
            if !self.replica.selection.excludes(&path) {
                self.attempt(path, Look::Times)?;
            }
        }
        let inodes = std::mem::take(&mut self.aliased).into_iter();
        let names = inodes.flat_map(|inode| self.replica.index.names_of(inode));
        let aliases: BTreeSet<_> = names.map(|name| name.to_path_buf()).collect();
        aliases.into_iter().try_for_each(|path| self.attempt(path, Look::Times))
    }

    fn attempt(&mut self, path: PathBuf, look: Look) -> Result<()> {
        match self.examine(&path, look) {
            Err(Fault::Cluster(error)) => return Err(error),
            Err(Fault::Local(error)) => drop(self.report.failed.insert(path, error.to_string())),
            Ok(()) => {}
        }
        self.replica.proceed()
    }

    fn known(&self, path: &Path) -> Option<Known> {
        self.staged
            .get(path)
            .copied()
            .unwrap_or_else(|| self.replica.index.get(path))
    }

    fn examine(&mut self, path: &Path, look: Look) -> Attempt<()> {
        if self.replica.mounts.suspends(path) {
            return Ok(());
        }
        if !self.replica.covers(path) {
            // A directory may have taken wanted files along.
            if look == Look::Tree && matches!(self.replica.root.find(path), Ok(None)) {
                self.missed.insert(path.to_owned());
            }
            return Ok(());
        }
        let (before, found) = (self.known(path), self.replica.root.find(path)?);
        // The stored files of a suspended path keep their directories.
        let is_directory = found.as_ref().is_some_and(|(_, found)| found.is_dir());
        if !is_directory && self.replica.mounts.suspended().any(|point| point.starts_with(path)) {
            return found.map_or(Ok(()), |_| Err(io::Error::other(SUSPENDED).into()));
        }
        let mut is_database = false;
        if let Some((place, found)) = &found
            && (look != Look::Times || !before.is_some_and(|it| it.is_unchanged(found)))
            && is_sqlite(place, found)
        {
            let is_synced = lock(&self.replica.gate.order.edited).synced.contains(&file_id(found));
            let is_decided = self.import(path, look, found, is_synced)?;
            is_database = self.replica.databases.as_ref().is_some_and(|it| it.has(path));
            if is_decided {
                lock(&self.replica.gate.order.edited).synced.remove(&file_id(found));
            } else if is_database || !is_synced {
                self.missed.insert(path.to_owned());
                return Ok(());
            }
            if !is_database && self.replica.is_ordinary(path, place, found) {
                self.replica.rejected.insert(path.to_owned());
            }
            self.companions.extend(companions(&self.replica.root, path));
        }
        // A WAL that was stored before its database arrived is part of that database now.
        let found = found.filter(|(place, found)| {
            !is_database
                && self.replica.is_ordinary(path, place, found)
                && !(found.is_file() && self.replica.is_companion(path))
        });
        let link = found.as_ref().map_or(0, |(_, found)| self.link(found));
        let inode = found.as_ref().map(|(_, found)| found.ino());
        if let Some((name, upload)) = self
            .background
            .take_if(|(name, upload)| name.as_path() == path || Some(upload.result().inode) == inode)
        {
            self.sent.insert(upload.result().inode, upload.result().entry.content);
            self.replica.watcher.open.insert(name);
        }
        // A slow write or a mapping changes bytes after the ctime. Reading the file under another name may have revealed that.
        let sent = inode.and_then(|inode| self.sent.get(&inode).copied());
        let is_current = |known: &Known, found: &Metadata| {
            look == Look::Times && known.is_unchanged(found) && sent.is_none_or(|it| it == known.entry.content)
        };
        let mut now = match found {
            None => None,
            Some((_, found)) if before.is_some_and(|it| is_current(&it, &found)) => before,
            Some((_, found)) if found.is_dir() => Some(Known::before_reading(&found)),
            Some((place, found)) => match self.twin(&found).filter(|twin| is_current(twin, &found)) {
                Some(twin) => Some(Known::placed(Entry::of(&found, twin.entry.content), &found)),
                None => self.read(path, &place, &found, before)?,
            },
        };
        now.iter_mut().for_each(|known| known.entry.link = link);
        if now.is_none_or(|now| before.is_some_and(|before| before.inode != now.inode)) {
            self.missed.insert(path.to_owned());
        }
        for known in [before, now]
            .into_iter()
            .flatten()
            .filter(|_| now != before || (link != 0 && look != Look::Times))
        {
            if self.replica.index.names_of(known.inode).any(|name| **name != *path) {
                self.aliased.insert(known.inode);
            }
        }
        // A file that has come and gone has changed the time of its directory.
        if now != before || (now.is_none() && look != Look::Times && self.known(parent(path)).is_some()) {
            self.stage(path, now);
        }
        Ok(())
    }

    /// Offers a SQLite file to the folder. Returns false while it is undecided whether it is a database or an ordinary file.
    fn import(&mut self, path: &Path, look: Look, found: &Metadata, is_synced: bool) -> Result<bool> {
        let stored = self.twin(found).map(|twin| twin.entry).filter(|it| it.content.size > 0);
        // It was rejected before it got another name or mode. Each attempt searches all processes for its writers.
        if !is_synced && stored.is_some_and(|it| (it.content.size, it.modified) == shape(found)) {
            return Ok(true);
        }
        let Replica {
            databases,
            gate,
            watcher,
            ..
        } = &mut *self.replica;
        let Some(databases) = databases.as_ref().filter(|it| look != Look::Times || !it.has(path)) else {
            return Ok(true);
        };
        let is_first_start = self.writer.fence.is_empty();
        if !(stored.is_some() || is_first_start || gate.is_awaited()) && now().abs_diff(changed(found)) < QUIET {
            mark(&mut watcher.changed, path.to_owned(), Look::Content);
            return Ok(databases.has(path));
        }
        let is_decided = databases.import(path, &self.writer.fence)?;
        watcher.open.extend((!is_decided).then(|| path.to_owned()));
        Ok(is_decided)
    }

    /// Returns the id that all names of a file share, or 0 if it has one name.
    fn link(&self, found: &Metadata) -> i64 {
        if !found.is_file() || found.nlink() < 2 {
            return 0;
        }
        let stored = self.twin(found).map(|twin| twin.entry.link).filter(|link| *link != 0);
        stored.unwrap_or(self.writer.state.writer ^ (found.ino() ^ found.dev().rotate_left(40)) as i64)
    }

    /// Returns what was stored of this file under any name.
    fn twin(&self, found: &Metadata) -> Option<Known> {
        let index = &self.replica.index;
        index.names_of(found.ino()).next().and_then(|name| index.get(name))
    }

    /// Sends what the cluster lacks of a file or a link. Returns None if it has gone.
    fn read(&mut self, path: &Path, place: &Place, found: &Metadata, before: Option<Known>) -> Attempt<Option<Known>> {
        if self.report.largest.as_ref().is_none_or(|(size, _)| *size < found.len()) {
            self.report.largest = Some((found.len(), path.to_owned()));
        }
        let mut known = Known::before_reading(found);
        if let Some(cut) = self.cut.as_ref().filter(|_| found.is_file())
            && let Some(content) = cut.content(&self.replica.index, self.writer, place, found)?
        {
            known.entry.content = content;
        } else if let (examined, Some((source, found))) = (shape(found), place.read(found)?) {
            // It has just got SQLite's header. Once it is stored, it would count as rejected by the folder.
            if shape(&found) != examined && !self.replica.rejected.contains(path) && is_sqlite(place, &found) {
                mark(&mut self.replica.watcher.changed, path.to_owned(), Look::Content);
                return Ok(before);
            }
            // A stored content belongs to one file. So the path's former content is reused only for the same inode, because the
            // former file may live on under another name.
            let is_free = |it: &Known| it.inode == found.ino();
            let stored = self
                .twin(&found)
                .or(before.filter(is_free))
                .map(|known| known.entry.content);
            let base = self.sent.get(&found.ino()).copied().or(stored);
            let base = base.map(|content| Base::new(self.replica, content, &found));
            known = self.send(Upload::new(source, &found, base, self.writer), &found)?;
        } else {
            return Ok(None);
        }
        if let Some(cut) = &mut self.cut {
            cut.read.insert(file_id(found), known.entry.content);
        }
        Ok(Some(known))
    }

    fn send(&mut self, mut upload: Upload, found: &Metadata) -> Attempt<Known> {
        while upload.step(self.writer)? {
            self.replica.proceed()?;
        }
        let known = upload.result();
        if found.nlink() > 1 || found.len() > CHUNK as u64 {
            self.sent.insert(known.inode, known.entry.content);
        }
        Ok(known)
    }

    pub(crate) fn stage(&mut self, path: &Path, known: Option<Known>) {
        self.staged.insert(path.to_owned(), known);
    }

    /// Keeps the entries a tree, although the program may have changed a path's kind between two looks.
    fn complete_tree(&mut self) {
        let (mut above, mut cut) = (BTreeMap::new(), Vec::new());
        for (path, known) in &self.staged {
            for parent in parents(path) {
                *above.entry(parent.to_owned()).or_insert(false) |= known.is_some();
            }
        }
        for (path, is_needed) in above {
            match self.replica.root.find(&path) {
                Ok(Some((_, found))) if found.is_dir() => self.stage(&path, Some(Known::before_reading(&found))),
                // The next round learns what has become of it.
                _ if is_needed && !self.known(&path).is_some_and(|it| it.entry.is_directory()) => {
                    let model = self.replica.root.0.metadata().ok();
                    self.stage(
                        &path,
                        model.map(|found| Known::unplaced(Entry::of(&found, Content::default()))),
                    );
                    mark(&mut self.replica.watcher.changed, path, Look::Tree);
                }
                _ => {}
            }
        }
        for (path, known) in &self.staged {
            let has_entries = || self.replica.index.below(path).iter().any(|it| self.known(it).is_some());
            if !known.is_some_and(|it| it.entry.is_directory()) && has_entries() {
                cut.push(path.clone());
            }
        }
        for path in cut {
            self.staged.remove(&path);
            mark(&mut self.replica.watcher.changed, path, Look::Tree);
        }
    }

    /// Gives all names of a patched content its last size and hash. The round may have seen them at different times.
    fn complete_patches(&mut self) {
        for (path, known) in self
            .writer
            .patches
            .keys()
            .flat_map(|id| self.replica.index.with_id(*id))
        {
            self.staged.entry(path.to_owned()).or_insert(Some(known));
        }
        for known in self.staged.values_mut().flatten() {
            if let Some(patch) = self.writer.patches.get(&known.entry.content.id)
                && patch.result != known.entry.content
            {
                (known.entry.content, known.changed) = (patch.result, 0);
            }
        }
    }

    /// Compares the stored files with the former ones and the present ones. An append or a rename cannot tear a file.
    fn note_suspects(&mut self, patched: &BTreeSet<i64>) {
        let Some(suspects) = &mut self.suspects else { return };
        for (path, known) in &self.staged {
            let before = self.replica.index.get(path);
            let is_changed = |it: &Known| !it.entry.is_directory() && before.is_none_or(|old| old.entry != it.entry);
            let Some(Known { entry, inode, .. }) = known.filter(is_changed) else {
                continue;
            };
            suspects.note_change(path);
            let Content { id, size, .. } = entry.content;
            if before.is_some_and(|it| it.inode == inode && (it.entry.content.id != id || patched.contains(&id)))
                && let Ok(Some((place, found))) = self.replica.root.find(path)
            {
                // A new file may get the inode of the one that it has replaced.
                let born = dqlitepy_c_library::birth_at(&place.path, &found);
                let is_new = found.ino() != inode || born.is_some_and(|it| it.as_nanos() as i64 >= entry.modified);
                let is_exact = is_new || shape(&found) == (size, entry.modified);
                suspects.note_overwrite(path, is_exact, Instant::now());
            }
        }
    }

    /// Ends the mount's pause as soon as the folder has been read.
    pub(crate) fn publish(&mut self, pause: Option<Pause<'_>>) -> Result<()> {
        self.complete_tree();
        drop(pause);
        self.complete_patches();
        let patched: BTreeSet<_> = self.writer.patches.keys().copied().collect();
        let (index, mut has_changes) = (&mut self.replica.index, false);
        let deletions = self.staged.iter().rev().filter(|(_, known)| known.is_none());
        for (path, known) in deletions.chain(self.staged.iter().filter(|(_, known)| known.is_some())) {
            let [before, now] = [index.get(path), *known].map(|known| known.map(|it| it.entry));
            if let Some(entry) = now.or(before).filter(|_| now != before) {
                self.writer.add_entry(path, &entry, now.is_none())?;
                has_changes = true;
            }
        }
        if has_changes || !patched.is_empty() {
            index.position = self.writer.publish()?;
        }
        self.note_suspects(&patched);
        if !self.staged.is_empty() {
            let index = &mut self.replica.index;
            std::mem::take(&mut self.staged)
                .into_iter()
                .for_each(|(path, known)| index.set(&path, known));
            self.replica.index.volumes = self.replica.fingerprint();
            self.replica.index.save();
        }
        Ok(())
    }
}
