//! Reads the entries in a segment of raft's log, and compares two segments. [C src/raft/uv_segment.c]
//!
//! A segment begins with a format word, and holds batches: checksums of header and data (4 bytes each), the number of entries,
//! for each its term, type and size, and then their data.

use std::ffi::{CStr, OsStr, c_char};
use std::os::unix::ffi::OsStrExt;
use std::panic::catch_unwind;
use std::path::Path;

use super::checksum::checksum;

#[derive(PartialEq)]
pub(crate) struct LogEntry<'a> {
    pub(crate) term: u64,
    pub(crate) kind: u8,
    pub(crate) data: &'a [u8],
}

/// Returns the little-endian word at a byte offset.
pub(crate) fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let (word, _) = bytes.get(at..)?.split_first_chunk()?;
    Some(u64::from_le_bytes(*word))
}

/// Returns the entries of the whole batches at the segment's beginning, and the offset at which they end.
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

/// The header of a batch, if one begins here: the number of entries, and where their data begins.
pub(crate) fn header(bytes: &[u8]) -> Option<(usize, usize)> {
    let count = usize::try_from(word(bytes, 8)?).ok().filter(|count| *count > 0)?;
    let end = count.checked_mul(16)?.checked_add(16)?;
    let header = bytes.get(8..end)?;
    let (sum, _) = bytes.split_first_chunk()?;
    (checksum(header, 0) == u32::from_le_bytes(*sum)).then_some((count, end))
}

/// Returns a batch's entries and its size; None if it is not whole.
fn batch(bytes: &[u8]) -> Option<(Vec<LogEntry<'_>>, usize)> {
    let (count, start) = header(bytes)?;
    let (mut entries, mut end) = (Vec::with_capacity(count), start);
    for n in 0..count {
        let (term, kind_and_size) = (word(bytes, 16 + 16 * n)?, word(bytes, 24 + 16 * n)?);
        let data = bytes.get(end..)?.get(..usize::try_from(kind_and_size >> 32).ok()?)?;
        let kind = kind_and_size.to_le_bytes()[0];
        entries.push(LogEntry { term, kind, data });
        end += data.len();
    }
    let (sum, _) = bytes.get(4..)?.split_first_chunk()?;
    (checksum(&bytes[start..end], 0) == u32::from_le_bytes(*sum)).then_some((entries, end))
}

/// Whether two segments with the same first index hold different entries at some index. Their batches may differ.
pub(crate) fn differ(one: &[u8], other: &[u8]) -> bool {
    read(one).0.iter().zip(&read(other).0).any(|(one, other)| one != other)
}

/// Also returns true if a file cannot be read, because the caller would remove one of them. vendor/glue/storage/storage_glue.h
/// declares this function as hidden.
///
/// # Safety
/// All three are NUL-terminated.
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
