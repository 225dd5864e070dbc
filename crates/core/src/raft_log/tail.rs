//! Decides whether unreadable bytes at the end of the log are an interrupted write or damage.
//!
//! A write is acknowledged only when all its sectors are on disk, and a sector that was never written holds zeros. But database
//! pages can hold zeros too. To tell these cases apart, each batch of entries stores its number of non-zero sectors in three
//! header bytes that dqlite ignores. If fewer such sectors are found, the write was interrupted. The first batch of a segment has
//! no such count, because `first_index` stores a log index in the same three bytes.

use std::ops::Range;

use super::crc::{POLYNOMIAL, checksum};
use super::entries::{FIRST_BATCH, FORMAT, Outline, PACKED_FORMAT, header, outline, word};

const SECTOR: usize = 512;
/// The bytes in the header of a batch of log entries that tell how many disk sectors of the batch's data are not all zeros. They
/// hold that count plus 1, or 0 if no count is stored.
const COUNT: Range<usize> = 25..28;
/// The size of the header of a batch with one entry.
const SHORTEST_HEADER: usize = 32;
/// The largest batch of log entries, in bytes, for which a single flipped bit is enough evidence of corruption. An unreadable batch
/// counts as corrupt, rather than partly written, if flipping one bit makes its checksum match. A larger batch could match by
/// chance, so it must also have as many non-zero sectors as its header states.
const SMALL: usize = 32 << 10;

/// The cause of unreadable bytes at the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// An interrupted write. Some of its sectors never reached the disk, so it was not acknowledged.
    Torn,
    /// The cause is unknown: the last write to the log was either interrupted, or completed and corrupted later. In the second
    /// case its entries may have been acknowledged.
    Unclear,
    Damaged,
}

pub(super) fn is_blank(bytes: &[u8]) -> bool {
    static ZEROS: [u8; SECTOR] = [0; SECTOR];
    bytes.chunks(SECTOR).all(|part| *part == ZEROS[..part.len()])
}

/// Counts the non-zero disk sectors in the data of the batch at offset `at`. A sector that also holds part of the batch's header
/// is not counted. `bytes` must start at a sector boundary.
fn filled_sectors(bytes: &[u8], at: usize, batch: &Outline) -> usize {
    let (begin, end) = (
        (at + batch.data).next_multiple_of(SECTOR),
        bytes.len().min(at + batch.size),
    );
    let data = bytes.get(begin..end).unwrap_or_default();
    data.chunks(SECTOR).filter(|sector| !is_blank(sector)).count()
}

/// Counts the non-zero disk sectors in the data of the batch of log entries at offset `at`, stores the count in the batch's
/// header, and updates the header's checksum. Returns None if there is no batch header at `at`.
pub(super) fn store_count(bytes: &mut [u8], at: usize) -> Option<()> {
    let batch = outline(bytes.get(at..)?)?;
    let count = (1 + filled_sectors(bytes, at, &batch)).to_le_bytes();
    let header = bytes.get_mut(at..at + batch.data)?;
    header.get_mut(COUNT)?.copy_from_slice(&count[..COUNT.len()]);
    let sum = checksum(&header[8..], 0);
    header[..4].copy_from_slice(&sum.to_le_bytes());
    Some(())
}

/// Decides whether the unreadable bytes at the end of the log come from an interrupted write or from corruption. They start at
/// offset `at` of `segment`, the last non-empty open segment. `has_counts` is true if this library wrote the segment. In that case
/// each batch of entries after the first records its number of non-zero disk sectors in its header. `prepared` is the size of
/// a new segment.
pub(super) fn judge(segment: &[u8], at: usize, has_counts: bool, prepared: usize) -> Tail {
    let rest = segment.get(at..).unwrap_or_default();
    // A crash interrupts only the last write, which is one batch. It leaves the file's size, and the format valid or zero.
    // go-dqlite writes several batches at once, so the rest of its interrupted write can look like damage.
    let mut later = (8..rest.len()).step_by(8);
    if segment.len() < prepared
        || !matches!(word(segment, 0), Some(0 | FORMAT | PACKED_FORMAT))
        || later.any(|from| header(&rest[from..]).is_some())
    {
        return Tail::Damaged;
    }
    let wrong_byte = match header(rest) {
        None if lacks_header_sector(segment, at) => return Tail::Torn,
        None => wrong_byte_of_header(rest),
        Some(batch) => {
            let stored = rest[COUNT]
                .iter()
                .rev()
                .fold(0, |count, byte| (count << 8) | usize::from(*byte));
            let stored = stored.checked_sub(1).filter(|_| has_counts && at > FIRST_BATCH);
            let found = filled_sectors(segment, at, &batch);
            // Bytes behind the batch are those of a later write.
            if stored.is_some_and(|stored| found < stored) && is_blank(rest.get(batch.size..).unwrap_or_default()) {
                return Tail::Torn;
            }
            // A torn batch looks like one with a flipped bit once in 2^32 / its bits.
            let is_conclusive = stored == Some(found) || batch.size <= SMALL;
            wrong_byte_of_data(rest, &batch).filter(|_| is_conclusive)
        }
    };
    match wrong_byte {
        // Otherwise the bit may be the only one that an interrupted write has left out.
        Some(byte) if !is_blank(rest_of_sector(segment, at + byte)) => Tail::Damaged,
        _ => Tail::Unclear,
    }
}

