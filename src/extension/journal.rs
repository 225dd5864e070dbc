//! Stores SQLite's rollback journal in memory or a temporary file. The journal need not survive a crash, because uncommitted
//! pages are lost in a crash too.

use super::page_map::PageMap;
use crate::error::Result;
use crate::memory;
use crate::pages::PAGE_SIZE;

/// The maximum size in bytes of the journal's in-memory tail buffer. At this size, its whole blocks move to `Journal::blocks`.
const LONGEST_TAIL: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Journal {
    /// The journal's bytes before the offset `tail_start`, in page-sized blocks.
    blocks: PageMap,
    tail_start: usize,
    tail: Vec<u8>,
}

/// Finds the page-sized block in which a byte range of the journal starts. Returns (block number, offset in that block, number
/// of the range's bytes that lie in that block).
fn locate(position: usize, length: usize) -> (u32, usize, usize) {
    let offset = position % PAGE_SIZE;
    ((position / PAGE_SIZE) as u32, offset, length.min(PAGE_SIZE - offset))
}

impl Journal {
    pub(crate) fn size(&self) -> usize {
        self.tail_start + self.tail.len()
    }

    /// Reads the journal's bytes at `position` into `into`. Returns false after a short read, and fills the rest with zeros.
    pub(crate) fn read(&self, mut position: usize, mut into: &mut [u8]) -> Result<bool> {
        while position < self.tail_start && !into.is_empty() {
            let (number, offset, length) = locate(position, into.len());
            let (part, rest) = into.split_at_mut(length);
            self.blocks.read(number, offset, part)?;
            (position, into) = (position + length, rest);
        }
        let there = self
            .tail
            .get(position.saturating_sub(self.tail_start)..)
            .unwrap_or_default();
        let (filled, rest) = into.split_at_mut(there.len().min(into.len()));
        filled.copy_from_slice(&there[..filled.len()]);
        rest.fill(0);
        Ok(rest.is_empty())
    }

    pub(crate) fn write(&mut self, mut position: usize, mut from: &[u8]) -> Result<()> {
        while position < self.tail_start && !from.is_empty() {
            let ((number, offset, length), mut block) = (locate(position, from.len()), [0; PAGE_SIZE]);
            self.blocks.read(number, 0, &mut block)?;
            block[offset..offset + length].copy_from_slice(&from[..length]);
            self.blocks.set(number, &block)?;
            (position, from) = (position + length, &from[length..]);
        }
        let start = position.saturating_sub(self.tail_start);
        let (end, length) = (start.saturating_add(from.len()), self.tail.len());
        if end > self.tail.capacity() {
            // Room for a small transaction at once.
            memory::reserve(&mut self.tail, end.max(16 << 10) - length, "the journal")?;
        }
        self.tail.resize(length.max(end), 0);
        self.tail[start..end].copy_from_slice(from);
        if self.tail.len() >= LONGEST_TAIL {
            let (blocks, rest) = self.tail.as_chunks();
            let mut numbered = (locate(self.tail_start, 0).0..).zip(blocks);
            numbered.try_for_each(|(number, block)| self.blocks.set(number, block))?;
            let moved = self.tail.len() - rest.len();
            self.tail.drain(..moved);
            self.tail_start += moved;
        }
        Ok(())
    }

    pub(crate) fn truncate(&mut self, size: usize) -> Result<()> {
        if size < self.tail_start {
            let (number, offset, _) = locate(size, 0);
            let mut tail = vec![0; offset];
            self.blocks.read(number, 0, &mut tail)?;
            self.blocks.pages.split_off(&number);
            (self.tail_start, self.tail) = (size - offset, tail);
        }
        if size == 0 {
            self.blocks.clear();
        }
        self.tail.truncate(size - self.tail_start);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dqlitepy_random::{Random, chosen_seed};

    use super::*;

    #[test]
    fn it_behaves_like_a_vector_beyond_its_memory() {
        let (mut journal, mut model, mut random) = (Journal::default(), Vec::new(), Random::new(chosen_seed(1)));
        let mut below = |limit| random.index(limit);
        for turn in 0..3000 {
            let bytes: Vec<u8> = [turn as u8, below(256) as u8, 7].repeat(below(16_000));
            let at = if turn % 4 == 3 {
                below(model.len() + 100)
            } else {
                model.len()
            };
            journal.write(at, &bytes).unwrap();
            model.resize(model.len().max(at + bytes.len()), 0);
            model[at..at + bytes.len()].copy_from_slice(&bytes);
            if turn % 1000 == 999 {
                model.truncate(model.len() - below(3 << 20));
                journal.truncate(model.len()).unwrap();
            }
            let (at, mut read) = (below(model.len() + 100), vec![1; below(10_000) + 1]);
            assert_eq!(journal.read(at, &mut read).unwrap(), at + read.len() <= model.len());
            let mut expected = model.get(at..).unwrap_or_default().iter().chain(std::iter::repeat(&0));
            assert!(read.iter().all(|byte| expected.next() == Some(byte)), "turn {turn}");
            assert_eq!(journal.size(), model.len());
        }
        assert!(model.len() > 40 << 20);
    }
}
