//! Reads the entries in a segment file of raft's log, and compares two segments. dqlite's src/raft/uv_segment.c defines the
//! format.
//!
//! A segment is an 8-byte format number followed by batches. A batch consists of the checksums of its header and its data (4
//! bytes each), the number of entries, each entry's term, type and size, and then the entries' data.

use std::ffi::{CStr, OsStr, c_char};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::panic::catch_unwind;
use std::path::Path;

use super::checksum::checksum;

#[derive(PartialEq)]
pub(crate) struct LogEntry<'a> {
    pub(crate) term: u64,
    pub(crate) kind: u8,
    pub(crate) data: &'a [u8],
}

/// Returns the little-endian `u64` at byte offset `at`, or None if it is out of bounds.
pub(crate) fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let (word, _) = bytes.get(at..)?.split_first_chunk()?;
    Some(u64::from_le_bytes(*word))
}

/// Reads a segment up to its first incomplete or corrupt batch. Returns the entries read and the byte offset at which they end.
pub(crate) fn read(segment: &[u8]) -> (Vec<LogEntry<'_>>, usize) {
    let (mut entries, mut end) = (Vec::new(), 0);
    if word(segment, 0) == Some(1) {
        end = 8;
        while let Some((more, size)) = batch(&segment[end..]) {
            entries.extend(more);
            end += size;
        }
    }
    (entries, end)
}

/// The parsed header of a batch (the log entries of one write).
pub(super) struct Outline {
    /// The header's checksum in the low 32 bits, and the data's checksum in the high 32 bits.
    pub(super) checksums: u64,
    /// The number of entries.
    pub(super) count: usize,
    /// The byte offset of the entries' data within the batch.
    pub(super) data: usize,
    pub(super) size: usize,
}

/// Reads a batch's header without verifying its checksum. Returns None if the bytes cannot be a header.
pub(super) fn outline(bytes: &[u8]) -> Option<Outline> {
    let count = usize::try_from(word(bytes, 8)?).ok().filter(|count| *count > 0)?;
    let data = count.checked_mul(16)?.checked_add(16)?;
    let mut size = data;
    for entry in bytes.get(16..data)?.chunks(16) {
        let kind_and_size = word(entry, 8).filter(|word| matches!(*word as u8, 1..=3))?;
        size = size.checked_add(usize::try_from(kind_and_size >> 32).ok()?)?;
    }
    Some(Outline {
        checksums: word(bytes, 0)?,
        count,
        data,
        size,
    })
}

/// Returns the parsed headers of consecutive batches, without verifying checksums.
pub(super) fn outlines(mut bytes: &[u8]) -> impl Iterator<Item = Outline> {
    std::iter::from_fn(move || {
        let batch = outline(bytes)?;
        bytes = bytes.get(batch.size..)?;
        Some(batch)
    })
}

/// Parses the header of a batch of entries in a log segment. Returns None if the header is malformed or its checksum is wrong.
pub(super) fn header(bytes: &[u8]) -> Option<Outline> {
    outline(bytes).filter(|batch| checksum(&bytes[8..batch.data], 0) == batch.checksums as u32)
}

/// Returns a batch's entries and its size in bytes, or None if the batch is incomplete or corrupt.
fn batch(bytes: &[u8]) -> Option<(Vec<LogEntry<'_>>, usize)> {
    let batch = header(bytes)?;
    let mut rest = bytes.get(batch.data..batch.size)?;
    if checksum(rest, 0) != (batch.checksums >> 32) as u32 {
        return None;
    }
    let mut entries = Vec::with_capacity(batch.count);
    for n in 0..batch.count {
        let (term, kind_and_size) = (word(bytes, 16 + 16 * n)?, word(bytes, 24 + 16 * n)?);
        let data = rest.split_off(..usize::try_from(kind_and_size >> 32).ok()?)?;
        let kind = kind_and_size.to_le_bytes()[0];
        entries.push(LogEntry { term, kind, data });
    }
    Some((entries, batch.size))
}

