//! Exports the functions that set and remove the log callback, and the one that prints warnings in its place.

use std::ffi::{CString, c_char, c_int, c_uint, c_void};
use std::time::Duration;

use crate::ffi::guard::{check_memory, guard_always};
use crate::log::{self, Level};
use crate::sys;

/// Log level: details for finding a fault.
pub const DQLITEPY_LOG_DEBUG: c_int = 1;
/// Log level: normal operation, such as a node that started, stopped or joined.
pub const DQLITEPY_LOG_INFO: c_int = 2;
/// Log level: a problem that an operator should look at.
pub const DQLITEPY_LOG_WARN: c_int = 3;
/// Log level: something no longer works.
pub const DQLITEPY_LOG_ERROR: c_int = 4;

/// Receives a log message of the library. It must not throw.
///
/// @param data the pointer that was given to dqlitepy_set_log_callback
/// @param level DQLITEPY_LOG_DEBUG, DQLITEPY_LOG_INFO, DQLITEPY_LOG_WARN or DQLITEPY_LOG_ERROR
/// @param message NUL-terminated UTF-8, valid until the callback returns
pub type dqlitepy_log_callback = Option<unsafe extern "C" fn(data: *mut c_void, level: c_int, message: *const c_char)>;

/// The application's opaque user-data pointer for the log callback.
struct Data(*mut c_void);

// SAFETY: the pointer is only passed on to the host's callback, and the host promises that it may be used on our thread.
unsafe impl Send for Data {}
// SAFETY: as above; the calls are serialised.
unsafe impl Sync for Data {}

/// Sets the process-wide callback that receives the library's log messages. Without a callback nothing is logged, unless
/// the program has called dqlitepy_print_warnings.
///
/// One library thread calls the callback, with one message at a time. The callback may use any function of this library. A slow
/// callback does not delay the library. Instead, the library drops messages and logs how many it dropped.
///
/// When you replace a callback, the previous callback gets up to one second to receive the pending messages, and is never called
/// after this function returns. If the previous callback itself calls this function, the function returns at once, and that
/// callback is not called again. A forked child begins without a callback.
///
/// To remove the callback, prefer dqlitepy_remove_log_callback to passing NULL.
///
/// @param callback the function; NULL removes the current one
/// @param data passed to each call; must stay valid until the callback is replaced or removed
/// @note Blocks until a running call of the former callback has returned, without a time limit. If that callback needs the calling
///   thread, as in Node.js, use dqlitepy_remove_log_callback first.
/// @return DQLITEPY_OK or DQLITEPY_INTERNAL (the logging thread could not be started)
///
/// # Safety
/// `callback` is NULL or a function of that type, safe to call with `data` from another thread until it is removed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_set_log_callback(callback: dqlitepy_log_callback, data: *mut c_void) -> c_int {
    guard_always(|| {
        // Removing one only gives back.
        if callback.is_some() {
            check_memory()?;
        }
        let data = Data(data);
        let sink = callback.map(|callback| -> log::Sink {
            Box::new(move |level, message| {
                let data = &data;
                let message = CString::new(message.replace('\0', " ")).unwrap_or_default();
                // SAFETY: the caller's promise; a removal succeeds only after the last call.
                unsafe { callback(data.0, number(level), message.as_ptr()) };
            })
        });
        log::set(sink, sys::spawn)
    })
}

/// Removes the log callback, and waits a limited time for its last call. Bindings should use this function instead of
/// dqlitepy_set_log_callback with NULL, which never returns if the callback needs the calling thread or a lock that it holds.
///
/// The callback receives pending messages during the wait, for one second at most. The rest are dropped. After DQLITEPY_OK the
/// caller may free the callback and its data. After DQLITEPY_TIMEOUT the callback is removed too, but one last call has not
/// returned yet. Keep the callback and its data valid, let the event loop run, and repeat this call until it returns DQLITEPY_OK.
///
/// @param wait_ms the longest wait in milliseconds; 0: do not wait
/// @note Blocks for `wait_ms` at most. A call from the callback itself returns DQLITEPY_TIMEOUT.
/// @return DQLITEPY_OK (also if no callback was set) or DQLITEPY_TIMEOUT (the callback is still running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_remove_log_callback(wait_ms: c_uint) -> c_int {
    guard_always(|| log::remove_within(Duration::from_millis(wait_ms.into())))
}

/// Makes the library write its warnings and errors to stderr, one line each. A driver should call this function, because its users
/// would otherwise miss faults such as an expiring certificate.
///
/// A process prints nothing once it has called dqlitepy_set_log_callback or dqlitepy_remove_log_callback, whether before or after
/// this call. A forked child prints again. A line is dropped if stderr has no room for half a second.
///
/// @param is_reserved 0: write nothing while descriptor 2 has the flag FD_CLOEXEC, because the program has then probably closed
///   stderr, and opened a file of its own. Other values are for a runtime that sets this flag on stderr, as Node.js does
/// @note Does not block, and starts no thread before the first line.
/// @return DQLITEPY_OK
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_print_warnings(is_reserved: c_int) -> c_int {
    guard_always(|| {
        dqlitepy_os::stderr::print_warnings(is_reserved != 0);
        Ok(())
    })
}

fn number(level: Level) -> c_int {
    match level {
        Level::Debug => DQLITEPY_LOG_DEBUG,
        Level::Info => DQLITEPY_LOG_INFO,
        Level::Warn => DQLITEPY_LOG_WARN,
        Level::Error => DQLITEPY_LOG_ERROR,
    }
}
