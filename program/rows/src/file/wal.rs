//! Adds the committed transactions of a write-ahead log to a database file.

use std::collections::HashMap;
use std::io;

use super::image::{Source, is_page_size, u32_at};

/// The lowest bit of the log's first number selects the byte order of its checksums.
const MAGIC: u32 = 0x377f_0682;
const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// A database as SQLite would see it after recovering its log.
pub struct WithWal<'a> {
    file: &'a dyn Source,
    log: &'a dyn Source,
    size: u64,
    /// Maps a page's offset in the database to that of its last committed version in the log.
    offsets: HashMap<u64, u64>,
}

impl<'a> WithWal<'a> {
    /// Reads the log up to its first invalid frame. The log may be empty.
    pub fn new(file: &'a dyn Source, log: &'a dyn Source) -> io::Result<Self> {
        let mut database = Self {
            file,
            log,
            size: file.size(),
            offsets: HashMap::new(),
        };
        let mut header = [0; LOG_HEADER];
        if log.size() >= LOG_HEADER as u64 {
            log.read(0, &mut header)?;
        }
        let number = |bytes: &[u8], at| u32_at(bytes, at).unwrap_or(0);
        let (magic, page_size) = (number(&header, 0), number(&header, 8));
        let mut sum = checksum([0, 0], &header[..24], magic);
        if magic & !1 != MAGIC || !is_page_size(page_size as usize) || sum != [24, 28].map(|at| number(&header, at)) {
            return Ok(database);
        }
        let (mut frame, mut uncommitted) = (vec![0; FRAME_HEADER + page_size as usize], Vec::new());
        let (mut offset, bytes) = (LOG_HEADER as u64, |pages: u32| u64::from(pages) * u64::from(page_size));
        while offset + frame.len() as u64 <= log.size() {
            log.read(offset, &mut frame)?;
            sum = checksum(checksum(sum, &frame[..8], magic), &frame[FRAME_HEADER..], magic);
            let (page, pages_after_commit) = (number(&frame, 0), number(&frame, 4));
            let has_salt = frame[8..16] == header[16..24];
            if page == 0 || !has_salt || sum != [16, 20].map(|at| number(&frame, at)) {
                break;
            }
            uncommitted.push((bytes(page - 1), offset + FRAME_HEADER as u64));
            if pages_after_commit > 0 {
                database.offsets.extend(uncommitted.drain(..));
                database.size = bytes(pages_after_commit).min(file.size() + log.size() + bytes(1));
            }
            offset += frame.len() as u64;
        }
        Ok(database)
    }
}

fn checksum(sum: [u32; 2], bytes: &[u8], magic: u32) -> [u32; 2] {
    let word = if magic & 1 == 1 {
        u32::from_be_bytes
    } else {
        u32::from_le_bytes
    };
    let pairs = bytes.as_chunks::<4>().0.as_chunks::<2>().0;
    pairs.iter().fold(sum, |[first, second], [a, b]| {
        let first = first.wrapping_add(word(*a)).wrapping_add(second);
        [first, second.wrapping_add(word(*b)).wrapping_add(first)]
    })
}

impl Source for WithWal<'_> {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self.offsets.get(&offset) {
            Some(offset) => self.log.read(*offset, buffer),
            None => self.file.read(offset, buffer),
        }
    }
}
