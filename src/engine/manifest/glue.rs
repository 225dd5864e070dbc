//! Exposes `Recorder` to the C code. The recorder maintains the file `manifest`, which describes Raft's files.
//!
//! The C code passes only pointers that are valid during the call. It is therefore sound to declare these parameters as
//! references.

use std::ffi::{CStr, OsStr, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use super::Vote;
use super::recorder::Recorder;
use crate::engine::boundary::or_default;

/// Reads the file. The caller holds the directory's lock. Returns NULL on failure.
// SAFETY: no other symbol begins with glue_manifest_.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_open(dir: *const c_char) -> Option<Box<Recorder>> {
    // SAFETY: the glue passes a string.
    let dir = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(dir) }.to_bytes()));
    or_default(|| Some(Box::new(Recorder::open(dir))))
}

/// Waits until the last facts are written. NULL is allowed.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_free(recorder: Option<Box<Recorder>>) {
    or_default(|| recorder.iter().for_each(|recorder| recorder.close(true)));
}

/// For a failed node: ends the recorder's thread without waiting, and frees nothing. NULL is allowed.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_abandon(recorder: Option<&Recorder>) {
    or_default(|| recorder.iter().for_each(|recorder| recorder.close(false)));
}

/// True: this library has written all open segments.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_is_current(recorder: &Recorder) -> bool {
    or_default(|| recorder.is_current())
}

/// `segment` ends with its last whole batch. False: the node wrote other entries. After the start it always returns true.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_load_segment(recorder: &Recorder, first: u64, segment: *const u8, size: usize) -> bool {
    // SAFETY: the glue passes `size` bytes.
    let segment = unsafe { slice::from_raw_parts(segment, size) };
    or_default(|| recorder.load_segment(first, segment))
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_load_snapshot(recorder: &Recorder, index: u64) {
    or_default(|| recorder.load_snapshot(index));
}

/// True: the entries from `first` to `last` were on the disk, and were not loaded.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_misses(recorder: &Recorder, first: &mut u64, last: &mut u64) -> bool {
    or_default(|| recorder.missing().map(|missing| (*first, *last) = missing).is_some())
}

/// Ends the start, when all loaded segments are closed. `last` is raft's last index.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_begin(recorder: &Recorder, last: u64, has_entries: bool) {
    or_default(|| recorder.begin(last, has_entries));
}

/// Does no I/O. `first` is the first index of the segment open-`open`, and `last` that of the last entry in `batches`.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_log_written(
    recorder: &Recorder,
    open: u64,
    first: u64,
    last: u64,
    batches: *const u8,
    size: usize,
    begins_segment: bool,
) {
    // SAFETY: the glue passes `size` bytes.
    let batches = unsafe { slice::from_raw_parts(batches, size) };
    or_default(|| recorder.log_written(open, first, last, batches, begins_segment));
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_snapshot_written(recorder: &Recorder, index: u64) {
    or_default(|| recorder.snapshot_written(index));
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_vote_written(recorder: &Recorder, version: u64, term: u64, voted_for: u64) {
    let vote = Vote {
        version,
        term,
        voted_for,
    };
    or_default(|| recorder.vote_written(vote));
}

/// Call it before the entries from `index` on are removed. Waits for the disk. False: they must stay.
// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_manifest_forget_from(recorder: &Recorder, index: u64) -> bool {
    or_default(|| recorder.forget_from(index).is_ok())
}
