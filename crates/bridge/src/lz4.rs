//! Compresses and decompresses a snapshot as a stream, using the same LZ4 library as dqlite's C code.

use std::io::{self, BufRead, ErrorKind, Read};
use std::ptr;

use lz4_sys::{
    ContentChecksum, LZ4F_VERSION, LZ4F_compressBegin, LZ4F_compressBound, LZ4F_compressEnd, LZ4F_compressUpdate,
    LZ4F_createCompressionContext, LZ4F_createDecompressionContext, LZ4F_decompress, LZ4F_freeCompressionContext,
    LZ4F_freeDecompressionContext, LZ4F_getErrorName, LZ4F_isError, LZ4FCompressionContext, LZ4FDecompressionContext,
    LZ4FPreferences,
};

/// A reader that decompresses one LZ4 frame. It verifies the checksum at the end of the frame. Corrupt input gives an
/// `InvalidData` or `UnexpectedEof` error.
pub struct Decompressor<R> {
    input: R,
    context: LZ4FDecompressionContext,
    has_ended: bool,
}

impl<R: BufRead> Decompressor<R> {
    pub fn new(input: R) -> io::Result<Self> {
        let mut context = LZ4FDecompressionContext(ptr::null_mut());
        // SAFETY: the first function writes only the context, and the second one only compares a number.
        if unsafe { LZ4F_isError(LZ4F_createDecompressionContext(&mut context, LZ4F_VERSION)) } != 0 {
            return Err(ErrorKind::OutOfMemory.into());
        }
        Ok(Self {
            input,
            context,
            has_ended: false,
        })
    }
}

impl<R: BufRead> Read for Decompressor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended && !into.is_empty() {
            let input = self.input.fill_buf()?;
            let (mut written, mut taken) = (into.len(), input.len());
            // SAFETY: the context lives until `drop`, and both buffers have the sizes that are passed.
            let result = unsafe {
                LZ4F_decompress(
                    self.context,
                    into.as_mut_ptr(),
                    &mut written,
                    input.as_ptr(),
                    &mut taken,
                    ptr::null(),
                )
            };
            check(result)?;
            self.input.consume(taken);
            self.has_ended = result == 0;
            if written > 0 {
                return Ok(written);
            }
            if taken == 0 && !self.has_ended {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}

fn check(result: usize) -> io::Result<()> {
    // SAFETY: both functions take any number, and the name is a static string.
    let name = unsafe { (LZ4F_isError(result) != 0).then(|| std::ffi::CStr::from_ptr(LZ4F_getErrorName(result))) };
    match name {
        None => Ok(()),
        Some(name) if name == c"ERROR_allocation_failed" => Err(ErrorKind::OutOfMemory.into()),
        Some(_) => Err(ErrorKind::InvalidData.into()),
    }
}

impl<R> Drop for Decompressor<R> {
    fn drop(&mut self) {
        // SAFETY: `new` has created the context, and it is not used again.
        unsafe { LZ4F_freeDecompressionContext(self.context) };
    }
}

/// Compresses the pieces into one frame, and passes its bytes to `write`. dqlite needs the size in the frame's header.
pub fn compress<'a>(
    pieces: impl Iterator<Item = &'a [u8]> + Clone,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    const AT_ONCE: usize = 1 << 20;
    let (mut context, mut output) = (LZ4FCompressionContext(ptr::null_mut()), Vec::<u8>::new());
    // SAFETY: zeros are LZ4's default settings. Each call gets `room` bytes, which suffice for AT_ONCE, and has initialised as many
    // as it returns. The context lives until the last call.
    unsafe {
        let mut settings: LZ4FPreferences = std::mem::zeroed();
        settings.frame_info.content_checksum_flag = ContentChecksum::ChecksumEnabled;
        settings.frame_info.content_size = pieces.clone().map(|piece| piece.len() as u64).sum();
        let room = LZ4F_compressBound(AT_ONCE, &settings);
        output.try_reserve_exact(room)?;
        let to = output.as_mut_ptr();
        let mut emit = |size| check(size).and_then(|()| write(std::slice::from_raw_parts(to, size)));
        check(LZ4F_createCompressionContext(&mut context, LZ4F_VERSION))?;
        let written = emit(LZ4F_compressBegin(context, to, room, &settings)).and_then(|()| {
            for part in pieces.flat_map(|piece| piece.chunks(AT_ONCE)) {
                emit(LZ4F_compressUpdate(
                    context,
                    to,
                    room,
                    part.as_ptr(),
                    part.len(),
                    ptr::null(),
                ))?;
            }
            emit(LZ4F_compressEnd(context, to, room, ptr::null()))
        });
        LZ4F_freeCompressionContext(context);
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compressed(bytes: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        compress(bytes.chunks(999), |part| io::Write::write_all(&mut frame, part)).unwrap();
        frame
    }

    /// The last four bytes, which are the checksum, arrive on their own.
    fn decompressed(frame: &[u8]) -> io::Result<Vec<u8>> {
        let (input, mut bytes) = (io::BufReader::with_capacity(frame.len() - 4, frame), Vec::new());
        Decompressor::new(input)?.read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn a_checksum_behind_a_piece() {
        let bytes: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut frame = compressed(&bytes);
        assert!(decompressed(&frame).unwrap() == bytes);
        *frame.last_mut().unwrap() ^= 1;
        assert!(decompressed(&frame).is_err());
    }

    #[test]
    fn a_snapshot_of_more_than_it_says() {
        const HEADER: usize = 15;
        assert!(decompressed(&[&compressed(&[1; 8])[..HEADER], &compressed(&[1; 64])[HEADER..]].concat()).is_err());
    }
}
