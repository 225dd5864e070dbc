//! Sorts entries of a fixed size in bounded memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;

pub(super) type Entry = [u64; 4];

/// The entries that are sorted in memory (16 MiB), and those that one call reads or writes. Tests use tiny sizes.
const RUN: usize = if cfg!(test) { 16 } else { 1 << 19 };
const BLOCK: usize = if cfg!(test) { 3 } else { 1024 };

pub trait ScratchFile: Read + Write + Seek {}

impl<T: Read + Write + Seek> ScratchFile for T {}

/// Creates an empty temporary file. It receives hashes and positions of rows, but no values.
pub type Scratch = fn() -> io::Result<Box<dyn ScratchFile>>;

/// Sorted entries.
struct Run {
    /// The next ones, the smallest last.
    loaded: Vec<Entry>,
    /// The bytes of the file that hold the others.
    stored: Range<u64>,
}

pub(super) struct Sorter {
    scratch: Scratch,
    unsorted: Vec<Entry>,
    sorted: Sorted,
}

#[derive(Default)]
pub(super) struct Sorted {
    file: Option<Box<dyn ScratchFile>>,
    runs: Vec<Run>,
    /// The smallest entry of each run, with the run's index.
    heads: BinaryHeap<Reverse<(Entry, usize)>>,
}

impl Sorter {
    pub(super) fn new(scratch: Scratch) -> Self {
        Self {
            scratch,
            unsorted: Vec::new(),
            sorted: Sorted::default(),
        }
    }

    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.unsorted.push(entry);
        if self.unsorted.len() < RUN {
            return Ok(());
        }
        let file = self.sorted.file.take().map_or_else(self.scratch, Ok)?;
        let file = self.sorted.file.insert(file);
        let start = file.stream_position()?;
        self.unsorted.sort_unstable();
        for block in self.unsorted.chunks(BLOCK) {
            let words: Vec<_> = block.as_flattened().iter().map(|word| word.to_ne_bytes()).collect();
            file.write_all(words.as_flattened())?;
        }
        self.unsorted.clear();
        self.sorted.runs.push(Run {
            loaded: Vec::new(),
            stored: start..file.stream_position()?,
        });
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.unsorted.sort_unstable_by(|a, b| b.cmp(a));
        self.sorted.runs.push(Run {
            loaded: self.unsorted,
            stored: 0..0,
        });
        (0..self.sorted.runs.len()).try_for_each(|run| self.sorted.load_head(run))?;
        Ok(self.sorted)
    }
}

impl Sorted {
    pub(super) fn peek(&self) -> Option<Entry> {
        self.heads.peek().map(|Reverse((entry, _))| *entry)
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Entry>> {
        let head = self.heads.pop();
        head.map(|Reverse((entry, run))| self.load_head(run).map(|()| entry))
            .transpose()
    }

    fn load_head(&mut self, index: usize) -> io::Result<()> {
        let Run { loaded, stored } = &mut self.runs[index];
        if let Some(file) = self.file.as_mut().filter(|_| loaded.is_empty()) {
            let count = BLOCK.min((stored.end - stored.start) as usize / size_of::<Entry>());
            let mut block = vec![[[0; 8]; 4]; count];
            file.seek(SeekFrom::Start(stored.start))?;
            file.read_exact(block.as_flattened_mut().as_flattened_mut())?;
            stored.start += (count * size_of::<Entry>()) as u64;
            loaded.extend(block.iter().rev().map(|words| words.map(u64::from_ne_bytes)));
        }
        self.heads.extend(loaded.pop().map(|entry| Reverse((entry, index))));
        Ok(())
    }
}
