//! Publishes a node's `SharedState` in shared memory, for other processes on the same host to read.
//!
//! The memory is a System V segment. A mapped file would have three drawbacks: truncating it would kill its readers with SIGBUS,
//! it would need a path that all users can reach, and it would not be freed when the last process detaches.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::atomic::Ordering::SeqCst;

use crate::engine::boundary::{or_default, or_fail_node};
use crate::fork;
use crate::pages::SharedState;

/// The permissions of the shared memory segment. All users may read the segment, because it reveals only the Raft log's length.
const MODE: c_int = 0o644;

/// A shared memory segment that is attached to this process.
pub(crate) struct Segment(*const SharedState);

// SAFETY: the state consists of atomics, and any thread may detach it.
unsafe impl Send for Segment {}
// SAFETY: as above.
unsafe impl Sync for Segment {}

impl Segment {
    /// Attaches a node's shared memory for reading. All three arguments come from the node. `id` identifies the segment, `token` is
    /// a random number stored in it, and `user` is its creator's uid. Returns None if no segment matches all three, as happens if
    /// the node is on another host or in another IPC namespace.
    pub(crate) fn open(id: u64, token: u64, user: u64) -> Option<Self> {
        let id = c_int::try_from(id).ok()?;
        let mut status = MaybeUninit::<libc::shmid_ds>::zeroed();
        // SAFETY: `status` is writable, and all zeros are valid. They describe no segment of a node.
        let status = unsafe {
            libc::shmctl(id, libc::IPC_STAT, status.as_mut_ptr());
            status.assume_init()
        };
        // Nobody else must be able to pose as the node.
        let is_nodes = status.shm_segsz == size_of::<SharedState>()
            && u64::from(status.shm_perm.cuid) == user
            && i64::from(status.shm_perm.mode) & 0o777 == i64::from(MODE); // the field has 16 or 32 bits
        let segment = is_nodes.then(|| Self::attach(id, libc::SHM_RDONLY))??;
        (segment.state().token.load(SeqCst) == token).then_some(segment)
    }

    fn attach(id: c_int, flags: c_int) -> Option<Self> {
        // SAFETY: the kernel chooses a free address.
        let address = unsafe { libc::shmat(id, ptr::null(), flags) };
        (address.addr() != usize::MAX).then(|| Self(address.cast()))
    }

    pub(crate) fn state(&self) -> &SharedState {
        // SAFETY: a segment has at least one page, any bytes are a valid state, and loads of atomics do not write.
        unsafe { &*self.0 }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // SAFETY: `attach` has returned this address, and no borrow is left.
        unsafe { libc::shmdt(self.0.cast()) };
    }
}

/// The head of a robust futex list, which names the words that the kernel clears when a thread ends. See set_robust_list(2).
#[repr(C)]
struct RobustList {
    first: *const c_void,
    /// The byte offset from a list entry to its futex word.
    offset: isize,
    pending: *const c_void,
}

/// The node's writable handle to the shared memory. It is created and dropped on the event loop's thread.
struct Publisher {
    segment: Segment,
    /// The shared memory segment's id, its random token and its creator's uid, which other processes pass to `Segment::open`.
    location: [u64; 3],
    list: RobustList,
    entry: *const RobustList,
    /// The robust futex list that libc had registered for this thread, restored on drop. Replacing that list is harmless, because
    /// the thread holds no robust mutex.
    former_list: *const RobustList,
}

impl Publisher {
    fn new() -> Option<Box<Self>> {
        // SAFETY: no pointers. Linux lets other processes attach a removed segment for as long as one has it.
        let (id, segment, user, thread) = unsafe {
            let id = libc::shmget(libc::IPC_PRIVATE, size_of::<SharedState>(), MODE);
            (id >= 0).then_some(())?;
            let segment = Segment::attach(id, 0);
            libc::shmctl(id, libc::IPC_RMID, ptr::null_mut());
            (id, segment?, libc::geteuid(), libc::syscall(libc::SYS_gettid))
        };
        let token = fork::random();
        segment.state().token.store(token, SeqCst);
        segment.state().owner.store(thread as u32, SeqCst);
        let mut publisher = Box::new(Self {
            segment,
            location: [id.unsigned_abs().into(), token, user.into()],
            list: RobustList {
                first: ptr::null(),
                offset: 0,
                pending: ptr::null(),
            },
            entry: ptr::null(),
            former_list: ptr::null(),
        });
        publisher.clear_owner_at_exit().then_some(publisher)
    }

    fn clear_owner_at_exit(&mut self) -> bool {
        let (entry, word) = (&raw const self.entry, self.segment.state().owner.as_ptr());
        self.list.first = entry.cast();
        self.list.offset = word.addr().wrapping_sub(entry.addr()).cast_signed();
        self.entry = &raw const self.list;
        let mut size = 0_usize;
        // SAFETY: the results are writable. The list is in a box, and `drop` unregisters it. A forked child never uses this object,
        // and must not be able to write the state.
        unsafe {
            libc::madvise(
                self.segment.0.cast_mut().cast(),
                size_of::<SharedState>(),
                libc::MADV_DONTFORK,
            );
            libc::syscall(libc::SYS_get_robust_list, 0, &raw mut self.former_list, &raw mut size) == 0
                && libc::syscall(libc::SYS_set_robust_list, self.entry, size_of::<RobustList>()) == 0
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.segment.state().owner.store(0, SeqCst);
        if !self.former_list.is_null() {
            // SAFETY: it is this thread's own list.
            unsafe { libc::syscall(libc::SYS_set_robust_list, self.former_list, size_of::<RobustList>()) };
        }
    }
}

/// NULL: the system has no shared memory for it.
#[unsafe(no_mangle)]
extern "C" fn glue_publisher_new() -> Option<Box<Publisher>> {
    or_default(Publisher::new)
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_free(publisher: Option<Box<Publisher>>) {
    or_default(|| drop(publisher));
}

/// Writes three words.
#[unsafe(no_mangle)]
extern "C" fn glue_publisher_locate(publisher: &Publisher, words: &mut [u64; 3]) {
    or_default(|| *words = publisher.location);
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_withdraw(publisher: &Publisher) {
    or_fail_node(|| publisher.segment.state().withdraw());
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_disown(publisher: &Publisher) {
    or_default(|| publisher.segment.state().disown());
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_publish(publisher: &Publisher, applied: u64, valid_until: u64, current_at: u64) {
    or_default(|| publisher.segment.state().publish(applied, valid_until, current_at));
}
