//! The model of a store that loses random files under a continuous backup, and of the check that has to notice that.

use super::{Model, NAMES, PRODUCTION};
use crate::restore::freshness::judge;
use crate::tests::simulation::for_each_seed;

/// Returns whether the check passes. A restore must then bring the present value of each database.
fn passes(model: &Model) -> bool {
    let survey = model.job(PRODUCTION).source.survey().unwrap();
    if judge(&model.world, &survey, &mut Vec::new()).unwrap().is_some() {
        return false;
    }
    let restored = model.restore(None).unwrap();
    for name in survey.databases.unwrap().keys() {
        let present = model.changes[name.as_str()].last().unwrap().1;
        assert_eq!(
            restored.get(name).map(|it| it.0),
            present,
            "a stale store passes the check"
        );
    }
    true
}

#[test]
fn restores_bring_what_was_stored_if_the_check_passes() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        // A single backup does not promise the last seconds.
        model.world.state().files.clear();
        for round in 0..30 {
            if round % 12 == 0 {
                model.follow(PRODUCTION);
            }
            let name = NAMES[model.below(3) as usize];
            match model.below(5) {
                // A write that changes no page.
                0 => model.set(PRODUCTION, name, model.changes[name].last().unwrap().1),
                choice => model.write(PRODUCTION, name, name == "a" || choice > 1),
            }
            model.run(30);
            assert!(passes(&model), "a fresh store fails the check");
            let whole = model.world.state().files.clone();
            for _ in 0..6 {
                let mut files = whole.clone();
                for _ in 0..=model.below(2) {
                    // Neighbours go together, as the last steps of a history do with their mark.
                    let (first, count) = (model.below(whole.len() as u64), 1 + model.below(4));
                    for path in whole.keys().skip(first as usize).take(count as usize) {
                        files.remove(path);
                    }
                }
                model.world.state().files = files;
                passes(&model);
            }
            model.world.state().files = whole;
        }
    });
}

#[test]
fn an_idle_backup_ages_while_its_store_fails_and_fills_an_emptied_one() {
    let mut model = Model::new(1);
    let age = |model: &Model| {
        model.sites[PRODUCTION]
            .follower
            .as_ref()
            .unwrap()
            .1
            .metrics
            .age()
            .as_secs()
    };
    model.follow(PRODUCTION);
    model.run(200);
    model.world.state().fault_percent = 100;
    model.run(80);
    assert!(age(&model) >= 30);
    model.world.state().files.clear();
    model.heal();
    model.run(14);
    assert!(age(&model) <= 2 && passes(&model));
}
