//! Keeps a running node's manifest up to date. The manifest describes Raft's files, so that a restart can detect missing ones.
//!
//! Appending to the Raft log updates the manifest only in memory. The thread that calls `run` writes the changes to disk, so a
//! slow disk delays no caller. The thread syncs the manifest only after a new log segment, a snapshot or a vote.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Fact, LINE, MANIFEST, Manifest, Run, TOKEN, Vote, token};
use crate::raft_log::disk::{Access, Disk, File, if_found};
use crate::variation::keeps;

/// The interval between writes of the manifest file while the log grows.
const PAUSE: Duration = Duration::from_millis(25);

pub struct Recorder {
    disk: Arc<dyn Disk>,
    /// This lock is never held during I/O, because every write to the Raft log takes it.
    facts: Mutex<Facts>,
    wake: Condvar,
    /// None until `begin`. To avoid deadlock, take this lock before `facts`.
    stored: Mutex<Option<Stored>>,
}

/// The facts about Raft's files that are to be written to the manifest.
#[derive(Default)]
struct Facts {
    end: u64,
    votes: Vec<Vote>,
    /// The index range and hash of each log segment, oldest first. The last element describes the segment that is being written.
    runs: Vec<Run>,
    has_changed: bool,
    needs_sync: bool,
    /// True while the thread that writes the manifest file is sleeping without a timeout.
    is_idle: bool,
    is_closed: bool,
}

/// The current content of the manifest file.
struct Stored {
    /// The random seed for the checksum of each line, and whether the directory has it yet.
    token: u32,
    has_token: bool,
    /// The lines of the file. None marks a line whose content is unknown.
    lines: Vec<Option<Fact>>,
}

