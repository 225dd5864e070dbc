//! Keeps the pages of the log entries that a member has stored and not applied, so that it need not fetch them again.
//!
//! A member that has just started does not know which of its entries are committed. That does not matter here: a page is used only
//! if it has the hash that the leader names.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use super::Store;
use super::command::Command;
use super::damage::PageId;
use super::image::STAGED;
use super::node;
use crate::memory::Frame;
use crate::pages::PAGE_SIZE;

#[derive(Default)]
pub(super) struct Unapplied {
    databases: HashMap<Vec<u8>, HashMap<u32, Frame>>,
    pages: usize,
    /// When the last entry was added.
    since: Option<Instant>,
}

impl Store {
    /// Caches the pages of an unapplied log entry. Pass entries from newest to oldest, because a page that is already cached is
    /// not replaced. Returns false once the cache has reached `most` bytes, or memory is short.
    pub(crate) fn keep_unapplied(&self, entry: &[u8], most: u64) -> bool {
        let Ok(Some(command)) = Command::decode(entry) else {
            return true;
        };
        let most = (most as usize / PAGE_SIZE).min(self.most_unsaved.saturating_mul(2));
        let Unapplied {
            databases,
            pages,
            since,
        } = &mut *self.unapplied.lock();
        *since = Some(Instant::now());
        let kept = databases.entry(command.database.to_vec()).or_default();
        for (number, page) in command.pages().rev() {
            if *pages >= most || kept.try_reserve(1).is_err() {
                return false;
            }
            if let Entry::Vacant(place) = kept.entry(number) {
                let Ok(frame) = self.blocks.frame(page) else {
                    return false;
                };
                place.insert(frame);
                *pages += 1;
            }
        }
        true
    }

    /// Drops the cached pages if none was added for `age`. They are kept after a failed catch-up, because the retry needs them.
    pub(crate) fn forget_unapplied(&self, age: Duration) {
        let mut unapplied = self.unapplied.lock();
        if unapplied.since.is_some_and(|since| since.elapsed() >= age) {
            *unapplied = Unapplied::default();
        }
    }

    pub(super) fn take_unapplied(&self, tree: &[u8], (number, hash): PageId) -> Option<Frame> {
        let database = tree.strip_suffix(STAGED).unwrap_or(tree);
        let frame = self.unapplied.lock().databases.get_mut(database)?.remove(&number);
        frame.filter(|page| node::hash(number, page) == hash)
    }
}
