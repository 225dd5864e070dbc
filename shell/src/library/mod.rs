//! libdqlitepy through its public C functions: handles with owners, codes as errors. All `unsafe` of the program's use of the
//! library is in this module.

mod client;
mod directory;
mod node;
mod pages;
mod raw;
mod rows;
mod session;
mod statement;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fmt;

pub(crate) use client::{Client, Member, Role};
pub(crate) use directory::{addresses, inspect};
pub(crate) use node::{Bootstrap, Node, Probe, generate_id, metrics, set_log};
pub(crate) use pages::Version;
pub(crate) use rows::{Rows, Value};
pub(crate) use session::Session;

/// The code of `Failure::closed`, which the library does not use.
const CLOSED: c_int = -1;

/// A call that failed: the library's code and message.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) code: c_int,
    pub(crate) message: String,
}

impl Failure {
    /// An error that this program found itself.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            code: raw::DQLITEPY_INVALID,
            message: message.into(),
        }
    }

    /// The user pressed Ctrl-C, or a progress callback ended the operation.
    pub(crate) fn interrupted() -> Self {
        Self {
            code: raw::DQLITEPY_INTERRUPTED,
            message: "interrupted".to_owned(),
        }
    }

    /// Nobody reads the output any more.
    pub(crate) fn closed() -> Self {
        Self {
            code: CLOSED,
            message: "the output was closed".to_owned(),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.code == CLOSED
    }

    /// The program's exit code for this failure, as docs/using/shell.md lists them.
    pub(crate) fn exit_code(&self) -> i32 {
        match self.code {
            raw::DQLITEPY_NOLEADER | raw::DQLITEPY_TIMEOUT | raw::DQLITEPY_RETRY => 3,
            raw::DQLITEPY_UNKNOWN => 4,
            raw::DQLITEPY_INTERRUPTED => 130,
            // As if the signal that a closed pipe sends had ended the program.
            CLOSED => 141,
            _ => 1,
        }
    }

    pub(crate) fn is_interrupt(&self) -> bool {
        self.code == raw::DQLITEPY_INTERRUPTED
    }

    /// A start that goes on in the background: it waits for other members, or has a long log to read.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.code, raw::DQLITEPY_NOLEADER | raw::DQLITEPY_TIMEOUT)
    }

    /// The database does not take this row: a constraint (19) or a value of the wrong type (20).
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.code - raw::DQLITEPY_SQL, 19 | 20)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// Turns a code into a result, with the message of this thread's last error.
fn check(code: c_int) -> Result<()> {
    if code == raw::DQLITEPY_OK {
        return Ok(());
    }
    Err(last_failure(code))
}

fn last_failure(code: c_int) -> Failure {
    // SAFETY: the function has no arguments; the string is ours, and `take_text` frees it.
    let message = unsafe { take_text(raw::dqlitepy_last_error()) };
    Failure {
        code,
        message: message.unwrap_or_else(|| format!("the library reports code {code}")),
    }
}

/// Copies a string of the library and frees it; None for NULL.
///
/// # Safety
/// `text` is NULL or a NUL-terminated string that the caller has to free with dqlitepy_free.
unsafe fn take_text(text: *mut c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: the caller's promise.
    let copy = unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned();
    // SAFETY: the same; it is not used afterwards.
    unsafe { raw::dqlitepy_free(text.cast::<c_void>()) };
    Some(copy)
}

/// Calls a function that returns a string through its last argument.
fn text_of(call: impl FnOnce(*mut *mut c_char) -> c_int) -> Result<String> {
    let mut text: *mut c_char = std::ptr::null_mut();
    check(call(&raw mut text))?;
    // SAFETY: on success the library wrote a string that the caller frees.
    Ok(unsafe { take_text(text) }.unwrap_or_default())
}

fn c_string(text: &str, what: &str) -> Result<CString> {
    CString::new(text).map_err(|_| Failure::new(format!("{what} contains a NUL byte")))
}

/// Sets the certificate that all later connections use. `pool` is optional.
pub(crate) fn set_tls(certificate: &str, key: &str, pool: Option<&str>) -> Result<()> {
    let certificate = c_string(certificate, "the name of the certificate")?;
    let key = c_string(key, "the name of the key")?;
    let pool = pool.map(|pool| c_string(pool, "the name of the pool")).transpose()?;
    let pool = pool.as_ref().map_or(std::ptr::null(), |pool| pool.as_ptr());
    // SAFETY: the strings live through the call; the last one may be NULL.
    check(unsafe { raw::dqlitepy_set_tls(certificate.as_ptr(), key.as_ptr(), pool) })
}

/// Reports how far a long operation is: done and total (0: unknown); false ends it.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> bool;

/// The progress callback for the library; `data` is a `*mut Progress`.
unsafe extern "C" fn report(data: *mut c_void, done: u64, total: u64) -> c_int {
    // SAFETY: the callers in this module pass a pointer to a `Progress` that lives through the operation.
    let progress = unsafe { &mut *data.cast::<Progress<'_>>() };
    c_int::from(!progress(done, total))
}
