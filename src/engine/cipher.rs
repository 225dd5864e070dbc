//! Gives the C glue code callbacks that encrypt and decrypt TLS connections (vendor/glue/connections/encrypted_streams.c).

use std::ffi::{c_uint, c_void};
use std::io::IoSlice;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::slice;

use super::sys;
use crate::tls::{Fault, SharedSession};

/// A callback for a connection that ended with a TLS error. It runs on the engine's event loop.
pub(crate) type Ended = Box<dyn Fn(&Fault) + Send>;

/// The TLS state of one connection, which C holds as an opaque pointer.
struct Cipher {
    session: SharedSession,
    ended: Option<Ended>,
}

static FUNCTIONS: sys::glue_session_functions = sys::glue_session_functions {
    receive: Some(receive),
    has_data: Some(has_data),
    read: Some(read),
    seal: Some(seal),
    has_more: Some(has_more),
    release: Some(release),
};

/// Wraps a TLS session for C, which frees it through `release`. `session` is None for an unencrypted connection.
pub(super) fn cipher(session: Option<SharedSession>, ended: Option<Ended>) -> sys::glue_cipher {
    let session = session.map_or(ptr::null_mut(), |session| {
        Box::into_raw(Box::new(Cipher { session, ended })).cast()
    });
    sys::glue_cipher {
        session,
        functions: &raw const FUNCTIONS,
    }
}

/// Frees a TLS session that `cipher` wrapped for C. Call it only if C has refused the connection, and so has not taken ownership.
pub(super) fn take_back(cipher: &sys::glue_cipher) {
    if !cipher.session.is_null() {
        // SAFETY: made by `cipher`, and nobody else has it.
        unsafe { release(cipher.session) };
    }
}

/// Calls `body` with the cipher. Returns `otherwise` if `body` panics, because a panic must not reach C.
///
/// # Safety
/// `data` came from `cipher` and was not released.
unsafe fn with<T>(data: *mut c_void, otherwise: T, body: impl FnOnce(&Cipher) -> T) -> T {
    // SAFETY: the caller's promise.
    let cipher = unsafe { &*data.cast::<Cipher>() };
    catch_unwind(AssertUnwindSafe(|| body(cipher))).unwrap_or(otherwise)
}

/// Feeds encrypted bytes from the socket to the TLS session. Returns false if the session has failed or ended.
///
/// # Safety
/// As for `with`; `bytes` are `size` readable bytes.
unsafe extern "C" fn receive(data: *mut c_void, bytes: *const u8, size: usize) -> bool {
    // SAFETY: the caller's promise.
    let bytes = unsafe { slice::from_raw_parts(bytes, size) };
    // SAFETY: the caller's promise.
    unsafe {
        with(data, false, |cipher| {
            let mut session = cipher.session.lock();
            if let Err(fault) = session.receive(bytes) {
                if let Some(ended) = &cipher.ended {
                    ended(&fault);
                }
                return false;
            }
            !session.has_ended()
        })
    }
}

/// Returns true if decrypted bytes are waiting to be read.
///
/// # Safety
/// As for `with`.
unsafe extern "C" fn has_data(data: *mut c_void) -> bool {
    // SAFETY: the caller's promise.
    unsafe { with(data, false, |cipher| cipher.session.lock().has_data()) }
}

/// Moves up to `room` decrypted bytes to `into`, and returns their number.
///
/// # Safety
/// As for `with`. `into` points to `room` bytes that nobody else uses.
unsafe extern "C" fn read(data: *mut c_void, into: *mut u8, room: usize) -> usize {
    // SAFETY: the caller's promise. The engine's buffers hold bytes that were never written; they are overwritten only.
    let into = unsafe { slice::from_raw_parts_mut(into, room) };
    // SAFETY: the caller's promise.
    unsafe { with(data, 0, |cipher| cipher.session.lock().read(into)) }
}

/// Encrypts `bufs`, and moves up to `room` bytes of pending TLS output to `into`. Returns the number of bytes moved.
///
/// # Safety
/// As for `with`. `bufs` points to `n` readable buffers, and `into` points to `room` bytes that nobody else uses.
unsafe extern "C" fn seal(data: *mut c_void, bufs: *const sys::iovec, n: c_uint, into: *mut u8, room: usize) -> usize {
    let bufs = if n == 0 {
        &[]
    } else {
        // SAFETY: the caller's promise, and IoSlice has the layout of an iovec.
        unsafe { slice::from_raw_parts(bufs.cast::<IoSlice<'_>>(), n as usize) }
    };
    // SAFETY: the caller's promise; the bytes are written only.
    let into = unsafe { slice::from_raw_parts_mut(into, room) };
    // SAFETY: the caller's promise.
    unsafe {
        with(data, 0, |cipher| {
            let mut session = cipher.session.lock();
            session.write_vectored(bufs);
            session.send_into(into)
        })
    }
}

/// Returns true if the TLS session has more output to send.
///
/// # Safety
/// As for `with`.
unsafe extern "C" fn has_more(data: *mut c_void) -> bool {
    // SAFETY: the caller's promise.
    unsafe { with(data, false, |cipher| cipher.session.lock().wants_to_send()) }
}

/// Frees the `Cipher` that `data` points to.
///
/// # Safety
/// As for `with`. `data` is not used after this call.
unsafe extern "C" fn release(data: *mut c_void) {
    // SAFETY: the caller's promise.
    let cipher = unsafe { Box::from_raw(data.cast::<Cipher>()) };
    let _ = catch_unwind(AssertUnwindSafe(|| drop(cipher)));
}
