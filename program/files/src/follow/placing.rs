//! Carries out the fate of a path: writes, removes or sets aside its file.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dqlitepy_base::timestamps::rfc3339;
use dqlitepy_folder::protocol::{TEMPORARY_PREFIX, is_hot_journal};
use tempfile::TempPath;

use crate::fate::{Fate, Likeness, Occasion, Reason, Standing, Verdict};
use crate::file::entry::{Entry, Known, now};
use crate::file::hash::{Hasher, as_sum, is_zero};
use crate::file::patch::CHUNK;
use crate::file::tree::{Directory, Place, holes, parent, set_attributes};
use crate::file::volumes::mount_points;
use crate::follow::aside::{self, ASIDE};
use crate::follow::download::{self, fetch};
use crate::follow::observe::{self, Local};
use crate::local::checkpoint::flush;
use crate::local::replica::{Attempt, Replica};
use crate::local::watcher::{Look, mark};

const MOST_LOGGED: usize = 20;
/// A smaller file is cheap to fetch again.
const WORTH_COPYING: i64 = 8192;
const VACATE: Occasion = Occasion::Vacate { is_occupied: false };

pub(super) struct Placing<'a> {
    pub(super) replica: &'a mut Replica,
    standing: Standing,
    /// The directories whose permissions and times are set at the end.
    touched: BTreeSet<PathBuf>,
    /// Names the directory for the files that are set aside.
    time: String,
    count_aside: usize,
}

impl<'a> Placing<'a> {
    pub(super) fn new(replica: &'a mut Replica, standing: Standing) -> Self {
        let time = rfc3339(SystemTime::now()).replace(['-', ':'], "");
        Self {
            replica,
            standing,
            touched: BTreeSet::new(),
            time,
            count_aside: 0,
        }
    }

    fn fate(&self, occasion: Occasion, path: &Path, local: Local<'_>) -> io::Result<Verdict> {
        observe::fate(self.replica, self.standing, occasion, path, local)
    }

    /// Makes a path equal to an entry. `beginning` is empty, or the first chunk.
    pub(super) fn place(&mut self, path: &Path, entry: Entry, beginning: &[u8]) -> Attempt<()> {
        let place = self.directory(parent(path))?.place(path);
        let (found, sibling) = (place.status()?, self.sibling(path, &entry));
        if found.is_none() && !entry.is_directory() {
            self.note_missing(path);
        }
        let likeness = match &found {
            Some(found) if self.replica.holds(path, &place, found, &entry)? => Likeness::Equal,
            _ => {
                let is_worthwhile = sibling.is_none() && entry.content.size > WORTH_COPYING;
                let file = found
                    .as_ref()
                    .filter(|it| is_worthwhile && it.is_file() && entry.has_kind_of(it));
                Likeness::Other {
                    can_patch: file.is_some_and(|it| self.patched_names(path, it, &entry).is_some()),
                    can_repair: file.is_some_and(|it| it.nlink() == 1),
                }
            }
        };
        let local = found.as_ref().map(|found| (&place, found));
        match (self.fate(Occasion::Stored(likeness), path, local)?, &found) {
            ((Fate::Keep, Reason::Equal), Some(found)) => {
                if !self.has_right_names(path, found, &entry, sibling.as_ref().map(|it| &it.1)) {
                    let draft = self.link_or_draft(&place.directory, &entry, beginning, sibling)?;
                    draft.persist(&place.path).map_err(io::Error::from)?;
                }
            }
            ((Fate::Keep, _), Some(found)) => {
                self.replica.index.set(path, Some(Known::unplaced(entry)));
                // A side file may have lacked only its entry, after the folder has moved its directory.
                return match self.replica.belongs_to_database(path, &place, found) {
                    true => Ok(()),
                    false => self.place(path, entry, beginning),
                };
            }
            ((Fate::Patch, Reason::ClusterHadIt), Some(found)) if self.patch(path, &place, found, &entry)? => {}
            ((Fate::Patch, Reason::NeverPromised), _) if download::repair(self.replica, &place, entry.content)? => {}
            _ if entry.is_directory() => drop(self.directory(path)?),
            _ => {
                let draft = self.link_or_draft(&place.directory, &entry, beginning, sibling)?;
                if self.would_damage_export(path, &draft) {
                    let shown = self.replica.display(path);
                    log::warn!("{shown} is not exported, because SQLite would apply it to the database beside it");
                    self.replica.index.set(path, None);
                    return Ok(());
                }
                // Somebody may have written to the path during a long download.
                if let Some(found) = place.status()?
                    && let (fate, _) = self.fate(VACATE, path, Some((&place, &found)))?
                    // The rename deletes a file without a moment in which the path is missing.
                    && (fate != Fate::Delete || found.is_dir())
                    && let Some(kept) = self.evict(path, &place, &found, fate)?
                {
                    flush(&self.replica.root, &[kept.into()], Duration::MAX)?;
                }
                draft.persist(&place.path).map_err(io::Error::from)?;
            }
        }
        set_attributes(&place.path, &entry)?;
        self.replica
            .index
            .set(path, Some(Known::placed(entry, &fs::symlink_metadata(&place.path)?)));
        Ok(())
    }

