//! Implements the database file seen by the host (the application's own SQLite). The file appears to use a rollback journal, and
//! buffers writes until the commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::auto_vacuum::AutoVacuum;
use super::database::{Database, Snapshot};
use super::host::{Host, Intent, Place};
use super::locking::Locking;
use super::page_map::PageMap;
use super::schema::Cookie;
use super::snapshot::{BUSY_SNAPSHOT, Shared};
use crate::client::{self, Connector};
use crate::db::older_member;
use crate::db::polled_interrupts::Polled;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::node::OpenRead;
use crate::page_cache::State;
use crate::pages::{self, Field, HEADER_SIZE, LARGEST_COMMIT, LOCK_PAGE, PAGE_SIZE, Page, PageSource};
use crate::settings::Settings;

const FULL: i32 = 13;
const CANTOPEN: i32 = 14;

/// SQLite's lock levels: NONE, SHARED (`Read`), RESERVED (`Write`) and EXCLUSIVE.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    None,
    Read,
    Write,
    Exclusive,
}

/// The progress of the transaction that holds the write lock. Unlocking resets it to `Open`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The leader has checked the commit, which waits for the other databases of its transaction.
    Prepared(Sealed),
    Committed,
    /// A write or the commit has failed, and SQLite's page cache still holds the uncommitted changes.
    Failed,
    /// SQLite is rolling back after a failed write or commit.
    Undoing,
    Undone,
}

/// The header fields of a commit whose pages are complete.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Sealed {
    size: u32,
    counter: u32,
    cookie: u32,
    changes_schema: bool,
    /// A backup copies the header of its source. If that says WAL, the host has to forget it.
    says_wal: bool,
}

pub(crate) struct File {
    database: Arc<Database>,
    locking: Locking,
    level: Level,
    snapshot: Option<Snapshot>,
    /// Lasts as long as the snapshot.
    open_read: Option<OpenRead>,
    phase: Phase,
    written: PageMap,
    /// The pages of a commit that succeeded but whose response was lost. The snapshot cannot advance to that commit, because the
    /// commit's log index was in the lost response. Cursors that are still open therefore read the committed pages from here.
    unplaced: PageMap,
    /// The file's size in pages, excluding uncommitted writes. `size` includes them.
    stored_size: u32,
    size: u32,
    /// The file change counter in the header that SQLite reads. Changing it makes SQLite drop its page cache.
    counter: u32,
    cookie: Cookie,
    auto_vacuum: AutoVacuum,
    /// The database version that SQLite's page cache holds, or None if that cache must be invalidated.
    cached: Option<State>,
    /// Whether this file is the destination of a VACUUM INTO. None until the first lock.
    is_vacuum_target: Option<bool>,
    /// True if SQLite was told that it has the write lock although the cluster's write lock was not taken. This is done only for
    /// a change of the journal mode, which modifies no replicated page.
    feigns_lock: bool,
}

impl File {
    pub(crate) fn open(settings: Settings, is_read_only: bool) -> Result<Self> {
        Ok(Self {
            locking: Locking::new(settings.read_mode, is_read_only),
            database: Database::open(settings)?,
            level: Level::None,
            snapshot: None,
            open_read: None,
            phase: Phase::Open,
            written: PageMap::default(),
            unplaced: PageMap::default(),
            // If a stacked VFS withholds the locks, the host must try to read, and fail. It would take no pages for an empty database.
            stored_size: 1,
            size: 1,
            counter: 0,
            cookie: Cookie::default(),
            auto_vacuum: AutoVacuum::default(),
            cached: None,
            is_vacuum_target: None,
            feigns_lock: false,
        })
    }

    /// Returns true if a connection of this process has a replicated database open.
    pub(crate) fn is_any_open() -> bool {
        Database::is_any_used()
    }

    pub(crate) fn name(&self) -> &str {
        self.database.name()
    }

    pub(crate) fn open_sql_session(&self) -> Result<crate::db::SharedSession> {
        self.database.open_sql_session()
    }

