//! Plants a wrongly applied entry in the follower on a writer's host, and checks that the writer commits nothing of it. Another
//! thread reads that follower's pages while the writer waits for the lock. The test tries every order of these events.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::*;
use crate::broken::Broken;
use crate::failure::{Attempt, Classified};
use crate::page_cache::Source;
use crate::pages::Position;
use crate::transport::Connection;
use crate::wire::{Request, Response};

/// The first bytes of the pages from 2 on.
type Content = [u8; 4];

/// The element of `Content` that each entry sets. The first entry has the log index 2.
const ENTRIES: [usize; 4] = [0, 1, 2, 1];
const LAST: usize = ENTRIES.len() + 1;

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    OtherValue,
    OtherPage,
    FurtherPage,
    Skipped,
}

#[derive(Clone, Copy, Debug)]
struct Plot {
    fault: Fault,
    /// The log indexes of the wrongly applied entry, of the writer's request and of its grant. Later entries are pending then.
    faulty: usize,
    asked: usize,
    granted: usize,
    /// Has a bit for each log index at which the other thread reads.
    reads: u32,
    leader_has_earlier_checksums: bool,
}

/// A member's content at each log index.
struct Member(Vec<Content>);

impl Member {
    fn new(fault: Fault, faulty: usize) -> Self {
        let mut versions = vec![[0; 4]; 2];
        for (index, place) in (2..).zip(ENTRIES) {
            let (mut next, value) = (versions[index - 1], index as u8);
            match if index == faulty { fault } else { Fault::None } {
                Fault::None => next[place] = value,
                Fault::OtherValue => next[place] = 99,
                Fault::OtherPage => next[3] = value,
                Fault::FurtherPage => (next[place], next[3]) = (value, value),
                Fault::Skipped => {}
            }
            versions.push(next);
        }
        Self(versions)
    }

    fn checksum(&self, index: usize) -> u64 {
        1 + u64::from(u32::from_le_bytes(self.0[index]))
    }

    fn page(&self, index: usize, number: u64) -> Page {
        let mut page = [0; PAGE_SIZE];
        match number {
            1 => Field::Size.set(&mut page, 5),
            _ => page[0] = self.0[index][number as usize - 2],
        }
        page
    }

    /// Returns the numbers and contents of the pages that have changed between two log indexes.
    fn changes(&self, since: usize, index: usize) -> Pages {
        let has_changed = |at: &usize| self.0[since..=index].windows(2).any(|it| it[0][*at] != it[1][*at]);
        let numbers = (0..4).filter(has_changed).map(|at| at as u64 + 2);
        numbers.map(|it| (it.to_le_bytes(), self.page(index, it))).unzip()
    }
}

type Pages = (Vec<[u8; 8]>, Vec<Page>);

struct World {
    plot: Plot,
    leader: Member,
    follower: Member,
    applied: AtomicUsize,
    cache: Mutex<Cache>,
    committed: Mutex<Vec<u8>>,
}

impl World {
    fn read_all<'a>(&'a self, snapshot: &mut Snapshot<&'a Self>) -> Content {
        snapshot.size(&self).unwrap();
        [2, 3, 4, 5].map(|number| {
            let mut first = [0];
            snapshot.read(&self, number, 0, &mut first).unwrap();
            first[0]
        })
    }

    fn apply_up_to(&self, last: usize) {
        for index in self.applied.load(Ordering::Relaxed) + 1..=last {
            self.applied.store(index, Ordering::Relaxed);
            if self.plot.reads & (1 << index) != 0 {
                self.read_all(&mut Snapshot::take(&self, None).unwrap());
            }
        }
    }

    /// Lets a writer copy what it reads into a page. Returns the leader's copy of that.
    fn write(&self) -> Vec<u8> {
        let mut writer = match self.plot.granted {
            LAST => Snapshot::take(&self, Some(Wait::default())).unwrap(),
            _ => Snapshot::take_behind(&self, Wait::default()).unwrap(),
        };
        let mut page = [0; PAGE_SIZE];
        page[..4].copy_from_slice(&self.read_all(&mut writer));
        writer.commit(&self, &[(2, &page)], 5).unwrap();
        self.committed.lock().unwrap()[..4].to_vec()
    }
}

