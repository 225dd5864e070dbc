//! A clock, clusters and a store in memory, which record what really happened.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use dqlitepy::Version;
use dqlitepy_base::failure::{Failure, Result};
use twox_hash::XxHash3_64;

use crate::clock::Time;
use crate::cluster::databases::Listed;
use crate::cluster::source::{Hold, LogEnd, Reading, Source, Survey, Take};
use crate::continuous::follow::Pools;
use crate::continuous::pool::Pool;
use crate::format::names::{ClusterId, PAGE};
use crate::format::paths::CATALOG;
use crate::moment::{Moment, SIMULATED};
use crate::progress::Progress;
use crate::store::{Listing, Store, Upload};

/// The true time at which a simulation begins, in ms since 1970.
const START: i64 = 1_800_000_000_000;

/// A database's whole content is one number, which no other write uses.
#[derive(Clone, Copy)]
pub(super) struct Database {
    pub(super) value: u64,
    /// The log index of the last change, and the lineage of the leader's record of changed pages.
    pub(super) version: Version,
}

#[derive(Clone, Default)]
pub(super) struct Cluster {
    pub(super) is_down: bool,
    /// It reports this id in place of its own, as a copy of that cluster's data directory does.
    pub(super) twin_of: Option<ClusterId>,
    /// The last digit of its address, and its term, which rises with each new address.
    pub(super) port: u64,
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) fails_holds: bool,
    pub(super) holds: BTreeMap<u64, BTreeMap<String, Database>>,
    pub(super) recovered_from: BTreeMap<ClusterId, Option<LogEnd>>,
    pub(super) databases: BTreeMap<String, Database>,
}

/// A read whose result has arrived in the store.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) cluster: ClusterId,
    pub(super) database: String,
    /// None for a deletion.
    pub(super) value: Option<u64>,
    /// The true time of the read, and the time that the clock showed.
    pub(super) at: i64,
    pub(super) shown: i64,
    /// The upload was reported as failed, so the next one may have replaced it.
    pub(super) has_failed: bool,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) now: i64,
    /// How far the wall clock is ahead, in ms.
    pub(super) clock_error: i64,
    pub(super) clusters: BTreeMap<ClusterId, Cluster>,
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// Of 100 requests to the store, so many fail.
    pub(super) fault_percent: u64,
    /// The users who can write a lease, but no step.
    pub(super) refused_users: Vec<usize>,
    pub(super) stored: Vec<Stored>,
    /// The deleted files, each with the site that has deleted it.
    pub(super) deleted: Vec<(usize, String)>,
    /// Is called once, when the next step is about to be read.
    pub(super) before_next_read: Option<Box<dyn FnOnce() + Send>>,
    /// The SQLite files of the values that stand for a state of the folder's catalog.
    pub(super) images: BTreeMap<u64, Vec<u8>>,
    pub(super) listings: u64,
    pub(super) uploads: u64,
    /// By thread, because a single backup copies several databases at once.
    last_reads: HashMap<ThreadId, Stored>,
}

impl State {
    /// Lets time pass. Only the test's own thread reads the clock.
    pub(super) fn pass(&mut self, milliseconds: i64) -> Moment {
        self.now += milliseconds;
        let moment = Moment {
            steady: self.now,
            wall: Time((self.now + self.clock_error) as u64),
        };
        SIMULATED.set(Some(moment));
        moment
    }

    /// A number from 0 to 99 that does not depend on the order of threads or on random ids in the path.
    fn roll(&self, purpose: &str, path: &str) -> u64 {
        XxHash3_64::oneshot(format!("{purpose} {} {}", self.now, path.len()).as_bytes()) % 100
    }

    fn attempt(&self, request: &str, path: &str) -> Result<()> {
        match self.roll(request, path) < self.fault_percent {
            true => Err(Failure::new(format!("a simulated fault: {request} {path}"))),
            false => Ok(()),
        }
    }

    fn running(&self, id: ClusterId) -> Result<&Cluster> {
        let cluster = self.clusters.get(&id).filter(|cluster| !cluster.is_down);
        cluster.ok_or_else(|| Failure::new("the cluster is down"))
    }
}

