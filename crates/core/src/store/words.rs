//! Encodes and decodes sequences of little-endian 64-bit words, for the store's own formats.

#[derive(Default)]
pub(super) struct Words(pub(super) Vec<u8>);

impl Words {
    pub(super) fn words(&mut self, words: impl IntoIterator<Item = u64>) {
        for word in words {
            self.0.extend_from_slice(&word.to_le_bytes());
        }
    }

    /// Appends the length of `bytes`, the bytes, and zeros up to a whole word.
    pub(super) fn blob(&mut self, bytes: &[u8]) {
        self.words([bytes.len() as u64]);
        self.0.extend_from_slice(bytes);
        self.0.resize(self.0.len().next_multiple_of(8), 0);
    }
}

/// A cursor over the remaining input. Each method returns None if the input ends too early.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    pub(super) fn word(&mut self) -> Option<u64> {
        self.bytes(8)?.try_into().ok().map(u64::from_le_bytes)
    }

    /// Reads a word whose value must fit into 32 bits.
    pub(super) fn half(&mut self) -> Option<u32> {
        self.word()?.try_into().ok()
    }

    pub(super) fn words<const N: usize>(&mut self) -> Option<[u64; N]> {
        let (words, _) = self.bytes(8 * N)?.as_chunks();
        Some(std::array::from_fn(|at| u64::from_le_bytes(words[at])))
    }

    pub(super) fn blob(&mut self) -> Option<&'a [u8]> {
        let length = self.half()? as usize;
        self.bytes(length.next_multiple_of(8))?.get(..length)
    }
}

/// A writer into a buffer whose size was computed beforehand.
pub(super) struct Room<'a> {
    bytes: &'a mut [u8],
    pub(super) size: usize,
}

impl<'a> Room<'a> {
    pub(super) fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, size: 0 }
    }

    /// Returns the next `N` bytes, for the caller to fill.
    pub(super) fn next<const N: usize>(&mut self) -> &mut [u8; N] {
        self.size += N;
        &mut self.bytes[self.size - N..].as_chunks_mut().0[0]
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.bytes[self.size..][..bytes.len()].copy_from_slice(bytes);
        self.size += bytes.len();
    }

    pub(super) fn words(&mut self, words: impl IntoIterator<Item = u64>) {
        for word in words {
            *self.next() = word.to_le_bytes();
        }
    }

    /// Appends a text with its NUL, and zeros up to a whole word.
    pub(super) fn text(&mut self, text: &[u8]) {
        self.bytes(text);
        self.bytes(&[0; 8][text.len() % 8..]);
    }
}
