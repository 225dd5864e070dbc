//! Implements the setting `pipelined_commits`: BEGIN gets the write lock while earlier commits are pending. [protocol 5.4]
//!
//! A program with the lock expects its other sessions to see those commits. The leader makes its own reads wait for them. So while
//! the process has such a transaction, a read of the local copy first waits for a read on the leader.

use std::env;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use dqlitepy_common::setting::switch;

use crate::error::{Error, Result};
use crate::fork::PerProcess;

const VARIABLE: &str = "DQLITEPY_PIPELINED_COMMITS";

/// go-dqlite ignores the name.
pub(super) const BEGIN: &str = "BEGIN IMMEDIATE TRANSACTION dqlitepy_pipelined";

/// The process's open pipelined transactions, by a hash of the database's name. A collision only costs a round trip.
static OPEN: PerProcess<[AtomicUsize; 31]> = PerProcess::new();

/// Counts a transaction as open until it is dropped.
pub(super) struct Open(&'static AtomicUsize);

impl Open {
    pub(super) fn new(database: &str) -> Self {
        let count = count_of(database);
        count.fetch_add(1, SeqCst);
        Self(count)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

fn count_of(database: &str) -> &'static AtomicUsize {
    let all = OPEN.get();
    &all[database.bytes().map(usize::from).sum::<usize>() % all.len()]
}

#[inline]
pub(super) fn has_open(database: &str) -> bool {
    OPEN.newest().is_some() && count_of(database).load(SeqCst) != 0
}

pub(crate) fn pipelining_of_environment() -> Result<bool> {
    match env::var_os(VARIABLE).unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(false),
        word => switch(word).ok_or_else(|| Error::invalid(format!("{VARIABLE} is {word:?}; it must be yes or no"))),
    }
}
