//! Reads and commits the pages of a database in transactions.

use std::ffi::c_int;
use std::time::Duration;

use crate::call::{c_database, c_string, check, milliseconds, output};
use crate::error::Result;
use crate::ffi;
use crate::node::Node;

/// A database as pages, for a file system. `dqlitepy_pager_open` in dqlitepy.h has the details.
#[derive(Debug)]
pub struct Pager(u64);

/// What a [`Pager`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PagerLock {
    /// Nothing.
    None,
    /// A pinned state of the database.
    Read,
    /// A pinned state and the cluster's write lock.
    Write,
}

impl Pager {
    /// Opens a database through a running node. `fences` is the extension's setting `fence`, or empty.
    pub fn open(node: &Node, database: &str, fences: &str) -> Result<Self> {
        let (database, fences) = (c_database(database)?, c_string(fences, "the list of fences")?);
        // SAFETY: the strings live through the call.
        output(|out| unsafe { ffi::dqlitepy_pager_open(node.handle, database.as_ptr(), fences.as_ptr(), out) })
            .map(Self)
    }

    /// Raises or lowers the lock, and waits for the write lock for up to `wait`. Lowering discards the written pages.
    pub fn lock(&self, lock: PagerLock, wait: Duration) -> Result<()> {
        // SAFETY: the call takes only numbers.
        check(unsafe { ffi::dqlitepy_pager_lock(self.0, lock as c_int, milliseconds(wait)) })
    }

    /// Pins a state for a transaction that will probably write, and reserves the write lock for it. After about 250 ms without
    /// [`PagerLock::Write`], the reservation yields to other writers.
    pub fn reserve(&self, wait: Duration) -> Result<()> {
        const RESERVED: c_int = 3;
        // SAFETY: the call takes only numbers.
        check(unsafe { ffi::dqlitepy_pager_lock(self.0, RESERVED, milliseconds(wait)) })
    }

    /// Reads whole pages. They are numbered from 1.
    pub fn read(&self, first_page: u32, into: &mut [u8]) -> Result<()> {
        // SAFETY: the slice has that size.
        check(unsafe { ffi::dqlitepy_pager_read(self.0, first_page, into.as_mut_ptr().cast(), into.len() as u64) })
    }

    /// Adds whole pages to the transaction.
    pub fn write(&self, first_page: u32, bytes: &[u8]) -> Result<()> {
        // SAFETY: the slice has that size.
        check(unsafe { ffi::dqlitepy_pager_write(self.0, first_page, bytes.as_ptr().cast(), bytes.len() as u64) })
    }

    /// Commits a database of so many pages, and releases the write lock.
    pub fn commit(&self, database_pages: u32) -> Result<()> {
        // SAFETY: the call takes only numbers.
        check(unsafe { ffi::dqlitepy_pager_commit(self.0, database_pages) })
    }
}

impl Drop for Pager {
    fn drop(&mut self) {
        // SAFETY: the call takes only a number.
        unsafe { ffi::dqlitepy_pager_close(self.0) };
    }
}
