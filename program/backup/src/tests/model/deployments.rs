//! Replaces production several times, with restores and backups in random order. No deployment changes restored rows, so the
//! store must keep the first cluster's.

use super::{KEEP, Model, PRODUCTION};
use crate::format::codec::Identities;
use crate::format::names::ClusterId;
use crate::restore::plan::Plan;
use crate::tests::simulation::{Cluster, for_each_seed};
use crate::writing::single;

impl Model {
    /// Founds a cluster, which may be lost after any of its steps.
    fn deploy(&mut self) {
        let earlier = self.production.clone();
        self.found(PRODUCTION, Cluster::default());
        if self.below(2) == 0 {
            self.write(PRODUCTION, "a", true);
            single::take_over(&self.job(PRODUCTION)).unwrap();
            self.back_up(PRODUCTION).unwrap();
        }
        let sources: Vec<_> = earlier.into_iter().filter_map(|id| self.newest_of(id)).collect();
        let (id, mut value) = (self.id(PRODUCTION), 0);
        // A second restore may be partial or interrupted, and then writes no record.
        for is_whole in [true, self.below(2) == 0].into_iter().take(1 + self.below(2) as usize) {
            let (plan, restored) = &sources[self.below(sources.len() as u64) as usize];
            plan.forget_other_sources(&self.world, id).unwrap();
            value = *restored;
            self.set(PRODUCTION, "a", Some(value));
            if is_whole {
                assert_eq!(plan.record_descent(&self.world, id), None);
            }
        }
        // Retention takes several backups with changes.
        for _ in 0..[0, 0, 1, 4][self.below(4) as usize] {
            if self.back_up(PRODUCTION).is_err() {
                single::take_over(&self.job(PRODUCTION)).unwrap();
                self.back_up(PRODUCTION).unwrap();
            }
            self.world.state().pass(KEEP);
            self.set(PRODUCTION, "a", Some(value));
        }
    }

    /// Returns the plan for a cluster's newest state, and that state's value, if the store has one.
    fn newest_of(&self, cluster: ClusterId) -> Option<(Plan, u64)> {
        let plan = Plan::new(&self.world, &Identities::default(), &[], None, Some(cluster)).ok()?;
        let value = self.fetch(plan.choices.iter().find(|it| it.database == "a")?).unwrap();
        Some((plan, value))
    }
}

#[test]
fn restores_bring_what_was_stored_before_any_deployment() {
    for_each_seed(|seed| {
        for round in 0..10 {
            let mut model = Model::new(seed * 10 + round);
            let first = model.newest_of(model.id(PRODUCTION)).unwrap().1;
            for _ in 0..4 {
                model.deploy();
                let mut values = model.production.iter().filter_map(|id| model.newest_of(*id));
                assert!(values.any(|it| it.1 == first), "the only backup of rows is gone");
            }
        }
    });
}
