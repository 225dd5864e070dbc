//! The content of a view's `-shm` file (sqlite.org/walformat.html, section 2). SQLite maps it, so the kernel has the current bytes,
//! and this copy serves the pages that the kernel has evicted.

use crate::types::{Failure, Notice, PAGE_SIZE, Result};
use crate::wal::checksum;

/// The size that the file shows, so that SQLite never has to extend it. It suffices for a transaction of 128 GiB.
pub const INDEX_SIZE: u64 = 256 << 20;
/// Two copies of the header, and the state of checkpoints and readers.
const HEADERS: usize = 136;
const COUNTER: usize = 8;
const SECOND_READ_MARK: usize = 104;

pub(crate) struct Index {
    bytes: Vec<u8>,
    /// The header's change counter at the last reset, and the highest value that SQLite can have given it since.
    reset_at: u32,
    counter: u32,
    /// SQLite has finished opening the file.
    pub(crate) is_connected: bool,
}

impl Index {
    pub(crate) fn new(pages: u32) -> Self {
        let mut index = Self {
            bytes: vec![0; PAGE_SIZE],
            reset_at: 0,
            counter: 0,
            is_connected: false,
        };
        index.reset(pages);
        index
    }

    /// Makes a header that says: the WAL is empty, and the database has changed.
    pub(crate) fn reset(&mut self, pages: u32) -> Notice {
        self.counter = self.counter.wrapping_add(1);
        self.reset_at = self.counter;
        let [low, high] = (PAGE_SIZE as u16).to_ne_bytes();
        let flags = u32::from_ne_bytes([1, 0, low, high]);
        let words = [3_007_000, 0, self.counter, flags, 0, pages, 0, 0, self.counter, 0];
        let mut header = words.map(u32::to_ne_bytes).concat();
        header.extend(checksum([0, 0], &header).map(u32::to_ne_bytes).concat());
        let mut bytes = header.repeat(2);
        bytes.resize(HEADERS, 0);
        self.store(0, bytes)
    }

    /// Counts a commit. Also moves a read mark to it, for which SQLite would take and release a lock.
    pub(crate) fn committed(&mut self, frames: u32) -> Notice {
        self.counter = self.counter.wrapping_add(1);
        self.store(SECOND_READ_MARK, frames.to_ne_bytes().to_vec())
    }

    /// Returns the first page, to spare the kernel a request for it.
    pub(crate) fn first_page(&self) -> Notice {
        Notice::Store {
            at: 0,
            bytes: self.read(0, PAGE_SIZE),
        }
    }

    fn store(&mut self, at: usize, bytes: Vec<u8>) -> Notice {
        // A store does not make the kernel's page dirty, so the kernel may evict it without writing it back.
        self.bytes[at..at + bytes.len()].copy_from_slice(&bytes);
        Notice::Store { at: at as u64, bytes }
    }

    pub(crate) fn read(&self, at: u64, length: usize) -> Vec<u8> {
        let (mut bytes, rest) = (vec![0; length], self.bytes.get(at as usize..).unwrap_or_default());
        let known = length.min(rest.len());
        bytes[..known].copy_from_slice(&rest[..known]);
        bytes
    }

    pub(crate) fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        if at.saturating_add(bytes.len() as u64) > INDEX_SIZE {
            return Err(Failure::Full("the transaction is larger than 128 GiB".to_owned()));
        }
        // The kernel may have copied the page for this write before the last reset.
        let counter = bytes
            .get(COUNTER..HEADERS)
            .and_then(<[u8]>::first_chunk)
            .filter(|_| at == 0);
        let is_late = counter.is_some_and(|it| u32::from_ne_bytes(*it).wrapping_sub(self.reset_at).cast_signed() < 0);
        let (skipped, end) = (if is_late { HEADERS } else { 0 }, at as usize + bytes.len());
        self.bytes.resize(end.max(self.bytes.len()), 0);
        self.bytes[at as usize + skipped..end].copy_from_slice(&bytes[skipped..]);
        Ok(())
    }
}
