//! Runs raft's requests in random order on a disk that refuses some. After each change of the disk, a start from what a kill and
//! a power loss would leave is compared with a model. DQLITEPY_TEST_LOG_SEEDS=FIRST..END chooses other seeds.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::mem::take;
use std::sync::Arc;

use dqlitepy_random::seeds_in;

use super::entries::{CHANGE, COMMAND, LogEntry, word};
use super::simulated::{FAILED, Image, Process, Random, SimulatedDisk, Snapshot};
use super::{Append, Disk, Files, Job, Loaded, LogStore, Queue, Step, Trailing};
use crate::variation::LEFT_OUT;
use formats::Switching;

const BARRIER: u8 = 2;
/// A member list without members. Its first word is 1, like the id of the first entry.
const MEMBERS: [u8; 16] = 1_u128.to_le_bytes();

type Verdict<T = ()> = Result<T, String>;

macro_rules! require {
    ($holds:expr) => {
        $holds.then_some(()).ok_or(stringify!($holds))?
    };
}

mod formats;
mod pairs;

/// An entry's data begins with its id, which is its place in `World::issued`.
#[derive(Clone, Default)]
struct Entry {
    term: u64,
    index: u64,
    previous: usize,
    data: Vec<u8>,
}

impl Entry {
    fn kind(&self) -> u8 {
        if self.data.len() > crate::pages::PAGE_SIZE {
            COMMAND
        } else {
            BARRIER
        }
    }
}

struct Request(Vec<(usize, Entry)>);

impl Append for Request {
    fn entries(&self) -> impl Iterator<Item = LogEntry<'_>> {
        self.0.iter().map(|(_, it)| LogEntry {
            term: it.term,
            kind: it.kind(),
            data: &it.data,
        })
    }
}

