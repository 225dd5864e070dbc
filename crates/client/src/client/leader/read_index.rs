//! Implements Raft's read index, which tells whether this node's replica is fresh enough for a read.
//!
//! The node asks the leader for its commit index with an INDEX request (a *question*). Once the node has applied that index, it
//! has every write that was acknowledged before the request. Concurrent reads share one request.

mod changes;
pub(in crate::client) mod feed;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::client::connection::Conn;
use crate::client::connection::interrupt::{Wake, WakeSlot};
use crate::client::connection::queries::unexpected;
use crate::client::replica::Replica;
use crate::error::{Error, Kind, Result};
use crate::freshness::{BootTime, CommitIndex, LatestBootTime, SharedProofs, behind};
use crate::limits;
use crate::net::Waker;
use crate::sys;
use crate::wire::{Request, Response};
use changes::{Feed, Feeds};

/// The error code of a FAILURE response from a node that is not the leader. [protocol 8]
const NOT_LEADER: u64 = 10250;
/// The error code of a FAILURE response from a node that does not support the request. [protocol 8]
const UNKNOWN_REQUEST: u64 = 1005;

/// The pause between two requests for the commit index while the cluster has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// The pause between two requests for the leader's commit index while this node's replica cannot serve reads.
const RECOVERY_PAUSE: Duration = Duration::from_millis(200);
/// The interval for sending INDEX requests while callers wait for database changes. Each request subscribes this node to the
/// current leader's commit notifications, so the notifications resume after a leader change.
const LISTEN_PAUSE: Duration = Duration::from_secs(1);
/// How long, in ms, the leader keeps notifying this node of commits after the node has subscribed with an INDEX request.
const LISTEN_MS: u64 = 5000;
/// The minimum interval between the background thread's requests for the leader's commit index. It limits the request rate when
/// reads allow almost no staleness.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
/// The interval at which a read that waits for another thread checks whether its call was interrupted.
const INTERRUPT_CHECK: Duration = Duration::from_millis(20);

/// Reads the clock of `BootTime`, which the core crate cannot do.
pub trait BootClock {
    fn now() -> Self;
    fn elapsed(self) -> Duration;
}

impl BootClock for BootTime {
    fn now() -> Self {
        Self::new(sys::since_boot())
    }

