//! Reads and sets what belongs to the whole process: versions, default timeouts, metrics and the log.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::null_mut;
use std::time::Duration;

use crate::call::{check, milliseconds, text_output};
use crate::error::Result;
use crate::ffi;

/// Returns the version of the linked library, such as "0.3.0".
#[must_use]
pub fn version() -> &'static str {
    // SAFETY: the function returns a static string.
    let version = unsafe { CStr::from_ptr(ffi::dqlitepy_version_string()) };
    version.to_str().unwrap_or_default()
}

/// Returns the version of the linked library as major * 10000 + minor * 100 + patch.
#[must_use]
pub fn version_number() -> i32 {
    // SAFETY: the function has no arguments.
    unsafe { ffi::dqlitepy_version_number() }
}

/// Returns the versions of dqlite and SQLite inside the library.
#[must_use]
pub fn engine_version() -> &'static str {
    // SAFETY: the function returns a static string.
    let version = unsafe { CStr::from_ptr(ffi::dqlitepy_engine_version()) };
    version.to_str().unwrap_or_default()
}

/// Selects the calls that [`set_default_timeout`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum DefaultTimeout {
    /// Calls on nodes and connections, and opening a connection (default: 30 s).
    Calls = ffi::FOR_CALLS,
    /// Calls on clients (default: 10 s).
    Clients = ffi::FOR_CLIENTS,
    /// The start of a node (default: 30 s).
    Start = ffi::FOR_START,
    /// The stop of a node (default: 30 s).
    Stop = ffi::FOR_STOP,
}

/// Sets how long later calls may take, except where a timeout of their own is set. Zero restores the default.
pub fn set_default_timeout(calls: DefaultTimeout, timeout: Duration) -> Result<()> {
    // SAFETY: the function takes any numbers.
    check(unsafe { ffi::dqlitepy_set_default_timeout(calls as c_int, milliseconds(timeout)) })
}

/// The format of metrics, which docs/operating/metrics.md lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum MetricsFormat {
    /// A JSON object with a member for each metric.
    Json = ffi::METRICS_JSON,
    /// Prometheus' text format.
    Prometheus = ffi::METRICS_PROMETHEUS,
}

/// Returns the metrics of all nodes, clients and connections of the process.
pub fn metrics(format: MetricsFormat) -> Result<String> {
    // SAFETY: the function writes a string for us to free.
    unsafe { text_output(|out| ffi::dqlitepy_metrics(format as c_int, out)) }
}

/// The importance of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Details for finding a fault.
    Debug,
    /// Normal operation, such as a node that started.
    Info,
    /// An operator should look at this.
    Warn,
    /// Something no longer works.
    Error,
}

/// Sets the function that receives the library's log messages, on a thread of the library. There is one for the process.
///
/// `log` is never dropped, because it may be running when it is replaced. A panic in it loses only that message.
pub fn set_log_callback<F: Fn(LogLevel, &str) + Send + Sync + 'static>(log: F) -> Result<()> {
    // SAFETY: the data is the `F` that `pass_on::<F>` expects, and lives as long as the process.
    check(unsafe { ffi::dqlitepy_set_log_callback(Some(pass_on::<F>), Box::into_raw(Box::new(log)).cast()) })
}

/// Makes the library write its warnings and errors to stderr, in this process and its forked children. A process prints nothing
/// once it has set or removed a log function.
pub fn print_warnings() -> Result<()> {
    // SAFETY: the function takes no pointer.
    check(unsafe { ffi::dqlitepy_print_warnings(0) })
}

/// Ends logging, after the function has received the messages so far.
pub fn remove_log_callback() -> Result<()> {
    // SAFETY: NULL is allowed for both arguments.
    check(unsafe { ffi::dqlitepy_set_log_callback(None, null_mut()) })
}

/// Ends logging like [`remove_log_callback`], but blocks for `wait` at most. Use it if the function may be waiting for this thread.
///
/// Fails with [`ErrorKind::Timeout`](crate::ErrorKind::Timeout) if the function's last call is still running. It gets no further
/// message in that case either.
pub fn remove_log_callback_within(wait: Duration) -> Result<()> {
    // SAFETY: the function takes no pointer.
    check(unsafe { ffi::dqlitepy_remove_log_callback(milliseconds(wait)) })
}

unsafe extern "C" fn pass_on<F: Fn(LogLevel, &str)>(data: *mut c_void, level: c_int, message: *const c_char) {
    // SAFETY: the library passes the data of `set_log_callback`, and a string that lives until this function returns.
    let (log, message) = unsafe { (&*data.cast::<F>(), CStr::from_ptr(message)) };
    let level = match level {
        ffi::LOG_DEBUG => LogLevel::Debug,
        ffi::LOG_INFO => LogLevel::Info,
        ffi::LOG_WARN => LogLevel::Warn,
        _ => LogLevel::Error,
    };
    // The panic hook has reported it, and no caller is there to receive it.
    let _ = catch_unwind(AssertUnwindSafe(|| log(level, &message.to_string_lossy())));
}
