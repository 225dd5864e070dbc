//! Exposes the codec of raft connections to vendor/glue/raft/page_deltas.c, which holds the loop lock during each call. The address
//! of a stream names its connection.

use std::ffi::c_void;
use std::ptr::{self, NonNull};
use std::slice;

use crate::boundary::{or_default, or_fail_node};
use dqlitepy_core::wire::link::codec::{Codec, LARGEST_ENTRIES, token_in};

/// Has the layout of `uv_buf_t`.
#[repr(C)]
struct Buffer {
    start: NonNull<u8>,
    size: usize,
}

impl Buffer {
    fn bytes(&self) -> &[u8] {
        // SAFETY: only the glue makes values of this type, and their bytes last for one call.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.size) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and the buffers of a call do not overlap.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.size) }
    }
}

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_codec_new() -> Option<Box<Codec>> {
    or_default(|| Some(Box::default()))
}

#[unsafe(no_mangle)]
extern "C" fn glue_codec_free(codec: Option<Box<Codec>>) {
    or_default(|| drop(codec));
}

/// Returns the `size` bytes that replace the message in these `n` buffers, until the next call. NULL: it is sent whole.
#[unsafe(no_mangle)]
extern "C" fn glue_codec_encode(
    codec: &mut Codec,
    stream: *const c_void,
    buffers: NonNull<Buffer>,
    n: usize,
    size: &mut usize,
) -> *const u8 {
    let message = or_fail_node(|| {
        // SAFETY: the glue passes so many buffers.
        let (head, entries) = unsafe { slice::from_raw_parts_mut(buffers.as_ptr(), n) }.split_first_mut()?;
        let message = codec.encode(stream.addr(), head.bytes_mut(), entries.iter().map(Buffer::bytes))?;
        *size = message.len();
        Some(message.as_ptr())
    });
    message.unwrap_or(ptr::null())
}

/// Returns true if the entries of a message with deltas may have this size.
#[unsafe(no_mangle)]
extern "C" fn glue_codec_allows(size: usize) -> bool {
    or_default(|| (1..=LARGEST_ENTRIES).contains(&size))
}

/// False: the connection must be closed.
#[unsafe(no_mangle)]
extern "C" fn glue_codec_decode(
    codec: &mut Codec,
    stream: *const c_void,
    message: &Buffer,
    entries: &mut Buffer,
) -> bool {
    or_default(|| {
        codec
            .decode(stream.addr(), message.bytes(), entries.bytes_mut())
            .is_some()
    })
}

/// 0: the header has no token.
#[unsafe(no_mangle)]
extern "C" fn glue_codec_token_in(header: &Buffer) -> u64 {
    or_default(|| token_in(header.bytes()).unwrap_or(0))
}

#[unsafe(no_mangle)]
extern "C" fn glue_codec_accept(codec: &mut Codec, token: u64) {
    or_default(|| codec.accept(token));
}

#[unsafe(no_mangle)]
extern "C" fn glue_codec_note_unsent(codec: &mut Codec, stream: *const c_void) {
    or_default(|| codec.note_unsent(stream.addr()));
}

#[unsafe(no_mangle)]
extern "C" fn glue_codec_close(codec: &mut Codec, stream: *const c_void) {
    or_default(|| codec.close(stream.addr()));
}
