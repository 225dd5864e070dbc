//! Refuses the commits of a connection between `PRAGMA dqlitepy_block=1` and `PRAGMA dqlitepy_block=0`.
//!
//! Python's `transaction()` relies on this. Many calls of a driver can commit, and a backup even bypasses SQLite's commit hook, but
//! every commit passes the file. The refusal covers all replicated databases of the connection, also those attached later.

use std::ptr;

use parking_lot::Mutex;

use super::connection::Connection;
use crate::error::{Error, Result};
use crate::extension::File;
use crate::fork::PerProcess;

/// The open blocks, as the addresses of their connection and of the `Connection` of the file that got the PRAGMA.
static OPEN: PerProcess<Mutex<Vec<(usize, usize)>>> = PerProcess::new();

fn is_open(connection: &Connection) -> bool {
    let address = connection.address();
    OPEN.get().lock().iter().any(|(owner, _)| Some(*owner) == address)
}

/// Runs the PRAGMA, and returns whether a block is open afterwards.
pub(super) fn pragma(host: &Connection, value: Option<&str>) -> Result<bool> {
    match (value, host.address()) {
        (None, _) => {}
        (Some("1"), Some(connection)) => {
            forget(host);
            OPEN.get().lock().push((connection, ptr::from_ref(host).addr()));
        }
        (Some("0"), Some(connection)) => OPEN.get().lock().retain(|(owner, _)| *owner != connection),
        _ => return Err(Error::invalid("dqlitepy_block takes 0 or 1")),
    }
    Ok(is_open(host))
}

/// Call it when the file closes, because a later connection may get the same address.
pub(super) fn forget(host: &Connection) {
    let address = ptr::from_ref(host).addr();
    OPEN.get().lock().retain(|(_, file)| *file != address);
}

/// Fails the transaction if SQLite is committing it inside a block. A rollback passes.
pub(super) fn check(file: &mut File, connection: &Connection) -> Result<()> {
    if !file.has_unsealed_commit() || !is_open(connection) {
        return Ok(());
    }
    file.fail();
    Err(Error::invalid(
        "this would commit a part of transaction(), so it was rolled back: do not commit inside the block, and do not write after \
         an error or a rollback has ended its transaction",
    ))
}
