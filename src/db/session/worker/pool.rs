//! Keeps the pages and the SQLite connections that all sessions of a process share.
//!
//! Each reader has a *seat* with a lock of its own. A session returns to its last seat, so threads share no lock unless they read a
//! page that their reader lacks. The pool may give any unlocked seat to another session, or free its reader.

use std::collections::BTreeSet;
use std::mem;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::Effort;
use super::credits::{Account, Credits, Parsing};
use crate::engine::reader::Reader;
use crate::fork::PerProcess;
use crate::memory::{self, Budget};
use crate::monitoring::attempts::SEATS;
use crate::page_cache::{Cache, Source, State};
use crate::pages::{HEADER_SIZE, MOST_FETCHED, PAGE_SIZE};
use crate::wire::Update;

/// The limit for the pages and the readers of all databases. Readers may use a half, and pages may use three quarters.
const MOST_BYTES: usize = 16 << 20;
/// In a node's process, the pool uses at most this fraction of the node's memory limit.
const SHARE_OF_NODE: u64 = 16;
const MOST_DATABASES: usize = 32;

/// A thread that holds this lock must never wait for a seat's lock, because a seat's holder may be waiting for this one.
static POOL: PerProcess<RwLock<Pool>> = PerProcess::new();
static ALL_SEATS: PerProcess<[Apart; SEATS]> = PerProcess::new();

/// Keeps two seats out of one line of the processor's cache.
#[derive(Default)]
#[repr(align(128))]
struct Apart(Mutex<Seat>);

#[derive(Default)]
struct Pool {
    /// Ordered by their last look-up, with the most recent at the end.
    databases: Vec<Database>,
    last_id: u64,
    /// The value of `Kept::bytes` for each seat.
    reader_bytes: [usize; SEATS],
    /// The seat whose reader is new. There is only one, because a schema's size is unknown until it is parsed.
    opening: Option<usize>,
    parsing: Parsing,
    /// The addresses of this process's nodes that allow attempts, each with the pool's share of its memory limit.
    own_nodes: Vec<(String, usize)>,
}

pub(super) struct Database {
    id: u64,
    node: String,
    name: String,
    pub(super) cache: Cache,
    /// The pages with the schema and its statistics, except the first. ANALYZE changes them without changing the schema's cookie.
    pub(super) schema_pages: BTreeSet<u32>,
    /// How often one of those may have changed.
    pub(super) schema_changes: u64,
    /// The room that a further reader needs.
    reader_bytes: usize,
}

#[derive(Default)]
pub(super) struct Seat {
    pub(super) kept: Kept,
    /// The credits outlast sessions and readers, so that opening new ones earns no fresh credit.
    pub(super) credits: Credits,
    /// The reads that `Parsing` has not counted yet.
    reads: u32,
    last_use: Option<Instant>,
}

/// A reader of one database, and what it has seen.
#[derive(Default)]
pub(super) struct Kept {
    pub(super) database: u64,
    /// The newest state that an attempt at this seat has found.
    pub(super) known: State,
    pub(super) reader: Option<Reader>,
    /// The value of `Database::schema_changes` with which the reader was opened.
    pub(super) schema_changes: u64,
    /// The state that the reader has seen last, with its header and its size in pages.
    pub(super) shown: Option<(State, [u8; HEADER_SIZE], u32)>,
    /// The change counter in that header.
    pub(super) counter: u32,
    /// Page 1 of that state without its header. It holds a small schema, which `writable_schema` changes without the cookie.
    pub(super) schema_root: Vec<u8>,
    /// The reader's memory after its last attempt, or 0 before the first.
    bytes: usize,
}

/// Where a session has found a reader for its database.
#[derive(Clone, Copy)]
pub(in crate::db::session) struct Ticket {
    pub(super) seat: usize,
    database: u64,
}

/// A seat during one attempt. Dropping it counts the reader's memory.
pub(super) struct Lent {
    pub(super) seat: MutexGuard<'static, Seat>,
    pub(super) ticket: Ticket,
    /// The number of pages from which the attempt has parsed a schema.
    pub(super) parsed: u32,
}

impl Ticket {
    /// Returns None if another session uses the seat, or if the pool has reclaimed its reader.
    #[inline]
    pub(super) fn redeem(self, now: Instant) -> Option<Lent> {
        let seat = ALL_SEATS.get()[self.seat].0.try_lock()?;
        (seat.kept.database == self.database).then(|| Lent::new(seat, self, now))
    }
}

