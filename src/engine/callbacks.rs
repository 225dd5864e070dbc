//! Forwards callbacks from the C engine to the Rust node that runs it (its `Owner`), and keeps panics from unwinding into C.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::os::fd::IntoRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::boundary::or_default;
use super::owner::{Owner, Piece, Progress, Reach, Stage, Start};
use super::store::Storage;
use super::{cipher, sys, temporary_files, write_text};
use crate::error::{Error, Kind};
use crate::monitoring::Monitor;
use crate::raft_log::survey;
use crate::store::Store;

/// The state that the C code reaches through the `data` argument of its callbacks.
pub(super) struct Callbacks {
    pub(super) extensions: super::extensions::Extensions,
    pub(super) owner: Arc<dyn Owner>,
    /// The error that `Owner::prepare` returned. It is kept on the Rust side, because passing it through C would lose its `Kind`.
    pub(super) refusal: Mutex<Option<Error>>,
    pub(super) lost: AtomicBool,
    /// A guard that lets SQLite use the data directory for temporary files. The guard must not be dropped while the engine's
    /// threads run.
    pub(super) _temporary_files: temporary_files::Fallback,
    pub(super) address: String,
    pub(super) snapshot_failures: AtomicU64,
    pub(super) storage: Arc<Storage>,
    pub(super) monitor: Arc<Monitor>,
}

/// Closes the node's page store and drops `callbacks`. If the node has failed, leaks `callbacks` instead of dropping them, because
/// the node's background jobs may still call them.
pub(super) fn forget_if_lost(callbacks: Box<Callbacks>) {
    callbacks.storage.close();
    if callbacks.lost.load(Ordering::Acquire) {
        Box::leak(callbacks);
    }
}

/// Casts the `data` argument of a C callback back to the node's `Callbacks`.
///
/// # Safety
/// `data` is the pointer that `Engine::start` passed to C. The C code calls back only between the node's start and the end of
/// `Engine::stop`. A failed node may call back later, but its callbacks are leaked and so remain valid.
pub(super) unsafe fn callbacks<'a>(data: *mut c_void) -> &'a Callbacks {
    // SAFETY: as above.
    unsafe { &*data.cast::<Callbacks>() }
}

pub(super) unsafe extern "C" fn prepare(data: *mut c_void, reason: *mut c_char, size: usize) -> sys::glue_decision {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let prepare = || {
        let start = callbacks.owner.prepare()?;
        callbacks.storage.open_files().map(|()| start)
    };
    let decided = catch_unwind(AssertUnwindSafe(prepare))
        .unwrap_or_else(|_| Err(Error::new(Kind::Internal, "preparing the data directory panicked")));
    match decided {
        Ok(Start::AsIs) => sys::GLUE_START,
        Ok(Start::Bootstrap) => sys::GLUE_BOOTSTRAP,
        Ok(Start::Alone) => sys::GLUE_ALONE,
        Err(error) => {
            // SAFETY: the glue passes a buffer of `size` bytes.
            write_text(error.message(), unsafe { std::slice::from_raw_parts_mut(reason, size) });
            *callbacks.refusal.lock() = Some(error);
            sys::GLUE_REFUSE
        }
    }
}

pub(super) unsafe extern "C" fn connect(
    data: *mut c_void,
    address: *const c_char,
    fd: *mut c_int,
    copy: *mut c_int,
    cipher: *mut sys::glue_cipher,
    cluster: *mut u64,
) -> sys::glue_reach {
    // SAFETY: see `callbacks`; the glue passes a string, and places for two descriptors, a cipher and a word.
    let (callbacks, address) = unsafe { (callbacks(data), CStr::from_ptr(address)) };
    let connected = catch_unwind(AssertUnwindSafe(|| {
        address.to_str().map(|address| callbacks.owner.connect(address))
    }));
    match connected {
        Ok(Ok(Reach::Connected(dialled))) => {
            // SAFETY: as above; the engine and the glue own what is written here.
            unsafe {
                fd.write(dialled.socket.into_raw_fd());
                copy.write(dialled.copy.map_or(-1, IntoRawFd::into_raw_fd));
                cipher.write(cipher::cipher(dialled.session, dialled.ended));
                cluster.write(dialled.cluster);
            }
            sys::GLUE_REACHED
        }
        Ok(Ok(Reach::Refused)) => sys::GLUE_REFUSED,
        _ => sys::GLUE_UNREACHED,
    }
}

pub(super) unsafe extern "C" fn lost(data: *mut c_void, reason: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, reason) = unsafe { (callbacks(data), CStr::from_ptr(reason)) };
    callbacks.lost.store(true, Ordering::Release);
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.lost(&reason.to_string_lossy())));
}

pub(super) unsafe extern "C" fn progress(data: *mut c_void, progress: *const sys::glue_progress) {
    // SAFETY: see `callbacks`; the glue passes a whole struct.
    let (callbacks, told) = unsafe { (callbacks(data), &*progress) };
    let stage = match told.stage {
        sys::GLUE_SENDING => Stage::Sending(told.peer),
        sys::GLUE_FAILED => Stage::Failed(told.peer),
        sys::GLUE_BROKEN_OFF => Stage::BrokenOff(told.peer),
        sys::GLUE_INSTALLING => Stage::Installing(told.peer),
        sys::GLUE_FOLLOWING => Stage::Following(told.peer),
        sys::GLUE_CAUGHT_UP => Stage::CaughtUp(told.peer),
        sys::GLUE_RECEIVING => Stage::Receiving,
        _ => Stage::Installed,
    };
    let progress = Progress {
        stage,
        done: told.done,
        total: told.total,
    };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.progress(&progress)));
}

