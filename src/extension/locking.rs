//! Decides whether a transaction takes the cluster's write lock together with its snapshot, and waits for that lock.
//!
//! SQLite asks for a read lock before the write lock, even for BEGIN IMMEDIATE. If a writer took its snapshot first, the snapshot
//! would be outdated after every wait for the write lock. So a statement that is expected to write takes the write lock as soon
//! as SQLite asks for the read lock. A statement that only reads must neither wait for the write lock nor hold it.
//!
//! Two guesses refine this. A transaction that reads first is expected to write if one with the same first statement has failed to
//! (`Openers`); its lock yields to other writers until it does write. And a connection that keeps reading an unchanged database is
//! expected to read again (`Locking::running`).

use std::cell::RefCell;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::database::{Database, Session, Snapshot};
use super::handover::Turn;
use super::host::{Host, Intent, Running};
use super::snapshot::{BUSY_SNAPSHOT, Shared};
use super::write_behind::WriteBehind;
use crate::db::polled_interrupts::wait_in_steps;
use crate::db::{ReadMode, Wait};
use crate::error::{Error, Kind, Result};

const BUSY: i32 = 5;
/// The minimum time that one request to the leader should wait for the write lock. `next_waits` adds up the short sleeps that
/// SQLite's busy handler requests until their sum reaches this value.
const SHORTEST_WAIT: Duration = Duration::from_millis(30);
/// Between two requests a writer is missing from the leader's queue for a round trip. So a request waits for so many round trips,
/// up to `LONGEST_WAIT`.
const ROUND_TRIPS_OF_WAIT: u32 = 25;
const LONGEST_WAIT: Duration = Duration::from_secs(1);
/// A request that is later than this has waited for a new leader, which does not count against the busy timeout.
const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(500);
/// If getting the write lock takes longer than this, other writers were probably queued for it.
const QUEUED: Duration = Duration::from_micros(200);
/// A transaction that may only read waits no longer for the write lock. Its own thread may be the holder.
const LONGEST_GUESSED_WAIT: Duration = Duration::from_secs(2);
/// So many transactions still search for their statement after a request to a node, and after meeting another writer.
const SEARCHES_AFTER_REQUEST: u32 = 8;
const SEARCHES_AFTER_WAIT: u32 = 1000;

/// The locking state of one connection.
pub(super) struct Locking {
    is_read_only: bool,
    reads_may_be_stale: bool,
    /// A checksum of the SQL text of the statement that began the current transaction, used to recognize a retry of that
    /// statement. None for a read-only statement in autocommit mode.
    opener: Option<u32>,
    /// When a transaction fails with BUSY_SNAPSHOT, this stores the checksum of the SQL statement that began it. If the same
    /// statement begins another transaction, that transaction counts as a retry and takes the write lock at its start.
    outrun: Option<u32>,
    /// The current transaction's `opener`, if that is among the process's `Openers` and SQLite has not asked to write yet.
    unproven: Option<u32>,
    /// The ticket of the current transaction's write lock in `GuessedLocks`.
    ticket: Option<u64>,
    /// The number of transactions until `running` stops searching.
    searches: u32,
    /// Whether the current transaction has begun without that search.
    presumes_read: bool,
    turn: Option<Turn>,
    patience: Patience,
    pub(super) behind: WriteBehind,
}

impl Locking {
    pub(super) fn new(read_mode: ReadMode, is_read_only: bool) -> Self {
        Self {
            is_read_only,
            reads_may_be_stale: matches!(read_mode, ReadMode::Bounded(_)),
            opener: None,
            outrun: None,
            unproven: None,
            ticket: None,
            searches: SEARCHES_AFTER_REQUEST,
            presumes_read: false,
            turn: None,
            patience: Patience::default(),
            behind: WriteBehind::default(),
        }
    }

