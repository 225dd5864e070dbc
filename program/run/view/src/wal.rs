//! A view's private WAL (sqlite.org/fileformat2.html, section 4).
//!
//! A commit is complete when the second part of its last frame is written. Up to 3.54, SQLite writes a frame's header and then its
//! page, and later versions the page first. Checksums cannot decide: some versions omit them after ROLLBACK TO, and a header's may
//! match the page that a rollback has left in its frame.

use crate::types::{Failure, Result, Spool};

pub const WAL_HEADER: u64 = 32;
const FRAME_HEADER: usize = 24;
/// The magic number for checksums in this processor's byte order, and the version of the format.
const FORMAT: [u32; 2] = [0x377f_0682 | cfg!(target_endian = "big") as u32, 3_007_000];

#[derive(Clone, Copy, Default)]
struct Frame {
    /// 0 until the header is written.
    number: u32,
    /// The database's size in pages if the frame ends a transaction, or else 0.
    commit: u32,
    has_page: bool,
    /// The order in which SQLite has first written the frame.
    is_page_first: bool,
}

/// A transaction whose frames are all written.
#[derive(Clone, Copy)]
pub(crate) struct Commit {
    last: usize,
    pub(crate) pages: u32,
}

pub(crate) struct Wal<S> {
    spool: S,
    /// 0 until the header is written.
    pub(crate) page_size: usize,
    /// Includes frames that were rolled back.
    frames: Vec<Frame>,
    /// The number of frames that are replicated.
    committed: usize,
    /// Where the last write has ended.
    position: u64,
}

impl<S: Spool> Wal<S> {
    pub(crate) fn new(spool: S) -> Self {
        Self {
            spool,
            page_size: 0,
            frames: Vec::new(),
            committed: 0,
            position: 0,
        }
    }

    pub(crate) fn clear(&mut self) {
        self.spool.clear();
        (self.page_size, self.frames, self.committed) = (0, Vec::new(), 0);
    }

    pub(crate) fn frames(&self) -> usize {
        self.frames.len()
    }

    /// The file has no end, because SQLite 3.40 reads abandoned frames after a commit.
    pub(crate) fn read(&self, at: u64, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.spool.read(at, &mut bytes).map(|()| bytes)
    }

    /// Returns the commit that this write completes.
    pub(crate) fn write(&mut self, at: u64, bytes: &[u8]) -> Result<Option<Commit>> {
        if at == 0 {
            return self.restart(bytes).map(|()| None);
        }
        let (index, offset) = self.locate(at, bytes.len())?;
        let follows_page = self.position == self.start(index + 1);
        self.position = at + bytes.len() as u64;
        if index < self.committed {
            return self.rewrite(at, offset, bytes).map(|()| None);
        }
        self.spool.write(at, bytes)?;
        if index == self.frames.len() {
            self.frames.push(Frame {
                is_page_first: offset > 0,
                ..Frame::default()
            });
        }
        let ends_frame = offset + bytes.len() == self.frame_size();
        self.frames[index].has_page |= ends_frame;
        if offset < FRAME_HEADER && offset + bytes.len() >= FRAME_HEADER {
            [self.frames[index].number, self.frames[index].commit] = self.pair(self.start(index))?;
        }
        let Frame {
            commit: pages,
            has_page,
            is_page_first,
            ..
        } = self.frames[index];
        if pages == 0 || !has_page {
            return Ok(None);
        }
        if is_page_first && !follows_page && !self.has_checksum(index)? {
            return Err(Failure::unknown("a commit is written in an unknown order"));
        }
        let is_complete = ends_frame || is_page_first;
        Ok(is_complete.then_some(Commit { last: index, pages }))
    }

    fn restart(&mut self, header: &[u8]) -> Result<()> {
        let page_size = word(header, 8) as usize;
        let is_valid = header.len() as u64 == WAL_HEADER
            && [word(header, 0), word(header, 4)] == FORMAT
            && page_size.is_power_of_two()
            && (512..=65_536).contains(&page_size);
        if !is_valid || self.has_missed_commit() {
            return Err(Failure::unknown("the WAL gets an unexpected header"));
        }
        self.clear();
        self.page_size = page_size;
        self.spool.write(0, header)
    }

