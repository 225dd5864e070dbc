//! Drives writers, backups, retention, restarts, wrong clocks, a second cluster and a faulty store at random, and compares
//! restores with what really happened. DQLITEPY_BACKUP_SEED sets the first seed, and DQLITEPY_BACKUP_SEEDS their number.

mod copies;
mod deployments;
mod losses;
mod peers;

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlitepy::Version;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_random::Random;
use serde_json::Value;

use super::simulation::{Address, Cluster, Database, Stored, World, for_each_seed, pools, work};
use crate::archive::catalog;
use crate::archive::verify;
use crate::clock::Time;
use crate::cluster::source::LogEnd;
use crate::continuous::follow::Supervisor;
use crate::continuous::task::Stop;
use crate::format::codec::{Identities, Recipients};
use crate::format::names::{ClusterId, PAGE};
use crate::moment::SIMULATED;
use crate::ownership::claim::{Claimant, Standing};
use crate::ownership::heartbeat::note_single_backup;
use crate::ownership::owners::Owners;
use crate::ownership::twins;
use crate::restore::freshness;
use crate::restore::plan::{Choice, Plan};
use crate::temporary::TemporaryFile;
use crate::writing::job::{Job, Target};
use crate::writing::retention;
use crate::writing::single;
use crate::writing::writer::Origin;

const HOUR: i64 = 3_600_000;
const KEEP: i64 = 12 * HOUR;
/// The first database is never deleted.
const NAMES: [&str; 3] = ["a", "b", "c"];
const PRODUCTION: usize = 0;
const STAGING: usize = 1;

/// What the second cluster has achieved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Staging {
    Absent,
    /// It must not store anything more. The number is how many reads it has stored.
    Refused(usize),
    /// It took the store while production was silent, and production has returned.
    Shared,
}

/// A cluster, and its continuous backup if one runs.
struct Site {
    address: Address,
    follower: Option<(Supervisor, Arc<Job>)>,
}

struct Model {
    seed: u64,
    random: Random,
    world: World,
    sites: [Site; 2],
    staging: Staging,
    /// The ids that production has had.
    production: Vec<ClusterId>,
    /// How many of those clusters were replaced without a proof of descent. Retention keeps the last history of each.
    unproven: usize,
    /// For each of production's databases, the true times of its changes and the new values.
    changes: BTreeMap<&'static str, Vec<(i64, Option<u64>)>>,
    /// The values that single backups have stored beside a continuous one, which may not have noticed them yet.
    stored_beside: Vec<u64>,
    /// The store's owner and its heartbeat, as the last rebuild has noted them in its data directory.
    noted: Option<Value>,
    /// The same, if production was recovered from that directory.
    leftover_note: Option<Value>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let world = World::new();
        let site = || Site {
            address: Address {
                world: world.clone(),
                cluster: Arc::new(Mutex::default()),
            },
            follower: None,
        };
        let mut model = Self {
            seed,
            random: Random::new(seed),
            sites: [site(), site()],
            world,
            staging: Staging::Absent,
            production: Vec::new(),
            unproven: 0,
            stored_beside: Vec::new(),
            noted: None,
            leftover_note: None,
            changes: NAMES.map(|name| (name, vec![(0, None)])).into(),
        };
        model.found(PRODUCTION, Cluster::default());
        NAMES.into_iter().for_each(|name| model.write(PRODUCTION, name, true));
        model.back_up(PRODUCTION).unwrap();
        model
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    fn id(&self, site: usize) -> ClusterId {
        self.sites[site].address.id()
    }

    /// Puts a cluster with a new id at a site's address.
    fn found(&mut self, site: usize, cluster: Cluster) {
        let id = ClusterId(1 + u128::from(self.below(u64::MAX)));
        let mut state = self.world.state();
        state.clusters.remove(&self.id(site));
        state.clusters.insert(id, cluster);
        *self.sites[site].address.cluster.lock().unwrap() = id;
        self.production.extend((site == PRODUCTION).then_some(id));
        self.leftover_note.take_if(|_| site == PRODUCTION);
        // Only a member reads the note in its data directory. A backup that outlives its cluster is a separate process.
        if let Some((_, job)) = &self.sites[site].follower {
            job.claimant().restored_at = None;
        }
    }

