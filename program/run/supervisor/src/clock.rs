//! Reads the clock of leases. Unlike `Instant`, it counts the time that a host is suspended, and processes can compare its readings.

use std::time::Duration;

#[allow(unsafe_code)]
pub(super) fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the function writes only that struct. It cannot fail, because every supported kernel has this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}
