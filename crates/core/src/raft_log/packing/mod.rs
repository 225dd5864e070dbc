//! Reads packed segments, in which a command is an LZ4 block of deltas against earlier pages of the same segment. So each prefix
//! of a segment can be read alone. docs/internals/data-directory.md describes the format.

pub mod fuzz;
mod packer;
#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};

use lz4_flex::block::decompress_into;

use super::crc::checksum;
use super::disk::SEGMENT_SIZE;
use super::entries::{self, COMMAND, FIRST_BATCH, FORMAT, LogEntry, PACKED, PACKED_FORMAT, word};
use crate::pages::{PAGE_SIZE, Page, delta, new_page};
use crate::wire::link::slots::{self, SLOTS};
pub(super) use packer::Packer;

/// The bytes before a packed entry's block, which hold its original size and that of the block.
const SIZES: usize = 8;

/// A lack of memory must not count as damage, which a start would repair by dropping entries.
enum Failure {
    NoMemory,
    Malformed,
}

/// Decodes the packed entries of one segment in their order.
#[derive(Default)]
struct Decoder {
    slots: Vec<Box<Page>>,
    /// The slots of the previous segment, whose memory is used again.
    unused: Vec<Box<Page>>,
    /// The original bytes of the packed entries so far.
    decoded: usize,
    buffer: Vec<u8>,
}

impl Decoder {
    /// Limits the memory that a file can ask for.
    fn has_room(&self, size: usize) -> bool {
        size <= SEGMENT_SIZE - self.decoded
    }

    fn add_slot(&mut self) -> Option<()> {
        self.slots.try_reserve(1).ok()?;
        let mut page = self.unused.pop().or_else(new_page)?;
        page.fill(0);
        self.slots.push(page);
        Some(())
    }

    /// Passes the original bytes to `emit` in pieces. `apply` does the job of `delta::apply`. After `Failure::NoMemory` the decoder
    /// is unchanged.
    fn decode(
        &mut self,
        packed: &[u8],
        apply: impl FnMut(&mut &[u8], &mut Page) -> Option<()>,
        mut emit: impl FnMut(&[u8]) -> Option<()>,
    ) -> Result<(), Failure> {
        let (size, block) = parts(packed)
            .filter(|(size, _)| self.has_room(*size))
            .ok_or(Failure::Malformed)?;
        // Deltas are usually far below their limit, so the buffer grows only if it has to.
        let most = slots::largest_encoding(size);
        let length = match decompress_into(block, &mut self.buffer) {
            Ok(length) if length <= most => length,
            _ => decompress_into(block, room_in(&mut self.buffer, most).ok_or(Failure::NoMemory)?)
                .map_err(|_| Failure::Malformed)?,
        };
        let count = self.slots.len();
        if (count..SLOTS.min(count + size / PAGE_SIZE)).any(|_| self.add_slot().is_none()) {
            self.slots.truncate(count);
            return Err(Failure::NoMemory);
        }
        self.decoded += size;
        let (mut from, mut left) = (&self.buffer[..length], size);
        slots::take_entry(&mut from, &mut self.slots, apply, |piece| {
            left = left.checked_sub(piece.len())?;
            emit(piece)
        })
        .filter(|()| left == 0 && from.is_empty())
        .ok_or(Failure::Malformed)
    }
}

/// Returns the original size and the LZ4 block of a packed entry.
fn parts(packed: &[u8]) -> Option<(usize, &[u8])> {
    let sizes = word(packed, 0)?;
    let (size, block) = (sizes as u32 as usize, packed[SIZES..].get(..(sizes >> 32) as usize)?);
    (size.is_multiple_of(8) && packed.len() == SIZES + block.len().next_multiple_of(8)).then_some((size, block))
}

/// Returns `size` bytes with any content, or None if memory is short.
fn room_in(buffer: &mut Vec<u8>, size: usize) -> Option<&mut [u8]> {
    if buffer.len() < size {
        buffer.try_reserve_exact(size - buffer.len()).ok()?;
        buffer.resize(size, 0);
    }
    Some(&mut buffer[..size])
}

/// The entries count too, because no checksum covers the format number.
pub(super) fn is_packed(segment: &[u8]) -> bool {
    word(segment, 0) == Some(PACKED_FORMAT) || entries::of_segment(segment).any(|entry| entry.kind == PACKED)
}

/// Returns the size of a segment after unpacking, without verifying it.
pub(super) fn original_size(segment: &[u8]) -> usize {
    let packed = entries::of_segment(segment).filter(|entry| entry.kind == PACKED);
    let saved = packed.filter_map(|entry| parts(entry.data)?.0.checked_sub(entry.data.len()));
    segment.len() + saved.fold(0, usize::saturating_add).min(SEGMENT_SIZE)
}

/// Returns the readable part of a segment of either format as a plain segment. Fails only if memory is short.
pub fn plain(mut segment: Vec<u8>) -> io::Result<Vec<u8>> {
    let end = entries::read(&segment).1;
    segment.truncate(end);
    Ok(if is_packed(&segment) {
        unpack(&segment)?.0
    } else {
        segment
    })
}

/// Unpacks a segment that `entries::read` has verified, up to the first batch that does not decode. Returns a plain segment with the
/// same batches, and the offset in `segment` at which they end. Fails only if memory is short.
pub(super) fn unpack(segment: &[u8]) -> io::Result<(Vec<u8>, usize)> {
    let (mut decoder, mut plain, mut end) = (Decoder::default(), Vec::new(), FIRST_BATCH);
    plain.try_reserve_exact(original_size(segment))?;
    plain.extend(FORMAT.to_le_bytes());
    for batch in entries::outlines(&segment[FIRST_BATCH..]) {
        let start = plain.len();
        plain.resize(start + batch.data, 0);
        for (at, entry) in entries::of_batches(&segment[end..][..batch.size]).enumerate() {
            let from = plain.len();
            let mut append = |piece: &[u8]| {
                plain.extend_from_slice(piece);
                Some(())
            };
            let kind = match entry.kind {
                PACKED => decoder.decode(entry.data, delta::apply, append).map(|()| COMMAND),
                kind => append(entry.data).map(|()| kind).ok_or(Failure::Malformed),
            };
            let (header, data) = plain[start..].split_at_mut(from - start);
            match kind {
                Ok(kind) => entries::describe(LogEntry { kind, data, ..entry }, at, header),
                Err(Failure::NoMemory) => return Err(ErrorKind::OutOfMemory.into()),
                Err(Failure::Malformed) => {
                    plain.truncate(start);
                    return Ok((plain, end));
                }
            }
        }
        let (header, data) = plain[start..].split_at_mut(batch.data);
        entries::complete(header, checksum(data, 0));
        end += batch.size;
    }
    Ok((plain, end))
}
