//! Caches compiled statements, so that SQL which a connection sends repeatedly is compiled only once.
//!
//! Compiling is more than half of what a short statement costs. SQLite compiles a kept statement again when the schema has
//! changed. Many PRAGMAs work while they are compiled, so only statements that work on rows are kept.

use super::{hash, text};

/// The maximum length of a cached SQL text, in bytes.
pub(crate) const LONGEST: usize = 4096;
const PLACES: usize = 16;

pub(crate) struct Cache<S> {
    kept: [Option<S>; PLACES],
    /// For each cache slot, the hash of the last SQL text that was offered to it.
    seen: [u32; PLACES],
}

impl<S> Default for Cache<S> {
    fn default() -> Self {
        Self {
            kept: [const { None }; PLACES],
            seen: [0; PLACES],
        }
    }
}

impl<S> Cache<S> {
    /// Removes and returns the cached statement for `sql`. `has_text` must check that a cached statement's text equals `sql`.
    pub(crate) fn take(&mut self, sql: &[u8], has_text: impl FnOnce(&S) -> bool) -> Option<S> {
        self.kept[key(sql)? as usize % PLACES].take_if(|kept| has_text(kept))
    }

    /// Returns the cache slot for a finished statement. Returns None the first time that a text is seen.
    pub(crate) fn place_for(&mut self, sql: &[u8]) -> Option<&mut Option<S>> {
        let key = key(sql)?;
        let at = key as usize % PLACES;
        (std::mem::replace(&mut self.seen[at], key) == key).then(|| &mut self.kept[at])
    }

    /// Removes and returns all statements.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = S> {
        self.kept.iter_mut().filter_map(Option::take)
    }
}

fn key(sql: &[u8]) -> Option<u32> {
    (sql.len() <= LONGEST && text::works_on_rows(sql)).then(|| hash::exact(sql))
}
