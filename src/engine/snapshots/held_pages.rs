//! Reference-counts the database pages that in-memory snapshots (`Image`) point to, so that the VFS neither changes nor frees
//! them.
//!
//! Pages do not overlap, so an address divided by the page size identifies a page wherever it was allocated.

use std::collections::HashMap;

use crate::pages::PAGE_SIZE;

/// The number of consecutive pages of address space that one `Range` tracks, with a 16-bit reference count each. Databases mostly
/// fill whole ranges, so tracking a page costs about two bytes.
const SLOTS: usize = 512;

/// The flag in a page's reference count that says that the database has freed the page. It is the count's top bit.
const FREED: u16 = 1 << 15;

struct Range {
    slots: Vec<u16>,
    held: usize,
}

#[derive(Default)]
pub(super) struct HeldPages {
    ranges: HashMap<usize, Range>,
}

fn range_of(page: usize) -> usize {
    page / PAGE_SIZE / SLOTS
}

fn slot_of(page: usize) -> usize {
    page / PAGE_SIZE % SLOTS
}

fn by_range(pages: &[usize]) -> impl Iterator<Item = &[usize]> {
    pages.chunk_by(|a, b| range_of(*a) == range_of(*b))
}

impl HeldPages {
    /// Increments the reference count of each page address, in order. Returns how many were incremented, which is fewer than all
    /// if memory runs out or a count would overflow.
    pub(super) fn hold(&mut self, pages: &[usize]) -> usize {
        let mut done = 0;
        for neighbours in by_range(pages) {
            let Some(range) = self.range_for(neighbours[0]) else {
                break;
            };
            for page in neighbours {
                let slot = &mut range.slots[slot_of(*page)];
                if *slot & !FREED == !FREED {
                    return done;
                }
                range.held += usize::from(*slot == 0);
                *slot += 1;
                done += 1;
            }
        }
        done
    }

    fn range_for(&mut self, page: usize) -> Option<&mut Range> {
        let key = range_of(page);
        if !self.ranges.contains_key(&key) {
            let mut slots = Vec::new();
            slots.try_reserve_exact(SLOTS).ok()?;
            slots.resize(SLOTS, 0);
            self.ranges.try_reserve(1).ok()?;
            self.ranges.insert(key, Range { slots, held: 0 });
        }
        self.ranges.get_mut(&key)
    }

    /// Decrements the reference count of each page. Calls `free` for each unreferenced page that its database has already freed.
    pub(super) fn release(&mut self, pages: &[usize], mut free: impl FnMut(usize)) {
        for neighbours in by_range(pages) {
            let key = range_of(neighbours[0]);
            let Some(range) = self.ranges.get_mut(&key) else {
                continue;
            };
            for page in neighbours {
                let slot = &mut range.slots[slot_of(*page)];
                *slot -= 1;
                if *slot == FREED {
                    *slot = 0;
                    free(*page);
                }
                range.held -= usize::from(*slot == 0);
            }
            if range.held == 0 {
                self.ranges.remove(&key);
            }
        }
    }

    pub(super) fn is_held(&self, page: usize) -> bool {
        (self.ranges.get(&range_of(page))).is_some_and(|range| range.slots[slot_of(page)] != 0)
    }

    /// Marks a page to be freed when its last reference is released. Returns false if the page has no references.
    pub(super) fn free_later(&mut self, page: usize) -> bool {
        match self.ranges.get_mut(&range_of(page)) {
            Some(range) if range.slots[slot_of(page)] != 0 => {
                range.slots[slot_of(page)] |= FREED;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_freed_once_when_its_database_and_all_holders_are_done() {
        let pages: Vec<usize> = (0..2000).map(|number| number * PAGE_SIZE + 24).collect();
        let mut held = HeldPages::default();
        let mut freed = Vec::new();
        assert_eq!(held.hold(&pages[..1500]), 1500);
        assert_eq!(held.hold(&pages[1000..1500]), 500);
        assert!(held.is_held(pages[1499]) && !held.is_held(pages[1500]));
        assert!(held.free_later(pages[7]) && held.free_later(pages[1200]) && !held.free_later(pages[1500]));
        held.release(&pages[..1500], |page| freed.push(page));
        assert_eq!(freed, [pages[7]]);
        assert!(held.is_held(pages[1000]) && !held.is_held(pages[999]));
        held.release(&pages[1000..1500], |page| freed.push(page));
        assert_eq!(freed, [pages[7], pages[1200]]);
        assert!(held.ranges.is_empty());
    }
}
