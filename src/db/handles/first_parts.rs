//! Remembers the reads whose rows a caller leaves unread, so that their next results begin with a short part.
//!
//! A short first part costs a reader of all rows a further request. So a read gets one only after its last result was abandoned.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use crate::statements::hash;

/// The mask of the bits in an entry of `places` that hold the level (see `Conn::shorten_first_part`). It is also the highest
/// level.
const LEVEL: u32 = 7;

/// A small hash table with a level for each read. Reads that differ only in their literals share an entry.
#[derive(Default)]
pub(super) struct FirstParts {
    /// Each entry has the upper bits of a read's hash, and the read's level.
    places: [AtomicU32; u32::BITS as usize],
    /// A bit for each entry of `places` that is in use. While no bit is set, `level` need not hash the text.
    used: AtomicU32,
}

fn place_and_key(sql: &str) -> (usize, u32) {
    let hash = hash::kind(sql.as_bytes());
    ((hash % u32::BITS) as usize, hash & !LEVEL)
}

impl FirstParts {
    /// Returns the level for the next result, or 0 for a usual first part.
    #[inline]
    pub(super) fn level(&self, sql: &str) -> u8 {
        if self.used.load(Relaxed) == 0 {
            return 0;
        }
        let (at, key) = place_and_key(sql);
        let found = self.places[at].load(Relaxed);
        if found & !LEVEL == key {
            (found & LEVEL) as u8
        } else {
            0
        }
    }

    /// Learns from a result that has begun at `level`. `has_continued` says that its reader has needed a second part.
    #[inline]
    pub(super) fn learn(&self, sql: &str, level: u8, has_continued: bool, was_abandoned: bool) {
        let next = match (was_abandoned, has_continued) {
            (true, _) if level == 0 => 1,
            (true, true) => LEVEL.min(u32::from(level) + 1),
            (false, true) => 0,
            (_, false) => return,
        };
        if next != u32::from(level) {
            let (at, key) = place_and_key(sql);
            self.places[at].store(key | next, Relaxed);
            match next {
                0 => self.used.fetch_and(!(1 << at), Relaxed),
                _ => self.used.fetch_or(1 << at, Relaxed),
            };
        }
    }
}
