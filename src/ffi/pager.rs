//! Reads and commits the pages of a database in transactions, for file systems.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::slice;
use std::time::Duration;

use crate::error::Error;
use crate::extension::{Level, Pager};
use crate::ffi::guard::{guard_always_on, guard_on, guard_release, remove_with_error, with};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::handle;
use crate::node::Node;

/// Opens a pager, which reads and commits a database as pages of 4096 bytes, as the SQLite extension does. The caller is
/// responsible for the pages being a valid SQLite database.
///
/// @param node a running node
/// @param database NUL-terminated UTF-8: the name of the database
/// @param fences NUL-terminated UTF-8: as the extension's setting `fence`, or "" for none
/// @param pager_out receives the handle, which the caller closes with dqlitepy_pager_close
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE or DQLITEPY_STOPPED
///
/// # Safety
/// The texts are NULL or NUL-terminated. `pager_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_pager_open(
    node: dqlitepy_handle,
    database: *const c_char,
    fences: *const c_char,
    pager_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        node,
        with(unsafe { args::out(pager_out, "pager_out") }, |out| {
            // SAFETY: the caller's promise.
            let (database, fences) = unsafe { (args::text(database, "database")?, args::text(fences, "fences")?) };
            let connector = object::<Node>(node)?.connector()?;
            *out = handle::insert(Pager::open(node, connector, database, fences)?)?;
            Ok(())
        }),
    )
}

/// Raises or lowers a pager's lock. Raising it from 0 pins the present state, and lowering it discards the written pages.
///
/// @param pager the pager
/// @param level 0 for no lock, 1 to pin a state, or 2 to also take the cluster's write lock. Level 3 raises
///   the lock from 0 to 1 and reserves the write lock. After about 250 ms without level 2, the reservation yields to other writers
/// @param wait_ms how long to wait in the leader's queue for the write lock, in milliseconds; at most 10,000
/// @note Blocks for up to `wait_ms` and the default timeout of a node's calls.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_SHUTDOWN, or
///   DQLITEPY_SQL + 5 if another writer has the lock. SQLite's extended code is 517 if one has committed after that state. After
///   an error the lock is as before.
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_pager_lock(pager: dqlitepy_handle, level: c_int, wait_ms: c_uint) -> c_int {
    guard_always_on(pager, || {
        let wait = Duration::from_millis(wait_ms.into());
        let level = match (level, wait_ms) {
            (_, 10_001..) => return Err(Error::invalid("wait_ms is at most 10,000")),
            (0, _) => Level::None,
            (1, _) => Level::Read,
            (2, _) => Level::Write,
            (3, _) => return object::<Pager>(pager)?.guess(wait),
            _ => return Err(Error::invalid("level is 0, 1, 2 or 3")),
        };
        object::<Pager>(pager)?.lock(level, wait)
    })
}

/// Reads consecutive pages of a pager's pinned state, with the pages that it has written. Pages beyond the end are zeros.
///
/// The header in page 1 has the database's size, and says that there is no WAL. Its change counter is the pager's own, and changes
/// whenever the content may have.
///
/// @param pager a pager with a lock
/// @param first_page the number of the first page, counted from 1
/// @param bytes receives the pages
/// @param size the room in `bytes`, a multiple of 4096
/// @note Blocks while pages are fetched, each time for up to the default timeout of a node's calls.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT,
///   DQLITEPY_SHUTDOWN or DQLITEPY_STALE (no node has the pinned state any more)
///
/// # Safety
/// `bytes` is NULL or has room for `size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_pager_read(
    pager: dqlitepy_handle,
    first_page: u32,
    bytes: *mut c_void,
    size: u64,
) -> c_int {
    guard_on(pager, || {
        let pager = object::<Pager>(pager)?;
        // SAFETY: the caller's promise; the bytes are initialized before they are borrowed as such.
        let into = unsafe {
            let room = args::places(bytes.cast::<u8>(), size, "bytes")?;
            room.as_mut_ptr().write_bytes(0, room.len());
            slice::from_raw_parts_mut(room.as_mut_ptr().cast(), room.len())
        };
        pager.read(first_page, into)
    })
}

/// Copies consecutive pages into a pager's transaction.
///
/// @param pager a pager with the write lock
/// @param first_page the number of the first page, counted from 1
/// @param bytes the pages
/// @param size their size in bytes, a multiple of 4096
/// @note Blocks only for a temporary file, and to ask whether the cluster takes a transaction above 480 MiB.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOMEM or DQLITEPY_SQL + 13. If a page
///   cannot be kept, the transaction is discarded, and the lock is 1.
///
/// # Safety
/// `bytes` is NULL or points to `size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_pager_write(
    pager: dqlitepy_handle,
    first_page: u32,
    bytes: *const c_void,
    size: u64,
) -> c_int {
    guard_on(pager, || {
        // SAFETY: the caller's promise.
        let bytes = unsafe { args::bytes(bytes, size, "bytes") }?;
        object::<Pager>(pager)?.write(first_page, bytes)
    })
}

/// Commits the written pages, and lowers the lock to 1, also after an error. On success the pinned state includes the commit.
///
/// @param pager a pager with the write lock
/// @param database_pages the size of the database after the commit. Up to 4 GiB of new pages may be unwritten, and are zeros
/// @note Blocks until a majority has the commit, for up to the default timeout of a node's calls and 1 s for each 4 MiB.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT,
///   DQLITEPY_SHUTDOWN, DQLITEPY_TRANSACTION_LOST, DQLITEPY_UNKNOWN (it may have been committed), or DQLITEPY_SQL + SQLite's code
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_pager_commit(pager: dqlitepy_handle, database_pages: u32) -> c_int {
    guard_on(pager, || object::<Pager>(pager)?.commit(database_pages))
}

/// Closes a pager, and discards its written pages. A call of another thread still runs to its end.
///
/// @param pager the pager
/// @note Blocks while the write lock is released.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a pager)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_pager_close(pager: dqlitepy_handle) -> c_int {
    guard_release(pager, || remove_with_error::<Pager>(pager).map(drop))
}
