//! A forked child has our memory, but none of our threads: nothing of ours can work there. What runs in the child takes no lock,
//! because any thread of the parent may have held it. Our descriptors are closed there (vendor/glue/node/descriptors.c).

use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};

use crate::error::{Error, Result};

/// Whether there is anything that a child could not use.
static USED: AtomicBool = AtomicBool::new(false);

static CHILD: AtomicBool = AtomicBool::new(false);

/// Changes only in a child's fork handler, where the process has one thread.
static GENERATION: AtomicU64 = AtomicU64::new(0);

/// When the library is loaded: later a thread could fork while another one does it.
#[used]
// SAFETY: the loader calls what stands there, once, as a function without arguments that it needs.
#[unsafe(link_section = ".init_array")]
static AT_LOAD: extern "C" fn() = watch_forks;

extern "C" fn watch_forks() {
    // SAFETY: the handler uses only atomics, and the library is never unloaded (-z nodelete), so the pointer stays good.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
}

/// From the first object on, a fork makes a child in which this library refuses to work.
pub(crate) fn arm() {
    USED.store(true, Ordering::Relaxed);
}

/// Fails in a child whose parent used the library.
pub(crate) fn check() -> Result<()> {
    if CHILD.load(Ordering::Relaxed) {
        return Err(Error::misuse(
            "this process was forked from one that uses dqlitepy, whose nodes, connections and threads stayed there: \
             use the library in one of the two only, or start the child with exec (multiprocessing: spawn)",
        ));
    }
    Ok(())
}

/// Counts the forks between the process that loaded the library and this one.
#[inline]
pub(crate) fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

/// Returns whether this process can start a node.
#[allow(dead_code)]
pub(crate) fn may_start_node() -> bool {
    check().is_ok()
}

/// A static whose value each process makes for itself on first use. A forked child never locks or drops its parent's value.
#[allow(dead_code)]
pub(crate) struct PerProcess<T: Default> {
    current: AtomicPtr<(u64, T)>,
    /// Makes this `Sync` only if `T` is.
    shared: PhantomData<T>,
}

#[allow(dead_code)]
impl<T: Default> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self {
            current: AtomicPtr::new(std::ptr::null_mut()),
            shared: PhantomData,
        }
    }

    /// Returns this process's value. Threads that race for the first use each call `T::default`, and one result is kept.
    #[inline]
    pub(crate) fn get(&'static self) -> &'static T {
        let seen = self.current.load(Ordering::Acquire);
        // SAFETY: the pointer is null or comes from a box in `replace` that is never freed.
        match unsafe { seen.as_ref() } {
            Some((made_in, value)) if *made_in == generation() => value,
            _ => self.replace(seen),
        }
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

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
    CHILD.store(USED.load(Ordering::Relaxed), Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::{AsRawFd, OwnedFd};

    /// The exit code of a child that runs `body`, which takes no lock.
    fn in_forked_child(body: impl FnOnce() -> i32) -> i32 {
        // SAFETY: the child makes system calls only and ends.
        unsafe {
            let pid = libc::fork();
            if pid == 0 {
                libc::alarm(10);
                libc::_exit(body());
            }
            let mut status = 0;
            assert_eq!(libc::waitpid(pid, &mut status, 0), pid);
            assert!(libc::WIFEXITED(status), "{status}");
            libc::WEXITSTATUS(status)
        }
    }

    fn is_open(fd: i32) -> bool {
        // SAFETY: it asks about a number.
        unsafe { libc::fcntl(fd, libc::F_GETFD) >= 0 }
    }

    #[test]
    fn a_child_keeps_none_of_however_many() {
        let files: Vec<OwnedFd> = (0..300).map(|_| File::open("/dev/null").unwrap().into()).collect();
        let copies: Vec<OwnedFd> = files.iter().map(|file| file.try_clone().unwrap()).collect();
        let kept = || {
            files
                .iter()
                .chain(&copies)
                .filter(|file| is_open(file.as_raw_fd()))
                .count()
        };
        assert_eq!(in_forked_child(|| i32::from(kept() > 0)), 0);
        assert_eq!(kept(), 600);
    }

    #[test]
    fn a_child_keeps_what_got_the_number_of_a_closed_one() {
        let (ours, hosts) = (File::open("/dev/null").unwrap(), File::open("/dev/zero").unwrap());
        // SAFETY: as if ours had been closed and the number given to the other one.
        unsafe { libc::dup2(hosts.as_raw_fd(), ours.as_raw_fd()) };
        assert_eq!(in_forked_child(|| i32::from(!is_open(ours.as_raw_fd()))), 0);
    }
}
