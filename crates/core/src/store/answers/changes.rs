//! Answers CHANGES, which lists the pages of a database that have changed since a log index. [protocol 5.18]

use crate::pages::{self, PAGE_SIZE, UNKNOWN, Version};
use crate::store::blocks::Access;
use crate::store::fault::Wait;
use crate::store::words::Room;
use crate::store::{Store, node};

impl Store {
    /// Writes the words of the answer that describe pages into `room`, which has `LARGEST_VERSION` bytes, and returns their size.
    /// `since` is None if the client wants no pages. Otherwise the store records the database's changes from now on. Never waits
    /// for the disk.
    pub fn list_changes(&self, name: &[u8], since: Option<Version>, room: &mut [u8]) -> usize {
        let record = since.and_then(|_| self.open_history_for(name, false));
        let is_recorded = |since: &Version| record.is_some_and(|it| it.0 == since.lineage && it.1 <= since.index);
        let catalog = self.catalog.lock();
        let changed = since
            .filter(is_recorded)
            .and_then(|since| catalog.history.get(name)?.changed(since.index));
        let first_page = record.and_then(|_| {
            let (tree, mut page) = (catalog.tree_of(name)?, [0; PAGE_SIZE]);
            tree.read(&self.blocks, 1, &mut page, Access::cached(Wait::No)).ok()?;
            Some(node::hash(1, &pages::without_allocation(&page)))
        });
        let mut out = Room::new(room);
        out.words([record.map_or(0, |it| it.0), first_page.unwrap_or(0)]);
        out.words([changed.as_ref().map_or(UNKNOWN, |it| it.len() as u64)]);
        out.words(changed.into_iter().flatten().map(u64::from));
        out.size
    }
}
