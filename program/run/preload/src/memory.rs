//! Allocates this library's memory without `malloc` and without a lock, because programs use files in signal handlers.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::kernel::system_call;

/// Larger blocks are mapped, and so are all while no slot is free.
pub(crate) const SLOT: usize = size_of::<Slot>();
const SLOTS: usize = 1 << 12;
const SMALLEST_PAGE: usize = 4096;

#[repr(C, align(512))]
struct Slot([u8; 512]);

/// Only the pages that have been used take memory.
static mut POOL: [Slot; SLOTS] = [const { Slot([0; 512]) }; SLOTS];
/// One bit for each slot.
static TAKEN: [AtomicU64; SLOTS / 64] = [const { AtomicU64::new(0) }; SLOTS / 64];

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn take_slot() -> Option<usize> {
    TAKEN.iter().enumerate().find_map(|(at, word)| {
        let set_lowest_free = |bits: u64| Some(bits | bits.checked_add(1)?);
        let before = word.fetch_update(Ordering::Acquire, Ordering::Relaxed, set_lowest_free);
        Some(at * 64 + before.ok()?.trailing_ones() as usize)
    })
}

// SAFETY: a slot belongs to whoever has set its bit, and is aligned to its size. A mapping is aligned to a page.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() > SMALLEST_PAGE {
            return std::ptr::null_mut();
        }
        if layout.size().max(layout.align()) <= SLOT
            && let Some(slot) = take_slot()
        {
            return (&raw mut POOL).cast::<u8>().wrapping_add(slot * SLOT);
        }
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the kernel chooses an unused address.
        match unsafe { system_call!(SYS_mmap, 0, layout.size(), access, flags, usize::MAX, 0) } {
            -1 => std::ptr::null_mut(),
            address => address as *mut u8,
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let slot = block.addr().wrapping_sub((&raw const POOL).addr()) / SLOT;
        if let Some(word) = TAKEN.get(slot / 64) {
            word.fetch_and(!(1 << (slot % 64)), Ordering::Release);
        } else {
            // SAFETY: `alloc` has mapped this block, and the caller gives it up.
            unsafe { system_call!(SYS_munmap, block, layout.size()) };
        }
    }
}
