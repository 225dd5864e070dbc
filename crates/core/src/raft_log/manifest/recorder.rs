//! Keeps a running node's manifest up to date. The manifest describes Raft's files, so that a restart can detect missing ones.
//!
//! Appending to the Raft log updates the manifest only in memory. The thread that calls `run` writes the changes to disk, so a
//! slow disk delays no caller. The thread syncs the manifest only after a new log segment, a snapshot or a vote.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Fact, LINE, MANIFEST, Manifest, PROMISE, Run, TOKEN, Vote, WITNESSES, token};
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

impl Facts {
    /// The last line repeats the end, so that one damaged line does not lose it.
    fn lines(&self) -> Vec<Fact> {
        let votes = self.votes.iter().copied().map(Fact::Vote);
        let runs = self.runs.iter().copied().map(Fact::Log);
        let end = Fact::End(self.end);
        let again = self.runs.last().is_none_or(|run| run.last != self.end).then_some(end);
        [end].into_iter().chain(votes).chain(runs).chain(again).collect()
    }
}

/// The current content of the manifest file.
struct Stored {
    /// The random seed for the checksum of each line.
    token: u32,
    /// Whether the directory has the manifest, and the token with its `PROMISE`.
    is_established: bool,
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
        *self.stored.lock() = Some(Stored {
            token: found.token.unwrap_or(random),
            is_established: found.has_promise && found.is_current(),
            lines: found.lines.clone(),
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
            stored.as_mut().ok_or(ErrorKind::NotFound)?.is_established = false;
            for name in WITNESSES {
                if_found(self.disk.remove(name))?;
            }
            self.disk.sync()?;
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
        drop(facts);
        // If the manifest was deleted meanwhile, only this process still knows the log's end.
        let _ = self.restore();
    }

    /// Returns the present facts, which the file may not have yet.
    pub fn recorded(&self) -> Manifest {
        let lines = self.facts.lock().lines().into_iter().map(Some).collect();
        Manifest {
            lines,
            ..Manifest::default()
        }
    }

    /// Writes the manifest and the token again if either is not as this node has left it. Returns true if that was necessary.
    pub fn restore(&self) -> io::Result<bool> {
        let mut guard = self.stored.lock();
        let stored = guard.as_mut().ok_or(ErrorKind::NotFound)?;
        if stored.is_established && Manifest::read(&*self.disk).lines == stored.lines {
            return Ok(false);
        }
        let wanted = self.facts.lock().lines();
        self.establish(stored, &wanted).map(|()| true)
    }

    fn open_or_create(&self, name: &str) -> io::Result<Box<dyn File>> {
        if_found(self.disk.open(name, Access::Write))?.map_or_else(|| self.disk.open(name, Access::Create), Ok)
    }

    /// Writes the whole manifest and then the token, both durably.
    fn establish(&self, stored: &mut Stored, facts: &[Fact]) -> io::Result<()> {
        stored.is_established = false;
        let text: String = facts.iter().map(|fact| fact.line(stored.token)).collect();
        // The file is never emptied, so its first sector has either the former end or the new one.
        let file = self.open_or_create(MANIFEST)?;
        file.write_at(&[text.as_bytes()], 0)?;
        file.set_len(text.len() as u64)?;
        if keeps("manifest_before_token") {
            file.sync()?;
            self.disk.sync()?;
        }
        drop(file);
        let is_valid = token(&*self.disk) == Some(stored.token);
        let file = self.open_or_create(TOKEN)?;
        if !is_valid {
            file.set_len(0)?;
        }
        file.write_at(&[format!("{PROMISE}{:08x}\n", stored.token).as_bytes()], 0)?;
        file.sync()?;
        self.disk.sync()?;
        (stored.is_established, stored.lines) = (true, facts.iter().copied().map(Some).collect());
        Ok(())
    }

    /// Writes the changed lines.
    pub(crate) fn write(&self, syncs: bool) -> io::Result<()> {
        let mut guard = self.stored.lock();
        let stored = guard.as_mut().ok_or(ErrorKind::NotFound)?;
        let wanted = self.facts.lock().lines();
        if !stored.is_established {
            return self.establish(stored, &wanted);
        }
        let file = match self.disk.open(MANIFEST, Access::Write) {
            // Only a durable write creates a missing manifest again, because somebody may be emptying the whole directory.
            Err(error) if error.kind() == ErrorKind::NotFound && syncs => {
                return self.establish(stored, &wanted);
            }
            opened => opened?,
        };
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
