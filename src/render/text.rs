//! Provides an output buffer that is fast for many small appends.

/// A growing byte buffer. The text is `bytes[..len]`. The rest of the vector is already initialised, so that most writes are
/// plain stores without a function call.
#[derive(Default)]
pub(super) struct Text {
    bytes: Vec<u8>,
    len: usize,
    /// Whether an allocation has failed, which makes the content invalid.
    cut: bool,
}

/// The number of bytes of spare capacity that are zero-initialized at a time. The step is small, so that the bytes are still in
/// the CPU cache when they are overwritten.
const STEP: usize = 16 << 10;

/// The minimum capacity of the buffer, in bytes. It is large enough that a short text needs only one allocation.
const FIRST: usize = 64;

/// Once the text is longer than this many bytes, the buffer grows to at least `LARGE` bytes in one step. That is faster, because
/// the allocator can extend a buffer of `LARGE` bytes without copying it, and backs it with huge pages.
const LONG: usize = 256 << 10;
const LARGE: usize = 1 << 20;

/// The extra bytes that `can_take` reserves for the JSON array's closing bracket and a terminating NUL.
const END: usize = 16;

impl Text {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn from(start: &[u8]) -> Self {
        let mut text = Self::default();
        text.put(start);
        text
    }

    /// Reserves room for about `size` bytes as an optimization. An allocation failure is ignored.
    pub(super) fn expect(&mut self, size: usize) {
        // Without the memory it is made in steps.
        let _ = self.bytes.try_reserve(size.max(FIRST));
    }

    /// Tries to reserve room for `more` additional bytes, and returns false if memory runs out. While both `more` and the buffer
    /// are smaller than `LARGE`, this reserves nothing and returns true.
    pub(super) fn can_take(&mut self, more: usize) -> bool {
        let missing = (self.len + more + END).saturating_sub(self.bytes.len());
        let short = more < LARGE && self.bytes.capacity() < LARGE;
        short || self.bytes.try_reserve(missing).is_ok() || self.bytes.try_reserve_exact(missing).is_ok()
    }

    #[inline]
    pub(super) fn put(&mut self, piece: &[u8]) {
        copy(self.next(piece.len()), piece);
    }

    #[inline]
    pub(super) fn push(&mut self, byte: u8) {
        self.next(1)[0] = byte;
    }

    /// Appends `size` bytes and returns them for the caller to overwrite.
    #[inline]
    pub(super) fn next(&mut self, size: usize) -> &mut [u8] {
        if self.len + size > self.bytes.len() {
            self.make_room(size);
        }
        let (start, end) = (self.len, self.len + size);
        self.len = end;
        &mut self.bytes[start..end]
    }

    #[cold]
    #[inline(never)]
    fn make_room(&mut self, piece: usize) {
        let mut end = self.len + piece;
        if end > self.bytes.capacity() {
            let (size, had) = (end.max(if end > LONG { LARGE } else { FIRST }), self.bytes.len());
            if self.bytes.try_reserve(size - had).is_err() && self.bytes.try_reserve_exact(end - had).is_err() {
                // The rest goes over what is there, which `can_take` has made larger than any piece.
                (self.cut, self.len, end) = (true, 0, piece);
            }
        }
        let room = (end + STEP).min(self.bytes.capacity()).max(end).max(self.bytes.len());
        self.bytes.resize(room, 0);
    }

    pub(super) fn cut(&mut self) {
        self.cut = true;
    }

    pub(super) fn is_cut(&self) -> bool {
        self.cut
    }

    pub(super) fn byte_mut(&mut self, at: usize) -> Option<&mut u8> {
        self.bytes[..self.len].get_mut(at)
    }

    pub(super) fn into_vec(mut self) -> Vec<u8> {
        self.bytes.truncate(self.len);
        self.bytes
    }
}

/// Like `to.copy_from_slice(from)`, but avoids the `memcpy` call for up to 16 bytes. Most values are that short.
#[inline(always)]
pub(super) fn copy(to: &mut [u8], from: &[u8]) {
    match from.len() {
        17.. => to.copy_from_slice(from),
        8.. => ends::<8>(to, from),
        4.. => ends::<4>(to, from),
        2.. => ends::<2>(to, from),
        1 => to[0] = from[0],
        0 => {}
    }
}

/// Copies a slice of N to 2N bytes with two fixed-size copies, of its first and its last N bytes. The two may overlap.
#[inline(always)]
fn ends<const N: usize>(to: &mut [u8], from: &[u8]) {
    if let (Some(start), Some(end)) = (from.first_chunk::<N>(), from.last_chunk::<N>()) {
        let at = to.len() - N;
        to[..N].copy_from_slice(start);
        to[at..].copy_from_slice(end);
    }
}
