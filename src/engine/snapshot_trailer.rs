//! Adds a trailer to a snapshot's `.meta` file, so that a renamed, swapped or damaged snapshot is detected. The trailer holds the
//! term, the index, and the size and checksum of the databases. Other dqlite versions ignore it.
//!
//! The trailer is in the `.meta` file because that file is never sent to another member.

use std::ffi::{CStr, OsStr, c_char};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use super::boundary::{or_default, or_fail_node};
use super::checksum::checksum;
use super::segment_entries::word;

const MAGIC: u64 = u64::from_le_bytes(*b"snapsum1");
const SIZE: usize = 40;

/// The size and the checksum of a snapshot's databases, without compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    size: u64,
    checksum: u32,
}

impl Content {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        self.checksum = checksum(bytes, self.checksum);
    }
}

/// The result of reading the trailer, which follows raft's configuration in a `.meta` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailer {
    /// There is no trailer, because go-dqlite or version 0.2 of this library wrote the snapshot.
    Absent,
    Whole(Content),
    /// The trailer is invalid, or belongs to another term or index.
    Damaged,
}

fn encode(term: u64, index: u64, content: Content) -> [u8; SIZE] {
    let mut bytes = [0; SIZE];
    let words = [MAGIC, term, index, content.size, content.checksum.into()];
    bytes.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    let sum = checksum(&bytes[..SIZE - 4], 0);
    bytes[SIZE - 4..].copy_from_slice(&sum.to_le_bytes());
    bytes
}

/// Reads the trailer of a `.meta` file whose name has this term and index.
pub(crate) fn read(meta: &[u8], term: u64, index: u64) -> Trailer {
    let parse = || {
        let rest = meta.get(32..)?.get(usize::try_from(word(meta, 24)?).ok()?..)?;
        if rest.is_empty() {
            return Some(Trailer::Absent);
        }
        let (size, checksum) = (word(rest, 24)?, word(rest, 32)? as u32);
        let content = Content { size, checksum };
        // Later versions may append more.
        rest.starts_with(&encode(term, index, content))
            .then_some(Trailer::Whole(content))
    };
    parse().unwrap_or(Trailer::Damaged)
}

/// A chunk of a snapshot's data, with the layout of C's `struct raft_buffer`.
#[repr(C)]
struct Piece {
    start: *const u8,
    size: usize,
}

/// Computes the total size and the checksum of the buffers.
///
/// # Safety
/// `pieces` points to `count` valid buffers.
unsafe fn content_of(pieces: *const Piece, count: usize) -> Content {
    let mut content = Content::default();
    // SAFETY: the caller's promise.
    for piece in unsafe { slice::from_raw_parts(pieces, count) } {
        if piece.size > 0 {
            // SAFETY: the caller's promise.
            content.add(unsafe { slice::from_raw_parts(piece.start, piece.size) });
        }
    }
    content
}

/// Builds a snapshot's trailer. vendor/glue/storage/storage_glue.h declares and documents this function and the next.
///
/// # Safety
/// `pieces` points to `count` valid buffers.
// SAFETY: the C code does not define this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_trailer_make(
    term: u64,
    index: u64,
    pieces: *const Piece,
    count: usize,
    into: &mut [u8; SIZE],
) {
    // SAFETY: the caller's promise.
    or_fail_node(|| *into = encode(term, index, unsafe { content_of(pieces, count) }));
}

/// Returns true if the trailer in the `.meta` file matches the term, the index and the data in `pieces`, or if the file has no
/// trailer.
///
/// # Safety
/// `pieces` points to `count` valid buffers, and both strings are NUL-terminated.
// SAFETY: as above.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_trailer_matches(
    dir: *const c_char,
    meta: *const c_char,
    term: u64,
    index: u64,
    pieces: *const Piece,
    count: usize,
) -> bool {
    // SAFETY: the caller's promise.
    let [dir, meta] = [dir, meta].map(|text| Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(text) }.to_bytes())));
    let matches = |meta: Vec<u8>| match read(&meta, term, index) {
        Trailer::Absent => true,
        // SAFETY: the caller's promise.
        Trailer::Whole(content) => content == unsafe { content_of(pieces, count) },
        Trailer::Damaged => false,
    };
    or_default(|| {
        let path = dir.join(meta);
        // The engine has read the file already, and only a regular file can be read twice.
        fs::metadata(&path).is_ok_and(|found| !found.is_file()) || fs::read(path).is_ok_and(matches)
    })
}
