//! Gives the rows of a query at once, and again whenever they differ (docs/using/changes.md).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::call::{milliseconds, output, size};
use crate::connection::Connection;
use crate::convert::raw_values;
use crate::error::{ErrorKind, Result};
use crate::ffi;
use crate::rows::Rows;
use crate::value::Value;

/// A watched query. It misses no lasting change, but may skip states in between.
///
/// A shared reference iterates over the results, until the watcher is closed. It continues after
/// [`NoLeader`](ErrorKind::NoLeader), an interrupt and a query that was too slow. After another error, each later item is that error.
#[derive(Debug)]
pub struct Watcher {
    pub(crate) handle: u64,
    is_closed: AtomicBool,
}

impl Connection {
    /// Watches one SELECT, which must use neither the clock nor `random()`. The query sees only what is committed, and the watcher
    /// may outlive the connection. Does not block.
    pub fn watch(&self, sql: &str, parameters: &[Value]) -> Result<Watcher> {
        let (text, raw) = (sql.as_ptr().cast(), raw_values(parameters));
        // SAFETY: the text and the values have the given sizes, and `output` passes a writable place.
        let handle = output(|out| unsafe {
            ffi::dqlitepy_watcher_open(self.session, text, size(sql), raw.as_ptr(), raw.len() as u64, out)
        })?;
        let is_closed = AtomicBool::new(false);
        Ok(Watcher { handle, is_closed })
    }
}

fn new_rows(handle: Result<u64>) -> Result<Option<Rows<'static>>> {
    match handle {
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(None),
        other => other.and_then(Rows::new).map(Some),
    }
}

impl Watcher {
    /// Returns the rows if they differ from the last ones, or `None` if they have not after `wait`. No call on them blocks.
    /// If a commit may have changed them, this also waits until the query has run.
    pub fn poll(&self, wait: Duration) -> Result<Option<Rows<'static>>> {
        // SAFETY: `output` passes a writable place.
        new_rows(output(|out| unsafe {
            ffi::dqlitepy_watcher_next(self.handle, milliseconds(wait), out)
        }))
    }

    /// Returns the new rows after a queue's request for this watcher has completed. Does not block, and never runs the query.
    pub fn take_rows(&self) -> Result<Option<Rows<'static>>> {
        // SAFETY: `output` passes a writable place.
        new_rows(output(|out| unsafe { ffi::dqlitepy_watcher_take(self.handle, out) }))
    }

    /// Ends the watcher, and the calls that other threads make on it.
    pub fn close(&self) {
        if !self.is_closed.swap(true, Ordering::SeqCst) {
            // SAFETY: the function takes any number, and the library never reuses a handle.
            unsafe { ffi::dqlitepy_watcher_close(self.handle) };
        }
    }
}

impl Iterator for &Watcher {
    type Item = Result<Rows<'static>>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.poll(Duration::from_secs(3600)).transpose() {
                Some(Err(_)) if self.is_closed.load(Ordering::SeqCst) => return None,
                Some(item) => return Some(item),
                None => {}
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.close();
    }
}
