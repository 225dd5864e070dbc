//! Reads a session's database as pages, and replaces it by a file.

use std::ffi::{c_int, c_uint, c_void};
use std::{ptr, slice};

use super::{Progress, Result, Session, c_string, check, raw, report};

const PAGE_SIZE: usize = 4096;
/// The code of a leader that cannot send pages.
const NO_PAGES: c_int = raw::DQLITEPY_SQL + 12;

/// Names a state of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) lineage: u64,
    /// The last entry of the cluster's log that the state includes.
    pub(crate) index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) version: Version,
    /// The size of the database.
    pub(crate) pages: u32,
    /// All pages are delivered, not only the changed ones.
    pub(crate) is_complete: bool,
}

struct Reading<'a> {
    take: &'a mut dyn FnMut(&Snapshot, u32, &[u8]) -> bool,
    snapshot: Option<Snapshot>,
}

/// The callback for the library; `data` is a `*mut Reading`.
unsafe extern "C" fn deliver(data: *mut c_void, run: *const raw::dqlitepy_page_run) -> c_int {
    // SAFETY: `read_pages` passes a `Reading` that lives through the call, and the library a run with so many pages.
    let (reading, run, bytes) = unsafe {
        let bytes = slice::from_raw_parts((*run).bytes, (*run).page_count as usize * PAGE_SIZE);
        (&mut *data.cast::<Reading<'_>>(), &*run, bytes)
    };
    let snapshot = reading.snapshot.insert(Snapshot {
        version: Version {
            lineage: run.lineage,
            index: run.index,
        },
        pages: run.database_pages,
        is_complete: run.is_complete != 0,
    });
    c_int::from(!bytes.is_empty() && !(reading.take)(snapshot, run.first_page, bytes))
}

impl Session {
    /// Hands the pages that have changed after `since`, or all, to `take`: runs of consecutive pages in rising order, each with
    /// the number of its first page. `take` cancels with false. Returns None if the leader cannot send pages.
    pub(crate) fn read_pages(
        &self,
        since: Option<Version>,
        take: &mut dyn FnMut(&Snapshot, u32, &[u8]) -> bool,
    ) -> Result<Option<Snapshot>> {
        let Version { lineage, index } = since.unwrap_or_default();
        let mut reading = Reading { take, snapshot: None };
        let data = (&raw mut reading).cast();
        // SAFETY: the callback's data lives through the call.
        match unsafe { raw::dqlitepy_session_read_pages(self.handle(), lineage, index, Some(deliver), data) } {
            NO_PAGES => Ok(None),
            code => check(code).map(|()| reading.snapshot),
        }
    }

    /// Fills a database without tables from a SQLite file.
    pub(crate) fn restore(&self, path: &str, progress: Progress<'_>) -> Result<()> {
        self.restore_with(path, 0, None, progress)
    }

    /// Replaces the database by a SQLite file of any size. A database with tables is first copied to `safety_copy`.
    pub(crate) fn replace(&self, path: &str, safety_copy: &str, progress: Progress<'_>) -> Result<()> {
        let flags = raw::DQLITEPY_RESTORE_REPLACE | raw::DQLITEPY_RESTORE_EMPTY_FIRST;
        self.restore_with(path, flags as c_uint, Some(safety_copy), progress)
    }

    fn restore_with(&self, path: &str, flags: c_uint, copy: Option<&str>, mut progress: Progress<'_>) -> Result<()> {
        let path = c_string(path, "the file's name")?;
        let copy = copy.map(|copy| c_string(copy, "the safety copy's name")).transpose()?;
        let copy = copy.as_ref().map_or(ptr::null(), |copy| copy.as_ptr());
        let data = (&raw mut progress).cast();
        // SAFETY: both paths and the progress callback live through the call; the second path may be NULL.
        check(unsafe { raw::dqlitepy_session_restore(self.handle(), path.as_ptr(), flags, copy, Some(report), data) })
    }
}
