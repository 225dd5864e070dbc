//! Notes in `run.busy` which files this host is about to change. After a power loss, that tells their damage from an edit.
//!
//! The index knows the changes that were stored. This file adds those that may have reached only the folder's disk. It has
//! numbers of 8 bytes: the cluster, `until`, and then inodes and the keys below.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlitepy_folder::protocol::TEMPORARY_PREFIX;

use crate::entry::{SECOND, now};

const FILE: &str = "run.busy";
/// The program has run with the mount's order.
pub(crate) const ORDERED: u64 = u64::MAX;
/// The program has run without it, so its changes have no notes.
pub(crate) const WATCHED: u64 = u64::MAX - 1;
/// Stands for the permissions, owners and times of all files, so that `chown -R` does not sync a note for each.
pub(crate) const ATTRIBUTES: u64 = u64::MAX - 2;
/// Notes were lost.
const EVERYTHING: u64 = u64::MAX - 3;
/// How far `until` is set ahead, so that few changes have to write it.
const LEAD: i64 = SECOND / 4;
/// A plain disk has unsynced writes after this time, and programs rely on that.
const LONG_FAILURE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Busy {
    directory: PathBuf,
    /// None while the file is missing, which means `EVERYTHING`.
    file: Option<File>,
    length: u64,
    needs_sync: bool,
    /// Each key, with the value of `flushes` at its last use.
    keys: HashMap<u64, u64>,
    flushes: u64,
    /// `ORDERED` or `WATCHED` while this host is active.
    role: Option<u64>,
    /// The inodes that the index may take for flushed. Only their notes have to be synced.
    resting: HashSet<u64>,
    /// A hash of the id of the cluster with which the folder was last compared, or 0.
    pub(crate) cluster: u64,
    /// The mount has changed no file after this time. Is 0 if the unstored changes have to be kept.
    pub(crate) until: i64,
    failing_since: Option<Instant>,
    /// The folder was stored since `begin`. Until then it may hold edits from before the start.
    was_stored: bool,
}

impl Busy {
    pub(crate) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let bytes = fs::read(&path).unwrap_or_default();
        let numbers: Vec<_> = bytes
            .as_chunks::<8>()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes)
            .collect();
        let ([cluster, until], keys) = numbers.split_first_chunk().unwrap_or((&[0, 0], &[EVERYTHING]));
        Self {
            directory: directory.to_owned(),
            file: File::options()
                .write(true)
                .open(path)
                .ok()
                .filter(|_| numbers.len() >= 2),
            length: 8 * numbers.len() as u64,
            // A killed process may have left notes that are not on the disk.
            needs_sync: true,
            keys: keys.iter().map(|key| (*key, 0)).collect(),
            cluster: *cluster,
            until: *until as i64,
            ..Self::default()
        }
    }

    pub(crate) fn has(&self, key: u64) -> bool {
        self.keys.contains_key(&key)
    }

    pub(crate) fn may_have(&self, key: u64) -> bool {
        self.has(key) || self.has(EVERYTHING)
    }

    /// Returns true if flushes would remove notes.
    pub(crate) fn awaits_flush(&self) -> bool {
        self.keys.keys().any(|key| Some(*key) != self.role)
    }

    /// Must precede the program's start. `inodes` are those of the index.
    pub(crate) fn begin(&mut self, role: u64, cluster: u64, inodes: impl Iterator<Item = u64>) -> io::Result<()> {
        (self.role, self.cluster, self.until) = (Some(role), cluster, 0);
        self.was_stored = false;
        self.keys.remove(&EVERYTHING);
        self.rewrite(inodes)
    }

    pub(crate) fn end(&mut self) {
        self.keys.extend(self.role.take().map(|role| (role, self.flushes)));
        self.resting = HashSet::new();
    }

    /// Notes that the mount is about to change an inode. The note counts after `sync`.
    pub(crate) fn note_change(&mut self, inode: u64, only_attributes: bool) -> io::Result<()> {
        self.prolong();
        match self.resting.contains(&inode) {
            true if only_attributes && !self.has(inode) => self.note(ATTRIBUTES, true),
            is_resting => self.note(inode, is_resting),
        }
    }

    pub(crate) fn note(&mut self, key: u64, needs_sync: bool) -> io::Result<()> {
        if self.keys.insert(key, self.flushes).is_some() {
            return Ok(());
        }
        self.needs_sync |= needs_sync;
        self.length += 8;
        self.write(self.length - 8, &[key])
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.needs_sync && self.file.as_ref().is_some_and(|file| file.sync_data().is_err()) {
            self.give_up()?;
        }
        self.needs_sync = false;
        Ok(())
    }

    pub(crate) fn prolong(&mut self) {
        if self.was_stored && !self.has_failed_long() && now() + LEAD / 2 > self.until {
            self.set_header(self.cluster, now() + LEAD);
        }
    }

    /// Takes whether files cannot be stored at present.
    pub(crate) fn set_failing(&mut self, is_failing: bool) {
        self.was_stored |= !is_failing;
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or_else(Instant::now));
        if self.has_failed_long() {
            self.keep_unstored();
        }
    }

    fn has_failed_long(&self) -> bool {
        self.failing_since.is_some_and(|it| it.elapsed() > LONG_FAILURE)
    }

    /// Has the unstored changes set aside if another host takes over.
    pub(crate) fn keep_unstored(&mut self) {
        self.set_header(self.cluster, 0);
    }

    pub(crate) fn set_header(&mut self, cluster: u64, until: i64) {
        if (cluster, until) != (self.cluster, self.until) {
            (self.cluster, self.until) = (cluster, until);
            // An outdated header loses no synced data.
            let _ = self.write(0, &[cluster, until as u64]);
        }
    }

    /// Follows a flush of the folder. A key goes if it was last used before the previous flush ended, or if no change can follow.
    pub(crate) fn expire(&mut self, is_final: bool, inodes: impl Iterator<Item = u64>) -> io::Result<()> {
        self.keys.retain(|_, used| !is_final && *used == self.flushes);
        self.flushes += 1;
        self.rewrite(inodes)
    }

    fn write(&mut self, at: u64, numbers: &[u64]) -> io::Result<()> {
        match self.file.as_ref().map(|file| file.write_all_at(&encode(numbers), at)) {
            Some(Err(_)) => self.give_up(),
            _ => Ok(()),
        }
    }

    fn rewrite(&mut self, inodes: impl Iterator<Item = u64>) -> io::Result<()> {
        self.keys.extend(self.role.map(|role| (role, self.flushes)));
        self.resting = inodes.take_while(|_| self.role == Some(ORDERED)).collect();
        let bytes = encode([self.cluster, self.until as u64].iter().chain(self.keys.keys()));
        let write = || -> io::Result<File> {
            let mut draft = tempfile::NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &self.directory)?;
            draft.write_all(&bytes)?;
            draft.as_file().sync_data()?;
            let file = draft.persist(self.directory.join(FILE))?;
            File::open(&self.directory)?.sync_all().map(|()| file)
        };
        let Ok(file) = write() else { return self.give_up() };
        (self.file, self.length, self.needs_sync) = (Some(file), bytes.len() as u64, false);
        Ok(())
    }

    /// The program must work on a full disk too, so the notes stay in memory until the next flush.
    fn give_up(&mut self) -> io::Result<()> {
        match fs::remove_file(self.directory.join(FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => self.file = None,
        }
        File::open(&self.directory)?.sync_all()
    }
}

fn encode<'a>(numbers: impl IntoIterator<Item = &'a u64>) -> Vec<u8> {
    numbers.into_iter().flat_map(|number| number.to_le_bytes()).collect()
}
