//! Restricts what a connection's SQL may do.

use crate::call::check;
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;

/// A limit on a connection's SQL (docs/using/restrictions.md). Since 0.6.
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
    /// Restricts the connection for the rest of its life. Fails with a leader before 0.6, and if the connection has a transaction,
    /// temporary objects or a lease. Since 0.6.
    pub fn restrict(&self, restriction: Restriction) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_restrict(self.session, restriction as i32) })
    }
}
