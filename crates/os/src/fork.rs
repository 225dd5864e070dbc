//! Gives a forked child fresh global state. The child has the parent's memory but none of its threads, so any lock may be held
//! forever.
//!
//! Each static that holds a lock or a list of objects is therefore a `PerProcess`, and the child never touches the parent's
//! objects. vendor/glue/node/descriptors.c closes their file descriptors in the child. docs/internals/architecture.md describes
//! the rest of the fork handling.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};
use std::time::Duration;

pub use dqlitepy_core::variation::random;
use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Set if a thread of the parent held SQLite's global mutexes at the fork.
static SQLITE_IS_LOST: AtomicBool = AtomicBool::new(false);

/// The number of forks between the process that loaded the library and this one. Only the fork handler changes it, while the new
/// child still has a single thread.
static GENERATION: AtomicU64 = AtomicU64::new(0);

/// The lock of `delay_forks`. It is no mutex, because a forked child would inherit a list of waiting threads that it does not have.
static IS_DELAYING: AtomicBool = AtomicBool::new(false);

/// A load-time constructor that installs the fork handler. Installing the handler later could race with a fork.
///
/// It must stay in the module of `GENERATION`. The statics of one module share an object file, and a linker takes that file from
/// an archive only because other code reads `GENERATION` (scripts/static-lib).
#[used]
// SAFETY: the loader calls what stands there, once, as a function without arguments that it needs.
#[unsafe(link_section = ".init_array")]
static AT_LOAD: extern "C" fn() = watch_forks;

extern "C" fn watch_forks() {
    // SAFETY: the handler uses only atomics, and the library is never unloaded (-z nodelete), so the pointer stays good.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    // SAFETY: as above.
    unsafe { libc::pthread_atfork(Some(begin_delay), Some(end_delay), Some(end_delay)) };
}

/// Runs `work` while no thread forks. It must be short, and must not call this function.
pub fn delay_forks<T>(work: impl FnOnce() -> T) -> T {
    struct Delay;
    impl Drop for Delay {
        fn drop(&mut self) {
            end_delay();
        }
    }
    begin_delay();
    let _delay = Delay;
    work()
}

extern "C" fn begin_delay() {
    while IS_DELAYING.swap(true, Ordering::Acquire) {
        std::thread::sleep(Duration::from_micros(50));
    }
}

extern "C" fn end_delay() {
    IS_DELAYING.store(false, Ordering::Release);
}

/// Returns the number of forks that separate this process from the ancestor that loaded the library.
#[inline]
pub fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

/// Records that SQLite's global mutexes may be locked forever, so that this process and its children do not use SQLite.
pub fn lose_sqlite() {
    SQLITE_IS_LOST.store(true, Ordering::Relaxed);
}

/// Returns false if this process was forked while another thread held SQLite's global mutexes (see `engine::fork`). The mutexes
/// then stay locked, so the process cannot start a node.
#[inline]
pub fn may_start_node() -> bool {
    !SQLITE_IS_LOST.load(Ordering::Relaxed)
}

/// Returns an error if `may_start_node` is false.
pub fn check_sqlite() -> Result<()> {
    if may_start_node() {
        return Ok(());
    }
    Err(Error::misuse(
        "this process was forked while a thread of its parent was stuck in SQLite, probably waiting for a disk: it can open \
         sessions, but it cannot run a node or open SQLite files. Start a new process",
    ))
}

/// A lazily initialized static with a separate value in each process. A forked child never locks or drops its parent's value.
pub struct PerProcess<T: Default> {
    current: AtomicPtr<(u64, T)>,
    /// A marker that makes `PerProcess<T>` `Sync` only if `T` is `Sync`.
    shared: PhantomData<T>,
}

impl<T: Default> PerProcess<T> {
    pub const fn new() -> Self {
        Self {
            current: AtomicPtr::new(std::ptr::null_mut()),
            shared: PhantomData,
        }
    }

    /// Returns this process's value. Threads that race for the first use each call `T::default`, and one result is kept.
    #[inline]
    pub fn get(&'static self) -> &'static T {
        let seen = self.current.load(Ordering::Acquire);
        // SAFETY: the pointer is null or comes from a box in `replace` that is never freed.
        match unsafe { seen.as_ref() } {
            Some((made_in, value)) if *made_in == generation() => value,
            _ => self.replace(seen),
        }
    }

    /// Returns the most recently created value, or None if there is none. In a forked child that has not called `get` yet, the
    /// value was created by an ancestor process. The caller must then use only the value's atomic fields, because its locks may
    /// be held forever.
    pub fn newest(&'static self) -> Option<&'static T> {
        // SAFETY: as in `get`.
        unsafe { self.current.load(Ordering::Acquire).as_ref() }.map(|(_, value)| value)
    }

    #[cold]
    fn replace(&'static self, seen: *mut (u64, T)) -> &'static T {
        let new = Box::into_raw(Box::new((generation(), T::default())));
        let kept = match self
            .current
            .compare_exchange(seen, new, Ordering::AcqRel, Ordering::Acquire)
        {
            Ok(_) => new,
            Err(winner) => {
                // SAFETY: no other thread has seen this box.
                drop(unsafe { Box::from_raw(new) });
                winner
            }
        };
        // SAFETY: a thread of this process published the box, and a published box is never freed.
        unsafe { &(*kept).1 }
    }
}

/// A global setting that a forked child inherits intact, even if another thread was changing it during the fork. `T` must contain
/// no lock.
pub struct Inherited<T> {
    /// Null, or a pointer from `Box::into_raw`. It is swapped atomically, so a forked child sees either the old value or the new
    /// one.
    value: AtomicPtr<T>,
    lock: PerProcess<Mutex<()>>,
    shared: PhantomData<T>,
}

impl<T: Clone + Send> Inherited<T> {
    pub const fn new() -> Self {
        Self {
            value: AtomicPtr::new(std::ptr::null_mut()),
            lock: PerProcess::new(),
            shared: PhantomData,
        }
    }

    pub fn get(&'static self) -> Option<T> {
        let _locked = self.lock.get().lock();
        // SAFETY: `set` frees the box only with the lock held.
        unsafe { self.value.load(Ordering::Acquire).as_ref() }.cloned()
    }

    pub fn set(&'static self, value: Option<T>) {
        let new = value.map_or(std::ptr::null_mut(), |value| Box::into_raw(Box::new(value)));
        let _locked = self.lock.get().lock();
        let old = self.value.swap(new, Ordering::AcqRel);
        if !old.is_null() {
            // SAFETY: it came from `Box::into_raw`, and no reader is left.
            drop(unsafe { Box::from_raw(old) });
        }
    }
}

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
}
