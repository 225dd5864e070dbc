//! Replaces the pages in AppendEntries by deltas against those that the connection has lately carried. [protocol 5.15]
//!
//! Both ends keep pages in numbered slots. The sender alone chooses them, so it may forget its pages or send a message whole at
//! any time.

use std::collections::BTreeMap;

use super::APPEND_ENTRIES;
use super::slots::{self, Keys};
use crate::pages::{PAGE_SIZE, Page, delta};
use crate::variation::{keeps, random};
use crate::wire::cursor::Cursor;

/// The type of an AppendEntries message with deltas. It has no payload, because its header holds everything.
const WITH_DELTAS: u64 = 200;
/// The limit for the size of the entries in such a message.
pub const LARGEST_ENTRIES: usize = (delta::MOST_PAGES + 2) * PAGE_SIZE;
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
    keys: Keys,
    slots: Vec<Box<Page>>,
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
            if slots::put_entry(entry, out, |key, page, out| sender.put_page(key, page, out)).is_none() {
                sender.forget_pages();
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
            sender.forget_pages();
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
            slots::take_entry(from, slots, delta::apply, |piece| {
                entries.split_off_mut(..piece.len())?.copy_from_slice(piece);
                Some(())
            })?;
        }
        (entries.is_empty() && from.len() < 8).then_some(())
    }
}

/// Returns the token in the header of an AppendEntries message, if its sender asks whether it may send deltas.
pub fn token_in(header: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*header.last_chunk()?)).filter(|word| word >> 40 == MARK)
}

impl Sender {
    /// Returns None if memory is short.
    fn put_page(&mut self, key: u64, page: &Page, out: &mut Vec<u8>) -> Option<()> {
        let (at, is_known) = self.keys.choose(key)?;
        let slot = slots::slot(&mut self.slots, at)?;
        out.push(at as u8);
        delta::encode(is_known.then_some(slot), page, out);
        slot.copy_from_slice(page);
        Some(())
    }

    fn forget_pages(&mut self) {
        self.keys.truncate(0);
        self.slots.clear();
    }
}

pub mod fuzz;
#[cfg(test)]
mod tests;
