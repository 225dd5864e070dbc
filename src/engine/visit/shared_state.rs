//! Publishes a node's `SharedState` and `PendingPages` in shared memory, for the processes on the same host to read.
//!
//! Each is a System V segment. A mapped file would have three drawbacks: truncating it would kill its readers with SIGBUS,
//! it would need a path that all users can reach, and it would not be freed when the last process detaches.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::{ptr, slice};

use crate::engine::boundary::{or_default, or_fail_node};
use crate::fork;
use crate::pages::{PendingPages, SharedState};
use crate::store::{Backlog, Logged, Marker};

/// The content of a segment.
///
/// # Safety
/// It consists of atomic integers.
pub(crate) unsafe trait Content: Sync {
    /// The segment's permissions.
    const MODE: c_int;

    fn token(&self) -> &AtomicU64;
}

// SAFETY: see its fields.
unsafe impl Content for SharedState {
    /// All users may read it, because it reveals only the Raft log's length.
    const MODE: c_int = 0o644;

    fn token(&self) -> &AtomicU64 {
        &self.token
    }
}

// SAFETY: see its fields.
unsafe impl Content for PendingPages {
    /// Only the node's user may read it, because page numbers reveal which tables are written, and how they grow.
    const MODE: c_int = 0o600;

    fn token(&self) -> &AtomicU64 {
        &self.token
    }
}

/// A shared memory segment that is attached to this process.
pub(crate) struct Segment<T: Content>(*const T);

// SAFETY: the content consists of atomics, and any thread may detach it.
unsafe impl<T: Content> Send for Segment<T> {}
// SAFETY: as above.
unsafe impl<T: Content> Sync for Segment<T> {}

impl<T: Content> Segment<T> {
    /// Returns a new segment of zeros with this token, and its id.
    fn create(token: u64) -> Option<(Self, u64)> {
        // SAFETY: the range is the segment's. Linux lets other processes attach a removed segment for as long as one has it. A forked
        // child never uses this object, and must not be able to write it.
        unsafe {
            let id = libc::shmget(libc::IPC_PRIVATE, size_of::<T>(), T::MODE);
            (id >= 0).then_some(())?;
            let segment = Self::attach(id, 0);
            libc::shmctl(id, libc::IPC_RMID, ptr::null_mut());
            let segment = segment?;
            libc::madvise(segment.0.cast_mut().cast(), size_of::<T>(), libc::MADV_DONTFORK);
            segment.content().token().store(token, SeqCst);
            Some((segment, id.unsigned_abs().into()))
        }
    }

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
        let is_nodes = status.shm_segsz == size_of::<T>()
            && u64::from(status.shm_perm.cuid) == user
            && i64::from(status.shm_perm.mode) & 0o777 == i64::from(T::MODE); // the field has 16 or 32 bits
        let segment = is_nodes.then(|| Self::attach(id, libc::SHM_RDONLY))??;
        (segment.content().token().load(SeqCst) == token).then_some(segment)
    }

    fn attach(id: c_int, flags: c_int) -> Option<Self> {
        // SAFETY: the kernel chooses a free address.
        let address = unsafe { libc::shmat(id, ptr::null(), flags) };
        (address.addr() != usize::MAX).then(|| Self(address.cast()))
    }

    pub(crate) fn content(&self) -> &T {
        // SAFETY: the segment has the size of T, any bytes are valid atomics, and their loads do not write.
        unsafe { &*self.0 }
    }
}

impl<T: Content> Drop for Segment<T> {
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
    segment: Segment<SharedState>,
    pending: Option<Segment<PendingPages>>,
    marker: Marker,
    /// The words of `Location`, with 0 for the time. The last is no segment's id if there is no second segment.
    location: [u64; 5],
    list: RobustList,
    entry: *const RobustList,
    /// The robust futex list that libc had registered for this thread, restored on drop. Replacing that list is harmless, because
    /// the thread holds no robust mutex.
    former_list: *const RobustList,
}

impl Publisher {
    fn new() -> Option<Box<Self>> {
        // SAFETY: no pointers.
        let (user, thread) = unsafe { (libc::geteuid(), libc::syscall(libc::SYS_gettid)) };
        let token = fork::random();
        let (segment, id) = Segment::<SharedState>::create(token)?;
        let (pending, second_id) = Segment::create(token).unzip();
        segment.content().owner.store(thread as u32, SeqCst);
        let mut publisher = Box::new(Self {
            segment,
            pending,
            marker: Marker::default(),
            location: [id, token, user.into(), 0, second_id.unwrap_or(u64::MAX)],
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
        let (entry, word) = (&raw const self.entry, self.segment.content().owner.as_ptr());
        self.list.first = entry.cast();
        self.list.offset = word.addr().wrapping_sub(entry.addr()).cast_signed();
        self.entry = &raw const self.list;
        let mut size = 0_usize;
        // SAFETY: the results are writable. The list is in a box, and `drop` unregisters it.
        unsafe {
            libc::syscall(libc::SYS_get_robust_list, 0, &raw mut self.former_list, &raw mut size) == 0
                && libc::syscall(libc::SYS_set_robust_list, self.entry, size_of::<RobustList>()) == 0
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.segment.content().owner.store(0, SeqCst);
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

/// Writes the five words of `Location`.
#[unsafe(no_mangle)]
extern "C" fn glue_publisher_locate(publisher: &Publisher, words: &mut [u64; 5]) {
    or_default(|| *words = publisher.location);
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_withdraw(publisher: &Publisher) {
    or_fail_node(|| publisher.segment.content().withdraw());
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_disown(publisher: &Publisher) {
    or_default(|| publisher.segment.content().disown());
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_publish(publisher: &Publisher, applied: u64, valid_until: u64, current_at: u64) {
    or_default(|| publisher.segment.content().publish(applied, valid_until, current_at));
}

/// Call it before `glue_publisher_publish`. `read` gets an index, and writes that entry's term and the size of its command. It returns
/// NULL if the log lacks the entry.
#[unsafe(no_mangle)]
extern "C" fn glue_publisher_mark(
    publisher: &mut Publisher,
    applied: u64,
    last: u64,
    lease_until: u64,
    granted: u64,
    read: extern "C" fn(*mut c_void, u64, *mut u64, *mut usize) -> *const c_void,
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
        let start = read(log, index, &raw mut term, &raw mut size);
        let content = match (start.is_null(), size) {
            (true, _) => Logged::Missing,
            (false, 0) => Logged::NoCommand,
            // SAFETY: the glue returns `size` bytes of the log, which does not change during this call.
            (false, _) => Logged::Command(unsafe { slice::from_raw_parts(start.cast(), size) }),
        };
        (term, content)
    };
    or_fail_node(|| {
        if let Some(pending) = &publisher.pending {
            publisher.marker.publish(pending.content(), backlog, entry);
        }
    });
}
