//! Wraps the simulator's C functions: random numbers, threads, connections and reports.

use std::ffi::{CStr, CString, c_char, c_uint, c_void};
use std::time::Duration;
use std::{ptr, slice};

use super::shared_state::{Publisher, Sighting};
use crate::wire::{HEADER_LEN, Header};

// SAFETY: the signatures are those of the simulator's C files. The safe ones take no pointers, and one thread runs at a time.
unsafe extern "C" {
    pub(crate) safe fn below(limit: u64) -> u64;
    pub(crate) safe fn chance(per_mille: c_uint) -> bool;
    pub(crate) safe fn between(least: u64, most: u64) -> u64;
    pub(crate) safe fn thread_sleep(micros: u64);
    pub(crate) safe fn thread_idle(micros: u64);
    pub(crate) safe fn thread_idle_until_multiple(period: u64);
    pub(crate) safe fn election_time() -> u64;
    pub(crate) safe fn is_calm() -> bool;
    pub(crate) safe fn history_now() -> c_uint;
    pub(crate) safe fn applied_by_follower(node: c_uint) -> u64;
    pub(crate) safe fn process_of(node: c_uint) -> usize;
    pub(crate) safe fn host_time(node: c_uint) -> u64;
    pub(crate) safe fn wake_idle_threads(within: u64);
    fn thread_start(run: extern "C" fn(*mut c_void), data: *mut c_void);
    fn link_open(home: c_uint, is_local: bool, with_database: bool, history: c_uint) -> *mut c_void;
    fn link_close(link: *mut c_void);
    fn link_call(link: *mut c_void, request: *const u8, size: usize) -> *const u8;
    fn link_history(link: *mut c_void) -> c_uint;
    fn link_settled(link: *mut c_void, needs_lease: bool) -> u64;
    fn link_is_recent(link: *mut c_void, age_ms: u64) -> bool;
    fn link_publisher(link: *mut c_void, has_ended: &mut bool, time: &mut u64) -> *const c_void;
    fn link_is_over(link: *mut c_void) -> bool;
    fn reach_by_name(name: *const c_char);
    #[link_name = "trace"]
    fn c_trace(node: *const c_void, format: *const c_char, ...);
    #[link_name = "violation"]
    fn c_violation(format: *const c_char, ...) -> !;
    static now: u64;
    static steps: u64;
    static trace_from: u64;
}

pub(crate) fn spawn(body: impl FnOnce() + 'static) {
    extern "C" fn run(data: *mut c_void) {
        // SAFETY: `data` is the box below, and the thread starts once.
        unsafe { Box::from_raw(data.cast::<Box<dyn FnOnce()>>())() }
    }
    let body: Box<Box<dyn FnOnce()>> = Box::new(Box::new(body));
    // SAFETY: `run` takes this kind of data.
    unsafe { thread_start(run, Box::into_raw(body).cast()) }
}

/// In microseconds.
#[unsafe(no_mangle)]
pub(crate) extern "C" fn true_time() -> u64 {
    // SAFETY: the simulator has one thread.
    unsafe { now }
}

/// Counts a transition of simulation.h.
pub(crate) fn reach(name: &CStr) {
    // SAFETY: the name is a string.
    unsafe { reach_by_name(name.as_ptr()) }
}

pub(crate) fn trace(text: impl FnOnce() -> String) {
    // SAFETY: the simulator has one thread, and the format takes one string.
    unsafe {
        if steps >= trace_from {
            c_trace(
                ptr::null(),
                c"%s".as_ptr(),
                CString::new(text()).unwrap_or_default().as_ptr(),
            );
        }
    }
}

pub(crate) fn violation(text: String) -> ! {
    // SAFETY: the format takes one string.
    unsafe { c_violation(c"%s".as_ptr(), CString::new(text).unwrap_or_default().as_ptr()) }
}

/// A connection to a node. threads.c never frees it, so every call is sound even after `close`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Link(*mut c_void);

impl Link {
    pub(crate) fn open(home: u32, is_local: bool, with_database: bool) -> Option<Self> {
        // SAFETY: it takes only numbers.
        Some(Self(unsafe { link_open(home, is_local, with_database, history_now()) })).filter(|link| !link.0.is_null())
    }

    /// Uses a later history as another database.
    pub(crate) fn open_database(home: u32, is_local: bool, database: u32) -> Option<Self> {
        // SAFETY: it takes only numbers.
        Some(Self(unsafe {
            link_open(home, is_local, true, history_now() + database)
        }))
        .filter(|link| !link.0.is_null())
    }

    pub(crate) fn close(self) {
        // SAFETY: see `Link`.
        unsafe { link_close(self.0) }
    }

    /// Sends a request and waits for the answer. Returns None if none comes.
    pub(crate) fn call(&mut self, request: &[u8]) -> Option<(Header, &[u8])> {
        // SAFETY: see `Link`. The answer has the size that its header states, and stays until the next call.
        unsafe {
            let answer = link_call(self.0, request.as_ptr(), request.len());
            let header = Header::parse(answer.cast::<[u8; HEADER_LEN]>().as_ref()?);
            Some((
                header,
                slice::from_raw_parts(answer.add(HEADER_LEN), header.body_len() as usize),
            ))
        }
    }

    pub(crate) fn history(self) -> u32 {
        // SAFETY: see `Link`.
        unsafe { link_history(self.0) }
    }

    pub(crate) fn settled(self, needs_lease: bool) -> u64 {
        // SAFETY: see `Link`.
        unsafe { link_settled(self.0, needs_lease) }
    }

    pub(crate) fn is_current(self, age: Option<Duration>) -> bool {
        // SAFETY: see `Link`.
        age.is_some_and(|age| unsafe { link_is_recent(self.0, age.as_millis() as u64) }) || self.settled(true) != 0
    }

    /// Returns None unless the client can read the node's shared memory.
    pub(crate) fn publisher(self) -> Option<Sighting> {
        let (mut has_ended, mut time) = (false, 0);
        // SAFETY: see `Link`. A publisher is never freed either.
        let publisher = unsafe { (link_publisher(self.0, &mut has_ended, &mut time).cast::<Publisher>()).as_ref()? };
        Some(Sighting {
            publisher,
            has_ended,
            now: time,
        })
    }

    pub(crate) fn is_over(self) -> bool {
        // SAFETY: see `Link`.
        unsafe { link_is_over(self.0) }
    }
}

/// Has the interface of the library's mutex. Another thread may run before each `lock`, but none while it is held.
#[derive(Default)]
pub(crate) struct Mutex<T>(std::cell::RefCell<T>);

impl<T> Mutex<T> {
    pub(crate) fn lock(&self) -> std::cell::RefMut<'_, T> {
        if !is_calm() && chance(20) {
            thread_sleep(between(10, election_time()));
        }
        self.0.borrow_mut()
    }
}
