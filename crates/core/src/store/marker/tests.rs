//! Checks the marks against full copies of two databases. Unlike the simulator, this model has every kind of entry, and readers that
//! look in the middle of the node's turn.

use std::sync::atomic::Ordering::SeqCst;

use dqlitepy_random::{Random, chosen_seeds};

use super::*;
use crate::pages::{FRAMES, LAST_PART, PAGE_SIZE, PART, Seen, SharedState};
use crate::variation::{LEFT_OUT, LOWERED};

const NAMES: [&[u8; 8]; 2] = [b"first\0\0\0", b"second\0\0"];
const PAGES: usize = 12;
const LARGE: usize = 6;

/// A stamp for each page number, with 0 beyond the end. That of page 1 is the schema's cookie.
type Database = [u32; PAGES + 1];

#[derive(Clone, Default)]
struct Entry {
    term: u64,
    /// None if a snapshot has taken its place, and empty for a barrier.
    bytes: Option<Vec<u8>>,
    after: [Database; 2],
}

fn size_of(database: &Database) -> usize {
    database.iter().rposition(|stamp| *stamp != 0).unwrap_or(0)
}

fn encode(kind: u8, name: &[u8; 8], numbers: &[usize], after: &Database) -> Vec<u8> {
    let size = size_of(after) as u64;
    let head = [0, size | 1 << 32, numbers.len() as u64 | (PAGE_SIZE as u64) << 32];
    let mut bytes = [[1, kind, 0, 0, 0, 0, 0, 0], *name].concat();
    let words = head.into_iter().chain(numbers.iter().map(|number| *number as u64));
    bytes.extend(words.flat_map(u64::to_le_bytes));
    for number in numbers {
        let mut page = [0; PAGE_SIZE];
        Field::SchemaVersion.set(&mut page, after[*number]);
        Field::Size.set(&mut page, size as u32);
        Field::FreePages.set(&mut page, after[2]);
        bytes.extend(page);
    }
    bytes
}

/// A leader and one follower. The position in a log is the index.
#[derive(Default)]
struct World {
    random: Random,
    now: u64,
    term: u64,
    leader: Vec<Entry>,
    committed: usize,
    log: Vec<Entry>,
    applied: usize,
    lease_until: u64,
    granted: usize,
    state: SharedState,
    pages: Box<PendingPages>,
    marker: Marker,
    stale_reads: usize,
    /// The reads that have counted beside a pending entry, and beside one that has grown their database.
    passed: [usize; 2],
}

impl World {
    fn run(seed: u64) -> Self {
        LOWERED.set(vec![(MOST_PAGES, LARGE)]);
        let first = Entry {
            term: 1,
            after: [std::array::from_fn(|number| (1..=8).contains(&number).into()); 2],
            ..Entry::default()
        };
        let mut world = Self {
            random: Random::new(seed),
            term: 1,
            leader: vec![first.clone(); 2],
            committed: 1,
            log: vec![first; 2],
            applied: 1,
            ..Self::default()
        };
        world.state.owner.store(1, SeqCst);
        (0..1000).for_each(|_| world.step());
        world
    }

    fn step(&mut self) {
        self.now += 1;
        match self.random.below(100) {
            0..15 => self.submit(),
            15..40 => self.commit(),
            40..45 if self.now >= self.lease_until => {
                self.term += 1;
                let kept = self.committed + 1 + self.random.index(self.leader.len() - self.committed);
                self.leader.truncate(kept);
            }
            _ => self.turn(),
        }
        (0..3).for_each(|_| self.read());
    }

