//! Notes in `run.busy` which files this host is about to change. After a power loss, that tells their damage from an edit.
//!
//! The index knows the changes that were stored. This file adds those that may have reached only the folder's disk. It has
//! pairs of 8-byte numbers: the cluster and `may_discard`, and then each inode or key below with the ctime of its note.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlitepy_folder::protocol::TEMPORARY_PREFIX;

use crate::file::entry::changed;
use crate::file::tree::tolerate;

const FILE: &str = "run.busy";
/// The program has run with the mount's order.
pub(crate) const ORDERED: u64 = u64::MAX;
/// The program has run without it, so its changes have no notes.
pub(crate) const WATCHED: u64 = u64::MAX - 1;
/// Stands for the permissions, owners and times of all files, so that `chown -R` does not sync a note for each.
pub(crate) const ATTRIBUTES: u64 = u64::MAX - 2;
/// Notes were lost.
const EVERYTHING: u64 = u64::MAX - 3;
/// The bytes of a pair.
const PAIR: u64 = 16;
/// A plain disk has unsynced writes after this time, and programs rely on that.
const LONG_FAILURE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Note {
    /// The value of `flushes` at the key's last use.
    used: u64,
    /// The offset of its pair in the file.
    at: u64,
    /// The ctime that the mount's last edit has given the file, or 0.
    changed: i64,
}

#[derive(Default)]
pub(crate) struct Busy {
    directory: PathBuf,
    /// None while the file is missing, which means `EVERYTHING`.
    file: Option<File>,
    length: u64,
    needs_sync: bool,
    keys: HashMap<u64, Note>,
    flushes: u64,
    /// `ORDERED` or `WATCHED` while this host is active.
    role: Option<u64>,
    /// The inodes that the index may take for flushed. Only their notes have to be synced.
    resting: HashSet<u64>,
    /// A hash of the id of the cluster with which the folder was last compared, or 0.
    pub(crate) cluster: u64,
    /// False if the unstored changes have to be kept when another host takes over.
    pub(crate) may_discard: bool,
    failing_since: Option<Instant>,
    /// The folder was stored since `begin`. Until then it may hold edits from before the start.
    was_stored: bool,
    /// The program has ended since `begin`.
    has_ended: bool,
}

impl Busy {
    pub(crate) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let bytes = fs::read(&path).unwrap_or_default();
        let numbers = decode(&bytes, u64::from_le_bytes);
        let pairs = numbers.as_chunks::<2>().0;
        let ([cluster, may_discard], notes) = pairs.split_first().unwrap_or((&[0, 0], &[[EVERYTHING, 0]]));
        let keys = notes.iter().zip(1..).map(|(&[key, changed], number)| {
            let (at, changed) = (number * PAIR, changed as i64);
            (key, Note { used: 0, at, changed })
        });
        Self {
            directory: directory.to_owned(),
            file: File::options()
                .write(true)
                .open(path)
                .ok()
                .filter(|_| numbers.len() >= 2),
            length: PAIR * pairs.len() as u64,
            // A killed process may have left notes that are not on the disk.
            needs_sync: true,
            keys: keys.collect(),
            cluster: *cluster,
            may_discard: *may_discard == 1,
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
        (self.role, self.cluster, self.may_discard) = (Some(role), cluster, false);
        (self.was_stored, self.has_ended) = (false, false);
        self.keys.values_mut().for_each(|note| note.changed = 0);
        self.keys.remove(&EVERYTHING);
        self.rewrite(inodes)
    }

    pub(crate) fn end(&mut self) {
        self.renew_role();
        (self.role, self.resting) = (None, HashSet::new());
    }

    fn renew_role(&mut self) {
        if let Some(role) = self.role {
            self.keys.entry(role).or_default().used = self.flushes;
        }
    }

    /// Notes that the mount is about to change an inode. The note counts after `sync`.
    pub(crate) fn note_change(&mut self, inode: u64, only_attributes: bool) -> io::Result<()> {
        match self.resting.contains(&inode) {
            true if only_attributes && !self.has(inode) => self.note(ATTRIBUTES, true),
            is_resting => self.note(inode, is_resting),
        }
    }

