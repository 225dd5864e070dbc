//! Defines the global allocator, and hands memory over to C callers.
//!
//! The library allocates with libc's malloc, so a finished `Vec` can be handed over without a copy and freed with `dqlitepy_free`
//! or `free`. The exception is a block from the emergency memory reserve (used when malloc fails), which is copied first.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_char, c_void};
use std::mem::ManuallyDrop;

use crate::engine::reserve;
use crate::error::Result;
use crate::memory;

struct Malloc;

#[global_allocator]
static MALLOC: Malloc = Malloc;

/// The alignment that malloc guarantees. Larger alignments use an aligned allocation.
const NATURAL: usize = 16;

/// When a buffer grows to this many bytes, it gets a capacity of at least `ROOM` bytes. Unused capacity takes no physical memory
/// unless the application has called mlockall. `render::text` relies on this threshold to grow its buffer without copying.
const LARGE: usize = 1 << 20;

/// The minimum capacity of a large buffer, in bytes. The value exceeds glibc's DEFAULT_MMAP_THRESHOLD_MAX, so glibc allocates the
/// buffer with mmap. Such a buffer can grow without a copy, whereas resizing a buffer on the heap would fragment the heap.
const ROOM: usize = (32 << 20) + HUGE;

/// The size of a huge page, in bytes. Large buffers use huge pages to save page faults, which take 5 ms per 10 MB with normal
/// pages. One huge page replaces 512 normal pages, but a fault on it takes only as long as 25 normal page faults.
const HUGE: usize = 2 << 20;

// SAFETY: malloc, calloc, realloc and free keep the promises of GlobalAlloc for alignments up to NATURAL; beyond that
// aligned_alloc does, and a larger or smaller block is made by copying, as realloc would lose the alignment.
unsafe impl GlobalAlloc for Malloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let block: *mut u8 = if layout.align() <= NATURAL {
            // SAFETY: any size is allowed.
            unsafe { libc::malloc(layout.size()) }.cast()
        } else {
            // SAFETY: the alignment is a power of two, and the size is rounded up to a multiple of it.
            unsafe { libc::aligned_alloc(layout.align(), layout.pad_to_align().size()) }.cast()
        };
        if block.is_null() && layout.align() <= reserve::ALIGNMENT {
            return reserve::take(layout.size());
        }
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= NATURAL {
            // SAFETY: any size is allowed.
            let block: *mut u8 = unsafe { libc::calloc(1, layout.size()) }.cast();
            if !block.is_null() {
                return block;
            }
        }
        // SAFETY: the caller's promise is the same for both.
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the block has `size` bytes.
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the block came from one of malloc's functions, or from the reserve, which stands in for them.
        unsafe { libc::free(block.cast()) };
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if layout.align() <= NATURAL {
            // SAFETY: as the caller promises to us.
            let resized: *mut u8 = unsafe { resize(block.cast(), layout.size(), size) }.cast();
            if !resized.is_null() {
                return resized;
            }
            if size <= layout.size() {
                return block;
            }
        }
        // SAFETY: `size` does not overflow when rounded up to the alignment; that is the caller's promise.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        // SAFETY: as above.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both blocks have at least the smaller size and are distinct.
            unsafe {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
        }
        moved
    }
}

/// Like realloc, but a buffer that grows to `LARGE` bytes is enlarged straight to at least `ROOM` bytes.
///
/// # Safety
/// The block came from malloc with at least `had` bytes, and is not used again unless the result is NULL.
unsafe fn resize(block: *mut c_void, had: usize, size: usize) -> *mut c_void {
    if size > had && size >= LARGE {
        // SAFETY: the block came from malloc.
        if size <= unsafe { libc::malloc_usable_size(block) } {
            return block;
        }
        let room = roomy(size);
        if !room.is_null() {
            // SAFETY: the old block has `had` bytes, the new one more; nobody reads the old one any more.
            unsafe {
                carry(block.cast(), room.cast(), had);
                libc::free(block);
            }
            return room;
        }
    }
    // SAFETY: the block came from malloc.
    unsafe { libc::realloc(block, size) }
}

/// Allocates a block of at least `max(size, ROOM)` bytes and asks the kernel to back it with huge pages. Returns NULL if memory
/// is short. The block starts at a huge page boundary, because the kernel uses huge pages only for aligned ranges.
fn roomy(size: usize) -> *mut c_void {
    let size = size.max(ROOM).next_multiple_of(HUGE);
    // SAFETY: the alignment is a power of two and divides the size.
    let room = unsafe { libc::aligned_alloc(HUGE, size) };
    if !room.is_null() {
        // SAFETY: the range is ours, and what it holds stays as it is. Refused, it is small pages.
        unsafe { libc::madvise(room, size, libc::MADV_HUGEPAGE) };
    }
    room
}

