//! Caches compiled statements, so that SQL which a connection sends repeatedly is compiled only once.
//!
//! Compiling takes more than half of a short statement's time. SQLite recompiles a cached statement when the schema has changed.
//! Many PRAGMAs take effect at compile time, so only statements that read or change rows or control a transaction are cached.

use super::{hash, text};

/// The maximum length of a cached SQL text, in bytes.
pub(crate) const LONGEST: usize = 4096;
const ROW_PLACES: usize = 16;
/// Each transaction verb has a slot of its own, so that savepoints with ever new names displace nothing else.
const PLACES: usize = ROW_PLACES + text::TRANSACTION_VERBS.len();

pub(crate) struct Cache<S> {
    kept: [Option<S>; PLACES],
    /// For each cache slot, the hash of the last SQL text that mapped to it. A statement is cached only when the same text maps
    /// to its slot twice in a row.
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
        self.kept[locate(sql)?.0].take_if(|kept| has_text(kept))
    }

    /// Returns the cache slot for the statement `sql`, which has finished running. Returns None if `sql` is not cacheable.
    ///
    /// Only repeated statements are cached. So the result is also None unless the previous statement that mapped to this slot had
    /// the same hash as `sql`.
    pub(crate) fn place_for(&mut self, sql: &[u8]) -> Option<&mut Option<S>> {
        let (at, key) = locate(sql)?;
        (std::mem::replace(&mut self.seen[at], key) == key).then(|| &mut self.kept[at])
    }

    /// Removes and returns all statements.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = S> {
        self.kept.iter_mut().filter_map(Option::take)
    }
}

/// Returns the slot and the hash of a cacheable text.
fn locate(sql: &[u8]) -> Option<(usize, u32)> {
    if sql.len() > LONGEST {
        return None;
    }
    if text::works_on_rows(sql) {
        let key = hash::exact(sql);
        return Some((key as usize % ROW_PLACES, key));
    }
    text::transaction_verb(sql).map(|verb| (ROW_PLACES + verb, hash::exact(sql)))
}
