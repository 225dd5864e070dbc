//! Restricts what a connection's SQL may do.

use std::time::Duration;

use crate::call::{check, milliseconds};
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;

/// A limit on a connection's SQL (docs/using/restrictions.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(i32)]
pub enum Restriction {
    /// SQL reaches nothing beyond the connection's database.
    OwnDatabase = ffi::RESTRICT_OWN_DATABASE,
    /// As `OwnDatabase`, and the connection cannot write. The database must exist.
    ReadOnly = ffi::RESTRICT_READ_ONLY,
}

impl Connection {
    /// Restricts the connection for the rest of its life. Fails with a leader of go-dqlite, and if the connection has a transaction,
    /// temporary objects or a lease.
    pub fn restrict(&self, restriction: Restriction) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_restrict(self.session, restriction as i32) })
    }

    /// Lets the leader roll a transaction back that holds the write lock and is idle for so long, even if this process is frozen.
    /// Call it right after opening the connection. go-dqlite does not enforce it.
    pub fn set_idle_lock_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_idle_lock_timeout(self.session, milliseconds(timeout)) })
    }
}
