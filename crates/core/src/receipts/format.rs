//! Encodes and decodes receipts. A receipt is the result of a write, kept in case the client loses the response. Receipts are
//! appended after the database pages in a Raft log entry. Releases that do not know receipts ignore those trailing bytes.

const MARK: u32 = u32::from_le_bytes(*b"rcpt");
const WORD: usize = 8;
/// The encoded size in bytes of a receipt (the stored result of a write), excluding its payload of rows or error text.
const FIXED: usize = 5 * WORD;
/// The sentinel value of the length field that marks a receipt's payload as too large to store.
const LOST: u32 = u32::MAX;

/// The result of a write request that committed a transaction. It is kept in case the client loses the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt<'a> {
    /// The random id that the leader assigned to the client connection that sent the write.
    pub writer: u64,
    /// The sequence number of the write request on its client connection.
    pub request: u64,
    pub last_rowid: i64,
    pub changes: u64,
    /// SQLite's extended result code. It can be an error, because INSERT OR FAIL commits even when it fails.
    pub code: u32,
    /// The error message, or a query's encoded rows (the response body without its end marker). None if the rows were too large
    /// to store.
    pub payload: Option<&'a [u8]>,
}

fn word(bytes: &mut &[u8]) -> Option<u64> {
    let (word, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*word))
}

impl<'a> Receipt<'a> {
    pub fn size(&self) -> usize {
        FIXED + self.payload.unwrap_or_default().len().next_multiple_of(WORD)
    }

    /// Encodes this receipt (the stored result of a write) into `out`, which must be exactly `self.size()` bytes long.
    pub fn write(&self, out: &mut [u8]) {
        let length = self.payload.map_or(LOST, |payload| payload.len() as u32);
        let last = u64::from(self.code) | u64::from(length) << 32;
        let words = [
            self.writer,
            self.request,
            self.last_rowid.cast_unsigned(),
            self.changes,
            last,
        ];
        let (fixed, rest) = out.split_at_mut(FIXED);
        fixed.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        let (payload, padding) = rest.split_at_mut(self.payload.unwrap_or_default().len());
        payload.copy_from_slice(self.payload.unwrap_or_default());
        padding.fill(0);
    }

    /// Decodes a receipt from the start of `bytes`, and advances `bytes` past it. Returns None if the input is truncated.
    pub fn read(bytes: &mut &'a [u8]) -> Option<Self> {
        let (writer, request, last_rowid, changes) = (word(bytes)?, word(bytes)?, word(bytes)?, word(bytes)?);
        let last = word(bytes)?;
        let length = Some((last >> 32) as u32).filter(|length| *length != LOST);
        let (padded, rest) = bytes.split_at_checked((length.unwrap_or(0) as usize).next_multiple_of(WORD))?;
        *bytes = rest;
        Some(Self {
            writer,
            request,
            last_rowid: last_rowid.cast_signed(),
            changes,
            code: last as u32,
            payload: length.map(|length| &padded[..length as usize]),
        })
    }
}

pub fn trailer_size<'a>(receipts: impl Iterator<Item = Receipt<'a>>) -> usize {
    WORD + receipts.map(|receipt| receipt.size()).sum::<usize>()
}

/// Encodes `receipts` (the results of writes) as the trailer that follows the database pages in a Raft log entry. `out` must be
/// `trailer_size` bytes long. The first 8 bytes of `out` receive the magic number `MARK` and the number of receipts.
pub fn write_trailer<'a>(receipts: impl ExactSizeIterator<Item = Receipt<'a>>, out: &mut [u8]) {
    let (head, mut out) = out.split_at_mut(WORD);
    head.copy_from_slice(&(u64::from(MARK) | (receipts.len() as u64) << 32).to_le_bytes());
    for receipt in receipts {
        let (own, rest) = out.split_at_mut(receipt.size());
        receipt.write(own);
        out = rest;
    }
}

/// Calls `take` with each receipt (stored result of a write) in `command`, the payload of a Raft log entry. Returns None if the
/// entry is malformed.
pub(super) fn read_command<'a>(command: &'a [u8], mut take: impl FnMut(Receipt<'a>)) -> Option<()> {
    let mut rest = trailer(command)?;
    if rest.is_empty() {
        return Some(());
    }
    let head = word(&mut rest).filter(|head| *head as u32 == MARK)?;
    for _ in 0..head >> 32 {
        take(Receipt::read(&mut rest)?);
    }
    Some(())
}

/// Returns the number of receipts in `command`, or 0 if it is malformed.
pub fn count_in(command: &[u8]) -> usize {
    let mut count = 0;
    read_command(command, |_| count += 1).map_or(0, |()| count)
}

/// Returns the bytes after the last database page in a Raft log entry's payload, or None if the payload is malformed. The payload
/// is parsed from its start, because a search from the end could mistake the content of a page for receipts.
fn trailer(command: &[u8]) -> Option<&[u8]> {
    /// The Raft command types that commit a transaction: 2 holds a whole transaction, and 6 the last part of a large one.
    const COMMITS: [u8; 2] = [2, 6];
    let (header, rest) = command.split_first_chunk::<WORD>()?;
    if !COMMITS.contains(&header[1]) {
        return Some(&[]);
    }
    let name = rest.iter().position(|byte| *byte == 0)?;
    // Two words follow the database's name: an unused id, and the mark of a commit.
    let mut rest = rest.get((name + 1).next_multiple_of(WORD) + 2 * WORD..)?;
    let sizes = word(&mut rest)?;
    let (pages, page_size) = (sizes as u32 as usize, (sizes >> 32) as u16 as usize);
    rest.get(pages.checked_mul(WORD + page_size)?..)
}
