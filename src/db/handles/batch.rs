//! Collects the parameter sets of a batch, and keeps those of a large one in a temporary file.
//!
//! All sets are known before the batch takes the write lock, and can be read again if its transaction has to be repeated.

use std::fmt::Display;
use std::fs::File;
use std::io::{BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use dqlitepy_os::unnamed_file;

use crate::db::sql::value::Owned;
use crate::error::{Error, Result};
use crate::memory;

/// The memory that a batch's sets may take before they move to the file, as one part.
const PART_BYTES: usize = 8 << 20;
/// In the file, each value begins with a byte for its type and a word: the number itself, or the size of the bytes that follow.
const HEAD: usize = 9;
const IO_ERROR: i32 = 10;

pub(super) type Set = Vec<Owned>;

#[derive(Default)]
pub(crate) struct Batch {
    file: Option<File>,
    /// The parts in the file, in their order.
    stored: Vec<Stored>,
    /// The sets that follow those parts.
    latest: Vec<Set>,
    /// The memory of the sets that were added since the last attempt to store them.
    bytes: usize,
}

struct Stored {
    start: u64,
    size: usize,
    sets: usize,
    width: usize,
}

impl From<Vec<Set>> for Batch {
    fn from(latest: Vec<Set>) -> Self {
        Self {
            latest,
            ..Self::default()
        }
    }
}

impl Batch {
    /// Appends a set, which must have as many values as the others. Without room for a file, the sets stay in memory.
    pub(super) fn push(&mut self, set: Set) -> Result<()> {
        if self.bytes >= PART_BYTES {
            self.bytes = 0;
            self.store(set.len());
        }
        memory::reserve(&mut self.latest, 1, "sets of values")?;
        let sizes = set.iter().map(|value| size_of::<Owned>() + encoded(value).2.len());
        self.bytes += size_of::<Set>() + sizes.sum::<usize>();
        self.latest.push(set);
        Ok(())
    }

    /// Returns the last part, which is in memory. Only an empty batch has no set there.
    pub(super) fn latest(&self) -> &[Set] {
        &self.latest
    }

    /// Reads the parts that come before `latest`, one at a time.
    pub(super) fn stored(&self) -> impl Iterator<Item = Result<Vec<Set>>> {
        let parts = self
            .file
            .iter()
            .flat_map(|file| self.stored.iter().map(move |part| (file, part)));
        parts.map(|(file, part)| part.read(file))
    }

    /// Moves the latest sets to the file. Changes nothing if that fails.
    fn store(&mut self, width: usize) -> Option<()> {
        if self.file.is_none() {
            self.file = unnamed_file::temporary();
        }
        self.stored.try_reserve(1).ok()?;
        let start = self.stored.last().map_or(0, |last| last.start + last.size as u64);
        let mut file = self.file.as_ref()?;
        file.seek(SeekFrom::Start(start)).ok()?;
        let (mut writer, mut size) = (BufWriter::with_capacity(64 << 10, file), 0);
        for (kind, word, bytes) in self.latest.iter().flatten().map(encoded) {
            for piece in [&[kind][..], &word.to_le_bytes(), bytes] {
                writer.write_all(piece).ok()?;
            }
            size += HEAD + bytes.len();
        }
        writer.flush().ok()?;
        self.stored.push(Stored {
            start,
            size,
            sets: self.latest.len(),
            width,
        });
        self.latest.clear();
        Some(())
    }
}

impl Stored {
    fn read(&self, file: &File) -> Result<Vec<Set>> {
        let mut bytes = Vec::new();
        memory::reserve(&mut bytes, self.size, "sets of values")?;
        bytes.resize(self.size, 0);
        file.read_exact_at(&mut bytes, self.start).map_err(unreadable)?;
        let mut rest = &bytes[..];
        let set = |_| memory::collect((0..self.width).map(|_| decode(&mut rest)), "values");
        memory::collect((0..self.sets).map(set), "sets of values")
    }
}

fn encoded(value: &Owned) -> (u8, u64, &[u8]) {
    match value {
        Owned::Null => (0, 0, &[]),
        Owned::Integer(number) => (1, number.cast_unsigned(), &[]),
        Owned::Real(number) => (2, number.to_bits(), &[]),
        Owned::Boolean(on) => (3, u64::from(*on), &[]),
        Owned::Text(bytes) => (4, bytes.len() as u64, bytes),
        Owned::Blob(bytes) => (5, bytes.len() as u64, bytes),
        Owned::Time(bytes) => (6, bytes.len() as u64, bytes),
    }
}

fn decode(rest: &mut &[u8]) -> Result<Owned> {
    let damaged = || unreadable("it is damaged");
    let (&[kind, word @ ..], after) = rest.split_first_chunk::<HEAD>().ok_or_else(damaged)?;
    let word = u64::from_le_bytes(word);
    *rest = after;
    let mut bytes = || memory::copy(rest.split_off(..word as usize).ok_or_else(damaged)?, "a value");
    Ok(match kind {
        0 => Owned::Null,
        1 => Owned::Integer(word.cast_signed()),
        2 => Owned::Real(f64::from_bits(word)),
        3 => Owned::Boolean(word != 0),
        4 => Owned::Text(bytes()?),
        5 => Owned::Blob(bytes()?),
        6 => Owned::Time(bytes()?),
        _ => return Err(damaged()),
    })
}

fn unreadable(cause: impl Display) -> Error {
    Error::sql(
        IO_ERROR,
        format!("the temporary file of the batch cannot be read ({cause}); nothing was changed"),
    )
}
