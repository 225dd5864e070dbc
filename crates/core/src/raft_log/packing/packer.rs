//! Packs the entries of one segment, and decodes and compares each before it is written.
//!
//! The encoder only reads the decoder's slots. So they always hold what a start will have at the same entry, whatever the encoder does.

use lz4_flex::block::{compress_into, get_maximum_output_size};

use super::{Decoder, Failure, SIZES, room_in};
use crate::pages::{PAGE_SIZE, Page, delta};
use crate::raft_log::crc::checksum;
use crate::raft_log::entries::{self, COMMAND, FLIPPED, LogEntry, PACKED};
use crate::store::{is_intact, is_intact_given};
use crate::variation::keeps;
use crate::wire::link::is_shared;
use crate::wire::link::slots::{self, Keys, SLOTS};

const MISPACKED: &str = "a packed log entry does not unpack to its original, and was not stored; start the node again with \
                         packed_log off, check this machine's memory, and please report this";
/// Larger buffers are freed after their batch.
const KEPT_BUFFER: usize = 512 << 10;

/// Recognizes bulk writes. Their pages are new, so packing them would add half to their processor time, and save little.
#[derive(Default)]
struct Bulk {
    /// The number of large commands since the last one that was worth packing, modulo `ROUND`.
    count: usize,
}

impl Bulk {
    /// The bytes above which a command is large. Ordinary transactions stay below, and gain most from packing.
    const LARGE: usize = 16 * PAGE_SIZE;
    /// Only the first `TRIED` of each `ROUND` large commands are packed. One try is too few, because the first command may only fill
    /// the slots.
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

    /// Notes the sizes of a command's deltas before and after compression.
    fn note_sizes(&mut self, command: &[u8], deltas: usize, compressed: usize) {
        let size = command.len();
        // Shared entries change scattered pages of indexes, which the slots lack at the beginning of each segment. Unlike the
        // pages of new rows, those are partly empty and compress quickly.
        let has_index_pages = || deltas <= size / 8 * 7 && compressed <= size / 2 && is_shared(command);
        if size > Self::LARGE && (deltas <= size / 2 || has_index_pages()) {
            self.count = 0;
        }
    }
}

#[derive(Default)]
pub(in crate::raft_log) struct Packer {
    bulk: Bulk,
    keys: Keys,
    deltas: Vec<u8>,
    /// The XXH3 hashes of the pages in `deltas`.
    hashes: Vec<u64>,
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
            // The encoder has hashed each page, and the seal vouches for those hashes. A decoded page that equals its original
            // therefore has the hash that its delta states.
            let mut hashes = self.hashes.iter();
            let apply = |from: &mut &[u8], page: &mut Page| {
                (delta::apply_unverified(from, page)? == *hashes.next()?).then_some(())
            };
            let compare = |piece: &[u8]| (rest.split_off(..piece.len())? == piece).then_some(());
            match self.decoder.decode(&into[..size], apply, compare) {
                Err(Failure::NoMemory) => {}
                Ok(()) if rest.is_empty() && is_intact_given(data, &self.hashes) => {
                    return Ok((
                        LogEntry {
                            term,
                            kind: PACKED,
                            data: &into[..size],
                        },
                        sum,
                    ));
                }
                _ => return Err(if is_intact(data) { MISPACKED } else { FLIPPED }),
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
        self.hashes.clear();
        self.hashes.try_reserve(command.len() / PAGE_SIZE).ok()?;
        // The decoder has not seen this entry yet, so a slot that the entry has used is outdated.
        let mut is_outdated = [false; SLOTS];
        slots::put_entry(command, &mut self.deltas, |key, page, out| {
            let (at, is_known) = self.keys.choose(key)?;
            let base = self.decoder.slots.get(at).filter(|_| is_known && !is_outdated[at]);
            is_outdated[at] = keeps("skip_outdated_slot");
            out.push(at as u8);
            self.hashes.push(delta::encode(base.map(|base| &**base), page, out));
            Some(())
        })?;
        let block = room_in(&mut self.decoder.buffer, get_maximum_output_size(self.deltas.len()))?;
        let length = compress_into(&self.deltas, block).ok()?;
        self.bulk.note_sizes(command, self.deltas.len(), length);
        let packed = into.get_mut(..SIZES + length.next_multiple_of(8))?;
        packed[..SIZES].copy_from_slice(&(command.len() as u64 | (length as u64) << 32).to_le_bytes());
        packed[SIZES..][..length].copy_from_slice(&block[..length]);
        packed[SIZES + length..].fill(0);
        Some(packed.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_log::packing::fuzz::command;

    #[test]
    fn no_flipped_bit_of_a_sealed_command_is_stored() {
        let mut pages = [(2, [7; PAGE_SIZE]), (3, [0; PAGE_SIZE]), (4, [0; PAGE_SIZE])];
        pages[2].1[0] = 1;
        let mut sealed = command("a", &pages);
        crate::store::seal_as_it_is(&mut sealed);
        let store = |packer: &mut Packer, data: &[u8]| {
            let (term, kind, mut into) = (1, COMMAND, vec![0; data.len()]);
            packer
                .store(LogEntry { term, kind, data }, &mut into, 0)
                .map(|it| it.0.kind)
        };
        // Bytes 2 and 3 say that there is a seal. The other bytes of the first word belong to the seal, or to the command's type.
        let head = sealed.len() - pages.len() * PAGE_SIZE;
        for at in (4..head).chain((head..sealed.len()).step_by(128)) {
            let (mut packer, mut flipped) = (Packer::default(), sealed.clone());
            flipped[at] ^= 1;
            assert_eq!(store(&mut Packer::default(), &flipped), Err(FLIPPED), "byte {at}");
            assert_eq!(store(&mut packer, &sealed), Ok(PACKED));
            assert_eq!(store(&mut packer, &flipped), Err(FLIPPED), "byte {at}");
        }
    }
}
