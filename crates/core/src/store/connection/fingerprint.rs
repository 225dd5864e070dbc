//! Identifies the content on which a transaction builds, so that its replay can notice other commits. [protocol 5.16]

use std::collections::BTreeMap;

use super::{BaseState, Connection};
use crate::pages::Fingerprint;
use crate::store::blocks::{Access, Blocks};
use crate::store::database::View;
use crate::store::fault::Wait;

impl Connection {
    /// Takes the indexes of the last applied entry and of the last one that may belong to the base. Never waits for the disk.
    pub fn fingerprint(&mut self, applied: u64, last: u64) -> Fingerprint {
        let (blocks, loaded) = (&self.store.blocks, self.store.catalog.lock().contains);
        let newest = self.database.inner.lock().view(false);
        let locked = self.view.as_ref().filter(|_| self.has_write_lock);
        let checksum = match locked {
            Some(view) => *self.locked_checksum.get_or_insert_with(|| checksum_of(view, blocks)),
            None => checksum_of(&newest, blocks),
        };
        let has_base = locked.is_some_and(|view| !view.pending.is_empty());
        let changed = if has_base { last } else { newest.tree().root.changed };
        Fingerprint {
            checksum,
            index: if has_base { last } else { applied },
            changed: if changed > loaded { changed } else { 0 },
            has_lock: locked.is_some(),
            is_early: has_base && self.base_state() != BaseState::Applied,
        }
    }
}

/// Returns the checksum that the tree will have after the view's pending transactions, or 0 if that needs a read of the disk.
fn checksum_of(view: &View, blocks: &Blocks) -> u64 {
    let (tree, mut hashes) = (view.tree(), BTreeMap::new());
    for transaction in &view.pending {
        if transaction.sizes.1 < transaction.sizes.0 {
            return 0;
        }
        for item in &transaction.pages.items {
            hashes.insert(item.number, item.hash);
        }
    }
    let replace = |sum: u64, (number, hash): (u32, u64)| {
        let old = tree.find(blocks, u64::from(number).wrapping_sub(1), 0, Access::cached(Wait::No));
        Some(sum.wrapping_sub(old.ok()?.sum).wrapping_add(hash))
    };
    hashes.into_iter().try_fold(tree.root.sum, replace).unwrap_or(0)
}
