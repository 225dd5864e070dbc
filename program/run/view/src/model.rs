//! Compares views with a list of pages. A simulated SQLite and kernel make the calls, with all their caches.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dqlitepy_random::{Random, chosen_seeds};

use crate::view::{CHECKPOINT, FIRST_READER, SHARED_BYTE, WRITER};
use crate::wal::checksum;
use crate::{Database, Failure, Guesses, Lock, Notice, PAGE_SIZE, Result, Snapshot, Spool, View, WAL_HEADER};

const FRAME: u64 = PAGE_SIZE as u64 + 24;

/// Each page is filled with one byte.
#[derive(Clone, Default)]
struct State {
    version: u32,
    pages: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Begin,
    BeforeCommit,
    AfterCommit,
}

#[derive(Default)]
struct Cluster {
    state: State,
    writer: Option<usize>,
    fault: Option<Fault>,
    queued: usize,
    guesses: Guesses,
    guessed: usize,
    guess_wait: Duration,
}

struct Member {
    cluster: Rc<RefCell<Cluster>>,
    id: usize,
    snapshot: Option<State>,
    written: BTreeMap<u32, u8>,
}

impl Member {
    fn meet(&self, fault: Fault) -> Result<()> {
        let met = self.cluster.borrow_mut().fault.take_if(|it| *it == fault);
        met.map_or(Ok(()), |_| Err(Failure::Failed(String::new())))
    }

    fn follow(&mut self) -> Snapshot {
        let state = self.snapshot.insert(self.cluster.borrow().state.clone());
        Snapshot {
            version: state.version,
            pages: state.pages.len() as u32,
        }
    }
}

impl Database for Member {
    fn begin(&mut self, wait: Option<Duration>) -> Result<Snapshot> {
        self.meet(Fault::Begin)?;
        let snapshot = self.follow();
        self.cluster.borrow_mut().queued += usize::from(wait.is_some_and(|wait| !wait.is_zero()));
        wait.map_or(Ok(()), |_| self.lock()).map(|()| snapshot)
    }

    /// The lock yields at once.
    fn begin_guessing(&mut self, wait: Duration) -> Result<Snapshot> {
        self.cluster.borrow_mut().guess_wait = wait;
        self.cluster.borrow_mut().guessed += 1;
        self.begin(Some(Duration::ZERO)).inspect(|_| self.unlock())
    }

    fn lock(&mut self) -> Result<()> {
        let mut cluster = self.cluster.borrow_mut();
        if cluster.writer.is_some_and(|writer| writer != self.id) {
            return Err(Failure::Busy);
        }
        if cluster.state.version != self.snapshot.as_ref().unwrap().version {
            return Err(Failure::Outdated);
        }
        cluster.writer = Some(self.id);
        Ok(())
    }

    fn unlock(&mut self) {
        self.written.clear();
        self.cluster.borrow_mut().writer.take_if(|writer| *writer == self.id);
    }

    fn end(&mut self) {
        self.unlock();
        self.snapshot = None;
    }

    fn read(&mut self, first: u32, into: &mut [u8]) -> Result<()> {
        into[0] = self.snapshot.as_ref().unwrap().pages[first as usize - 1];
        Ok(())
    }

    fn write(&mut self, number: u32, page: &[u8]) -> Result<()> {
        self.written.insert(number, page[0]);
        Ok(())
    }

    fn commit(&mut self, pages: u32) -> Result<Option<Snapshot>> {
        assert_eq!(self.cluster.borrow().writer, Some(self.id));
        self.meet(Fault::BeforeCommit)?;
        let mut state = self.snapshot.clone().unwrap();
        state.version += 1;
        state.pages.resize(pages as usize, 0);
        self.written
            .iter()
            .for_each(|(number, byte)| state.pages[*number as usize - 1] = *byte);
        self.cluster.borrow_mut().state = state;
        self.unlock();
        self.meet(Fault::AfterCommit).map(|()| Some(self.follow()))
    }

    fn set_exclusive(&mut self, _: bool) -> Result<()> {
        Ok(())
    }
}

impl Spool for Vec<u8> {
    fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        self.extend(vec![0; (at as usize + bytes.len()).saturating_sub(self.len())]);
        self[at as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, at: u64, into: &mut [u8]) -> Result<()> {
        into.copy_from_slice(&self[at as usize..][..into.len()]);
        Ok(())
    }