    fn elapsed(self) -> Duration {
        self.until(Self::now())
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Connects to the leader. This trait avoids a dependency cycle between `ReadIndex` and `Connector`.
pub trait FindLeader: Send + Sync {
    /// `call` can interrupt the search.
    fn find_leader(&self, call: Option<&WakeSlot>, deadline: Instant) -> Result<Conn>;
}

/// Interrupts the shared connection to the leader, but only as long as one call's question lasts.
struct DuringQuestion(Weak<Waker>);

impl Wake for DuringQuestion {
    fn wake(&self) {
        self.0.upgrade().inspect(|waker| waker.wake());
    }

    fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}

fn is_interrupted(call: Option<&WakeSlot>) -> bool {
    call.is_some_and(|it| it.check().is_err())
}

fn next_check(deadline: Instant) -> Instant {
    deadline.min(Instant::now() + INTERRUPT_CHECK)
}

pub struct ReadIndex {
    /// This node's id.
    member: u64,
    replica: Replica,
    /// Finds the leader, asking this node first.
    connector: OnceLock<Box<dyn FindLeader>>,
    proofs: SharedProofs,
    /// Whether this node was the leader when last checked. If so, reads are sent to it as ordinary leader requests, and need no
    /// freshness check.
    leads: AtomicBool,
    /// When a read last tried to use this node's replica.
    wanted_at: LatestBootTime,
    /// The strictest staleness limit, in ns, among the reads since the background thread last asked the leader for its commit
    /// index. `u64::MAX` if none of those reads had a limit.
    wanted_age: AtomicU64,
    /// The last time at which a caller was waiting for a database change.
    listened_at: LatestBootTime,
    /// True while a background thread is polling the leader's commit index.
    refreshes: AtomicBool,
    questions: Mutex<Questions>,
    /// Notified when a request for the leader's commit index has succeeded or failed.
    answered: Condvar,
    feeds: Feeds,
}

#[derive(Default)]
struct Questions {
    /// Whether a request for the leader's commit index is in progress.
    asking: bool,
    conn: Option<Conn>,
    /// The result of the last successful INDEX request.
    answer: Option<CommitIndex>,
    /// When the background thread last asked the leader for its commit index.
    refreshed_at: BootTime,
    /// The reason why this node's replica cannot serve reads, or None if it can. While it is set, a background thread keeps
    /// asking the leader for its commit index and waiting for the replica to reach it.
    unusable: Option<Error>,
    closed: bool,
}

impl ReadIndex {
    pub fn new(member: u64) -> Self {
        Self {
            member,
            replica: Replica::default(),
            connector: OnceLock::new(),
            proofs: SharedProofs::default(),
            leads: AtomicBool::new(false),
            wanted_at: LatestBootTime::default(),
            wanted_age: AtomicU64::new(u64::MAX),
            listened_at: LatestBootTime::default(),
            refreshes: AtomicBool::new(false),
            questions: Mutex::default(),
            answered: Condvar::new(),
            feeds: Feeds::default(),
        }
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub fn set_connector(&self, connector: impl FindLeader + 'static) {
        let _ = self.connector.set(Box::new(connector));
    }

    pub fn set_leads(&self, leads: bool) {
        self.leads.store(leads, Ordering::Relaxed);
    }

    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Relaxed)
    }

    /// Forgets the leader's commit index and how fresh the replica is. Called each time the node starts Raft, because the node
    /// may have discarded its log.
    pub fn begin(&self) {
        let mut questions = self.questions.lock();
        (questions.answer, questions.conn) = (None, None);
        self.replica.begin();
        self.proofs.forget(BootTime::now());
    }

    /// Ends all waits and closes the connections, because the node stops.
    pub fn close(&self) {
        let conn = {
            let mut questions = self.questions.lock();
            questions.closed = true;
            questions.conn.take()
        };
        drop(conn);
        self.answered.notify_all();
        self.replica.close();
        self.close_feeds();
    }

    /// Returns the time since a database of this node was last proven fresh, or None if none was.
    pub fn age(&self) -> Option<Duration> {
        self.proofs.age(BootTime::now())
    }

    pub fn proofs(&self) -> &SharedProofs {
        &self.proofs
    }

    /// Records that a read wants this node's replica. `age` is the maximum staleness that the caller's reads allow. If it is
    /// given, a background thread keeps asking the leader for its commit index, so that later reads need not wait.
    pub fn keep_fresh(self: &Arc<Self>, age: Option<Duration>) {
        self.wanted_at.advance(BootTime::now());
        if let Some(age) = age {
            self.wanted_age.fetch_min(nanos(age), Ordering::Relaxed);
            self.refresh();
        }
    }

    /// Waits until this node has applied every write that was acknowledged before `since`. If this fails, the caller must send
    /// its read to the leader.
    pub fn catch_up(self: &Arc<Self>, since: BootTime, call: &WakeSlot, deadline: Instant) -> Result<()> {
        if let Some(reason) = &self.questions.lock().unusable {
            return Err(reason.clone());
        }
        let reached = self.ask_and_apply_for(Some(call), since, deadline.min(Instant::now() + limits::CATCH_UP));
        reached.inspect_err(|reason| {
            if !is_interrupted(Some(call)) {
                self.questions.lock().unusable = Some(reason.clone());
                self.refresh();
            }
        })
    }

    /// Records that a caller is waiting for database changes. The background thread then asks the leader to announce commits
    /// immediately instead of with the next heartbeat.
    pub fn listen(self: &Arc<Self>) {
        let is_new = !self.listens();
        self.listened_at.advance(BootTime::now());
        if !self.has_node() {
            return;
        }
        // With the lock, because the thread may be about to end.
        let _questions = self.questions.lock();
        self.refresh();
        if is_new {
            self.answered.notify_all();
        }
    }

    fn listens(&self) -> bool {
        self.listened_at.get().elapsed() < limits::READS_IDLE
    }

    fn ask_and_apply(&self, since: BootTime, deadline: Instant) -> Result<()> {
        self.ask_and_apply_for(None, since, deadline)
    }

    fn ask_and_apply_for(&self, call: Option<&WakeSlot>, since: BootTime, deadline: Instant) -> Result<()> {
        let answer = self.answer(call, since, deadline)?;
        self.set_feed(if answer.index == 0 { Feed::Leader } else { Feed::Log });
        self.proofs.await_index(answer, |index| {
            while !self.replica.wait_applied(index, next_check(deadline)) {
                if Instant::now() >= deadline || is_interrupted(call) {
                    return false;
                }
            }
            true
        })
    }

    /// Returns the leader's commit index as of `since` or later. Asks the leader if the cached index is older.
    fn answer(&self, call: Option<&WakeSlot>, since: BootTime, deadline: Instant) -> Result<CommitIndex> {
        let mut questions = self.questions.lock();
        loop {
            let newest = questions.answer;
            match newest {
                Some(answer) if answer.covers(since) => return Ok(answer),
                _ if questions.closed => return Err(Error::new(Kind::Stopped, "the node is stopped")),
                _ if !questions.asking => questions = self.ask(questions, call, deadline)?,
                _ if Instant::now() >= deadline || is_interrupted(call) => {
                    return Err(behind("the leader did not say in time how much is committed"));
                }
                _ => _ = self.answered.wait_until(&mut questions, next_check(deadline)),
            }
        }
    }

    /// Asks the leader for its commit index. All waiting reads share this one request.
    fn ask<'a>(
        &'a self,
        mut questions: MutexGuard<'a, Questions>,
        call: Option<&WakeSlot>,
        deadline: Instant,
    ) -> Result<MutexGuard<'a, Questions>> {
        let asked_at = BootTime::now();
        let conn = questions.conn.take();
        questions.asking = true;
        drop(questions);
        let asked = self.ask_leader(conn, call, deadline);
        let mut questions = self.questions.lock();
        questions.asking = false;
        self.answered.notify_all();
        let (conn, index) = asked?;
        questions.conn = (!questions.closed).then_some(conn);
        questions.answer = Some(CommitIndex { asked_at, index });
        Ok(questions)
    }

    /// Asks the leader for its commit index. `kept` is the connection on which the previous request was answered.
    fn ask_leader(&self, mut kept: Option<Conn>, call: Option<&WakeSlot>, deadline: Instant) -> Result<(Conn, u64)> {
        let connector = self.connector.get().ok_or_else(|| behind("it is starting"))?;
        loop {
            let is_new = kept.is_none();
            let mut conn = match kept.take() {
                Some(conn) => conn,
                None => connector
                    .find_leader(call, deadline)
                    .map_err(|error| behind(error.message()))?,
            };
            let waker = Arc::new(conn.waker());
            if let Some(call) = call {
                call.watch(Box::new(DuringQuestion(Arc::downgrade(&waker))))?;
            }
            let request = Request::Index {
                member: self.member,
                applied: self.replica.applied_index(),
                listen_ms: if self.listens() { LISTEN_MS } else { 0 },
            };
            let index = match conn.call(&request, deadline) {
                Ok(Response::Index { index }) => Some(index),
                Ok(Response::Failure { code: NOT_LEADER, .. }) => None,
                Ok(Response::Failure {
                    code: UNKNOWN_REQUEST, ..
                }) => {
                    if self.listens() {
                        self.find_feed(&mut conn, deadline);
                    }
                    return Err(behind(
                        "the leader runs go-dqlite, and does not say how much is committed: upgrade it",
                    ));
                }
                Ok(other) => return Err(behind(unexpected("INDEX", &other).message())),
                Err(broken) if is_new || Instant::now() >= deadline => return Err(behind(&broken.reason)),
                // The connection that was kept has ended.
                Err(_) => None,
            };
            if let Some(index) = index {
                return Ok((conn, index));
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(behind("there is no leader"));
            }
            if is_new {
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    /// Starts the background thread that polls the leader's commit index while reads need it. Does nothing if the thread is
    /// running.
    fn refresh(self: &Arc<Self>) {
        if self.refreshes.load(Ordering::Acquire) || self.refreshes.swap(true, Ordering::AcqRel) {
            return;
        }
        let index = Arc::clone(self);
        // Without the thread each read asks for itself.
        if sys::spawn("dqlite-reads", move || index.refresh_while_wanted()).is_err() {
            self.refreshes.store(false, Ordering::Release);
        }
    }

    fn refresh_while_wanted(self: &Arc<Self>) {
        let mut age = u64::MAX;
        loop {
            age = age.min(self.wanted_age.load(Ordering::Relaxed));
            if !self.replica.awaited().is_empty() {
                self.listened_at.advance(BootTime::now());
            }
            let mut questions = self.questions.lock();
            let is_read = self.wanted_at.get().elapsed() < limits::READS_IDLE;
            let pause = match &questions.unusable {
                Some(_) if is_read => Some(RECOVERY_PAUSE),
                // An answer takes its time, and so does applying what it covers.
                None if is_read && age != u64::MAX => Some((Duration::from_nanos(age) / 2).max(SHORTEST_PAUSE)),
                _ => None,
            };
            let listens = self.listens().then_some(LISTEN_PAUSE);
            let Some(pause) = pause.into_iter().chain(listens).min().filter(|_| !questions.closed) else {
                // With the lock, so that a read that finds the copy unusable afterwards starts another thread.
                questions.unusable = None;
                self.refreshes.store(false, Ordering::Release);
                return;
            };
            let left = pause.saturating_sub(questions.refreshed_at.elapsed());
            if !left.is_zero() {
                self.answered.wait_for(&mut questions, left.min(limits::READS_IDLE));
                continue;
            }
            questions.refreshed_at = BootTime::now();
            if self.leads() && !is_read {
                // Nobody learns of changes before this node.
                continue;
            }
            drop(questions);
            // The smallest age that reads have asked for since the last question.
            age = match self.wanted_age.swap(u64::MAX, Ordering::Relaxed) {
                u64::MAX => age,
                wanted => wanted,
            };
            let asked = self.ask_and_apply(BootTime::now(), Instant::now() + limits::CATCH_UP);
            self.questions.lock().unusable = asked.err();
            self.replica.awaited().iter().for_each(|name| self.follow(name));
        }
    }
}

#[cfg(test)]
mod tests;
