//! The model of lone nodes with the folder of `dqlitepy run`, whose backup is the only lasting copy: short jobs, lost
//! hosts, deployments that overlap, databases that are replaced by a rename, and volumes that are set back.

mod holds;
mod moments;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlitepy::Version;
use dqlitepy_random::Random;

use super::catalog_file::{self, Entry};
use super::simulation::{Address, Cluster, Database, World, for_each_seed, pools, work};
use crate::archive::catalog::databases;
use crate::clock::Time;
use crate::continuous::follow::Supervisor;
use crate::continuous::task::Stop;
use crate::format::codec::{Identities, Recipients};
use crate::format::names::{ClusterId, PAGE};
use crate::format::notes::Notes;
use crate::format::paths::CATALOG;
use crate::ownership::claim::Standing;
use crate::ownership::owners::Owners;
use crate::restore::behind::{self, Behind};
use crate::restore::folder;
use crate::restore::plan::{Choice, Plan};
use crate::restore::successor::foresee;
use crate::temporary::TemporaryFile;
use crate::writing::job::{Job, Target};

const HOUR: i64 = 3_600_000;
const PATHS: [&str; 2] = ["app.db", "sub/other.db"];

#[derive(Clone)]
struct Node {
    id: ClusterId,
    entries: Vec<Entry>,
    job: Arc<Job>,
}

struct Model {
    random: Random,
    /// The databases after each entry of the log.
    log: RefCell<BTreeMap<u64, moments::Values>>,
    /// The backup reads each database on its own instead of in cycles, as it does while it lags.
    reads_separately: bool,
    world: World,
    node: Node,
    supervisor: Option<Supervisor>,
    /// Every value that each path has had.
    had: BTreeSet<(String, u64)>,
    /// The last states before volumes were set back: a database, a time and a value.
    lost: Vec<(String, Time, u64)>,
    /// Databases that retention has to free.
    purged: Vec<String>,
}

