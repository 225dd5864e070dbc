//! Returns the memory of freed log entries to the kernel.
//!
//! glibc puts small blocks that stay, such as the nodes of a growing database, into the gap that a large entry has left. The next
//! entry no longer fits there, and the heap shrinks only at its end. So a restore would take its size a second time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::memory::Budget;

/// Later blocks fill the gaps of smaller entries.
const LARGE: usize = 64 << 10;
/// The bounds for the bytes of large entries between two trims. Each trim costs page faults for the next entries.
const LEAST: u64 = 2 << 20;
const MOST: u64 = 64 << 20;

#[derive(Default)]
pub(super) struct Heap {
    untrimmed: AtomicU64,
}

impl Heap {
    /// Trims on the applying thread, because another one might get no processor before the limit is reached.
    pub(super) fn count_entry(&self, size: usize, budget: &Budget) {
        let allowed = || {
            budget
                .statement_allowance()
                .map_or(MOST, |room| (room / 8).clamp(LEAST, MOST))
        };
        if size >= LARGE && self.untrimmed.fetch_add(size as u64, Relaxed) + size as u64 >= allowed() {
            self.untrimmed.store(0, Relaxed);
            dqlitepy_c_library::trim_heaps();
        }
    }
}
