//! Gives one SQLite connection its view of a database and a private WAL. Turns each SQLite commit into a transaction for Raft to
//! replicate.

mod deltas;
mod fingerprint;
mod footprint;
mod pending;

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::Store;
use super::answers::Answer;
use super::blocks::Access;
use super::command;
use super::conditions::{Fences, Reservation};
use super::database::{Busy, Database, View};
use super::fault::{Fault, Result, Wait};
use super::read_ahead::ReadAhead;
use super::written::{self, Demand, Need, Transaction, Written};
use crate::pages::{self, PAGE_SIZE, Page};
use crate::variation::keeps;
use footprint::Footprint;
pub use pending::BaseState;

const UNKNOWN_ORDER: Fault = Fault::Malformed("the order of SQLite's writes to the WAL");

pub struct Connection {
    store: Arc<Store>,
    database: Arc<Database>,
    /// The snapshot of the database that the connection reads. None unless SQLite holds its read lock.
    view: Option<View>,
    /// The id and page count of the database version that SQLite's page cache holds. That is the version that the connection
    /// reads (`view`), or the one that its last commit produced.
    cached: (u64, u32),
    /// A copy of page 1, from the database version in `cached`. None if SQLite has neither read nor committed that page.
    ///
    /// SQLite rereads page 1 during a rollback, and the copy ensures that this read cannot fail. If it failed, SQLite would keep
    /// the other rolled-back pages in its cache and might commit them later.
    first_page: Option<Page>,
    /// Whether the connection also sees transactions that Raft has not committed yet. This lets it start a write without waiting
    /// for those transactions.
    is_behind: bool,
    /// The last pending transaction that an early transaction builds on. It is kept while the early transaction's answers depend
    /// on it.
    base: Option<Arc<Transaction>>,
    has_write_lock: bool,
    /// The checksum of `view`, once it has been computed under the present write lock.
    locked_checksum: Option<u64>,
    /// Whether new read transactions see an empty database instead of the real content.
    is_hidden: bool,
    /// The WAL frames written since `view` was taken. If a query stays open while its connection commits, SQLite reads the
    /// committed pages from these frames.
    wal: Written,
    /// The number of frames in `wal` that belong to earlier commits.
    committed_frames: usize,
    /// The index and page number of the WAL frame whose header SQLite has written, until the frame's page follows.
    header: Option<(usize, u32)>,
    read_ahead: ReadAhead,
    footprint: Footprint,
    /// Database pages that a client has sent directly, for example to restore a backup. They are committed as they are, without
    /// SQLite writing them.
    staged: Written,
    /// None until the client has sent all pages of its commit (see `staged`). Then it holds the database's new page count, and a
    /// flag that is true if the pages restore a backup.
    seal: Option<(u32, bool)>,
    /// The transaction that SQLite has committed and `submit` has not taken yet, or the error from building that transaction. The
    /// connection keeps the database's write lock until `submit` is called.
    committed: Option<Result<Transaction>>,
    /// The id of the last transaction that `submit` has returned.
    submitted: u64,
    read_versions: OnceLock<Arc<[AtomicU64; 2]>>,
    pub fences: Fences,
    /// The fence of the session's lease. It applies to every commit, in addition to `fences`.
    pub lease: Fences,
    /// The room for the staged pages, if the leader has admitted them in advance.
    pub reservation: Option<Reservation>,
}

/// While this exists, the history assumes that a client reads the versions that its `Connection` has recorded.
pub struct ReadVersions {
    _shared: Arc<[AtomicU64; 2]>,
}

impl Connection {
    /// Opens a connection to a database. A database that does not exist appears empty.
    pub fn open(store: &Arc<Store>, name: &[u8]) -> Self {
        let mut catalog = store.catalog.lock();
        let database = store.database(&mut catalog, name);
        database.inner.lock().connections += 1;
        Self {
            store: Arc::clone(store),
            database,
            view: None,
            cached: (0, 1),
            read_versions: OnceLock::new(),
            first_page: None,
            is_behind: false,
            base: None,
            has_write_lock: false,
            locked_checksum: None,
            is_hidden: false,
            wal: Written::default(),
            committed_frames: 0,
            header: None,
            read_ahead: ReadAhead::default(),
            footprint: Footprint::default(),
            staged: Written::default(),
            seal: None,
            committed: None,
            submitted: 0,
            fences: Fences::default(),
            lease: Fences::default(),
            reservation: None,
        }
    }

