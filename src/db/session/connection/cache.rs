//! Caches the prepared statements of a connection by their text.

use std::collections::VecDeque;

use crate::limits;
use crate::statements::hash;

/// A prepared statement. Its id is valid only on its connection and until FINALIZE; a server may crash on an invalid id.
/// [protocol 11.4]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prepared {
    pub(crate) db: u32,
    pub(crate) id: u32,
    pub(crate) parameters: u64,
}

struct Entry {
    sql: String,
    prepared: Prepared,
    used: u64,
}

/// The prepared statements of one connection.
pub(crate) struct Cache {
    entries: Vec<Entry>,
    /// The hashes of the last texts that have run without being prepared.
    seen: VecDeque<u32>,
    clock: u64,
    limit: usize,
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            seen: VecDeque::new(),
            clock: 0,
            limit: limits::CACHED_STATEMENTS,
        }
    }
}

impl Cache {
    /// Sets how many statements the cache may keep.
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    pub(crate) fn get(&mut self, sql: &str) -> Option<Prepared> {
        self.clock += 1;
        let entry = self.entries.iter_mut().find(|entry| *entry.sql == *sql)?;
        entry.used = self.clock;
        Some(entry.prepared)
    }

    /// Returns true if the text has not been asked about lately.
    pub(super) fn is_new(&mut self, sql: &str) -> bool {
        let hash = hash::exact(sql.as_bytes());
        let is_new = !self.seen.contains(&hash);
        if is_new {
            self.seen.truncate(self.limit);
            self.seen.push_front(hash);
        }
        is_new
    }

    /// Removes and returns the least recently used statement if the cache is full. The caller has to finalize it.
    pub(super) fn evict(&mut self) -> Option<Prepared> {
        if self.entries.len() < self.limit {
            return None;
        }
        let oldest = (0..self.entries.len()).min_by_key(|at| self.entries[*at].used)?;
        Some(self.entries.swap_remove(oldest).prepared)
    }

    pub(crate) fn insert(&mut self, sql: String, prepared: Prepared) {
        self.clock += 1;
        self.entries.push(Entry {
            sql,
            prepared,
            used: self.clock,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(id: u32) -> Prepared {
        Prepared {
            db: 0,
            id,
            parameters: 0,
        }
    }

    #[test]
    fn the_longest_unused_goes_first() {
        let mut cache = Cache::default();
        cache.set_limit(2);
        for (id, sql) in ["a", "b"].into_iter().enumerate() {
            assert_eq!(cache.evict(), None);
            cache.insert(sql.to_owned(), prepared(id as u32));
        }
        assert_eq!(cache.get("a"), Some(prepared(0)));
        assert_eq!(cache.evict(), Some(prepared(1)));
        assert_eq!(cache.get("b"), None);
        cache.insert("c".to_owned(), prepared(1));
        assert_eq!(cache.evict(), Some(prepared(0)));
    }
}