struct World {
    random: Random,
    disk: SimulatedDisk,
    issued: Vec<Entry>,
    /// The ids in raft's log, by index.
    log: BTreeMap<u64, usize>,
    acknowledged: u64,
    committed: u64,
    snapshot: u64,
    snapshots: u64,
    /// The last entry of the snapshot that is being stored, and whether it is the leader's.
    storing: Option<(usize, bool)>,
    appending: usize,
    term: u64,
    /// The last term and vote that was stored, and the attempts since.
    votes: Vec<(u64, u64)>,
    /// The images after the changes of the last step.
    recent: Vec<Image>,
    starts: u64,
    /// None if the log stays plain.
    switching: Option<Switching>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::at(seed << 32);
        let disk = SimulatedDisk::new(Image::default(), 2048 << random.below(3), random.fork());
        LogStore::new(Arc::new(disk.clone())).found(&MEMBERS).unwrap();
        disk.state.lock().history = Some(Vec::new());
        let first = Entry {
            term: 1,
            index: 1,
            previous: 0,
            data: MEMBERS.to_vec(),
        };
        Self {
            random,
            disk,
            issued: vec![Entry::default(), first],
            log: [(1, 1)].into(),
            acknowledged: 1,
            committed: 1,
            snapshot: 0,
            snapshots: 0,
            storing: None,
            appending: 0,
            term: 1,
            votes: vec![(1, 0)],
            recent: Vec::new(),
            starts: 0,
            switching: None,
        }
    }

    fn last(&self) -> u64 {
        *self.log.last_key_value().unwrap().0
    }

    fn is_installing(&self) -> bool {
        matches!(self.storing, Some((_, true)))
    }

    fn trailing(&mut self) -> Trailing {
        match self.random.chance(500) {
            true => Trailing::Entries(self.random.below(20)),
            false => Trailing::Bytes(self.random.below(4000)),
        }
    }

    /// Checks what a start has loaded, and returns its ids.
    fn compare(&self, disk: &SimulatedDisk, loaded: &Loaded) -> Verdict<BTreeMap<u64, usize>> {
        let (start, mut found) = (&loaded.start, BTreeMap::new());
        let mut add = |index: u64, term: u64, data: &[u8]| -> Verdict {
            let id = word(data, 0).unwrap_or(0) as usize;
            require!(
                self.issued
                    .get(id)
                    .is_some_and(|it| (it.index, it.term, &it.data[..]) == (index, term, data))
            );
            require!(
                found
                    .get(&(index - 1))
                    .is_none_or(|before| *before == self.issued[id].previous)
            );
            require!(found.insert(index, id).is_none_or(|of_snapshot| of_snapshot == id));
            Ok(())
        };
        if let Some(snapshot) = &start.snapshot {
            add(snapshot.index, snapshot.term, &disk.read(&snapshot.name).unwrap())?;
        }
        for (index, entry) in (start.first_index..).zip(loaded.entries()) {
            add(index, entry.term, entry.data)?;
            require!(index == 1 || entry.kind == self.issued[word(entry.data, 0).unwrap() as usize].kind());
        }
        let snapshot = start.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        require!(snapshot >= self.snapshot && start.first_index <= snapshot + 1);
        require!(found.keys().next_back() == Some(&(start.next_index - 1)));
        require!(self.votes.contains(&(start.vote.term, start.vote.voted_for)));
        let is_installed = found.get(&snapshot).is_some_and(|id| self.storing == Some((*id, true)));
        require!(is_installed || (snapshot..=self.acknowledged).all(|index| found.get(&index) == self.log.get(&index)));
        self.switching.as_ref().map_or(Ok(()), |it| it.check(disk))?;
        Ok(found)
    }

    /// Crashes after each change since the last call, and now.
    fn check_crashes(&mut self) -> Verdict {
        let mut images = self.disk.state.lock().history.replace(Vec::new()).unwrap();
        let changes = images.len();
        images.push(self.disk.state.lock().image.clone());
        for (at, image) in images.iter().enumerate() {
            let killed = (at < changes).then(|| image.clone());
            for left in killed.into_iter().chain([image.after_power_loss(&mut self.random)]) {
                let (disk, trailing) = (
                    SimulatedDisk::new(left, self.disk.segment_size(), Random::at(0)),
                    self.trailing(),
                );
                let loaded = LogStore::new(Arc::new(disk.clone())).load(|_| trailing, 0);
                let verdict = loaded
                    .map_err(|error| error.to_string())
                    .and_then(|it| self.compare(&disk, &it));
                verdict.map_err(|error| format!("{error} in {:?}", disk.list().unwrap()))?;
                self.starts += 1;
            }
        }
        self.recent = images;
        Ok(())
    }

    /// Returns None if the disk refuses the start or the process ends amid it.
    fn start(&mut self) -> Verdict<Option<Process<Request>>> {
        let trailing = self.trailing();
        let wish = self.switching.as_mut().and_then(|it| it.wish(&mut self.random));
        let started = Process::start(&self.disk, trailing, wish, self.random.fork());
        self.check_crashes()?;
        let (process, loaded) = match started {
            Err(error) if error.kind() != ErrorKind::StorageFull => return Err(error.to_string()),
            Ok(started) if self.random.chance(850) => started,
            _ => return Ok(None),
        };
        if let Some(switching) = &mut self.switching {
            switching.is_marked = wish.or(Some(loaded.start.is_marked));
        }
        self.log = self.compare(&self.disk, &loaded)?;
        self.snapshot = loaded.start.snapshot.map_or(0, |snapshot| snapshot.index);
        (self.acknowledged, self.committed) = (self.last(), self.committed.max(self.snapshot));
        (self.storing, self.appending, self.term) = (None, 0, self.term + 1);
        self.votes = vec![(loaded.start.vote.term, loaded.start.vote.voted_for)];
        self.check_crashes().map(|()| Some(process))
    }

    fn issue(&mut self, index: u64, previous: usize) -> usize {
        let (id, most) = (self.issued.len(), [4, 4, 100, 400][self.random.below(4) as usize]);
        let mut data = vec![[0, 0x77, 0x99][id % 3]; 8 + 8 * self.random.below(most) as usize];
        if let Some(switching) = &mut self.switching
            && self.random.chance(700)
        {
            data = switching.command(&mut self.random);
        }
        data[..8].copy_from_slice(&(id as u64).to_le_bytes());
        self.issued.push(Entry {
            term: self.term,
            index,
            previous,
            data,
        });
        id
    }

    fn append(&mut self, process: &mut Process<Request>) -> Verdict {
        require!(process.queue.next_index() == self.last() + 1);
        let mut entries = Vec::new();
        for _ in 0..=self.random.below(3) {
            let id = self.issue(self.last() + 1, self.log[&self.last()]);
            self.log.insert(self.last() + 1, id);
            entries.push((id, self.issued[id].clone()));
        }
        self.appending += 1;
        process
            .queue
            .append(Request(entries))
            .map_err(|error| error.to_string())
    }

    fn forget_from(&mut self, index: u64) {
        self.log.retain(|at, _| *at < index);
        (self.acknowledged, self.term) = (self.acknowledged.min(index - 1), self.term + 1);
    }

    fn put(&mut self, process: &mut Process<Request>, id: usize, trailing: u64) {
        let Entry { term, index, data, .. } = self.issued[id].clone();
        (self.storing, self.snapshots) = (Some((id, trailing == 0)), self.snapshots + 1);
        let configuration = MEMBERS.to_vec();
        process.put(Snapshot {
            term,
            index,
            id: self.snapshots,
            trailing,
            configuration,
            configuration_index: 1,
            data,
        });
    }

    fn vote(&mut self, store: &LogStore) -> Verdict {
        let (term, candidate) = self.votes[0];
        let vote = if candidate == 0 { (term, 7) } else { (term + 1, 0) };
        self.votes.push(vote);
        let stored = if candidate == 0 {
            store.set_vote(7)
        } else {
            store.set_term(term + 1)
        };
        self.check_crashes()?;
        // Sometimes the result is ignored, so that the process can end amid the call.
        if stored.is_ok() && self.random.chance(800) {
            self.votes = vec![vote];
            return self.check_crashes();
        }
        Ok(())
    }

    fn request(&mut self, process: &mut Process<Request>) -> Verdict {
        let uncommitted = self.last() - self.committed;
        match self.random.below(20) {
            0..3 if uncommitted > 0 => {
                let index = self.last() - self.random.below(uncommitted);
                process.queue.truncate(index)?;
                self.forget_from(index);
            }
            3..6 if self.storing.is_none() => {
                self.committed += self.random.below(self.acknowledged - self.committed + 1);
                let trailing = 1 + self.random.below(6);
                self.put(process, self.log[&self.committed], trailing);
            }
            6 if self.storing.is_none() => {
                self.term += 1;
                let index = self.committed + 1 + self.random.below(uncommitted + 3);
                let id = self.issue(index, 0);
                self.put(process, id, 0);
            }
            7 if self.storing.is_none() => {
                // The other members have committed an entry that this disk has refused.
                let id = self.issue(self.last() + 1, 0);
                self.put(process, id, 1);
                // Until the snapshot has ended, no other entry may get that index.
                while self.storing.is_some() && self.advance(process)? {}
            }
            8..10 => return self.vote(&process.store),
            _ => self.append(process)?,
        }
        Ok(())
    }

    /// Returns false if the node has failed.
    fn advance(&mut self, process: &mut Process<Request>) -> Verdict<bool> {
        let is_busy = process.begin_work()?;
        require!(is_busy || process.is_closed || (self.appending == 0 && self.storing.is_none()));
        match process.advance() {
            Ok(None) => {}
            Ok(Some(0)) => {
                let (id, is_installed) = self.storing.take().unwrap();
                self.snapshot = self.issued[id].index;
                if is_installed {
                    self.log = [(self.snapshot, id)].into();
                    (self.acknowledged, self.committed) = (self.snapshot, self.snapshot);
                }
            }
            Ok(Some(_)) if !self.is_installing() => self.storing = None,
            _ => process.is_closed = true,
        }
        while let Some((Request(entries), status)) = process.queue.take_ended() {
            self.appending -= 1;
            if status != 0 {
                self.forget_from(entries[0].1.index);
                require!(process.queue.append(Request(entries)).is_err());
            } else if let Some((_, last)) = entries.iter().rfind(|(id, it)| self.log.get(&it.index) == Some(id)) {
                self.acknowledged = last.index;
            }
        }
        self.check_crashes().map(|()| !process.is_closed)
    }

    fn live(&mut self) -> Verdict {
        let refusals = [0, 0, 20, 200][self.random.below(4) as usize];
        let mut state = self.disk.state.lock();
        (state.refusals, state.refuses_only_appends) = (refusals, refusals > 100);
        drop(state);
        let Some(mut process) = self.start()? else {
            return Ok(());
        };
        let pace = 100 + self.random.below(400);
        for _ in 0..self.random.below(150) {
            if self.random.chance(pace) && !self.is_installing() {
                self.request(&mut process)?;
            } else {
                self.advance(&mut process)?;
            }
            require!(!process.is_closed || refusals == 20);
            // Long jobs are the interesting moments for a crash.
            if process.is_closed || self.votes.len() > 1 || (self.recent.len() > 8 && self.random.chance(100)) {
                return Ok(());
            }
        }
        if self.random.chance(500) {
            process.store.cancel_snapshot();
            process.queue.close(FAILED);
            while self.advance(&mut process)? {}
            let is_open = |name: &String| name.starts_with("open-") && !name.starts_with(super::mark::MARK);
            require!(refusals > 0 || self.is_installing() || !self.disk.list().unwrap().iter().any(is_open));
        }
        Ok(())
    }
}