    fn clear(&mut self) {
        Self::clear(self);
    }
}

/// How a SQLite writes a frame.
#[derive(Clone, Copy, PartialEq)]
enum Style {
    HeaderFirst,
    WithoutChecksum,
    PageFirst,
    PageFirstWithoutChecksum,
    /// Changes the order between a spill and the commit.
    Unknown,
}

/// The counter, the number of frames and the size in the index's header.
type Header = [u32; 3];
const FIELDS: [usize; 3] = [8, 16, 20];

struct Sqlite {
    view: View<Member, Vec<u8>>,
    /// The kernel's: the index's first page, whether that is dirty, a write of it that is under way, and the file's pages.
    mapping: Vec<u8>,
    is_dirty: bool,
    writeback: Option<Vec<u8>>,
    file: BTreeMap<u32, u8>,
    /// SQLite's: the header of its cache, that cache, and each frame's page and checksum.
    header: Header,
    cache: BTreeMap<u32, u8>,
    frames: Vec<(u32, [u32; 2])>,
    /// What the open transaction has to read.
    expected: Option<Vec<u8>>,
}

impl Sqlite {
    fn open(cluster: &Rc<RefCell<Cluster>>, id: usize) -> Self {
        let member = Member {
            cluster: Rc::clone(cluster),
            id,
            snapshot: None,
            written: BTreeMap::new(),
        };
        let mut view = View::open(member, Vec::new()).unwrap();
        view.share_guesses(&cluster.borrow().guesses);
        view.lock(SHARED_BYTE, Lock::Shared)
            .and_then(|()| view.open_wal())
            .and_then(|()| view.open_index())
            .unwrap();
        let (mapping, file, cache) = (view.read_index(0, 136).unwrap(), BTreeMap::new(), BTreeMap::new());
        Self {
            view,
            mapping,
            is_dirty: false,
            writeback: None,
            file,
            header: [0; 3],
            cache,
            frames: Vec::new(),
            expected: None,
        }
    }

    fn lock(&mut self, byte: u64, lock: Lock) -> Result<()> {
        let result = self.view.lock_index(byte, lock);
        for notice in self.view.take_notices() {
            match notice {
                Notice::DropCache => self.file.clear(),
                Notice::Store { at, bytes } => self.mapping.write(at, &bytes)?,
            }
        }
        result
    }

    fn mapped(&self) -> Header {
        FIELDS.map(|at| u32::from_ne_bytes(*self.mapping[at..].first_chunk().unwrap()))
    }

    fn publish(&mut self, header: Header) {
        (self.header, self.is_dirty) = (header, true);
        for (at, value) in FIELDS.into_iter().zip(header) {
            self.mapping[at..][..4].copy_from_slice(&value.to_ne_bytes());
        }
    }

    /// Takes one step towards evicting the index.
    fn reclaim(&mut self) {
        match self.writeback.take() {
            Some(bytes) => self.view.write_index(0, &bytes).unwrap(),
            None if std::mem::take(&mut self.is_dirty) => self.writeback = Some(self.mapping.clone()),
            None => self.mapping = self.view.read_index(0, 136).unwrap(),
        }
    }

    fn begin(&mut self) {
        for _ in 0..2 {
            if self.header != self.mapped() {
                (self.header, self.cache) = (self.mapped(), BTreeMap::new());
            }
            self.lock(FIRST_READER, Lock::Shared).unwrap();
            if self.header == self.mapped() {
                return self.frames.truncate(self.header[1] as usize);
            }
            self.end();
        }
        panic!("the reader starves");
    }

    fn end(&mut self) {
        self.expected = None;
        self.lock(FIRST_READER, Lock::None).unwrap();
    }

    fn page(&mut self, number: u32) -> Result<u8> {
        let frame = self.frames.iter().rposition(|frame| frame.0 == number);
        let byte = match (self.cache.get(&number), frame, self.file.get(&number)) {
            (Some(byte), ..) | (_, None, Some(byte)) => *byte,
            (_, Some(frame), _) => self.view.read_wal(WAL_HEADER + frame as u64 * FRAME + 24, 1)?[0],
            _ => {
                let bytes = self.view.read(u64::from(number - 1) * PAGE_SIZE as u64, 1)?;
                *self.file.entry(number).or_insert(bytes[0])
            }
        };
        Ok(*self.cache.entry(number).or_insert(byte))
    }

