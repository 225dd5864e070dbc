//! Reads a snapshot of the database from the leader: either all pages, or only the pages changed since an earlier snapshot.

use crate::client::Conn;
use crate::db::backup::Task;
use crate::db::session::failure::{code, failure};
use crate::error::{Error, Result};
use crate::pages::{PAGE_SIZE, Version};
use crate::wire::{Request, Response};

/// Describes the database snapshot that is being read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Snapshot {
    pub(crate) version: Version,
    /// The size of the database in pages.
    pub(crate) size: u32,
    /// Whether the leader sends all pages rather than only the changed ones. It does so if it does not know the base version that
    /// the client has asked for.
    pub(crate) is_complete: bool,
}

/// Receives the pages of a snapshot from the leader. The leader releases the snapshot when the connection closes.
pub(super) struct Reader {
    conn: Conn,
    pub(super) snapshot: Snapshot,
    left: u64,
    last: u64,
}

impl Reader {
    /// Asks the leader for the database pages that changed after the database version `since`, and returns a reader for them.
    /// Returns None if the leader does not support this request, as is the case for go-dqlite.
    /// `at` is the index of a hold, or None for the present state.
    pub(super) fn open(task: &mut Task<'_>, since: Version, at: Option<u64>) -> Result<Option<Self>> {
        task.catch_up()?;
        if !task.own.leader.keeps_receipts() {
            return Ok(None);
        }
        let mut conn = task.take_connection()?;
        let Version { lineage, index } = since;
        let request = match at {
            Some(at) => Request::SnapshotAt { lineage, index, at },
            None => Request::Snapshot { lineage, index },
        };
        let (version, size, left) = match conn.call(&request, task.deadline()) {
            Ok(Response::Snapshot { version, size, count }) => (version, size, count),
            other => return Err(task.failure("SNAPSHOT", other)),
        };
        let is_complete = version.lineage != lineage;
        let size = u32::try_from(size)
            .ok()
            .filter(|_| left == size || (left < size && !is_complete));
        let snapshot = Snapshot {
            version,
            size: size.ok_or_else(senseless)?,
            is_complete,
        };
        Ok(Some(Self {
            conn,
            snapshot,
            left,
            last: 0,
        }))
    }

    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Receives up to a megabyte of pages. Calls `take` with the first page number and the bytes of each consecutive range.
    pub(super) fn next(&mut self, task: &Task<'_>, take: &mut dyn FnMut(u32, &[u8]) -> Result<()>) -> Result<()> {
        let (numbers, mut bytes) = match self.conn.call(&Request::Pages, task.deadline()) {
            Ok(Response::Pages { numbers, bytes }) => (numbers, bytes),
            other => return Err(task.failure("PAGES", other)),
        };
        let left = self.left.checked_sub(numbers.len() as u64);
        self.left = left.filter(|left| *left < self.left).ok_or_else(senseless)?;
        let number = |word: &[u8; 8]| u64::from_le_bytes(*word);
        for run in numbers.chunk_by(|before, page| number(before).checked_add(1) == Some(number(page))) {
            let (first, last) = (number(&run[0]), number(&run[run.len() - 1]));
            if first <= self.last || last > u64::from(self.snapshot.size) {
                return Err(senseless());
            }
            self.last = last;
            let (pages, rest) = bytes.split_at(run.len() * PAGE_SIZE);
            take(first as u32, pages)?;
            bytes = rest;
        }
        Ok(())
    }
}

/// Makes the leader keep all databases as they are, until the returned connection closes. Also returns the log index.
pub(super) fn hold(task: &mut Task<'_>) -> Result<(Conn, u64)> {
    task.catch_up()?;
    let mut conn = task.take_connection()?;
    if !conn.is_ours {
        let text = "the leader runs go-dqlite, and cannot hold the databases of one log index: upgrade it";
        return Err(failure(code::NOT_OPEN, text));
    }
    match conn.call(
        &Request::SnapshotAt {
            lineage: 0,
            index: 0,
            at: 0,
        },
        task.deadline(),
    ) {
        Ok(Response::Snapshot { version, .. }) => Ok((conn, version.index)),
        other => Err(task.failure("SNAPSHOT_AT", other)),
    }
}

fn senseless() -> Error {
    Error::internal("the leader sent other pages than it announced")
}