/// An item found in the part of a segment that follows a corrupt batch.
pub(crate) enum Remnant<'a> {
    /// An entry of a batch whose header is intact. `data` is None if the batch's data is damaged.
    Entry { kind: u8, data: Option<&'a [u8]> },
    /// A damaged range of the log segment. The number of log entries that it held is unknown.
    Unreadable,
}

/// Lists what is still readable in `rest`, the part of a segment from its first corrupt batch on. Looks for a valid batch header
/// at every multiple of 8 bytes.
pub(crate) fn remnants(mut rest: &[u8]) -> Vec<Remnant<'_>> {
    let mut found = Vec::new();
    let whole_header = |bytes: &[u8]| header(bytes).filter(|outline| outline.size <= bytes.len());
    while rest.iter().any(|byte| *byte != 0) {
        let mut places = (0..rest.len()).step_by(8);
        let next = places.find_map(|at| Some((at, whole_header(&rest[at..])?)));
        if !matches!(next, Some((0, _))) {
            found.push(Remnant::Unreadable);
        }
        let Some((at, outline)) = next else { break };
        let entries = batch(&rest[at..]).map(|(entries, _)| entries).unwrap_or_default();
        found.extend((0..outline.count).map(|n| Remnant::Entry {
            kind: rest[at + 24 + 16 * n],
            data: entries.get(n).map(|entry| entry.data),
        }));
        rest = &rest[at + outline.size..];
    }
    found
}

/// Returns true if two segments with the same first index hold different entries at an index that both contain. How the entries
/// are grouped into batches does not matter.
pub(crate) fn differ(one: &[u8], other: &[u8]) -> bool {
    read(one).0.iter().zip(&read(other).0).any(|(one, other)| one != other)
}

/// Returns true if two log segment files hold different entries. An unreadable file counts as different, so that the caller does
/// not delete it as a duplicate.
///
/// # Safety
/// All three arguments are NUL-terminated strings.
// SAFETY: the C code does not define this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_segments_differ(dir: *const c_char, one: *const c_char, other: *const c_char) -> bool {
    // SAFETY: the caller's promise.
    let [dir, one, other] = [dir, one, other].map(|text| unsafe { CStr::from_ptr(text) });
    let content = |name: &CStr| {
        let path = Path::new(OsStr::from_bytes(dir.to_bytes())).join(OsStr::from_bytes(name.to_bytes()));
        std::fs::read(path).ok()
    };
    let compare = || Some(differ(&content(one)?, &content(other)?));
    catch_unwind(compare).ok().flatten().unwrap_or(true)
}

/// Returns the term of the last entry in a finished log segment, or None if a batch header is damaged. Reads only the headers.
fn last_term(segment: &File) -> Option<u64> {
    /// The maximum size of a header that is read, in bytes. A damaged entry count must not cause a huge allocation.
    const LARGEST_HEADER: u64 = 1 << 20;
    let read = |at: u64, size: u64| {
        let mut bytes = vec![0; size as usize];
        segment.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
    };
    let (mut at, mut term, end) = (8, None, segment.metadata().ok()?.len());
    while at < end {
        let size = word(&read(at, 16)?, 8)?.checked_add(1)?.checked_mul(16)?;
        let bytes = read(at, Some(size).filter(|size| *size <= LARGEST_HEADER)?)?;
        let batch = header(&bytes)?;
        (at, term) = (at + batch.size as u64, word(&bytes, batch.data - 16));
    }
    term.filter(|_| at == end)
}

/// Returns the term of the last entry in a finished log segment, or 0 if it cannot be read.
///
/// # Safety
/// Both arguments are NUL-terminated strings.
// SAFETY: the C code does not define this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_last_term_in(dir: *const c_char, segment: *const c_char) -> u64 {
    // SAFETY: the caller's promise.
    let [dir, segment] = [dir, segment].map(|text| OsStr::from_bytes(unsafe { CStr::from_ptr(text) }.to_bytes()));
    let term = || last_term(&File::open(Path::new(dir).join(segment)).ok()?);
    catch_unwind(term).ok().flatten().unwrap_or(0)
}