    /// Returns true if an export meets a WAL or a journal that was stored before a new database got its name.
    fn would_damage_export(&self, path: &Path, draft: &Path) -> bool {
        self.replica.databases.is_none()
            && path.extension().is_none_or(|it| it != "original")
            && self.replica.is_companion(path)
            && is_hot_journal(draft)
    }

    /// Returns another path with this entry, if the two are hard links and that one is in place.
    fn sibling(&self, path: &Path, entry: &Entry) -> Option<(Place, Metadata)> {
        let others = self.replica.index.with_id(entry.link);
        others
            .filter(|(other, known)| *other != path && known.entry == *entry)
            .find_map(|(other, _)| {
                let (place, found) = self.replica.root.find(other).ok()??;
                self.replica
                    .holds(other, &place, &found, entry)
                    .ok()?
                    .then_some((place, found))
            })
    }

    /// Returns false if the file lacks a hard link of the entry, or has one that the entry has lost.
    fn has_right_names(&self, path: &Path, found: &Metadata, entry: &Entry, sibling: Option<&Metadata>) -> bool {
        let index = &self.replica.index;
        let is_linked = |known: Known| entry.link != 0 && known.entry.link == entry.link;
        match sibling {
            Some(sibling) => sibling.ino() == found.ino() || sibling.dev() != found.dev(),
            None if found.is_dir() || found.nlink() == 1 => true,
            None => index
                .names_of(found.ino())
                .all(|name| **name == *path || index.get(name).is_some_and(is_linked)),
        }
    }

    /// Removes a path that the cluster lacks. What is left in a directory, like an excepted path, is set aside.
    pub(super) fn remove(&mut self, path: &Path) -> Attempt<()> {
        if let Some((place, found)) = self.replica.find(path)? {
            self.touch(parent(path), &place.directory)?;
            let is_occupied = found.is_dir() && self.must_stay(path)?;
            let (fate, reason) = self.fate(Occasion::Vacate { is_occupied }, path, Some((&place, &found)))?;
            if reason == Reason::Occupied {
                // The obstacle may be gone when the next host becomes active.
                mark(&mut self.replica.watcher.changed, path.to_owned(), Look::Times);
            } else {
                if let Some(directory) = self.replica.root.open(path)? {
                    self.touch(path, &directory)?;
                    for (inner, _) in directory.list(path)? {
                        self.set_aside(&inner, &Directory(directory.0.try_clone()?).place(&inner))?;
                    }
                }
                self.evict(path, &place, &found, fate)?;
            }
        } else {
            self.note_missing(path);
        }
        self.replica.index.set(path, None);
        Ok(())
    }

    /// The last active host notes nothing, because it keeps the files that an operator has renamed.
    fn note_missing(&mut self, path: &Path) {
        if matches!(self.standing, Standing::Follows | Standing::Replaced) {
            let known = self.replica.index.get(path);
            self.replica.missed.extend(known.map(|it| it.inode));
        }
    }

    /// Returns true if a directory holds a stored file, a database, a volume or a file of a node.
    fn must_stay(&self, path: &Path) -> io::Result<bool> {
        let replica @ Replica { selection, root, .. } = &*self.replica;
        let names = root.children(path)?;
        if names.is_empty() {
            return Ok(false);
        }
        for (inner, is_directory) in names {
            let name = inner.file_name().unwrap_or_default();
            let is_database = |(place, found)| replica.belongs_to_database(&inner, &place, &found);
            // The folder may be writing a placeholder.
            if name.as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
                || selection.belongs_to_node(&inner)
                || replica.index.get(&inner).is_some()
                || (!selection.excludes(&inner)
                    && if is_directory {
                        self.must_stay(&inner)?
                    } else {
                        root.find(&inner)?.is_some_and(is_database)
                    })
            {
                return Ok(true);
            }
        }
        Ok(selection.leads_to_private(path) || mount_points(&selection.root).iter().any(|it| it.starts_with(path)))
    }

    /// Frees a name. Returns where the file is now, if it was set aside.
    fn evict(&mut self, path: &Path, place: &Place, found: &Metadata, fate: Fate) -> Attempt<Option<PathBuf>> {
        if fate == Fate::Keep {
            return Err(io::Error::other("a database or a file of the node is in the way").into());
        }
        if found.is_dir() {
            for inner in self.replica.index.below(path).iter().rev() {
                self.remove(inner)?;
            }
        }
        match (fate, found.is_dir()) {
            (Fate::Delete, true) if fs::remove_dir(&place.path).is_ok() => Ok(None),
            (Fate::Delete, false) if fs::remove_file(&place.path).is_ok() => Ok(None),
            _ => self.set_aside(path, place).map(Some),
        }
    }