impl<'a> Shared for &'a World {
    type Transport = Link<'a>;
    type Session = Box<PagedSession<Link<'a>>>;

    fn cache(&self) -> impl DerefMut<Target = Cache> {
        self.cache.lock().unwrap()
    }

    fn deadline(&self) -> Instant {
        Instant::now()
    }

    fn take_session(&self, _: Instant) -> Result<Self::Session> {
        PagedSession::new(Arc::new(*self), "test", &Arc::default()).map(Box::new)
    }

    fn renew(&self, _: &mut Self::Session) -> Result<()> {
        Ok(())
    }

    fn keep_session(&self, _: Self::Session) {}
}

/// A session and its connection. It reads from the follower, and writes through the leader.
struct Link<'a> {
    world: &'a World,
    is_on_copy: bool,
    has_lock: bool,
    changed: Pages,
    pending: Pages,
}

impl<'a> Link<'a> {
    fn member(&self) -> &'a Member {
        if self.is_on_copy {
            &self.world.follower
        } else {
            &self.world.leader
        }
    }

    fn describe(&mut self, since: usize, index: usize) -> Response<'_> {
        let member = self.member();
        let compares = since != 0 && (self.is_on_copy || self.world.plot.leader_has_earlier_checksums);
        self.changed = member.changes(if since == 0 { index } else { since }, index);
        Response::Version(Update {
            position: Position {
                cluster: 0,
                lineage: 1 + u64::from(self.is_on_copy),
                index: index as u64,
                term: 1,
                checksum: member.checksum(index),
            },
            last_change: (2..=index).rfind(|at| member.0[*at] != member.0[at - 1]).unwrap_or(1) as u64,
            changed: (since != 0).then_some(&self.changed.0[..]),
            pages: &self.changed.1,
            pending: (&self.pending.0, &self.pending.1),
            earlier_checksum: if compares { member.checksum(since) } else { 0 },
        })
    }
}

impl Connection for Link<'_> {
    fn call(&mut self, request: &Request<'_>, _: Instant) -> std::result::Result<Response<'_>, Broken> {
        let world = self.world;
        let applied = world.applied.load(Ordering::Relaxed);
        Ok(match *request {
            Request::Version { index, .. } => self.describe(index as usize, applied),
            Request::Lock { index, .. } | Request::LockBehind { index, .. } => {
                let granted = world.plot.granted.max(applied);
                world.apply_up_to(LAST);
                (self.has_lock, self.pending) = (true, world.leader.changes(granted, LAST));
                self.describe(index as usize, granted)
            }
            Request::Fetch { index, checksum, .. } if checksum != self.member().checksum(index as usize) => {
                Response::Failure { code: 4, message: b"" }
            }
            Request::Fetch {
                index, first, count, ..
            } => {
                let page = |number: u64| (number.to_le_bytes(), self.member().page(index as usize, number));
                self.changed = (first..first + count).map(page).unzip();
                Response::Pages {
                    numbers: &self.changed.0,
                    bytes: self.changed.1.as_flattened(),
                }
            }
            Request::CommitPages { pages, .. } => {
                *world.committed.lock().unwrap() = pages.to_vec();
                self.describe(0, LAST)
            }
            _ => unreachable!("{}", request.name()),
        })
    }

    fn cluster(&mut self, _: u64, _: Instant) -> std::result::Result<u64, Broken> {
        Ok(1)
    }

    fn note_version(&mut self, _: u64) {}

    fn unchanged_version(&self, _: bool) -> Option<u64> {
        None
    }

    fn wants_deltas(&self) -> bool {
        false
    }
}