    /// Returns the frame and the offset in it. With `psow=0`, SQLite splits a write where it syncs.
    fn locate(&self, at: u64, length: usize) -> Result<(usize, usize)> {
        let (size, behind) = (self.frame_size(), at.saturating_sub(WAL_HEADER) as usize);
        let (index, offset) = (behind / size, behind % size);
        let is_known = self.page_size > 0
            && at >= WAL_HEADER
            && index <= self.frames.len()
            && offset + length <= size
            && (offset == 0 || offset == FRAME_HEADER || at == self.position);
        is_known
            .then_some((index, offset))
            .ok_or_else(|| Failure::unknown(&format!("{length} bytes are written at byte {at} of the WAL")))
    }

    /// Accepts new salts and checksums for a replicated frame.
    fn rewrite(&mut self, at: u64, offset: usize, bytes: &[u8]) -> Result<()> {
        let before = self.read(at, bytes.len())?;
        let mut pairs = (offset..).zip(before.iter().zip(bytes));
        if pairs.any(|(offset, (old, new))| old != new && !(8..FRAME_HEADER).contains(&offset)) {
            return Err(Failure::unknown("a frame of the WAL changes after its commit"));
        }
        self.spool.write(at, bytes)
    }

    fn has_checksum(&self, index: usize) -> Result<bool> {
        let before = index
            .checked_sub(1)
            .map_or(WAL_HEADER - 8, |before| self.start(before) + 16);
        let frame = self.read(self.start(index), self.frame_size())?;
        let sum = checksum(checksum(self.pair(before)?, &frame[..8]), &frame[FRAME_HEADER..]);
        Ok(sum == [word(&frame, 16), word(&frame, 20)])
    }

    /// Passes the commit's pages to `take`. Of two with one number, the later one counts.
    pub(crate) fn pages(&self, commit: Commit, mut take: impl FnMut(u32, &[u8]) -> Result<()>) -> Result<()> {
        for index in self.committed..=commit.last {
            let frame = self.frames[index];
            if frame.number == 0 || !frame.has_page || (frame.commit != 0 && index < commit.last) {
                return Err(Failure::unknown("a commit follows an incomplete frame of the WAL"));
            }
            if frame.number <= commit.pages {
                take(frame.number, &self.page(index)?)?;
            }
        }
        Ok(())
    }

    /// Returns whether the commit only repeats the frame before it. With `psow=0`, SQLite fills a sector in this way.
    pub(crate) fn is_padding(&self, Commit { last, .. }: Commit) -> Result<bool> {
        // Every SQLite writes the header of such a frame first.
        let header = |index: usize| (self.frames[index].number, self.frames[index].commit);
        Ok(last == self.committed
            && last > 0
            && header(last) == header(last - 1)
            && self.page(last)? == self.page(last - 1)?)
    }

    /// Marks a commit as replicated, and returns the number of such frames.
    pub(crate) fn accept(&mut self, commit: Commit) -> u32 {
        self.committed = commit.last + 1;
        self.discard();
        self.committed as u32
    }

    /// Forgets the frames that are not replicated.
    pub(crate) fn discard(&mut self) {
        self.frames.truncate(self.committed);
    }

    /// Returns whether a commit frame has both of its parts, but got them in another order than before.
    pub(crate) fn has_missed_commit(&self) -> bool {
        self.frames[self.committed..]
            .iter()
            .any(|frame| frame.commit != 0 && frame.has_page)
    }

    fn page(&self, index: usize) -> Result<Vec<u8>> {
        self.read(self.start(index) + FRAME_HEADER as u64, self.page_size)
    }

    fn pair(&self, at: u64) -> Result<[u32; 2]> {
        self.read(at, 8).map(|bytes| [word(&bytes, 0), word(&bytes, 4)])
    }

    fn frame_size(&self) -> usize {
        FRAME_HEADER + self.page_size
    }

    fn start(&self, index: usize) -> u64 {
        WAL_HEADER + index as u64 * self.frame_size() as u64
    }
}

fn word(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |it| u32::from_be_bytes(*it))
}

/// Continues SQLite's checksum over `bytes`.
pub(crate) fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8]) -> [u32; 2] {
    for [one, other] in bytes.as_chunks::<4>().0.as_chunks::<2>().0 {
        first = first.wrapping_add(u32::from_ne_bytes(*one)).wrapping_add(second);
        second = second.wrapping_add(u32::from_ne_bytes(*other)).wrapping_add(first);
    }
    [first, second]
}
