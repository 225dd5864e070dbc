//! Starts, wakes and stops a node's background threads, and lets callers wait until the node has joined.

use std::os::unix::thread::{JoinHandleExt, RawPthread};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::client::{self, Role, Targets, Wake, WakeSlot};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::log;
use crate::metrics::Metrics;
use crate::node::directory::files::{self};
use crate::node::instance::Instance;
use crate::sys;
use crate::wire::LeaderPriority;

/// The delay between a membership change and the background thread's next check of the members' roles. A client that has just
/// added a member can use this time to assign the member's role, before the thread assigns one automatically.
const AFTER_NEWS: Duration = Duration::from_millis(500);

/// The timeout for finding the leader, and for fetching its member list.
const ASK: Duration = Duration::from_secs(1);

type Run = fn(&Background, &Weak<Instance>);

/// The state of a node's background thread, which joins the cluster and maintains the roles.
pub(crate) struct Background {
    state: Mutex<State>,
    changed: Condvar,
    /// Interrupts the thread's requests when the node stops.
    calls: WakeSlot,
    /// True if the node gave up its voter role before it last stopped, and must now reclaim that role. The mutex is also held
    /// while the role is being reclaimed or given up, and while the node becomes a member.
    returns: Mutex<bool>,
    leader_priority: Mutex<LeaderPriority>,
    is_sticky_leader: bool,
}

struct State {
    /// The background threads that are still running.
    threads: Vec<RawPthread>,
    stopping: bool,
    /// Whether the background thread must wake up now.
    hurry: bool,
    /// When the thread must wake up to handle a reported change of the leader or the members.
    news_at: Option<Instant>,
    /// A counter that is incremented to wake the threads in `wait_joined`, so that they check for an interrupt.
    wakeups: u64,
    /// Why the node has not joined a cluster yet, or None once it has.
    unjoined: Option<Error>,
}

impl Background {
    pub(crate) fn new(joins: bool, is_sticky_leader: bool) -> Self {
        Self {
            state: Mutex::new(State {
                threads: Vec::new(),
                stopping: false,
                wakeups: 0,
                hurry: false,
                news_at: None,
                unjoined: joins.then(not_tried),
            }),
            changed: Condvar::new(),
            calls: WakeSlot::default(),
            returns: Mutex::default(),
            leader_priority: Mutex::default(),
            is_sticky_leader,
        }
    }

    /// Spawns the node's two background threads. `duties` joins the cluster and maintains the roles. `pages` checks and repairs
    /// database pages.
    pub(crate) fn begin(self: &Arc<Self>, instance: &Arc<Instance>, duties: Run, pages: Run) {
        *self.returns.lock() = files::has_handed_over(instance.dir());
        // Each new thread waits for this lock, so that it cannot end before it is listed and detached.
        let mut state = self.state.lock();
        for (name, run, job) in [
            ("dqlite-duties", duties, "join or assign roles"),
            ("dqlite-pages", pages, "check, repair or fetch pages"),
        ] {
            let (background, weak) = (Arc::clone(self), Arc::downgrade(instance));
            let thread = sys::spawn_joinable(name, move || {
                drop(background.state.lock());
                run(&background, &weak);
                let me = dqlitepy_c_library::this_thread();
                background.state.lock().threads.retain(|thread| *thread != me);
                background.changed.notify_all();
            });
            match thread {
                Ok(thread) => state.threads.push(thread.as_pthread_t()),
                Err(error) => log::error(format_args!(
                    "node {}: starting the thread {name} failed: {error}. The node serves, but does not {job} until it is restarted",
                    instance.me().id
                )),
            }
        }
    }

    /// Marks the node as not joined and wakes the background thread. Called when the node is told to leave its one-node cluster
    /// and join another.
    pub(crate) fn expect_join(&self) {
        let mut state = self.state.lock();
        state.unjoined = Some(not_tried());
        state.hurry = true;
        self.changed.notify_all();
    }

    pub(crate) fn leader_priority(&self) -> LeaderPriority {
        *self.leader_priority.lock()
    }