    /// Records that the client reads the database as of one of these log indexes. It does not say when that read ends.
    pub fn note_read_versions(&self, indexes: [u64; 2]) {
        let register = || {
            let (versions, mut inner) = (Arc::new(indexes.map(AtomicU64::new)), self.database.inner.lock());
            inner.read_versions.retain(|other| other.strong_count() > 0);
            inner.read_versions.push(Arc::downgrade(&versions));
            versions
        };
        for (version, index) in self.read_versions.get_or_init(register).iter().zip(indexes) {
            version.store(index, Relaxed);
        }
    }

    /// Returns a handle that keeps the recorded versions beyond the end of this connection.
    pub fn share_read_versions(&self) -> Option<ReadVersions> {
        let _shared = Arc::clone(self.read_versions.get()?);
        Some(ReadVersions { _shared })
    }

    /// Returns the log index of the database's last known deletion or 0, and the index after which all deletions are known.
    pub fn last_deletion(&self) -> (u64, u64) {
        let deletions = &self.store.catalog.lock().deletions;
        (deletions.last_of(self.name()), deletions.since)
    }

    pub fn name(&self) -> &[u8] {
        &self.database.name
    }

    /// Returns the number of pages that the connection sees.
    pub fn size(&self) -> u32 {
        self.cached.1
    }

    /// Returns the database's page count as of the last applied log entry.
    pub fn applied_size(&self) -> u32 {
        self.database.inner.lock().state.tree.size
    }

    /// Returns true if the session's lease forbids a commit now.
    #[inline]
    pub fn has_lost_lease(&mut self) -> Result<bool> {
        Ok(!self.lease.is_empty() && keeps("session_fence") && self.lease.violated(&self.store)?.is_some())
    }

    /// Returns true if the connection has last read or committed the database's applied version.
    pub fn is_current(&self) -> bool {
        self.database.inner.lock().view(false).id_and_size() == self.cached
    }

    pub fn has_write_lock(&self) -> bool {
        self.has_write_lock
    }

    /// Takes a snapshot of the database for reading. Returns true if SQLite has to drop its page cache.
    pub fn begin_read(&mut self) -> bool {
        if self.is_hidden {
            return false;
        }
        let view = self.view.insert(self.database.inner.lock().view(self.is_behind));
        let seen = view.id_and_size();
        let is_outdated = std::mem::replace(&mut self.cached, seen) != seen;
        if is_outdated {
            self.first_page = None;
        }
        self.footprint.begin() || is_outdated
    }

    /// Sets whether this connection sees an empty database instead of the real content. Call it only on a connection that has not
    /// read the real content yet.
    pub fn hide(&mut self, is_hidden: bool) {
        self.is_hidden = is_hidden;
    }

    /// Returns true if SQLite can get page 1 without waiting for the disk or for a repair.
    pub fn has_first_page(&self) -> bool {
        let (blocks, access) = (&self.store.blocks, Access::cached(Wait::No));
        let is_readable = |view: &View| view.read(blocks, 1, &mut [0; PAGE_SIZE], access).is_ok();
        if let Some(view) = &self.view {
            // SQLite keeps the page throughout a transaction, and a rollback gets the copy.
            return self.first_page.is_some() || is_readable(view);
        }
        let view = self.database.inner.lock().view(false);
        // SQLite has this version in its cache, so nothing needs verifying. SQLite reads the page again only after shrinking that
        // cache.
        let is_known = self.first_page.is_some() && view.id_and_size() == self.cached;
        let is_cached = || {
            view.tree()
                .find(blocks, 0, 0, access)
                .is_ok_and(|it| blocks.is_cached(&it))
        };
        (is_known && is_cached()) || is_readable(&view)
    }

    /// Returns a job that brings the applied version of a page into the cache.
    pub fn load(&self, number: u32) -> Answer {
        let view = self.database.inner.lock().view(false);
        Answer::new(0, move |blocks, _, wait| {
            view.read(blocks, number, &mut [0; PAGE_SIZE], Access::cached(wait))
        })
    }