    /// Returns the statement that begins a transaction, or None if it is presumed to read. The search visits all prepared
    /// statements, which can take longer than a cached read. A wrong guess costs nothing unless another writer is at work.
    pub(super) fn running<'a>(&mut self, host: &'a dyn Host) -> Option<Running<'a>> {
        // A stale snapshot would fail a writer that is alone, and an explicit transaction needs its `opener`.
        self.presumes_read = self.searches == 0
            && !self.reads_may_be_stale
            && !host.is_in_transaction()
            && host.declared_intent().is_none();
        self.searches = self.searches.saturating_sub(1);
        if self.presumes_read { None } else { host.running() }
    }

    pub(super) fn note_request(&mut self) {
        self.searches = self.searches.max(SEARCHES_AFTER_REQUEST);
    }

    /// Call it when SQLite asks for the write lock, even if the snapshot has it.
    pub(super) fn note_write(&mut self, database: &Database, snapshot: &mut Snapshot) -> Result<()> {
        self.unproven = None;
        self.note_request();
        match self.take_guessed_lock(database) {
            Some(holder) if holder.has_lock() => {
                let turn = database.handover().map(|it| it.announce_writer(database.name()));
                snapshot.claim(database, holder)?;
                self.turn = turn.filter(|_| snapshot.has_lock());
            }
            released => release_guessed(database, released),
        }
        Ok(())
    }

    /// Takes a snapshot with a guessed lock. No attempt begins after `limit`.
    fn guess(
        &mut self,
        database: &Database,
        host: &dyn Host,
        limit: Duration,
        thread: Option<ThreadId>,
    ) -> Result<Snapshot> {
        let release = |(snapshot, holder): (Snapshot, Session)| {
            release_guessed(database, Some(holder));
            snapshot.release(database);
        };
        let attempt = |wait| in_turn(database, wait, |wait| Snapshot::take_guessing(database, wait), release);
        // The turn ends here, because the host's writers must not wait for a reader after a restart of the node.
        let ((snapshot, holder), _) = self
            .patience
            .run(host, limit, attempt)
            .map_err(|error| match error.kind() {
                // A transaction that may not write can still read.
                Kind::Sql | Kind::LeaseLost => Error::sql(BUSY, error.message()),
                _ => error,
            })?;
        self.ticket = Some(database.guessed_locks.keep(holder, thread));
        Ok(snapshot)
    }

    fn take_guessed_lock(&mut self, database: &Database) -> Option<Session> {
        database.guessed_locks.take(self.ticket.take()?)
    }

    /// Takes the snapshot of a new transaction, with the write lock if the transaction is expected to write.
    pub(super) fn begin(
        &mut self,
        database: &Database,
        running: Option<Running<'_>>,
        intent: Intent,
        host: &dyn Host,
    ) -> Result<Snapshot> {
        let may_write = |running: &Running<'_>| running.can_write || host.is_in_transaction();
        self.opener = running.filter(may_write).map(Running::fingerprint);
        // Both the program and SQLite's busy handler retry with the same statement. Without this, writers on followers would starve.
        let is_retry = self.opener.is_some() && self.outrun.take() == self.opener;
        self.unproven = (self.opener).filter(|opener| {
            !self.is_read_only && host.is_in_transaction() && database.openers.lock().contains(*opener)
        });
        let mut with_lock = |wait: Wait| -> Result<Snapshot> {
            if !(wait.so_far + wait.more).is_zero() {
                self.behind.note_wait();
                self.searches = SEARCHES_AFTER_WAIT;
            }
            let behind = match running {
                Some(running) if intent == Intent::Write => self.behind.allows(database, running, host)?,
                _ => false,
            };
            let take = |wait| match behind {
                true => database.one_by_one(wait, |wait| Snapshot::take_behind(database, wait)),
                false => Snapshot::take(database, Some(wait)),
            };
            let (snapshot, turn) = in_turn(database, wait, take, |snapshot| snapshot.release(database))?;
            self.turn = turn;
            Ok(snapshot)
        };
        let hoped = match intent {
            _ if self.is_read_only => return Snapshot::take(database, None),
            Intent::Write => return self.patience.run(host, Duration::MAX, &mut with_lock),
            // The threads of a file system serve all of its connections.
            Intent::Guess => return self.guess(database, host, Duration::MAX, None),
            // This very statement has asked for the write lock before.
            _ if is_retry && !host.is_in_transaction() => self.patience.run(host, Duration::MAX, &mut with_lock),
            _ if is_retry || self.unproven.is_some() => {
                let limit = if is_retry { Duration::MAX } else { LONGEST_GUESSED_WAIT };
                self.guess(database, host, limit, Some(thread::current().id()))
            }
            // The lock brings the newest state, which a writer needs.
            Intent::Unknown | Intent::Vacuum if self.reads_may_be_stale => {
                Snapshot::take(database, Some(Wait::default())).map(|mut newest| {
                    newest.unlock(database);
                    newest
                })
            }
            _ => return Snapshot::take(database, None),
        };
        match hoped {
            Err(error) if error.sqlite_code() == BUSY => Snapshot::take(database, None),
            other => other,
        }
    }

    /// Upgrades a read transaction to a write transaction by taking the write lock. If that fails with BUSY_SNAPSHOT, later
    /// transactions with the same first statement take the lock at their start.
    pub(super) fn upgrade(&mut self, database: &Database, snapshot: &mut Snapshot, host: &dyn Host) -> Result<()> {
        let mut attempt = |wait: Wait| -> Result<()> {
            // It has had the lock, and lost it with the node.
            if self.turn.is_some() {
                return snapshot.lock(database, wait);
            }
            let snapshot = RefCell::new(&mut *snapshot);
            let take = |wait| snapshot.borrow_mut().lock(database, wait);
            ((), self.turn) = in_turn(database, wait, take, |()| snapshot.borrow_mut().unlock(database))?;
            Ok(())
        };
        let locked = match std::mem::take(&mut self.presumes_read) {
            // A wait would outdate the snapshot. SQLite calls the busy handler and begins again, as it does for a locked file.
            true => attempt(Wait::default()),
            false => self.patience.run(host, Duration::MAX, attempt),
        };
        locked.inspect_err(|error| {
            self.searches = SEARCHES_AFTER_WAIT;
            self.outrun = self.opener.filter(|_| error.sqlite_code() == BUSY_SNAPSHOT);
            if let Some(opener) = self.outrun.filter(|_| host.is_in_transaction()) {
                database.openers.lock().remember(opener);
            }
        })
    }

    /// Call it when a transaction ends. If it was expected to write and has not, the next one of its kind blocks nobody.
    pub(super) fn end(&mut self, database: &Database) {
        if let Some(opener) = self.unproven.take() {
            database.openers.lock().forget(opener);
        }
        release_guessed(database, self.take_guessed_lock(database));
    }

    /// Tells the other processes on this host that this connection's write transaction has ended (see `Turn`). Call it after
    /// releasing the write lock.
    pub(super) fn end_turn(&mut self) {
        self.turn = None;
    }
}