/// Returns the number of starts that were checked.
fn run(mut world: World) -> Verdict<u64> {
    for _ in 0..6 {
        world.live()?;
        let at = world.random.below(world.recent.len() as u64) as usize;
        let image = take(&mut world.recent[at]);
        world.disk.state.lock().image = match world.random.chance(500) {
            true => image.after_power_loss(&mut world.random),
            false => image,
        };
    }
    Ok(world.starts)
}

#[test]
fn a_crash_after_any_request_keeps_what_was_acknowledged() {
    let run = |seed| run(World::new(seed)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let starts: u64 = seeds_in("DQLITEPY_TEST_LOG_SEEDS", 0..10).map(run).sum();
    eprintln!("{starts} starts");
}

/// The safety rules, each with a seed that needs it. The seeds only save time.
const RULES: &[(&str, u64)] = &[
    ("compare_snapshot_term", 4),
    ("forget_before_snapshot", 7),
    ("forget_before_truncation", 0),
    ("manifest_before_token", 0),
    ("position_behind_snapshot", 75),
    ("remove_replaced_log", 146),
    ("snapshot_within_log", 1),
    ("sync_finished_file", 0),
    ("sync_finished_name", 2),
    ("sync_found_names", 443),
    ("sync_found_vote", 50),
    ("sync_manifest", 0),
    ("sync_new_file", 0),
    ("sync_new_name", 0),
    ("sync_prepared_file", 1),
    ("sync_prepared_name", 0),
    ("sync_refused_segment", 43),
    ("sync_replaced_end", 5),
    ("sync_replaced_log", 8),
    ("sync_truncation", 0),
    ("sync_vote", 0),
    ("write_after_change", 0),
    ("write_after_cut", 121),
];

#[test]
fn the_model_finds_each_planted_bug() {
    let is_missed = |(rule, first): &&(&'static str, u64)| {
        LEFT_OUT.set(rule);
        let found = (*first..first + 1000).find_map(|seed| Some((seed, run(World::new(seed)).err()?)));
        eprintln!("{rule}: {found:?}");
        found.is_none()
    };
    let missed: Vec<_> = RULES.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "{missed:?}");
}

