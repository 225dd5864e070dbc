//! Lets the node's process wait for the open reads of the host's other processes before it ends.
//!
//! The next node lacks the old pages that those reads need. A process shows with a claim that it reads, and the node's process
//! shows with another that it leaves. Each takes its own claim before it looks for the other, so no read begins unnoticed. The
//! claims only prevent errors: no read's result depends on them.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use dqlitepy_common::directory;
use parking_lot::{Condvar, Mutex};

use crate::node::directory::claims::Claims;
use crate::node::handle::keeper::{Keeper, Place};
use crate::sys;

const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// New reads avoid the leaving node for at most this long, in case its process hangs.
const LONGEST_HOLD: Duration = Duration::from_secs(3);
/// The reads of this period share one claim and one look, because three system calls would double the time of a cached read.
const SHARED_FOR: Duration = Duration::from_millis(10);
const POLL: Duration = Duration::from_millis(2);

/// The reads of one keeper's users from a node in another process.
pub(crate) struct OpenReads {
    claims: Claims,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// For each open read, the thread whose further reads must not wait.
    open: Vec<Option<ThreadId>>,
    /// Whether a period of `SHARED_FOR` is running.
    is_shared: bool,
    has_timer: bool,
    /// True if the node runs here or is not shared, so that reads need no claim.
    is_needless: bool,
    has_ended: bool,
}

/// Makes the node's process wait until it is dropped.
#[derive(Default)]
pub(crate) struct OpenRead(Option<(Arc<OpenReads>, Option<ThreadId>)>);

impl OpenReads {
    pub(super) fn new(claims: Claims) -> Arc<Self> {
        Arc::new(Self {
            claims,
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    pub(super) fn follow(&self, place: &Place) {
        self.state.lock().is_needless = matches!(place, Place::Here(_) | Place::Unshared);
    }

    /// Returns None while the node's process leaves, unless it already waits for a read of `thread`.
    pub(crate) fn begin(self: &Arc<Self>, thread: Option<ThreadId>) -> Option<OpenRead> {
        let mut state = self.state.lock();
        if state.is_needless || state.has_ended {
            return Some(OpenRead::default());
        }
        if !state.is_shared {
            self.claims.announce_reads();
            if !self.claims.sees_leaving(LONGEST_HOLD) {
                let own = Arc::clone(self);
                state.has_timer = state.has_timer || sys::spawn("dqlite-reads", move || own.end_periods()).is_ok();
                state.is_shared = state.has_timer;
                self.changed.notify_one();
            } else if thread.is_none() || !state.open.contains(&thread) {
                self.withdraw_if_idle(&state);
                return None;
            }
        }
        state.open.push(thread);
        Some(OpenRead(Some((Arc::clone(self), thread))))
    }

    /// Repeats `begin` for the calling thread until the deadline.
    pub(crate) fn begin_until(self: &Arc<Self>, deadline: Instant) -> Option<OpenRead> {
        loop {
            match self.begin(Some(thread::current().id())) {
                None if Instant::now() < deadline => thread::sleep(POLL),
                read => return read,
            }
        }
    }

    /// Ends the claim for good, because the keeper or its process ends.
    pub(super) fn end(&self) {
        self.state.lock().has_ended = true;
        self.claims.withdraw();
        self.changed.notify_one();
    }

    fn end_periods(&self) {
        let mut state = self.state.lock();
        while !state.has_ended {
            self.changed.wait_while(&mut state, |it| !it.is_shared && !it.has_ended);
            self.changed.wait_while_for(&mut state, |it| !it.has_ended, SHARED_FOR);
            state.is_shared = false;
            self.withdraw_if_idle(&state);
        }
    }

    fn withdraw_if_idle(&self, state: &State) {
        if state.open.is_empty() && !state.is_shared {
            self.claims.withdraw();
        }
    }
}

impl Drop for OpenRead {
    fn drop(&mut self) {
        let Some((reads, thread)) = &self.0 else { return };
        let mut state = reads.state.lock();
        if let Some(at) = state.open.iter().rposition(|it| it == thread) {
            state.open.swap_remove(at);
        }
        reads.withdraw_if_idle(&state);
    }
}

/// Keeps new reads away from a node until it is dropped.
pub(super) struct Leaving {
    claims: Claims,
    since: Instant,
}

impl Leaving {
    /// Returns None if the keeper has no node.
    pub(super) fn announce(keeper: &Keeper) -> Option<Self> {
        // Open a second descriptor, because the keeper's own withdraws its claims as soon as the node begins to stop.
        let claims = Claims(keeper.has_node().then(|| directory::open(&keeper.dir))?.ok()?);
        claims.announce_leaving();
        let since = Instant::now();
        Some(Self { claims, since })
    }

    pub(super) fn wait_for_reads(&self, deadline: Instant) {
        while self.claims.sees_reads() && Instant::now() < deadline.min(self.since + LONGEST_WAIT) {
            thread::sleep(POLL);
        }
    }
}
