//! Decompresses a snapshot as a stream, using the same LZ4 library as dqlite's C code.

use std::io::{self, BufRead, ErrorKind, Read};
use std::ptr;

use lz4_sys::{
    LZ4F_VERSION, LZ4F_createDecompressionContext, LZ4F_decompress, LZ4F_freeDecompressionContext, LZ4F_getErrorName,
    LZ4F_isError, LZ4FDecompressionContext,
};

/// A reader that decompresses one LZ4 frame. It verifies the checksum at the end of the frame. Corrupt input gives an
/// `InvalidData` or `UnexpectedEof` error.
pub(crate) struct Decompressor<R> {
    input: R,
    context: LZ4FDecompressionContext,
    has_ended: bool,
}

impl<R: BufRead> Decompressor<R> {
    pub(crate) fn new(input: R) -> io::Result<Self> {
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
