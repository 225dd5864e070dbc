//! Opens a replicated database in one call.

use crate::call::{c_string, check, output};
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;

/// Opens a URI such as `file:app.db?dir=data&address=127.0.0.1:9001`, or the path of a marker (docs/using/open.md).
///
/// It starts this host's node, which runs until [`shutdown`] or the process's exit. Only statements wait for other hosts.
///
/// The key `extensions` loads native code, so never pass an untrusted URI.
pub fn open(uri: &str) -> Result<Connection> {
    let uri = c_string(uri, "the URI")?;
    // SAFETY: the string lives through the call, and `output` passes a writable place.
    output(|out| unsafe { ffi::dqlitepy_open(uri.as_ptr(), out) }).map(Connection::new)
}

/// Stops the nodes that [`open`] has started, and ends their connections. A leader hands over first.
pub fn shutdown() -> Result<()> {
    // SAFETY: the function has no arguments.
    check(unsafe { ffi::dqlitepy_shutdown() })
}