struct Statement {
    may_change: bool,
}

impl Classified for Statement {
    fn may_change(&self) -> bool {
        self.may_change
    }
}

impl<'a> Transport for Link<'a> {
    type Conn = Self;
    type Connector = &'a World;
    type Reads = ();
    type Statement = Statement;

    fn new(world: Arc<&'a World>, _: &str, _: &Arc<()>) -> Self {
        Self {
            world: *world,
            is_on_copy: false,
            has_lock: false,
            changed: Pages::default(),
            pending: Pages::default(),
        }
    }

    fn statement(sql: &'static str) -> Option<Statement> {
        let may_change = !sql.starts_with("SELECT");
        Some(Statement { may_change })
    }

    fn as_read(_: &Statement) -> Statement {
        Statement { may_change: false }
    }

    fn watch(_: &mut Self, _: Instant) -> std::result::Result<(), Broken> {
        Ok(())
    }

    fn conn(&mut self) -> Attempt<&mut Self> {
        Ok(self)
    }

    fn announce_leases(&mut self, _: String) {}

    fn let_interrupted_writer_pass(&mut self, _: Instant) -> Attempt<()> {
        Ok(())
    }

    fn is_inside(&self) -> bool {
        self.has_lock
    }

    fn is_on_copy(&self) -> bool {
        self.is_on_copy
    }

    fn keeps_receipts(&self) -> bool {
        true
    }

    fn note_applied(&mut self, _: u64) {}

    fn roll_back(&mut self, _: Instant) {
        self.has_lock = false;
    }

    fn run(
        &mut self,
        statement: &Statement,
        at: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()> {
        match !statement.may_change && self.try_own_copy(statement, at, &mut attempt) {
            true => Ok(()),
            false => self.attempts(statement, at, attempt),
        }
    }

    fn attempts<T: Default>(
        &mut self,
        _: &Statement,
        _: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        self.is_on_copy = false;
        attempt(self).map_err(|_| Error::internal("the leader has refused a request"))
    }

    fn try_own_copy(&mut self, _: &Statement, _: Instant, attempt: &mut impl FnMut(&mut Self) -> Attempt<()>) -> bool {
        self.is_on_copy = true;
        attempt(self).is_ok()
    }
}

fn play(plot: Plot) {
    let world = World {
        plot,
        leader: Member::new(Fault::None, 0),
        follower: Member::new(plot.fault, plot.faulty),
        applied: AtomicUsize::new(1),
        cache: Mutex::default(),
        committed: Mutex::default(),
    };
    // The first answer of each node empties the cache, which would hide the fault.
    let mut link = Link::new(Arc::new(&world), "test", &Arc::default());
    if let Response::Version(mut update) = link.describe(0, 1) {
        update.position.cluster = 1;
        world
            .cache
            .lock()
            .unwrap()
            .learn(&State::default(), Source::Leader, &update);
    }
    world.read_all(&mut Snapshot::take(&&world, None).unwrap());
    world.apply_up_to(plot.asked);
    assert_eq!(world.write(), world.leader.0[LAST], "{plot:?}");
}

#[test]
fn a_writer_commits_nothing_of_a_wrongly_applied_entry() {
    use Fault::{FurtherPage, OtherPage, OtherValue, Skipped};
    let moments = (1..=LAST).flat_map(|asked| (asked..=LAST).map(move |granted| (asked, granted)));
    for (asked, granted) in moments {
        for fault in [OtherValue, OtherPage, FurtherPage, Skipped] {
            for (faulty, reads) in
                (2..=LAST).flat_map(|faulty| (0..1 << ENTRIES.len()).map(move |it| (faulty, it << 2)))
            {
                for leader_has_earlier_checksums in [true, false] {
                    play(Plot {
                        fault,
                        faulty,
                        asked,
                        granted,
                        reads,
                        leader_has_earlier_checksums,
                    });
                }
            }
        }
    }
}
