//! Wraps every exported function: catches panics and stores the error for the calling thread and for the call's handles.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::{c_char, c_int};
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use parking_lot::Mutex;

use crate::engine::reserve;
use crate::error::{Error, Kind, Result};
use crate::ffi::{alloc, dqlitepy_handle, ret};
use crate::fork::PerProcess;
use crate::handle::{self, Object};
use crate::secret;

/// The last error of a thread or a handle: its message, the code that was returned, and SQLite's extended code.
#[derive(Clone)]
pub(super) struct Last {
    pub(super) text: String,
    pub(super) code: c_int,
    pub(super) sqlite_code: c_int,
}

impl From<&Error> for Last {
    fn from(error: &Error) -> Self {
        Self {
            text: message_of(error),
            code: ret::code(error),
            sqlite_code: error.sqlite_code(),
        }
    }
}

/// The one or two handles among the arguments of a call.
pub(super) trait Handles {
    fn list(&self) -> &[dqlitepy_handle];
}

impl Handles for dqlitepy_handle {
    fn list(&self) -> &[dqlitepy_handle] {
        std::slice::from_ref(self)
    }
}

impl Handles for [dqlitepy_handle; 2] {
    fn list(&self) -> &[dqlitepy_handle] {
        self
    }
}

/// The last errors of the handles that have had one. A session stores its error itself, because its statements, its rows and its
/// queued requests share that error and do not know the session's handle.
static LAST_OF_HANDLES: PerProcess<Mutex<BTreeMap<dqlitepy_handle, Last>>> = PerProcess::new();

