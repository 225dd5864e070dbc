//! Recognizes the names of the journals and WALs of open replicated databases, which must not reach the file system.
//!
//! SQLite passes the same pointer for such a name each time, so its address identifies it.

use std::collections::BTreeSet;
use std::ffi::c_char;

use parking_lot::Mutex;

use crate::net::fork::PerProcess;

static ADDRESSES: PerProcess<Mutex<BTreeSet<usize>>> = PerProcess::new();

pub(super) fn add(names: [usize; 2]) {
    ADDRESSES.get().lock().extend(names);
}

pub(super) fn remove(names: [usize; 2]) {
    let mut addresses = ADDRESSES.get().lock();
    for name in names {
        addresses.remove(&name);
    }
}

pub(super) fn is_ours(name: *const c_char) -> bool {
    ADDRESSES.get().lock().contains(&name.addr())
}
