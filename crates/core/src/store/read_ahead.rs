//! Reads ahead in the order of a database's pages. Updates scatter them over the page file, where the kernel cannot predict them.

use super::blocks::{Access, Blocks};
use super::fault::{Fault, Result, Wait};
use super::node::{Entry, FANOUT};
use super::tree::Tree;

/// The most pages (16 MiB) that are requested in advance.
const LARGEST_WINDOW: u32 = 4096;
/// The window is this many times as large as the part that a scan has read, which bounds the waste if the scan ends.
pub(super) const WINDOW_PER_PAGE: u32 = 8;
/// The number of ascending reads that count as a scan.
pub(super) const SHORTEST_SCAN: u32 = 8;
/// A scan skips the pages of other tables and indexes, up to this many at a time.
const LONGEST_STRIDE: u32 = 16;
/// A scan survives this many reads elsewhere in a row, such as those of inner b-tree pages.
const MOST_DETOURS: u32 = 3;
/// Reading this many unneeded blocks costs less than a second request.
const LARGEST_GAP: u32 = 16;

/// Recognizes a scan among one connection's reads.
#[derive(Default)]
pub(super) struct ReadAhead {
    previous: u32,
    /// The scan's last page.
    reached: u32,
    length: u32,
    detours: u32,
    /// The page before which all have been requested.
    requested: u32,
}

impl ReadAhead {
    /// Requests the next pages if this read continues a scan that has missed the caches. Returns how to read the page.
    pub(super) fn before_read(&mut self, blocks: &Blocks, tree: &Tree, number: u32, wait: Wait) -> Result<Access> {
        if std::mem::replace(&mut self.previous, number) != number {
            if number.wrapping_sub(self.reached) <= LONGEST_STRIDE {
                (self.reached, self.length, self.detours) = (number, self.length.saturating_add(1), 0);
            } else if self.length > 0 && self.detours < MOST_DETOURS {
                self.detours += 1;
            } else {
                (self.reached, self.length, self.requested) = (number, 0, 0);
            }
        }
        // A read that may wait follows a miss.
        if self.length < SHORTEST_SCAN || (wait == Wait::No && self.requested == 0) || blocks.file.is_none() {
            return Ok(Access::cached(wait));
        }
        let window = self.length.saturating_mul(WINDOW_PER_PAGE).min(LARGEST_WINDOW);
        let numbers = self.requested.max(self.reached)..self.reached.saturating_add(window);
        if numbers.len() >= window as usize / 2 {
            // The disk works on the next window while the scan reads this one, but the request may block.
            if wait == Wait::No {
                return Err(Fault::WouldBlock);
            }
            self.requested = numbers.end;
            tree.prefetch(blocks, numbers);
        }
        // The kernel keeps these pages, and they would displace all others in the node's cache.
        Ok(if number == self.reached {
            Access::once(wait)
        } else {
            Access::cached(wait)
        })
    }
}

impl Blocks {
    /// Requests these slots from the disk all at once, with neighbours in one request.
    pub(super) fn prefetch(&self, slots: impl Iterator<Item = u32>) {
        let Some(file) = &self.file else { return };
        let mut slots: Vec<u32> = slots.collect();
        slots.sort_unstable();
        for run in slots.chunk_by(|one, next| next - one <= LARGEST_GAP + 1) {
            file.disk.prefetch(run[0], run[run.len() - 1] - run[0] + 1);
        }
    }
}

impl Tree {
    /// Requests the pages with these ascending numbers from the disk. Waits for the tree nodes that list them.
    pub(super) fn prefetch(&self, blocks: &Blocks, numbers: impl Iterator<Item = u32> + Clone) {
        let positions = numbers.map(|number| u64::from(number).wrapping_sub(1));
        // The read that needs a damaged node reports it.
        let find = |position, height| self.find(blocks, position, height, Access::cached(Wait::Disk)).ok();
        let slot = |entry: Entry| entry.slot();
        let leaves = positions
            .clone()
            .filter(|position| position.is_multiple_of(FANOUT as u64));
        blocks.prefetch(leaves.map_while(|position| find(position, 1)).filter_map(slot));
        blocks.prefetch(positions.map_while(|position| find(position, 0)).filter_map(slot));
    }
}
