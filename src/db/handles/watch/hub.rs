//! Owns the threads and sessions that the watchers of one database share. One thread follows the leader's changes, and a few others
//! run the queries. `board` takes their results and decides.

use std::hash::RandomState;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::board::{Board, Job, Reading, is_passing};
use super::run::Runner;
use crate::client::{ChangeFeed, Connector, Touched, WakeSlot};
use crate::db::handles::bound_statement::BoundStatement;
use crate::db::handles::session::Origin;
use crate::error::{Error, Kind, Result};
use crate::fork::PerProcess;
use crate::sys;

/// How many queries of one hub may begin at once.
const USUAL_RUNS: usize = 4;
/// A further query begins when all running ones have lasted this long, the next after twice that time, and so on. So slow queries
/// hardly delay the others, and an overloaded node gets few more.
const SLOW_STEP: Duration = Duration::from_millis(100);
/// Each change that gives no watcher new rows delays the next question to the leader by this much more, up to `LONGEST_PAUSE`.
/// Otherwise a stream of unrelated commits would wake each watching process for each commit.
const PAUSE_STEP: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// The hubs that have watchers.
static HUBS: PerProcess<Mutex<Vec<Arc<Hub>>>> = PerProcess::new();

pub(super) struct Hub {
    origin: Origin,
    /// Is closed with the last watcher, or with the node's handle.
    wake: Arc<WakeSlot>,
    hashes: RandomState,
    state: Mutex<State>,
    /// Notified when a run is due, and when the hub ends.
    work: Condvar,
}

#[derive(Default)]
struct State {
    board: Board,
    /// The runners that have no job.
    free: usize,
    /// The youngest is the last.
    running: Vec<Run>,
}

struct Run {
    id: u64,
    began: Instant,
    wake: Arc<WakeSlot>,
}

impl State {
    /// Returns the time before which no further query may begin, if it has not come yet.
    fn full_until(&self) -> Option<Instant> {
        let steps = self.running.len().checked_sub(USUAL_RUNS)? as u32 + 1;
        Some(self.running.last()?.began + SLOW_STEP * steps).filter(|it| *it > Instant::now())
    }
}

impl Hub {
    /// Adds a query to the hub for its session, which is started if necessary. Returns the query's id there.
    pub(super) fn join(query: &Arc<BoundStatement>) -> Result<(Arc<Self>, u64)> {
        let origin = query.session().origin()?;
        let mut hubs = HUBS.get().lock();
        let hub = match hubs.iter().find(|it| it.origin.serves(&origin)) {
            Some(hub) => Arc::clone(hub),
            None => Self::start(origin).inspect(|hub| hubs.push(Arc::clone(hub)))?,
        };
        let mut state = hub.state.lock();
        // Check under the lock, so that a hub that is just ending cannot miss the new query.
        hub.wake.check()?;
        let id = state.board.add(Arc::clone(query), Instant::now());
        drop(state);
        Ok((hub, id))
    }

    fn start(origin: Origin) -> Result<Arc<Self>> {
        let hub = Arc::new(Self {
            wake: origin.new_wake()?,
            origin,
            hashes: RandomState::new(),
            state: Mutex::default(),
            work: Condvar::new(),
        });
        let follower = Arc::clone(&hub);
        sys::spawn("dqlite-changes", move || follower.follow())
            .and_then(|()| hub.add_runner(&mut hub.state.lock()))
            .map_err(|error| Error::internal(format!("no thread to watch queries on: {error}")))
            .inspect_err(|error| hub.wake.close(error.clone()))?;
        Ok(hub)
    }

    fn add_runner(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let hub = Arc::clone(self);
        sys::spawn("dqlite-watcher", move || hub.run_queries())?;
        state.free += 1;
        Ok(())
    }

    pub(super) fn leave(self: &Arc<Self>, id: u64) {
        let mut state = self.state.lock();
        state.board.remove(id);
        // Interrupt under the lock, so that the interrupt cannot hit the runner's next job.
        if let Some(run) = state.running.iter().find(|it| it.id == id) {
            run.wake.interrupt();
        }
        self.release(state);
        let mut hubs = HUBS.get().lock();
        if self.state.lock().board.is_empty() {
            hubs.retain(|it| !Arc::ptr_eq(it, self));
            self.wake.close(Error::new(Kind::Shutdown, "all watchers are closed"));
        }
    }

