//! Copies a database to a SQLite file, and back.

use std::ffi::CString;
use std::path::Path;
use std::ptr::{null, null_mut};

use crate::connection::Connection;
use crate::error::{Error, Result, c_string, check};
use crate::ffi;

impl Connection {
    /// Writes the database to a SQLite file. An existing file is replaced only by a complete and checked copy.
    pub fn dump(&self, path: impl AsRef<Path>) -> Result<()> {
        let path = c_path(path.as_ref())?;
        // SAFETY: the path lives through the call, and there is no callback.
        check(unsafe { ffi::dqlitepy_session_dump(self.session, path.as_ptr(), None, null_mut()) })
    }

    /// Makes a database without tables a copy of a SQLite file of any size. Other connections see all of it or nothing.
    pub fn restore(&self, path: impl AsRef<Path>) -> Result<()> {
        let path = c_path(path.as_ref())?;
        // SAFETY: as in `dump`; the safety copy may be NULL.
        check(unsafe { ffi::dqlitepy_session_restore(self.session, path.as_ptr(), 0, null(), None, null_mut()) })
    }

    /// Replaces the database atomically by a SQLite file of at most 480 MiB. If it has tables, it is first copied to
    /// `safety_copy`, which must not exist.
    pub fn restore_replacing(&self, path: impl AsRef<Path>, safety_copy: impl AsRef<Path>) -> Result<()> {
        let (path, copy) = (c_path(path.as_ref())?, c_path(safety_copy.as_ref())?);
        let flags = ffi::RESTORE_REPLACE;
        // SAFETY: both paths live through the call, and there is no callback.
        check(unsafe {
            ffi::dqlitepy_session_restore(self.session, path.as_ptr(), flags, copy.as_ptr(), None, null_mut())
        })
    }
}

fn c_path(path: &Path) -> Result<CString> {
    let text = path
        .to_str()
        .ok_or_else(|| Error::invalid("the file's name is not UTF-8".to_owned()))?;
    c_string(text, "the file's name")
}
