//! Looks up the offsets of a client's time zone, and delays forks, for vendor/glue/connections/time_zones.c.

use std::ffi::c_void;
use std::slice;

use dqlitepy_core::wire::zone;
use dqlitepy_os::fork::delay_forks;

use crate::boundary::or_default;

/// # Safety
/// `bytes` is readable for `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_zone_offset(bytes: *const u8, size: usize, time: i64) -> i32 {
    // SAFETY: the caller's promise.
    or_default(|| zone::offset(unsafe { slice::from_raw_parts(bytes, size) }, time))
}

/// Calls localtime_r or gmtime_r. Both take the C library's lock of the zone, for which a forked child would wait forever.
///
/// # Safety
/// `parts` points to a writable `struct tm`.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_zone_parts(time: i64, is_local: bool, parts: *mut c_void) -> bool {
    let convert = if is_local { libc::localtime_r } else { libc::gmtime_r };
    // SAFETY: the caller's promise.
    or_default(|| delay_forks(|| !unsafe { convert(&time, parts.cast()) }.is_null()))
}