    /// Gives a database a new value, or deletes it.
    fn write(&mut self, site: usize, name: &'static str, exists: bool) {
        let content = self.random.unique();
        self.set(site, name, exists.then_some(content));
    }

    fn set(&mut self, site: usize, name: &'static str, value: Option<u64>) {
        let mut state = self.world.state();
        let now = state.pass(1).steady;
        let Some(cluster) = state
            .clusters
            .get_mut(&self.id(site))
            .filter(|cluster| !cluster.is_down)
        else {
            return;
        };
        cluster.index += 1;
        let index = cluster.index;
        let lineage = cluster.databases.remove(name).map_or(index, |old| old.version.lineage);
        let version = Version { lineage, index };
        (cluster.databases).extend(value.map(|value| (name.to_owned(), Database { value, version })));
        if site == PRODUCTION {
            self.changes.get_mut(name).unwrap().push((now, value));
        }
    }

    fn job(&self, site: usize) -> Job {
        let mut store = self.world.clone();
        store.user = site;
        let target = Target {
            store: Box::new(store),
            recipients: Recipients::parse(&[]).unwrap(),
            keep: Some(Duration::from_millis(KEEP as u64)),
        };
        let source = Box::new(self.sites[site].address.clone());
        let job = Job::new(source, target, &[], Some(Duration::from_secs(3600)));
        job.claimant().restored_at = self.leftover_note.clone().filter(|_| site == PRODUCTION);
        job
    }

    /// A single backup. It copies one database after the other, because the simulated clock belongs to this thread.
    fn back_up(&mut self, site: usize) -> Result<()> {
        let job = self.job(site);
        let survey = job.source.survey()?;
        twins::note(&*job.target.store, &*job.source, &survey)?;
        while job.claim_store(survey.cluster)?.standing == Standing::Waiting {
            self.run(2);
        }
        let verdict = job.claim_store(survey.cluster)?;
        if !verdict.may_write() {
            return Err(Failure::new("refused"));
        }
        let origin = Origin::new(job.source.survey()?, verdict.succession);
        let names = single::names(&job, &origin)?;
        let before = self.world.state().stored.len();
        let copies = names
            .iter()
            .map(|name| single::copy(&job, &origin, name, &mut |_, _| true));
        let failure = copies.filter_map(|copied| copied.failure).last();
        note_single_backup(&*job.target.store, origin.succession.cluster, &origin.survey);
        if self.sites[site].follower.is_some() {
            let stored = &self.world.state().stored[before..];
            self.stored_beside.extend(stored.iter().filter_map(|read| read.value));
        }
        failure.map_or(Ok(()), Err)
    }

    fn follow(&mut self, site: usize) {
        let job = Arc::new(self.job(site));
        self.sites[site].follower = Some((Supervisor::new(&job, &Stop::default(), pools()), job));
    }