    /// Lets `change` use the board, and then does what the board asks for.
    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Board) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.board);
        self.release(state);
        result
    }

    fn release(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.board.jobs() > 0 && state.free > 0 {
            self.work.notify_one();
        } else if state.board.jobs() > 0 {
            // If no thread can be started, the existing runners do the work.
            let _ = self.add_runner(&mut state);
        }
        let woken = std::mem::take(&mut state.board.woken);
        // Unlock before the callbacks, to avoid a deadlock. A queue's callback takes that queue's lock, and the queue holds that
        // lock while it registers callbacks here.
        drop(state);
        for (ready, result) in woken {
            ready(result);
        }
    }

    fn follow(self: &Arc<Self>) {
        let (connector, mut feed) = (self.origin.connector(&self.wake), None);
        let end = loop {
            let asked_at = Instant::now();
            let answer = self.ask(&connector, &mut feed, asked_at + ChangeFeed::QUESTION);
            let now = Instant::now();
            if let Err(end) = self.wake.check() {
                break end;
            }
            let idle_changes = self.update(|board| {
                // Read the count before this change is added, because its runs may still find new rows.
                let idle_changes = board.idle_changes;
                match answer {
                    Ok(touched) => board.note_answer(touched.as_ref()),
                    Err(error) => board.note_outage(now.min(asked_at + ChangeFeed::WAIT), error, now),
                }
                board.report_backlog(now);
                idle_changes
            });
            let pause = match feed.as_ref().is_none_or(ChangeFeed::is_polled) {
                true => ChangeFeed::PAUSE,
                // Subtract the time spent waiting for the answer, so that a change after a quiet period causes no pause.
                false => (PAUSE_STEP.saturating_mul(idle_changes).min(LONGEST_PAUSE)).saturating_sub(now - asked_at),
            };
            if !pause.is_zero()
                && let Err(end) = self.wake.pause(pause)
            {
                break end;
            }
        };
        self.update(|board| board.end(&end));
        self.work.notify_all();
        HUBS.get().lock().retain(|it| !Arc::ptr_eq(it, self));
    }

    /// Leaves `feed` empty after an error.
    fn ask(&self, connector: &Connector, feed: &mut Option<ChangeFeed>, deadline: Instant) -> Result<Option<Touched>> {
        let mut open = match feed.take() {
            Some(open) => open,
            None => {
                let (conn, _) = connector.leader(deadline)?;
                self.wake.watch(Box::new(conn.waker()))?;
                ChangeFeed::open(conn, self.origin.database(), true, deadline)?
            }
        };
        open.next(ChangeFeed::WAIT, deadline).inspect(|_| *feed = Some(open))
    }

    fn run_queries(self: &Arc<Self>) {
        let Ok(wake) = self.wake.child() else { return };
        let mut runner = Runner::new(self.origin.session(Arc::clone(&wake)), self.hashes.clone());
        let mut state = self.state.lock();
        while self.wake.check().is_ok() {
            if let Some(time) = state.full_until().filter(|_| state.board.jobs() > 0) {
                self.work.wait_until(&mut state, time);
                continue;
            }
            let Some(job) = state.board.begin() else {
                // End a surplus thread. Keep one beyond the usual number, because each burst needs one that waits for slow queries.
                if state.free > USUAL_RUNS + 1 {
                    break;
                }
                self.work.wait(&mut state);
                continue;
            };
            state.free -= 1;
            // Only a queue's threads have a cancellation that makes this fail.
            let _ = wake.enter();
            state.running.push(Run {
                id: job.id,
                began: Instant::now(),
                wake: Arc::clone(&wake),
            });
            self.release(state);
            let result = self.persist(&mut runner, &job);
            state = self.state.lock();
            state.free += 1;
            state.running.retain(|it| it.id != job.id);
            state.board.finish(job.id, result);
            self.release(state);
            if wake.leave() {
                runner.disconnect("a watcher was closed during its query");
            }
            drop(job);
            state = self.state.lock();
        }
        state.free -= 1;
    }

    /// Repeats a run that has lost its node, until the timeout of the watcher's session.
    fn persist(&self, runner: &mut Runner, job: &Job) -> Result<Reading> {
        let deadline = job.query.session().deadline();
        let may_repeat = || Instant::now() + ChangeFeed::PAUSE < deadline && self.state.lock().board.has(job.id);
        loop {
            match runner.run(job, deadline) {
                Err(error) if is_passing(&error) && may_repeat() => self.wake.pause(ChangeFeed::PAUSE)?,
                result => return result,
            }
        }
    }
}
