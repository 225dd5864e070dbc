//! Backs up all databases of `dqlitepy run` at one index of the log after the other.
//!
//! In a *cycle* the leader holds all databases, and the changed ones are read from that hold. A step of the folder's catalog
//! is stored last, and so tells a restore that the index is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::Result;

use super::{Followed, Supervisor};
use crate::cluster::databases::Listed;
use crate::cluster::source::{Hold, Survey};
use crate::continuous::follower::{READ_EVERY, Turn};
use crate::continuous::upkeep::Allowance;
use crate::format::notes::LONGEST_CYCLE;
use crate::format::paths::CATALOG;
use crate::moment::Moment;
use crate::variation::keeps;
use crate::writing::snapshot::Snapshot;
use crate::writing::writer::Origin;

/// After cycles were given up, they resume this much later at the earliest, once the store is at most this far behind.
const RESUME_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Cycles {
    running: Option<Cycle>,
    last_began: Option<Moment>,
    /// When the first cycle began that no complete one has followed.
    incomplete: Option<Moment>,
    /// Since when each database is read on its own.
    given_up: Option<Moment>,
    /// The backup is stopping, so no read waits for its pause.
    is_last: bool,
}

struct Cycle {
    hold: Arc<Hold>,
    origin: Origin,
    /// The catalog at the hold, if it has changed.
    snapshot: Option<Snapshot>,
    /// The databases that the store may not have at the hold yet.
    waiting: BTreeMap<String, Stage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// An earlier turn was still running at the hold, and may read a later index.
    Lent,
    Due,
    Started,
}

impl Cycles {
    pub(crate) fn give_up(&mut self) {
        (self.running, self.incomplete, self.given_up) = (None, None, Some(Moment::now()));
    }

    /// The time without a leader does not count towards `LONGEST_CYCLE`.
    pub(super) fn note_outage(&mut self) {
        (self.running, self.incomplete) = (None, self.incomplete.map(|_| Moment::now()));
    }

    pub(super) fn hurry(&mut self) {
        (self.running, self.last_began, self.is_last) = (None, None, true);
    }
}

impl Supervisor {
    /// Starts the work that is due after a survey. Returns false if each database has to be read on its own instead.
    pub(super) fn work_in_cycles(&mut self, origin: &Origin) -> bool {
        self.advance_cycle();
        if !self.wants_cycles(&origin.survey) {
            self.cycles.running = None;
            return false;
        }
        if self.cycles.running.is_some() {
            return true;
        }
        let mut allowance = Allowance::new(self.followed.len());
        let is_complete = self.is_complete(origin, &mut allowance);
        for (name, followed) in self.followed.iter_mut().filter(|_| !self.cycles.is_last) {
            // A confirmation of the catalog speaks for all databases.
            if let Some(follower) = followed.follower.as_mut().filter(|_| is_complete || name != CATALOG)
                && follower.confirm(&origin.survey)
            {
                let turn = follower.next_turn(&origin.survey, &mut allowance);
                followed.start(Turn { reads: false, ..turn }, origin, &self.pools);
            }
        }
        if !is_complete && self.cycles.last_began.is_none_or(|began| began.elapsed() >= READ_EVERY) {
            let begun = self.begin_cycle(&origin.survey);
            self.gate_log.note(&self.job.metrics, begun);
            self.advance_cycle();
        }
        self.cycles.given_up.is_none()
    }

    fn wants_cycles(&mut self, survey: &Survey) -> bool {
        if !self.job.databases.is_empty() || !survey.find(CATALOG).is_some_and(Listed::has_tables) {
            return false;
        }
        if self
            .cycles
            .incomplete
            .is_some_and(|since| since.elapsed() > LONGEST_CYCLE)
        {
            log::warn!(
                "the backup lags, so it stores each database on its own. Until it has caught up, a restore may give databases \
                 and files of different moments"
            );
            self.cycles.give_up();
        }
        let has_caught_up = || self.confirmed().is_some_and(|at| at.elapsed() <= RESUME_AFTER);
        self.cycles
            .given_up
            .is_none_or(|at| at.elapsed() >= RESUME_AFTER && has_caught_up())
    }