    /// Writes a stored file among those that are set aside, and returns its path there.
    pub(super) fn copy_aside(&mut self, path: &Path, entry: &Entry) -> Attempt<PathBuf> {
        // A foreign volume may soon go again, and would take the copy along.
        let near = if self.replica.mounts.are_others {
            Path::new("")
        } else {
            parent(path)
        };
        let (kept, target) = aside::prepare(&self.replica.root, &self.time, path, near)?;
        let draft = self.draft(&kept.directory, entry, io::empty())?;
        draft.persist(&kept.path).map_err(io::Error::from)?;
        set_attributes(&kept.path, entry)?;
        self.count_aside += 1;
        if self.count_aside <= MOST_LOGGED {
            let [path, target] = [path, &target].map(|path| self.replica.display(path));
            log::warn!(
                "this host's {path} was deleted or changed since it was stored, so the stored file was set aside as {target}"
            );
        }
        Ok(target)
    }

    fn set_aside(&mut self, path: &Path, place: &Place) -> Attempt<PathBuf> {
        let (mut kept, mut target) = aside::prepare(&self.replica.root, &self.time, path, parent(path))?;
        if kept.status()?.is_some() {
            // The files of this directory have gone there before.
            if fs::remove_dir(&place.path).is_ok() {
                return Ok(target);
            }
            let time = format!("{}-{}", self.time, now());
            (kept, target) = aside::prepare(&self.replica.root, &time, path, parent(path))?;
        }
        // A bind mount may lie in between.
        if fs::rename(&place.path, &kept.path).is_err() {
            let unique = format!("{ASIDE}-{}", now());
            fs::rename(&place.path, place.path.with_file_name(&unique))?;
            target = path.with_file_name(&unique);
        }
        self.count_aside += 1;
        if self.count_aside <= MOST_LOGGED {
            let [path, target] = [path, &target].map(|path| self.replica.display(path));
            log::warn!("the cluster does not have this host's {path}, so it was set aside as {target}");
        }
        Ok(target)
    }

    /// Opens a directory for changes, and creates it in place of whatever is there.
    fn directory(&mut self, path: &Path) -> Attempt<Directory> {
        let mut opened = self.replica.root.open(path)?;
        if opened.is_none() {
            let place = self.directory(parent(path))?.place(path);
            if let Some(found) = place.status()?.filter(|found| !found.is_dir()) {
                let (fate, _) = self.fate(VACATE, path, Some((&place, &found)))?;
                self.evict(path, &place, &found, fate)?;
            }
            DirBuilder::new().recursive(true).mode(0o700).create(&place.path)?;
            opened = self.replica.root.open(path)?;
        }
        let directory = opened.ok_or(io::Error::from(ErrorKind::NotFound))?;
        self.touch(path, &directory)?;
        Ok(directory)
    }

    fn touch(&mut self, path: &Path, directory: &Directory) -> io::Result<()> {
        let mode = directory.0.metadata()?.mode();
        if mode & 0o700 != 0o700 {
            let _ = fs::set_permissions(directory.path(), Permissions::from_mode(mode | 0o700));
        }
        self.touched.insert(path.to_owned());
        Ok(())
    }

    /// Returns all names of a local file, if the entry continues its content under each of them.
    fn patched_names(&self, path: &Path, found: &Metadata, entry: &Entry) -> Option<Vec<Arc<Path>>> {
        let (index, id) = (&self.replica.index, entry.content.id);
        let is_linked = |it: Known| entry.link != 0 && (it.entry.link, it.entry.content.id) == (entry.link, id);
        let others = index
            .names_of(found.ino())
            .filter(|name| ***name != *path && index.get(name).is_some_and(is_linked));
        let names: Vec<_> = others.cloned().chain([path.into()]).collect();
        (index.get(path)?.entry.content.id == id && names.len() as u64 == found.nlink()).then_some(names)
    }

