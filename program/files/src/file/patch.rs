//! Describes a change of a content, and derives it from the blocks that a program has written. Does no I/O of its own.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use crate::file::entry::Content;
use crate::file::hash::{BLOCK, Blocks, Sum, as_sum, blocks, from_sum, is_zero, term};

/// The most bytes in a row of `chunks`.
pub(crate) const CHUNK: usize = 64 << 10;

/// Turns `base` into `result`: cuts it off at `floor`, fills it up with zeros, and writes the runs.
pub(crate) struct Patch {
    pub(crate) base: Content,
    pub(crate) result: Content,
    pub(crate) floor: i64,
    /// Offsets with their bytes, in order.
    pub(crate) runs: Vec<(i64, Vec<u8>)>,
    pub(crate) bytes: usize,
}

impl Patch {
    pub(crate) fn new(base: Content, floor: i64) -> Self {
        Self {
            base,
            result: base,
            floor,
            runs: Vec::new(),
            bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, start: i64, bytes: &[u8]) {
        if bytes.is_empty() || (start >= self.floor && is_zero(bytes)) {
            return;
        }
        self.bytes += bytes.len();
        match self.runs.last_mut() {
            Some((at, run)) if *at + run.len() as i64 == start && run.len() + bytes.len() <= CHUNK => {
                run.extend_from_slice(bytes);
            }
            _ => self.runs.push((start, bytes.to_vec())),
        }
    }
}

/// What a call does to a file's bytes.
#[derive(Clone, Copy, Debug)]
pub enum Edit {
    /// Changes at most these bytes.
    Write {
        at: u64,
        length: u64,
    },
    Append(u64),
    Resize(u64),
    /// Changes no byte, but may add zeros at the end.
    Allocate,
    Attributes,
}

impl Edit {
    /// Returns the bytes that are written in a file of this size.
    pub(crate) fn written(self, size: i64) -> Range<i64> {
        match self {
            Self::Write { at, length } => at as i64..(at as i64).saturating_add_unsigned(length),
            Self::Append(length) => size..size.saturating_add_unsigned(length),
            Self::Resize(_) | Self::Allocate | Self::Attributes => 0..0,
        }
    }
}

/// The changes of one file since the last cut.
pub(crate) struct Marks {
    /// The least size since then.
    pub(crate) floor: i64,
    /// The first changed byte of each changed block.
    changed: BTreeMap<i64, i64>,
    /// What those blocks, and those beyond the floor, have added to the stored hash.
    former: Sum,
}

impl Marks {
    pub(crate) fn new(size: i64) -> Self {
        Self {
            floor: size,
            changed: BTreeMap::new(),
            former: Sum::default(),
        }
    }

    /// Returns how many bytes a cut has to read.
    pub(crate) fn weight(&self) -> usize {
        self.changed.len() * BLOCK as usize
    }

    /// Notes an edit before it is made. `file` has `size` bytes.
    pub(crate) fn note(&mut self, file: &impl Blocks, size: i64, edit: Edit) -> io::Result<()> {
        match edit {
            Edit::Resize(0) => *self = Self::new(0),
            Edit::Resize(end) if (end as i64) < size => {
                let end = end as i64;
                self.mark(file, end..end + 1)?;
                self.retire(file, end..size)?;
                self.changed.split_off(&(end / BLOCK + 1));
                self.floor = self.floor.min(end);
            }
            _ => self.mark(file, edit.written(size))?,
        }
        Ok(())
    }

    /// Takes the blocks that still have their stored bytes out of the hash.
    fn retire(&mut self, file: &impl Blocks, bytes: Range<i64>) -> io::Result<()> {
        let Range { start, end } = blocks(bytes);
        let stored = start..end.min(blocks(0..self.floor).end);
        self.former += file.sum(stored, |number| !self.changed.contains_key(&number))?;
        Ok(())
    }

    fn mark(&mut self, file: &impl Blocks, bytes: Range<i64>) -> io::Result<()> {
        self.retire(file, bytes.clone())?;
        for number in blocks(bytes.clone()) {
            let first = self.changed.entry(number).or_insert(i64::MAX);
            *first = bytes.start.max(number * BLOCK).min(*first);
        }
        Ok(())
    }

    /// Returns the way from `base` to the file. `base` has a sum as its hash, and counts for nothing if the floor is 0.
    pub(crate) fn patch(&self, file: &impl Blocks, size: i64, base: Content) -> io::Result<Patch> {
        let kept = as_sum(&base.hash).filter(|_| self.floor > 0);
        let (mut patch, mut sum) = (Patch::new(base, self.floor), kept.unwrap_or_default() - self.former);
        for (&number, &first) in &self.changed {
            let block = file.block(number)?;
            // Somebody may be appending beneath the mount.
            let block = &block[..(size - number * BLOCK).clamp(0, block.len() as i64) as usize];
            sum += term(number, block);
            patch.add(first, block.get((first % BLOCK) as usize..).unwrap_or_default());
        }
        (patch.result.size, patch.result.hash) = (size, from_sum(sum));
        Ok(patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::hash::Hasher;

    impl Blocks for Vec<u8> {
        fn block(&self, number: i64) -> io::Result<Vec<u8>> {
            Ok(self
                .chunks(BLOCK as usize)
                .nth(number as usize)
                .unwrap_or_default()
                .to_vec())
        }
    }

    fn describe(bytes: &[u8]) -> Content {
        let mut hash = Hasher::new(true);
        for part in bytes.chunks(5000) {
            if is_zero(part) {
                hash.add_zeros(part.len() as i64);
            } else {
                hash.update(part);
            }
        }
        Content {
            id: 1,
            size: bytes.len() as i64,
            hash: hash.result(),
        }
    }

    fn check(stored: &[u8], edits: [Edit; 3]) {
        let (mut file, mut marks) = (stored.to_vec(), Marks::new(stored.len() as i64));
        for (edit, byte) in edits.into_iter().zip([1, 0, 2]) {
            marks.note(&file, file.len() as i64, edit).unwrap();
            let Range { start, end } = edit.written(file.len() as i64);
            file.resize(
                if let Edit::Resize(size) = edit {
                    size as usize
                } else {
                    file.len().max(end as usize)
                },
                0,
            );
            file[start as usize..end as usize].fill(byte);
        }
        let patch = marks.patch(&file, file.len() as i64, describe(stored)).unwrap();
        let mut copy = stored[..patch.floor as usize].to_vec();
        copy.resize(file.len(), 0);
        for (start, run) in &patch.runs {
            copy[*start as usize..][..run.len()].copy_from_slice(run);
        }
        assert!(
            copy == file && patch.result == describe(&file),
            "{} bytes, {edits:?}",
            stored.len()
        );
    }

    #[test]
    fn any_three_edits_give_a_patch_with_the_bytes_and_the_hash_of_the_file() {
        let writes =
            [(0, 8), (4090, 10), (4096, 4096), (9010, 1), (16000, 500)].map(|(at, length)| Edit::Write { at, length });
        let edits = [
            &writes[..],
            &[0, 100, 4096, 9005, 17000].map(Edit::Resize),
            &[Edit::Append(100)],
        ]
        .concat();
        for size in [0, 8192, 9000] {
            for trace in 0..edits.len().pow(3) {
                check(
                    &vec![9; size],
                    [0, 1, 2].map(|step| edits[trace / edits.len().pow(step) % edits.len()]),
                );
            }
        }
    }
}
