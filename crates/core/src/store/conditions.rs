//! Holds the conditions of a connection's commits: the fences that must hold, and the room that is reserved for them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Store;
use super::blocks::Access;
use super::fault::{Result, Wait};
use crate::pages::Fence;
use crate::variation::keeps;

#[derive(Default)]
pub struct Fences {
    text: String,
    /// Each fence, with the id of a state of its database in which it is known to hold.
    all: Vec<(Fence, Option<u64>)>,
    /// They apply only to the present write transaction.
    are_temporary: bool,
}

impl Fences {
    /// Replaces the fences. Returns false if `text` is malformed.
    pub fn set(&mut self, text: &str) -> bool {
        if self.text != text {
            let Some(all) = Fence::parse_list(text) else {
                return false;
            };
            self.all = all.into_iter().map(|fence| (fence, None)).collect();
            text.clone_into(&mut self.text);
        }
        self.are_temporary = false;
        true
    }

    /// Does the same until the next write transaction begins.
    pub fn set_for_transaction(&mut self, text: &str) -> bool {
        let is_valid = self.set(text);
        self.are_temporary |= is_valid;
        is_valid
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn begin_transaction(&mut self) {
        if self.are_temporary {
            *self = Self::default();
        }
    }

    /// Returns a fence that forbids a commit now. The leader must append the commit before it does anything else.
    ///
    /// A fence must hold after the pending transactions, because they may precede the commit in the log. It must also hold
    /// without them, because they may still fail.
    pub fn violated(&mut self, store: &Store) -> Result<Option<&Fence>> {
        for (fence, verified) in &mut self.all {
            let database = store.catalog.lock().databases.get(fence.database.as_bytes()).cloned();
            let Some(database) = database else {
                return Ok(Some(fence));
            };
            for with_pending in [false, keeps("pending_grant")] {
                let view = database.inner.lock().view(with_pending);
                let (id, size) = view.id_and_size();
                let read = |number, page: &mut _| view.read(&store.blocks, number, page, Access::cached(Wait::Disk));
                if *verified != Some(id) && !fence.holds(size, read)? {
                    return Ok(Some(fence));
                }
                *verified = Some(id);
            }
        }
        Ok(None)
    }
}

/// Room for a commit that the leader has admitted in advance. Other writers cannot use it until this value is dropped.
pub struct Reservation {
    store: Arc<Store>,
    /// The number of pages that the commit writes.
    pub pages: usize,
    growth: u32,
}

impl Store {
    /// Reserves room for a commit that writes `pages` pages and enlarges its database by `growth` pages.
    pub fn reserve_commit(self: &Arc<Self>, pages: usize, growth: u32) -> Reservation {
        self.reserved_growth.fetch_add(growth.into(), Relaxed);
        let store = Arc::clone(self);
        Reservation { store, pages, growth }
    }

    /// Returns the pages that must be free for a database to grow by `growth` pages.
    pub fn with_reservations(&self, growth: u32) -> u32 {
        let reserved = if growth == 0 {
            0
        } else {
            self.reserved_growth.load(Relaxed)
        };
        u32::try_from(reserved + u64::from(growth)).unwrap_or(u32::MAX)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.store.reserved_growth.fetch_sub(self.growth.into(), Relaxed);
    }
}