    fn read(&mut self) -> Result<Vec<u8>> {
        (1..=self.header[2]).map(|number| self.page(number)).collect()
    }

    fn append(&mut self, style: Style, number: u32, byte: u8, commit: u32) -> Result<()> {
        if self.frames.is_empty() {
            self.view.write_wal(
                0,
                &[0x377f_0682, 3_007_000, 4096, 0, 0, 0, 0, 0]
                    .map(u32::to_be_bytes)
                    .concat(),
            )?;
        }
        let (at, page) = (WAL_HEADER + self.frames.len() as u64 * FRAME, [byte; PAGE_SIZE]);
        let before = self.frames.last().map_or([0; 2], |frame| frame.1);
        let sum = match style {
            Style::WithoutChecksum | Style::PageFirstWithoutChecksum | Style::Unknown => [0; 2],
            _ => checksum(
                checksum(before, &[number, commit].map(u32::to_be_bytes).concat()),
                &page,
            ),
        };
        self.frames.push((number, sum));
        let header = [number, commit, 0, 0, sum[0], sum[1]].map(u32::to_be_bytes).concat();
        let mut writes = [(at, &header[..]), (at + 24, &page[..])];
        writes.rotate_left(usize::from(!matches!(
            style,
            Style::HeaderFirst | Style::WithoutChecksum
        )));
        writes
            .into_iter()
            .try_for_each(|(at, bytes)| self.view.write_wal(at, bytes))
    }

    /// Changes the database from `old` to `new`, after frames that ROLLBACK TO abandons.
    fn commit(&mut self, style: Style, old: &[u8], new: &[u8], random: &mut Random) -> Result<()> {
        let spill = if style == Style::Unknown {
            Style::HeaderFirst
        } else {
            style
        };
        (0..random.index(4)).try_for_each(|_| self.append(spill, 1, random.index(4) as u8, 0))?;
        self.frames.truncate(self.header[1] as usize);
        for at in (1..new.len()).filter(|at| old.get(*at) != new.get(*at)) {
            self.append(style, at as u32 + 1, new[at], 0)?;
        }
        self.append(style, 1, new[0], new.len() as u32)?;
        // Padding.
        (0..random.index(2)).try_for_each(|_| self.append(Style::HeaderFirst, 1, new[0], new.len() as u32))?;
        (0..random.index(2)).try_for_each(|_| self.view.sync_wal())?;
        self.publish([self.header[0] + 1, self.frames.len() as u32, new.len() as u32]);
        self.cache.clear();
        Ok(())
    }

    fn checkpoint(&mut self) {
        self.lock(CHECKPOINT, Lock::Exclusive).unwrap();
        let [counter, frames, pages] = self.mapped();
        for (frame, (number, _)) in (0..u64::from(frames)).zip(&self.frames) {
            self.view.write().unwrap();
            self.file.insert(
                *number,
                self.view.read_wal(WAL_HEADER + frame * FRAME + 24, 1).unwrap()[0],
            );
        }
        self.publish([counter, 0, pages]);
        self.lock(CHECKPOINT, Lock::None).unwrap();
    }
}

