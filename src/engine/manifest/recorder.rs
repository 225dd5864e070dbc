//! Keeps a running node's manifest up to date. The manifest describes Raft's files, so that a restart can detect missing ones.
//!
//! Appending to the Raft log updates the manifest only in memory. The thread `dqlite-manifest` writes the changes to disk, so a
//! slow disk delays no caller. The thread syncs the manifest only after a new log segment, a snapshot or a vote.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Fact, LINE, MANIFEST, Manifest, Run, TOKEN, VOTE_FILES, Vote, token};
use crate::engine::lock_file::LockFile;
use crate::memory;
use crate::net::fork;

/// The interval between writes of the manifest file while the log grows.
const PAUSE: Duration = Duration::from_millis(25);

const STACK: usize = 256 << 10;

pub(super) struct Recorder {
    shared: Arc<Shared>,
    /// The state of the startup check, which compares Raft's files with their description in the file `manifest`. None once Raft's
    /// files are loaded.
    loading: Mutex<Option<Loading>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Loading {
    manifest: Manifest,
    runs: Vec<Run>,
    reach: u64,
}

struct Shared {
    dir: PathBuf,
    lock_file: Option<LockFile>,
    /// The facts about Raft's files that belong in the file `manifest`. This lock is never held during I/O, because every write to
    /// the Raft log takes it.
    facts: Mutex<Facts>,
    wake: Condvar,
    /// The current content of the manifest file. To avoid deadlock, take this lock before `facts`.
    stored: Mutex<Stored>,
}

/// The facts about Raft's files that are to be written to the file `manifest`, so that the next start can detect missing files.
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
    /// The random seed for the checksum of each line of the manifest file, or None if the data directory has no seed yet.
    token: Option<u32>,
    /// The lines of the file. None marks a line whose content is unknown.
    lines: Vec<Option<Fact>>,
}