pub(super) unsafe extern "C" fn whole(data: *mut c_void, piece: *const sys::glue_piece) -> bool {
    // SAFETY: see `callbacks`; the glue passes a whole struct.
    let (callbacks, raw) = unsafe { (callbacks(data), &*piece) };
    let bytes = if raw.bytes.is_null() {
        &[]
    } else {
        // SAFETY: the glue passes so many readable bytes.
        unsafe { std::slice::from_raw_parts(raw.bytes, raw.size) }
    };
    let piece = match raw.kind {
        sys::GLUE_MESSAGE => Piece::Message(raw.type_, bytes),
        sys::GLUE_ENTRY => Piece::Entry(raw.type_, bytes),
        _ => Piece::Snapshot(bytes),
    };
    let check = || {
        if raw.kind == sys::GLUE_MESSAGE {
            callbacks.monitor.hear(raw.peer);
        }
        callbacks.owner.is_whole(raw.peer, piece)
    };
    catch_unwind(AssertUnwindSafe(check)).unwrap_or(false)
}

pub(super) unsafe extern "C" fn left_out(data: *mut c_void, peer: u64, what: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, what) = unsafe { (callbacks(data), CStr::from_ptr(what)) };
    let _ = catch_unwind(AssertUnwindSafe(|| {
        callbacks.owner.left_out(peer, &what.to_string_lossy());
    }));
}

pub(super) unsafe extern "C" fn applied(data: *mut c_void, index: u64, database: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string or NULL.
    let (callbacks, database) = unsafe { (callbacks(data), (!database.is_null()).then(|| CStr::from_ptr(database))) };
    let _ = catch_unwind(AssertUnwindSafe(|| {
        let database = database.map(CStr::to_string_lossy);
        callbacks.owner.applied(index, database.as_deref());
    }));
}

pub(super) unsafe extern "C" fn restored(data: *mut c_void, index: u64) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.restored(index)));
}

pub(super) unsafe extern "C" fn database_version(data: *mut c_void, database: *const c_char) -> u64 {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, database) = unsafe { (callbacks(data), CStr::from_ptr(database)) };
    let ask = || callbacks.owner.database_version(&database.to_string_lossy());
    // The highest version tells the client that the database may have changed at any time.
    catch_unwind(AssertUnwindSafe(ask)).ok().flatten().unwrap_or(u64::MAX)
}

pub(super) unsafe extern "C" fn yields_to(data: *mut c_void, voter: u64, is_return: bool) -> bool {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    catch_unwind(AssertUnwindSafe(|| callbacks.owner.yields_to(voter, is_return))).unwrap_or(false)
}

pub(super) unsafe extern "C" fn changed(data: *mut c_void) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.changed()));
}

pub(super) unsafe extern "C" fn profile(
    data: *mut c_void,
    is_note: bool,
    writes: bool,
    into: *mut u8,
    room: usize,
) -> usize {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let encode = || match is_note {
        true => callbacks.owner.note(writes),
        false => callbacks.owner.profile(),
    };
    let profile = catch_unwind(AssertUnwindSafe(encode)).unwrap_or_default();
    if profile.len() > room {
        return 0;
    }
    // SAFETY: the glue passes a buffer of `room` bytes, and the profile is no longer.
    unsafe { ptr::copy_nonoverlapping(profile.as_ptr(), into, profile.len()) };
    profile.len()
}

pub(super) unsafe extern "C" fn answered(data: *mut c_void, size: usize, failed: bool) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.answered(size, failed)));
}

/// Passes an encoded raft configuration to `Owner::add_voters`. Returns false on failure.
///
/// # Safety
/// `bytes` points to `size` bytes.
// SAFETY: no other code defines this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_owner_add_voters(node: Option<&Callbacks>, bytes: *const u8, size: usize) -> bool {
    let Some(node) = node.filter(|_| size > 0) else {
        return true;
    };
    // SAFETY: the caller's promise.
    let bytes = unsafe { std::slice::from_raw_parts(bytes, size) };
    let add = || survey::configuration(bytes).is_none_or(|members| node.owner.add_voters(&members).is_ok());
    catch_unwind(AssertUnwindSafe(add)).unwrap_or(false)
}

/// Returns the node's storage as a raw `Arc` pointer, or NULL on failure. `glue_store_close` releases the pointer. If `node` is
/// NULL, as in benches/engine.rs, creates an in-memory store without a memory limit.
// SAFETY: the C code defines no function whose name begins with glue_store_.
#[unsafe(no_mangle)]
extern "C" fn glue_store_open(node: Option<&Callbacks>) -> *const Storage {
    or_default(|| {
        let bare = || Store::new(None).ok().map(Storage::bare);
        let storage = node.map(|node| Arc::clone(&node.storage)).or_else(bare);
        storage.map_or(ptr::null(), Arc::into_raw)
    })
}