    pub fn end_read(&mut self) {
        (self.view, self.read_ahead) = (None, ReadAhead::default());
        self.wal.clear();
        self.committed_frames = 0;
    }

    /// Reads a page from the connection's snapshot. If SQLite holds no read lock, there is no snapshot, and the page comes from
    /// an empty database. That suffices, because SQLite reads without a lock only to learn the page size.
    pub fn read(&mut self, number: u32, into: &mut Page, wait: Wait) -> Result<()> {
        self.footprint.note(number);
        let (blocks, access) = (&self.store.blocks, Access::cached(wait));
        match &self.view {
            None => self.store.blank.read(blocks, number, into, access),
            Some(_) if self.serves_rollback(number, into) => Ok(()),
            Some(view) => {
                let access = self.read_ahead.before_read(blocks, view.tree(), number, wait)?;
                view.read(blocks, number, into, access)?;
                if number == 1 && self.committed_frames == 0 {
                    self.first_page = Some(*into);
                }
                Ok(())
            }
        }
    }

    /// Serves a read of page 1 from the copy in `first_page`. If `number` is 1, the copy exists and this connection holds the
    /// write lock, fills `into` and returns true. Otherwise returns false.
    ///
    /// Such a read happens only during a rollback, because SQLite keeps page 1 in memory throughout a transaction.
    fn serves_rollback(&self, number: u32, into: &mut Page) -> bool {
        let kept = self.first_page.as_ref().filter(|_| number == 1 && self.has_write_lock);
        kept.map(|page| *into = *page).is_some()
    }

    /// Lets the connection's next transaction see the transactions that Raft has not committed yet, so that it can write without
    /// waiting for them. Returns false if there are none, or if that is not possible now.
    pub fn write_behind(&mut self) -> bool {
        self.is_behind = self.view.is_none() && self.database.inner.lock().admits_behind();
        self.is_behind
    }

    pub fn stop_writing_behind(&mut self) {
        self.is_behind = false;
    }

    pub fn lock(&mut self) -> std::result::Result<(), Busy> {
        self.database.inner.lock().lock(self.cached.0, self.is_behind)?;
        (self.has_write_lock, self.locked_checksum) = (true, None);
        self.fences.begin_transaction();
        Ok(())
    }

    /// Returns the number of frames that the open transaction has written to the WAL.
    pub fn frames_written(&self) -> usize {
        self.wal.items.len() - self.committed_frames
    }

    /// Returns the number of frames in the WAL that belong to earlier transactions.
    pub fn committed_frames(&self) -> usize {
        self.committed_frames
    }

    /// Returns the page number of the WAL's last frame, or 0 if it has none.
    pub fn last_frame_number(&self) -> u32 {
        self.wal.items.last().map_or(0, |item| item.number)
    }

    /// Returns the page number of the WAL frame at index `at`, or 0 if there is none.
    pub fn frame_number(&self, at: usize) -> u32 {
        self.wal.items.get(at).map_or(0, |item| item.number)
    }

    /// Writes the header of the WAL frame at index `at`. Its page must follow (vendor/sqlite-amalgamation/wal_hooks.h).
    pub fn write_frame_header(&mut self, at: usize, number: u32) -> Result<()> {
        if self.header.take().is_some() || number == 0 {
            return Err(UNKNOWN_ORDER);
        }
        self.header = Some((at, number));
        Ok(())
    }

    /// Forgets a half-written frame after SQLite was told that its write has failed.
    pub fn cancel_frame(&mut self) {
        self.header = None;
    }

    /// Writes the page of the WAL frame at index `at`. It must either overwrite an uncommitted frame or append to the WAL. A page
    /// without a header keeps the frame's page number.
    pub fn write_frame_page(&mut self, at: usize, page: &Page) -> Result<()> {
        let number = match self.header.take() {
            Some((written, number)) => (written == at).then_some(number),
            None => self.wal.items.get(at).map(|item| item.number),
        };
        let number = number.ok_or(UNKNOWN_ORDER)?;
        if !(self.committed_frames..=self.wal.items.len()).contains(&at) {
            return Err(UNKNOWN_ORDER);
        }
        let spills = self.spills(at - self.committed_frames + 1);
        self.wal.set(&self.store.blocks, at, number, page, spills)
    }