    /// Changes the local file in place. Returns false if it has to be replaced.
    fn patch(&mut self, path: &Path, place: &Place, found: &Metadata, entry: &Entry) -> Attempt<bool> {
        let (names, content) = (self.patched_names(path, found, entry), entry.content);
        let (Some(known), Some(names), Ok(file)) = (self.replica.index.get(path), names, place.open(true)) else {
            return Ok(false);
        };
        let mut local = known.entry.content;
        // A content of format 1 can only grow.
        if as_sum(&content.hash).is_none() {
            let fetched = fetch(self.replica, content.id, local.size..content.size, &mut |chunk| {
                file.write_all_at(&chunk.data, chunk.range.start as u64)
            });
            if fetched.is_err() {
                file.set_len(found.len())?;
            }
            return fetched.map(|()| local.size < content.size);
        }
        let patched = download::patch(self.replica, &file, &mut local, content.size);
        let found = file.metadata()?;
        let reached = Entry {
            link: known.entry.link,
            ..Entry::of(&found, local)
        };
        for name in names {
            self.replica.index.set(&name, Some(Known::placed(reached, &found)));
        }
        if patched.is_ok() && local != content {
            log::info!(
                "{} is fetched anew, because its changes did not give the stored hash",
                self.replica.display(path)
            );
        }
        patched.map(|()| local == content)
    }

    /// Makes a file for the entry under a temporary name, and fetches only what this host lacks.
    fn link_or_draft(
        &self,
        directory: &Directory,
        entry: &Entry,
        beginning: &[u8],
        sibling: Option<(Place, Metadata)>,
    ) -> Attempt<TempPath> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(TEMPORARY_PREFIX);
        // A file system without hard links gets a copy.
        if let Some((sibling, _)) = sibling
            && let Ok(link) = builder.make_in(directory.path(), |path| fs::hard_link(&sibling.path, path))
        {
            return Ok(link.into_temp_path());
        }
        let local = self.replica.index.with_id(entry.content.id).find_map(|(other, known)| {
            let (place, found) = self.replica.root.find(other).ok()??;
            let size = known.entry.content.size.min(entry.content.size);
            // Fetching skips holes.
            (found.is_file() && size > WORTH_COPYING && holes(&found) <= found.len() / 10 * 9)
                .then(|| Some(place.open(false).ok()?.take(size as u64)))?
        });
        // The hash reveals a local file that has changed.
        let copied = local.and_then(|local| {
            self.draft(directory, entry, BufReader::with_capacity(CHUNK, local))
                .ok()
        });
        copied.map_or_else(|| self.draft(directory, entry, beginning), Ok)
    }

    fn draft(&self, directory: &Directory, entry: &Entry, mut beginning: impl BufRead) -> Attempt<TempPath> {
        let content = entry.content;
        let mut copy = |write: &mut dyn FnMut(&[u8], i64) -> io::Result<()>| -> Attempt<()> {
            let (mut hash, mut start) = (Hasher::like(&content.hash), 0);
            while let bytes @ [_, ..] = beginning.fill_buf()? {
                self.replica.proceed()?;
                hash.update(bytes);
                write(bytes, start)?;
                let length = bytes.len();
                beginning.consume(length);
                start += length as i64;
            }
            fetch(self.replica, content.id, start..content.size, &mut |chunk| {
                hash.update(&chunk.data);
                hash.add_zeros(chunk.range.end - chunk.range.start - chunk.data.len() as i64);
                write(&chunk.data, chunk.range.start)
            })?;
            match hash.result() == content.hash {
                true => Ok(()),
                false => Err(io::Error::other("its stored content does not match its hash").into()),
            }
        };
        let mut builder = tempfile::Builder::new();
        builder.prefix(TEMPORARY_PREFIX);
        if entry.kind() == libc::S_IFLNK {
            let mut target = vec![0; entry.content.size.clamp(0, libc::PATH_MAX.into()) as usize];
            let mut rest = &mut target[..];
            copy(&mut |bytes, _| rest.write_all(bytes))?;
            return Ok(builder
                .make_in(directory.path(), |path| symlink(OsStr::from_bytes(&target), path))?
                .into_temp_path());
        }
        let (file, draft) = builder.tempfile_in(directory.path())?.into_parts();
        file.set_len(content.size as u64)?;
        copy(&mut |bytes, at| {
            if is_zero(bytes) {
                Ok(())
            } else {
                file.write_all_at(bytes, at as u64)
            }
        })
        .map(|()| draft)
    }
}

impl Drop for Placing<'_> {
    fn drop(&mut self) {
        let replica = &mut *self.replica;
        for path in self.touched.iter().rev() {
            // After a failure the directory counts as changed, and is examined again before the program starts.
            if let (Some(Known { entry, .. }), Ok(Some((place, found)))) =
                (replica.index.get(path), replica.root.find(path))
                && entry.is_directory()
                && found.is_dir()
                && let Ok(Some(found)) = set_attributes(&place.path, &entry).and_then(|()| place.status())
            {
                replica.index.set(path, Some(Known::placed(entry, &found)));
            }
        }
        if self.count_aside > MOST_LOGGED {
            log::warn!(
                "{} files in all were set aside in {}",
                self.count_aside,
                replica.display(&Path::new(ASIDE).join(&self.time))
            );
        }
        replica.index.save();
    }
}
