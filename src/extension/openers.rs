//! Remembers the first statements of transactions that read, and then failed to write because another writer came between.
//!
//! Web frameworks open a connection for each request and never retry, so only the process can learn from such a failure.

use std::collections::VecDeque;

const MOST_OPENERS: usize = 64;

/// The values of `Running::fingerprint`, with the latest failure first.
#[derive(Default)]
pub(super) struct Openers(VecDeque<u32>);

impl Openers {
    pub(super) fn contains(&self, opener: u32) -> bool {
        self.0.contains(&opener)
    }

    pub(super) fn remember(&mut self, opener: u32) {
        self.forget(opener);
        self.0.truncate(MOST_OPENERS - 1);
        self.0.push_front(opener);
    }

    pub(super) fn forget(&mut self, opener: u32) {
        self.0.retain(|known| *known != opener);
    }
}
