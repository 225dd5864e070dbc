//! Reads and writes the wire protocol's primitive fields: integers, texts and blobs. [protocol 3]
//!
//! Padding is always computed from the length of the field itself, never from a position, so that a
//! message may be appended at any offset of a buffer.

use std::fmt;

/// The error for a message whose body does not match the layout of its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed {
    /// The name of the field that is missing or invalid.
    pub what: &'static str,
    /// How much of the body had been read, in bytes.
    pub at: usize,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is cut off or not valid at byte {} of the body",
            self.what, self.at
        )
    }
}

/// A reader over a message body. A failed read discards the remaining bytes, so that no later read decodes misaligned data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a> {
    len: usize,
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) fn new(body: &'a [u8]) -> Self {
        Self {
            len: body.len(),
            rest: body,
        }
    }

    /// Creates a cursor at `position` in a body. It is empty if the position is past the end.
    #[inline]
    pub(super) fn at(body: &'a [u8], position: usize) -> Self {
        Self {
            len: body.len(),
            rest: body.get(position..).unwrap_or_default(),
        }
    }

    #[inline]
    pub(super) fn position(&self) -> usize {
        self.len - self.rest.len()
    }

    #[inline]
    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[cold]
    #[inline(never)]
    pub(super) fn malformed<T>(&mut self, what: &'static str) -> Result<T, Malformed> {
        let at = self.position();
        self.rest = &[];
        Err(Malformed { what, at })
    }

    #[inline]
    pub(super) fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        let Some((word, rest)) = self.rest.split_first_chunk() else {
            return self.malformed(what);
        };
        self.rest = rest;
        Ok(u64::from_le_bytes(*word))
    }

    pub(super) fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        let Some((half, rest)) = self.rest.split_first_chunk() else {
            return self.malformed(what);
        };
        self.rest = rest;
        Ok(u32::from_le_bytes(*half))
    }

    /// Reads `count` bytes. The count comes from the peer and may have any value.
    #[inline]
    pub(super) fn bytes(&mut self, count: u64, what: &'static str) -> Result<&'a [u8], Malformed> {
        let split = usize::try_from(count).ok();
        let Some((bytes, rest)) = split.and_then(|n| self.rest.split_at_checked(n)) else {
            return self.malformed(what);
        };
        self.rest = rest;
        Ok(bytes)
    }

    /// Reads a NUL-terminated text and returns it without the NUL. Padding to a multiple of 8 bytes must follow, with any
    /// content.
    #[inline]
    pub(super) fn text(&mut self, what: &'static str) -> Result<&'a [u8], Malformed> {
        let Some(len) = first_nul(self.rest) else {
            return self.malformed(what);
        };
        // The NUL belongs to the padded size, so a text of 8 bytes takes two words.
        let Some((padded, rest)) = self.rest.split_at_checked((len / 8 + 1) * 8) else {
            return self.malformed(what);
        };
        self.rest = rest;
        Ok(&padded[..len])
    }

    /// Reads a length-prefixed blob. The padding's content is ignored, because the server does not zero it.
    #[inline]
    pub(super) fn blob(&mut self, what: &'static str) -> Result<&'a [u8], Malformed> {
        let len = self.u64(what)?;
        let padded = len.checked_next_multiple_of(8).unwrap_or(u64::MAX);
        let padded = self.bytes(padded, what)?;
        // The length is at most that of `padded`, which fits the address space.
        Ok(&padded[..len as usize])
    }
}

/// Returns the position of the first NUL byte. It checks the first few 8-byte words inline, because most texts are too short to
/// benefit from a vectorised search.
#[inline]
fn first_nul(bytes: &[u8]) -> Option<usize> {
    const NEAR: usize = 8;
    const ONES: u64 = u64::MAX / 0xff;
    let (words, _) = bytes.as_chunks::<8>();
    for (at, word) in words.iter().take(NEAR).enumerate() {
        let word = u64::from_le_bytes(*word);
        // The high bit of each byte that is zero; above the first such byte a borrow may set others.
        let nuls = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if nuls != 0 {
            return Some(at * 8 + nuls.trailing_zeros() as usize / 8);
        }
    }
    let far = bytes.len().min(NEAR * 8);
    memchr::memchr(0, &bytes[far..]).map(|at| far + at)
}

/// Appends a message header with a placeholder length. Returns the header's offset, to be passed to [`finish`]. [protocol 2]
pub(super) fn begin(kind: u8, schema: u8, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind, schema, 0, 0]);
    start
}

/// Fills in the length field of the message header at offset `start`. The message extends to the end of `out`. The caller must
/// ensure that the message is not too long for dqlite's C code.
pub(super) fn finish(start: usize, out: &mut [u8]) {
    let words = (out.len() - start) / 8 - 1;
    let words = u32::try_from(words).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&words.to_le_bytes());
}

pub(super) fn put_u64(value: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&value.to_le_bytes());
}

pub(super) fn put_u32(value: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a text with its NUL and padding. The caller must ensure that the text contains no NUL, which would shift all
/// later fields.
pub(super) fn put_text(text: &[u8], out: &mut Vec<u8>) {
    debug_assert!(!text.contains(&0), "a text cannot carry a NUL");
    out.extend_from_slice(text);
    pad(8 - text.len() % 8, out);
}

pub(super) fn put_blob(blob: &[u8], out: &mut Vec<u8>) {
    put_u64(blob.len() as u64, out);
    out.extend_from_slice(blob);
    pad(blob.len().wrapping_neg() % 8, out);
}

/// Appends `count` zero bytes, 8 at most.
pub(super) fn pad(count: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&[0; 8][..count]);
}
