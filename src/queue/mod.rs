//! Runs database calls asynchronously for callers that must not block. Each call runs on a thread pool, and a file descriptor
//! signals when its result is ready.
//!
//! | file | holds |
//! | --- | --- |
//! | `mod` | the queue, with its pending requests and their results |
//! | `work` | the kinds of requests, and their cancellation |
//! | `at_once` | the time that short reads may take in the calls that submit them |
//! | `pool` | the thread pool that all queues of the process share |

mod at_once;
mod pool;
mod work;

use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsFd, AsRawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::client::Changed;
use crate::db::{BoundStatement, ResultRows, SharedSession, Subscription, Ticket};
use crate::error::{Error, Kind, Result};
use crate::fork::PerProcess;
use crate::limits;
use crate::memory;
use crate::metrics::Count;
use crate::queue::at_once::Budget;
use crate::queue::pool::{Pool, Task};
use crate::queue::work::Cancellation;
use crate::sys::EventFd;

pub(crate) use crate::queue::work::{Outcome, Work};

static POOL: PerProcess<Workers> = PerProcess::new();

struct Workers(Arc<Pool<Request>>);

impl Default for Workers {
    fn default() -> Self {
        Self(Pool::new(limits::QUEUE_IDLE))
    }
}

/// The next request id, shared by all queues.
static IDS: AtomicU64 = AtomicU64::new(1);

/// The maximum number of results that `Queue::poll` returns when memory is low.
const FEW: usize = 64;

/// The bit that is set in the lane id of a request without a session. A lane is a sequence of requests that the thread pool runs
/// in order. The requests of a session share one lane, whose id is the session's memory address. Every other request gets a lane
/// of its own.
const ALONE: u64 = 1 << 63;

/// A queue of asynchronous requests and their results. A C queue handle refers to this object.
pub(crate) struct Queue(Arc<QueueState>);

struct QueueState {
    state: Mutex<State>,
    /// An eventfd that is readable while results are waiting to be polled.
    ready: EventFd,
    /// A condition variable that is notified when the last pending request has ended.
    ended: Condvar,
    capacity: usize,
}

#[derive(Default)]
struct State {
    closed: bool,
    /// The number of queue slots (`Place`) that are reserved for requests not yet submitted.
    reserved: usize,
    pending: HashMap<u64, Pending>,
    done: VecDeque<(Completion, Unpolled)>,
    budget: Budget,
}

/// A request that has not ended yet.
struct Pending {
    token: u64,
    closes: bool,
    by: Completer,
    unpolled: Unpolled,
    /// Is dropped under the queue's lock, so that whoever polls the result finds the request finished.
    _unfinished: Option<Unfinished>,
}

/// Holds a request's ticket until the result is polled. Dropping this value records that later requests are submitted with
/// knowledge of that result.
#[derive(Default)]
struct Unpolled(Option<Arc<Ticket>>);

impl Drop for Unpolled {
    fn drop(&mut self) {
        if let Some(ticket) = &self.0 {
            ticket.note_polled(IDS.load(Ordering::SeqCst));
        }
    }
}

/// Counts a request among its session's unfinished ones, until it is dropped.
struct Unfinished(Arc<SharedSession>);

impl Unfinished {
    fn of(session: &Arc<SharedSession>) -> Self {
        session.unseen.note_submitted();
        Self(Arc::clone(session))
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.unseen.note_finished();
    }
}

/// The event that will complete a request.
enum Completer {
    /// The request completes when a pool thread has finished running it.
    Thread(Arc<Cancellation>),
    /// The request completes when its database changes.
    Change(Subscription),
}

/// A change listener that completes the pending request `id` when a database changes or its node stops.
struct Notice {
    id: u64,
    queue: Arc<QueueState>,
}

/// The result of a request, with the token by which the caller identifies that request.
pub(crate) struct Completion {
    pub(crate) token: u64,
    pub(crate) outcome: Result<Outcome>,
}

/// A reserved slot in the queue for one request. Dropping it without submitting a request frees the slot.
pub(crate) struct Place(Option<Arc<QueueState>>);

struct Request {
    id: u64,
    lane: u64,
    work: Work,
    cancellation: Arc<Cancellation>,
    queue: Arc<QueueState>,
}