/// Copies `size` bytes and releases each source page once it is copied, so that the data is never in memory twice.
///
/// # Safety
/// Both blocks have `size` bytes and are distinct. The content of `from` is lost.
unsafe fn carry(from: *mut u8, to: *mut u8, size: usize) {
    for start in (0..size).step_by(HUGE) {
        let piece = HUGE.min(size - start);
        // SAFETY: inside both, by the caller's promise. What is given back is whole pages of `from` and was copied.
        unsafe {
            to.add(start).copy_from_nonoverlapping(from.add(start), piece);
            if piece == HUGE && from.addr().is_multiple_of(HUGE) {
                libc::madvise(from.add(start).cast(), HUGE, libc::MADV_DONTNEED);
            }
        }
    }
}

/// Converts bytes without a NUL into a C string that the caller owns. Returns NULL if memory runs out.
pub(super) fn into_c_string(mut bytes: Vec<u8>) -> *mut c_char {
    debug_assert!(!bytes.contains(&0));
    bytes.push(0);
    into_block(bytes)
}

/// Converts one byte or more into a block that the caller owns. Returns NULL if memory runs out.
pub(super) fn into_block(bytes: Vec<u8>) -> *mut c_char {
    let (size, room) = (bytes.len(), bytes.capacity());
    if reserve::holds(bytes.as_ptr()) {
        return from_reserve(&bytes);
    }
    let block = ManuallyDrop::new(bytes).as_mut_ptr();
    if room <= worth(size) && room < LARGE {
        return block.cast();
    }
    // SAFETY: the block came from malloc, and nobody else has it any more.
    let shrunk = unsafe { libc::realloc(block.cast(), worth(size)) };
    if shrunk.is_null() { block.cast() } else { shrunk.cast() }
}

/// Converts bytes without a NUL into a C string that the caller owns. Returns an error if memory runs out.
pub(super) fn handed_over(bytes: Vec<u8>) -> Result<*mut c_char> {
    let size = bytes.len();
    let text = into_c_string(bytes);
    if text.is_null() {
        return Err(memory::none_for(size, "the result"));
    }
    Ok(text)
}

/// Copies `bytes` into a new malloc block that the C caller can free. Used for bytes that were allocated from the library's
/// out-of-memory reserve instead of malloc. Returns NULL if malloc fails.
#[cold]
fn from_reserve(bytes: &[u8]) -> *mut c_char {
    let block = reserve::host_malloc(bytes.len());
    if !block.is_null() {
        // SAFETY: it has this size.
        unsafe { block.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    }
    block.cast()
}

/// Returns the maximum capacity that a string of `size` bytes may keep when it is handed to the C caller. For a large string the
/// result is `size` rounded up to whole huge pages. Freeing part of a huge page would take too long for the memory that it saves.
fn worth(size: usize) -> usize {
    const SHORT: usize = 128;
    if size < HUGE / 4 {
        return (size * 2).max(SHORT);
    }
    size.next_multiple_of(HUGE)
}

/// Frees a string that `into_c_string` returned.
///
/// # Safety
/// `block` is NULL or came from `into_c_string` (or malloc) and is not used again.
pub(super) unsafe fn free(block: *mut c_void) {
    // SAFETY: the caller's promise.
    unsafe { libc::free(block) };
}

#[cfg(test)]
mod tests {
    use super::into_c_string;
    use std::ffi::CStr;

    /// Returns the number of page faults that this thread has caused.
    fn faults() -> i64 {
        let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
        // SAFETY: the struct is of the right type and writable; all zeros are valid.
        unsafe {
            libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr());
            usage.assume_init().ru_minflt
        }
    }

    #[test]
    fn a_text_of_any_size_is_handed_over_whole() {
        for size in [
            0, 1, 7, 5000, 300_000, 600_000, 1_048_575, 1_048_576, 3_000_000, 50_000_000,
        ] {
            let mut bytes = Vec::new();
            while bytes.len() < size {
                let piece: Vec<u8> = (0..size.min(40_000)).map(|i| b'!' + (i % 90) as u8).collect();
                bytes.extend_from_slice(&piece[..piece.len().min(size - bytes.len())]);
            }
            let expected = bytes.clone();
            let text = into_c_string(bytes);
            // SAFETY: a NUL-terminated text of ours, freed once.
            unsafe {
                assert!(CStr::from_ptr(text).to_bytes() == expected, "{size} bytes");
                super::free(text.cast());
            }
        }
    }

    #[test]
    #[cfg_attr(sanitized, ignore = "the sanitizer's malloc is not glibc's")]
    fn a_large_buffer_is_not_touched_page_by_page() {
        let setting = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
        if !setting.contains("[madvise]") && !setting.contains("[always]") {
            eprintln!("skipped: this host has no huge pages for those who ask");
            return;
        }
        let mut bytes: Vec<u8> = Vec::with_capacity(1000);
        let before = faults();
        // To a size that it has to be mapped elsewhere for.
        while bytes.len() < 64 << 20 {
            bytes.extend_from_slice(&[7; 8000]);
        }
        let took = faults() - before;
        assert!(took < 3000, "{took} page faults for 64 MB, which are 16384 small pages");
    }
}