    pub fn read_frame(&self, at: usize, into: &mut Page) -> Result<()> {
        let item = self.wal.items.get(at).ok_or(Fault::Malformed("a read of the WAL"))?;
        match at < self.committed_frames && self.serves_rollback(item.number, into) {
            true => Ok(()),
            false => self.wal.read(item, into),
        }
    }

    /// Returns true if a transaction of `pages` pages spills to a temporary file and is split into several log entries.
    pub fn spills(&self, pages: usize) -> bool {
        written::is_large(pages) && self.store.check_large_transactions().is_ok()
    }

    /// Buffers a database page that a client has sent directly. The buffered pages are later committed as they are, without
    /// SQLite writing them.
    pub fn stage(&mut self, number: u32, page: &Page) -> Result<()> {
        let at = self.staged.items.len();
        let spills = self.spills(at + 1);
        self.staged.set(&self.store.blocks, at, number, page, spills)
    }

    pub fn pages_staged(&self) -> usize {
        self.staged.items.len()
    }

    /// Records that the client has sent all pages of its commit (see `stage`). `unlock` then commits those pages instead of
    /// dropping them. `size` is the database's new page count, and `replaces` is true if the pages restore a backup.
    pub fn seal(&mut self, size: u32, replaces: bool) {
        self.seal = Some((size, replaces));
    }

    pub fn unstage(&mut self) {
        self.staged.clear();
        self.seal = None;
        self.reservation.take_if(|_| self.committed.is_none());
    }

    /// Ends SQLite's write transaction. `frames` is the number of committed WAL frames, and `size` is the resulting page count.
    /// The first case that applies decides what is committed:
    ///
    /// 1. If SQLite has committed new frames, those frames are committed.
    /// 2. If `deletes` is true, the deletion of the database is committed.
    /// 3. If a client has sent pages (see `stage`) and `seal` has been called, those pages are committed.
    pub fn unlock(&mut self, frames: usize, size: u32, deletes: bool) {
        self.has_write_lock = false;
        self.wal.items.truncate(frames);
        let is_whole = self.header.take().is_none() && self.wal.items.len() == frames;
        if frames > self.committed_frames {
            let pages = is_whole.then(|| self.wal.share_from(self.committed_frames));
            let transaction = pages.unwrap_or(Err(UNKNOWN_ORDER)).and_then(|pages| {
                let transaction = self.transaction(pages, size, false);
                self.keep_first_page().map(|()| transaction)
            });
            // SQLite keeps its cache, which is right if this transaction is applied.
            self.cached = (transaction.as_ref().map_or(0, |transaction| transaction.id), size);
            (self.committed_frames, self.committed) = (self.wal.items.len(), Some(transaction));
        } else if deletes {
            self.committed = Some(self.deletion());
        } else if let Some((size, replaces)) = self.seal.filter(|_| self.pages_staged() > 0) {
            let pages = std::mem::take(&mut self.staged);
            self.committed = Some(Ok(self.transaction(pages, size, replaces)));
        } else {
            self.database.inner.lock().has_writer = false;
        }
        self.unstage();
    }

    /// Leaves only the last version of each page in a committed transaction that consists of several of SQLite's.
    pub fn drop_superseded_pages(&mut self) {
        if let Some(Ok(Transaction { pages, sizes, .. })) = &mut self.committed {
            pages.items.retain(|item| item.number <= sizes.1);
            pages
                .items
                .sort_unstable_by_key(|item| (item.number, Reverse(item.slot)));
            pages.items.dedup_by_key(|item| item.number);
            if let Err(fault) = pages.load_unless_large(&self.store.blocks) {
                self.committed = Some(Err(fault));
            }
        }
    }

    /// Updates `first_page` if the frames that SQLite has just committed include page 1.
    fn keep_first_page(&mut self) -> Result<()> {
        let frames = &self.wal.items[self.committed_frames..];
        match frames.iter().rfind(|item| item.number == 1) {
            Some(item) => self.wal.read(item, self.first_page.get_or_insert([0; PAGE_SIZE])),
            None => Ok(()),
        }
    }

