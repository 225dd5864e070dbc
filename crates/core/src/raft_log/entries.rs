//! Reads and encodes the entries in a segment file of raft's log. dqlite's src/raft/uv_segment.c defines the format.
//!
//! A segment is an 8-byte format number followed by batches. A batch consists of the checksums of its header and its data (4
//! bytes each), the number of entries, each entry's term, type and size, and then the entries' data.

use super::crc::checksum;
use super::disk::File;

/// The number at the beginning of segments, vote files and .meta files.
pub const FORMAT: u64 = 1;
/// The number at the beginning of a segment that may have `PACKED` entries.
pub const PACKED_FORMAT: u64 = 2;
/// The offset of a segment's first batch.
pub(super) const FIRST_BATCH: usize = 8;
/// The bytes of a batch before the headers of its entries.
pub(super) const BATCH_HEADER: usize = 16;
const ENTRY_HEADER: usize = 16;

/// The type of an entry that raft passes to the page store.
pub const COMMAND: u8 = 1;
/// The type of an entry that holds the full member list.
pub const CHANGE: u8 = 3;
/// The type of a command as `packing` stores it. Raft never sees it.
pub const PACKED: u8 = 4;

pub(super) const FLIPPED: &str =
    "a new log entry does not match its checksum; check this machine's memory, and start the node again";

#[derive(Clone, Copy, PartialEq)]
pub struct LogEntry<'a> {
    pub term: u64,
    pub kind: u8,
    pub data: &'a [u8],
}

impl LogEntry<'_> {
    /// Returns the bytes that the entry adds to a batch.
    pub(super) fn size(&self) -> usize {
        ENTRY_HEADER + self.data.len()
    }
}

/// Returns the little-endian `u64` at byte offset `at`, or None if it is out of bounds.
pub fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let (word, _) = bytes.get(at..)?.split_first_chunk()?;
    Some(u64::from_le_bytes(*word))
}

/// Reads a segment up to its first incomplete or corrupt batch. Returns the entries read and the byte offset at which they end.
/// Commands may be packed, unless the segment comes from `packing::plain`.
pub fn read(segment: &[u8]) -> (impl Iterator<Item = LogEntry<'_>> + Clone, usize) {
    let mut end = 0;
    if has_format(segment) {
        end = FIRST_BATCH;
        while let Some(size) = verified_size(&segment[end..]) {
            end += size;
        }
    }
    (of_segment(&segment[..end]), end)
}

fn has_format(segment: &[u8]) -> bool {
    matches!(word(segment, 0), Some(FORMAT | PACKED_FORMAT))
}

/// Returns true if a file's first bytes have the format number or, since that may be damaged, an intact header of a batch.
pub fn begins_segment(bytes: &[u8]) -> bool {
    has_format(bytes) || bytes.get(FIRST_BATCH..).and_then(header).is_some()
}

/// Returns the entries of a segment that `read` has verified.
pub fn of_segment(segment: &[u8]) -> impl Iterator<Item = LogEntry<'_>> + Clone {
    of_batches(segment.get(FIRST_BATCH..).unwrap_or_default())
}

/// Returns the entries of consecutive batches, without verifying checksums.
pub(super) fn of_batches(mut bytes: &[u8]) -> impl Iterator<Item = LogEntry<'_>> + Clone {
    let (mut headers, mut data): (&[u8], &[u8]) = (&[], &[]);
    std::iter::from_fn(move || {
        if headers.is_empty() {
            let batch = outline(bytes)?;
            (headers, data) = bytes.split_off(..batch.size)?[BATCH_HEADER..].split_at(batch.data - BATCH_HEADER);
        }
        let header = headers.split_off(..ENTRY_HEADER)?;
        Some(LogEntry {
            term: word(header, 0)?,
            kind: header[8],
            data: data.split_off(..(word(header, 8)? >> 32) as usize)?,
        })
    })
}

/// Encodes `count` entries as one batch, which must fill `into` exactly.
pub(super) fn encode<'a>(entries: impl Iterator<Item = LogEntry<'a>>, count: usize, into: &mut [u8]) {
    let (header, data) = into.split_at_mut(header_size(count));
    let mut end = 0;
    for (at, entry) in entries.enumerate() {
        describe(entry, at, header);
        data[end..][..entry.data.len()].copy_from_slice(entry.data);
        end += entry.data.len();
    }
    debug_assert_eq!(end, data.len(), "the entries fill their batch");
    complete(header, checksum(data, 0));
}