    /// Adds the database's name to `error`. If this host's node did not answer, also adds the likely cause.
    pub(crate) fn explain(&self, error: Error) -> Error {
        self.database.explain(error)
    }

    pub(crate) fn size(&self) -> u64 {
        u64::from(self.size) * PAGE_SIZE as u64
    }

    /// Takes the value of `PRAGMA auto_vacuum`. Returns true if the host has to read page 1 again before it runs that PRAGMA.
    pub(crate) fn set_auto_vacuum(&mut self, value: &str, host: &dyn Host) -> bool {
        let is_locked = self.level > Level::None;
        let is_outdated = self.auto_vacuum.ask_for(value, is_locked, host);
        if is_outdated {
            self.cached = None;
        }
        is_outdated && !is_locked
    }

    pub(crate) fn lock(&mut self, level: Level, host: &dyn Host) -> Result<()> {
        match (self.level, level) {
            _ if level <= self.level => return Ok(()),
            (Level::None, Level::Read) => self.begin(host)?,
            (Level::Read, Level::Write) => {
                self.upgrade(host)?;
                self.database.writers.fetch_add(1, Ordering::Relaxed);
            }
            (Level::Write, Level::Exclusive) => {}
            _ => {
                return Err(Error::invalid(
                    "SQLite is about to replay a journal or to open a WAL, which a replicated database never has: a VFS above \
                     dqlitepy must pass on xAccess, xOpen and xCheckReservedLock",
                ));
            }
        }
        self.level = level;
        Ok(())
    }

    fn begin(&mut self, host: &dyn Host) -> Result<()> {
        let running = self.locking.running(host);
        let intent = Intent::of(running, host);
        // VACUUM attaches its target, so no other attached file takes its first lock during a VACUUM.
        self.is_vacuum_target
            .get_or_insert(intent == Intent::Vacuum && host.place() == Place::Attached);
        self.locking.behind.follow(&self.cookie);
        let (open_read, mut repeats) = (self.database.begin_read()?, 0..limits::REPEATS);
        loop {
            let mut snapshot = self.locking.begin(&self.database, running, intent, host)?;
            if snapshot.was_requested {
                self.locking.note_request();
            }
            let Err(error) = self.show(&mut snapshot) else {
                (self.snapshot, self.open_read) = (Some(snapshot), Some(open_read));
                return Ok(());
            };
            snapshot.release(&self.database);
            self.locking.end(&self.database);
            self.locking.end_turn();
            // The state may have ended with its node. The host has seen nothing of it, so a newer one will do.
            if error.kind() != Kind::Stale || repeats.next().is_none() {
                return Err(error);
            }
        }
    }

    /// Updates the file size and header fields that SQLite sees to match a new snapshot.
    fn show(&mut self, snapshot: &mut Snapshot) -> Result<()> {
        let (database, state) = (&self.database, snapshot.state);
        let mut size = snapshot.size(database)?;
        if snapshot.is_behind() || !self.cached.is_some_and(|cached| cached.has_content_of(&state)) {
            let mut first = [0; PAGE_SIZE];
            snapshot.read(database, 1, 0, &mut first)?;
            if let Some(doubt) = database.doubt().filter(|_| pages::is_unused(&first)) {
                return Err(Error::sql(CANTOPEN, doubt));
            }
            let read = &mut |number, page: &mut Page| snapshot.read(database, number, 0, page);
            self.cookie
                .follow(state, Field::SchemaVersion.get(&first), size, read)?;
            self.auto_vacuum.follow(&first);
            // The host has the next value already if its last commit failed.
            self.counter = self.counter.wrapping_add(2);
            // VACUUM INTO accepts only a file without bytes.
            if self.is_vacuum_target == Some(true) && pages::is_unused(&first) {
                (size, self.counter) = (0, 0);
            }
        }
        (self.stored_size, self.size) = (size, size);
        self.cached = (size > 0 && !snapshot.is_behind()).then_some(state);
        Ok(())
    }

