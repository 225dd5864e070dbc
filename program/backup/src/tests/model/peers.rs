//! The model of three processes of `backup --follow` that start, stop, die and lose their cluster or their store.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};

use super::{Model, NAMES, PRODUCTION};
use crate::continuous::follow::Supervisor;
use crate::continuous::peers::Peer;
use crate::continuous::task::Stop;
use crate::format::names::ClusterId;
use crate::tests::simulation::{Address, for_each_seed, pools, work};
use crate::writing::job::Job;

struct Process {
    job: Arc<Job>,
    /// The cluster that it reaches; `UNKNOWN` while its host is cut off.
    route: Arc<Mutex<ClusterId>>,
    peer: Peer,
    active: Option<Supervisor>,
}

impl Process {
    fn start(model: &mut Model, host: usize) -> Self {
        let (mut job, route) = (model.job(PRODUCTION), Arc::new(Mutex::new(model.id(PRODUCTION))));
        job.source = Box::new(Address {
            world: model.world.clone(),
            cluster: Arc::clone(&route),
        });
        let mut store = model.world.clone();
        store.user = host;
        job.target.store = Box::new(store);
        let job = Arc::new(job);
        let peer = Peer::new(&job, model.random.unique());
        Self {
            job,
            route,
            peer,
            active: None,
        }
    }

    fn supervisor(&mut self) -> Supervisor {
        (self.active.take()).unwrap_or_else(|| Supervisor::new(&self.job, &Stop::default(), pools()))
    }

    fn is_connected(&self) -> bool {
        self.route.lock().unwrap().known().is_some()
    }
}

type Hosts = [Option<Process>; 3];

fn run(model: &Model, hosts: &mut Hosts, seconds: u64) {
    for _ in 0..seconds {
        model.world.state().pass(1000);
        for process in hosts.iter_mut().flatten() {
            if process.peer.is_due() {
                drop(process.peer.decide(&|| ()));
            }
            if !process.peer.is_waiting {
                let mut supervisor = process.supervisor();
                supervisor.tick();
                work(&supervisor.pools);
                process.active = Some(supervisor);
            } else if let Some(supervisor) = process.active.take() {
                supervisor.finish(&work);
            }
        }
    }
}

/// Stops all processes in order, with a working store. If one of them reaches the cluster, the store then has everything.
fn stop_all(model: &mut Model, hosts: &mut Hosts) {
    model.heal();
    model.write(PRODUCTION, "a", true);
    let (stopped, is_connected) = (
        model.world.state().now,
        hosts.iter().flatten().any(Process::is_connected),
    );
    for host in 0..hosts.len() {
        let Some(mut process) = hosts[host].take() else {
            continue;
        };
        let others = RefCell::new(&mut *hosts);
        if process.peer.is_waiting {
            let pause = || {
                assert!(model.world.state().now - stopped < 300_000, "no peer has taken over");
                run(model, &mut others.borrow_mut(), 1);
            };
            drop(process.peer.await_last_changes(&pause));
        }
        if !process.peer.is_waiting {
            process.supervisor().finish(&work);
        }
        process.peer.release();
    }
    model.check_newest(if is_connected { stopped } else { 0 });
}

/// After a calm period exactly one process works, and all report its progress.
fn check_election(model: &mut Model, hosts: &mut Hosts) {
    model.heal();
    run(model, hosts, 25);
    let before = model.world.state().stored.len();
    model.write(PRODUCTION, "a", true);
    let written = model.world.state().now;
    run(model, hosts, 20);
    let uploads = model.world.state().stored[before..]
        .iter()
        .filter(|it| it.database == "a")
        .count();
    for process in hosts.iter().flatten().filter(|it| it.is_connected()) {
        assert!(uploads > 0, "no peer has taken over");
        assert_eq!(uploads, 1, "several peers store the same change");
        assert!(process.job.metrics.confirmed().unwrap().steady >= written);
        assert!(model.check_freshness(), "a fresh store fails the check");
    }
}

/// Only `able` can store changes. It must get its turn, and without it the others must not take turns for ever.
fn check_refusals(model: &mut Model, hosts: &mut Hosts, able: usize) {
    model.heal();
    model.world.state().refused_users = (0..hosts.len()).filter(|host| *host != able).collect();
    model.write(PRODUCTION, "a", true);
    let written = model.world.state().now;
    run(model, hosts, 90);
    if let Some(process) = hosts[able].as_ref().filter(|it| it.is_connected()) {
        let confirmed = process.job.metrics.confirmed();
        assert!(
            confirmed.is_some_and(|it| it.steady >= written),
            "no peer has taken over"
        );
    } else {
        assert!(
            hosts
                .iter()
                .flatten()
                .all(|it| !(it.is_connected() && it.peer.is_waiting)),
            "no peer has taken over"
        );
    }
    model.world.state().refused_users.clear();
}

#[test]
fn restores_bring_what_was_stored_by_peers() {
    for_each_seed(|seed| {
        let (mut model, mut hosts) = (Model::new(seed), Hosts::default());
        for _ in 0..80 {
            let host = model.below(3) as usize;
            match (model.below(21), &hosts[host]) {
                (0..10, None) => hosts[host] = Some(Process::start(&mut model, host)),
                (0..2, Some(_)) => hosts[host] = None,
                (2..4, Some(process)) => *process.route.lock().unwrap() = ClusterId::UNKNOWN,
                (4..10, Some(process)) => *process.route.lock().unwrap() = model.id(PRODUCTION),
                (10..12, _) => model.world.state().fault_percent = [10, 40, 100][host],
                (12, _) => stop_all(&mut model, &mut hosts),
                (13..16, _) => check_election(&mut model, &mut hosts),
                (20, _) => check_refusals(&mut model, &mut hosts, host),
                (choice, _) => model.write(PRODUCTION, NAMES[host], host == 0 || choice > 16),
            }
            let seconds = model.below(8);
            run(&model, &mut hosts, seconds);
            let confirmed = hosts.iter().flatten().filter_map(|it| it.job.metrics.confirmed());
            model.check_newest(confirmed.map(|moment| moment.steady).max().unwrap_or(0));
        }
    });
}