fn release_guessed(database: &Database, holder: Option<Session>) {
    if let Some(mut session) = holder {
        session.unlock(database.deadline());
        database.keep_session(session);
    }
}

/// Takes the write lock by calling `take`. Returns the result of `take`, and a guard that tells the other processes on this host
/// about the open write transaction. A transaction that lost the lock in a restart of the node has priority: if one is still
/// open, this function calls `release`, waits for that transaction to end, and retries.
fn in_turn<T>(
    database: &Database,
    mut wait: Wait,
    take: impl Fn(Wait) -> Result<T>,
    release: impl Fn(T),
) -> Result<(T, Option<Turn>)> {
    (database.guessed_locks).release_of_this_thread(|holder| holder.unlock(database.deadline()));
    let Some(handover) = database.handover() else {
        return Ok((take(wait)?, None));
    };
    let deadline = Instant::now() + wait.more;
    loop {
        // The holder of a lease claims no priority, because it would keep that against its successor if it froze.
        let turn = database
            .leases
            .is_none()
            .then(|| handover.announce_writer(database.name()));
        let taken = take(wait)?;
        match turn.map(Turn::confirm) {
            Some(Some(turn)) => return Ok((taken, Some(turn))),
            None if !handover.has_earlier_writer(database.name()) => return Ok((taken, None)),
            _ => release(taken),
        }
        let have_ended = |step| handover.wait_for_earlier_writers(database.name(), step).then_some(());
        if wait_in_steps(deadline, have_ended)?.is_none() {
            return Err(Error::sql(
                BUSY,
                "a writer that began before the node moved to another process has the lock",
            ));
        }
        wait.more = deadline.saturating_duration_since(Instant::now());
    }
}

/// The state of a connection's waits for the write lock, which predicts whether the next attempt will have to queue.
#[derive(Default)]
struct Patience {
    /// Whether the last write transaction had to wait for the write lock. If so, the next transaction asks the leader to wait for
    /// the lock right away, instead of first trying without waiting.
    expects_queue: bool,
    /// How much longer than its wait the last refused request has taken.
    round_trip: Duration,
}

impl Patience {
    fn step(&self) -> Duration {
        (self.round_trip * ROUND_TRIPS_OF_WAIT).clamp(SHORTEST_WAIT, LONGEST_WAIT)
    }

    /// Retries `attempt` while the write lock is busy. When SQLite's busy handler asks to sleep, the connection instead waits that
    /// long in the leader's lock queue. The application's busy timeout thus applies, and writers get the lock in arrival order.
    /// No attempt begins after `limit`.
    fn run<T>(&mut self, host: &dyn Host, limit: Duration, mut attempt: impl FnMut(Wait) -> Result<T>) -> Result<T> {
        let mut wait = Wait::default();
        if self.expects_queue {
            wait.more = next_waits(host, self.step()).unwrap_or_default();
        }
        let began = Instant::now();
        loop {
            let asked = Instant::now();
            match attempt(wait) {
                Err(error) if error.sqlite_code() == BUSY && began.elapsed() < limit => {
                    self.round_trip = asked.elapsed().saturating_sub(wait.more).min(LONGEST_ROUND_TRIP);
                    // The time on the network has used up some of the handler's next sleeps.
                    let sleeps = next_waits(host, self.round_trip + self.step()).ok_or(error)?;
                    wait = Wait {
                        so_far: wait.so_far + wait.more + self.round_trip,
                        more: sleeps.saturating_sub(self.round_trip),
                    }
                }
                result => {
                    self.expects_queue = !wait.more.is_zero() && began.elapsed() > QUEUED;
                    return result;
                }
            }
        }
    }
}

/// Returns the sum of the next sleeps that SQLite's busy handler requests, or None if the handler gives up. Summing saves round
/// trips to the leader, because the first sleeps are only 1, 2 and 5 ms.
fn next_waits(host: &dyn Host, wanted: Duration) -> Option<Duration> {
    let mut sum = host.next_wait()?;
    // A handler that has asked for no sleep has slept by itself.
    while !sum.is_zero() && sum < wanted {
        match host.next_wait() {
            Some(more) if !more.is_zero() => sum += more,
            _ => break,
        }
    }
    Some(sum)
}