fn write(cluster: &Rc<RefCell<Cluster>>, sqlite: &mut Sqlite, old: &[u8], random: &mut Random) {
    if sqlite.lock(WRITER, Lock::Exclusive).is_err() || sqlite.header != sqlite.mapped() {
        sqlite.lock(WRITER, Lock::None).unwrap();
        return sqlite.end();
    }
    assert_eq!(cluster.borrow().state.pages, old, "a writer has an outdated snapshot");
    let new: Vec<u8> = (0..=random.index(5)).map(|_| random.index(4) as u8).collect();
    let style = [
        Style::HeaderFirst,
        Style::WithoutChecksum,
        Style::PageFirst,
        Style::PageFirstWithoutChecksum,
        Style::Unknown,
    ][random.index(5)];
    let fault = [Fault::BeforeCommit, Fault::AfterCommit].get(random.index(10)).copied();
    cluster.borrow_mut().fault = fault;
    let committed = sqlite
        .commit(style, old, &new, random)
        .and(sqlite.lock(WRITER, Lock::None));
    cluster.borrow_mut().fault = None;
    let now = cluster.borrow().state.pages.clone();
    if committed.is_ok() {
        assert_eq!(now, new, "an acknowledged commit is missing");
        sqlite.expected = Some(new);
        return;
    }
    assert!(fault.is_some() || style == Style::Unknown, "{committed:?}");
    assert!(
        fault.is_none() || style == Style::Unknown || sqlite.view.read(0, 1).is_ok(),
        "the rollback cannot read"
    );
    assert!(now == new || now == old, "a failed commit is torn");
    sqlite.end();
    if matches!(committed, Err(Failure::Fatal(_))) {
        *sqlite = Sqlite::open(cluster, 3 + random.index(1 << 30));
    }
}

#[test]
fn views_agree_with_a_list_of_pages() {
    for seed in chosen_seeds(0..100) {
        println!("seed {seed}");
        let (cluster, random) = (Rc::default(), &mut Random::new(seed));
        let mut all = [0, 1, 2].map(|id| Sqlite::open(&cluster, id));
        for _ in 0..500 {
            let sqlite = &mut all[random.index(3)];
            match (random.index(10), sqlite.expected.clone()) {
                (0..=2, _) => sqlite.reclaim(),
                (3, _) => sqlite.view.tick(),
                (4, None) => sqlite.checkpoint(),
                (5, None) => {
                    cluster.borrow_mut().fault = Some(Fault::Begin);
                    sqlite.begin();
                    assert!(sqlite.read().is_err(), "a read without a snapshot succeeds");
                    sqlite.end();
                }
                (6, None) if sqlite.lock(WRITER, Lock::Exclusive).is_ok() => {
                    sqlite.begin();
                    let old = sqlite.read().unwrap();
                    write(&cluster, sqlite, &old, random);
                }
                (_, None) => {
                    sqlite.begin();
                    sqlite.expected = Some(cluster.borrow().state.pages.clone());
                }
                (4..=6, Some(old)) => write(&cluster, sqlite, &old, random),
                (_, Some(_)) => sqlite.end(),
            }
            if let Some(expected) = sqlite.expected.clone() {
                assert_eq!(sqlite.read(), Ok(expected));
            }
        }
    }
}

#[test]
fn a_retry_queues_and_a_reader_gives_the_lock_back() {
    let cluster = Rc::default();
    let [mut first, mut second] = [0, 1].map(|id| Sqlite::open(&cluster, id));
    first.begin();
    first.lock(WRITER, Lock::Exclusive).unwrap();
    second.begin();
    assert_eq!(second.lock(WRITER, Lock::Exclusive), Err(Failure::Busy));
    second.end();
    first.lock(WRITER, Lock::None).unwrap();
    second.begin();
    assert_eq!((cluster.borrow().queued, cluster.borrow().writer), (1, Some(1)));
    (0..2).for_each(|_| second.view.tick());
    assert_eq!(cluster.borrow().writer, None);
}

#[test]
fn retries_stop_queueing_until_another_writer_commits() {
    for reads_first in [true, false] {
        let cluster: Rc<RefCell<Cluster>> = Rc::default();
        let mut sqlite = Sqlite::open(&cluster, 0);
        cluster.borrow_mut().writer = Some(1);
        for expected in [3, 6] {
            for _ in 0..1000 {
                if reads_first {
                    sqlite.begin();
                }
                assert_eq!(sqlite.lock(WRITER, Lock::Exclusive), Err(Failure::Busy));
                sqlite.end();
            }
            assert_eq!(cluster.borrow().queued, expected);
            cluster.borrow_mut().state.version += 1;
        }
    }
}

/// Runs a transaction, and returns whether it has guessed.
fn transact(cluster: &RefCell<Cluster>, sqlite: &mut Sqlite, writes: bool) -> bool {
    sqlite.begin();
    if writes && sqlite.lock(WRITER, Lock::Exclusive).is_ok() {
        sqlite.lock(WRITER, Lock::None).unwrap();
    }
    sqlite.end();
    std::mem::take(&mut cluster.borrow_mut().guessed) > 0
}