    /// Returns the least that the open transaction needs with so many pages. Only its end shows whether it frees any.
    pub fn least_need(&self, pages: usize) -> Need {
        Need {
            demand: Demand::Frees,
            pages,
            zeros: pages.min(self.wal.zeros + self.staged.zeros),
        }
    }

    /// Returns what the staged pages need if they leave the database with `size` pages.
    pub fn staged_need(&self, size: u32) -> Need {
        Need::of(&self.staged, self.demand(&self.staged, size))
    }

    fn demand(&self, pages: &Written, size: u32) -> Demand {
        match size.cmp(&self.cached.1) {
            Ordering::Greater => Demand::Grows,
            Ordering::Equal if !self.store.is_in_files() || !written::frees_pages(self.first_page.as_ref(), pages) => {
                Demand::Rewrites
            }
            _ => Demand::Frees,
        }
    }

    fn transaction(&self, pages: Written, size: u32, replaces: bool) -> Transaction {
        Transaction {
            demand: self.demand(&pages, size),
            id: self.store.new_id(),
            base: self.cached.0,
            pages,
            sizes: (self.cached.1, size),
            replaces,
            is_applied: false.into(),
        }
    }

    fn deletion(&mut self) -> Result<Transaction> {
        let (mut page, mut pages) = ([0; PAGE_SIZE], Written::default());
        match self.wal.items.iter().rfind(|item| item.number == 1) {
            Some(item) => self.wal.read(item, &mut page)?,
            None => self.read(1, &mut page, Wait::Disk)?,
        }
        pages::mark_deleted(&mut page);
        pages.set(&self.store.blocks, 0, 1, &page, false)?;
        Ok(self.transaction(pages, 1, false))
    }

    /// Returns true if SQLite has committed a transaction that has not been passed on by `submit` yet.
    pub fn has_committed(&self) -> bool {
        self.committed.is_some()
    }

    /// Returns true if that transaction is so large that it may be sent in parts.
    pub fn has_large_commit(&self) -> bool {
        matches!(&self.committed, Some(Ok(it)) if written::is_large(it.count()))
    }

    /// Adds the transaction that SQLite has committed, if any, to the database's pending queue, and returns that transaction.
    /// Releases the write lock. On an error, the transaction is discarded.
    pub fn submit(&mut self) -> Result<Option<Arc<Transaction>>> {
        let Some(committed) = self.committed.take() else {
            return Ok(None);
        };
        self.is_behind = false;
        let mut inner = self.database.inner.lock();
        debug_assert!(inner.has_writer, "a commit has lost the write lock");
        inner.has_writer = false;
        let transaction = Arc::new(committed?);
        if !inner.submit(&transaction) {
            return Err(Fault::Refused(
                "another leader has changed the database meanwhile".into(),
            ));
        }
        self.submitted = transaction.id;
        Ok(Some(transaction))
    }

    /// Seals the log entry that holds the submitted transaction and the `count - 1` pending ones after it. If a page in the entry
    /// is not the one that was written, it fails or the entry does not match its seal.
    pub fn seal_entry(&self, count: usize, entry: &mut [u8]) -> Result<()> {
        command::seal(entry, |pages| {
            let inner = self.database.inner.lock();
            let transactions = inner.pending.iter().skip_while(|it| it.id != self.submitted);
            let items = transactions.take(count).flat_map(|it| &it.pages.items);
            if items.clone().count() == pages {
                return items.map(|item| item.hash).fold(0, u64::wrapping_add);
            }
            // A shared entry holds only the last version of each page.
            let mut last = BTreeMap::new();
            last.extend(items.map(|item| (item.number, item.hash)));
            last.into_values().fold(0, u64::wrapping_add)
        })
    }

    /// Drops the submitted transaction, unless it was applied.
    pub fn abort(&mut self) {
        self.database.inner.lock().abort(self.submitted);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut catalog = self.store.catalog.lock();
        let mut inner = self.database.inner.lock();
        inner.abort(self.submitted);
        inner.has_writer &= !self.has_write_lock && self.committed.is_none();
        inner.connections -= 1;
        drop(inner);
        catalog.drop_if_unused(&self.database.name);
    }
}
