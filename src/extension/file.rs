//! Implements the database file that the host's SQLite sees: it has a rollback journal, and its writes stay here until the
//! commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cache::State;
use super::database::Database;
use super::settings::Settings;
use super::snapshot::{BUSY_SNAPSHOT, Snapshot};
use crate::db::Wait;
use crate::error::{Error, Result};
use crate::memory;
use crate::pages::{self, Field, HEADER_SIZE, LARGEST_COMMIT, LOCK_PAGE, PAGE_SIZE, Page};

const BUSY: i32 = 5;
const FULL: i32 = 13;

/// The host's connection.
pub(crate) trait Host {
    /// Whether a running statement can write.
    fn runs_writer(&self) -> bool;
    fn is_in_transaction(&self) -> bool;
    /// Asks the busy handler. Returns the time that it would have slept, or None if it gives up.
    fn next_wait(&self) -> Option<Duration>;
    fn warn(&self, message: &str);
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    None,
    Read,
    Write,
}

/// How far the transaction with the write lock has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    Committed,
    /// The host is rolling back.
    Failed,
}

pub(crate) struct File {
    database: Arc<Database>,
    is_read_only: bool,
    level: Level,
    snapshot: Option<Snapshot>,
    phase: Phase,
    written: BTreeMap<u32, Box<Page>>,
    /// The pages of a commit that the snapshot does not have, because the answer was lost. Open cursors need them.
    unplaced: BTreeMap<u32, Box<Page>>,
    /// Pages of the file, without and with those that are written.
    stored_size: u32,
    size: u32,
    /// The change counter that the host sees. A new value makes it drop its cache.
    counter: u32,
    /// The state that the host's cache has.
    cached: Option<State>,
    /// The last transaction could not write after it had read, so the next one takes the write lock first.
    was_outrun: bool,
    /// The write lock was taken only because a statement can write, perhaps to another database.
    has_guessed: bool,
}