impl Queue {
    /// Creates a queue for up to `capacity` requests. 0 selects the default capacity.
    pub(crate) fn new(capacity: u64) -> Result<Self> {
        let capacity = match usize::try_from(capacity) {
            Ok(0) => limits::QUEUE,
            Ok(capacity) if capacity <= limits::QUEUE_MOST => capacity,
            _ => {
                return Err(Error::invalid(format!(
                    "a queue takes {} requests at most, not {capacity}",
                    limits::QUEUE_MOST
                )));
            }
        };
        let ready = EventFd::new().map_err(|error| Error::internal(format!("no descriptor for a queue: {error}")))?;
        Ok(Self(Arc::new(QueueState {
            state: Mutex::default(),
            ready,
            ended: Condvar::new(),
            capacity,
        })))
    }

    /// Returns a file descriptor that is readable while results are waiting to be polled.
    pub(crate) fn fd(&self) -> i32 {
        self.0.ready.as_fd().as_raw_fd()
    }

    /// Reserves room for one more request, or fails if the queue is full or closed.
    pub(crate) fn reserve(&self) -> Result<Place> {
        let mut state = self.0.state.lock();
        if state.closed {
            return Err(closed());
        }
        if state.pending.len() + state.done.len() + state.reserved >= self.0.capacity {
            return Err(Error::new(
                Kind::Full,
                format!(
                    "the queue holds {} requests, as many as it takes; nothing was submitted. Poll it, then submit again",
                    self.0.capacity
                ),
            ));
        }
        // Also for its result.
        let (more, results) = (state.reserved + 1, state.pending.len() + state.reserved + 1);
        let no_room = state.pending.try_reserve(more).is_err() || state.done.try_reserve(results).is_err();
        if no_room {
            return Err(memory::none_for(results * size_of::<Completion>(), "results"));
        }
        state.reserved += 1;
        Ok(Place(Some(Arc::clone(&self.0))))
    }

    /// Removes and returns up to `most` results, oldest first.
    pub(crate) fn poll(&self, most: usize) -> Vec<Completion> {
        let mut state = self.0.state.lock();
        state.budget.note_poll();
        let mut count = most.min(state.done.len());
        let mut taken = Vec::new();
        if taken.try_reserve_exact(count).is_err() {
            count = count.min(FEW);
        }
        taken.extend(state.done.drain(..count).map(|(completion, _)| completion));
        if state.done.is_empty() {
            self.0.ready.clear();
        } else {
            // In case that the host has read the descriptor.
            self.0.ready.signal();
        }
        taken
    }

    /// Cancels the requests submitted with `token`. A waiting request never runs, and a running one is interrupted. Requests that
    /// close a session or a result set cannot be cancelled. Returns false if there is nothing to cancel.
    pub(crate) fn cancel(&self, token: u64) -> bool {
        let mut state = self.0.state.lock();
        let found = state.pending.values().any(|it| it.token == token && !it.closes);
        let removed = state.end(|it| it.token == token);
        for request in &removed {
            self.0.complete(&mut state, request.id, Err(crate::client::cancelled()));
        }
        let subscriptions = state.unsubscribe(|it| it.token == token);
        for _ in &subscriptions {
            self.0
                .put(&mut state, token, Err(crate::client::cancelled()), Unpolled::default());
        }
        // What the requests hold is let go without the lock.
        drop(state);
        subscriptions.iter().for_each(Subscription::end);
        found
    }

    /// Cancels all cancellable requests, waits up to `limits::STOP` for the remaining ones, and discards all results.
    pub(crate) fn close(&self) {
        let mut state = self.0.state.lock();
        state.closed = true;
        let removed = state.end(|_| true);
        for request in &removed {
            state.pending.remove(&request.id);
        }
        let subscriptions = state.unsubscribe(|_| true);
        let deadline = Instant::now() + limits::STOP.get();
        while !state.pending.is_empty() && !self.0.ended.wait_until(&mut state, deadline).timed_out() {}
        let done = std::mem::take(&mut state.done);
        drop(state);
        drop((removed, done));
        subscriptions.iter().for_each(Subscription::end);
        // Whoever watches the descriptor in another thread is woken before it goes.
        self.0.ready.signal();
    }
}