    /// Returns true if the node remains the leader although another host does the writing.
    pub(crate) fn keeps_leadership(&self) -> bool {
        self.is_sticky_leader || self.leader_priority() > LeaderPriority::Normal
    }

    pub(crate) fn set_leader_priority(&self, priority: LeaderPriority) {
        if std::mem::replace(&mut *self.leader_priority.lock(), priority) < priority {
            self.hurry();
        }
    }

    /// Wakes the background thread at once, because the members may have changed.
    pub(crate) fn hurry(&self) {
        self.state.lock().hurry = true;
        self.changed.notify_all();
    }

    /// Wakes the background thread after the delay `AFTER_NEWS`, because the leader or the members have changed.
    pub(crate) fn expect_news(&self) {
        let mut state = self.state.lock();
        if state.news_at.is_none() {
            state.news_at = Some(Instant::now() + AFTER_NEWS);
            self.changed.notify_all();
        }
    }

    /// Waits until the node has joined a cluster. `call` can interrupt the wait.
    pub(crate) fn wait_joined(self: &Arc<Self>, call: &WakeSlot, deadline: Instant) -> Result<()> {
        call.watch(Box::new(JoinWaker(Arc::downgrade(self))))?;
        loop {
            let wakeups = self.state.lock().wakeups;
            // Not with this lock held: the waker takes it while it holds the call's lock.
            call.check()?;
            let mut state = self.state.lock();
            let Some(reason) = &state.unjoined else { return Ok(()) };
            if state.stopping {
                return Err(Error::new(
                    Kind::Shutdown,
                    format!("the node was stopped while it waited to join: {}", reason.message()),
                ));
            }
            if final_word(reason) {
                return Err(reason.clone());
            }
            if state.wakeups == wakeups && self.changed.wait_until(&mut state, deadline).timed_out() {
                let reason = state.unjoined.as_ref().map_or("", |reason| reason.message());
                return Err(Error::new(
                    Kind::NoLeader,
                    format!(
                        "not joined yet: {reason}. The node goes on trying in the background (API: dqlitepy_node_start waits again)"
                    ),
                ));
            }
        }
    }

    /// Stops the threads and waits for them. The wait ends at the deadline, because a hanging disk may block them.
    pub(crate) fn end(&self, deadline: Instant) {
        self.calls
            .close(Error::new(Kind::Shutdown, "the node is being stopped"));
        let mut state = self.state.lock();
        state.stopping = true;
        self.changed.notify_all();
        while state
            .threads
            .iter()
            .any(|thread| *thread != dqlitepy_c_library::this_thread())
            && !self.changed.wait_until(&mut state, deadline).timed_out()
        {}
    }

    /// Returns true if the node is being stopped.
    pub(crate) fn is_ending(&self) -> bool {
        self.state.lock().stopping
    }