    fn submit(&mut self) {
        let (stamp, which) = (self.random.unique() as u32, self.random.index(2));
        let before = self.leader[self.leader.len() - 1].after;
        let mut after = before;
        let (database, size) = (&mut after[which], size_of(&before[which]));
        let mut written = vec![2 + self.random.index(size.max(2) - 1)];
        match self.random.below(20) {
            _ if size < 2 => written = (1..=3).collect(),
            0 => written = vec![1],
            1 => written = (2..=size).collect(),
            2 => {
                let kept = self.random.index(size);
                database[kept + 1..].fill(0);
                written.clear();
            }
            3..8 if size < PAGES => written.push(size + 1),
            _ => {}
        }
        written.iter().for_each(|number| database[*number] = stamp);
        if size_of(database) != size && !written.contains(&1) {
            written.insert(0, 1);
        }
        let mut push = |bytes, after| {
            let term = self.term;
            self.leader.push(Entry { term, bytes, after });
        };
        let command = |kind, numbers| Some(encode(kind, NAMES[which], numbers, &after[which]));
        match self.random.below(40) {
            0 => push(None, after),
            1 => push(Some(vec![1, 99]), after),
            2 => push(Some(Vec::new()), before),
            3 | 4 => {
                push(command(PART, &written), before);
                push(command(LAST_PART, &[]), after);
            }
            _ => push(command(FRAMES, &written), after),
        }
    }

    fn matched(&self) -> usize {
        let pairs = self.log.iter().zip(&self.leader);
        pairs.take_while(|(own, other)| own.term == other.term).count() - 1
    }

    fn commit(&mut self) {
        let most = match self.now < self.lease_until {
            true => self.matched(),
            false => self.leader.len() - 1,
        };
        self.committed = self.committed.max(most.min(self.committed + 2));
    }

    fn turn(&mut self) {
        self.state.withdraw();
        for _ in 0..=self.random.below(3) {
            let matched = self.matched();
            match self.random.below(40) {
                0..16 if matched + 1 < self.leader.len() => {
                    self.log.truncate(matched + 1);
                    self.log.push(self.leader[matched + 1].clone());
                }
                16..24 => self.applied = (self.applied + 1).min(matched).min(self.committed),
                24 => (self.lease_until, self.granted) = (self.now + 30, self.committed),
                25..30 => self.commit(),
                _ => self.read(),
            }
        }
        let backlog = Backlog {
            applied: self.applied as u64,
            last: self.log.len() as u64 - 1,
            lease_until: if self.now < self.lease_until {
                self.lease_until
            } else {
                0
            },
            granted: self.granted as u64,
        };
        self.marker.publish(&self.pages, backlog, |index| {
            let Some(entry) = self.log.get(index as usize) else {
                return (0, Logged::Missing);
            };
            match entry.bytes.as_deref() {
                None => (entry.term, Logged::Missing),
                Some([]) => (entry.term, Logged::NoCommand),
                Some(bytes) => (entry.term, Logged::Command(bytes)),
            }
        });
        self.state.publish(backlog.applied, 0, 0);
    }

    fn read(&mut self) {
        let which = self.random.index(2);
        let database = DatabaseKey::of(NAMES[which].split(|byte| *byte == 0).next().unwrap());
        let Seen::Current(pending) = self.pages.look(&self.state, database, self.now) else {
            return;
        };
        let index = self.applied.saturating_sub(self.random.index(5) / 4);
        let seen = &self.log[index].after[which];
        let number = 1 + self.random.index(size_of(seen).max(1));
        if self.pages.spare(pending, index as u64, &[number as u32]) {
            let newest = &self.leader[self.committed].after[which];
            self.stale_reads += usize::from((seen[1], seen[number]) != (newest[1], newest[number]));
            let last = &self.log[self.log.len() - 1].after[which];
            self.passed[0] += usize::from(last != seen);
            self.passed[1] += usize::from(size_of(last) > size_of(seen));
        }
    }
}

#[test]
fn a_read_of_unmarked_pages_has_the_newest_data() {
    let mut passed = [0; 2];
    for seed in chosen_seeds(0..100) {
        let world = World::run(seed);
        assert_eq!(world.stale_reads, 0, "seed {seed}");
        passed = std::array::from_fn(|at| passed[at] + world.passed[at]);
    }
    assert!(passed[0] > 3000 && passed[1] > 300, "{passed:?}");
}

#[test]
fn the_model_finds_the_removal_of_each_rule() {
    let sources = [include_str!("../marker.rs"), include_str!("../../pages/pending.rs")].concat();
    for rule in sources.split("keeps(\"").skip(1).filter_map(|it| it.split('"').next()) {
        LEFT_OUT.set(String::leak(rule.to_owned()));
        let found = chosen_seeds(0..5000).find(|seed| World::run(*seed).stale_reads > 0);
        println!("{rule}: {found:?}");
        assert!(found.is_some(), "{rule}");
    }
}
