//! Keeps the pages, the SQLite connections and the credits that all sessions of a worker share.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use super::credits::{Account, Credits, Outcome};
use crate::engine::reader::{CACHE_KIB, Reader};
use crate::fork::PerProcess;
use crate::page_cache::{Cache, Source, State};
use crate::pages::{HEADER_SIZE, MOST_FETCHED, PAGE_SIZE};
use crate::wire::Update;

/// The limit for the pages of all databases, including those in SQLite's own caches.
const MOST_BYTES: usize = 16 << 20;
const MOST_READERS: usize = 16;
/// One answer's pages enter the cache before others leave it.
const MOST_PAGES: usize = (MOST_BYTES - MOST_READERS * (CACHE_KIB << 10)) / PAGE_SIZE - MOST_FETCHED as usize;
const MOST_DATABASES: usize = 32;

static POOL: PerProcess<Mutex<Pool>> = PerProcess::new();

#[derive(Default)]
struct Pool {
    /// The most recently used one is the last.
    databases: Vec<Database>,
    last_id: u64,
    /// The readers that no attempt uses, the oldest first.
    idle: VecDeque<Kept>,
    /// Each `Kept` has a clone, so that this counts them.
    readers: Arc<()>,
    credits: Credits,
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
}

/// A place for a reader of one database.
pub(super) struct Kept {
    database: u64,
    pub(super) reader: Option<Reader>,
    /// The value of `Database::schema_changes` with which the reader was opened.
    pub(super) schema_changes: u64,
    /// The state that the reader has seen last, with its header and its size in pages.
    pub(super) shown: Option<(State, [u8; HEADER_SIZE], u32)>,
    /// The change counter in that header.
    pub(super) counter: u32,
    _counted: Arc<()>,
}

/// What an attempt begins with.
pub(super) struct Start {
    pub(super) database: u64,
    /// The newest state in the cache.
    pub(super) known: State,
    pub(super) reader: Lent,
    /// How many requests it may send.
    pub(super) requests: u32,
}

/// Returns its place to the pool when it is dropped.
pub(super) struct Lent(pub(super) Option<Kept>);

impl Drop for Lent {
    fn drop(&mut self) {
        POOL.get().lock().idle.extend(self.0.take());
    }
}

/// Returns None if the text lacks credit, or if other threads use all readers.
pub(super) fn start(node: &str, name: &str, account: Account) -> Option<Start> {
    let mut pool = POOL.get().lock();
    let requests = pool.credits.allow(account)?;
    let (database, known) = pool.find(node, name);
    let (own, mut replaced) = (pool.idle.iter().rposition(|it| it.database == database), None);
    if own.is_none() && Arc::strong_count(&pool.readers) > MOST_READERS {
        replaced = pool.idle.pop_front()?.reader;
    }
    let kept = own.and_then(|at| pool.idle.remove(at)).unwrap_or_else(|| Kept {
        database,
        reader: None,
        schema_changes: 0,
        shown: None,
        counter: 0,
        _counted: Arc::clone(&pool.readers),
    });
    // Other threads need not wait while SQLite frees a schema.
    drop(pool);
    drop(replaced);
    Some(Start {
        database,
        known,
        reader: Lent(Some(kept)),
        requests,
    })
}

pub(super) fn settle(account: Account, cost: u32, outcome: Outcome) {
    POOL.get().lock().credits.settle(account, cost, outcome);
}

/// Calls `look` with the database, unless that has left the pool.
pub(super) fn with<T>(id: u64, look: impl FnOnce(&mut Database) -> T) -> Option<T> {
    POOL.get().lock().databases.iter_mut().rfind(|it| it.id == id).map(look)
}

/// Like `with`, for a `change` that may add pages. The largest cache then makes room.
pub(super) fn fill<T>(id: u64, change: impl FnOnce(&mut Database) -> T) -> Option<T> {
    let databases = &mut POOL.get().lock().databases;
    let result = databases.iter_mut().rfind(|it| it.id == id).map(change);
    for _ in MOST_PAGES..databases.iter().map(|it| it.cache.count()).sum() {
        let caches = databases.iter_mut().map(|it| &mut it.cache);
        caches.max_by_key(|it| it.count())?.evict();
    }
    result
}

pub(super) fn forget_node(node: &str) {
    let mut pool = POOL.get().lock();
    let ids: Vec<_> = (pool.databases.extract_if(.., |it| it.node == node).map(|it| it.id)).collect();
    pool.idle.retain(|it| !ids.contains(&it.database));
}

impl Pool {
    /// Returns the id and the newest known state of a database, which it adds if necessary.
    fn find(&mut self, node: &str, name: &str) -> (u64, State) {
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
            }
        });
        if self.databases.len() == MOST_DATABASES {
            self.databases.remove(0);
        }
        let found = (database.id, database.cache.state());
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
