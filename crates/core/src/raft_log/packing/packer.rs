//! Packs the entries of one segment, and decodes and compares each before it is written.
//!
//! The encoder only reads the decoder's slots. So they always hold what a start will have at the same entry, whatever the encoder does.

use lz4_flex::block::{compress_into, get_maximum_output_size};

use super::{Decoder, Failure, SIZES, room_in};
use crate::pages::{PAGE_SIZE, delta};
use crate::raft_log::crc::checksum;
use crate::raft_log::entries::{self, COMMAND, FLIPPED, LogEntry, PACKED};
use crate::store::is_intact;
use crate::variation::keeps;
use crate::wire::link::slots::{self, Keys, SLOTS};

const MISPACKED: &str = "a packed log entry does not unpack to its original, and was not stored; start the node again with \
                         packed_log off, check this machine's memory, and please report this";
/// Larger buffers are freed after their batch.
const KEPT_BUFFER: usize = 512 << 10;

/// Recognizes bulk writes. Their pages are new, so packing them would add half to their processor time, and save little.
#[derive(Default)]
struct Bulk {
    /// The large commands since the last one that had short deltas, modulo `ROUND`.
    count: usize,
}

impl Bulk {
    /// The bytes above which a command is large. Ordinary transactions stay below, and gain most from packing.
    const LARGE: usize = 16 * PAGE_SIZE;
    /// Only the first `TRIED` of each `ROUND` large commands are packed. One is too few, because it may only fill the slots.
    const TRIED: usize = 2;
    const ROUND: usize = 32;

    /// Counts a command of this size, and returns true if it stays plain.
    fn skips(&mut self, size: usize) -> bool {
        // Such a command would push its own pages out of the slots.
        if size > SLOTS * PAGE_SIZE {
            return true;
        }
        let before = self.count;
        self.count = (before + usize::from(size > Self::LARGE)) % Self::ROUND;
        size > Self::LARGE && before >= Self::TRIED
    }

    fn note_deltas(&mut self, size: usize, deltas: usize) {
        if size > Self::LARGE && deltas <= size / 2 {
            self.count = 0;
        }
    }
}

#[derive(Default)]
pub(in crate::raft_log) struct Packer {
    bulk: Bulk,
    keys: Keys,
    deltas: Vec<u8>,
    decoder: Decoder,
}

impl Packer {
    pub(in crate::raft_log) fn begin_segment(&mut self) {
        self.keys.truncate(0);
        (self.decoder.unused, self.decoder.decoded) = (std::mem::take(&mut self.decoder.slots), 0);
    }

    /// Encodes `count` entries as one batch, and returns its size. `into` has the size of the plain batch.
    pub(in crate::raft_log) fn encode<'a>(
        &mut self,
        entries: impl Iterator<Item = LogEntry<'a>>,
        count: usize,
        into: &mut [u8],
    ) -> Result<usize, &'static str> {
        let (header, data) = into.split_at_mut(entries::header_size(count));
        let (mut end, mut sum) = (0, 0);
        for (at, entry) in entries.enumerate() {
            let stored;
            (stored, sum) = self.store(entry, &mut data[end..][..entry.data.len()], sum)?;
            entries::describe(stored, at, header);
            end += stored.data.len();
        }
        entries::complete(header, sum);
        if self.deltas.capacity() > KEPT_BUFFER {
            (self.deltas, self.decoder.buffer) = (Vec::new(), Vec::new());
        }
        Ok(header.len() + end)
    }

    /// Returns the entry as it is in `into`, and the continued checksum. That is computed before the entry is verified, so no bit can
    /// flip unnoticed in between.
    fn store<'a>(
        &mut self,
        entry: LogEntry<'_>,
        into: &'a mut [u8],
        sum: u32,
    ) -> Result<(LogEntry<'a>, u32), &'static str> {
        let LogEntry { term, kind, data } = entry;
        if kind == COMMAND
            && let Some(size) = self.pack(data, into)
        {
            let (sum, mut rest) = (checksum(&into[..size], sum), data);
            let compare = |piece: &[u8]| (rest.split_off(..piece.len())? == piece).then_some(());
            match self.decoder.decode(&into[..size], compare) {
                Err(Failure::NoMemory) => {}
                _ if !is_intact(data) => return Err(FLIPPED),
                Ok(()) if rest.is_empty() => {
                    return Ok((
                        LogEntry {
                            term,
                            kind: PACKED,
                            data: &into[..size],
                        },
                        sum,
                    ));
                }
                _ => return Err(MISPACKED),
            }
        }
        self.keys.truncate(self.decoder.slots.len());
        into.copy_from_slice(data);
        let sum = checksum(into, sum);
        match kind != COMMAND || is_intact(into) {
            true => Ok((LogEntry { term, kind, data: into }, sum)),
            false => Err(FLIPPED),
        }
    }

    /// Returns the packed size, or None if the command stays plain: it belongs to a bulk write, it would grow, or memory is short.
    fn pack(&mut self, command: &[u8], into: &mut [u8]) -> Option<usize> {
        if !self.decoder.has_room(command.len()) || self.bulk.skips(command.len()) {
            return None;
        }
        self.deltas.clear();
        self.deltas
            .try_reserve_exact(slots::largest_encoding(command.len()))
            .ok()?;
        // The decoder has not seen this entry yet, so a slot that the entry has used is outdated.
        let mut is_outdated = [false; SLOTS];
        slots::put_entry(command, &mut self.deltas, |key, page, out| {
            let (at, is_known) = self.keys.choose(key)?;
            let base = self.decoder.slots.get(at).filter(|_| is_known && !is_outdated[at]);
            is_outdated[at] = keeps("skip_outdated_slot");
            out.push(at as u8);
            delta::encode(base.map(|base| &**base), page, out);
            Some(())
        })?;
        self.bulk.note_deltas(command.len(), self.deltas.len());
        let block = room_in(&mut self.decoder.buffer, get_maximum_output_size(self.deltas.len()))?;
        let length = compress_into(&self.deltas, block).ok()?;
        let packed = into.get_mut(..SIZES + length.next_multiple_of(8))?;
        packed[..SIZES].copy_from_slice(&(command.len() as u64 | (length as u64) << 32).to_le_bytes());
        packed[SIZES..][..length].copy_from_slice(&block[..length]);
        packed[SIZES + length..].fill(0);
        Some(packed.len())
    }
}
