//! Gives the pages of pending transactions to a client that writes behind them (docs/internals/protocol.md, 5.8).
//! Also follows what becomes of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Connection;
use crate::pages::{Field, MOST_BEHIND, PAGE_SIZE, Page};
use crate::store::answers::Answer;
use crate::store::blocks::Access;
use crate::store::fault::Wait;
use crate::store::written::Transaction;
use crate::variation::tunable;

/// What has become of the transactions that the holder of the write lock builds on.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BaseState {
    Applied,
    Pending,
    #[default]
    Lost,
}

impl Connection {
    /// Remembers the pending transactions in the connection's view, also beyond its own transaction, or forgets them.
    pub fn watch_base(&mut self, watches: bool) {
        let view = self.view.as_ref().filter(|_| watches);
        self.base = view.and_then(|view| view.pending.last().cloned());
    }

    /// Returns the state of the pending transactions that `watch_base` has remembered. Checking the last one suffices, because
    /// it is applied after all the others.
    pub fn base_state(&self) -> BaseState {
        let inner = self.database.inner.lock();
        match self.base.as_ref().filter(|base| !base.is_applied.load(Relaxed)) {
            None => BaseState::Applied,
            Some(base) if !inner.is_broken && inner.pending.iter().any(|it| it.id == base.id) => BaseState::Pending,
            Some(_) => BaseState::Lost,
        }
    }

    /// Returns true if a client may write behind the pending transactions. They must have few pages, and must neither shrink
    /// the database nor change its schema, because the client keeps the schema beyond its transaction.
    pub fn offers_pending(&self) -> bool {
        let inner = self.database.inner.lock();
        if !inner.admits_behind() || !inner.state.exists {
            return false;
        }
        let (applied, pending) = (inner.view(false), inner.pending.clone());
        drop(inner);
        let keeps_schema = |new: &Page| {
            let mut old = [0; PAGE_SIZE];
            applied
                .read(&self.store.blocks, 1, &mut old, Access::cached(Wait::No))
                .is_ok()
                && Field::SchemaVersion.get(&old) == Field::SchemaVersion.get(new)
                && Field::Size.get(new) != 0
        };
        let pages = || pending.iter().flat_map(|it| it.resident_pages());
        let numbers: BTreeSet<u32> = pages().map(|(number, _)| number).collect();
        numbers.len() <= tunable(MOST_BEHIND)
            && pending.iter().all(|it| !it.replaces && it.sizes.0 <= it.sizes.1)
            && pages().all(|(number, page)| number != 1 || keeps_schema(page))
    }

    /// For a connection with the write lock: returns the pages in which its view differs from the applied state, in the layout
    /// of PAGES. Returns None if a transaction of that view has failed.
    pub fn pending_pages(&self) -> Option<Answer> {
        let inner = self.database.inner.lock();
        if inner.is_broken || inner.view(true).id_and_size() != self.cached {
            return None;
        }
        let mut last: BTreeMap<u32, (Arc<Transaction>, usize)> = BTreeMap::new();
        for transaction in &inner.pending {
            let items = transaction.pages.items.iter().enumerate();
            last.extend(items.map(|(at, item)| (item.number, (Arc::clone(transaction), at))));
        }
        Some(Answer::new(8 + last.len() * (8 + PAGE_SIZE), move |_, out, _| {
            out.words([last.len() as u64]);
            out.words(last.keys().copied().map(u64::from));
            last.values()
                .try_for_each(|(it, at)| it.pages.read(&it.pages.items[*at], out.next()))
        }))
    }
}
