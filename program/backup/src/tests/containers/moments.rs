//! Checks after each upload that a restore gives all databases as they were at one index of the log.

use std::collections::BTreeMap;

use super::{HOUR, Model, PATHS};
use crate::clock::Time;
use crate::format::paths::CATALOG;
use crate::tests::simulation::for_each_seed;
use crate::writing::single;

/// The value of each database but the catalog.
pub(super) type Values = BTreeMap<String, u64>;

impl Model {
    fn write_other(&mut self) {
        let value = self.unique();
        self.set(self.node.id, "other", Some(value));
    }

    /// Returns what a restore gives, if it claims that to be one moment.
    fn moment(&self, time: Option<Time>) -> Option<Values> {
        let faults = std::mem::take(&mut self.world.state().fault_percent);
        let plan = self.plan(&[], time).unwrap();
        let (catalog, others): (Vec<_>, Vec<_>) = plan.choices.iter().partition(|it| it.database == CATALOG);
        let values: Values = others.iter().map(|it| (it.target.clone(), self.fetch(it))).collect();
        self.world.state().fault_percent = faults;
        if !plan.is_one_moment {
            assert!(!plan.losses.is_empty(), "a restore mixes moments without a warning");
            return None;
        }
        let index = catalog[0].state.step.unwrap().index;
        assert_eq!(values, self.log.borrow()[&index], "a restore mixes moments");
        Some(values)
    }

    /// Lets one thread of the backup take one step.
    fn work_once(&mut self) {
        let (choice, supervisor) = (self.below(8), self.supervisor.as_mut().unwrap());
        match choice {
            0..3 => supervisor.pools.changes.run_next(),
            3..5 => supervisor.pools.first_copies.run_next(),
            5 => supervisor.pools.upkeep.run_next(),
            _ => supervisor.advance_cycle(),
        };
    }

    fn disturb(&mut self) {
        match self.below(12) {
            0 | 1 => self.start(),
            2 | 3 => self
                .world
                .state()
                .clusters
                .get_mut(&self.node.id)
                .unwrap()
                .holds
                .clear(),
            4 => self.world.state().fault_percent = 10,
            5 => self.purge(),
            _ => self.world.state().fault_percent = 0,
        }
    }

    fn catch_up(&mut self) {
        self.world.state().fault_percent = 0;
        (0..40).for_each(|_| self.tick(false));
        let present = self.log.borrow().values().next_back().cloned();
        assert_eq!(self.moment(None), present, "the backup does not catch up");
    }
}

#[test]
fn restores_bring_what_was_stored_at_one_index() {
    for_each_seed(|seed| {
        let (mut model, mut exact) = (Model::new(seed), 0);
        // The pause makes full copies and retention due.
        for _ in 0..4 {
            model.catch_up();
            let mut times = Vec::new();
            for _ in 0..150 {
                let path = PATHS[model.below(2) as usize];
                match model.below(40) {
                    0..6 => model.write(path),
                    6..9 => model.write_other(),
                    9 => model.replace(path),
                    10..12 => model.disturb(),
                    12..17 => model.tick(true),
                    _ => {
                        model.work_once();
                        exact += usize::from(model.moment(None).is_some());
                        times.push(model.world.state().pass(1).wall);
                    }
                }
            }
            model.catch_up();
            times.iter().step_by(8).for_each(|time| drop(model.moment(Some(*time))));
            model.world.state().pass(7 * HOUR);
        }
        assert!(exact > 150, "only {exact} restores were of one moment");
    });
}

#[test]
fn a_long_first_copy_does_not_keep_the_other_databases_from_the_store() {
    let mut model = Model::new(1);
    model.catch_up();
    model.set(model.node.id, "large", Some(1));
    for _ in 0..70 {
        model.write(PATHS[0]);
        model.tick(true);
    }
    (0..6).for_each(|_| model.tick(true));
    assert_eq!(model.restored(None)[0], model.value_at(PATHS[0]));
    assert_eq!(model.moment(None), None);
    model.catch_up();
}

#[test]
fn a_single_backup_reports_a_failed_hold_and_still_stores_the_databases() {
    let mut model = Model::new(1);
    model.stop();
    model.write(PATHS[0]);
    model
        .world
        .state()
        .clusters
        .get_mut(&model.node.id)
        .unwrap()
        .fails_holds = true;
    let (mut failures, mut stored) = (Vec::new(), 0);
    let mut report = |_: &str, copied: single::Copied| {
        stored += usize::from(copied.step.is_some());
        failures.extend(copied.failure);
    };
    single::run(&model.node.job, &|_| Box::new(|_, _| true), &mut report).unwrap();
    assert!(
        matches!(&failures[..], [only] if only.message.contains("no room for a hold")),
        "{failures:?}"
    );
    assert_eq!(stored, PATHS.len() + 1);
}
