//! Tracks the damaged pages that readers find. Also holds intact copies of those pages, which other members have supplied.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::fault::Wait;
use crate::frames::Frame;

/// How long a reader waits for a repair before it fails.
const PATIENCE: Duration = Duration::from_secs(5);

/// The maximum number of damaged pages that are tracked. The same limit applies to the intact copies that replace them. A damaged
/// page beyond this limit is not tracked until a later read finds it again.
const MOST: usize = 1024;

/// Identifies the content of a page by its number and its hash.
pub(crate) type PageId = (u32, u64);

#[derive(Default)]
pub(super) struct Damage {
    lists: Mutex<Lists>,
    /// Wakes the repair thread, and the readers that wait for it.
    changed: Condvar,
    /// Whether the cluster has other members, from which intact copies of damaged pages can be fetched.
    pub(super) has_peers: AtomicBool,
    /// Whether an inner node of a page tree is unreadable, so that the pages to repair are unknown.
    pub(super) has_lost_node: AtomicBool,
    pub(super) found: AtomicU64,
    pub(super) repaired: AtomicU64,
}

#[derive(Default)]
struct Lists {
    wanted: Vec<PageId>,
    /// Damaged pages for which no member could supply an intact copy. Readers do not wait for these pages to be repaired.
    lost: Vec<PageId>,
    /// Intact copies of repaired pages. They are kept because a reader that began before the repair still refers to the damaged
    /// originals.
    copies: VecDeque<(PageId, Frame)>,
    has_work: bool,
}

impl Damage {
    /// Reports a damaged page, and returns an intact copy if one is available. With `Wait::Repair` it waits up to `PATIENCE`.
    pub(super) fn copy_of(&self, id: PageId, wait: Wait) -> Option<Frame> {
        let mut lists = self.lists.lock();
        let copy = |lists: &Lists| {
            let found = lists.copies.iter().rfind(|(other, _)| *other == id);
            found.map(|(_, frame)| frame.clone())
        };
        if let Some(copy) = copy(&lists) {
            return Some(copy);
        }
        if !lists.wanted.contains(&id) && !lists.lost.contains(&id) && lists.wanted.len() + lists.lost.len() < MOST {
            self.found.fetch_add(1, Relaxed);
            lists.wanted.push(id);
            lists.has_work = true;
            self.changed.notify_all();
        }
        let deadline = Instant::now() + PATIENCE;
        if wait == Wait::Repair && self.has_peers.load(Relaxed) {
            let is_wanted = |lists: &mut Lists| lists.wanted.contains(&id);
            self.changed.wait_while_until(&mut lists, is_wanted, deadline);
        }
        copy(&lists)
    }

    pub(super) fn note_lost_node(&self) {
        if !self.has_lost_node.swap(true, Relaxed) {
            self.found.fetch_add(1, Relaxed);
            self.wake();
        }
    }

    /// Returns the pages that still need a repair. The flag of a page is true if an attempt to repair it has already failed.
    pub(super) fn unrepaired(&self) -> Vec<(PageId, bool)> {
        let lists = self.lists.lock();
        let (new, lost) = (lists.wanted.iter(), lists.lost.iter());
        new.map(|id| (*id, false)).chain(lost.map(|id| (*id, true))).collect()
    }

    /// Records the result of an attempt to repair a page, and wakes waiting readers. `copy` is the intact page, or None if the
    /// attempt failed. After a failure the page stays on the list of damaged pages only if `is_needed` is true.
    pub(super) fn settle(&self, id: PageId, copy: Option<Frame>, is_needed: bool) {
        let mut lists = self.lists.lock();
        lists.wanted.retain(|other| *other != id);
        lists.lost.retain(|other| *other != id);
        match copy {
            Some(copy) => {
                self.repaired.fetch_add(1, Relaxed);
                if lists.copies.len() == MOST {
                    lists.copies.pop_front();
                }
                lists.copies.push_back((id, copy));
            }
            None if is_needed => lists.lost.push(id),
            None => {}
        }
        self.changed.notify_all();
    }

    /// Discards the repaired copy of a page, after that copy has turned out to be damaged too.
    pub(super) fn drop_copy(&self, id: PageId) {
        self.lists.lock().copies.retain(|(other, _)| *other != id);
    }

    /// Wakes the repair thread.
    pub(super) fn wake(&self) {
        self.lists.lock().has_work = true;
        self.changed.notify_all();
    }

    /// Blocks the repair thread until damage to a database is reported, `wake` is called, or `deadline` passes.
    pub(super) fn wait_for_work(&self, deadline: Instant) {
        let mut lists = self.lists.lock();
        while !lists.has_work && !self.changed.wait_until(&mut lists, deadline).timed_out() {}
        lists.has_work = false;
    }
}
