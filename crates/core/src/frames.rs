//! Allocates the memory of database pages.
//!
//! malloc would make a system call for every page by which a thread's heap grows, and would keep the memory after a database has
//! shrunk. Here pages come from aligned blocks of 2 MiB, which return to the kernel when they are empty.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering, fence};

use parking_lot::Mutex;

const FRAME: usize = 4096;
const BLOCK: usize = 2 << 20;
const FRAMES: usize = BLOCK / FRAME;

/// The number of 2 MiB memory blocks that use normal pages. Further blocks use huge pages. A huge page takes its full 2 MiB at
/// the first write, which would waste memory on a node with little data.
const SMALL_BLOCKS: usize = 8;

/// The bookkeeping of a 2 MiB memory block that is divided into 4 KiB frames for database pages. It is stored in the first frame.
struct Header {
    pool: Arc<Pool>,
    /// One bit per frame (4 KiB page buffer), set while the frame is in use. The bits change only while the pool's lock is held.
    used: [AtomicUsize; FRAMES / usize::BITS as usize],
    references: [AtomicU32; FRAMES],
}

const _: () = assert!(size_of::<Header>() <= FRAME);

/// The allocator for the database pages of one node.
#[derive(Default)]
pub struct Pool {
    blocks: Mutex<Blocks>,
    frames: AtomicUsize,
}

#[derive(Default)]
struct Blocks {
    /// The addresses of the blocks that have a free frame. The lowest is filled first, so that higher blocks can become empty.
    with_room: BTreeSet<usize>,
    count: usize,
    /// The address at which the next call of `trim` resumes its search for blocks with unused page buffers.
    trimmed: usize,
}

/// A shared, immutable page of 4096 bytes.
pub struct Frame(NonNull<[u8; FRAME]>);

// SAFETY: the bytes never change while they are shared, and the reference count is atomic.
unsafe impl Send for Frame {}
// SAFETY: as above.
unsafe impl Sync for Frame {}

/// Returns the header of the block at this address.
///
/// # Safety
/// The block stays mapped while the result is used: one of its frames is in use, or the pool's lock is held.
unsafe fn header<'a>(block: usize) -> &'a Header {
    // SAFETY: `map_block` has written a header there.
    unsafe { &*ptr::with_exposed_provenance(block) }
}

fn map_block(pool: &Arc<Pool>, is_huge: bool) -> Option<usize> {
    let (protection, flags) = (
        libc::PROT_READ | libc::PROT_WRITE,
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
    );
    // SAFETY: the mapping is new. Only its parts around the aligned block are unmapped, and the header fits into the block.
    unsafe {
        let start = libc::mmap(ptr::null_mut(), 2 * BLOCK, protection, flags, -1, 0);
        if start == libc::MAP_FAILED {
            return None;
        }
        let before = start.addr().next_multiple_of(BLOCK) - start.addr();
        let block = start.byte_add(before);
        if before > 0 {
            libc::munmap(start, before);
        }
        libc::munmap(block.byte_add(BLOCK), BLOCK - before);
        let advice = [libc::MADV_NOHUGEPAGE, libc::MADV_HUGEPAGE][usize::from(is_huge)];
        libc::madvise(block, BLOCK, advice);
        block.cast::<Header>().write(Header {
            pool: Arc::clone(pool),
            used: std::array::from_fn(|word| AtomicUsize::new(usize::from(word == 0))),
            references: [const { AtomicU32::new(0) }; FRAMES],
        });
        Some(block.expose_provenance())
    }
}

impl Header {
    fn is_used(&self, frame: usize) -> bool {
        let bits = usize::BITS as usize;
        self.used[frame / bits].load(Ordering::Relaxed) >> (frame % bits) & 1 == 1
    }

    fn flip(&self, frame: usize) {
        let bits = usize::BITS as usize;
        let word = &self.used[frame / bits];
        word.store(word.load(Ordering::Relaxed) ^ 1 << (frame % bits), Ordering::Relaxed);
    }

    fn first_free(&self) -> Option<usize> {
        let words = self.used.iter().map(|word| word.load(Ordering::Relaxed));
        let (at, word) = words.enumerate().find(|(_, word)| *word != usize::MAX)?;
        Some(at * usize::BITS as usize + word.trailing_ones() as usize)
    }

    fn is_empty(&self) -> bool {
        let is_clear = |word: &AtomicUsize| word.load(Ordering::Relaxed) == 0;
        self.used[0].load(Ordering::Relaxed) == 1 && self.used[1..].iter().all(is_clear)
    }
}

impl Pool {
    /// Copies a page into a new frame. Returns None if memory is short.
    pub fn copy(self: &Arc<Self>, page: &[u8; FRAME]) -> Option<Frame> {
        let mut blocks = self.blocks.lock();
        let block = match blocks.with_room.first() {
            Some(block) => *block,
            None => {
                let block = map_block(self, blocks.count >= SMALL_BLOCKS)?;
                blocks.count += 1;
                blocks.with_room.insert(block);
                block
            }
        };
        // SAFETY: the lock is held, and afterwards the new frame is in use.
        let header = unsafe { header(block) };
        let at = header.first_free()?;
        header.flip(at);
        if header.first_free().is_none() {
            blocks.with_room.remove(&block);
        }
        drop(blocks);
        self.frames.fetch_add(1, Ordering::Relaxed);
        header.references[at].store(1, Ordering::Relaxed);
        let frame = NonNull::new(ptr::with_exposed_provenance_mut::<[u8; FRAME]>(block + at * FRAME))?;
        // SAFETY: the frame lies in the block, and nobody else has it.
        unsafe { frame.copy_from_nonoverlapping(NonNull::from(page), 1) };
        Some(Frame(frame))
    }