    /// Lets the continuous backups run for so many half seconds. Sometimes their threads lag.
    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.world.state().pass(500);
            let lags = self.below(8) == 0;
            for (supervisor, _) in self.sites.iter_mut().filter_map(|site| site.follower.as_mut()) {
                supervisor.tick();
                if !lags {
                    work(&supervisor.pools);
                }
            }
        }
    }

    /// Repairs the store and starts both clusters.
    fn heal(&mut self) {
        let mut state = self.world.state();
        state.fault_percent = 0;
        state.clusters.values_mut().for_each(|cluster| cluster.is_down = false);
    }

    /// Backs production up in one of the two ways. Afterwards a restore must bring exactly its present content.
    fn back_up_completely(&mut self) {
        self.heal();
        if self.below(2) == 0 {
            self.back_up(PRODUCTION).unwrap();
        } else {
            if self.sites[PRODUCTION].follower.is_none() {
                self.follow(PRODUCTION);
            }
            self.run(40);
        }
        self.stored_beside.clear();
        self.check_newest(self.changes.values().flatten().map(|change| change.0).max().unwrap());
        assert!(
            self.check_freshness() || self.staging == Staging::Shared,
            "a fresh store fails the check"
        );
    }

    fn stored_by(&self, site: usize) -> usize {
        let id = self.id(site);
        self.world
            .state()
            .stored
            .iter()
            .filter(|read| read.cluster == id)
            .count()
    }

    /// Starts an unrelated cluster or a recovered copy of production with the same store, while production's backup runs or while it is silent.
    fn start_staging(&mut self) {
        self.heal();
        let mut copy = self.world.state().clusters[&self.id(PRODUCTION)].clone();
        let (is_heir, is_silent) = (self.below(3) > 0, self.below(2) == 0);
        copy.recovered_from = is_heir.then_some((self.id(PRODUCTION), None)).into_iter().collect();
        self.found(STAGING, copy);
        self.write(STAGING, "a", true);
        self.write(STAGING, "only in staging", true);
        self.sites[PRODUCTION].follower = None;
        self.staging = if is_heir && is_silent {
            Staging::Shared
        } else {
            Staging::Refused(0)
        };
        if !is_silent {
            self.follow(PRODUCTION);
            self.run(1);
        }
        self.follow(STAGING);
        self.run(44);
        let has_stored = self.stored_by(STAGING) > 0;
        assert_eq!(
            has_stored,
            self.staging == Staging::Shared,
            "whether another cluster has written to the store"
        );
        // Until production has returned, staging looks like its successor and may apply retention to its backups.
        self.world.state().deleted.clear();
        self.back_up_completely();
    }

    fn take_over(&mut self) {
        self.heal();
        single::take_over(&self.job(PRODUCTION)).unwrap();
        self.run(14);
        self.staging = Staging::Refused(self.stored_by(STAGING));
    }

    /// Replaces production by a recovered cluster, or by one that is rebuilt from the store.
    fn replace_production(&mut self) {
        self.heal();
        let source = self.id(PRODUCTION);
        if self.below(2) == 0 {
            let mut recovered = self.world.state().clusters[&self.id(PRODUCTION)].clone();
            let (index, term) = (recovered.index, None);
            recovered.recovered_from.insert(source, Some(LogEnd { index, term }));
            recovered.index += 1;
            self.unproven += 1;
            self.found(PRODUCTION, recovered);
            self.leftover_note.clone_from(&self.noted);
        } else {
            let owners = Owners::load(&self.world).unwrap();
            self.noted = Some(Claimant::default().observe(&self.world, &owners).unwrap().0);
            // The new cluster may come from a drill, after which the old one has continued.
            let drill = (self.below(4) == 0).then(|| self.plan(None));
            if drill.is_some() {
                self.write(PRODUCTION, "b", true);
                self.back_up_completely();
            }
            let restored = self.restore(None).unwrap();
            self.found(PRODUCTION, Cluster::default());
            let id = self.id(PRODUCTION);
            // The service may be deployed before the restore. Its backup is then refused, perhaps with a first table.
            let (is_early, mut has_table) = match drill {
                Some(plan) => (true, plan.record_descent(&self.world, id).is_none()),
                None => [(false, false), (true, false), (true, true)][self.below(3) as usize],
            };
            if is_early {
                NAMES
                    .into_iter()
                    .for_each(|name| self.write(PRODUCTION, name, has_table && name == "a"));
                self.follow(PRODUCTION);
                self.run(44);
                assert_eq!(
                    self.plan(None).cluster,
                    source,
                    "a cluster without the data has got the store"
                );
                if self.below(2) == 0 {
                    self.unproven += 1;
                    single::take_over(&self.job(PRODUCTION)).unwrap();
                    self.run(24);
                } else {
                    has_table = false;
                }
            }
            assert_eq!(
                self.plan(None).warning.is_some(),
                has_table,
                "whether a restore warns of missing data"
            );
            let plan = self.plan(has_table.then_some(source));
            for name in NAMES {
                let choice = plan.choices.iter().find(|choice| choice.database == name);
                let value = choice.map(|choice| self.fetch(choice).unwrap());
                assert_eq!(
                    value,
                    restored.get(name).map(|it| it.0),
                    "the lost cluster's {name} is gone"
                );
                self.set(PRODUCTION, name, value);
            }
            assert_eq!(plan.record_descent(&self.world, id), None);
        }
        self.back_up_completely();
        assert_eq!(self.plan(None).warning, None, "whether a restore warns of missing data");
    }

    fn plan(&self, cluster: Option<ClusterId>) -> Plan {
        Plan::new(&self.world, &Identities::default(), &[], None, cluster).unwrap()
    }

    fn fetch(&self, choice: &Choice) -> Result<u64> {
        let (file, mut value) = (TemporaryFile::new()?, [0; 8]);
        choice.fetch(&self.world, &Identities::read(None)?, &file, &mut |_, _| true)?;
        file.file().read_exact_at(&mut value, PAGE as u64).unwrap();
        Ok(u64::from_le_bytes(value))
    }

    /// Returns whether the store passes the check. A restore must then bring a state of the last hour of each database.
    fn check_freshness(&self) -> bool {
        let survey = self.job(PRODUCTION).source.survey();
        let Some(survey) = survey
            .ok()
            .filter(|it| matches!(freshness::judge(&self.world, it, &mut Vec::new()), Ok(None)))
        else {
            return false;
        };
        assert!(self.staging != Staging::Shared, "a stale store passes the check");
        if let Some(restored) = self.restore(None) {
            for name in survey.databases.unwrap().keys() {
                let is_recent = |it: &(u64, _)| self.had(name, Some(it.0), survey.asked.steady - HOUR, i64::MAX);
                assert!(
                    restored.get(name).is_some_and(is_recent),
                    "a stale store passes the check"
                );
            }
        }
        true
    }

    fn step(&mut self) {
        let site = if self.staging != Staging::Absent && self.below(3) == 0 {
            STAGING
        } else {
            PRODUCTION
        };
        match self.below(100) {
            0..30 => {
                let name = NAMES[self.below(3) as usize];
                let exists = name == "a" || self.below(3) > 0;
                self.write(site, name, exists);
                let ticks = self.below(3);
                self.run(ticks);
            }
            30..38 => self.run(24),
            38..50 => {
                let pause = 1 + self.below(4 * HOUR as u64) as i64;
                self.world.state().pass(pause);
            }
            50..58 => drop(self.back_up(site)),
            58..65 => self.follow(site),
            65..68 => self.sites[site].follower = None,
            68..72 => {
                if let Some((supervisor, job)) = self.sites[site].follower.take() {
                    supervisor.finish(&work);
                    if let Some(confirmed) = job.metrics.confirmed().filter(|_| site == PRODUCTION) {
                        self.check_newest(confirmed.steady);
                    }
                }
            }
            72..74 => self.world.state().clusters.get_mut(&self.id(site)).unwrap().is_down ^= true,
            74..79 => self.world.state().fault_percent = [0, 10, 40, 100][self.below(4) as usize],
            79..85 if self.world.state().clock_error != 0 => self.set_clock(0),
            79..85 => {
                // Retention withstands a clock that is wrong in one direction, and right between two errors.
                self.heal();
                self.back_up(PRODUCTION).unwrap();
                let error = [24 * HOUR, 365 * 24 * HOUR][self.below(2) as usize];
                self.set_clock(if self.seed.is_multiple_of(3) { -error } else { error });
            }
            85..88 => match self.staging {
                Staging::Absent => self.start_staging(),
                Staging::Shared => self.take_over(),
                Staging::Refused(_) => (self.staging, self.sites[STAGING].follower) = (Staging::Absent, None),
            },
            88..90 if self.staging != Staging::Shared => self.replace_production(),
            88..94 => self.back_up_completely(),
            94 => self.change_address(PRODUCTION),
            _ => self.check_times(),
        }
        if let Staging::Refused(stored) = self.staging {
            assert_eq!(
                self.stored_by(STAGING),
                stored,
                "another cluster has written to the store"
            );
        }
        for (site, path) in self.world.state().deleted.drain(..) {
            // The deletion of a database removes this note of every cluster.
            if path.starts_with("notes/") && path.ends_with(".stored") {
                continue;
            }
            let is_of_production = self.production.iter().any(|id| path.contains(&id.to_string()));
            assert_eq!(
                is_of_production,
                site == PRODUCTION,
                "another cluster has deleted {path}"
            );
        }
        if self.below(4) == 0 {
            self.check_freshness();
            let job = self.sites[PRODUCTION].follower.as_ref().map(|(_, job)| job);
            self.check_newest(
                job.and_then(|job| job.metrics.confirmed())
                    .map_or(0, |moment| moment.steady),
            );
        }
    }

    /// Moves a lone node to one of three addresses. That must not look like a twin.
    fn change_address(&mut self, site: usize) {
        let step = 1 + self.below(2);
        let mut state = self.world.state();
        let cluster = state.clusters.get_mut(&self.id(site)).unwrap();
        (cluster.port, cluster.term) = ((cluster.port + step) % 3, cluster.term + 2);
    }

    fn set_clock(&self, error: i64) {
        let mut state = self.world.state();
        state.clock_error = error;
        state.pass(0);
    }

    /// Restores production's databases on a host with a right clock. Returns None if a fault of the store prevents that.
    fn restore(&self, time: Option<i64>) -> Option<BTreeMap<String, (u64, Choice)>> {
        let error = self.world.state().clock_error;
        self.set_clock(0);
        let plan = |cluster| {
            Plan::new(
                &self.world,
                &Identities::default(),
                &[],
                time.map(|time| Time(time as u64)),
                cluster,
            )
        };
        let fetch = |choice: Choice| -> Result<_> { Ok((choice.database.clone(), (self.fetch(&choice)?, choice))) };
        let chosen = (self.staging == Staging::Shared).then(|| {
            let refusal = plan(None)
                .err()
                .expect("a restore did not make the user choose")
                .message;
            assert!(
                refusal.contains("--from-cluster") || refusal.contains("simulated"),
                "{refusal}"
            );
            self.id(PRODUCTION)
        });
        let restored = plan(chosen).and_then(|plan| plan.choices.into_iter().map(fetch).collect());
        self.set_clock(error);
        (restored.inspect_err(|failure| assert!(failure.message.contains("simulated"), "{failure}"))).ok()
    }

    /// Whether production's database had this value at some time from `from` to `to`.
    fn had(&self, name: &str, value: Option<u64>, from: i64, to: i64) -> bool {
        let changes = &self.changes[name];
        let ends = changes.iter().skip(1).map(|change| change.0).chain([i64::MAX]);
        (changes.iter().zip(ends)).any(|(change, end)| change.1 == value && change.0 <= to && end > from)
    }

    /// The stored reads of one of production's databases, oldest first.
    fn stored(&self, name: &str) -> Vec<Stored> {
        let is_wanted = |read: &&Stored| read.database == name && self.production.contains(&read.cluster);
        self.world.state().stored.iter().filter(is_wanted).cloned().collect()
    }

    /// A restore brings production's newest stored state, which has all writes before `complete_until`.
    fn check_newest(&self, complete_until: i64) {
        let Some(mut restored) = self.restore(None) else {
            return;
        };
        for name in NAMES {
            let value = restored.remove(name).map(|(value, _)| value);
            let newest = self.stored(name).pop().and_then(|read| read.value);
            assert_eq!(value, newest, "{name} is not restored to its newest stored state");
            let is_current = |value| self.had(name, value, complete_until, i64::MAX);
            let is_unnoticed = value.is_some_and(|value| self.stored_beside.contains(&value));
            assert!(
                is_current(value) || (is_unnoticed && is_current(None)),
                "{name} is outdated: {value:?}"
            );
        }
        assert!(restored.is_empty(), "another cluster's database was restored");
    }

    /// A restore to any time of the retention period has no later write and all that was stored before, or it warns.
    fn check_times(&mut self) {
        let stored = self.stored("a");
        let now = self.world.state().now;
        let first = (now - KEEP).max(stored[0].at + 1);
        for _ in 0..6 {
            // Most of the simulated time lies in pauses, so half of the times are taken near a read.
            let near = stored[stored.len() - 1 - self.below(stored.len().min(20) as u64) as usize].at;
            let time = match self.below(2) {
                0 => near - 3000 + self.below(9000) as i64,
                _ => now - self.below(KEEP as u64) as i64,
            };
            let time = time.min(now).max(first);
            let Some(restored) = self.restore(Some(time)) else {
                continue;
            };
            let before = stored
                .iter()
                .rfind(|read| read.at < time && read.shown == read.at && !read.has_failed)
                .unwrap()
                .at;
            // A clock that is ahead for longer than the period leaves only states whose times lie in the future.
            let has_replaced_it = |read: &Stored| read.shown > read.at && (before..now - KEEP).contains(&read.at);
            if stored.iter().any(has_replaced_it) {
                continue;
            }
            let Some((value, choice)) = restored.get("a") else {
                let ids = catalog::history_ids(&self.world, "a").unwrap_or_default();
                let names: Vec<String> = ids.iter().map(|id| id.name()).collect();
                panic!("retention has deleted {}, and left {names:#?}", Time(time as u64));
            };
            let (plan, value) = (choice.json(), Some(*value));
            let shown = |key: &str| {
                let compact = plan[key].as_str().unwrap().replace(['-', ':'], "");
                Time::from_compact(&compact).unwrap().0 as i64
            };
            if stored
                .iter()
                .any(|read| read.shown + 1 == shown("time") && read.shown != read.at)
            {
                assert!(
                    plan["wrong_clock"] == true || self.had("a", value, before, time),
                    "{time}: {plan}"
                );
            } else {
                let promised = if plan["gap"].is_null() {
                    time - 2000
                } else {
                    shown("confirmed")
                };
                assert!(self.had("a", value, promised.max(before), time), "{time}: {plan}");
            }
            let was_clock_right = stored.iter().all(|read| read.shown == read.at);
            assert!(!(was_clock_right && plan["wrong_clock"] == true), "{time}: {plan}");
        }
    }

    /// Retention catches up when the clock is right again, also with the histories of production's predecessors.
    fn check_retention_ends(&mut self) {
        self.set_clock(0);
        self.heal();
        self.sites.iter_mut().for_each(|site| site.follower = None);
        let own = |model: &Self| {
            let mut ids = catalog::history_ids(&model.world, "a").unwrap();
            ids.retain(|id| model.production.contains(&id.cluster));
            ids
        };
        for _ in 0..30 {
            self.world.state().pass(KEEP);
            self.write(PRODUCTION, "a", true);
            self.back_up(PRODUCTION).unwrap();
            let ids = own(self);
            let former = ids.iter().filter(|id| id.cluster != self.id(PRODUCTION)).count();
            // A kept history with a wrong time makes retention distrust one more interval.
            let wrong = ids
                .windows(2)
                .take(former)
                .filter(|it| it[1].began < it[0].began)
                .count();
            if former <= self.unproven && ids.len() - former <= 4 + wrong {
                return;
            }
        }
        panic!(
            "retention keeps {:#?}",
            Vec::from_iter(own(self).iter().map(|id| id.name()))
        );
    }
}