    fn upgrade(&mut self, host: &dyn Host) -> Result<()> {
        let snapshot = self.snapshot.as_mut().ok_or_else(unlocked)?;
        self.locking.note_write(&self.database, snapshot)?;
        if !self.unplaced.pages.is_empty() {
            return Err(Error::sql(
                BUSY_SNAPSHOT,
                "the leader has changed while a cursor was open: close it, and write again",
            ));
        }
        if snapshot.has_lock() {
            return Ok(());
        }
        self.feigns_lock = Intent::of(host.running(), host) == Intent::JournalMode;
        if self.feigns_lock {
            return Ok(());
        }
        self.locking.upgrade(&self.database, snapshot, host)
    }

    /// Call it when a statement succeeds without a commit. If that has run behind other commits, waits until they are durable. After an
    /// error the program must not get the statement's result.
    pub(crate) fn confirm(&mut self) -> Result<()> {
        match &mut self.snapshot {
            Some(snapshot) if snapshot.is_provisional => {
                self.locking.behind.pause();
                snapshot.confirm(&self.database)
            }
            _ => Ok(()),
        }
    }

    /// Lowers the lock to `level` and discards buffered writes. Returns an error if the discarded writes were a commit, which
    /// happens if a VFS that wraps ours did not forward SQLite's sync call.
    pub(crate) fn unlock(&mut self, level: Level) -> Result<()> {
        let drops_commit = self.is_prepared() || self.first_page_of_commit().is_some();
        if drops_commit || matches!(self.phase, Phase::Failed | Phase::Undoing) {
            self.cached = None;
        }
        if level == Level::None {
            self.locking.end(&self.database);
        }
        if self.level >= Level::Write && level < Level::Write {
            self.database.writers.fetch_sub(1, Ordering::Relaxed);
        }
        self.level = self.level.min(level);
        self.written.clear();
        (self.size, self.phase, self.feigns_lock) = (self.stored_size, Phase::Open, false);
        if let Some(snapshot) = self.snapshot.take_if(|_| level == Level::None) {
            snapshot.release(&self.database);
            self.open_read = None;
            self.unplaced.clear();
        } else if let Some(snapshot) = &mut self.snapshot {
            snapshot.unlock(&self.database);
        }
        self.locking.end_turn();
        match drops_commit {
            true => Err(Error::invalid(
                "nothing was committed, because a VFS above dqlitepy has withheld xSync and the file controls of the commit",
            )),
            false => Ok(()),
        }
    }

    /// Reads bytes at `position`. Beyond the end of the file, returns false and leaves `into` unchanged.
    pub(crate) fn read(&mut self, position: u64, into: &mut [u8]) -> Result<bool> {
        // The host reads the header once without a lock, only to guess the size of a page.
        if (self.level == Level::None && into.len() <= HEADER_SIZE) || position >= self.size() {
            return Ok(false);
        }
        // If that guess was too large, the host reads again when it has seen page 1.
        let length = if position == 0 {
            into.len().min(PAGE_SIZE)
        } else {
            into.len()
        };
        let (into, rest) = into.split_at_mut(length);
        rest.fill(0);
        let (number, offset) = locate(position, length)?;
        if self.written.read(number, offset, into)? {
            return Ok(true);
        }
        if number > self.stored_size {
            return Ok(false);
        }
        self.read_stored(number, offset, into)?;
        if number == 1 && offset < HEADER_SIZE {
            pages::show_as_file(into, offset, self.counter, self.stored_size, self.cookie.shown());
            if let Ok(first) = into.try_into() {
                self.auto_vacuum.show(first);
            }
        }
        Ok(true)
    }

    fn read_stored(&mut self, number: u32, offset: usize, into: &mut [u8]) -> Result<()> {
        if self.unplaced.read(number, offset, into)? {
            return Ok(());
        }
        let snapshot = self.snapshot.as_mut().ok_or_else(unlocked)?;
        snapshot.read(&self.database, number, offset, into)
    }