    /// Returns the number of frames (4 KiB buffers that each hold one database page) in use.
    pub fn frames(&self) -> usize {
        self.frames.load(Ordering::Relaxed)
    }

    /// Releases the memory of unused page buffers to the kernel. Each call handles a few of the pool's 2 MiB blocks, starting
    /// where the last call stopped. Returns false once all blocks have been handled.
    pub fn trim(&self) -> bool {
        const BLOCKS_PER_STEP: usize = 2;
        let mut blocks = self.blocks.lock();
        for _ in 0..BLOCKS_PER_STEP {
            let Some(&block) = blocks.with_room.range(blocks.trimmed..).next() else {
                blocks.trimmed = 0;
                return false;
            };
            blocks.trimmed = block + 1;
            // SAFETY: the lock is held.
            release_free_frames(block, unsafe { header(block) });
        }
        true
    }
}

fn release_free_frames(block: usize, header: &Header) {
    // SAFETY: the call has no preconditions.
    let kernel_page = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(BLOCK);
    let mut at = 1;
    while let Some(first) = (at..FRAMES).find(|frame| !header.is_used(*frame)) {
        at = (first..FRAMES).find(|frame| header.is_used(*frame)).unwrap_or(FRAMES);
        let (start, end) = (
            (first * FRAME).next_multiple_of(kernel_page),
            at * FRAME / kernel_page * kernel_page,
        );
        if start < end {
            let range = ptr::with_exposed_provenance_mut(block + start);
            // SAFETY: the range holds only free frames, and the caller's lock keeps them free.
            unsafe { libc::madvise(range, end - start, libc::MADV_DONTNEED) };
        }
    }
}

impl Frame {
    /// Returns the address of the 2 MiB block that contains this page buffer, and the buffer's index within that block.
    fn place(&self) -> (usize, usize) {
        let address = self.0.addr().get();
        (address / BLOCK * BLOCK, address % BLOCK / FRAME)
    }

    fn references(&self) -> &AtomicU32 {
        let (block, at) = self.place();
        // SAFETY: this frame is in use.
        unsafe { &header(block).references[at] }
    }

    /// Returns true if no clone of this frame exists.
    pub fn is_unique(&self) -> bool {
        self.references().load(Ordering::Acquire) == 1
    }

    /// Overwrites this page buffer with `page` and returns the buffer. Returns None, without overwriting, if a clone shares it.
    pub fn overwritten(mut self, page: &[u8; FRAME]) -> Option<Self> {
        self.is_unique().then(|| {
            // SAFETY: this is the only `Frame` of these bytes, and it is owned, so nothing refers to them.
            unsafe { *self.0.as_mut() = *page };
            self
        })
    }

    fn free(&self) {
        let (block, at) = self.place();
        // SAFETY: this frame is in use until the pool's lock is held. Only the holder of the lock unmaps the block.
        let header = unsafe { header(block) };
        let pool = Arc::clone(&header.pool);
        let mut blocks = pool.blocks.lock();
        if header.first_free().is_none() {
            blocks.with_room.insert(block);
        }
        header.flip(at);
        pool.frames.fetch_sub(1, Ordering::Relaxed);
        if header.is_empty() {
            blocks.with_room.remove(&block);
            blocks.count -= 1;
            let start = ptr::with_exposed_provenance_mut::<Header>(block);
            // SAFETY: no frame of the block is in use, and the pool no longer lists it.
            unsafe {
                start.drop_in_place();
                libc::munmap(start.cast(), BLOCK);
            }
        }
    }
}

impl Deref for Frame {
    type Target = [u8; FRAME];

    fn deref(&self) -> &[u8; FRAME] {
        // SAFETY: the frame is in use, and nobody writes to it.
        unsafe { self.0.as_ref() }
    }
}

impl Clone for Frame {
    fn clone(&self) -> Self {
        self.references().fetch_add(1, Ordering::Relaxed);
        Self(self.0)
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        if self.references().fetch_sub(1, Ordering::Release) == 1 {
            fence(Ordering::Acquire);
            self.free();
        }
    }
}

#[cfg(test)]
impl Frame {
    /// Flips one bit, as faulty memory does. No other thread may use the frame.
    pub fn flip_bit(&self, bit: usize) {
        // SAFETY: the byte lies in the frame, and tests hold no reference to it meanwhile.
        unsafe { *self.0.as_ptr().cast::<u8>().add(bit / 8 % FRAME) ^= 1 << (bit % 8) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_keep_their_content_while_others_are_freed_and_trimmed() {
        let pool = Arc::new(Pool::default());
        let page = |number: usize| [number as u8 | 1; FRAME];
        let mut frames: Vec<_> = (0..3 * FRAMES).map(|at| (at, pool.copy(&page(at)).unwrap())).collect();
        frames.retain(|(at, _)| at % 3 == 0 && !(FRAMES - 1..2 * FRAMES).contains(at));
        while pool.trim() {}
        frames.extend((0..100).map(|at| (at, pool.copy(&page(at)).unwrap())));
        assert!(frames.iter().all(|(at, frame)| *frame.clone() == page(*at)));
        assert_eq!(pool.frames(), frames.len());
        drop(frames);
        assert_eq!((pool.blocks.lock().count, Arc::strong_count(&pool)), (0, 1));
    }
}
