//! Keeps the pages, the SQLite connections and the credits that all sessions of a worker share.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::Mutex;

use super::credits::{Account, Credits, Outcome, Parsing, cost};
use crate::engine::reader::Reader;
use crate::fork::PerProcess;
use crate::page_cache::{Cache, Source, State};
use crate::pages::{HEADER_SIZE, MOST_FETCHED, PAGE_SIZE};
use crate::wire::Update;

/// The limit for the pages and the readers of all databases.
const MOST_BYTES: usize = 16 << 20;
/// The readers' part of it, of which the pages may use a half while the readers do not.
const MOST_READER_BYTES: usize = 8 << 20;
const MOST_READERS: usize = 16;
const MOST_DATABASES: usize = 32;

static POOL: PerProcess<Mutex<Pool>> = PerProcess::new();

#[derive(Default)]
struct Pool {
    /// The most recently used one is the last.
    databases: Vec<Database>,
    last_id: u64,
    /// The readers that no attempt uses, the oldest first.
    idle: VecDeque<Kept>,
    /// The value of `Kept::bytes` for each reader that an attempt uses.
    lent: Vec<usize>,
    credits: Credits,
    parsing: Parsing,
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

/// A place for a reader of one database.
#[derive(Default)]
pub(super) struct Kept {
    database: u64,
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
        let Some(kept) = self.0.take() else { return };
        let surplus = POOL.get().lock().take_back(kept);
        // Other threads need not wait while SQLite frees a schema.
        drop(surplus);
    }
}

/// Returns None if the text lacks credit, or if no reader is free and none may be added.
pub(super) fn start(node: &str, name: &str, account: Account) -> Option<Start> {
    let mut surplus = Vec::new();
    let mut pool = POOL.get().lock();
    let may_parse = pool.parsing.allow();
    let requests = pool.credits.allow(account)?;
    let (database, known, reader_bytes) = pool.find(node, name);
    let kept = match pool.idle.iter().rposition(|it| it.database == database) {
        Some(at) => pool.idle.remove(at)?,
        // One at a time, because a schema's size is unknown until it is parsed.
        None if !may_parse || pool.lent.contains(&0) => return None,
        None if !pool.make_room(1, reader_bytes, &mut surplus) => return None,
        None => Kept {
            database,
            ..Kept::default()
        },
    };
    pool.lent.push(kept.bytes);
    Some(Start {
        database,
        known,
        reader: Lent(Some(kept)),
        requests,
    })
}

pub(super) fn settle(account: Account, requests: u32, parsed_pages: u32, outcome: Outcome) {
    let mut pool = POOL.get().lock();
    pool.credits.settle(account, cost(requests, parsed_pages), outcome);
    pool.parsing.settle(parsed_pages);
}

/// Calls `look` with the database, unless that has left the pool.
pub(super) fn with<T>(id: u64, look: impl FnOnce(&mut Database) -> T) -> Option<T> {
    POOL.get().lock().databases.iter_mut().rfind(|it| it.id == id).map(look)
}

/// Like `with`, for a `change` that may add pages. The largest cache then makes room.
pub(super) fn fill<T>(id: u64, change: impl FnOnce(&mut Database) -> T) -> Option<T> {
    let mut pool = POOL.get().lock();
    let result = pool.databases.iter_mut().rfind(|it| it.id == id).map(change);
    pool.evict_pages();
    result
}

pub(super) fn forget_node(node: &str) {
    let mut pool = POOL.get().lock();
    let ids: Vec<_> = (pool.databases.extract_if(.., |it| it.node == node).map(|it| it.id)).collect();
    pool.idle.retain(|it| !ids.contains(&it.database));
}

impl Pool {
    fn reader_bytes(&self) -> usize {
        self.idle.iter().map(|it| &it.bytes).chain(&self.lent).sum()
    }

    /// Moves the oldest idle readers to `surplus`, until `count` further ones with `bytes` fit. Returns false if they never do.
    fn make_room(&mut self, count: usize, bytes: usize, surplus: &mut Vec<Kept>) -> bool {
        while self.idle.len() + self.lent.len() + count > MOST_READERS
            || self.reader_bytes() + bytes > MOST_READER_BYTES
        {
            let Some(oldest) = self.idle.pop_front() else {
                return false;
            };
            surplus.push(oldest);
        }
        true
    }

    /// Returns the readers that no longer fit.
    fn take_back(&mut self, mut kept: Kept) -> Vec<Kept> {
        if let Some(at) = self.lent.iter().position(|bytes| *bytes == kept.bytes) {
            self.lent.swap_remove(at);
        }
        let before = std::mem::replace(&mut kept.bytes, kept.reader.as_ref().map_or(0, Reader::bytes));
        let has_grown = kept.bytes > before;
        if has_grown && let Some(database) = self.databases.iter_mut().rfind(|it| it.id == kept.database) {
            database.reader_bytes = kept.bytes.min(MOST_READER_BYTES / 2);
        }
        self.idle.extend(Some(kept).filter(|it| it.reader.is_some()));
        let mut surplus = Vec::new();
        if has_grown {
            self.make_room(0, 0, &mut surplus);
            self.evict_pages();
        }
        surplus
    }

    fn evict_pages(&mut self) {
        let room = MOST_BYTES - self.reader_bytes().clamp(MOST_READER_BYTES / 2, MOST_READER_BYTES);
        // One answer's pages enter the cache before others leave it.
        let most = room / PAGE_SIZE - MOST_FETCHED as usize;
        for _ in most..self.databases.iter().map(|it| it.cache.count()).sum() {
            let caches = self.databases.iter_mut().map(|it| &mut it.cache);
            caches.max_by_key(|it| it.count()).and_then(Cache::evict);
        }
    }

    /// Returns the id, the newest known state and the `reader_bytes` of a database, which it adds if necessary.
    fn find(&mut self, node: &str, name: &str) -> (u64, State, usize) {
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
        let found = (database.id, database.cache.state(), database.reader_bytes);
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