impl File {
    pub(crate) fn open(settings: Settings, is_read_only: bool) -> Result<Self> {
        Ok(Self {
            database: Database::open(settings)?,
            is_read_only,
            level: Level::None,
            snapshot: None,
            phase: Phase::Open,
            written: BTreeMap::new(),
            unplaced: BTreeMap::new(),
            stored_size: 0,
            size: 0,
            counter: 0,
            cached: None,
            was_outrun: false,
            has_guessed: false,
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.database.name()
    }

    pub(crate) fn size(&self) -> u64 {
        u64::from(self.size) * PAGE_SIZE as u64
    }

    pub(crate) fn lock(&mut self, level: Level, host: &dyn Host) -> Result<()> {
        if self.level == Level::None {
            self.begin(host)?;
            self.level = Level::Read;
        }
        if level == Level::Write && self.level == Level::Read {
            self.upgrade(host)
                .inspect_err(|error| self.was_outrun = error.sqlite_code() == BUSY_SNAPSHOT)?;
            (self.level, self.has_guessed) = (Level::Write, false);
        }
        Ok(())
    }

    /// SQLite asks for a read lock first, even for BEGIN IMMEDIATE. A writer that took its snapshot before it waited for the write
    /// lock would find it outdated every time, so writers on followers would starve.
    fn begin(&mut self, host: &dyn Host) -> Result<()> {
        let insists = self.was_outrun && host.is_in_transaction();
        let locks = !self.is_read_only && (insists || host.runs_writer());
        let mut snapshot = match locks {
            true => patiently(host, |wait| Snapshot::take(&self.database, Some(wait)))?,
            false => Snapshot::take(&self.database, None)?,
        };
        self.was_outrun &= !locks;
        self.has_guessed = locks && !insists;
        self.stored_size = snapshot.size(&self.database)?;
        self.size = self.stored_size;
        if !self
            .cached
            .replace(snapshot.state)
            .is_some_and(|cached| cached.has_content_of(&snapshot.state))
        {
            self.counter = self.counter.wrapping_add(1);
        }
        self.snapshot = Some(snapshot);
        Ok(())
    }

    fn upgrade(&mut self, host: &dyn Host) -> Result<()> {
        let snapshot = self.snapshot.as_mut().ok_or_else(unlocked)?;
        if !self.unplaced.is_empty() {
            return Err(Error::sql(
                BUSY_SNAPSHOT,
                "the leader has changed while a cursor was open: close it, and write again",
            ));
        }
        match snapshot.has_lock() {
            true => Ok(()),
            false => patiently(host, |wait| snapshot.lock(&self.database, wait)),
        }
    }

    pub(crate) fn unlock(&mut self, level: Level) {
        self.level = self.level.min(level);
        self.written.clear();
        (self.size, self.phase, self.has_guessed) = (self.stored_size, Phase::Open, false);
        if let Some(snapshot) = self.snapshot.take_if(|_| level == Level::None) {
            snapshot.release(&self.database);
            self.unplaced.clear();
        } else if let Some(snapshot) = &mut self.snapshot {
            snapshot.unlock(&self.database);
        }
    }

    /// Returns false, and leaves `into` alone, beyond the end of the file.
    pub(crate) fn read(&mut self, position: u64, into: &mut [u8]) -> Result<bool> {
        // The host reads the header once without a lock, only to guess the size of a page.
        if self.level == Level::None || position >= self.size() {
            return Ok(false);
        }
        let (number, offset) = locate(position, into.len())?;
        if let Some(page) = self.written.get(&number) {
            into.copy_from_slice(&page[offset..offset + into.len()]);
            return Ok(true);
        }
        if number > self.stored_size {
            return Ok(false);
        }
        self.read_stored(number, offset, into)?;
        if number == 1 && offset < HEADER_SIZE {
            pages::show_as_file(into, offset, self.counter, self.stored_size);
        }
        // A writer has its lock before it reads any page but the first.
        if number > 1 && std::mem::take(&mut self.has_guessed) {
            self.unlock(Level::Read);
        }
        Ok(true)
    }

    fn read_stored(&mut self, number: u32, offset: usize, into: &mut [u8]) -> Result<()> {
        let Some(page) = self.unplaced.get(&number) else {
            return self
                .snapshot
                .as_mut()
                .ok_or_else(unlocked)?
                .read(&self.database, number, offset, into);
        };
        into.copy_from_slice(&page[offset..offset + into.len()]);
        Ok(())
    }

    pub(crate) fn write(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        let (number, _) = locate(position, bytes.len())?;
        let content = <&Page>::try_from(bytes).map_err(|_| other_page_size())?;
        if self.phase == Phase::Committed {
            return Err(Error::invalid(
                "locking_mode=EXCLUSIVE does not work with a replicated database",
            ));
        }
        *self.page_to_write(number)? = *content;
        self.size = self.size.max(number);
        Ok(())
    }

    fn page_to_write(&mut self, number: u32) -> Result<&mut Page> {
        if !self.written.contains_key(&number) {
            if self.written.len() >= LARGEST_COMMIT as usize {
                return Err(Error::sql(
                    FULL,
                    "a transaction may change at most 480 MiB; nothing of it was kept",
                ));
            }
            let page = pages::new_page().ok_or_else(|| memory::none_for(PAGE_SIZE, "a written page"))?;
            self.written.insert(number, page);
        }
        self.written
            .get_mut(&number)
            .map(|page| &mut **page)
            .ok_or_else(unlocked)
    }

    pub(crate) fn truncate(&mut self, size: u64) {
        self.size = u32::try_from(size / PAGE_SIZE as u64).unwrap_or(u32::MAX);
    }

    /// Commits, unless the host is rolling back: only a commit has changed the counter in page 1.
    pub(crate) fn sync(&mut self, host: &dyn Host) -> Result<()> {
        let first = self
            .written
            .get(&1)
            .filter(|first| Field::ChangeCounter.get(first) != self.counter);
        let (Some(first), Phase::Open) = (first.map(|first| **first), self.phase) else {
            return Ok(());
        };
        self.phase = Phase::Failed;
        self.commit(&first, host)?;
        self.phase = Phase::Committed;
        Ok(())
    }

    fn commit(&mut self, hosts_first: &Page, host: &dyn Host) -> Result<()> {
        // The host truncates the file only after the commit.
        let size = Field::Size.get(hosts_first);
        // The host skips new pages that are free again, and the engine allows no gap.
        for number in (self.stored_size..size)
            .map(|number| number + 1)
            .filter(|number| *number != LOCK_PAGE)
        {
            self.page_to_write(number)?;
        }
        let mut stored = [0; PAGE_SIZE];
        self.read_stored(1, 0, &mut stored)?;
        let first = pages::to_commit(hosts_first, &stored);
        let others = self.written.range(2..).take_while(|(number, _)| **number <= size);
        let others = others.map(|(number, page)| (*number, &**page));
        let pages: Vec<(u32, &Page)> = first.iter().map(|first| (1, first)).chain(others).collect();
        let snapshot = self.snapshot.as_mut().ok_or_else(unlocked)?;
        let is_placed = snapshot.commit(&self.database, &pages, size)?;

        // A backup copies the header of its source. If that says WAL, the host has to forget it.
        self.counter = Field::ChangeCounter
            .get(hosts_first)
            .wrapping_add(pages::is_in_wal_mode(hosts_first).into());
        self.cached = is_placed.then_some(snapshot.state);
        (self.stored_size, self.size) = (size, size);
        let written = std::mem::take(&mut self.written);
        if !is_placed {
            self.unplaced = written;
        }
        let changes_schema = Field::SchemaVersion.get(hosts_first) != Field::SchemaVersion.get(&stored);
        if changes_schema
            && self.database.should_look_for_older_members()
            && let Some(address) = snapshot.older_member(&self.database)
        {
            host.warn(&format!(
                "the member {address} runs go-dqlite or an earlier release. It cannot start from a snapshot whose schema needs \
                 this program's collations or functions: upgrade it before you use those in a schema"
            ));
        }
        Ok(())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.unlock(Level::None);
    }
}

/// Waits in the leader's queue in place of each sleep of the host's busy handler, so that the host's timeout holds and writers
/// get the lock in the order in which they came.
fn patiently<T>(host: &dyn Host, mut attempt: impl FnMut(Wait) -> Result<T>) -> Result<T> {
    let mut wait = Wait::default();
    loop {
        match attempt(wait) {
            Err(error) if error.sqlite_code() == BUSY => {
                wait = Wait {
                    so_far: wait.so_far + wait.more,
                    more: host.next_wait().ok_or(error)?,
                }
            }
            result => return result,
        }
    }
}

/// Returns the number of the page at `position`, and the offset in it.
fn locate(position: u64, length: usize) -> Result<(u32, usize)> {
    let offset = (position % PAGE_SIZE as u64) as usize;
    let number = u32::try_from(position / PAGE_SIZE as u64 + 1).ok();
    let number = number.filter(|_| offset + length <= PAGE_SIZE);
    Ok((number.ok_or_else(other_page_size)?, offset))
}

fn other_page_size() -> Error {
    Error::invalid("a replicated database has pages of 4096 bytes")
}

fn unlocked() -> Error {
    Error::misuse("SQLite uses the database without a lock")
}
