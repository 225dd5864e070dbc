//! Copies a database to a SQLite file, and fills it from files and scripts.
//!
//! Each `progress` gets how much is done and the total, which is 0 while it is unknown. It cancels with false, and must not
//! use the connection.

use std::path::Path;

use crate::call::{c_path, or_null, size};
use crate::callback::with_progress;
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;

/// Says what a restore does with a database that has tables. A safety copy is written first, and must not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMode<'a> {
    /// Refuses it.
    IntoEmpty,
    /// Replaces it atomically, by a file of at most 480 MiB.
    Replace {
        /// Receives the former content.
        safety_copy: Option<&'a Path>,
    },
    /// As `Replace`, but empties it first for a larger file. Other connections then see it empty until the restore is done.
    ReplaceAnySize {
        /// Receives the former content.
        safety_copy: &'a Path,
    },
}

impl Connection {
    /// Writes the database to a SQLite file. An existing file is replaced only by a complete and checked copy.
    pub fn dump(&self, path: impl AsRef<Path>) -> Result<()> {
        self.dump_with(path, |_, _| true)
    }

    /// Does the same as [`dump`](Self::dump). `progress` gets the bytes that are done and their total, and cancels with false.
    pub fn dump_with(&self, path: impl AsRef<Path>, progress: impl FnMut(u64, u64) -> bool) -> Result<()> {
        let path = c_path(path.as_ref())?;
        // SAFETY: the path, the callback and its data live through the call.
        with_progress(progress, |report, data| unsafe {
            ffi::dqlitepy_session_dump(self.session, path.as_ptr(), report, data)
        })
    }

    /// Makes a database without tables a copy of a SQLite file of any size. Other connections see all of it or nothing.
    pub fn restore(&self, path: impl AsRef<Path>) -> Result<()> {
        self.restore_with(path, RestoreMode::IntoEmpty, |_, _| true)
    }

    /// Replaces the database atomically by a SQLite file of at most 480 MiB. If it has tables, it is first copied to
    /// `safety_copy`, which must not exist.
    pub fn restore_replacing(&self, path: impl AsRef<Path>, safety_copy: impl AsRef<Path>) -> Result<()> {
        let safety_copy = Some(safety_copy.as_ref());
        self.restore_with(path, RestoreMode::Replace { safety_copy }, |_, _| true)
    }

    /// Makes the database a copy of a SQLite file. `progress` counts bytes, as for [`dump_with`](Self::dump_with).
    pub fn restore_with(
        &self,
        path: impl AsRef<Path>,
        mode: RestoreMode<'_>,
        progress: impl FnMut(u64, u64) -> bool,
    ) -> Result<()> {
        let (flags, copy) = match mode {
            RestoreMode::IntoEmpty => (0, None),
            RestoreMode::Replace { safety_copy } => (ffi::RESTORE_REPLACE, safety_copy),
            RestoreMode::ReplaceAnySize { safety_copy } => {
                (ffi::RESTORE_REPLACE | ffi::RESTORE_EMPTY_FIRST, Some(safety_copy))
            }
        };
        let (path, copy) = (c_path(path.as_ref())?, copy.map(c_path).transpose()?);
        let (flags, copy) = (flags.cast_unsigned(), or_null(copy.as_ref()));
        // SAFETY: the paths, the callback and its data live through the call; the second path may be NULL.
        with_progress(progress, |report, data| unsafe {
            ffi::dqlitepy_session_restore(self.session, path.as_ptr(), flags, copy, report, data)
        })
    }

    /// Adds the tables of a SQLite file to the database, in transactions of about 4 MiB. Those before an error stay.
    /// `progress` counts rows.
    pub fn load_file(&self, path: impl AsRef<Path>, progress: impl FnMut(u64, u64) -> bool) -> Result<()> {
        let path = c_path(path.as_ref())?;
        // SAFETY: the path, the callback and its data live through the call.
        with_progress(progress, |report, data| unsafe {
            ffi::dqlitepy_session_load_file(self.session, path.as_ptr(), report, data)
        })
    }

    /// Runs a script such as the output of sqlite3's `.dump`, in transactions of about 4 MiB and without checking foreign keys.
    /// The transactions before an error stay. `progress` counts bytes.
    pub fn load_script(&self, sql: &str, progress: impl FnMut(u64, u64) -> bool) -> Result<()> {
        // SAFETY: the text has the given size, and the callback and its data live through the call.
        with_progress(progress, |report, data| unsafe {
            ffi::dqlitepy_session_load_script(self.session, sql.as_ptr().cast(), size(sql), report, data)
        })
    }
}
