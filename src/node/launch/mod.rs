//! Starts a node on a separate thread, because loading the log may be slow and a disk may hang. If a caller stops waiting, the
//! start continues in the background. A later caller can wait for it or cancel it.

mod steps;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::client::{Wake, WakeSlot};
use crate::error::{Detail, Error, Kind, Result};
use crate::limits;
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::busy::DirectoryGuard;
use crate::node::instance::Instance;
use crate::sys;
pub(super) use steps::{check_recovery, complete, keep_key};

/// The retry interval of a start that waits for name resolution or for other nodes.
const RETRY: Duration = Duration::from_millis(200);

/// The result of a start.
pub(crate) trait Started: Sized + Send + 'static {
    fn start(launch: &Launch<Self>, config: &Config) -> Result<Self>;
    /// Releases the node, which stops if it has no other user.
    fn leave(&self, deadline: Instant);
}

pub(crate) struct Launch<T> {
    place: String,
    dir: PathBuf,
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    outcome: Option<Result<()>>,
    /// The started node, until `take` removes it.
    instance: Option<T>,
    unwanted: bool,
    /// The error of the last failed attempt to start. It tells what the node is still waiting for.
    obstacle: Option<Error>,
    /// A counter that is incremented to wake the waiting threads, so that they check for an interrupt.
    rung: u64,
}

impl<T: Started> Launch<T> {
    pub(crate) fn begin(config: Config) -> Result<Arc<Self>> {
        let launch = Arc::new(Self {
            place: config.address.to_string(),
            dir: config.dir.clone(),
            state: Mutex::new(State {
                outcome: None,
                instance: None,
                unwanted: false,
                obstacle: None,
                rung: 0,
            }),
            changed: Condvar::new(),
        });
        let doing = Arc::clone(&launch);
        sys::spawn("dqlite-start", move || doing.run(&config))
            .map_err(|error| Error::internal(format!("no thread to start the node on: {error}")))?;
        Ok(launch)
    }

    fn run(&self, config: &Config) {
        // A shared node is started by its keeper, whose own launch takes the guard.
        let turn = (!config.is_shared).then(|| DirectoryGuard::wait(&config.dir, || self.state.lock().unwanted));
        let outcome = match turn {
            Some(None) => Err(self.given_up()),
            _ => catch_unwind(AssertUnwindSafe(|| T::start(self, config))).unwrap_or_else(|_| {
                Err(Error::internal(
                    "a bug in libdqlitepy: the start panicked; please report it",
                ))
            }),
        };
        let mut state = self.state.lock();
        let outcome = match outcome {
            Ok(instance) if state.unwanted => {
                drop(state);
                instance.leave(Instant::now() + limits::STOP.get());
                state = self.state.lock();
                Err(self.given_up())
            }
            Ok(instance) => {
                state.instance = Some(instance);
                Ok(())
            }
            Err(error) => Err(error),
        };
        state.outcome = Some(outcome);
        self.changed.notify_all();
    }

    /// Starts the node. A normal start (`Goal::Serve`) is retried while it fails with `Kind::NoLeader`, which means that the
    /// node's host name does not resolve yet or that the configured peers do not answer. Such a failure has no side effects.
    pub(crate) fn start_here(&self, config: &Config) -> Result<Arc<Instance>> {
        let pause = |obstacle: Error| {
            let (before, is_urgent) = (self.obstacle(), obstacle.detail() == Detail::NeedsOperator);
            if before.is_none_or(|it| is_urgent && it.detail() != Detail::NeedsOperator) {
                log::warn_if(is_urgent, format_args!("{obstacle}"));
            }
            self.pause(obstacle, RETRY)
        };
        loop {
            let obstacle = match steps::start_or_attach(config, &pause) {
                Err(error) if error.kind() == Kind::NoLeader && config.goal == Goal::Serve => error,
                done => return done,
            };
            pause(obstacle)?;
        }
    }

    /// Records what the start waits for, and sleeps. Fails if the start is cancelled.
    pub(crate) fn pause(&self, obstacle: Error, time: Duration) -> Result<()> {
        let mut state = self.state.lock();
        state.obstacle = Some(obstacle);
        self.changed.wait_while_for(&mut state, |state| !state.unwanted, time);
        if state.unwanted { Err(self.given_up()) } else { Ok(()) }
    }

    /// Returns the error that last made the node retry its startup, if any.
    pub(crate) fn obstacle(&self) -> Option<Error> {
        self.state.lock().obstacle.clone()
    }

    fn given_up(&self) -> Error {
        Error::new(
            Kind::Shutdown,
            format!("the node at {} was stopped while it started", self.place),
        )
    }

    /// Returns the result of starting the node, or None while the node is still starting.
    pub(crate) fn outcome(&self) -> Option<Result<()>> {
        self.state.lock().outcome.clone()
    }

    /// Takes the started node. Returns None if it has not started or was already taken.
    pub(crate) fn take(&self) -> Option<T> {
        self.state.lock().instance.take()
    }

    /// Waits until the node's startup has ended, successfully or not; `outcome` then tells which. Another thread can interrupt
    /// the wait through `call`.
    pub(crate) fn wait(self: &Arc<Self>, call: &WakeSlot, deadline: Instant) -> Result<()> {
        call.watch(Box::new(LaunchWaker(Arc::downgrade(self))))?;
        loop {
            let rung = self.state.lock().rung;
            // Not with this lock held: the waker takes it while it holds the call's lock.
            call.check()?;
            let mut state = self.state.lock();
            if state.outcome.is_some() {
                return Ok(());
            }
            if state.rung == rung && self.changed.wait_until(&mut state, deadline).timed_out() {
                if let Some(obstacle) = state.obstacle.clone() {
                    return Err(
                        obstacle.with("the node goes on trying in the background (API: dqlitepy_node_start waits again, stop ends it)")
                    );
                }
                return Err(Error::new(
                    Kind::Timeout,
                    format!(
                        "the node at {} has not started before the deadline: its log in {} takes longer to load, the disk \
                         does not answer, or the node that ran there is still stopping. It goes on in the background; start \
                         waits again, stop ends it",
                        self.place,
                        self.dir.display()
                    ),
                ));
            }
        }
    }

    /// Cancels the start, and waits until it has ended or the deadline has passed. If the start succeeds despite the
    /// cancellation, the node is stopped at once.
    pub(crate) fn give_up(&self, deadline: Instant) -> Result<()> {
        self.state.lock().unwanted = true;
        self.changed.notify_all();
        DirectoryGuard::wake_all();
        let mut state = self.state.lock();
        while state.outcome.is_none() {
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return Err(Error::new(
                    Kind::Timeout,
                    format!(
                        "the node at {} is still starting; it stops as soon as it has, and {} stays locked until then",
                        self.place,
                        self.dir.display()
                    ),
                ));
            }
        }
        // It may have started just before.
        let started = state.instance.take();
        drop(state);
        if let Some(instance) = started {
            instance.leave(deadline);
        }
        Ok(())
    }
}

/// Wakes the threads that wait for a node to finish starting.
struct LaunchWaker<T>(Weak<Launch<T>>);

impl<T: Started> Wake for LaunchWaker<T> {
    fn wake(&self) {
        if let Some(launch) = self.0.upgrade() {
            launch.state.lock().rung += 1;
            launch.changed.notify_all();
        }
    }

    fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}