    /// Does the followers' upkeep, and returns whether the last cycle still gives the surveyed state.
    fn is_complete(&mut self, origin: &Origin, allowance: &mut Allowance) -> bool {
        let mut is_complete = self.cycles.incomplete.is_none() && self.cycles.given_up.is_none();
        let mut newest = 0;
        let (catalog, others): (Vec<_>, Vec<_>) = self.followed.iter_mut().partition(|(name, _)| *name == CATALOG);
        for (name, followed) in others.into_iter().chain(catalog) {
            let Some(follower) = &mut followed.follower else {
                is_complete = false;
                continue;
            };
            if !self.cycles.is_last {
                follower.maintain(origin, &self.pools.upkeep, allowance, &self.stop);
            }
            // Retention may delete all before a new full copy, so a cycle has to follow that too.
            newest = newest.max(follower.last_step_index());
            if name == CATALOG {
                is_complete &= follower.may_continue_cycles() && follower.last_step_index() == newest;
                is_complete = is_complete && follower.confirm(&origin.survey);
            } else {
                is_complete &= follower.confirm(&origin.survey);
            }
            followed.confirmed = follower.confirmed();
        }
        is_complete
    }

    fn begin_cycle(&mut self, before: &Survey) -> Result<()> {
        self.cycles.last_began = Some(Moment::now());
        self.cycles.incomplete.get_or_insert_with(Moment::now);
        let hold = Arc::new(self.job.source.hold(before.cluster)?);
        let Some(mut origin) = self.survey().filter(|it| it.survey.cluster == before.cluster) else {
            return Ok(());
        };
        let previous = self.gate.released.as_deref();
        let known = previous.and_then(|it| it.reading.version);
        let has_changed = !known.is_some_and(|known| origin.survey.shows_no_change(CATALOG, known.index));
        let snapshot = has_changed.then(|| Snapshot::take(&self.job, before, Some(&hold), previous));
        let snapshot = snapshot.transpose()?;
        origin.move_to(&hold, before);
        let stage = |followed: &Followed| {
            if followed.follower.is_some() {
                Stage::Due
            } else {
                Stage::Lent
            }
        };
        self.cycles.running = Some(Cycle {
            waiting: self
                .followed
                .iter()
                .map(|(name, it)| (name.clone(), stage(it)))
                .collect(),
            hold,
            origin,
            snapshot,
        });
        (self.cycles.given_up, self.gate.held) = (None, None);
        self.job.files.set_followed(false);
        Ok(())
    }

    /// Starts the reads that the running cycle needs next. Returns false if it has ended.
    pub fn advance_cycle(&mut self) -> bool {
        let Some(mut cycle) = self.cycles.running.take() else {
            return false;
        };
        self.collect();
        let Cycle {
            hold, origin, waiting, ..
        } = &mut cycle;
        waiting.retain(|name, stage| name == CATALOG || self.pursue(name, stage, hold, origin));
        if waiting.keys().all(|name| name == CATALOG) || !keeps("cycle_ends_early") {
            waiting.retain(|name, stage| self.pursue(name, stage, hold, origin));
        }
        if waiting.is_empty() {
            self.cycles.incomplete = None;
            self.gate.released = cycle.snapshot.map(Arc::new).or(self.gate.released.take());
            self.note_confirmed();
        } else if !hold.is_abandoned() {
            self.cycles.running = Some(cycle);
        }
        self.cycles.running.is_some()
    }

    /// Brings one database to the hold. Returns false if it is there.
    fn pursue(&mut self, name: &str, stage: &mut Stage, hold: &Hold, origin: &Origin) -> bool {
        let Some(followed) = self.followed.get_mut(name) else {
            return false;
        };
        let Some(follower) = &mut followed.follower else {
            return true;
        };
        if *stage == Stage::Started && !follower.is_outdated {
            return false;
        }
        if (*stage == Stage::Lent && follower.index() > hold.index) || (*stage == Stage::Started && self.cycles.is_last)
        {
            hold.abandon();
            return true;
        }
        if name != CATALOG && follower.confirm(&origin.survey) {
            followed.confirmed = follower.confirmed();
            return false;
        }
        // Only a retry waits for the follower's pause, because the cycles have their own.
        if self.cycles.is_last || !(hold.is_abandoned() || (follower.is_outdated && follower.is_paused())) {
            (follower.is_outdated, *stage) = (true, Stage::Started);
            let marks = self.cycles.is_last || follower.is_mark_due();
            followed.start(Turn { reads: true, marks }, origin, &self.pools);
        }
        true
    }
}