/// The whole simulation. It is also the store.
#[derive(Clone)]
pub(super) struct World {
    state: Arc<Mutex<State>>,
    /// The number of the site that uses the store through this value.
    pub(super) user: usize,
}

impl World {
    pub(super) fn new() -> Self {
        let world = Self {
            state: Arc::default(),
            user: 0,
        };
        world.state().pass(START);
        world
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

struct Broken;

impl Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("a simulated fault: the answer was cut"))
    }
}

impl Store for World {
    fn name(&self) -> &str {
        "store"
    }

    fn list(&self, folder: &str) -> Result<Listing> {
        let mut state = self.state();
        state.listings += 1;
        state.attempt("list", folder)?;
        let prefix = if folder.is_empty() {
            String::new()
        } else {
            format!("{folder}/")
        };
        let mut listing = Listing::default();
        for (path, content) in state.files.range(prefix.clone()..) {
            match path.strip_prefix(&prefix).map(|rest| (rest, rest.split_once('/'))) {
                None => break,
                Some((_, Some((name, _)))) if listing.folders.last().is_some_and(|last| last == name) => {}
                Some((_, Some((name, _)))) => listing.folders.push(name.to_owned()),
                Some((name, None)) => listing.files.push((name.to_owned(), content.len() as u64)),
            }
        }
        Ok(listing)
    }

    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>> {
        let hook = self.state().before_next_read.take_if(|_| path.ends_with(".lz4"));
        hook.into_iter().for_each(|hook| hook());
        let state = self.state();
        state.attempt("read", path)?;
        let is_cut = state.attempt("cut", path).is_err();
        Ok(state.files.get(path).map(|content| -> Box<dyn Read> {
            match is_cut {
                true => Box::new(io::Cursor::new(content[..content.len() / 2].to_vec()).chain(Broken)),
                false => Box::new(io::Cursor::new(content.clone())),
            }
        }))
    }

    fn create(&self) -> Result<Box<dyn Upload + '_>> {
        Ok(Box::new(NewFile(self, Vec::new())))
    }

    fn delete(&self, path: &str) -> Result<()> {
        let mut state = self.state();
        state.attempt("delete", path)?;
        state.files.remove(path);
        state.deleted.push((self.user, path.to_owned()));
        Ok(())
    }
}

struct NewFile<'a>(&'a World, Vec<u8>);

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for NewFile<'_> {
    /// An upload may be slow, may fail, and may arrive although it is reported as failed.
    fn finish(self: Box<Self>, path: &str) -> Result<()> {
        let mut state = self.0.state();
        state.uploads += 1;
        let is_slow = state.attempt("delay", path).is_err();
        state.pass(if is_slow { 1500 } else { 2 });
        state.attempt("upload", path)?;
        if path.ends_with(".lz4") && state.refused_users.contains(&self.0.user) {
            return Err(Failure::new(format!("a simulated refusal: {path}")));
        }
        state.files.insert(path.to_owned(), self.1);
        let answer = state.attempt("answer", path);
        if path.ends_with(".lz4") && !path.contains(CATALOG) {
            let read = state.last_reads.remove(&thread::current().id()).unwrap();
            let has_failed = answer.is_err();
            state.stored.push(Stored { has_failed, ..read });
        }
        answer
    }
}

/// The address of a cluster. After a recovery another cluster answers there.
#[derive(Clone)]
pub(super) struct Address {
    pub(super) world: World,
    pub(super) cluster: Arc<Mutex<ClusterId>>,
}

impl Address {
    pub(super) fn id(&self) -> ClusterId {
        *self.cluster.lock().unwrap()
    }
}

impl Source for Address {
    fn survey(&self) -> Result<Survey> {
        let leader = self.leader()?;
        let mut state = self.world.state();
        let asked = state.pass(1);
        let cluster = state.running(self.id())?;
        let databases = cluster.databases.iter().map(|(name, database)| {
            let listed = Listed {
                name: name.clone(),
                bytes: 2 * PAGE as u64,
                version: database.version.index,
            };
            (name.clone(), listed)
        });
        Ok(Survey {
            asked,
            cluster: cluster.twin_of.unwrap_or(self.id()),
            leader,
            term: cluster.term,
            index: Some(cluster.index),
            databases: Some(databases.collect()),
        })
    }