    /// Prepares to hand over this node's voter role. After this call, the background thread does not reclaim the role until the
    /// node is restarted. Hold the returned guard during the handover. Returns None on timeout.
    pub(crate) fn give_vote_away(&self, node: &Instance, deadline: Instant) -> Option<MutexGuard<'_, bool>> {
        node.config().has_handed_over.store(true, Ordering::Release);
        let mut returns = self.returns.try_lock_until(deadline)?;
        *returns = false;
        // Only a voter needs to reclaim its role after a restart. But a joining node may be a voter although its log does not say so
        // yet.
        let votes = self.waits() || node.status().is_ok_and(|it| it.role == Some(Role::Voter as u64));
        if votes && node.config().options.targets.voters > 1 {
            // Whoever leaves a full disk leaves all the same.
            let _ = files::note_handover(node.dir());
        }
        Some(returns)
    }

    /// Runs `enter`, which makes the node a member with a role for these targets. A handover either waits for `enter` and then gives
    /// the vote away, or comes first, and then the targets leave the node a spare.
    pub(crate) fn enter_cluster(&self, node: &Instance, enter: impl FnOnce(Targets) -> Result<()>) -> Result<()> {
        let mut returns = self.returns.lock();
        let targets = node.config().options.targets;
        if !node.config().has_handed_over.load(Ordering::Acquire) {
            return enter(targets);
        }
        *returns = false;
        if targets.voters > 1 {
            // The next start asks for the vote. A full disk must not prevent the join.
            let _ = files::note_handover(node.dir());
        }
        enter(Targets { voters: 1, standbys: 0 })
    }

    /// Reclaims the voter role that this node handed over before its last stop, if the cluster has exactly two members. The
    /// leader promotes voters by itself only in larger clusters. In a cluster of two, both members must be voters so that every
    /// committed write is stored on both (see `Client::enter`).
    ///
    /// The request is sent even if this node appears to be a voter already, because its local member list may be outdated.
    pub(crate) fn take_vote_back(&self, node: &Arc<Instance>, slot: &Arc<WakeSlot>) -> Result<()> {
        // Who gives it away meanwhile may take long; the next look comes soon.
        let Some(mut returns) = self.returns.try_lock().filter(|returns| **returns) else {
            return Ok(());
        };
        let connector = node.connector(Metrics::new()).for_call(slot);
        let (mut conn, _) = connector.leader(Instant::now() + ASK)?;
        if client::members(&mut conn, Instant::now() + ASK)?.len() == 2 {
            let deadline = Instant::now() + limits::CLIENT_CALL.get();
            client::assign(&connector, node.me().id, Role::Voter, deadline)?;
        }
        *returns = false;
        files::forget_handover(node.dir())
    }

    /// Returns true if the node has not joined a cluster yet.
    pub(crate) fn waits(&self) -> bool {
        !self.joined()
    }

    /// Returns the reason why the node has not joined a cluster yet, or None once it has.
    pub(crate) fn why_unjoined(&self) -> Option<Error> {
        self.state.lock().unjoined.clone()
    }

    /// Returns true if the node gave its voter role away before its last stop and has yet to reclaim it. Also returns true while
    /// the role is being given away or reclaimed.
    pub(crate) fn waits_for_vote(&self) -> bool {
        self.returns.try_lock().is_none_or(|returns| *returns)
    }

    /// Returns true while the node gives its voter role away or reclaims it.
    pub(crate) fn is_moving_vote(&self) -> bool {
        self.returns.is_locked()
    }

    /// Runs `work` with a `WakeSlot` that interrupts it when the node stops.
    pub(crate) fn call<T>(&self, work: impl FnOnce(&Arc<WakeSlot>) -> Result<T>) -> Result<T> {
        self.calls.call(work)
    }

    pub(crate) fn joined(&self) -> bool {
        self.state.lock().unjoined.is_none()
    }

    pub(crate) fn set_joined(&self, outcome: Result<()>) {
        self.state.lock().unjoined = outcome.err();
        self.changed.notify_all();
    }

    /// Puts the background thread to sleep for `time`, or until it is woken. Returns false if the node is stopping.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        let latest = Instant::now() + time;
        while !state.stopping && !state.hurry {
            let until = state.news_at.map_or(latest, |news| news.min(latest));
            if self.changed.wait_until(&mut state, until).timed_out() {
                break;
            }
        }
        state.hurry = false;
        state.news_at = None;
        !state.stopping
    }
}

/// Wakes the threads in `wait_joined`.
struct JoinWaker(Weak<Background>);

impl Wake for JoinWaker {
    fn wake(&self) {
        if let Some(background) = self.0.upgrade() {
            background.state.lock().wakeups += 1;
            background.changed.notify_all();
        }
    }

    fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}

fn not_tried() -> Error {
    Error::new(Kind::NoLeader, "it is still searching the listed hosts for a leader")
}

/// Returns true if the error from a join attempt is permanent, so that a retry cannot help.
fn final_word(reason: &Error) -> bool {
    matches!(reason.kind(), Kind::Invalid | Kind::Internal | Kind::Stopped)
}
