//! Keeps a connection's view of a database fixed while SQLite holds a lock on it. For a writer, this snapshot also holds the
//! database's write lock on the leader.

use std::ops::DerefMut;
use std::time::{Duration, Instant};

use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::page_cache::{Cache, ReadAhead, State};
use crate::paged::{LockKind, PagedSession, Wait};
use crate::pages::{Field, MOST_BEHIND, PAGE_SIZE, Page, PageSource, delta};
use crate::transport::Transport;
use crate::variation::keeps;
use crate::wire::Update;

const BUSY: i32 = 5;
/// SQLITE_BUSY_SNAPSHOT: a transaction tried to write from an outdated snapshot.
pub const BUSY_SNAPSHOT: i32 = BUSY | 2 << 8;
/// SQLITE_SCHEMA, which makes sqlite3_step run its statement again.
pub const RUN_AGAIN: i32 = 17;
/// How long a commit waits to reacquire the write lock after the leader was lost.
const RELOCK_WAIT: Duration = Duration::from_secs(5);
/// The same if the process writes to another database too. The new holder may be waiting for that database's lock.
const SHORT_RELOCK_WAIT: Duration = Duration::from_millis(500);

/// The page cache and the idle sessions that a process's connections to one database share.
pub trait Shared {
    type Transport: Transport;
    type Session: DerefMut<Target = PagedSession<Self::Transport>>;

    /// Locks the cache.
    fn cache(&self) -> impl DerefMut<Target = Cache>;
    /// Returns the deadline of a call that begins now.
    fn deadline(&self) -> Instant;
    fn take_session(&self, deadline: Instant) -> Result<Self::Session>;
    /// Replaces `session` if this process's node has stopped since the session was created. The new session does not hold the
    /// write lock.
    fn renew(&self, session: &mut Self::Session) -> Result<()>;
    fn keep_session(&self, session: Self::Session);
    /// Returns true if this process has an open write transaction on another database.
    fn writes_elsewhere(&self) -> bool {
        false
    }
}

pub struct Snapshot<Database: Shared> {
    session: Database::Session,
    pub state: State,
    /// The database's size in `state`, in pages, or 0 until page 1 has been read.
    size: u32,
    read_ahead: ReadAhead,
    /// The pages last fetched from the node, with the number of the first one. They are kept here only if the process's shared
    /// page cache has rejected them because the database has changed since this snapshot.
    fetched: (u32, Vec<Page>),
    /// The pages of the commits after `state` that were pending when the lock was granted. They never enter the cache.
    pending: Vec<(u32, Page)>,
    /// Whether the transaction's outcome depends on those commits, and they may still fail.
    pub is_provisional: bool,
    /// Whether the transaction is one statement that shows the program nothing before its end.
    may_run_again: bool,
    /// Whether a node was asked for `state`, because its shared memory did not confirm the cached one.
    pub was_requested: bool,
}

impl<Database: Shared> Snapshot<Database> {
    /// Takes a snapshot of the database for one transaction. If `lock_wait` is Some, also takes the write lock, and the snapshot
    /// has the latest committed data. Otherwise the configured read mode decides how stale the snapshot may be.
    pub fn take(database: &Database, lock_wait: Option<Wait>) -> Result<Self> {
        Self::new(database, lock_wait, LockKind::Plain)
    }

    /// Takes a snapshot with the write lock, perhaps on top of commits that are not durable yet. The program must learn nothing of
    /// it until `commit` or `confirm` has succeeded.
    pub fn take_behind(database: &Database, wait: Wait) -> Result<Self> {
        Self::new(database, Some(wait), LockKind::Behind)
    }

    /// Takes a snapshot together with a guessed write lock. A second session holds that lock, so that its loss disturbs no read.
    pub fn take_guessing(database: &Database, wait: Wait) -> Result<(Self, Database::Session)> {
        let mut snapshot = Self::new(database, Some(wait), LockKind::Guessed)?;
        let holder = std::mem::replace(&mut snapshot.session, database.take_session(database.deadline())?);
        Ok((snapshot, holder))
    }