    pub(crate) fn write(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        match self.phase {
            _ if self.level < Level::Write => Err(unlocked()),
            Phase::Open => self.keep(position, bytes).inspect_err(|_| self.fail()),
            // SQLite rolls back, because another file's part of the commit has failed.
            Phase::Prepared(_) => {
                self.fail();
                self.write(position, bytes)
            }
            Phase::Failed | Phase::Undoing => {
                // The journal has the old page 1, with the counter that the commit has raised.
                let first = <&Page>::try_from(bytes).ok().filter(|_| position == 0);
                if first.is_some_and(|first| Field::ChangeCounter.get(first) == self.counter) {
                    self.phase = Phase::Undoing;
                }
                Ok(())
            }
            Phase::Committed | Phase::Undone => Err(Error::invalid(
                "SQLite writes after the end of a transaction: either another file's part of the commit has failed, or the \
                 connection has locking_mode=EXCLUSIVE, which does not work with a replicated database",
            )),
        }
    }

    fn keep(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        let (number, _) = locate(position, bytes.len())?;
        let content = <&Page>::try_from(bytes).map_err(|_| other_page_size())?;
        self.set_page(number, content)?;
        self.size = self.size.max(number);
        Ok(())
    }

    /// Discards the transaction. SQLite must then be told of an error.
    pub(crate) fn fail(&mut self) {
        self.phase = Phase::Failed;
        self.written.clear();
    }

    fn set_page(&mut self, number: u32, page: &Page) -> Result<()> {
        if self.written.pages.len() == LARGEST_COMMIT as usize && !self.written.pages.contains_key(&number) {
            let connector = self.snapshot.as_ref().ok_or_else(unlocked)?.connector();
            if !interruptibly(connector, |it| client::room(it, self.database.deadline()))?.takes_large {
                return Err(Error::sql(
                    FULL,
                    "a transaction may change at most 480 MiB, unless every member uses file mode (--storage file); nothing \
                     of it was kept",
                ));
            }
        }
        self.written.set(number, page)
    }

    pub(crate) fn truncate(&mut self, size: u64) {
        self.size = u32::try_from(size / PAGE_SIZE as u64).unwrap_or(u32::MAX);
        self.written.pages.split_off(&self.size.saturating_add(1));
    }

    /// Returns page 1 if the buffered writes are a commit rather than a rollback. Only a commit changes that page's change
    /// counter.
    fn first_page_of_commit(&self) -> Option<&Page> {
        let first = self.written.pages.get(&1)?.in_memory()?;
        (Field::ChangeCounter.get(first) != self.counter).then_some(first)
    }

    /// Returns true if the next `sync` or `prepare` would begin a commit.
    pub(crate) fn has_unsealed_commit(&self) -> bool {
        self.phase == Phase::Open && self.first_page_of_commit().is_some()
    }

    /// Commits the buffered pages, unless SQLite is rolling back or they are already committed. After a write or commit has
    /// failed, every call returns an error until SQLite begins to roll back.
    pub(crate) fn sync(&mut self, host: &dyn Host) -> Result<()> {
        match (self.phase, self.first_page_of_commit().copied()) {
            (Phase::Open, Some(first)) => {
                self.phase = Phase::Prepared(self.seal(first).inspect_err(|_| self.fail())?);
                self.commit_prepared(host)?;
            }
            (Phase::Undoing, _) => self.phase = Phase::Undone,
            // An error makes the host drop its cache. Otherwise its next commit would contain the failed changes.
            (Phase::Failed, _) => return Err(Error::invalid("the transaction has failed, and nothing of it was kept")),
            _ => {}
        }
        Ok(())
    }

    /// If the buffered pages are a commit, lets the leader check it. `sync` then leaves it to `commit_prepared`.
    pub(crate) fn prepare(&mut self) -> Result<()> {
        let (Phase::Open, Some(first)) = (self.phase, self.first_page_of_commit().copied()) else {
            return Ok(());
        };
        let prepared = self.seal(first).and_then(|sealed| {
            let pages = self.written.within(sealed.size);
            if !pages.is_empty() {
                self.snapshot
                    .as_mut()
                    .ok_or_else(unlocked)?
                    .prepare(&self.database, &pages)?;
            }
            Ok(sealed)
        });
        self.phase = Phase::Prepared(prepared.inspect_err(|_| self.fail())?);
        Ok(())
    }

