//! Pairs the rows that are at different places in the two trees.

use std::hash::{BuildHasher, Hash, RandomState};
use std::{io, iter};

use super::sorter::{Scratch, Sorter};

/// The addresses of a row's cells in the old and the new state.
pub(super) type Addresses = [Option<u64>; 2];

pub(super) struct Unmatched {
    scratch: Scratch,
    /// For each state: two words of a hash, a serial number, and the cell's address.
    sides: [Sorter; 2],
    /// Its key is random, so nobody can write rows whose 128 bits collide.
    hasher: RandomState,
    count: u64,
}

impl Unmatched {
    pub(super) fn new(scratch: Scratch) -> Self {
        Self {
            scratch,
            sides: [scratch; 2].map(Sorter::new),
            hasher: RandomState::new(),
            count: 0,
        }
    }

    /// Adds a row of the old (0) or the new (1) state.
    pub(super) fn add(&mut self, side: usize, identity: impl Hash, address: u64) -> io::Result<()> {
        let [high, low] = [0_u8, 1].map(|half| self.hasher.hash_one((half, &identity)));
        self.count += 1;
        self.sides[side].push([high, low, self.count, address])
    }

    /// Returns the deleted rows, the pairs and the inserted rows, each in the order in which they were added.
    pub(super) fn pair(self) -> io::Result<impl Iterator<Item = io::Result<Addresses>>> {
        let [old, new] = self.sides.map(Sorter::finish);
        let (mut old, mut new, mut pairs) = (old?, new?, Sorter::new(self.scratch));
        loop {
            let hashes = [old.peek(), new.peek()].map(|entry| entry.map(|[high, low, ..]| (high, low)));
            let smallest = hashes.into_iter().flatten().min();
            let before = if hashes[0] == smallest { old.pop()? } else { None };
            let after = if hashes[1] == smallest { new.pop()? } else { None };
            pairs.push(match (before, after) {
                (Some([.., serial, before]), None) => [0, serial, before, 0],
                (Some([.., before]), Some([.., serial, after])) => [1, serial, before, after],
                (None, Some([.., serial, after])) => [2, serial, 0, after],
                (None, None) => break,
            })?;
        }
        let mut pairs = pairs.finish()?;
        let addresses = |[.., before, after]: [u64; 4]| [before, after].map(|address| (address > 0).then_some(address));
        Ok(iter::from_fn(move || pairs.pop().transpose()).map(move |entry| entry.map(addresses)))
    }
}
