//! Verifies the databases of a snapshot without holding them in memory. [C src/fsm.c]

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use crate::engine::lz4::Decompressor;
use crate::engine::snapshot_trailer::Content;

/// The LZ4 magic number, with which a compressed snapshot begins.
const LZ4: [u8; 4] = 0x184d_2204_u32.to_le_bytes();
const FORMAT: u64 = 1;
const PAGE: u64 = 4096;
const BUFFER: usize = 1 << 18;

/// Returns true if the snapshot file is intact. `expected` holds the checksum from its .meta file, if one is stored there.
/// Without a checksum or compression, only the file's structure can be verified.
pub(super) fn is_whole(path: &Path, expected: Option<Content>) -> io::Result<bool> {
    let mut file = BufReader::with_capacity(BUFFER, File::open(path)?);
    let checked = match file.fill_buf()?.starts_with(&LZ4) {
        true => verify(Decompressor::new(file)?, expected),
        false => verify(file, expected),
    };
    match checked {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => Ok(false),
        other => other.map(|()| true),
    }
}

fn verify(from: impl Read, expected: Option<Content>) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER, Summed(from, Content::default()));
    databases(&mut from)?;
    require(expected.is_none_or(|expected| expected == from.get_ref().1))
}

/// A reader that computes the checksum of all bytes read through it.
struct Summed<R>(R, Content);

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into).inspect(|size| self.1.add(&into[..*size]))
    }
}

fn databases(from: &mut impl Read) -> io::Result<()> {
    require(number(from)? == FORMAT)?;
    for _ in 0..number(from)? {
        // The name ends in the first word with a NUL.
        while !bytes::<8>(from)?.contains(&0) {}
        let (size, wal_size) = (number(from)?, number(from)?);
        require(size.is_multiple_of(PAGE))?;
        skip(from, size)?;
        wal(from, wal_size, size / PAGE)?;
    }
    io::copy(from, &mut io::sink()).map(drop)
}

/// Verifies the WAL of a database in a snapshot. The WAL has `size` bytes, and the database file has `pages` pages. If the WAL
/// grows the database, it must contain every new page. Only dqlite before 1.17 stores a WAL in snapshots.
fn wal(from: &mut impl Read, size: u64, pages: u64) -> io::Result<()> {
    const HEADER: u64 = 32;
    const FRAME_HEADER: u64 = 24;
    /// The number of the page that holds SQLite's lock bytes. SQLite never writes this page.
    const LOCK_PAGE: u64 = (1 << 30) / PAGE + 1;
    skip(from, size.min(HEADER))?;
    let frames = size.saturating_sub(HEADER);
    require(frames.is_multiple_of(FRAME_HEADER + PAGE))?;
    let (mut written, mut final_pages) = (HashSet::from([LOCK_PAGE]), None);
    for _ in 0..frames / (FRAME_HEADER + PAGE) {
        let page = u32::from_be_bytes(bytes(from)?);
        require(page > 0)?;
        written.insert(u64::from(page));
        final_pages = Some(u64::from(u32::from_be_bytes(bytes(from)?)));
        skip(from, FRAME_HEADER - 8 + PAGE)?;
    }
    require(final_pages.is_none_or(|last| last > 0 && (pages + 1..=last).all(|page| written.contains(&page))))
}

fn require(holds: bool) -> io::Result<()> {
    holds.then_some(()).ok_or_else(|| ErrorKind::InvalidData.into())
}

fn bytes<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

fn number(from: &mut impl Read) -> io::Result<u64> {
    bytes(from).map(u64::from_le_bytes)
}

fn skip(from: &mut impl Read, size: u64) -> io::Result<()> {
    require(io::copy(&mut from.take(size), &mut io::sink())? == size)
}