    fn new(database: &Database, lock_wait: Option<Wait>, kind: LockKind) -> Result<Self> {
        let deadline = database.deadline();
        let mut session = database.take_session(deadline)?;
        let known = database.cache().state();
        let (mut state, mut pending, mut was_requested) = (known, Vec::new(), false);
        let mut learn = |source, update: &Update<'_>| {
            was_requested = true;
            state = database.cache().learn(&known, source, update);
            let numbers = update.pending.0.iter().map(|word| u64::from_le_bytes(*word) as u32);
            pending = numbers.zip(update.pending.1.iter().copied()).collect();
            // Go back to the state in the answer. The cache may be ahead of a granted lock, by entries that only this host's
            // follower vouches for. A reader needs that state too, because the node keeps that one for this connection.
            if lock_wait.is_some() || update.position.index >= known.position.index {
                state = state.back_at(update);
            }
        };
        let taken = match lock_wait {
            Some(wait) => session.lock(known.position, wait, kind, &mut learn, deadline),
            None => session.version(known.position, &mut learn, deadline),
        };
        if let Err(error) = taken {
            database.keep_session(session);
            return Err(error);
        }
        Ok(Self {
            session,
            state,
            size: 0,
            read_ahead: ReadAhead::default(),
            fetched: (0, Vec::new()),
            is_provisional: !pending.is_empty(),
            may_run_again: kind == LockKind::Behind,
            was_requested,
            pending,
        })
    }

    /// Returns true if the snapshot has other pages than those of `state`.
    pub fn is_behind(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Waits until everything that the snapshot shows is durable.
    pub fn confirm(&mut self, database: &Database) -> Result<()> {
        if !self.is_provisional {
            return Ok(());
        }
        self.with_lock(database, 0, |session, base, deadline| {
            session.confirm(base.position, deadline)
        })
    }

    fn run_again(&mut self) -> Error {
        self.is_provisional = false;
        Error::sql(
            RUN_AGAIN,
            "the leader was lost while this statement ran behind other commits; nothing was changed, and it has to run again",
        )
    }

    pub fn release(mut self, database: &Database) {
        self.unlock(database);
        database.keep_session(self.session);
    }

    /// Takes over the lock of `take_guessing`. If that lock is lost, the snapshot remains that of a reader, and may call `lock`.
    pub fn claim(&mut self, database: &Database, mut holder: Database::Session) -> Result<()> {
        match holder.claim(database.deadline()) {
            Ok(()) => database.keep_session(std::mem::replace(&mut self.session, holder)),
            Err(error) if error.kind() == Kind::Timeout => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    pub fn has_lock(&self) -> bool {
        self.session.has_lock()
    }

    /// Takes the write lock. Fails if the database has changed since this snapshot.
    pub fn lock(&mut self, database: &Database, wait: Wait) -> Result<()> {
        self.lock_as(LockKind::Plain, database, wait)
    }

    fn lock_as(&mut self, kind: LockKind, database: &Database, wait: Wait) -> Result<()> {
        if self.is_behind() {
            return Err(self.run_again());
        }
        database.renew(&mut self.session)?;
        let (known, mut granted) = (self.state, None);
        let mut learn = |source, update: &Update<'_>| {
            // The answer may be late. Then the cache has changes of a later writer, which this transaction has not read.
            let mut state = database.cache().learn(&known, source, update);
            if keeps("late_grant") {
                state = state.back_at(update);
            }
            let is_unchanged = update.changed.is_some_and(<[_]>::is_empty);
            granted = (is_unchanged && !known.position.contradicts(update.earlier_checksum)).then_some(state);
        };
        self.session
            .lock(known.position, wait, kind, &mut learn, database.deadline())?;
        let Some(state) = granted else {
            self.unlock(database);
            return Err(Error::sql(
                BUSY_SNAPSHOT,
                "another writer has changed the database since this transaction began to read",
            ));
        };
        self.state = state;
        Ok(())
    }

    pub fn unlock(&mut self, database: &Database) {
        if self.has_lock() {
            self.session.unlock(database.deadline());
        }
    }

    /// Fills `into` from page `number`, starting at `offset`. Fetches the page from a node if it is not cached.
    pub fn read(&mut self, database: &Database, number: u32, offset: usize, into: &mut [u8]) -> Result<()> {
        match self.pending.iter().find(|(pending, _)| *pending == number) {
            Some((_, page)) => into.copy_from_slice(&page[offset..offset + into.len()]),
            None if !self.is_behind() => self.read_committed(database, number, offset, into)?,
            // SQLite does not write new pages that are free again.
            None if number > self.size.max(1) => into.fill(0),
            None => match self.read_committed(database, number, offset, into) {
                Err(error) if error.kind() == Kind::Stale => return Err(self.run_again()),
                read => read?,
            },
        }
        Ok(())
    }

    fn read_committed(&mut self, database: &Database, number: u32, offset: usize, into: &mut [u8]) -> Result<()> {
        let mut copy = |page: &Page| into.copy_from_slice(&page[offset..offset + into.len()]);
        if database.cache().get(number, &self.state).map(&mut copy).is_some() {
            return Ok(());
        }
        let (first, pages) = &self.fetched;
        if number
            .checked_sub(*first)
            .and_then(|at| pages.get(at as usize))
            .map(&mut copy)
            .is_some()
        {
            return Ok(());
        }
        database.renew(&mut self.session)?;
        let count = self.read_ahead.next(number, self.size);
        let (state, fetched) = (&self.state, &mut self.fetched);
        let mut take = |pages: &[Page]| {
            copy(&pages[0]);
            fetched.1.clear();
            if !database.cache().put(number, pages, state)
                && memory::reserve(&mut fetched.1, pages.len(), "pages").is_ok()
            {
                fetched.0 = number;
                fetched.1.extend_from_slice(pages);
            }
        };
        self.session
            .fetch(state.position, number, count, &mut take, database.deadline())
    }

    /// Returns the number of pages of the database.
    pub fn size(&mut self, database: &Database) -> Result<u32> {
        if self.size == 0 {
            let mut word = [0; 4];
            self.read_committed(database, 1, Field::Size as usize, &mut word)?;
            // Page 1 of a deleted database says 0.
            self.size = u32::from_be_bytes(word).max(1);
        }
        let first = self.pending.first().filter(|(number, _)| *number == 1);
        Ok(first.map_or(self.size, |(_, page)| Field::Size.get(page)))
    }

    /// Commits `pages`, which must be in ascending order, and advances the snapshot to the new state. Returns false if the commit
    /// succeeded but its log index is unknown; the snapshot then stays unchanged. With no pages, only checks that the snapshot is
    /// still current.
    pub fn commit(&mut self, database: &Database, pages: &[(u32, &impl PageSource)], size: u32) -> Result<bool> {
        let (mut next, is_behind) = (None, self.is_behind());
        if is_behind && (pages.len() > MOST_BEHIND || size < self.size(database)?) {
            self.confirm(database)?;
        }
        let deltas = self.deltas(database, pages);
        self.with_lock(database, pages.len(), |session, base, deadline| {
            // Behind other commits, the entry may hold later transactions too.
            let mut learn = |_, update: &Update<'_>| {
                next = (!is_behind).then(|| database.cache().learn_own(&base, update, pages, size));
            };
            match pages {
                [] if !keeps("unproven_empty_commit") => Ok(()),
                [] => session.commit_nothing(base.position, deadline),
                _ => session.commit(pages, deltas.as_deref(), &mut learn, deadline),
            }
        })?;
        if let Some(state) = next {
            (self.state, self.size) = (state, size);
            self.fetched.1.clear();
        }
        Ok(next.is_some() || (pages.is_empty() && !is_behind))
    }

    /// Lets the leader check the `commit` of these pages in advance, and reserve its room.
    pub fn prepare(&mut self, database: &Database, pages: &[(u32, &impl PageSource)]) -> Result<()> {
        let deltas = self.deltas(database, pages);
        self.with_lock(database, pages.len(), |session, _, deadline| {
            session.prepare(pages, deltas.as_deref(), deadline)
        })
    }

    /// Encodes `pages` against those of the snapshot that this process has. Returns None if whole pages are to be sent.
    fn deltas(&self, database: &Database, pages: &[(u32, &impl PageSource)]) -> Option<Vec<u8>> {
        if !self.session.sends_deltas || pages.len() > delta::MOST_PAGES {
            return None;
        }
        let mut deltas = Vec::new();
        deltas.try_reserve_exact(pages.len() * delta::LARGEST).ok()?;
        let cache = database.cache();
        for (number, page) in pages {
            let pending = self.pending.iter().find(|(pending, _)| pending == number);
            let base = pending
                .map(|(_, base)| base)
                .or_else(|| cache.get(*number, &self.state));
            delta::encode(base, page.in_memory()?, &mut deltas);
        }
        Some(deltas)
    }

    /// Runs `send`, which sends so many pages, and repeats it if the write lock is lost with the leader.
    fn with_lock(
        &mut self,
        database: &Database,
        pages: usize,
        mut send: impl FnMut(&mut Database::Session, State, Instant) -> Result<()>,
    ) -> Result<()> {
        let allowance = allowance(pages);
        // From here on the caller gets either a success, which confirms the snapshot, or an error that does not depend on it.
        self.is_provisional = false;
        let mut repeats = 0..limits::REPEATS;
        loop {
            if !self.has_lock() && self.is_behind() {
                return Err(self.run_again());
            }
            // While the database is unchanged, any leader can take the same pages.
            if !self.has_lock() {
                let more = if database.writes_elsewhere() {
                    SHORT_RELOCK_WAIT
                } else {
                    RELOCK_WAIT
                };
                self.lock_as(LockKind::Lost, database, Wait { more, ..Wait::default() }).map_err(|error| {
                    if self.may_run_again && matches!(error.sqlite_code(), BUSY | BUSY_SNAPSHOT) {
                        return Error::sql(RUN_AGAIN, "the write lock was lost with the leader; nothing was changed, and the statement has to run again");
                    }
                    Error::new(
                        Kind::TransactionLost,
                        format!("the write lock was lost with the leader or a lease, and nothing was committed: {error}"),
                    )
                })?;
            }
            match send(&mut self.session, self.state, database.deadline() + allowance) {
                Err(error)
                    if matches!(error.kind(), Kind::TransactionLost | Kind::Retry) && repeats.next().is_some() => {}
                sent => return sent,
            }
        }
    }

    pub fn connector(&self) -> &<Database::Transport as Transport>::Connector {
        self.session.connector()
    }
}

/// Returns the time that a commit of so many pages gets on top of the limit for calls: a second for each 4 MiB, and up to ten minutes
/// for a slow link, which carries 64 KiB in a second.
#[inline]
fn allowance(pages: usize) -> Duration {
    let bytes = (pages * PAGE_SIZE) as u64;
    Duration::from_millis(bytes / (4 << 10)) + Duration::from_secs((bytes / (64 << 10)).min(600))
}

#[cfg(test)]
mod tests;
