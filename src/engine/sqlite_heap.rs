//! Tracks the memory that the embedded SQLite allocates, and fails a statement's allocation if it would exceed the memory limit.
//!
//! SQLite's own heap limit is unsuitable: it takes a global mutex for each allocation, and it would also refuse the allocations
//! that dqlite needs to apply committed transactions.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use libsqlite3_sys as ffi;

use super::boundary::or_default;
use crate::memory::StatementMemory;

/// The size of the header that stores each block's size. It preserves the 8-byte alignment that SQLite needs.
const HEADER: usize = 8;

#[repr(align(64))]
struct Counter(AtomicU64);

/// Sharded counters of the allocated bytes, selected by block address. glibc's malloc usually serves each thread from its own 64
/// MiB address range, so threads rarely contend for a counter.
static COUNTERS: [Counter; 16] = [const { Counter(AtomicU64::new(0)) }; 16];

/// The number of threads that are running a statement under a memory limit. While it is 0, allocations skip the lookup of
/// `STATEMENT`.
static LIMITED_THREADS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static STATEMENT: Cell<Option<StatementMemory>> = const { Cell::new(None) };
}

/// Replaces SQLite's allocator.
///
/// # Safety
/// It is called once, before SQLite is initialized.
pub(super) unsafe fn install() {
    let methods = ffi::sqlite3_mem_methods {
        xMalloc: Some(allocate),
        xFree: Some(free),
        xRealloc: Some(resize),
        xSize: Some(size_of_block),
        xRoundup: Some(round_up),
        xInit: Some(initialize),
        xShutdown: None,
        pAppData: ptr::null_mut(),
    };
    // SAFETY: the option takes a pointer to this structure, and copies it.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
}

/// Returns the bytes that SQLite has allocated in this process.
pub(super) fn total() -> u64 {
    COUNTERS.iter().map(|counter| counter.0.load(Relaxed)).sum()
}

/// Limits the allocations of this thread until `end_statement`.
pub(super) fn begin_statement(statement: StatementMemory) {
    if STATEMENT.replace(Some(statement)).is_none() {
        LIMITED_THREADS.fetch_add(1, Relaxed);
    }
}

/// Removes this thread's allocation limit. Returns the memory counters of the statement that ran under the limit, or None if no
/// limit was set.
pub(super) fn end_statement() -> Option<StatementMemory> {
    let statement = STATEMENT.take()?;
    LIMITED_THREADS.fetch_sub(1, Relaxed);
    Some(statement)
}

/// Returns true if this thread runs a statement under a memory limit.
pub(super) fn is_limited() -> bool {
    STATEMENT.get().is_some()
}

/// Charges `bytes` to the statement that this thread is running. Returns false if that would exceed the memory limit.
#[inline]
pub(super) fn take(bytes: u64) -> bool {
    LIMITED_THREADS.load(Relaxed) == 0 || update(|statement| statement.take(bytes, total)).unwrap_or(true)
}

#[inline]
pub(super) fn give_back(bytes: u64) {
    if LIMITED_THREADS.load(Relaxed) != 0 {
        update(|statement| statement.give_back(bytes));
    }
}

#[cold]
#[inline(never)]
fn update<T>(change: impl FnOnce(&mut StatementMemory) -> T) -> Option<T> {
    let mut statement = STATEMENT.get()?;
    let result = change(&mut statement);
    STATEMENT.set(Some(statement));
    Some(result)
}

fn counter_of(start: *mut u64) -> &'static AtomicU64 {
    &COUNTERS[(start.addr() >> 26) % COUNTERS.len()].0
}

/// Prepares a malloc block for SQLite: stores `size` in its header, adds it to the memory counters, and returns the pointer after
/// the header.
///
/// # Safety
/// `start` is a block of malloc with `HEADER + size` bytes.
#[inline(always)]
unsafe fn hand_out(start: *mut u64, size: u64) -> *mut c_void {
    counter_of(start).fetch_add(size, Relaxed);
    // SAFETY: the caller's promise.
    unsafe {
        start.write(size);
        start.add(1).cast()
    }
}

/// Returns the address of a block's header, which is what malloc returned, and the size stored there.
///
/// # Safety
/// `block` is a result of `hand_out` that was not freed.
#[inline(always)]
unsafe fn header_of(block: *mut c_void) -> (*mut u64, u64) {
    // SAFETY: the caller's promise.
    unsafe {
        let start = block.cast::<u64>().sub(1);
        (start, start.read())
    }
}

/// Implements SQLite's `xMalloc`. Every size that SQLite passes to this allocator's callbacks is positive, and every block comes
/// from this allocator.
unsafe extern "C" fn allocate(size: c_int) -> *mut c_void {
    or_default(|| {
        let size = size.unsigned_abs();
        if !take(size.into()) {
            return ptr::null_mut();
        }
        // SAFETY: malloc takes any size, and the block has the size that `hand_out` needs.
        unsafe {
            let start = libc::malloc(HEADER + size as usize);
            if start.is_null() {
                start
            } else {
                hand_out(start.cast(), size.into())
            }
        }
    })
}

unsafe extern "C" fn free(block: *mut c_void) {
    or_default(|| {
        // SAFETY: see `allocate`.
        let (start, size) = unsafe { header_of(block) };
        counter_of(start).fetch_sub(size, Relaxed);
        give_back(size);
        // SAFETY: the block came from malloc, and SQLite no longer uses it.
        unsafe { libc::free(start.cast()) };
    });
}

unsafe extern "C" fn resize(block: *mut c_void, size: c_int) -> *mut c_void {
    or_default(|| {
        // SAFETY: see `allocate`.
        let (start, before) = unsafe { header_of(block) };
        let size = u64::from(size.unsigned_abs());
        if size > before && !take(size - before) {
            return ptr::null_mut();
        }
        // SAFETY: the block came from malloc. It stays valid if realloc fails.
        let moved = unsafe { libc::realloc(start.cast(), HEADER + size as usize) };
        if moved.is_null() {
            return moved;
        }
        counter_of(start).fetch_sub(before, Relaxed);
        give_back(before.saturating_sub(size));
        // SAFETY: realloc has returned a block of that size.
        unsafe { hand_out(moved.cast(), size) }
    })
}

unsafe extern "C" fn size_of_block(block: *mut c_void) -> c_int {
    // SAFETY: see `allocate`.
    or_default(|| unsafe { header_of(block) }.1 as c_int)
}

extern "C" fn round_up(size: c_int) -> c_int {
    or_default(|| size.wrapping_add(7) & !7)
}

extern "C" fn initialize(_: *mut c_void) -> c_int {
    or_default(|| ffi::SQLITE_OK)
}
