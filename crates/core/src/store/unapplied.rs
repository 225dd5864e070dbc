//! Caches the pages of log entries that this member has stored but not applied. When the member catches up by copying the
//! leader's databases, it takes pages from this cache instead of fetching them.
//!
//! The entries need not be committed, because a cached page is used only if its hash equals the hash of the leader's page.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use super::Store;
use super::command::Command;
use super::damage::PageId;
use super::image::STAGED;
use super::node;
use crate::frames::Frame;
use crate::pages::PAGE_SIZE;

#[derive(Default)]
pub(super) struct Unapplied {
    databases: HashMap<Vec<u8>, HashMap<u32, Frame>>,
    pages: usize,
    /// When the pages of a log entry were last added to this cache.
    since: Option<Instant>,
}

impl Store {
    /// Caches the pages of an unapplied log entry. Pass entries from newest to oldest, because a page that is already cached is
    /// not replaced. Returns false once the cache has reached `most` bytes, or memory is short.
    pub fn keep_unapplied(&self, entry: &[u8], most: u64) -> bool {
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

    /// Empties the cache of pages from unapplied log entries, if nothing has been added to it for the duration `age`. Because of
    /// this delay, the cached pages are still available when a failed attempt to copy the leader's databases is retried.
    pub fn forget_unapplied(&self, age: Duration) {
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
