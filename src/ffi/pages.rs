//! Reads a database as pages, for incremental backups.

use std::ffi::{c_int, c_void};
use std::sync::Arc;

use crate::db::{SharedSession, Snapshot};
use crate::error::Error;
use crate::ffi::guard::{guard_on, with};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::pages::{PAGE_SIZE, Version};

/// A run of consecutive pages from one state of a database. Pages have 4096 bytes and are numbered from 1.
#[repr(C)]
pub struct dqlitepy_page_run {
    /// The size of this struct in bytes. Later versions may add members at its end.
    pub size: u64,
    /// The id of the database's change history. Together with `index` it forms this state's version. Pass both to the next
    /// dqlitepy_session_read_pages to get only the pages that have changed.
    pub lineage: u64,
    /// The index of the last Raft log entry that is included in the state from which these pages come.
    pub index: u64,
    /// The number of pages in the whole database. The caller must truncate a longer copy to this size.
    pub database_pages: u32,
    /// A flag: 1 if dqlitepy_session_read_pages delivers all pages, because the leader does not know the database version that
    /// the caller passed; 0 if it delivers only the pages that have changed since that version.
    pub is_complete: u32,
    /// The number of the first page in `bytes`.
    pub first_page: u32,
    /// The number of pages in `bytes`; 0 if no page has changed.
    pub page_count: u32,
    /// The content of the pages, valid until the callback returns. The header in page 1 marks the database as being in WAL mode.
    pub bytes: *const u8,
}

/// Receives pages from dqlitepy_session_read_pages, on the thread that made the call. The callback must not throw. It may
/// interrupt or close the session. Calls that would wait for the session, such as statements, return DQLITEPY_MISUSE.
///
/// @param data the pointer that was given with the callback
/// @param run a sequence of consecutive pages; valid until the callback returns
/// @return 0 to continue, another value to cancel the call
pub type dqlitepy_pages_callback =
    Option<unsafe extern "C" fn(data: *mut c_void, run: *const dqlitepy_page_run) -> c_int>;

/// Reads the pages of the session's database that have changed since an earlier call, or all pages.
///
/// All pages belong to one state, which has everything that was committed before the call and nothing of an open transaction.
/// The pages arrive in ascending order, and `take` is called at least once. The leader begins to track changed pages only when
/// this function is first called. It sends all pages again after a change of leader or a restart, and after the database was
/// deleted or restored.
///
/// To read several databases at one moment, prefer dqlitepy_session_read_pages_at.
///
/// @param session the session, whose other calls wait until this one is done
/// @param lineage the `lineage` member of a dqlitepy_page_run from the earlier call; 0 for all pages
/// @param index the `index` member of the same dqlitepy_page_run
/// @param take the callback that receives the pages
/// @param data passed to `take`
/// @note Blocks without an overall timeout, but fails when nothing arrives for the session's timeout. Writers continue; the
///   leader keeps their changes in memory until the call ends.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (`take` is NULL), DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOLEADER,
///   DQLITEPY_SHUTDOWN, DQLITEPY_TIMEOUT, DQLITEPY_RETRY, DQLITEPY_INTERRUPTED (by `take` or dqlitepy_session_interrupt),
///   DQLITEPY_INTERNAL, or DQLITEPY_SQL + SQLite's code. The result is DQLITEPY_SQL + 12 if the leader does not support reading
///   pages, for example because it runs go-dqlite. After an error, the callback has received an incomplete set of pages.
///
/// # Safety
/// `take` is NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_read_pages(
    session: dqlitepy_handle,
    lineage: u64,
    index: u64,
    take: dqlitepy_pages_callback,
    data: *mut c_void,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(session, || unsafe {
        read_pages(session, Version { lineage, index }, None, take, data)
    })
}

/// Makes the leader keep the present state of all databases, so that dqlitepy_session_read_pages_at can read one after the
/// other as of one moment. That state has everything that was committed before the call.
///
/// The hold lasts until the session is closed or holds again. Writers continue, and the leader keeps the pages that they
/// replace. The hold is lost with the leader, or if those pages exceed its memory limit.
///
/// @param session a session on any database
/// @param index_out receives the index of the last Raft log entry that the state includes
/// @note Blocks until the leader has answered, or the session's timeout ends.
/// @return as dqlitepy_session_read_pages; DQLITEPY_SQL + 12 if the leader runs go-dqlite
///
/// # Safety
/// `index_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_hold_databases(session: dqlitepy_handle, index_out: *mut u64) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(index_out, "index_out") }, |out| {
            let session: Arc<SharedSession> = object(session)?;
            *out = session.hold_databases()?;
            Ok(())
        }),
    )
}

/// Like dqlitepy_session_read_pages, but reads the state that any session holds. A database that did not exist then is empty.
///
/// @param session the session, whose other calls wait until this one is done
/// @param at the index from dqlitepy_session_hold_databases
/// @param lineage the `lineage` member of a dqlitepy_page_run from an earlier call of either function; 0 for all pages
/// @param index the `index` member of the same dqlitepy_page_run. If it is above `at`, all pages are delivered
/// @param take the callback that receives the pages
/// @param data passed to `take`
/// @note Blocks as dqlitepy_session_read_pages does.
/// @return as dqlitepy_session_read_pages; DQLITEPY_INVALID if `at` is 0; DQLITEPY_SQL + 4 if the leader has no such hold
///
/// # Safety
/// `take` is NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_read_pages_at(
    session: dqlitepy_handle,
    at: u64,
    lineage: u64,
    index: u64,
    take: dqlitepy_pages_callback,
    data: *mut c_void,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(session, || unsafe {
        read_pages(session, Version { lineage, index }, Some(at), take, data)
    })
}

/// # Safety
/// `take` is NULL or safe to call with `data` until this returns.
unsafe fn read_pages(
    session: dqlitepy_handle,
    since: Version,
    at: Option<u64>,
    take: dqlitepy_pages_callback,
    data: *mut c_void,
) -> Result<(), Error> {
    let session: Arc<SharedSession> = object(session)?;
    let take = take.ok_or_else(|| Error::invalid("take is NULL"))?;
    if at == Some(0) {
        return Err(Error::invalid("at is 0, which is the index of no hold"));
    }
    let mut deliver = |snapshot: &Snapshot, first_page, bytes: &[u8]| {
        let run = dqlitepy_page_run {
            size: size_of::<dqlitepy_page_run>() as u64,
            lineage: snapshot.version.lineage,
            index: snapshot.version.index,
            database_pages: snapshot.size,
            is_complete: snapshot.is_complete.into(),
            first_page,
            page_count: (bytes.len() / PAGE_SIZE) as u32,
            bytes: bytes.as_ptr(),
        };
        // SAFETY: the caller's promise; the run and its bytes live through the call.
        unsafe { take(data, &raw const run) == 0 }
    };
    session.read_pages(since, at, &mut deliver)
}