    pub(crate) fn note(&mut self, key: u64, needs_sync: bool) -> io::Result<()> {
        let (used, at) = (self.flushes, self.length);
        if let Some(note) = self.keys.get_mut(&key) {
            note.used = used;
            return Ok(());
        }
        self.keys.insert(key, Note { used, at, changed: 0 });
        self.needs_sync |= needs_sync;
        self.length += PAIR;
        self.write(at, [key, 0])
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.needs_sync && self.file.as_ref().is_some_and(|file| file.sync_data().is_err()) {
            self.give_up()?;
        }
        self.needs_sync = false;
        Ok(())
    }

    /// Notes the state in which an edit of the mount has left a file. A change of attributes does not undo `keep`.
    pub(crate) fn note_result(&mut self, found: &Metadata, only_attributes: bool) {
        if !only_attributes || self.keys.get(&found.ino()).is_some_and(|it| it.changed != 0) {
            // An outdated ctime only costs a copy.
            let _ = self.set_changed(found.ino(), changed(found));
        }
    }

    /// Keeps a failover from discarding the file's writes, until it is written again.
    pub(crate) fn keep(&mut self, inode: u64) -> io::Result<()> {
        self.set_changed(inode, 0)
    }

    fn set_changed(&mut self, inode: u64, changed: i64) -> io::Result<()> {
        let Some(note) = self.keys.get_mut(&inode).filter(|it| it.changed != changed) else {
            return Ok(());
        };
        note.changed = changed;
        let at = note.at;
        self.write(at, [inode, changed as u64])
    }

    /// Returns true if the last change of a file was the mount's. A ctime of whole seconds cannot prove that.
    pub(crate) fn is_as_left(&self, found: &Metadata) -> bool {
        found.ctime_nsec() != 0
            && self
                .keys
                .get(&found.ino())
                .is_some_and(|it| it.changed == changed(found))
    }

    /// Takes whether files cannot be stored at present.
    pub(crate) fn set_failing(&mut self, is_failing: bool) {
        self.was_stored |= !is_failing;
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or_else(Instant::now));
        let has_failed_long = self.failing_since.is_some_and(|it| it.elapsed() > LONG_FAILURE);
        self.set_header(self.cluster, self.was_stored && !self.has_ended && !has_failed_long);
    }

    /// A program that has ended by itself need not have synced what it saved.
    pub(crate) fn note_program_end(&mut self) {
        self.has_ended = true;
        self.set_header(self.cluster, false);
    }

    pub(crate) fn set_header(&mut self, cluster: u64, may_discard: bool) {
        if (cluster, may_discard) != (self.cluster, self.may_discard) {
            (self.cluster, self.may_discard) = (cluster, may_discard);
            // An outdated header loses no synced data.
            let _ = self.write(0, [cluster, may_discard.into()]);
        }
    }

    /// Follows a flush of the folder. A key goes if it was last used before the previous flush ended, or if no change can follow.
    pub(crate) fn expire(&mut self, is_final: bool, inodes: impl Iterator<Item = u64>) -> io::Result<()> {
        self.keys.retain(|_, note| !is_final && note.used == self.flushes);
        self.flushes += 1;
        self.rewrite(inodes)
    }

    fn write(&mut self, at: u64, pair: [u64; 2]) -> io::Result<()> {
        match self.file.as_ref().map(|file| file.write_all_at(&encode(pair), at)) {
            Some(Err(_)) => self.give_up(),
            _ => Ok(()),
        }
    }

    fn rewrite(&mut self, inodes: impl Iterator<Item = u64>) -> io::Result<()> {
        self.renew_role();
        self.resting = inodes.take_while(|_| self.role == Some(ORDERED)).collect();
        let mut bytes = encode([self.cluster, self.may_discard.into()]);
        for (key, note) in &mut self.keys {
            note.at = bytes.len() as u64;
            bytes.extend(encode([*key, note.changed as u64]));
        }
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
        tolerate(&[libc::ENOENT], fs::remove_file(self.directory.join(FILE)))?;
        self.file = None;
        File::open(&self.directory)?.sync_all()
    }
}

/// Splits bytes into numbers, and ignores an incomplete last one.
pub(crate) fn decode<T>(bytes: &[u8], number: fn([u8; 8]) -> T) -> Vec<T> {
    bytes.as_chunks().0.iter().copied().map(number).collect()
}

fn encode(pair: [u64; 2]) -> Vec<u8> {
    pair.map(u64::to_le_bytes).concat()
}
