//! Replaces the pages in AppendEntries by deltas against those that the connection has lately carried. [protocol 5.15]
//!
//! Both ends keep pages in numbered slots. The sender alone chooses them, so it may forget its pages or send a message whole at
//! any time.

use std::collections::BTreeMap;

use twox_hash::XxHash3_64;

use super::{APPEND_ENTRIES, frames};
use crate::pages::{PAGE_SIZE, Page, delta, new_page};
use crate::variation::{keeps, random, tunable};
use crate::wire::cursor::{Cursor, put_u32};

/// The type of an AppendEntries message with deltas. It has no payload, because its header holds everything.
const WITH_DELTAS: u64 = 200;
/// The limit for the size of the entries in such a message.
pub const LARGEST_ENTRIES: usize = (delta::MOST_PAGES + 2) * PAGE_SIZE;
/// The number of pages that each end of a connection keeps (1 MiB).
const SLOTS: usize = 256;
/// The high 24 bits of a token. dqlite leaves arbitrary bytes in its place.
const MARK: u64 = 0xde_17a5;
const PREAMBLE: usize = 16;

/// The pages of a node's raft connections. The caller names each connection by a number, which it may use again after `close`.
#[derive(Default)]
pub struct Codec {
    senders: BTreeMap<usize, Sender>,
    receivers: BTreeMap<usize, Vec<Box<Page>>>,
    message: Vec<u8>,
}

#[derive(Default)]
struct Sender {
    /// Random, so that a late answer of the member's previous process does not count for this connection.
    token: u64,
    is_accepted: bool,
    slots: Vec<Slot>,
    pages_sent: u64,
}

struct Slot {
    /// Stands for the database and the page number. A collision only makes a delta longer.
    key: u64,
    used_at: u64,
    page: Box<Page>,
}

impl Codec {
    /// Returns the bytes that replace a raft message, or None if it is sent whole. `head` is its preamble and header, and gets the
    /// connection's token until the receiver has repeated that.
    pub fn encode<'a>(
        &mut self,
        connection: usize,
        head: &mut [u8],
        entries: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<&[u8]> {
        if !head.starts_with(&u64::from(APPEND_ENTRIES).to_le_bytes()) {
            return None;
        }
        let sender = self.senders.entry(connection).or_insert_with(|| Sender {
            token: MARK << 40 | random() >> 24,
            ..Sender::default()
        });
        if !sender.is_accepted {
            *head.last_chunk_mut()? = sender.token.to_le_bytes();
            return None;
        }
        let size: usize = entries.clone().map(<[u8]>::len).sum();
        if !(PAGE_SIZE..=LARGEST_ENTRIES).contains(&size) {
            return None;
        }
        let out = &mut self.message;
        out.clear();
        // An entry adds less than it has in the header, and all deltas together add less than a page.
        out.try_reserve_exact(2 * head.len() + size + PAGE_SIZE).ok()?;
        out.extend_from_slice(head);
        for entry in entries {
            if sender.put_entry(entry, out).is_none() {
                sender.slots.clear();
                return None;
            }
        }
        out.resize(out.len().next_multiple_of(8), 0);
        let preamble = [WITH_DELTAS, (out.len() - PREAMBLE) as u64].map(u64::to_le_bytes);
        out[..PREAMBLE].copy_from_slice(preamble.as_flattened());
        Some(out)
    }

    /// Notes that a member has repeated a token.
    pub fn accept(&mut self, token: u64) {
        for sender in self.senders.values_mut() {
            sender.is_accepted |= sender.token == token || !keeps("own_token");
        }
    }

    /// Notes that the last result of `encode` was not sent, although the connection lasts.
    pub fn note_unsent(&mut self, connection: usize) {
        if let Some(sender) = self.senders.get_mut(&connection).filter(|_| keeps("unsent_deltas")) {
            sender.slots.clear();
        }
    }

    pub fn close(&mut self, connection: usize) {
        self.receivers.remove(&connection);
        if keeps("closed_connection") {
            self.senders.remove(&connection);
        }
    }

    /// Fills `entries` from a message with deltas, without its preamble. Returns None if the message is malformed, a page has the
    /// wrong hash, or memory is short. The connection must then be closed.
    pub fn decode(&mut self, connection: usize, message: &[u8], mut entries: &mut [u8]) -> Option<()> {
        let slots = self.receivers.entry(connection).or_default();
        let count = Cursor::at(message, 4 * 8).u32("the number of entries").ok()? as usize;
        let from = &mut message.get(6 * 8 + 16 * count..)?;
        for _ in 0..count {
            let [before, pages, after] = [length(from)?, length(from)?, length(from)?];
            entries
                .split_off_mut(..before)?
                .copy_from_slice(from.split_off(..before)?);
            for _ in 0..pages {
                let (into, at) = (
                    entries.split_off_mut(..PAGE_SIZE)?,
                    usize::from(*from.split_off_first()?),
                );
                if at == slots.len() {
                    slots.try_reserve(1).ok()?;
                    slots.push(new_page()?);
                }
                let page = slots.get_mut(at)?;
                delta::apply(from, page)?;
                into.copy_from_slice(&page[..]);
            }
            entries
                .split_off_mut(..after)?
                .copy_from_slice(from.split_off(..after)?);
        }
        (entries.is_empty() && from.len() < 8).then_some(())
    }
}

/// Returns the token in the header of an AppendEntries message, if its sender asks whether it may send deltas.
pub fn token_in(header: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*header.last_chunk()?)).filter(|word| word >> 40 == MARK)
}

fn length(from: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(from.split_off(..4)?.try_into().ok()?) as usize)
}

impl Sender {
    /// Returns None if memory is short.
    fn put_entry(&mut self, entry: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut from = Cursor::at(entry, 8);
        let found = frames(&mut from).unwrap_or_default();
        let after = from.rest();
        let before = &entry[..entry.len() - after.len() - found.pages.len() * PAGE_SIZE];
        for length in [before.len(), found.pages.len(), after.len()] {
            put_u32(length as u32, out);
        }
        out.extend_from_slice(before);
        let database = XxHash3_64::oneshot(found.database);
        for (number, page) in found.numbers.iter().zip(found.pages) {
            self.put_page(database ^ u64::from_le_bytes(*number), page, out)?;
        }
        out.extend_from_slice(after);
        Some(())
    }

    fn put_page(&mut self, key: u64, page: &Page, out: &mut Vec<u8>) -> Option<()> {
        let known = self.slots.iter().position(|slot| slot.key == key);
        let at = known.or_else(|| self.free_slot())?;
        let slot = &mut self.slots[at];
        out.push(at as u8);
        delta::encode(known.map(|_| &*slot.page), page, out);
        self.pages_sent += 1;
        (slot.key, slot.used_at) = (key, self.pages_sent);
        slot.page.copy_from_slice(page);
        Some(())
    }

    /// Returns a new slot, or the least recently used one.
    fn free_slot(&mut self) -> Option<usize> {
        if self.slots.len() >= tunable(SLOTS) {
            return (0..self.slots.len()).min_by_key(|at| self.slots[*at].used_at);
        }
        self.slots.try_reserve(1).ok()?;
        self.slots.push(Slot {
            key: 0,
            used_at: 0,
            page: new_page()?,
        });
        Some(self.slots.len() - 1)
    }
}

pub mod fuzz;
#[cfg(test)]
mod tests;