    fn leader(&self) -> Result<String> {
        let port = self.world.state().clusters.get(&self.id()).map_or(0, |it| it.port);
        Ok(format!("leader:900{port}"))
    }

    fn members(&self) -> Result<Vec<String>> {
        Ok(vec![self.leader()?])
    }

    fn recovered_from(&self) -> Result<BTreeMap<ClusterId, Option<LogEnd>>> {
        Ok(self.world.state().running(self.id())?.recovered_from.clone())
    }

    fn hold(&self, pinned: ClusterId) -> Result<Hold> {
        let mut state = self.world.state();
        let asked = state.pass(1);
        state.running(pinned)?;
        let cluster = state.clusters.get_mut(&pinned).unwrap();
        if cluster.fails_holds {
            return Err(Failure::new("no room for a hold"));
        }
        cluster.holds.insert(cluster.index, cluster.databases.clone());
        Ok(Hold::new(cluster.index, asked, None))
    }

    fn read(
        &self,
        pinned: ClusterId,
        name: &str,
        since: Option<Version>,
        at: Option<u64>,
        take: Take<'_>,
        _: Progress<'_>,
    ) -> Result<Reading> {
        let mut state = self.world.state();
        let asked = state.pass(1);
        let cluster = state.running(self.id())?;
        if pinned != cluster.twin_of.unwrap_or(self.id()) {
            return Err(Failure::new("another cluster answers"));
        }
        let databases = at.map_or(Some(&cluster.databases), |at| cluster.holds.get(&at));
        let databases = databases.ok_or_else(|| Failure::new("the hold is lost"))?;
        let (database, index) = (databases.get(name).copied(), at.unwrap_or(cluster.index));
        let answered = state.pass(1);
        let read = Stored {
            cluster: self.id(),
            database: name.to_owned(),
            value: database.map(|database| database.value),
            at: answered.steady,
            shown: answered.wall.0 as i64,
            has_failed: false,
        };
        state.last_reads.insert(thread::current().id(), read);
        let image = database.and_then(|database| state.images.get(&database.value).cloned());
        drop(state);
        let lineage = database.map_or(0, |database| database.version.lineage);
        let known = since.filter(|since| since.lineage == lineage);
        let pages = database.map_or(0, |database| 2 + (database.value % 2) as u32);
        let pages = image.as_ref().map_or(pages, |image| (image.len() / PAGE) as u32);
        if let Some(image) = image {
            (image.chunks(PAGE).zip(1..)).try_for_each(|(page, number)| take(number, page))?;
        } else if let Some(database) = database.filter(|it| known.is_none_or(|known| known.index < it.version.index)) {
            let mut page = [0; PAGE];
            for number in 1..=pages {
                // Page 1 never changes.
                page[..8].copy_from_slice(&(database.value * u64::from(number - 1)).to_le_bytes());
                take(number, &page)?;
            }
        }
        Ok(Reading {
            version: Some(Version { lineage, index }),
            pages,
            is_complete: known.is_none(),
            is_empty: database.is_none(),
            asked,
            answered,
        })
    }
}

/// Returns pools without threads, whose queues `work` empties.
pub(super) fn pools() -> Pools {
    Pools {
        changes: Pool::new(0).unwrap(),
        first_copies: Pool::new(0).unwrap(),
        upkeep: Pool::new(0).unwrap(),
    }
}

pub(super) fn work(pools: &Pools) {
    while pools.first_copies.run_next() || pools.changes.run_next() || pools.upkeep.run_next() {}
}

pub(super) fn for_each_seed(test: fn(u64)) {
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("DQLITEPY_BACKUP_SEED", dqlitepy_random::chosen_seed(1));
    for seed in first..first + number("DQLITEPY_BACKUP_SEEDS", 2) {
        // Each seed has a thread, whose name a failed assertion shows.
        let run = std::thread::Builder::new()
            .name(format!("seed {seed}"))
            .spawn(move || test(seed));
        assert!(run.unwrap().join().is_ok(), "repeat with DQLITEPY_BACKUP_SEED={seed}");
    }
}
