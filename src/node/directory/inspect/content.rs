//! Verifies the databases of a snapshot without holding them in memory. [C src/fsm.c]

use std::collections::HashSet;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use crate::engine::snapshot_trailer::{Content, Summed};
use crate::engine::store::files::{PageFile, open_snapshot};
use crate::store::{CHECKPOINT_FORMAT, check_checkpoint};

const FORMAT: u64 = 1;
const PAGE: u64 = 4096;

/// Returns true if the snapshot file is intact. `expected` holds the checksum from its .meta file, if one is stored there. If the
/// snapshot is uncompressed and has no checksum, only its structure can be verified.
pub(super) fn is_whole(path: &Path, expected: Option<Content>) -> io::Result<bool> {
    let checked = verify(path, expected);
    match checked {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => Ok(false),
        other => other.map(|()| true),
    }
}

fn verify(path: &Path, expected: Option<Content>) -> io::Result<()> {
    let mut from = Summed::buffered(open_snapshot(path)?.0);
    match number(&mut from)? {
        FORMAT => databases(&mut from)?,
        CHECKPOINT_FORMAT => checkpoint(path.parent().unwrap_or(path), &mut from)?,
        _ => require(false)?,
    }
    require(expected.is_none_or(|expected| expected == from.get_ref().content()))
}

/// Verifies a snapshot written in file storage mode. In that mode, a separate file in `dir` holds the database pages, and the
/// snapshot must match that file. The module `pages` verifies the individual pages.
fn checkpoint(dir: &Path, from: &mut impl Read) -> io::Result<()> {
    match PageFile::for_reading(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => require(false),
        pages => require(check_checkpoint(pages?, from).is_ok()),
    }
}

fn databases(from: &mut impl Read) -> io::Result<()> {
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