fn job(world: &World, id: ClusterId) -> Arc<Job> {
    let target = Target {
        store: Box::new(world.clone()),
        recipients: Recipients::parse(&[]).unwrap(),
        keep: Some(Duration::from_secs(3600)),
    };
    let source = Address {
        world: world.clone(),
        cluster: Arc::new(Mutex::new(id)),
    };
    let mut job = Job::new(Box::new(source), target, &[], None);
    job.expects_successor = true;
    Arc::new(job)
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        // The unique numbers of this model begin at 2.
        random.unique();
        let (world, id) = (World::new(), ClusterId(1));
        world.state().clusters.insert(id, Cluster::default());
        let node = Node {
            id,
            entries: Vec::new(),
            job: job(&world, id),
        };
        let mut model = Self {
            random,
            log: RefCell::default(),
            reads_separately: false,
            world,
            node,
            supervisor: None,
            had: BTreeSet::new(),
            lost: Vec::new(),
            purged: Vec::new(),
        };
        PATHS.into_iter().for_each(|path| model.replace(path));
        model.start();
        model.restart();
        model
    }

    fn unique(&mut self) -> u64 {
        self.random.unique()
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    fn set(&self, id: ClusterId, name: &str, value: Option<u64>) {
        let mut state = self.world.state();
        state.pass(1);
        let cluster = state.clusters.get_mut(&id).unwrap();
        cluster.index += 1;
        let version = Version {
            lineage: 1,
            index: cluster.index,
        };
        cluster.databases.remove(name);
        cluster
            .databases
            .extend(value.map(|value| (name.to_owned(), Database { value, version })));
        let others = cluster.databases.iter().filter(|(name, _)| *name != CATALOG);
        self.log.borrow_mut().insert(
            cluster.index,
            others.map(|(name, it)| (name.clone(), it.value)).collect(),
        );
    }

    fn commit_catalog(&mut self) {
        let value = self.unique();
        self.world
            .state()
            .images
            .insert(value, catalog_file::write(&self.node.entries));
        self.set(self.node.id, CATALOG, Some(value));
    }

    fn name_at(&self, path: &str) -> String {
        let mut live = self.node.entries.iter().filter(|entry| entry.deletion.is_none());
        live.find(|entry| entry.path == path).unwrap().name.clone()
    }

    fn value_at(&self, path: &str) -> u64 {
        self.world.state().clusters[&self.node.id].databases[&self.name_at(path)].value
    }

    fn write(&mut self, path: &str) {
        let value = self.unique();
        self.set(self.node.id, &self.name_at(path), Some(value));
        self.had.insert((path.to_owned(), value));
    }

    /// Fills a new database in two commits, and renames it to `path`.
    fn replace(&mut self, path: &str) {
        let (half, whole) = (self.unique(), self.unique());
        let name = format!("new.db_{half:016x}");
        self.node.entries.push(Entry {
            name: name.clone(),
            path: format!("new{half}.db"),
            deletion: None,
        });
        self.commit_catalog();
        self.set(self.node.id, &name, Some(half));
        self.run_briefly();
        self.set(self.node.id, &name, Some(whole));
        for entry in self.node.entries.iter_mut().filter(|entry| entry.deletion.is_none()) {
            if entry.name == name {
                entry.path = path.to_owned();
            } else if entry.path == path || entry.path.starts_with("new") {
                entry.deletion = Some(whole as u32);
            }
        }
        self.commit_catalog();
        self.had.insert((path.to_owned(), whole));
    }

    fn purge(&mut self) {
        for entry in self.node.entries.iter().filter(|entry| entry.deletion.is_some()) {
            self.set(self.node.id, &entry.name, None);
            self.purged.push(entry.name.clone());
        }
        self.node.entries.retain(|entry| entry.deletion.is_none());
        self.commit_catalog();
    }

    /// Lets half a second pass. With `lags`, only some uploads finish.
    fn tick(&mut self, lags: bool) {
        self.world.state().pass(500);
        if let Some(supervisor) = &mut self.supervisor {
            if self.reads_separately {
                supervisor.cycles.give_up();
            }
            supervisor.tick();
            if lags {
                supervisor.pools.changes.run_next();
            } else {
                work(&supervisor.pools);
            }
        }
    }

    fn run_briefly(&mut self) {
        for _ in 0..self.below(6) {
            let lags = self.below(2) == 0;
            self.tick(lags);
        }
    }

    fn start(&mut self) {
        self.supervisor = Some(Supervisor::new(&self.node.job, &Stop::default(), pools()));
    }

    fn stop(&mut self) {
        self.supervisor.take().unwrap().finish(&work);
        let present = PATHS.map(|path| self.value_at(path));
        assert_eq!(self.restored(None), present, "an orderly stop has lost writes");
    }

    fn job_after_restart(&self) -> Arc<Job> {
        let job = job(&self.world, self.node.id);
        let now = self.world.state().pass(3000);
        let index = self.world.state().clusters[&self.node.id].index;
        job.lone_start.set((now, index)).unwrap();
        job
    }

    fn start_on_volume(&mut self) {
        self.node.job = self.job_after_restart();
        self.start();
    }

    fn restart(&mut self) {
        self.stop();
        self.start_on_volume();
        assert_eq!(
            behind::find(&self.node.job, None).unwrap(),
            None,
            "a healthy node is held"
        );
    }

    fn plan(&self, named: &[String], time: Option<Time>) -> dqlitepy_base::failure::Result<Plan> {
        folder::plan(&self.world, &Identities::read(None)?, named, time, None)
    }

    fn fetch(&self, choice: &Choice) -> u64 {
        let (file, mut value) = (TemporaryFile::new().unwrap(), [0; 8]);
        choice
            .fetch(&self.world, &Identities::read(None).unwrap(), &file, &mut |_, _| true)
            .unwrap();
        file.file().read_exact_at(&mut value, PAGE as u64).unwrap();
        u64::from_le_bytes(value)
    }

    /// Returns the value that a restore gives to each path.
    fn restored(&self, time: Option<Time>) -> [u64; 2] {
        let plan = self.plan(&[], time).unwrap();
        PATHS.map(|path| {
            let value = plan
                .choices
                .iter()
                .find(|choice| choice.label() == path)
                .map(|choice| self.fetch(choice));
            let known = value.filter(|value| self.had.contains(&(path.to_owned(), *value)));
            known.unwrap_or_else(|| panic!("{path} is restored with data that it never had: {value:?}"))
        })
    }

    /// Founds a cluster on a fresh disk, as `--restore-from` does.
    fn found(&mut self) -> Node {
        let id = ClusterId(self.unique().into());
        let job = job(&self.world, id);
        let (seen, _) = job
            .claimant()
            .observe(&self.world, &Owners::load(&self.world).unwrap())
            .unwrap();
        job.claimant().restored_at = Some(seen);
        self.world.state().clusters.insert(id, Cluster::default());
        let plan = self.plan(&[], None).unwrap();
        for choice in plan.choices.iter().filter(|choice| choice.database != CATALOG) {
            self.set(id, &choice.target, Some(self.fetch(choice)));
            self.purged.retain(|name| *name != choice.target);
        }
        assert_eq!(plan.record_descent(&self.world, id), None);
        let paths = plan.paths.unwrap();
        let entries = paths.of_database.into_iter().map(|(name, path)| {
            let deletion = (paths.live.get(&path) != Some(&name)).then_some(0);
            Entry { name, path, deletion }
        });
        Node {
            id,
            entries: entries.collect(),
            job,
        }
    }

    fn deploy(&mut self) {
        self.node = self.found();
        self.commit_catalog();
        self.start();
    }

    fn await_verdict(&mut self, node: &Node) -> Standing {
        for _ in 0..40 {
            match node.job.claim_store(node.id).unwrap().standing {
                Standing::Waiting => self.tick(false),
                standing => return standing,
            }
        }
        panic!("a new cluster waits for ever");
    }

    fn set_back(&mut self, path: &str) {
        self.restart();
        let volume = self.world.state().clusters[&self.node.id].clone();
        self.write(path);
        self.stop();
        let time = self.world.state().pass(1).wall;
        self.lost.push((self.name_at(path), time, self.value_at(path)));
        let recovered = self.recovered_job(self.node.id, volume.index);
        self.world.state().clusters.insert(self.node.id, volume);
        self.check_hold(&self.job_after_restart(), Behind::SetBack);
        self.check_hold(&recovered, Behind::Recovered);
        self.start_on_volume();
        // The log may grow beyond its former length before the backup looks at it.
        (0..self.below(3)).for_each(|_| self.write(path));
        self.restart();
    }

    fn step(&mut self) {
        let path = PATHS[self.below(2) as usize];
        match self.below(20) {
            0..3 => self.write(path),
            3..9 => self.replace(path),
            9..12 => self.purge(),
            12..14 => {
                let (id, length) = (self.node.id, self.world.state().clusters[&self.node.id].index);
                self.write(path);
                self.stop();
                let old = self.job_after_restart();
                assert_eq!(
                    behind::find(&old, None).unwrap(),
                    None,
                    "a node without a successor cannot return"
                );
                self.deploy();
                self.write(path);
                self.restart();
                let set_back = job(&self.world, id);
                set_back.lone_start.set((self.world.state().pass(0), length)).unwrap();
                for job in [old, set_back, self.recovered_job(id, length)] {
                    self.check_hold(&job, Behind::Replaced);
                }
            }
            14..16 => {
                self.supervisor = None;
                self.deploy();
                assert_eq!(self.await_verdict(&self.node.clone()), Standing::Owner);
            }
            16 => {
                (0..12).for_each(|_| self.tick(false));
                let early = self.found();
                // The store may have refused the record of the restore.
                if early.id.0.is_multiple_of(2) {
                    self.world
                        .state()
                        .files
                        .retain(|path, _| !path.contains(&early.id.to_string()));
                }
                self.write(path);
                if self.below(2) == 0 {
                    self.stop();
                }
                for fault_percent in [30, 0] {
                    self.world.state().fault_percent = fault_percent;
                    let expected = foresee(&early.job).ok();
                    assert_ne!(expected, Some(Standing::Owner), "an outdated copy may get ready");
                }
                assert_eq!(
                    self.await_verdict(&early),
                    Standing::Refused,
                    "an outdated copy has got the store"
                );
                self.start_on_volume();
            }
            17 => self.set_back(path),
            _ => drop(self.world.state().pass(HOUR)),
        }
        self.run_briefly();
        self.check_single_path(path);
    }

    /// One path alone restores as with the whole folder, or newer. At the time of that state, a rename may still lie ahead.
    fn check_single_path(&self, path: &str) {
        let (whole, named) = (self.restored(None), [path.to_owned()]);
        let choose = |time| {
            let choices = self.plan(&named, time).unwrap().choices;
            choices.into_iter().find(|choice| choice.label() == path).unwrap()
        };
        let newest = choose(None);
        let alone = self.fetch(&newest);
        let is_later = self.had.contains(&(path.to_owned(), alone)) && alone > whole[usize::from(path == PATHS[1])];
        assert!(whole.contains(&alone) || is_later, "{path} alone has other data");
        let value = self.fetch(&choose(Some(newest.state.time)));
        assert!(
            self.had.contains(&(path.to_owned(), value)),
            "{path} is restored to a time with data that it never had"
        );
    }

    fn check_retention(&mut self) {
        self.set_back(PATHS[1]);
        self.replace(PATHS[0]);
        self.restart();
        self.replace(PATHS[0]);
        self.purge();
        for _ in 0..5 {
            self.restart();
            self.world.state().pass(2 * HOUR);
        }
        for (name, time, value) in &self.lost {
            let plan = self.plan(std::slice::from_ref(name), Some(*time));
            let found = plan.ok().map(|plan| self.fetch(&plan.choices[0]));
            assert_eq!(found, Some(*value), "the history before a setback is gone");
        }
        for name in databases(&self.world)
            .unwrap()
            .iter()
            .filter(|name| self.purged.contains(name))
        {
            assert!(
                !Notes::load(&self.world, name).unwrap().kept.is_empty(),
                "retention never frees {name}"
            );
        }
    }
}