#[test]
fn restores_bring_what_was_stored() {
    for_each_seed(|seed| {
        let mut model = Model::new(seed);
        (0..250).for_each(|_| model.step());
        model.check_retention_ends();
    });
}

#[test]
fn a_continuous_backup_records_the_deletion_of_a_database_that_only_a_single_one_has_seen() {
    let mut model = Model::new(1);
    model.write(PRODUCTION, "b", false);
    model.follow(PRODUCTION);
    model.run(40);
    model.write(PRODUCTION, "b", true);
    model.back_up(PRODUCTION).unwrap();
    model.write(PRODUCTION, "b", false);
    model.run(40);
    assert!(!model.restore(None).unwrap().contains_key("b"));
}

#[test]
fn verify_leaves_out_histories_that_retention_deletes_meanwhile() {
    let mut model = Model::new(1);
    let mut unlimited = model.job(PRODUCTION);
    unlimited.target.keep = None;
    let origin = Origin::new(
        unlimited.source.survey().unwrap(),
        unlimited.claim_store(model.id(PRODUCTION)).unwrap().succession,
    );
    for _ in 0..4 {
        model.world.state().pass(2 * KEEP);
        model.write(PRODUCTION, "a", true);
        assert!(
            single::copy(&unlimited, &origin, "a", &mut |_, _| true)
                .failure
                .is_none()
        );
    }
    let (job, cluster, now) = (model.job(PRODUCTION), model.id(PRODUCTION), model.world.state().pass(0));
    model.world.state().before_next_read = Some(Box::new(move || {
        SIMULATED.set(Some(now));
        assert_eq!(retention::apply(&job.target, cluster, "a").unwrap(), 2);
    }));
    let checked = verify::all(&model.world, &[], &Identities::read(None).unwrap(), &|_| {
        Box::new(|_, _| true)
    });
    assert!(checked.unwrap().iter().all(|history| history.damage.is_none()));
}