impl State {
    /// Cancels requests that were submitted to the thread pool, if `meant` returns true for them. Running requests are
    /// interrupted. Waiting requests are removed and returned. Requests that close a session or a result set are never cancelled.
    fn end(&self, meant: impl Fn(&Pending) -> bool) -> Vec<Request> {
        let meant = |pending: &&Pending| meant(pending) && !pending.closes;
        // All of them before the first is taken out: its place would be free, and what stood behind it would run without it.
        for pending in self.pending.values().filter(meant) {
            if let Completer::Thread(cancellation) = &pending.by {
                cancellation.request();
            }
        }
        POOL.get()
            .0
            .remove(|request| self.pending.get(&request.id).is_some_and(|it| meant(&it)))
    }

    /// Removes the requests that wait for a database change, if `meant` returns true for them. Returns their subscriptions. The
    /// caller must end the subscriptions after releasing the queue's lock.
    fn unsubscribe(&mut self, meant: impl Fn(&Pending) -> bool) -> Vec<Subscription> {
        let waits = |it: &Pending| matches!(it.by, Completer::Change(_)) && meant(it);
        let taken = self.pending.extract_if(|_, pending| waits(pending));
        let subscription = |pending: Pending| match pending.by {
            Completer::Change(subscription) => Some(subscription),
            Completer::Thread(_) => None,
        };
        taken.filter_map(|(_, pending)| subscription(pending)).collect()
    }
}

impl QueueState {
    /// Returns the rows of a SELECT, if its session can answer it on this thread within the budget.
    fn attempt(&self, bound: &BoundStatement) -> Option<ResultRows> {
        let sql = bound.short_select().filter(|sql| self.state.lock().budget.allow(sql))?;
        let began = Instant::now();
        let rows = bound.query_at_once(began + at_once::LONGEST);
        self.state.lock().budget.settle(sql, began.elapsed(), rows.is_some());
        rows.inspect(|rows| rows.session().metrics().add(Count::ImmediateReads, 1))
    }

    /// Stores the result of a request that has ended.
    fn complete(&self, state: &mut State, id: u64, outcome: Result<Outcome>) {
        let Some(pending) = self.forget(state, id) else {
            return;
        };
        let outcome = match &pending.by {
            Completer::Thread(cancellation) => cancellation.explain(outcome),
            Completer::Change(_) => outcome,
        };
        self.put(state, pending.token, outcome, pending.unpolled);
    }

    fn put(&self, state: &mut State, token: u64, outcome: Result<Outcome>, unpolled: Unpolled) {
        state.done.push_back((Completion { token, outcome }, unpolled));
        self.ready.signal();
    }

    /// Removes and returns a pending request. Wakes `Queue::close` if none is left.
    fn forget(&self, state: &mut State, id: u64) -> Option<Pending> {
        let pending = state.pending.remove(&id);
        if state.pending.is_empty() {
            self.ended.notify_all();
        }
        pending
    }
}

impl Place {
    /// Submits a request into this reserved slot. Its result will carry `token`, by which the caller identifies it.
    pub(crate) fn submit(self, token: u64, work: Work) -> Result<()> {
        self.submit_direct(token, work, |_| false).map(drop)
    }

