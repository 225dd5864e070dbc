//! Replaces src/engine/visit/shared_state.rs, and keeps the state on the heap.

use std::cell::RefCell;
use std::ffi::c_void;
use std::slice;
use std::sync::atomic::Ordering::SeqCst;

use dqlitepy_core::pages::{DatabaseKey, Pending, PendingPages, Seen, SharedState};
use dqlitepy_core::store::{Backlog, Logged, Marker};

unsafe extern "C" {
    fn command_to_mark(command: *const u8, size: &mut usize) -> *const u8;
}

#[derive(Default)]
pub(crate) struct Publisher {
    state: SharedState,
    pending: PendingPages,
    marker: RefCell<Marker>,
}

/// A node's shared memory at one moment.
pub(crate) struct Sighting {
    pub(super) publisher: &'static Publisher,
    pub(super) has_ended: bool,
    pub(super) now: u64,
}

impl Sighting {
    pub(super) fn look(self, database: DatabaseKey) -> Option<(&'static PendingPages, Pending)> {
        let Publisher { state, pending, .. } = self.publisher;
        state.owner.store((!self.has_ended).into(), SeqCst);
        match pending.look(state, database, self.now) {
            Seen::Current(snapshot) => Some((pending, snapshot)),
            Seen::Changing | Seen::Unknown => None,
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_new() -> &'static Publisher {
    Box::leak(Box::default())
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_locate(_: &Publisher, _: *mut u64) {}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_withdraw(publisher: &Publisher) {
    publisher.state.withdraw();
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_disown(publisher: &Publisher) {
    publisher.state.disown();
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_publish(publisher: &Publisher, applied: u64, valid_until: u64, current_at: u64) {
    publisher.state.publish(applied, valid_until, current_at);
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_mark(
    publisher: &Publisher,
    applied: u64,
    last: u64,
    lease_until: u64,
    granted: u64,
    read: extern "C" fn(*mut c_void, u64, &mut u64, &mut usize) -> *const u8,
    log: *mut c_void,
) {
    let backlog = Backlog {
        applied,
        last,
        lease_until,
        granted,
    };
    let entry = |index| {
        let (mut term, mut size) = (0, 0);
        let start = read(log, index, &mut term, &mut size);
        if start.is_null() {
            return (term, Logged::Missing);
        }
        // SAFETY: both functions return `size` bytes, which stay until the next entry is read.
        match unsafe { slice::from_raw_parts(command_to_mark(start, &mut size), size) } {
            [] => (term, Logged::NoCommand),
            bytes => (term, Logged::Command(bytes)),
        }
    };
    (publisher.marker.borrow_mut()).publish(&publisher.pending, backlog, entry);
}

#[unsafe(no_mangle)]
extern "C" fn shared_state_covers(publisher: &Publisher, has_ended: bool, since: u64) -> bool {
    publisher.state.owner.store((!has_ended).into(), SeqCst);
    publisher.state.applied_since(since).is_some()
}

#[unsafe(no_mangle)]
extern "C" fn look_at_shared_state(publisher: &Publisher, has_ended: bool, now: u64) -> u64 {
    publisher.state.owner.store((!has_ended).into(), SeqCst);
    match publisher.state.look(now) {
        Seen::Current(index) => index,
        Seen::Changing | Seen::Unknown => 0,
    }
}
