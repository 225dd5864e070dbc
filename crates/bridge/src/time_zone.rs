//! Looks up the offsets of a client's time zone for vendor/glue/connections/time_zones.c.

use std::slice;

use dqlitepy_core::wire::zone;

use crate::boundary::or_default;

/// # Safety
/// `bytes` is readable for `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_zone_offset(bytes: *const u8, size: usize, time: i64) -> i32 {
    // SAFETY: the caller's promise.
    or_default(|| zone::offset(unsafe { slice::from_raw_parts(bytes, size) }, time))
}