thread_local! {
    static LAST_ERROR: RefCell<Option<Last>> = const { RefCell::new(None) };
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Runs the body of an exported function and converts its result to a C return code. If memory is low, fails without running the
/// body.
pub(super) fn guard(body: impl FnOnce() -> Result<()>) -> c_int {
    guard_always(|| {
        check_memory()?;
        body()
    })
}

/// Like `guard`, but runs the body even if memory is low. Use it for functions that release resources or need almost no memory.
pub(super) fn guard_always(body: impl FnOnce() -> Result<()>) -> c_int {
    guard_code(|| body().map(|()| ret::DQLITEPY_OK))
}

/// Like `guard`, and also stores a failure as the last error of `handles`.
pub(super) fn guard_on(handles: impl Handles, body: impl FnOnce() -> Result<()>) -> c_int {
    guard_always_on(handles, || check_memory().and_then(|()| body()))
}

/// Like `guard_always`, and also stores a failure as the last error of `handles`.
pub(super) fn guard_always_on(handles: impl Handles, body: impl FnOnce() -> Result<()>) -> c_int {
    guard_code_on(handles, || body().map(|()| ret::DQLITEPY_OK))
}

/// Like `guard_always_on`, for a function that releases the last of `handles`. A caller that cleans up after a failure passes the
/// 0 that the failed call has left, and still needs that call's error.
pub(super) fn guard_release(handles: impl Handles, body: impl FnOnce() -> Result<()>) -> c_int {
    let earlier = match handles.list() {
        [.., 0] if last_codes().0 != ret::DQLITEPY_OK => LAST_ERROR.try_with(RefCell::take).ok().flatten(),
        _ => None,
    };
    let code = guard_always_on(handles, body);
    if let Some(earlier) = earlier {
        keep(earlier);
    }
    code
}

/// Runs a caller's callback. If it fails although none of its calls has, stores an error, so that no older one seems the cause.
pub(super) fn explained(handle: dqlitepy_handle, callback: impl FnOnce() -> c_int) -> c_int {
    const SQLITE_ABORT: c_int = 4;
    let earlier = LAST_ERROR.try_with(RefCell::take).ok().flatten();
    let code = callback();
    if code != ret::DQLITEPY_OK && last_codes().0 == ret::DQLITEPY_OK {
        let error = Error::sql(SQLITE_ABORT, format!("the callback returned {code}"));
        fail(&[handle], &error);
    } else if let (Some(earlier), None) = (earlier, last(|_| ())) {
        keep(earlier);
    }
    code
}

/// Like `guard_code`, and also stores a failure as the last error of `handles`.
pub(super) fn guard_code_on(handles: impl Handles, body: impl FnOnce() -> Result<c_int>) -> c_int {
    run(handles.list(), body)
}

/// Stores the error of a failed call for this thread and for those of `handles` that are valid. Returns the C return code.
#[cold]
fn fail(handles: &[dqlitepy_handle], error: &Error) -> c_int {
    for &handle in handles {
        let _ = caught(|| {
            match handle::get_any(handle)?.session() {
                Some(session) => session.note(error),
                None => keep_for(handle, error.into()),
            }
            Ok(())
        });
    }
    keep(error.into());
    ret::code(error)
}

fn keep_for(handle: dqlitepy_handle, last: Last) {
    let mut all = LAST_OF_HANDLES.get().lock();
    // Checked under the lock, so that no entry is added after `remove_with_error`.
    let object = handle::get_any(handle);
    if object.is_ok() {
        all.insert(handle, last);
    }
    // Dropping the object's last reference may block.
    drop(all);
}

/// Returns the last error of a handle of any type.
pub(super) fn last_of_any(handle: dqlitepy_handle) -> Result<Option<Last>> {
    Ok(match handle::get_any(handle)?.session() {
        Some(session) => session.last_error().as_ref().map(Last::from),
        None => LAST_OF_HANDLES.get().lock().get(&handle).cloned(),
    })
}

/// Returns the last error of a handle. Fails if `handle` is not a `T`.
pub(super) fn last_of<T: Object>(handle: dqlitepy_handle) -> Result<Option<Last>> {
    handle::get::<T>(handle)?;
    last_of_any(handle)
}

/// Invalidates a handle, frees its entry in `LAST_OF_HANDLES`, and returns its object.
pub(super) fn remove_with_error<T: Object>(handle: dqlitepy_handle) -> Result<Arc<T>> {
    let object = handle::remove(handle)?;
    LAST_OF_HANDLES.get().lock().remove(&handle);
    Ok(object)
}

/// Runs the body of an exported function, even if memory is low. Returns the code that `body` returns on success, or else the C
/// return code for its error.
pub(super) fn guard_code(body: impl FnOnce() -> Result<c_int>) -> c_int {
    run(&[], body)
}

fn run(handles: &[dqlitepy_handle], body: impl FnOnce() -> Result<c_int>) -> c_int {
    // Without memory for the message the code has to be enough.
    if !reserve::thread_is_ready() {
        return ret::DQLITEPY_NOMEM;
    }
    caught(body).unwrap_or_else(|error| fail(handles, &error))
}

/// Runs the body of an exported function that returns a value instead of a code, even if memory is low. Returns `otherwise` on
/// failure.
pub(super) fn guard_value<T>(otherwise: T, body: impl FnOnce() -> Result<T>) -> T {
    if !reserve::thread_is_ready() {
        return otherwise;
    }
    caught(body).unwrap_or_else(|error| {
        keep(Last::from(&error));
        otherwise
    })
}

/// Fails if memory is low. This rejects new calls, and leaves the emergency memory reserve to calls that are already running.
pub(super) fn check_memory() -> Result<()> {
    if !reserve::is_short() {
        return Ok(());
    }
    Err(Error::new(
        Kind::NoMemory,
        "the process has no memory left, so no new call is begun; nothing was changed. Close what is not needed, or raise the \
         limit (ulimit -v), and try again",
    ))
}

/// Returns a closure for `guard` that calls `body` with the output parameters `outputs`. Callers clear those parameters when
/// they construct `outputs`, which happens before `guard` runs. The C caller therefore finds defined values in them even if
/// `guard` rejects the call.
pub(super) fn with<O, T>(outputs: Result<O>, body: impl FnOnce(O) -> Result<T>) -> impl FnOnce() -> Result<T> {
    move || body(outputs?)
}

/// Returns a copy of this thread's last error message for the caller to free, or NULL if there is none.
pub(super) fn last_error() -> *mut c_char {
    last(|last| alloc::into_c_string(last.text.clone().into_bytes())).unwrap_or(std::ptr::null_mut())
}

/// Returns the code of this thread's last failed call and SQLite's extended code, each 0 if there is none.
pub(super) fn last_codes() -> (c_int, c_int) {
    last(|last| (last.code, last.sqlite_code)).unwrap_or_default()
}

fn last<T>(read: impl FnOnce(&Last) -> T) -> Option<T> {
    if !reserve::thread_is_ready() {
        return None;
    }
    LAST_ERROR
        .try_with(|last| last.borrow().as_ref().map(read))
        .ok()
        .flatten()
}

/// Returns the error's message for a C caller, with NUL bytes and secret keys removed.
pub(super) fn message_of(error: &Error) -> String {
    secret::redact(error.message()).replace('\0', " ")
}

/// Runs `body` with panics turned into errors and with thread cancellation deferred.
pub(super) fn caught<T>(body: impl FnOnce() -> Result<T>) -> Result<T> {
    silence_panics();
    let _ = INSIDE.try_with(|inside| inside.set(true));
    let outcome = uncancelled(|| catch_unwind(AssertUnwindSafe(body)));
    let _ = INSIDE.try_with(|inside| inside.set(false));
    outcome.unwrap_or_else(|payload| {
        Err(Error::internal(format!(
            "a bug in libdqlitepy: {}; please report it",
            panic_text(payload.as_ref())
        )))
    })
}

/// Defers pthread_cancel until `body` has returned. A cancellation that unwinds through Rust would abort the process or leave
/// locks held.
fn uncancelled<T>(body: impl FnOnce() -> T) -> T {
    unsafe extern "C" {
        fn pthread_setcancelstate(state: c_int, before: *mut c_int) -> c_int;
    }
    const DISABLE: c_int = 1; // PTHREAD_CANCEL_DISABLE of Linux' C libraries
    let mut before = DISABLE;
    // SAFETY: the state is a valid one, and the place for the one before is writable.
    unsafe { pthread_setcancelstate(DISABLE, &mut before) };
    let done = body();
    // SAFETY: the state is the one that the thread had.
    unsafe { pthread_setcancelstate(before, std::ptr::null_mut()) };
    done
}

/// Stores a warning as the last error of this thread and of `handle`, for a call that succeeds.
pub(super) fn warn(handle: dqlitepy_handle, text: &str) {
    let last = Last {
        text: format!("warning: {}", secret::redact(text).replace('\0', " ")),
        code: ret::DQLITEPY_OK,
        sqlite_code: 0,
    };
    keep_for(handle, last.clone());
    keep(last);
}

fn keep(last: Last) {
    // A thread that is ending has no place for it any more.
    let _ = LAST_ERROR.try_with(|place| *place.borrow_mut() = Some(last));
}

fn panic_text(payload: &(dyn Any + Send)) -> &str {
    match (payload.downcast_ref::<&str>(), payload.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (_, Some(text)) => text,
        _ => "a panic without a message",
    }
}

/// Installs a panic hook that prints nothing for panics in API calls or library threads. The hook affects only this library's
/// private Rust runtime. If another thread is already installing the hook, this returns without waiting, because in a forked
/// child that thread no longer exists and would never finish.
fn silence_panics() {
    static SILENCED: AtomicBool = AtomicBool::new(false);
    if SILENCED.load(Ordering::Relaxed) || SILENCED.swap(true, Ordering::Relaxed) {
        return;
    }
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if INSIDE.try_with(Cell::get).unwrap_or(true) {
            return;
        }
        // Not before: a thread that is ending has none, and a panic in here ends the process.
        if !thread::current().name().is_some_and(|name| name.starts_with("dqlite-")) {
            usual(info);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> Option<String> {
        last(|last| last.text.clone())
    }

    #[test]
    fn a_panic_becomes_a_code_and_a_message() {
        assert_eq!(guard(|| panic!("{} of them", 3)), ret::DQLITEPY_INTERNAL);
        assert!(text().unwrap().contains("3 of them"));
        assert_eq!(guard_value(7, || panic!("static")), 7);
        assert!(text().unwrap().contains("static"));
    }

    #[test]
    fn the_last_error_stays_until_the_next_one_and_belongs_to_its_thread() {
        assert_eq!(
            guard(|| Err(Error::new(Kind::NotFound, "a\0b"))),
            ret::DQLITEPY_NOTFOUND
        );
        assert_eq!(guard(|| Ok(())), ret::DQLITEPY_OK);
        assert_eq!(text().as_deref(), Some("a b"));
        assert_eq!(thread::spawn(text).join().unwrap(), None);
    }

    #[test]
    fn sqlite_codes_are_reduced_to_their_primary_part() {
        for (extended, expected) in [
            (1, 1001),
            (2067, 1019),
            (517, 1005),
            (0, 1001),
            (1005, 1001),
            (10250, 1010),
        ] {
            assert_eq!(guard(|| Err(Error::sql(extended, "x"))), expected);
        }
    }
}