/// The same on a new connection, which first reads its schema.
fn request(cluster: &Rc<RefCell<Cluster>>, writes: bool) -> bool {
    let mut sqlite = Sqlite::open(cluster, 0);
    assert!(!transact(cluster, &mut sqlite, false));
    let has_guessed = transact(cluster, &mut sqlite, writes);
    sqlite.view.lock(0, Lock::None).unwrap();
    has_guessed
}

#[test]
fn connections_guess_after_a_failure_while_enough_of_them_write() {
    let cluster = Rc::default();
    assert!(!request(&cluster, true));
    cluster.borrow_mut().writer = Some(1);
    // A wrong guess that has waited in vain is forgotten.
    assert_eq!(
        [true, true, false, false, true].map(|writes| request(&cluster, writes)),
        [false, true, true, false, false]
    );
    cluster.borrow_mut().writer = None;
    assert!((1..=40).all(|number| request(&cluster, number % 4 == 0)));
    assert_eq!((0..40).filter(|_| request(&cluster, false)).count(), 8);
}

#[test]
fn a_guess_waits_long_only_after_several_right_ones() {
    let cluster = Rc::<RefCell<Cluster>>::default();
    cluster.borrow_mut().writer = Some(1);
    request(&cluster, true);
    cluster.borrow_mut().writer = None;
    let waits = [true, true, true, true, false, true].map(|writes| {
        assert!(request(&cluster, writes));
        cluster.borrow().guess_wait.as_millis()
    });
    assert_eq!(waits, [250, 500, 1000, 2000, 2000, 250]);
}

#[test]
fn only_a_refusal_without_a_prompt_retry_causes_guesses() {
    for (ticks, guesses) in [(1, false), (2, true)] {
        let cluster = Rc::default();
        let mut sqlite = Sqlite::open(&cluster, 0);
        transact(&cluster, &mut sqlite, true);
        cluster.borrow_mut().writer = Some(1);
        transact(&cluster, &mut sqlite, true);
        cluster.borrow_mut().writer = None;
        (0..ticks).for_each(|_| sqlite.view.tick());
        assert!((0..3).all(|_| transact(&cluster, &mut sqlite, true) == guesses));
        cluster.borrow_mut().writer = Some(1);
        assert_eq!(
            [(); 3].map(|()| transact(&cluster, &mut sqlite, true)),
            [guesses, false, false]
        );
    }
}

#[test]
fn unknown_writes_fail_and_commit_nothing() {
    for (at, length) in [
        (0, 32),
        (8, 4),
        (WAL_HEADER + 100, 8),
        (WAL_HEADER + 5 * FRAME, 24),
        (WAL_HEADER, 2 * FRAME),
    ] {
        let cluster = Rc::default();
        let mut sqlite = Sqlite::open(&cluster, 0);
        sqlite.begin();
        sqlite.lock(WRITER, Lock::Exclusive).unwrap();
        sqlite.append(Style::HeaderFirst, 2, 1, 0).unwrap();
        assert!(matches!(sqlite.view.write(), Err(Failure::Refused(_))));
        assert!(matches!(
            sqlite.view.write_wal(at, &vec![1; length as usize]),
            Err(Failure::Refused(_))
        ));
        assert!(sqlite.append(Style::HeaderFirst, 1, 1, 2).is_err());
        assert_eq!(cluster.borrow().state.version, 0);
    }
}

#[test]
fn an_exclusive_connection_keeps_the_lock_or_dies() {
    let cluster = Rc::default();
    let mut sqlite = Sqlite::open(&cluster, 0);
    sqlite.begin();
    sqlite.view.lock(SHARED_BYTE, Lock::Exclusive).unwrap();
    sqlite.end();
    sqlite.append(Style::PageFirstWithoutChecksum, 1, 7, 1).unwrap();
    assert_eq!(
        (cluster.borrow().state.pages.clone(), cluster.borrow().writer),
        (vec![7], Some(0))
    );
    cluster.borrow_mut().state.version += 1;
    assert!(matches!(sqlite.view.renew_exclusive(), Err(Failure::Fatal(_))));
}
