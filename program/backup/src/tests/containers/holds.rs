//! Checks that one decision of the operator ends the hold of a node that is behind its store, and that nothing else does.

use std::sync::Arc;

use super::{Model, job};
use crate::cluster::source::LogEnd;
use crate::format::names::ClusterId;
use crate::ownership::owners::{Event, Owners};
use crate::restore::behind::{self, Behind};
use crate::tests::simulation::Cluster;
use crate::writing::job::Job;
use crate::writing::single;

impl Model {
    /// Returns the job of a node that was recovered from the first `index` entries of a cluster's log.
    pub(super) fn recovered_job(&mut self, source: ClusterId, index: u64) -> Arc<Job> {
        let id = ClusterId(self.unique().into());
        let cluster = Cluster {
            index,
            recovered_from: [(source, Some(LogEnd { index, term: None }))].into(),
            ..Cluster::default()
        };
        self.world.state().clusters.insert(id, cluster);
        job(&self.world, id)
    }

    /// Leaves the store as it was.
    pub(super) fn check_hold(&mut self, job: &Job, expected: Behind) {
        let cluster = job.source.glance().unwrap().cluster;
        let before = self.world.state().files.clone();
        let (found, mut awaited) = behind::find(job, None).unwrap().expect("a node may serve its old data");
        assert_eq!(found, expected);
        behind::note_setback(job, found, &awaited).unwrap();
        let whole = self.world.state().files.clone();

        // The other store may be one to which this cluster has written too.
        self.world.state().files.clear();
        for owner in [ClusterId(u128::MAX), cluster] {
            Owners::load(&self.world)
                .unwrap()
                .record(&self.world, owner, Event::Claimed)
                .unwrap();
            (_, awaited) = behind::find(job, Some(&awaited))
                .unwrap()
                .expect("another store has ended a hold");
        }

        // The operator copies the store back in any order, often with the owners first.
        let (mut copies, owners_first) = (Vec::new(), self.below(2) == 0);
        for (path, content) in &whole {
            let round = if owners_first && path.contains(".clusters") {
                0
            } else {
                1 + self.below(3)
            };
            copies.push((round, (path.clone(), content.clone())));
        }
        self.world.state().files.clear();
        for round in 0..4 {
            let arrived = copies.iter().filter(|it| it.0 == round).map(|it| it.1.clone());
            self.world.state().files.extend(arrived);
            let found;
            (found, awaited) = behind::find(job, Some(&awaited))
                .unwrap()
                .expect("a part of the store has ended a hold");
            assert!(round < 3 || found == expected, "the whole store shows {found:?}");
        }

        let mut takes_over = self.below(2) == 0;
        if !takes_over {
            let plan = self.plan(&[], None).unwrap();
            assert_eq!(plan.record_descent(&self.world, cluster), None);
            // The warning about a successor that may be running advises a take-over.
            takes_over = behind::settle(&self.world, cluster, plan.source, true)
                .unwrap()
                .is_some();
        }
        if takes_over {
            single::take_over(job).unwrap();
        }
        assert_eq!(
            behind::find(job, Some(&awaited)).unwrap(),
            None,
            "a decision has not ended the hold"
        );
        self.world.state().files = before;
    }
}
