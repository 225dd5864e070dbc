//! Reads the pages of a database, all of them or the changed ones.

use std::ffi::{c_int, c_void};
use std::slice;

use crate::call::output;
use crate::callback::Callback;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::ffi::{self, RawPageRun};

/// The bytes of a page.
pub const PAGE_SIZE: usize = 4096;

/// Names a state of a database for [`Connection::read_pages`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// Changes when the leader no longer knows which pages have changed.
    pub lineage: u64,
    /// The last entry of the cluster's log that the state includes.
    pub index: u64,
}

/// The state of a database that [`Connection::read_pages`] delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The argument for the next call.
    pub version: Version,
    /// The size of the database in pages. A copy that has more has to be cut.
    pub pages: u32,
    /// Whether all pages are delivered, and not only the changed ones.
    pub is_complete: bool,
}

/// Consecutive pages.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PageRun<'a> {
    /// The state that they belong to.
    pub snapshot: Snapshot,
    /// The number of the first one, counted from 1.
    pub first_page: u32,
    /// The content of one page or more.
    pub bytes: &'a [u8],
}

type Take<'a> = &'a mut dyn FnMut(PageRun<'_>) -> bool;

impl Connection {
    /// Passes the pages that have changed after `since`, or all pages, to `take` in rising order. `take` cancels with false,
    /// and must not use the connection.
    ///
    /// A leader of go-dqlite cannot send pages: the error then has SQLite's code 12.
    pub fn read_pages(&self, since: Option<Version>, take: impl FnMut(PageRun<'_>) -> bool) -> Result<Snapshot> {
        self.pass_pages(None, since, take)
    }

    /// Makes the leader keep the present state of all databases, until this connection is dropped or holds again. Returns the
    /// log index for [`Self::read_pages_at`]. With a leader of go-dqlite the error has SQLite's code 12.
    pub fn hold_databases(&self) -> Result<u64> {
        // SAFETY: the output is writable.
        output(|index| unsafe { ffi::dqlitepy_session_hold_databases(self.session, index) })
    }

    /// Like [`Self::read_pages`], but reads the state that any connection holds. If the leader has no such hold, the error has
    /// SQLite's code 4.
    pub fn read_pages_at(
        &self,
        index: u64,
        since: Option<Version>,
        take: impl FnMut(PageRun<'_>) -> bool,
    ) -> Result<Snapshot> {
        self.pass_pages(Some(index), since, take)
    }

    fn pass_pages(
        &self,
        at: Option<u64>,
        since: Option<Version>,
        mut take: impl FnMut(PageRun<'_>) -> bool,
    ) -> Result<Snapshot> {
        let Version { lineage, index } = since.unwrap_or_default();
        let mut snapshot = None;
        let take: Take<'_> = &mut |run| {
            snapshot = Some(run.snapshot);
            run.bytes.is_empty() || take(run)
        };
        // SAFETY: the data is the `Callback<Take>` that `deliver` expects, and lives through the call.
        Callback::during(take, |data| unsafe {
            match at {
                Some(at) => ffi::dqlitepy_session_read_pages_at(self.session, at, lineage, index, Some(deliver), data),
                None => ffi::dqlitepy_session_read_pages(self.session, lineage, index, Some(deliver), data),
            }
        })?;
        snapshot.ok_or_else(|| Error::internal("the library has delivered no state of the database".to_owned()))
    }
}

unsafe extern "C" fn deliver(data: *mut c_void, run: *const RawPageRun) -> c_int {
    // SAFETY: the library passes a run that is valid until this function returns.
    let run = unsafe { &*run };
    let bytes = match run.page_count {
        0 => &[],
        // SAFETY: the run has so many pages.
        count => unsafe { slice::from_raw_parts(run.bytes, count as usize * PAGE_SIZE) },
    };
    let snapshot = Snapshot {
        version: Version {
            lineage: run.lineage,
            index: run.index,
        },
        pages: run.database_pages,
        is_complete: run.is_complete != 0,
    };
    let run = PageRun {
        snapshot,
        first_page: run.first_page,
        bytes,
    };
    // SAFETY: the library passes the data of `read_pages`, on its thread.
    unsafe { Callback::<Take<'_>>::invoke(data, |take| take(run)) }
}