impl Lent {
    #[inline]
    fn new(mut seat: MutexGuard<'static, Seat>, ticket: Ticket, now: Instant) -> Self {
        (seat.reads, seat.last_use) = (seat.reads.saturating_add(1), Some(now));
        Self {
            seat,
            ticket,
            parsed: 0,
        }
    }

    #[cold]
    fn count_reader(&mut self, bytes: usize) {
        let (seat, at, mut surplus) = (&mut *self.seat, self.ticket.seat, Vec::new());
        let mut pool = POOL.get().write();
        pool.parsing.pay(mem::take(&mut seat.reads));
        pool.parsing.settle(self.parsed);
        pool.opening.take_if(|it| *it == at);
        (seat.kept.bytes, pool.reader_bytes[at]) = (bytes, bytes);
        let most = pool.most_bytes() / 4;
        let database = pool.databases.iter_mut().rfind(|it| it.id == seat.kept.database);
        let has_database = database.map(|it| it.reader_bytes = bytes.min(most)).is_some();
        if bytes == 0 || !has_database || !pool.make_room(0, &mut surplus) {
            surplus.push(pool.vacate(at, seat));
        }
        pool.evict_pages();
        // Unlock before `surplus` is dropped, so that other threads need not wait while SQLite frees a schema.
        drop(pool);
    }
}

impl Drop for Lent {
    #[inline]
    fn drop(&mut self) {
        let bytes = self.seat.kept.reader.as_ref().map_or(0, Reader::bytes);
        if bytes != self.seat.kept.bytes || bytes == 0 || self.parsed != 0 {
            self.count_reader(bytes);
        }
    }
}

/// Returns the unlocked seats, the least recently used first.
fn idle_seats() -> Vec<(usize, MutexGuard<'static, Seat>)> {
    let all = ALL_SEATS.get().iter().enumerate();
    let mut idle: Vec<_> = all.filter_map(|(at, it)| Some((at, it.0.try_lock()?))).collect();
    idle.sort_by_key(|(_, seat)| seat.last_use);
    idle
}

/// Finds a seat for a session that has lost its own. Returns None if no reader of the database is idle, and none may be added.
#[cold]
pub(super) fn lend(node: &str, name: &str, account: Account, now: Instant) -> Option<Lent> {
    let mut surplus = Vec::new();
    let mut pool = POOL.get().write();
    let (database, reader_bytes) = pool.find(node, name);
    let mut idle = idle_seats();
    let reads = idle.iter_mut().map(|(_, seat)| mem::take(&mut seat.reads));
    pool.parsing.pay(reads.fold(1, u32::saturating_add));
    if let Some(found) = idle.iter().rposition(|(_, seat)| seat.kept.database == database) {
        let (at, seat) = idle.swap_remove(found);
        return Some(Lent::new(seat, Ticket { seat: at, database }, now));
    }
    // Choose the same empty seat each time, so that its credits keep limiting the attempts.
    let empty = idle.iter().rposition(|(_, seat)| seat.kept.database == 0);
    let (at, mut seat) = idle.into_iter().nth(empty.unwrap_or(0))?;
    if !pool.parsing.allows() || pool.opening.is_some() || seat.credits.allow(account).is_none() {
        return None;
    }
    surplus.push(pool.vacate(at, &mut seat));
    pool.make_room(reader_bytes, &mut surplus).then_some(())?;
    (seat.kept.database, pool.opening) = (database, Some(at));
    Some(Lent::new(seat, Ticket { seat: at, database }, now))
}

/// Calls `look` with the database, unless that has left the pool, or `effort` forbids the wait for it.
pub(super) fn with<T>(id: u64, effort: Effort, look: impl FnOnce(&Database) -> T) -> Option<T> {
    let pool = match effort {
        Effort::Usual { .. } => POOL.get().read(),
        Effort::AtOnce { .. } => POOL.get().try_read()?,
    };
    pool.databases.iter().rfind(|it| it.id == id).map(look)
}

/// Like `with`, for a `change` that may add pages. The largest cache then makes room.
pub(super) fn fill<T>(id: u64, change: impl FnOnce(&mut Database) -> T) -> Option<T> {
    let mut pool = POOL.get().write();
    let result = pool.databases.iter_mut().rfind(|it| it.id == id).map(change);
    pool.evict_pages();
    result
}

