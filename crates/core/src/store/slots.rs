//! Decides which slots of the page file may be written. The page file stores database pages and tree nodes in blocks. A *slot* is
//! the position of one block.
//!
//! A block is never changed in place. Everything that refers to blocks holds a `Claim` on their slots: a snapshot on the disk, a
//! reader's tree, a transfer in progress. A slot is free when no claim covers it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::fault::{Fault, Result};

const CHUNK_WORDS: usize = 16;
const CHUNK_SLOTS: u32 = 64 * CHUNK_WORDS as u32;

/// A set of slots (block positions in the page file). It is sparse, because each of many small databases in a large file has one.
#[derive(Clone, Default)]
pub(super) struct Bitmap(BTreeMap<u32, [u64; CHUNK_WORDS]>);

fn word_of(slot: u32) -> usize {
    (slot % CHUNK_SLOTS / 64) as usize
}

impl Bitmap {
    pub(super) fn has(&self, slot: u32) -> bool {
        let chunk = self.0.get(&(slot / CHUNK_SLOTS));
        chunk.is_some_and(|chunk| chunk[word_of(slot)] >> (slot % 64) & 1 == 1)
    }

    pub(super) fn insert(&mut self, slot: u32) {
        self.0.entry(slot / CHUNK_SLOTS).or_default()[word_of(slot)] |= 1 << (slot % 64);
    }

    pub(super) fn insert_run(&mut self, run: Range<u32>) {
        let mut slot = run.start;
        while slot < run.end {
            let count = (64 - slot % 64).min(run.end - slot);
            self.0.entry(slot / CHUNK_SLOTS).or_default()[word_of(slot)] |= u64::MAX >> (64 - count) << (slot % 64);
            slot += count;
        }
    }

    pub(super) fn remove(&mut self, slot: u32) {
        if let Some(chunk) = self.0.get_mut(&(slot / CHUNK_SLOTS)) {
            chunk[word_of(slot)] &= !(1 << (slot % 64));
            if *chunk == [0; CHUNK_WORDS] {
                self.0.remove(&(slot / CHUNK_SLOTS));
            }
        }
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        for (key, other) in &other.0 {
            let own = self.0.entry(*key).or_default();
            own.iter_mut().zip(other).for_each(|(own, other)| *own |= other);
        }
    }

    pub(super) fn remove_all(&mut self, other: &Self) {
        for (key, other) in &other.0 {
            let own = self.0.get_mut(key).into_iter().flatten();
            own.zip(other).for_each(|(own, other)| *own &= !other);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.values().flatten().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the first slot at or after `from` whose membership in the set equals `is_in`.
    fn find(&self, mut from: u64, is_in: bool) -> Option<u64> {
        let (flip, size) = (if is_in { 0 } else { u64::MAX }, u64::from(CHUNK_SLOTS));
        for (key, chunk) in self.0.range((from / size) as u32..) {
            let start = u64::from(*key) * size;
            if start > from && !is_in {
                break;
            }
            from = from.max(start);
            for word in &chunk[word_of(from as u32)..] {
                match (word ^ flip) >> (from % 64) {
                    0 => from += 64 - from % 64,
                    rest => return Some(from + u64::from(rest.trailing_zeros())),
                }
            }
        }
        (!is_in).then_some(from)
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

    /// Returns the claims that cover `slot`.
    pub(super) fn holders(&self, slot: u32) -> Vec<Weak<Claim>> {
        let covers = |claim: &&Weak<Claim>| claim.upgrade().is_some_and(|claim| claim.0.lock().has(slot));
        self.0.lock().claims.iter().filter(covers).cloned().collect()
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
