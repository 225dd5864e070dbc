//! Keeps the old versions that connections have asked for, without the versions between them.
//!
//! The step of such a version absorbs the later steps that nobody reads. The version then pays for each page only once, however
//! often that page changes.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Loss, Record, Step};
use crate::store::node::FANOUT;

/// What a step needs to know to absorb later ones.
#[derive(Default)]
pub(super) struct Merged {
    /// The log index of the step's first change. The versions from there to `Step::index` are gone.
    until: u64,
    /// The pages of `Step::before` that the next step's version lacks, and the tree's leaves that list them.
    pages: BTreeSet<u32>,
    leaves: BTreeSet<u32>,
    /// The cost of the changes that had too many pages for a list.
    unlisted: usize,
    /// In file mode, the memory in pages that the version shares with no earlier one. No checkpoint frees that.
    resident: Option<usize>,
}

impl Merged {
    /// Adds the changes of a step, and of those that it has absorbed, to a version with `size` pages.
    fn add(&mut self, size: u32, step: &Step, absorbed: Option<&Self>) {
        self.unlisted += match (absorbed, &step.numbers) {
            (Some(absorbed), _) => absorbed.unlisted,
            (None, Some(_)) => 0,
            (None, None) => step.cost.max(step.slots),
        };
        let numbers = absorbed.into_iter().flat_map(|it| &it.pages);
        for &number in numbers.chain(step.numbers.iter().flatten()).filter(|it| **it <= size) {
            self.pages.insert(number);
            self.leaves.insert(number.saturating_sub(1) / FANOUT as u32);
        }
    }

    /// Returns `Step::cost` and `Step::slots`.
    fn costs(&self, step: &Step) -> (usize, usize) {
        let (size, inner) = (step.before.size as usize, step.before.height() as usize);
        let nodes = self.leaves.len() + if self.leaves.is_empty() { 0 } else { inner };
        let whole = size + size.div_ceil(FANOUT) + inner;
        let with = |nodes: usize| whole.min(self.pages.len() + self.unlisted + nodes);
        match self.resident {
            // The version also claims the blocks that its pages in memory have replaced.
            Some(resident) => (resident, with(nodes + resident)),
            None => (with(nodes / 2), 0),
        }
    }
}

impl Record {
    /// Returns the log indexes at which the database had the version of the step at this position.
    pub(super) fn indexes_of(&self, at: usize) -> Range<u64> {
        let index_of = |at| self.steps.get(at).map_or(self.oldest, |step: &Step| step.index);
        at.checked_sub(1).map_or(self.oldest, index_of)..self.merged.get(at).map_or_else(|| index_of(at), |it| it.until)
    }

    /// Returns true if a step has absorbed the version at `index`.
    pub(super) fn has_skipped(&self, index: u64) -> bool {
        let at = self.steps.partition_point(|step| step.index <= index);
        self.merged.get(at).is_some_and(|it| it.until <= index)
    }

    /// Lets an earlier step absorb one that nobody reads, or prepares a step for that. Returns false if nothing is left to merge,
    /// or if nobody reads the oldest version.
    pub(super) fn thin_out(&mut self, loss: Loss, is_read: impl Fn(Range<u64>) -> bool) -> bool {
        let next = self.merged.len();
        if next == self.steps.len() || !is_read(self.indexes_of(0)) {
            return false;
        }
        self.turn = self.turn.wrapping_add(1);
        let earlier = self.turn.checked_rem(next).unwrap_or(0);
        match [earlier, next]
            .into_iter()
            .find(|at| *at > 0 && !is_read(self.indexes_of(*at)))
        {
            Some(unread) => self.absorb(unread, loss),
            None => self.begin_merging(),
        }
        true
    }

    fn begin_merging(&mut self) {
        let at = self.merged.len();
        let step = &self.steps[at];
        let mut merged = Merged {
            until: step.index,
            // Only a step in file mode takes blocks.
            resident: (step.slots > 0).then_some(0),
            ..Merged::default()
        };
        merged.add(step.before.size, step, None);
        self.used_by_merged = (self.used_by_merged.0 + step.cost, self.used_by_merged.1 + step.slots);
        self.merged.push_back(merged);
        self.count_resident(at);
    }

    /// Merges the step at this position into the one before it.
    fn absorb(&mut self, at: usize, loss: Loss) {
        let Some((later, absorbed)) = self.remove(at, loss) else {
            return;
        };
        let step = &mut self.steps[at - 1];
        self.merged[at - 1].add(step.before.size, &later, absorbed.as_ref());
        (step.index, step.numbers) = (later.index, None);
        self.charge(at - 1);
    }

    /// Takes a step out. The caller gives its log indexes to the step before it, or raises `oldest`.
    pub(super) fn remove(&mut self, at: usize, loss: Loss) -> Option<(Step, Option<Merged>)> {
        let end = self.indexes_of(at).end;
        let (step, merged) = (self.steps.remove(at)?, self.merged.remove(at));
        let lost_below = &mut self.lost_below[loss as usize];
        *lost_below = end.max(*lost_below);
        self.used = (self.used.0 - step.cost, self.used.1 - step.slots);
        if merged.is_some() {
            self.used_by_merged = (self.used_by_merged.0 - step.cost, self.used_by_merged.1 - step.slots);
            self.count_resident(at);
        }
        Some((step, merged))
    }

    /// Recomputes `resident` for the merged step at this position, if there is one. Call it when that step's predecessor changes.
    fn count_resident(&mut self, at: usize) {
        let since = at.checked_sub(1).map_or(0, |earlier| self.indexes_of(earlier).end);
        if let Some(merged) = self.merged.get_mut(at) {
            merged.resident = merged.resident.map(|_| self.steps[at].before.resident(since));
            self.charge(at);
        }
    }

    fn charge(&mut self, at: usize) {
        let step = &mut self.steps[at];
        let (cost, slots) = self.merged[at].costs(step);
        for used in [&mut self.used, &mut self.used_by_merged] {
            *used = (used.0 + cost - step.cost, used.1 + slots - step.slots);
        }
        (step.cost, step.slots) = (cost, slots);
    }
}