/// Lets sessions make attempts beside a node that has started in this process, within its memory limit.
pub(crate) fn allow_attempts(node: &str, memory_limit: Option<u64>) {
    // This process may have been a worker of that node.
    end_attempts(node);
    let limit = Budget::new(node, memory_limit).figures().limit.unwrap_or(u64::MAX);
    let share = usize::try_from(limit / SHARE_OF_NODE).unwrap_or(usize::MAX);
    POOL.get().write().own_nodes.push((node.to_owned(), share));
}

pub(super) fn allows_attempts(own_node: &str) -> bool {
    POOL.get().read().own_nodes.iter().any(|(it, _)| it == own_node)
}

/// Frees the pages and the idle readers of a node.
pub(crate) fn end_attempts(node: &str) {
    let mut surplus = Vec::new();
    let mut pool = POOL.get().write();
    pool.own_nodes.retain(|(it, _)| it != node);
    let ids: Vec<_> = (pool.databases.extract_if(.., |it| it.node == node).map(|it| it.id)).collect();
    for (at, mut seat) in idle_seats() {
        if ids.contains(&seat.kept.database) {
            surplus.push(pool.vacate(at, &mut seat));
        }
    }
    pool.evict_pages();
}

impl Pool {
    fn most_bytes(&self) -> usize {
        self.own_nodes
            .iter()
            .map(|(_, share)| *share)
            .fold(MOST_BYTES, usize::min)
    }

    fn vacate(&mut self, at: usize, seat: &mut Seat) -> Kept {
        self.reader_bytes[at] = 0;
        mem::take(&mut seat.kept)
    }

    /// Moves the oldest idle readers to `surplus`, until `bytes` more fit. Returns false if they never do.
    fn make_room(&mut self, bytes: usize, surplus: &mut Vec<Kept>) -> bool {
        let fits = |pool: &Self| pool.reader_bytes.iter().sum::<usize>() + bytes <= pool.most_bytes() / 2;
        if !fits(self) {
            for (at, mut seat) in idle_seats() {
                if !fits(self) {
                    surplus.push(self.vacate(at, &mut seat));
                }
            }
        }
        fits(self)
    }

    fn evict_pages(&mut self) {
        let (all, readers) = (self.most_bytes(), self.reader_bytes.iter().sum::<usize>());
        // One answer's pages enter the cache before others leave it.
        let most = ((all - readers.clamp(all / 4, all / 2)) / PAGE_SIZE).saturating_sub(MOST_FETCHED as usize);
        let count = self.databases.iter().map(|it| it.cache.count()).sum();
        for _ in most..count {
            let caches = self.databases.iter_mut().map(|it| &mut it.cache);
            caches.max_by_key(|it| it.count()).and_then(Cache::evict);
        }
        memory::set_read_caches((readers + most.min(count) * PAGE_SIZE) as u64);
    }

    /// Returns the id and the `reader_bytes` of a database, which it adds if necessary.
    fn find(&mut self, node: &str, name: &str) -> (u64, usize) {
        let found = self.databases.iter().rposition(|it| it.name == name && it.node == node);
        let database = found.map(|at| self.databases.remove(at)).unwrap_or_else(|| {
            self.last_id += 1;
            Database {
                id: self.last_id,
                node: node.to_owned(),
                name: name.to_owned(),
                cache: Cache::default(),
                schema_pages: BTreeSet::new(),
                schema_changes: 0,
                reader_bytes: 0,
            }
        });
        if self.databases.len() == MOST_DATABASES {
            self.databases.remove(0);
        }
        let found = (database.id, database.reader_bytes);
        self.databases.push(database);
        found
    }
}

impl Database {
    /// Applies the node's answer to a question about the state `asked`, and returns the newest state.
    pub(super) fn learn(&mut self, asked: &State, update: &Update<'_>) -> State {
        let before = self.cache.state();
        let state = self.cache.learn(asked, Source::OwnCopy, update);
        let is_of_schema = |word: &[u8; 8]| self.schema_pages.contains(&(u64::from_le_bytes(*word) as u32));
        if !state.has_content_of(&before) && update.changed.is_none_or(|all| all.iter().any(is_of_schema)) {
            self.schema_pages.clear();
            self.schema_changes += 1;
        }
        state
    }
}
