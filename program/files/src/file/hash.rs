//! Hashes contents. Format 1 has their SHA-256. Format 2 has a sum over their blocks, which a change updates without reading the rest.

use std::fs::File;
use std::io;
use std::num::Wrapping;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use ring::digest::{Context, SHA256};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

pub(crate) const BLOCK: i64 = 4096;
pub(crate) static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

pub(crate) type Hash = [u8; 32];
pub(crate) type Sum = Wrapping<u128>;

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

/// Returns what a block adds to the sum. Zeros add nothing, so a file can grow by a hole for free.
pub(crate) fn term(number: i64, block: &[u8]) -> Sum {
    if is_zero(block) {
        return Wrapping(0);
    }
    let mut hash = Context::new(&SHA256);
    hash.update(block);
    hash.update(&ZEROS[block.len()..]);
    hash.update(&number.to_le_bytes());
    Wrapping(
        hash.finish()
            .as_ref()
            .first_chunk()
            .copied()
            .map_or(0, u128::from_le_bytes),
    )
}

/// A sum fills the first half of a hash. The zeros in the other half tell it from a SHA-256.
pub(crate) fn from_sum(sum: Sum) -> Hash {
    let mut hash = Hash::default();
    hash[..16].copy_from_slice(&sum.0.to_le_bytes());
    hash
}

pub(crate) fn as_sum(hash: &Hash) -> Option<Sum> {
    let (sum, rest) = hash.split_first_chunk()?;
    is_zero(rest).then_some(Wrapping(u128::from_le_bytes(*sum)))
}

/// Returns the numbers of the blocks that hold these bytes.
pub(crate) fn blocks(bytes: Range<i64>) -> Range<i64> {
    if bytes.is_empty() {
        0..0
    } else {
        bytes.start / BLOCK..(bytes.end - 1) / BLOCK + 1
    }
}

pub(crate) trait Blocks {
    /// Returns a block, which is shorter at the end of the file.
    fn block(&self, number: i64) -> io::Result<Vec<u8>>;

    /// Returns the first block from this one on that may have data.
    fn skip_hole(&self, number: i64) -> i64 {
        number
    }

    fn sum(&self, mut numbers: Range<i64>, counts: impl Fn(i64) -> bool) -> io::Result<Sum> {
        let mut sum = Wrapping(0);
        while let Some(number) = numbers.find(|number| counts(*number)) {
            match term(number, &self.block(number)?) {
                Wrapping(0) => numbers.start = self.skip_hole(number + 1),
                term => sum += term,
            }
        }
        Ok(sum)
    }
}

impl Blocks for File {
    fn block(&self, number: i64) -> io::Result<Vec<u8>> {
        let (mut bytes, mut done) = (ZEROS.to_vec(), 0);
        while done < bytes.len() {
            match self.read_at(&mut bytes[done..], (number * BLOCK) as u64 + done as u64)? {
                0 => bytes.truncate(done),
                more => done += more,
            }
        }
        Ok(bytes)
    }

    fn skip_hole(&self, number: i64) -> i64 {
        match seek(self, SeekFrom::Data(number.saturating_mul(BLOCK) as u64)) {
            Ok(at) => at as i64 / BLOCK,
            Err(Errno::NXIO) => i64::MAX,
            Err(_) => number,
        }
    }
}

/// Hashes a content from its beginning on.
pub(crate) enum Hasher {
    Sha256(Box<Context>),
    Sum { sum: Sum, number: i64, begun: Vec<u8> },
}

impl Hasher {
    pub(crate) fn new(is_sum: bool) -> Self {
        match is_sum {
            true => Self::Sum {
                sum: Wrapping(0),
                number: 0,
                begun: Vec::new(),
            },
            false => Self::Sha256(Box::new(Context::new(&SHA256))),
        }
    }

    pub(crate) fn like(hash: &Hash) -> Self {
        Self::new(as_sum(hash).is_some())
    }

    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        match self {
            Self::Sha256(hash) => hash.update(bytes),
            Self::Sum { sum, number, begun } => {
                while let Some(part) = bytes.split_off(..ZEROS.len() - begun.len()) {
                    begun.extend_from_slice(part);
                    *sum += term(*number, begun);
                    *number += 1;
                    begun.clear();
                }
                begun.extend_from_slice(bytes);
            }
        }
    }

    pub(crate) fn add_zeros(&mut self, mut count: i64) {
        while count > 0 {
            let part = count.min(BLOCK);
            self.update(&ZEROS[..part as usize]);
            count -= part;
            // If more follow, the block that was begun has only zeros.
            if let Self::Sum { number, .. } = self {
                *number += count / BLOCK;
                count %= BLOCK;
            }
        }
    }

    /// Returns the hash of the bytes so far.
    pub(crate) fn result(&self) -> Hash {
        match self {
            Self::Sha256(hash) => hash.clone().finish().as_ref().try_into().unwrap_or_default(),
            Self::Sum { sum, number, begun } => from_sum(*sum + term(*number, begun)),
        }
    }
}
