//! Builds an *image*: a snapshot of all databases as a list of memory ranges (*pieces*) that point to the pages instead of
//! copying them.
//!
//! Concatenated, the pieces form dqlite's snapshot format: a format number, the number of databases, and for each database its
//! name, its file and WAL lengths, and its pages. vendor/glue/storage/snapshot_rules.h declares and documents the functions. The
//! C glue passes only pointers that are valid for the call, which makes the references in the signatures sound.

use std::alloc::{Layout, alloc};
use std::ffi::{CStr, c_char, c_void};
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::held_pages::HeldPages;
use crate::engine::boundary::{caught, or_default, or_fail_node};
use crate::net::fork::PerProcess;
use crate::pages::PAGE_SIZE;

const FORMAT: u64 = 1;

/// The maximum size of a piece into which adjacent pages are merged.
const LARGEST_PIECE: usize = 1 << 20;

/// The reference counts of pages. They are process-wide, because all nodes of a process share the memory for pages.
static HELD: PerProcess<Mutex<HeldPages>> = PerProcess::new();

/// The number of live `Image`s. While it is 0, writing or freeing a page does not need to lock `HELD`.
static IMAGES: AtomicUsize = AtomicUsize::new(0);

/// The number of pages that only images keep in memory, because their databases have replaced or freed them.
static REPLACED: PerProcess<AtomicUsize> = PerProcess::new();

/// Returns the total size of the pages that only snapshots in progress keep in memory, for all nodes of the process.
pub(in crate::engine) fn replaced_bytes() -> u64 {
    match IMAGES.load(Ordering::SeqCst) {
        0 => 0,
        _ => (REPLACED.get().load(Ordering::Relaxed) * PAGE_SIZE) as u64,
    }
}

/// The address and length of a part of the snapshot, with the layout of C's `struct raft_buffer`.
#[repr(C)]
struct Piece {
    start: usize,
    size: usize,
}

#[derive(Default)]
struct Image {
    /// The snapshot's header: the format and the number of databases.
    head: [[u8; 8]; 2],
    /// The header of each database.
    headers: Vec<Vec<u8>>,
    /// Addresses of the pages that the image holds.
    pages: Vec<usize>,
    /// The pieces in order, beginning with `head`.
    pieces: Vec<Piece>,
}

impl Image {
    fn push(&mut self, start: usize, size: usize) -> Option<()> {
        self.pieces.try_reserve(1).ok()?;
        self.pieces.push(Piece { start, size });
        Some(())
    }

    /// Adds a database to the image. Returns None if memory runs out; the image must then be freed without further use.
    fn add(&mut self, name: &[u8], pages: &[usize]) -> Option<()> {
        let padded = (name.len() + 1).next_multiple_of(8);
        let mut header = Vec::new();
        header.try_reserve_exact(padded + 16).ok()?;
        header.extend(name);
        header.resize(padded, 0);
        header.extend((pages.len() as u64 * PAGE_SIZE as u64).to_le_bytes());
        header.extend(0u64.to_le_bytes()); // the length of the WAL
        self.headers.try_reserve(1).ok()?;
        self.push(header.as_ptr().expose_provenance(), header.len())?;
        self.headers.push(header);
        self.head[1] = (self.headers.len() as u64).to_le_bytes();

        self.pages.try_reserve(pages.len()).ok()?;
        let held = HELD.get().lock().hold(pages);
        self.pages.extend(&pages[..held]);
        let runs = pages.chunk_by(|a, b| a + PAGE_SIZE == *b);
        for run in runs.flat_map(|run| run.chunks(LARGEST_PIECE / PAGE_SIZE)) {
            self.push(run[0], run.len() * PAGE_SIZE)?;
        }
        (held == pages.len()).then_some(())
    }
}

// SAFETY: no other symbol begins with glue_image_.
#[unsafe(no_mangle)]
extern "C" fn glue_image_new() -> Option<Box<Image>> {
    or_default(|| {
        // SAFETY: the layout is not empty, and it is the one that Box frees. Box::new would abort if memory is short.
        let mut image = unsafe {
            let room = NonNull::new(alloc(Layout::new::<Image>()).cast::<Image>())?;
            room.write(Image::default());
            Box::from_raw(room.as_ptr())
        };
        image.head[0] = FORMAT.to_le_bytes();
        image.push(0, size_of_val(&image.head))?;
        IMAGES.fetch_add(1, Ordering::SeqCst);
        Some(image)
    })
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_image_add(image: &mut Image, name: *const c_char, pages: NonNull<usize>, count: usize) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a string, and an array of `count` pointers, which have the layout of addresses.
        let (name, pages) = unsafe { (CStr::from_ptr(name), slice::from_raw_parts(pages.as_ptr(), count)) };
        image.add(name.to_bytes(), pages).is_some()
    })
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_image_pieces(image: &mut Image, count: &mut usize) -> *mut Piece {
    or_fail_node(|| {
        image.pieces[0].start = image.head.as_ptr().expose_provenance();
        *count = image.pieces.len();
        image.pieces.as_mut_ptr()
    })
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_image_release(image: Box<Image>, free_page: extern "C" fn(*mut c_void)) {
    or_fail_node(|| {
        for pages in image.pages.chunks(256) {
            // `free_page` takes the lock too.
            let (mut unused, mut count) = ([0; 256], 0);
            HELD.get().lock().release(pages, |page| {
                unused[count] = page;
                count += 1;
            });
            REPLACED.get().fetch_sub(count, Ordering::Relaxed);
            for page in &unused[..count] {
                free_page(std::ptr::with_exposed_provenance_mut(*page));
            }
        }
        IMAGES.fetch_sub(1, Ordering::SeqCst);
    });
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_image_holds(page: *const c_void) -> bool {
    caught(|| IMAGES.load(Ordering::SeqCst) > 0 && HELD.get().lock().is_held(page.addr())).unwrap_or(true)
}

// SAFETY: see above.
#[unsafe(no_mangle)]
extern "C" fn glue_image_frees_later(page: *const c_void) -> bool {
    caught(|| {
        if IMAGES.load(Ordering::SeqCst) == 0 {
            return false;
        }
        // The page is counted with the lock, so before its release subtracts it.
        let mut held = HELD.get().lock();
        let is_held = held.free_later(page.addr());
        REPLACED.get().fetch_add(is_held.into(), Ordering::Relaxed);
        is_held
    })
    .unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A panic is caught at the C boundary. The test provokes one with a default `Image`, which lacks its first piece.
    #[test]
    fn a_panic_does_not_reach_the_caller() {
        assert!(glue_image_pieces(&mut Image::default(), &mut 0).is_null());
    }
}