impl Recorder {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            facts: Mutex::default(),
            wake: Condvar::new(),
            stored: Mutex::new(None),
        }
    }

    /// Records what a start has loaded. `end` is Raft's last index. `random` becomes the token if the directory has none.
    pub(in crate::raft_log) fn begin(&self, found: &Manifest, end: u64, votes: &[Vote], loaded: &[Run], random: u32) {
        let token = token(&*self.disk);
        *self.stored.lock() = Some(Stored {
            token: token.unwrap_or(random),
            has_token: token.is_some(),
            lines: token.map_or_else(Vec::new, |_| found.lines.clone()),
        });
        let older = found
            .runs()
            .filter(|run| loaded.first().is_none_or(|oldest| run.last < oldest.first));
        let (votes, runs) = (votes.to_vec(), older.chain(loaded.iter().copied()).collect());
        *self.facts.lock() = Facts {
            end,
            votes,
            runs,
            ..Facts::default()
        };
        // Without the manifest a node only notices less damage, so a full disk does not keep it from starting.
        let _ = self.write(false);
    }

    /// Records that `batches`, ending at index `last`, are on disk. They belong to the segment `open-{open}`, which begins at
    /// index `first`. `begins_segment` is true for the first write to that segment.
    pub(crate) fn log_written(&self, open: u64, first: u64, last: u64, batches: &[u8], begins_segment: bool) {
        let mut facts = self.facts.lock();
        if begins_segment {
            facts.runs.retain(|run| run.last < first);
            facts.runs.push(Run {
                open,
                ..Run::empty(first)
            });
        }
        if let Some(run) = facts.runs.pop_if(|run| run.first == first) {
            facts
                .runs
                .extend(run.extended(batches).last().filter(|run| run.last == last));
        }
        facts.end = facts.end.max(last);
        self.changed(facts, begins_segment);
    }

    /// Records that a snapshot at `index` is on disk, and forgets the deleted segments before the entry `oldest`.
    pub(crate) fn snapshot_written(&self, index: u64, oldest: u64) {
        let mut facts = self.facts.lock();
        facts.runs.retain(|run| run.last >= oldest.min(index));
        facts.end = facts.end.max(index);
        self.changed(facts, true);
    }

    /// Records that Raft has stored a new term or vote, and writes the manifest immediately.
    pub(crate) fn vote_written(&self, vote: Vote) {
        let mut facts = self.facts.lock();
        facts.votes.retain(|other| other.version + 1 == vote.version);
        facts.votes.push(vote);
        self.changed(facts, true);
        let _ = self.write(false);
    }

    /// Durably removes the log entries at or after `index` from the manifest. Call this before deleting them from the log.
    pub(crate) fn forget_from(&self, index: u64) -> io::Result<()> {
        let mut facts = self.facts.lock();
        facts.runs.retain(|run| run.last < index);
        facts.end = facts.end.min(index.saturating_sub(1));
        drop(facts);
        self.store_forgetting()
    }

    /// Durably removes the digest of the segment that begins at `first`. Call this before rewriting the segment.
    pub(in crate::raft_log) fn forget_segment(&self, first: u64) -> io::Result<()> {
        self.facts.lock().runs.retain(|run| run.first != first);
        self.store_forgetting()
    }

    pub(in crate::raft_log) fn segment_rewritten(&self, run: Option<Run>) {
        let mut facts = self.facts.lock();
        facts.runs.extend(run);
        facts.runs.sort_unstable_by_key(|run| run.first);
        self.changed(facts, true);
    }

    fn store_forgetting(&self) -> io::Result<()> {
        // After a failed sync the kernel may have dropped a line that counts as written.
        self.stored.lock().iter_mut().for_each(|stored| stored.lines.fill(None));
        self.write(keeps("sync_manifest")).or_else(|_| {
            // A full disk must not keep the log from being cut. The next write creates the file again.
            let mut stored = self.stored.lock();
            stored.as_mut().ok_or(ErrorKind::NotFound)?.lines.clear();
            if_found(self.disk.remove(MANIFEST))?;
            self.disk.sync()
        })
    }

    /// Lets `run` return, with `flushes` after it has written the pending changes.
    pub fn close(&self, flushes: bool) {
        let mut facts = self.facts.lock();
        facts.is_closed = true;
        facts.has_changed &= flushes;
        drop(facts);
        self.wake.notify_one();
    }

    fn changed(&self, mut facts: MutexGuard<'_, Facts>, needs_sync: bool) {
        facts.has_changed = true;
        facts.needs_sync |= needs_sync;
        let wakes = std::mem::take(&mut facts.is_idle) || needs_sync;
        drop(facts);
        if wakes {
            self.wake.notify_one();
        }
    }

    /// Writes the changes until `close`.
    pub fn run(&self) {
        let mut facts = self.facts.lock();
        while facts.has_changed || !facts.is_closed {
            if !std::mem::take(&mut facts.has_changed) {
                facts.is_idle = true;
                self.wake.wait(&mut facts);
                continue;
            }
            let needs_sync = std::mem::take(&mut facts.needs_sync);
            // After a failure the file keeps older facts, and the next change tries again.
            let _ = MutexGuard::unlocked(&mut facts, || self.write(needs_sync));
            if !facts.is_closed && !facts.needs_sync {
                self.wake.wait_for(&mut facts, PAUSE);
            }
        }
    }

    fn open_empty(&self, name: &str) -> io::Result<Box<dyn File>> {
        match if_found(self.disk.open(name, Access::Write))? {
            Some(file) => file.set_len(0).map(|()| file),
            None => self.disk.open(name, Access::Create),
        }
    }

    /// Writes the changed lines.
    pub(crate) fn write(&self, syncs: bool) -> io::Result<()> {
        let mut guard = self.stored.lock();
        let stored = guard.as_mut().ok_or(ErrorKind::NotFound)?;
        let wanted: Vec<Fact> = {
            let facts = self.facts.lock();
            let votes = facts.votes.iter().copied().map(Fact::Vote);
            let runs = facts.runs.iter().copied().map(Fact::Log);
            // While the last run says the same, a write of the log changes only that line.
            let is_implied = facts.runs.last().is_some_and(|run| run.last == facts.end);
            let end = Fact::End(if is_implied { 0 } else { facts.end });
            [end].into_iter().chain(votes).chain(runs).collect()
        };
        let file = match stored.lines.is_empty() {
            true => self.open_empty(MANIFEST)?,
            false => self.disk.open(MANIFEST, Access::Write)?,
        };
        if !stored.has_token {
            self.open_empty(TOKEN)?
                .write_at(&[format!("{:08x}\n", stored.token).as_bytes()], 0)?;
            stored.has_token = true;
        }
        if stored.lines.len() > wanted.len() {
            file.set_len((wanted.len() * LINE) as u64)?;
        }
        stored.lines.resize(wanted.len(), None);
        for (at, (line, fact)) in stored.lines.iter_mut().zip(wanted).enumerate() {
            if line.take() != Some(fact) {
                file.write_at(&[fact.line(stored.token).as_bytes()], (at * LINE) as u64)?;
            }
            *line = Some(fact);
        }
        drop(guard);
        if syncs { file.sync() } else { Ok(()) }
    }
}
