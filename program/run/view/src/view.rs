//! Turns the locks and writes of one SQLite connection into snapshots, the cluster's write lock and commits.

use std::mem;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::guesses::{Guesser, Guesses};
use crate::index::Index;
use crate::patience::{Patience, QUEUE_WAIT};
use crate::prelude::Prelude;
use crate::types::{Database, Failure, Lock, Notice, PAGE_SIZE, Phase, Result, Snapshot, Spool};
use crate::wal::{Commit, Wal};

/// The bytes of a database's file at which SQLite's locks begin: PENDING, RESERVED and SHARED.
pub const LOCK_BYTES: RangeInclusive<u64> = 0x4000_0000..=SHARED_BYTE;
pub(crate) const SHARED_BYTE: u64 = 0x4000_0002;
/// The bytes that SQLite locks in the `-shm` file.
pub(crate) const WRITER: u64 = 120;
pub(crate) const CHECKPOINT: u64 = 121;
pub(crate) const FIRST_READER: u64 = 123;
const LAST_READER: u64 = 127;
const CONNECTED: u64 = 128;

/// The time between two calls of `View::tick`.
pub const TICK: Duration = Duration::from_millis(50);
/// For so many ticks after a refused write lock, a new transaction counts as its retry. SQLite sleeps up to 100 ms.
const RETRY_TICKS: u8 = 6;
/// After so many ticks, a supposed retry that only reads gives the write lock back.
const UNCLAIMED_TICKS: u8 = 2;
/// A SQLite that takes the write lock first tries it once for each millisecond of its timeout. One of so many attempts queues.
const POLLS_PER_WAIT: u8 = 64;
/// A longer WAL is emptied. That is cheaper than the checkpoint which SQLite would make at 1000 frames.
const MOST_FRAMES: usize = 900;

pub struct View<D, S> {
    database: D,
    /// SQLite's lock on the database's file.
    level: Lock,
    phase: Phase,
    is_checkpointing: bool,
    /// The state that the kernel's cache and the WAL hold together.
    shown: Snapshot,
    /// The most pages since SQLite has last dropped its caches. It may have mapped as many, so the file must not shrink.
    extent: u32,
    /// Ok while `database` holds that state as its snapshot. Otherwise the error of reads and writes.
    snapshot: Result<()>,
    /// The caches are wrong even if the database is still in that state.
    is_stale: bool,
    wal: Wal<S>,
    has_wal: bool,
    prelude: Prelude,
    /// Once SQLite has left WAL mode, a new database shows one page instead of none. Otherwise `PRAGMA journal_mode` would write
    /// that page, and SQLite calls no busy handler for this write.
    has_left_wal_mode: bool,
    index: Option<Index>,
    retry_ticks: u8,
    unclaimed_ticks: u8,
    polls: u8,
    patience: Patience,
    guesser: Guesser,
    notices: Vec<Notice>,
}

impl<D: Database, S: Spool> View<D, S> {
    /// Takes a snapshot, which lasts until the first lock. So `cp` reads one state.
    pub fn open(mut database: D, spool: S) -> Result<Self> {
        Ok(Self {
            shown: database.begin(None)?,
            extent: 0,
            database,
            level: Lock::None,
            phase: Phase::Idle,
            is_checkpointing: false,
            snapshot: Ok(()),
            is_stale: false,
            wal: Wal::new(spool),
            has_wal: false,
            prelude: Prelude::Skipped,
            has_left_wal_mode: false,
            index: None,
            retry_ticks: 0,
            unclaimed_ticks: 0,
            polls: 0,
            patience: Patience::default(),
            guesser: Guesser::default(),
            notices: Vec::new(),
        })
    }

    /// Lets the view learn from the failed writes of other connections, and those from its own.
    pub fn share_guesses(&mut self, guesses: &Guesses) {
        self.guesser.guesses = guesses.clone();
    }

    /// Lets the next transaction read without a WAL, unless SQLite has one.
    pub fn begin_without_wal(&mut self) {
        if !(self.is_locked() || self.has_wal || self.hides_wal()) {
            (self.prelude, self.is_stale) = (Prelude::Probing, true);
        }
    }

    /// Returns whether page 1 shows the impossible header of `prelude.rs`.
    pub fn is_probing(&self) -> bool {
        self.prelude == Prelude::Probing && self.is_locked()
    }

