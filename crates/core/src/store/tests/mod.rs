//! Tests the store against full copies of its databases, with seeded random operations and faults.
//!
//! `DQLITEPY_STORE_SEEDS=FIRST..END` runs other seeds than the usual ones. A failure prints its seed and its operations.

mod damage;
mod directory;
mod examples;
mod holders;
mod lone_damage;
mod member;
mod model;
mod reports;
mod space;
mod transfers;
mod world;
mod writers;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use dqlitepy_random::seeds_in;

use world::{Faults, World};

/// Runs `steps` operations for each seed, and checks that the runs have reached all `expected` events.
fn run(faults: Faults, usual_seeds: u64, steps: usize, expected: &[&str]) {
    for_seeds(usual_seeds, expected, |seed| {
        let mut world = World::new(seed, faults);
        (0..steps).for_each(|_| world.step());
        world.finish();
    });
}

fn for_seeds(usual_seeds: u64, expected: &[&str], test: impl Fn(u64)) {
    let mut reached = std::collections::BTreeMap::<&str, usize>::new();
    let seeds = seeds_in("DQLITEPY_STORE_SEEDS", 0..usual_seeds);
    for seed in seeds.clone() {
        model::seed_random(seed);
        let ended = catch_unwind(AssertUnwindSafe(|| test(seed)));
        let events = model::take_events();
        if let Err(panic) = ended {
            println!("{}\nDQLITEPY_STORE_SEEDS={seed}..{}", events.join(", "), seed + 1);
            resume_unwind(panic);
        }
        events.iter().for_each(|event| *reached.entry(event).or_default() += 1);
    }
    println!("{reached:#?}");
    let missed: Vec<_> = expected.iter().filter(|event| !reached.contains_key(*event)).collect();
    assert!(
        missed.is_empty() || seeds != (0..usual_seeds),
        "never reached: {missed:?}"
    );
}

#[test]
fn every_view_equals_a_full_copy() {
    let expected = [
        "three levels",
        "deletion",
        "shared entry",
        "abort",
        "overtaken",
        "spilled",
        "last part",
        "term ends a large transaction",
        "snapshot with parts",
        "entry needs the disk",
        "entry waits",
        "incremental backup",
        "earlier state",
        "resumed",
        "only differing pages",
        "whole snapshot",
        "replaced by a later state",
        "replaced by an earlier state",
        "not replaced",
        "switch to files",
        "switch to memory",
        "full disk",
        "failed sync",
        "discard",
    ];
    run(Faults::Ordinary, 150, 250, &expected);
}

#[test]
fn a_crash_at_any_disk_request_loses_nothing() {
    let expected = [
        "crash",
        "torn write",
        "discard",
        "switch to files",
        "switch to memory",
        "snapshot with parts",
    ];
    run(Faults::Crashes, 40, 120, &expected);
}

#[test]
fn flipped_bits_are_never_served_and_get_repaired() {
    let expected = [
        "flip in memory",
        "flip in a page",
        "flip in a node",
        "flip below the kernel's cache",
        "flip in a node in memory",
        "flip in a cached node",
        "flip in a cached page",
        "flip in the log",
        "flip in a transaction",
        "flip in a temporary file",
        "node fetched",
        "wrong entry",
        "mended",
        "repair during a snapshot",
    ];
    run(Faults::Damage, 100, 150, &expected);
}