    /// As `submit`, but returns an outcome that is there at once, if `is_wanted` accepts it and no other result precedes it. That
    /// counts as a poll, and saves the descriptor's system calls.
    pub(crate) fn submit_direct(
        mut self,
        token: u64,
        work: Work,
        is_wanted: impl FnOnce(&Outcome) -> bool,
    ) -> Result<Option<Outcome>> {
        let answered = (self.0.as_ref()).and_then(|queue| work.try_at_once(|bound| queue.attempt(bound)));
        let Some(queue) = self.0.take() else {
            return Err(closed());
        };
        if let Some(outcome) = answered {
            let mut state = queue.state.lock();
            state.reserved -= 1;
            if state.closed {
                return Err(closed());
            }
            if state.done.is_empty() && is_wanted(&outcome) {
                state.budget.note_poll();
                return Ok(Some(outcome));
            }
            queue.put(&mut state, token, Ok(outcome), Unpolled::default());
            return Ok(None);
        }
        let id = IDS.fetch_add(1, Ordering::SeqCst);
        let request = Request {
            id,
            lane: work.session().map_or(ALONE | id, |session| Arc::as_ptr(session) as u64),
            cancellation: Arc::new(Cancellation::of(&work, id)),
            work,
            queue: Arc::clone(&queue),
        };
        let mut state = queue.state.lock();
        state.reserved -= 1;
        let pending = request.pending(token);
        if state.closed && !pending.closes {
            return Err(closed());
        }
        state.pending.insert(id, pending);
        drop(state);
        let Err((error, request)) = POOL.get().0.push(request) else {
            return Ok(None);
        };
        if request.work.closes() {
            // Its handle is gone already, so it is done all the same: here.
            request.run();
            return Ok(None);
        }
        queue.forget(&mut queue.state.lock(), id);
        Err(error)
    }
}

impl Place {
    /// Submits a request that completes when the version (change counter) of the session's database exceeds `since`. The request
    /// occupies no thread.
    pub(crate) fn await_change(self, token: u64, session: &SharedSession, since: u64) -> Result<()> {
        self.await_notice(token, |notice| session.on_change(since, notice))
    }

    /// Submits a request that completes when the callback runs which `subscribe` creates and registers.
    pub(crate) fn await_notice(
        mut self,
        token: u64,
        subscribe: impl FnOnce(&dyn Fn() -> Changed) -> Result<std::result::Result<u64, Subscription>>,
    ) -> Result<()> {
        let Some(queue) = self.0.take() else {
            return Err(closed());
        };
        let id = IDS.fetch_add(1, Ordering::SeqCst);
        let notice = || -> Changed {
            let notice = Notice {
                id,
                queue: Arc::clone(&queue),
            };
            Box::new(move |version| notice.end(version.map(Outcome::Version)))
        };
        // The notice waits for the lock, so the request is there when it comes.
        let mut state = queue.state.lock();
        state.reserved -= 1;
        if state.closed {
            return Err(closed());
        }
        match subscribe(&notice)? {
            Ok(version) => queue.put(&mut state, token, Ok(Outcome::Version(version)), Unpolled::default()),
            Err(subscription) => {
                let by = Completer::Change(subscription);
                let (closes, unpolled) = (false, Unpolled::default());
                state.pending.insert(
                    id,
                    Pending {
                        token,
                        closes,
                        by,
                        unpolled,
                        _unfinished: None,
                    },
                );
            }
        }
        Ok(())
    }
}

impl Notice {
    fn end(&self, outcome: Result<Outcome>) {
        self.queue.complete(&mut self.queue.state.lock(), self.id, outcome);
    }
}

impl Drop for Notice {
    fn drop(&mut self) {
        // Nothing happens if the request has ended.
        self.end(Err(Error::new(Kind::Shutdown, "the node was stopped during the call")));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(queue) = &self.0 {
            queue.state.lock().reserved -= 1;
        }
    }
}

impl Request {
    fn pending(&self, token: u64) -> Pending {
        Pending {
            token,
            closes: self.work.closes(),
            unpolled: Unpolled(self.cancellation.ticket.clone()),
            by: Completer::Thread(Arc::clone(&self.cancellation)),
            _unfinished: self.work.session().map(Unfinished::of),
        }
    }
}

impl Task for Request {
    fn lane(&self) -> u64 {
        self.lane
    }

    fn is_urgent(&self) -> bool {
        self.work.session().is_some_and(|session| session.is_engaged())
    }

    fn run(self) {
        let (work, cancellation) = (self.work, &self.cancellation);
        let outcome = catch_unwind(AssertUnwindSafe(|| work.run(cancellation))).unwrap_or_else(|_| {
            Err(Error::internal(
                "a bug in libdqlitepy: a request panicked; please report it",
            ))
        });
        let mut state = self.queue.state.lock();
        self.queue.complete(&mut state, self.id, outcome);
    }
}

fn closed() -> Error {
    Error::new(Kind::Shutdown, "the queue was closed during the call")
}

#[cfg(test)]
mod tests;
