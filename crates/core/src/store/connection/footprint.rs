//! Records the *footprint* of a read transaction: the pages that SQLite has read in it. [protocol 5.18]

use super::Connection;
use crate::pages::UNKNOWN;
use crate::store::LARGEST_VERSION;
use crate::store::words::Room;

/// The most reads of pages (32 MiB) that are recorded for one transaction.
const MOST_READS: usize = 8192;
const _: () = assert!((1 + MOST_READS) * 8 <= LARGEST_VERSION);

#[derive(Default)]
pub(super) enum Footprint {
    /// No client has asked.
    #[default]
    Unwanted,
    /// The recording begins with the next transaction.
    Wanted,
    /// The numbers of the pages, with repetitions.
    Pages(Vec<u32>),
    TooLarge,
}

impl Footprint {
    /// Returns true if SQLite has to drop its cache, which would hide reads. That also makes FTS5 drop what it has parsed.
    #[inline]
    pub(super) fn begin(&mut self) -> bool {
        let is_wanted = !matches!(self, Self::Unwanted);
        if is_wanted {
            *self = Self::Pages(Vec::new());
        }
        is_wanted
    }

    #[inline]
    pub(super) fn note(&mut self, number: u32) {
        if let Self::Pages(numbers) = self {
            match numbers.len() < MOST_READS && numbers.try_reserve(1).is_ok() {
                true => numbers.push(number),
                false => *self = Self::TooLarge,
            }
        }
    }
}

impl Connection {
    /// Writes the answer to FOOTPRINT into `room`, which has `LARGEST_VERSION` bytes, and returns its size. The first call starts
    /// the recording. `is_complete` is false if other code than SQLite's may keep what it has read in earlier transactions.
    pub fn list_footprint(&mut self, is_complete: bool, room: &mut [u8]) -> usize {
        let mut out = Room::new(room);
        match &mut self.footprint {
            _ if !is_complete => out.words([UNKNOWN]),
            Footprint::TooLarge => out.words([UNKNOWN]),
            Footprint::Unwanted | Footprint::Wanted => {
                self.footprint = Footprint::Wanted;
                out.words([0]);
            }
            Footprint::Pages(numbers) => {
                numbers.sort_unstable();
                numbers.dedup();
                out.words([numbers.len() as u64]);
                out.words(numbers.iter().copied().map(u64::from));
            }
        }
        out.size
    }
}