/// Random lives rarely have both.
#[test]
fn a_kill_amid_a_write_and_a_power_loss_amid_the_next_start() {
    let run = |seed: u64, refusals: u64| -> Verdict {
        let mut world = World::new(seed);
        let Some(mut process) = world.start()? else {
            return Ok(());
        };
        world.append(&mut process)?;
        for _ in 0..2 + seed % 3 {
            world.advance(&mut process)?;
        }
        world.disk.state.lock().refusals = refusals;
        world.advance(&mut process)?;
        world.disk.state.lock().refusals = 0;
        world.disk.state.lock().image = take(&mut world.recent[0]);
        world.start().map(drop)
    };
    for (rule, refusals) in [("sync_found_segment", 0), ("repeat_last_write", 1000)] {
        LEFT_OUT.set(rule);
        let found = (0..3000).find(|seed| run(*seed, refusals).is_err()).expect(rule);
        LEFT_OUT.set("");
        (0..=found.max(60)).try_for_each(|seed| run(seed, refusals)).unwrap();
    }
}

#[test]
fn a_recovery_appends_its_members_in_a_new_term() {
    let disk = World::new(0).disk;
    let store = LogStore::new(Arc::new(disk.clone()));
    assert_eq!(store.found(&MEMBERS).unwrap_err().kind(), ErrorKind::AlreadyExists);
    let load = || store.load(|_| Trailing::Entries(0), 0).unwrap();
    let start = load().start;
    store.take_over(&start).unwrap();
    store.recover(&start, &MEMBERS).unwrap();
    let entries: Vec<_> = load().entries().map(|entry| (entry.term, entry.kind)).collect();
    assert_eq!((entries, load().start.vote.term), (vec![(1, CHANGE), (2, CHANGE)], 2));
}

