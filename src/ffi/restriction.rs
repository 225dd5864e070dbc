//! Exports the functions that restrict a session.

use std::ffi::{c_int, c_uint};

use crate::db::{Restriction, SharedSession};
use crate::error::Error;
use crate::ffi::guard::guard_on;
use crate::ffi::{dqlitepy_handle, object, ret};

/// Restricts what the session's SQL may do, including statements that are already prepared. See docs/using/restrictions.md.
///
/// The nodes enforce the restriction, and neither SQL nor a later call can loosen it. The session opens a new connection. If that
/// fails, the session is restricted all the same, and each later call tries again. A leader of go-dqlite gets none of its statements.
///
/// @param session a session without a transaction, unread rows, temporary objects or a lease
/// @param restriction DQLITEPY_RESTRICT_OWN_DATABASE or DQLITEPY_RESTRICT_READ_ONLY
/// @note Blocks until the leader has confirmed the restriction, at most for the session's timeout.
/// @return DQLITEPY_OK, DQLITEPY_MISUSE (the session is not as described, or the leader runs go-dqlite), 1014 (the database of a
///   read-only session does not exist), 1023 (the leader does not offer its extensions to readers), or a code of
///   dqlitepy_session_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_restrict(session: dqlitepy_handle, restriction: c_int) -> c_int {
    guard_on(session, || {
        let session = object::<SharedSession>(session)?;
        let restriction = match restriction {
            ret::DQLITEPY_RESTRICT_OWN_DATABASE => Restriction::OwnDatabase,
            ret::DQLITEPY_RESTRICT_READ_ONLY => Restriction::ReadOnly,
            other => return Err(Error::invalid(format!("the restriction is 1 or 2, not {other}"))),
        };
        session.call(|core, deadline| core.restrict(restriction, deadline))
    })
}

/// Lets the leader roll the session's transaction back if it holds the write lock and sends nothing for this long.
///
/// That frees the lock even if this process is frozen. The leader checks once a second, and the session's next statement fails with
/// the reason. The session's next call opens a new connection. go-dqlite does not enforce the timeout.
///
/// @param session a session without a transaction, unread rows or temporary objects
/// @param msecs milliseconds, at most 16777215; 0 (default): no limit
/// @note Waits for a running call of the session.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the session is not as described)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_idle_lock_timeout(session: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_on(session, || {
        object::<SharedSession>(session)?.call(|core, _| core.set_idle_lock_timeout(msecs))
    })
}