    /// Handles a SQLite that has kept its lock after that header. As on a plain file, nobody can write until it unlocks.
    pub fn keep_read_lock(&mut self) -> Result<()> {
        if self.is_probing() {
            let text = "a read-only connection with locking_mode=EXCLUSIVE needs the write lock, and another connection has it. \
                What to do: turn that mode off";
            self.become_exclusive().map_err(|failure| match failure {
                Failure::Busy => Failure::Refused(text.to_owned()),
                other => other,
            })?;
            self.prelude = Prelude::Reading;
            self.notices.push(Notice::DropCache);
        }
        Ok(())
    }

    /// Returns whether SQLite has to find the `-wal` file empty.
    pub fn hides_wal(&self) -> bool {
        self.prelude.hides_wal()
    }

    /// Returns what the kernel must be told. Call it after each lock, open and write of the WAL.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        mem::take(&mut self.notices)
    }

    /// Returns the size of the database in pages.
    pub fn pages(&self) -> u32 {
        self.shown.pages
    }

    /// Returns the size of the file. SQLite opens no WAL beside an empty file, and VACUUM INTO needs one. So a new database has a
    /// page only while SQLite looks for the WAL.
    pub fn size(&self) -> u64 {
        u64::from(self.shown.pages.max(self.extent).max(self.awaits_wal().into())) * PAGE_SIZE as u64
    }

    fn awaits_wal(&self) -> bool {
        self.level != Lock::None && !self.has_wal
    }

    /// Returns whether SQLite is about to open the `-wal` or the `-shm` file.
    pub fn awaits_files(&self) -> bool {
        self.awaits_wal() || (self.has_wal && self.index.is_none() && !self.is_exclusive())
    }

    /// Returns whether SQLite has the lock under which it deletes its `-shm` file.
    pub fn may_delete_index(&self) -> bool {
        self.level == Lock::Exclusive && self.index.is_some()
    }

    pub fn has_wal(&self) -> bool {
        self.has_wal
    }

    pub fn is_locked(&self) -> bool {
        self.level != Lock::None
    }

    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle && !self.is_checkpointing
    }

    pub fn is_exclusive(&self) -> bool {
        self.phase == Phase::Exclusive
    }

    pub fn read(&mut self, at: u64, length: usize) -> Result<Vec<u8>> {
        if self.awaits_wal() && self.snapshot == Err(Failure::NoSnapshot) {
            self.begin(None)?;
        }
        self.snapshot.clone()?;
        let length = self.size().saturating_sub(at).min(length as u64) as usize;
        if length == 0 {
            return Ok(Vec::new());
        }
        let skipped = at as usize % PAGE_SIZE;
        let mut bytes = vec![0; (skipped + length).next_multiple_of(PAGE_SIZE)];
        self.database.read((at / PAGE_SIZE as u64) as u32 + 1, &mut bytes)?;
        if at < PAGE_SIZE as u64 {
            self.prelude.show(&mut bytes);
        }
        bytes.drain(..skipped);
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Decides about a write or a truncation of the database's file. A checkpoint is discarded, because its pages are replicated.
    pub fn write(&self) -> Result<()> {
        let is_checkpoint = self.has_wal && (self.is_checkpointing || self.level == Lock::Exclusive);
        match is_checkpoint && !self.wal.has_missed_commit() {
            true => Ok(()),
            false => Err(Failure::unknown(
                "the database is written in place, without SQLite's locks or its WAL",
            )),
        }
    }

    /// Handles a lock on the database's file that begins in `LOCK_BYTES`, or the unlocking of the whole file.
    pub fn lock(&mut self, start: u64, lock: Lock) -> Result<()> {
        match (start, lock) {
            (0 | SHARED_BYTE, Lock::None) => {
                if self.is_locked() && self.hides_wal() {
                    (self.prelude, self.is_stale) = (self.prelude.after_unlock(), true);
                }
                self.level = lock;
                return self.close_wal();
            }
            (SHARED_BYTE, Lock::Shared) if !self.has_wal => {
                self.leave()?;
                self.begin(None)?;
            }
            (SHARED_BYTE, Lock::Shared) if self.is_exclusive() => {
                self.database.set_exclusive(false)?;
                self.end_write()?;
            }
            (SHARED_BYTE, Lock::Exclusive) if !self.has_wal || self.phase != Phase::Idle => self.become_exclusive()?,
            // SQLite closes the WAL under an exclusive lock.
            (SHARED_BYTE, _) => self.has_left_wal_mode |= lock == Lock::Exclusive,
            _ => return Ok(()),
        }
        self.level = lock;
        Ok(())
    }

    pub fn open_wal(&mut self) -> Result<()> {
        if !self.awaits_wal() {
            return Err(Failure::unknown("the WAL is opened twice, or without a lock"));
        }
        if self.level == Lock::Exclusive {
            self.become_exclusive()?;
        }
        self.has_wal = true;
        Ok(())
    }

    pub fn open_index(&mut self) -> Result<()> {
        if !self.has_wal || !self.awaits_files() {
            return Err(Failure::unknown("the WAL's index is opened twice, or without the WAL"));
        }
        self.index = Some(Index::new(self.shown.pages));
        self.leave()
    }

    /// Handles the closing of the WAL's descriptor. Under a shared lock the WAL stays, because a forked child may continue.
    pub fn close_wal(&mut self) -> Result<()> {
        // A process that dies in a commit may have replicated more than its index says.
        self.is_stale |= self.wal.frames() > 0;
        self.wal.discard();
        self.is_checkpointing = false;
        self.guesser.learn();
        if self.level != Lock::Shared {
            self.wal.clear();
            (self.has_wal, self.index) = (false, None);
        }
        self.leave()
    }

    pub fn read_index(&self, at: u64, length: usize) -> Result<Vec<u8>> {
        Ok(self.index.as_ref().ok_or(Failure::NoSnapshot)?.read(at, length))
    }

    pub fn write_index(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        self.index.as_mut().map_or(Ok(()), |index| index.write(at, bytes))
    }

    /// Returns whether this byte of the `-shm` file seems to be locked by another process. SQLite empties an index that it opens as
    /// the first, and later refuses an exclusive lock unless it is the only user.
    pub fn seems_shared(&self, start: u64) -> bool {
        start == CONNECTED && self.index.as_ref().is_some_and(|index| !index.is_connected)
    }

    /// Handles a lock on the `-shm` file.
    pub fn lock_index(&mut self, start: u64, lock: Lock) -> Result<()> {
        let Some(index) = &mut self.index else {
            return Err(Failure::Fatal(
                "a connection is used after another process has closed it".to_owned(),
            ));
        };
        match (start, lock, self.phase) {
            (FIRST_READER..=LAST_READER, Lock::Shared, Phase::Idle) => self.begin_read(),
            (FIRST_READER..=LAST_READER, Lock::None, Phase::Resetting) => self.phase = Phase::Relocking,
            (FIRST_READER..=LAST_READER, Lock::Shared, Phase::Relocking) => self.phase = Phase::Reading,
            (FIRST_READER..=LAST_READER, Lock::None, Phase::Reading) => self.leave()?,
            (WRITER, Lock::Exclusive, Phase::Reading) => self.begin_write()?,
            (WRITER, Lock::None, Phase::Writing | Phase::Committed | Phase::Failed) => self.end_write()?,
            (WRITER, Lock::Exclusive, Phase::Idle) if !self.is_checkpointing => self.reserve()?,
            (FIRST_READER..=LAST_READER, Lock::Shared, Phase::Reserved) => self.phase = Phase::Writing,
            (WRITER, Lock::None, Phase::Reserved) => self.leave()?,
            (FIRST_READER..=LAST_READER, Lock::Shared, Phase::Reading | Phase::Resetting) => {
                return Err(Failure::unknown("a read lock is taken twice"));
            }
            (CHECKPOINT, ..) => self.is_checkpointing = lock == Lock::Exclusive,
            (CONNECTED, Lock::Shared, _) => {
                index.is_connected = true;
                self.notices.push(index.first_page());
            }
            // Checkpoints take these too, and a writer changes its read lock.
            (WRITER | FIRST_READER..=CONNECTED, ..) | (_, Lock::None, _) => {}
            _ => return Err(Failure::unknown(&format!("byte {start} of the WAL's index is locked"))),
        }
        Ok(())
    }

    pub fn read_wal(&self, at: u64, length: usize) -> Result<Vec<u8>> {
        self.wal.read(at, length)
    }

    /// Commits if this write completes a transaction. An error then fails the COMMIT before SQLite has published it.
    pub fn write_wal(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        self.try_write_wal(at, bytes).or_else(|failure| self.fail(failure))
    }

    /// Fails if SQLite syncs a commit that was not noticed.
    pub fn sync_wal(&mut self) -> Result<()> {
        match self.wal.has_missed_commit() {
            true => self.fail(Failure::unknown("a commit is written in an unknown order")),
            false => Ok(()),
        }
    }

    pub fn needs_ticks(&self) -> bool {
        self.retry_ticks > 0 || self.unclaimed_ticks > 0
    }

    pub fn tick(&mut self) {
        self.guesser.tick();
        if self.unclaimed_ticks == 1 {
            self.database.unlock();
        }
        self.retry_ticks = self.retry_ticks.saturating_sub(1);
        self.unclaimed_ticks = self.unclaimed_ticks.saturating_sub(1);
    }

    /// Gives the cluster's write lock up, because this host may no longer write. The open transaction then fails.
    pub fn surrender(&mut self) -> Result<()> {
        self.database.unlock();
        self.renew_exclusive()
    }

    /// Takes the lock of an exclusive connection anew, which proves that its cache is current. A commit releases that lock, and
    /// an election loses it.
    pub fn renew_exclusive(&mut self) -> Result<()> {
        if !self.is_exclusive() {
            return Ok(());
        }
        self.database.unlock();
        self.snapshot = self.snapshot.clone().and_then(|()| self.database.lock()).map_err(|_| {
            let text =
                "a connection with locking_mode=EXCLUSIVE has lost the cluster's lock, and would read outdated rows";
            Failure::Fatal(text.to_owned())
        });
        self.snapshot.clone()
    }

    /// Takes a new snapshot, and returns whether the caches are outdated.
    fn begin(&mut self, wait: Option<Duration>) -> Result<bool> {
        self.begin_with(|database| database.begin(wait))
    }

    fn begin_with(&mut self, take: impl FnOnce(&mut D) -> Result<Snapshot>) -> Result<bool> {
        self.database.end();
        self.snapshot = Err(Failure::NoSnapshot);
        let mut snapshot = take(&mut self.database)?;
        snapshot.pages = snapshot.pages.max(self.has_left_wal_mode.into());
        let has_changed = mem::take(&mut self.is_stale) || snapshot != self.shown || self.wal.frames() > MOST_FRAMES;
        (self.shown, self.snapshot) = (snapshot, Ok(()));
        if has_changed {
            self.extent = 0;
            self.notices.push(Notice::DropCache);
        }
        Ok(has_changed)
    }

    /// Ends the transaction.
    fn leave(&mut self) -> Result<()> {
        self.guesser.end();
        self.database.end();
        (self.snapshot, self.unclaimed_ticks) = (Err(Failure::NoSnapshot), 0);
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Exclusive => self.database.set_exclusive(false),
            _ => Ok(()),
        }
    }

    /// A writer that waited with its snapshot would always find it outdated. So its retry queues before it takes one.
    fn begin_read(&mut self) {
        let is_retry = mem::take(&mut self.retry_ticks) > 0;
        let queued = if let Some(wait) = self.guesser.begin(is_retry) {
            let guessed = self.begin_with(|database| database.begin_guessing(wait));
            Some(guessed.inspect_err(|_| self.guesser.note_timeout()))
        } else {
            let wait = is_retry.then(|| self.patience.next_wait()).flatten();
            wait.map(|wait| {
                self.begin(Some(wait))
                    .inspect(|_| self.unclaimed_ticks = UNCLAIMED_TICKS)
            })
        };
        let begun = match queued {
            None | Some(Err(Failure::Busy)) => self.begin(None),
            Some(queued) => queued,
        };
        self.phase = if begun == Ok(false) {
            Phase::Reading
        } else {
            Phase::Resetting
        };
        self.show(begun);
    }

    fn reserve(&mut self) -> Result<()> {
        self.guesser.note_write(false);
        let wait = self
            .polls
            .is_multiple_of(POLLS_PER_WAIT)
            .then(|| self.patience.next_wait());
        let begun = self.begin(Some(wait.flatten().unwrap_or_default()));
        if begun == Err(Failure::Busy) {
            if wait.is_some()
                && let Ok(now) = self.database.begin(None)
            {
                self.database.end();
                self.patience.refused_at(now.version);
            }
            self.polls = self.polls.wrapping_add(1);
            return Err(Failure::Busy);
        }
        self.patience = Patience::default();
        (self.phase, self.polls, self.retry_ticks) = (Phase::Reserved, 0, 0);
        self.show(begun);
        Ok(())
    }

    /// Lets SQLite see the result of `begin`.
    fn show(&mut self, begun: Result<bool>) {
        // SQLite would repeat a failed lock a hundred times, so the read of page 1 reports the failure.
        if let Err(failure) = &begun {
            (self.snapshot, self.is_stale) = (Err(failure.clone()), true);
            self.shown.pages = self.shown.pages.max(1);
            self.notices.push(Notice::DropCache);
        }
        if begun != Ok(false) {
            self.wal.clear();
            self.reset_index();
        }
    }

    fn reset_index(&mut self) {
        self.notices
            .extend(self.index.as_mut().map(|index| index.reset(self.shown.pages)));
    }

    fn take_lock(&mut self) -> Result<()> {
        self.unclaimed_ticks = 0;
        let locked = self
            .snapshot
            .clone()
            .map_err(|_| Failure::Outdated)
            .and_then(|()| self.database.lock());
        self.guesser
            .note_write(matches!(locked, Err(Failure::Busy | Failure::Outdated)));
        self.retry_ticks = if locked.is_ok() { 0 } else { RETRY_TICKS };
        match locked {
            Err(Failure::Busy) => self.patience.refused_at(self.shown.version),
            _ => self.patience = Patience::default(),
        }
        locked
    }

    fn begin_write(&mut self) -> Result<()> {
        match self.take_lock() {
            Ok(()) => self.phase = Phase::Writing,
            // SQLite finds the new header, and reports SQLITE_BUSY_SNAPSHOT.
            Err(Failure::Outdated) => {
                self.is_stale = true;
                self.reset_index();
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    fn end_write(&mut self) -> Result<()> {
        self.phase = Phase::Reading;
        self.database.unlock();
        // SQLite ignores the result of an unlock.
        match self.wal.has_missed_commit() {
            true => self.fail(Failure::Fatal(
                "a commit was written in an unknown order, and is NOT replicated".to_owned(),
            )),
            false => Ok(()),
        }
    }

    fn become_exclusive(&mut self) -> Result<()> {
        if self.is_exclusive() {
            return Ok(());
        }
        self.database.set_exclusive(true)?;
        let locked = match self.phase {
            Phase::Idle => self.begin(Some(QUEUE_WAIT)).map(drop),
            _ => self.take_lock(),
        };
        match locked {
            Ok(()) => self.phase = Phase::Exclusive,
            Err(_) => self.database.set_exclusive(false)?,
        }
        locked
    }

    fn try_write_wal(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        if !self.has_wal || !matches!(self.phase, Phase::Writing | Phase::Committed | Phase::Exclusive) {
            return Err(Failure::unknown("the WAL is written without the write lock"));
        }
        self.snapshot.clone()?;
        let Some(commit) = self.wal.write(at, bytes)? else {
            return Ok(());
        };
        if self.phase != Phase::Committed {
            self.commit(commit)?;
        } else if !self.wal.is_padding(commit)? {
            return Err(Failure::unknown("two commits are written under one lock"));
        }
        let frames = self.wal.accept(commit);
        self.notices
            .extend(self.index.as_mut().map(|index| index.committed(frames)));
        self.renew_exclusive()
    }

    fn commit(&mut self, commit: Commit) -> Result<()> {
        if self.wal.page_size != PAGE_SIZE && (self.shown.pages > 0 || self.is_exclusive()) {
            let text = "a replicated database has pages of 4096 bytes. What to do: leave out PRAGMA page_size";
            return Err(Failure::Refused(text.to_owned()));
        }
        self.wal
            .pages(commit, |number, page| self.database.write(number, page))?;
        match self.database.commit(commit.pages)? {
            Some(snapshot) => {
                self.extent = self.extent.max(self.shown.pages);
                self.is_stale |= snapshot.pages < self.extent;
                self.shown = snapshot;
            }
            // Until its next transaction, SQLite finds all pages in the WAL.
            None => self.is_stale = true,
        }
        if self.phase == Phase::Writing {
            self.phase = Phase::Committed;
        }
        Ok(())
    }

    /// Gives the transaction up. It may have been replicated, so the next one drops all caches.
    fn fail(&mut self, failure: Failure) -> Result<()> {
        self.wal.discard();
        self.database.unlock();
        self.is_stale = true;
        match self.phase {
            Phase::Exclusive => self.renew_exclusive()?,
            // The rollback reads the snapshot, perhaps through a mapping, where an error would raise SIGBUS.
            Phase::Writing => self.phase = Phase::Failed,
            _ => self.snapshot = Err(failure.clone()),
        }
        Err(failure)
    }
}