#[test]
fn on_a_full_disk_an_append_waits_for_the_running_snapshot() {
    let mut queue = Queue::new(2, 512, 2048, false);
    let is_refused = |queue: &mut Queue<Request>| {
        assert!(matches!(queue.next_step(), Some(Step::Run(Job::Prepare(..)))));
        queue
            .job_ended(Job::Prepare(1, Err(ErrorKind::StorageFull)), FAILED)
            .unwrap();
        assert!(queue.next_step().is_none());
        queue.take_ended().is_some()
    };
    queue.snapshot(1, false);
    assert!(matches!(queue.next_step(), Some(Step::Run(Job::Snapshot))));
    queue.append(Request(vec![(2, Entry::default())])).unwrap();
    assert!(!is_refused(&mut queue));
    queue.job_ended(Job::Snapshot, 0).unwrap();
    assert!(is_refused(&mut queue));
}

#[test]
fn a_stray_segment_within_the_log_deletes_nothing() {
    let disk = World::new(0).disk;
    let (mut process, _) = Process::start(&disk, Trailing::Entries(0), None, Random::at(0)).unwrap();
    let entry = Entry {
        term: 1,
        ..Entry::default()
    };
    process.queue.append(Request(vec![(0, entry); 9])).unwrap();
    process.put(Snapshot {
        term: 1,
        index: 7,
        trailing: 7,
        configuration: MEMBERS.to_vec(),
        data: vec![1],
        ..Snapshot::default()
    });
    while process.begin_work().unwrap() {
        process.advance().unwrap();
    }
    disk.remove(".probe").unwrap();
    disk.remove("manifest").unwrap();
    for index in 3..10 {
        process.store.create_segment(index, 1, &MEMBERS).unwrap();
        let loaded = process.store.load(|_| Trailing::Entries(0), 0);
        assert_eq!(
            loaded.err().map(|it| it.kind()),
            Some(ErrorKind::InvalidData),
            "{index}"
        );
        disk.remove(&super::names::closed(index, index)).unwrap();
    }
}

#[test]
fn words_and_dates_are_not_names_of_the_node() {
    use super::names::{kind_of, meta, snapshots};
    for name in ["tmp-README", "snapshot-30-12-2026", "snapshot-12-30-2026"] {
        assert_eq!(kind_of(name), None, "{name}");
        assert!(snapshots(&[name.to_owned()]).is_empty(), "{name}");
    }
    let real = "snapshot-1-12-2026";
    assert_eq!(snapshots(&[real.to_owned(), meta(real)]), [((1, 12, 2026), real)]);
}

#[test]
fn a_segment_is_recognized_without_its_format_number() {
    let mut bytes = World::new(0).disk.read(&super::names::closed(1, 1)).unwrap();
    bytes[..8].fill(0xff);
    assert!(super::entries::begins_segment(&bytes));
    bytes[8] ^= 1;
    assert!(!super::entries::begins_segment(&bytes));
}