impl Recorder {
    /// Reads the file `manifest` in the data directory `dir`. The caller holds the directory's lock.
    pub(super) fn open(dir: &Path) -> Self {
        let manifest = Manifest::read(dir);
        let facts = Facts {
            end: manifest.end(),
            votes: manifest.votes().collect(),
            runs: manifest.runs().collect(),
            ..Facts::default()
        };
        let (token, lines) = (token(dir), manifest.lines.clone());
        let (runs, reach) = (Vec::new(), 0);
        Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                lock_file: LockFile::of(dir).ok(),
                facts: Mutex::new(facts),
                wake: Condvar::new(),
                stored: Mutex::new(Stored { token, lines }),
            }),
            loading: Mutex::new(Some(Loading { manifest, runs, reach })),
            thread: Mutex::new(None),
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.loading.lock().as_ref().is_some_and(|it| it.manifest.is_current())
    }

    /// Records a log segment that was loaded at startup. `first` is its first log index. Returns false if its entries do not match
    /// their description in the file `manifest`.
    pub(super) fn load_segment(&self, first: u64, segment: &[u8]) -> bool {
        let mut loading = self.loading.lock();
        let Some(loading) = loading.as_mut() else { return true };
        if let Some(run) = Run::empty(first).extended(segment.get(8..).unwrap_or_default()).last() {
            loading.reach = loading.reach.max(run.last);
            loading.runs.push(run);
        }
        !loading.manifest.contradicts(first, segment)
    }

    pub(super) fn load_snapshot(&self, index: u64) {
        if let Some(loading) = self.loading.lock().as_mut() {
            loading.reach = loading.reach.max(index);
        }
    }

    /// Compares the log that was found at startup with its description in the file `manifest`. Returns the first and last index of
    /// the missing entries, or None if no entries are missing.
    pub(super) fn missing(&self) -> Option<(u64, u64)> {
        let loading = self.loading.lock();
        let (reach, end) = loading.as_ref().map(|it| (it.reach, it.manifest.end()))?;
        (reach < end).then(|| (reach + 1, end))
    }

    /// Initializes the file `manifest` with a description of the Raft files that were loaded at startup. Then starts the thread
    /// that writes later changes. `last` is Raft's last log index. `has_entries` is false if Raft has discarded the loaded segments
    /// because a snapshot replaces them.
    pub(super) fn begin(&self, last: u64, has_entries: bool) {
        let loaded = self.loading.lock().take().map(|it| it.runs).unwrap_or_default();
        let read = |name: &&str| Vote::parse(&fs::read(self.shared.dir.join(name)).ok()?);
        let votes = VOTE_FILES.iter().filter_map(read).collect();
        let mut facts = self.shared.facts.lock();
        (facts.end, facts.votes) = (last, votes);
        // Without entries, raft has dropped the segments that it read, because a snapshot replaces them.
        if let Some(oldest) = loaded.first().filter(|_| has_entries) {
            facts.runs.retain(|run| run.last < oldest.first);
            facts.runs.extend(loaded);
        }
        drop(facts);
        // Without the manifest a node only notices less damage, so a full disk does not keep it from starting.
        let _ = self.shared.write();
        let shared = Arc::clone(&self.shared);
        // The thread inherits the blocked signals of the event loop.
        let builder = thread::Builder::new().name("dqlite-manifest".to_owned());
        if memory::check(4 * STACK, "a thread").is_ok() {
            *self.thread.lock() = builder.stack_size(STACK).spawn(move || shared.run()).ok();
        }
    }

    /// Records that `batches`, ending at index `last`, are on disk. They belong to the segment `open-{open}`, which begins at
    /// index `first`. `begins_segment` is true for the first write to that segment.
    pub(super) fn log_written(&self, open: u64, first: u64, last: u64, batches: &[u8], begins_segment: bool) {
        let mut facts = self.shared.facts.lock();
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
        self.shared.changed(facts, begins_segment);
    }

    /// Records in the file `manifest` that a snapshot at log index `index` is on disk. Also drops the records of log segments that
    /// have been deleted.
    pub(super) fn snapshot_written(&self, index: u64) {
        let oldest = oldest_segment(&self.shared.dir).unwrap_or(0).min(index);
        let mut facts = self.shared.facts.lock();
        facts.runs.retain(|run| run.last >= oldest);
        facts.end = facts.end.max(index);
        self.shared.changed(facts, true);
    }

    /// Records that Raft has stored a new term or vote, and writes the file `manifest` immediately.
    ///
    /// The write is postponed if the node is starting without a valid manifest. In that case, another dqlite implementation may
    /// have written the open log segments. A valid manifest would wrongly imply that this library wrote them (see
    /// `Manifest::is_current`).
    pub(super) fn vote_written(&self, vote: Vote) {
        let mut facts = self.shared.facts.lock();
        facts.votes.retain(|other| other.version + 1 == vote.version);
        facts.votes.push(vote);
        self.shared.changed(facts, true);
        // A start must first close the open segments of other engines, see `Manifest::is_current`.
        if self.loading.lock().as_ref().is_none_or(|it| it.manifest.is_current()) {
            let _ = self.shared.write();
        }
    }

    /// Durably removes the log entries at or after `index` from the file `manifest`. Call this before deleting those entries from
    /// the log.
    pub(super) fn forget_from(&self, index: u64) -> io::Result<()> {
        let mut facts = self.shared.facts.lock();
        facts.runs.retain(|run| run.last < index);
        facts.end = facts.end.min(index.saturating_sub(1));
        drop(facts);
        let dir = &self.shared.dir;
        self.shared.write().and_then(|file| file.sync_data()).or_else(|_| {
            // A full disk must not keep the log from being cut. The next write creates the file again.
            let mut stored = self.shared.stored.lock();
            self.shared.check_directory(&stored)?;
            stored.lines.clear();
            match fs::remove_file(dir.join(MANIFEST)) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => File::open(dir)?.sync_all(),
            }
        })
    }

    /// Stops the writer thread. If `wait` is true, waits until the pending changes are written to the manifest.
    pub(super) fn close(&self, wait: bool) {
        let mut facts = self.shared.facts.lock();
        facts.is_closed = true;
        facts.has_changed &= wait;
        drop(facts);
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.lock().take().filter(|_| wait) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn changed(&self, mut facts: MutexGuard<'_, Facts>, needs_sync: bool) {
        facts.has_changed = true;
        facts.needs_sync |= needs_sync;
        let wakes = std::mem::take(&mut facts.is_idle) || needs_sync;
        drop(facts);
        if wakes {
            self.wake.notify_one();
        }
    }

    fn run(&self) {
        let mut facts = self.facts.lock();
        while facts.has_changed || !facts.is_closed {
            if !std::mem::take(&mut facts.has_changed) {
                facts.is_idle = true;
                self.wake.wait(&mut facts);
                continue;
            }
            let needs_sync = std::mem::take(&mut facts.needs_sync);
            // After a failure the file keeps older facts, and the next change tries again.
            let _ = MutexGuard::unlocked(&mut facts, || {
                self.write()
                    .and_then(|file| if needs_sync { file.sync_data() } else { Ok(()) })
            });
            if !facts.is_closed && !facts.needs_sync {
                self.wake.wait_for(&mut facts, PAUSE);
            }
        }
    }

    /// Fails if the directory was replaced, so that its manifest describes another log.
    fn check_directory(&self, stored: &Stored) -> io::Result<()> {
        let is_replaced = match LockFile::of(&self.dir) {
            Ok(now) => self.lock_file.is_some_and(|before| before != now),
            Err(_) => token(&self.dir)
                .zip(stored.token)
                .is_some_and(|(now, before)| now != before),
        };
        if is_replaced {
            Err(ErrorKind::NotFound.into())
        } else {
            Ok(())
        }
    }

    /// Writes the changed lines to the file `manifest`, and returns that file without syncing it.
    fn write(&self) -> io::Result<File> {
        let mut stored = self.stored.lock();
        self.check_directory(&stored)?;
        let wanted: Vec<Fact> = {
            let facts = self.facts.lock();
            let votes = facts.votes.iter().copied().map(Fact::Vote);
            let runs = facts.runs.iter().copied().map(Fact::Log);
            // While the last run says the same, a write of the log changes only that line.
            let is_implied = facts.runs.last().is_some_and(|run| run.last == facts.end);
            let end = Fact::End(if is_implied { 0 } else { facts.end });
            [end].into_iter().chain(votes).chain(runs).collect()
        };
        let mut options = OpenOptions::new();
        options.write(true).mode(0o600);
        let is_new = stored.lines.is_empty();
        let file = options.create(is_new).truncate(is_new).open(self.dir.join(MANIFEST))?;
        let token = match stored.token {
            Some(token) => token,
            None => {
                let token = fork::random() as u32;
                let mut file = options.create(true).truncate(true).open(self.dir.join(TOKEN))?;
                file.write_all(format!("{token:08x}\n").as_bytes())?;
                *stored.token.insert(token)
            }
        };
        if stored.lines.len() > wanted.len() {
            file.set_len((wanted.len() * LINE) as u64)?;
        }
        stored.lines.resize(wanted.len(), None);
        for (at, (line, fact)) in stored.lines.iter_mut().zip(wanted).enumerate() {
            if line.take() != Some(fact) {
                file.write_all_at(fact.line(token).as_bytes(), (at * LINE) as u64)?;
            }
            *line = Some(fact);
        }
        Ok(file)
    }
}

/// Returns the first log index of the oldest closed segment in `dir`, if there is one.
fn oldest_segment(dir: &Path) -> Option<u64> {
    let first = |entry: fs::DirEntry| entry.file_name().to_str()?.split_once('-')?.0.parse().ok();
    fs::read_dir(dir).ok()?.flatten().filter_map(first).min()
}
