//! The models of production's copies with production's store: twins, the clusters of drills, and unrelated predecessors.

use super::{KEEP, Model, PRODUCTION, STAGING};
use crate::format::codec::Identities;
use crate::format::names::ClusterId;
use crate::restore::freshness::judge;
use crate::restore::plan::Plan;
use crate::tests::simulation::{Cluster, for_each_seed, work};
use crate::writing::single;

impl Model {
    /// Stores a new value in one of the two ways. A continuous backup keeps running.
    fn write_and_store(&mut self, site: usize) {
        self.write(site, "a", true);
        if self.below(2) == 0 {
            self.back_up(site).unwrap();
        } else {
            self.follow(site);
            self.run(24);
        }
    }

    /// Puts a cluster with the store's newest state at a site.
    fn rebuild(&mut self, site: usize) {
        let plan = self.plan(None);
        self.found(site, Cluster::default());
        self.write(site, "a", true);
        assert_eq!(plan.record_descent(&self.world, self.id(site)), None);
    }
}

#[test]
fn restores_bring_what_was_stored_beside_a_twin() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        for _ in 0..3 {
            let mut copy = model.world.state().clusters[&model.id(PRODUCTION)].clone();
            copy.twin_of = Some(model.id(PRODUCTION));
            model.found(STAGING, copy);
            model.change_address(STAGING);
            // Until the original returns, the copy looks like a move.
            model.write_and_store(STAGING);
            model.write_and_store(PRODUCTION);
            model.world.state().deleted.clear();
            for _ in 0..8 {
                let survey = model.job(PRODUCTION).source.survey().unwrap();
                let is_fresh = judge(&model.world, &survey, &mut Vec::new()).unwrap().is_none();
                let plan = Plan::new(&model.world, &Identities::default(), &[], None, None);
                assert!(!is_fresh && plan.is_err(), "a twin is not noticed");
                let (site, pause) = (model.below(2) as usize, model.below(2 * KEEP as u64));
                model.world.state().pass(pause as i64);
                model.write_and_store(site);
            }
            let deleted = std::mem::take(&mut model.world.state().deleted);
            assert!(deleted.iter().all(|(_, path)| !path.ends_with(".lz4")), "{deleted:?}");
            model.sites[STAGING].follower = None;
            single::take_over(&model.job(PRODUCTION)).unwrap();
            model.back_up(PRODUCTION).unwrap();
            model.back_up_completely();
        }
    });
}

#[test]
fn restores_bring_what_was_stored_after_a_drill() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        model.rebuild(STAGING);
        if seed % 2 == 0 {
            model.rebuild(PRODUCTION);
        }
        model.write_and_store(PRODUCTION);
        model.sites[PRODUCTION].follower = None;
        assert!(
            model.back_up(STAGING).is_err(),
            "a cluster without the data has got the store"
        );
    });
}

#[test]
fn restores_bring_what_was_stored_by_the_chosen_cluster() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        model.found(PRODUCTION, Cluster::default());
        let chosen = model.id(PRODUCTION);
        single::take_over(&model.job(PRODUCTION)).unwrap();
        model.write(PRODUCTION, "a", true);
        model.back_up(PRODUCTION).unwrap();
        model.rebuild(PRODUCTION);
        let mut has_failed = false;
        for _ in 0..6 {
            model.write_and_store(PRODUCTION);
            model.world.state().pass(KEEP);
            match Plan::new(
                &model.world,
                &Identities::default(),
                &["a".to_owned()],
                None,
                Some(chosen),
            ) {
                Ok(plan) => assert_eq!(
                    plan.choices[0].json()["cluster_id"],
                    chosen.to_string(),
                    "an unrelated state is restored"
                ),
                Err(_) => has_failed = true,
            }
        }
        assert!(has_failed, "retention has kept the chosen cluster's backup");
    });
}

#[test]
fn a_backup_that_outlives_its_cluster_does_not_outdate_the_heir() {
    let mut model = Model::new(1);
    model.follow(PRODUCTION);
    model.run(40);
    model.write(PRODUCTION, "a", true);
    model.run(4);
    let (supervisor, _) = model.sites[PRODUCTION].follower.take().unwrap();
    model
        .world
        .state()
        .clusters
        .get_mut(&model.id(PRODUCTION))
        .unwrap()
        .is_down = true;
    model.world.state().pass(60_000);
    model.rebuild(STAGING);
    supervisor.finish(&work);
    model.back_up(STAGING).unwrap();
}

#[test]
fn a_cluster_without_an_id_writes_only_to_the_store_of_its_members() {
    let mut model = Model::new(1);
    let cluster = Cluster {
        twin_of: Some(ClusterId::UNKNOWN),
        ..Cluster::default()
    };
    model.found(STAGING, cluster);
    model.write(STAGING, "a", true);
    model.back_up(STAGING).unwrap();
    model.change_address(STAGING);
    assert!(model.back_up(STAGING).is_err());
}
