//! Tells whether the process that has written a file of the store still runs on this host.

use std::fs;
use std::hash::{BuildHasher, RandomState};

use rustix::io::Errno;
use rustix::process::{Pid, getpid, test_kill_process};
use twox_hash::XxHash3_64;

/// Returns a number that processes share if they see each other's process ids.
pub(super) fn this_host() -> u64 {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    match (boot, fs::read_link("/proc/self/ns/pid")) {
        (Ok(boot), Ok(namespace)) => XxHash3_64::oneshot(format!("{boot}{}", namespace.display()).as_bytes()),
        _ => RandomState::new().hash_one(0),
    }
}

/// Whether another process of this host has the id `pid`. Our own id does not count, because a restarted process may get the id
/// of its killed predecessor.
pub(super) fn is_other_process(pid: i32) -> bool {
    let other = Pid::from_raw(pid.max(0)).filter(|pid| *pid != getpid());
    other.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
}