pub(super) fn header_size(count: usize) -> usize {
    BATCH_HEADER + count * ENTRY_HEADER
}

/// Writes the term, type and size of a batch's entry number `at` to the batch's header.
pub(super) fn describe(entry: LogEntry<'_>, at: usize, header: &mut [u8]) {
    let words = [entry.term, u64::from(entry.kind) | ((entry.data.len() as u64) << 32)];
    header[header_size(at)..][..ENTRY_HEADER].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
}

/// Writes the count and the checksums to a header that describes all its entries.
pub(super) fn complete(header: &mut [u8], data_checksum: u32) {
    let count = (header.len() - BATCH_HEADER) / ENTRY_HEADER;
    header[8..BATCH_HEADER].copy_from_slice(&(count as u64).to_le_bytes());
    let sums = [checksum(&header[8..], 0), data_checksum];
    header[..8].copy_from_slice(sums.map(u32::to_le_bytes).as_flattened());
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
        let kind_and_size = word(entry, 8).filter(|word| matches!(*word as u8, COMMAND..=PACKED))?;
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

/// Returns a batch's size in bytes, or None if the batch is incomplete or corrupt.
fn verified_size(bytes: &[u8]) -> Option<usize> {
    let batch = header(bytes)?;
    (checksum(bytes.get(batch.data..batch.size)?, 0) == (batch.checksums >> 32) as u32).then_some(batch.size)
}

/// An item found in the part of a segment that follows a corrupt batch.
pub enum Remnant<'a> {
    /// An entry of a batch whose header is intact. `data` is None if the batch's data is damaged.
    Entry { kind: u8, data: Option<&'a [u8]> },
    /// A damaged range of the log segment. The number of log entries that it held is unknown.
    Unreadable,
}

/// Lists what is still readable in `rest`, the part of a segment from its first corrupt batch on. Looks for a valid batch header
/// at every multiple of 8 bytes.
pub fn remnants(mut rest: &[u8]) -> Vec<Remnant<'_>> {
    let mut found = Vec::new();
    let whole_header = |bytes: &[u8]| header(bytes).filter(|outline| outline.size <= bytes.len());
    while rest.iter().any(|byte| *byte != 0) {
        let mut places = (0..rest.len()).step_by(8);
        let next = places.find_map(|at| Some((at, whole_header(&rest[at..])?)));
        if !matches!(next, Some((0, _))) {
            found.push(Remnant::Unreadable);
        }
        let Some((at, outline)) = next else { break };
        let is_intact = verified_size(&rest[at..]).is_some();
        found.extend(of_batches(&rest[at..][..outline.size]).map(|entry| Remnant::Entry {
            kind: entry.kind,
            data: is_intact.then_some(entry.data),
        }));
        rest = &rest[at + outline.size..];
    }
    found
}

/// Returns true if two segments with the same first index hold different entries at an index that both contain. How the entries
/// are grouped into batches does not matter.
pub fn differ(one: &[u8], other: &[u8]) -> bool {
    read(one).0.zip(read(other).0).any(|(one, other)| one != other)
}

/// Returns the term of the last entry in a finished log segment, or None if a batch header is damaged. Reads only the headers.
pub(super) fn last_term(segment: &dyn File, end: u64) -> Option<u64> {
    /// The maximum size of a header that is read, in bytes. A damaged entry count must not cause a huge allocation.
    const LARGEST_HEADER: u64 = 1 << 20;
    let read = |at: u64, size: u64| {
        let mut bytes = vec![0; size as usize];
        segment.read_at(&mut bytes, at).ok().map(|()| bytes)
    };
    let (mut at, mut term) = (8, None);
    while at < end {
        let size = word(&read(at, 16)?, 8)?.checked_add(1)?.checked_mul(16)?;
        let bytes = read(at, Some(size).filter(|size| *size <= LARGEST_HEADER)?)?;
        let batch = header(&bytes)?;
        (at, term) = (at + batch.size as u64, word(&bytes, batch.data - 16));
    }
    term.filter(|_| at == end)
}