    pub(crate) fn is_prepared(&self) -> bool {
        matches!(self.phase, Phase::Prepared(_))
    }

    pub(crate) fn commit_prepared(&mut self, host: &dyn Host) -> Result<()> {
        if let Phase::Prepared(sealed) = self.phase {
            self.commit(sealed, host).inspect_err(|_| self.fail())?;
            self.phase = Phase::Committed;
        }
        Ok(())
    }

    /// Turns the pages that the host has written into those that the cluster stores.
    fn seal(&mut self, mut hosts_first: Page) -> Result<Sealed> {
        // The host truncates the file only after the commit.
        let size = Field::Size.get(&hosts_first);
        // The host skips new pages that are free again, and the engine allows no gap.
        for number in (self.stored_size..size)
            .map(|number| number + 1)
            .filter(|number| *number != LOCK_PAGE)
        {
            if !self.written.pages.contains_key(&number) {
                self.set_page(number, &[0; PAGE_SIZE])?;
            }
        }
        let mut stored = [0; PAGE_SIZE];
        self.read_stored(1, 0, &mut stored)?;
        let old_cookie = Field::SchemaVersion.get(&stored);
        let cookie = match self.cookie.to_stored(Field::SchemaVersion.get(&hosts_first)) {
            // VACUUM INTO counts on from its source, but other connections may have read the empty schema.
            cookie if self.stored_size == 0 => cookie.max(old_cookie.saturating_add(1)),
            cookie => cookie,
        };
        Field::SchemaVersion.set(&mut hosts_first, cookie);
        if let Some(first) = pages::to_commit(&hosts_first, &stored) {
            self.written.set(1, &first)?;
        } else {
            self.written.pages.remove(&1);
        }
        Ok(Sealed {
            size,
            counter: Field::ChangeCounter.get(&hosts_first),
            cookie,
            changes_schema: cookie != old_cookie,
            says_wal: pages::is_in_wal_mode(&hosts_first),
        })
    }

    fn commit(&mut self, sealed: Sealed, host: &dyn Host) -> Result<()> {
        let Sealed { size, cookie, .. } = sealed;
        let pages = self.written.within(size);
        let (snapshot, database) = (self.snapshot.as_mut().ok_or_else(unlocked)?, &self.database);
        let is_placed = (self.feigns_lock && pages.is_empty()) || snapshot.commit(database, &pages, size)?;

        if !pages.is_empty() {
            self.auto_vacuum.note_written();
        }
        self.counter = sealed.counter;
        self.cached = (is_placed && !sealed.says_wal).then_some(snapshot.state);
        (self.stored_size, self.size) = (size, size);
        let written = std::mem::take(&mut self.written);
        let state = snapshot.state;
        let read = &mut |number, page: &mut Page| match written.read(number, 0, page)? {
            true => Ok(()),
            false => snapshot.read(database, number, 0, page),
        };
        self.cookie.follow_own(state, cookie, size, read);
        if !is_placed {
            self.unplaced = written;
        }
        if sealed.changes_schema
            && database.should_look_for_older_members()
            && let Ok(Some(address)) = interruptibly(snapshot.connector(), |it| older_member(it, database.deadline()))
        {
            host.warn(&format!(
                "the member {address} runs go-dqlite. It cannot start from a snapshot whose schema needs \
                 this program's collations or functions: upgrade it before you use those in a schema"
            ));
        }
        Ok(())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        // The host is closing the file, and takes no error any more.
        let _ = self.unlock(Level::None);
    }
}

/// Asks the members outside a session, so that `sqlite3_interrupt` can end the wait.
fn interruptibly<T>(connector: &Connector, ask: impl FnOnce(&Connector) -> T) -> T {
    let slot = Arc::default();
    let _polled = Polled::begin(&slot);
    ask(&connector.for_call(&slot))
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