#[test]
fn restores_bring_what_was_stored_in_containers() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        model.reads_separately = seed % 3 == 0;
        (0..50).for_each(|_| model.step());
        model.check_retention();
    });
}

#[test]
fn a_restore_lists_no_more_with_more_histories() {
    let (mut model, mut listings) = (Model::new(1), BTreeMap::new());
    for round in 1..=10 {
        model.write(PATHS[0]);
        model.stop();
        let time = model.world.state().pass(1).wall;
        let expected = model.restored(None);
        model.world.state().pass(10_000);
        match round % 2 {
            0 => model.deploy(),
            _ => model.start_on_volume(),
        }
        model.write(PATHS[0]);
        model.restart();
        model.world.state().listings = 0;
        assert_eq!(model.restored(Some(time)), expected);
        model.restored(None);
        listings.insert(round, model.world.state().listings);
    }
    assert_eq!(listings[&10], listings[&6], "{listings:?}");
}

#[test]
fn three_idle_members_stay_within_the_monthly_requests() {
    let mut model = Model::new(1);
    let others = [(); 2].map(|()| job(&model.world, model.node.id));
    (0..100).for_each(|_| model.tick(false));
    let counts = |world: &World| {
        let state = world.state();
        (state.uploads, state.listings)
    };
    let (before, renewals) = (counts(&model.world), 720);
    for _ in 0..renewals {
        (0..10).for_each(|_| model.tick(false));
        for job in others.iter().chain([&model.node.job]) {
            job.claim_store(model.node.id).unwrap();
        }
    }
    // An hour has passed, in which the election would have written the lease at each renewal.
    let (after, hours) = (counts(&model.world), 730);
    let monthly = ((after.0 - before.0 + renewals) * hours, (after.1 - before.1) * hours);
    assert!(monthly.0 <= 1_200_000 && monthly.1 <= 300_000, "{monthly:?}");
    println!("uploads and listings a month: {monthly:?}");
    let time = model.world.state().pass(0).wall.minus(Duration::from_secs(7));
    assert!(
        model
            .plan(&[], Some(time))
            .unwrap()
            .choices
            .iter()
            .all(|choice| choice.warning().is_none())
    );
}
