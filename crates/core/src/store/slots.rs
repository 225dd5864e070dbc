//! Decides which slots of the page file may be written. The page file stores database pages and tree nodes in blocks. A *slot* is
//! the position of one block.
//!
//! A block is never changed in place. Everything that refers to blocks holds a `Claim` on their slots: a snapshot on the disk, a
//! reader's tree, a transfer in progress. A slot is free when no claim covers it.

use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::fault::{Fault, Result};

/// A set of slots (block positions in the page file).
#[derive(Clone, Default)]
pub(super) struct Bitmap(Vec<u64>);

impl Bitmap {
    pub(super) fn has(&self, slot: u32) -> bool {
        let word = self.0.get(slot as usize / 64);
        word.is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    pub(super) fn insert(&mut self, slot: u32) {
        let at = slot as usize / 64;
        if self.0.len() <= at {
            self.0.resize(at + 1, 0);
        }
        self.0[at] |= 1 << (slot % 64);
    }

    pub(super) fn insert_run(&mut self, run: Range<u32>) {
        let mut slot = run.start;
        while slot < run.end {
            self.insert(slot);
            if slot.is_multiple_of(64) && run.end - slot >= 64 {
                self.0[slot as usize / 64] = u64::MAX;
                slot += 63;
            }
            slot += 1;
        }
    }

    pub(super) fn remove(&mut self, slot: u32) {
        if let Some(word) = self.0.get_mut(slot as usize / 64) {
            *word &= !(1 << (slot % 64));
        }
    }

    fn add_all(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own |= other);
    }

    pub(super) fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own &= !other);
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the first slot at or after `from` whose membership in the set equals `is_in`.
    fn find(&self, from: u64, is_in: bool) -> Option<u64> {
        let flip = if is_in { 0 } else { u64::MAX };
        let mut mask = u64::MAX << (from % 64);
        for at in from / 64..self.0.len() as u64 {
            let word = (self.0[at as usize] ^ flip) & std::mem::replace(&mut mask, u64::MAX);
            if word != 0 {
                return Some(at * 64 + u64::from(word.trailing_zeros()));
            }
        }
        (!is_in).then(|| from.max(self.0.len() as u64 * 64))
    }

    /// Returns the ranges of consecutive set bits, in ascending order.
    pub(super) fn runs(&self) -> impl Iterator<Item = Range<u32>> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = self.find(end, true)?;
            end = self.find(start, false)?;
            Some(start as u32..end as u32)
        })
    }
}

/// A reservation of blocks in the file of database pages. The blocks are not reused until the reservation is dropped.
pub(super) struct Claim(pub(super) Mutex<Bitmap>);

#[derive(Default)]
pub(super) struct Slots(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The blocks (slots) of the page file that a `Claim` has reserved. A dropped `Claim` still counts until the next `reclaim`.
    taken: Bitmap,
    /// The slot at which the search for a free slot starts. All lower slots are taken.
    first_free: u64,
    /// Free slots that still take space on the disk.
    idle: Bitmap,
    claims: Vec<Weak<Claim>>,
}

impl Inner {
    fn claim(&mut self, slots: Bitmap) -> Arc<Claim> {
        self.taken.add_all(&slots);
        self.idle.remove_all(&slots);
        let claim = Arc::new(Claim(Mutex::new(slots)));
        self.claims.push(Arc::downgrade(&claim));
        claim
    }
}

impl Slots {
    /// Protects the existing blocks at the page file positions `slots` from being overwritten until the returned `Claim` is
    /// dropped. The caller must ensure that no writer can reuse those positions before this call returns: either by holding
    /// another `Claim` on them, or by calling this at startup, before the first write to the page file.
    pub(super) fn claim(&self, slots: Bitmap) -> Arc<Claim> {
        self.0.lock().claim(slots)
    }

    /// Marks the first `count` slots (block positions) of the page file as taken. Call it at startup with the number of existing
    /// slots, because earlier runs may have left data in any of them.
    pub(super) fn begin_with(&self, count: u32) {
        self.0.lock().taken.insert_run(0..count);
    }

    /// Adds the lowest free block (slot) of the page file to the reservation `claim`, and returns the block's position.
    pub(super) fn allocate(&self, claim: &Claim) -> Result<u32> {
        let mut inner = self.0.lock();
        let free = inner.taken.find(inner.first_free, false);
        let slot = free.and_then(|slot| u32::try_from(slot).ok());
        let slot = slot.filter(|slot| *slot < u32::MAX).ok_or(Fault::DiskFull)?;
        inner.first_free = u64::from(slot) + 1;
        inner.taken.insert(slot);
        inner.idle.remove(slot);
        claim.0.lock().insert(slot);
        Ok(slot)
    }

    /// Frees the blocks (slots) of the page file that are no longer reserved, because all their `Claim`s have been dropped.
    pub(super) fn reclaim(&self) {
        let inner = &mut *self.0.lock();
        let mut taken = Bitmap::default();
        inner.claims.retain(|claim| claim.strong_count() > 0);
        for claim in inner.claims.iter().filter_map(Weak::upgrade) {
            taken.add_all(&claim.0.lock());
        }
        inner.idle.add_all(&inner.taken);
        inner.idle.remove_all(&taken);
        (inner.taken, inner.first_free) = (taken, 0);
    }

    /// Calls `discard` for each range of free blocks (slots) of the page file that still takes disk space. Does nothing if there
    /// are fewer than `least` such blocks.
    pub(super) fn discard_idle(&self, least: usize, discard: impl Fn(Range<u32>)) {
        let mut inner = self.0.lock();
        if inner.idle.count() < least {
            return;
        }
        let idle = std::mem::take(&mut inner.idle);
        // The claim keeps writers away while the lock is not held.
        let claim = inner.claim(idle.clone());
        drop(inner);
        idle.runs().for_each(discard);
        let mut inner = self.0.lock();
        inner.taken.remove_all(&std::mem::take(&mut claim.0.lock()));
        inner.first_free = 0;
    }
}