fn rest_of_sector(segment: &[u8], at: usize) -> &[u8] {
    let end = segment.len().min((at + 1).next_multiple_of(SECTOR));
    segment.get(at..end).unwrap_or_default()
}

/// Returns true if the batch header at `at` lies at least partly in a zeroed sector, which means that the sector was never
/// written.
fn lacks_header_sector(segment: &[u8], at: usize) -> bool {
    let first = rest_of_sector(segment, at);
    is_blank(first) || (first.len() < SHORTEST_HEADER && is_blank(rest_of_sector(segment, at + first.len())))
}

/// Checks whether flipping a single bit makes the invalid header of this batch of log entries valid. If so, returns the offset of
/// the byte that holds that bit.
fn wrong_byte_of_header(batch: &[u8]) -> Option<usize> {
    let mut copy = batch[..batch.len().min(SECTOR)].to_vec();
    let bit = (0..8 * copy.len()).find(|bit| {
        copy[bit / 8] ^= 1 << (bit % 8);
        let is_valid = header(&copy).is_some();
        copy[bit / 8] ^= 1 << (bit % 8);
        is_valid
    });
    bit.map(|bit| bit / 8)
}

/// Checks whether a single flipped bit explains why the data of `batch` fails its checksum. If so, returns the offset of the byte
/// that holds that bit.
fn wrong_byte_of_data(bytes: &[u8], batch: &Outline) -> Option<usize> {
    const CHECKSUM: usize = 4;
    let data = bytes.get(batch.data..batch.size)?;
    // A CRC is linear: the difference is the CRC of the wrong bits, and that of one bit is a power of x.
    let difference = checksum(data, 0) ^ (batch.checksums >> 32) as u32;
    let times_x = |power: &u32| Some((power << 1) ^ ((power >> 31) * POLYNOMIAL));
    let mut powers = std::iter::successors(Some(1), times_x).take(32 + 8 * data.len());
    let bit = powers.position(|power| power == difference)?;
    // The first 32 powers are the bits of the checksum itself, and the others count from the end of the data.
    Some(bit.checked_sub(32).map_or(CHECKSUM, |bit| batch.size - 1 - bit / 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREPARED: usize = 64 * SECTOR;
    const DATA: usize = 6 * SECTOR;

    /// Builds a log segment with one batch at offset `at`. Some sectors of the batch's data are all zeros, as in a real database
    /// page.
    fn segment(at: usize) -> Vec<u8> {
        let mut data = vec![7; DATA];
        data[SECTOR..4 * SECTOR].fill(0);
        let words = [u64::from(checksum(&data, 0)) << 32, 1, 5, 1 | ((DATA as u64) << 32)];
        let batch = [words.map(u64::to_le_bytes).concat(), data].concat();
        let mut bytes = vec![0; PREPARED];
        bytes[0] = 1;
        bytes[at..at + batch.len()].copy_from_slice(&batch);
        store_count(&mut bytes, at).unwrap();
        bytes
    }

    #[test]
    fn a_write_without_one_of_its_sectors_is_torn() {
        for at in [SECTOR, SECTOR + 64, 2 * SECTOR - 16] {
            let whole = segment(at);
            for begin in (SECTOR..2 * DATA).step_by(SECTOR) {
                let mut bytes = whole.clone();
                bytes[begin..begin + SECTOR].fill(0);
                assert!(
                    bytes == whole || judge(&bytes, at, true, PREPARED) == Tail::Torn,
                    "{at} {begin}"
                );
            }
        }
    }

    #[test]
    fn other_changes_are_never_taken_for_a_torn_write() {
        let (at, mut bytes) = (SECTOR + 64, segment(SECTOR + 64));
        for place in [0, 5, 9, 17, 26, 29, 40, 1500, DATA + 31] {
            bytes[at + place] ^= 4;
            assert_eq!(judge(&bytes, at, true, PREPARED), Tail::Damaged, "{place}");
            bytes[at + place] ^= 4 ^ 0x30;
            assert_eq!(judge(&bytes, at, true, PREPARED), Tail::Unclear, "{place}");
            bytes[at + place] ^= 0x30;
        }
        bytes[at + DATA - SECTOR..].fill(0);
        assert_eq!(judge(&bytes, at, false, PREPARED), Tail::Unclear);
    }
}
