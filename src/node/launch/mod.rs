//! Starts a node on a separate thread, because loading the log may be slow and a disk may hang. If a caller stops waiting, the
//! start continues in the background. A later caller can wait for it or cancel it.

mod steps;

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::client::{Wake, WakeSlot};
use crate::error::{Detail, Error, Kind, Result};
use crate::limits;
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::busy::DirectoryGuard;
use crate::node::directory::claims::Claims;
use crate::node::instance::Instance;
use crate::node::start::arrival::{self, Arrival};
use crate::node::survey::Surveyor;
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
    /// The state in which the listed hosts were found. It is set before the start changes anything, and only for a caller that may
    /// return early.
    arrival: OnceLock<Arrival>,
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    outcome: Option<Result<()>>,
    /// The started node, until `take` removes it.
    instance: Option<T>,
    unwanted: bool,
    /// Whether the caller has been told of a success although the start continues.
    has_returned_early: bool,
    /// The error of the last failed attempt to start. It tells what the node is still waiting for.
    obstacle: Option<Error>,
    /// A counter that is incremented to wake the waiting threads, so that they check for an interrupt.
    rung: u64,
}

impl<T: Started> Launch<T> {
    /// With `may_return_early`, an empty node first looks for its listed hosts.
    pub(crate) fn begin(config: Config, may_return_early: bool) -> Result<Arc<Self>> {
        let launch = Arc::new(Self {
            place: config.address.to_string(),
            dir: config.dir.clone(),
            arrival: OnceLock::new(),
            state: Mutex::new(State {
                outcome: None,
                instance: None,
                unwanted: false,
                has_returned_early: false,
                obstacle: None,
                rung: 0,
            }),
            changed: Condvar::new(),
        });
        let doing = Arc::clone(&launch);
        sys::spawn("dqlite-start", move || doing.run(&config, may_return_early))
            .map_err(|error| Error::internal(format!("no thread to start the node on: {error}")))?;
        Ok(launch)
    }

    fn run(&self, config: &Config, may_return_early: bool) {
        let mut turn = None;
        let start = || {
            if may_return_early {
                self.look_for_hosts(config);
            }
            // A shared node is started by its keeper, whose own launch takes the guard.
            if !config.is_shared {
                let guard = DirectoryGuard::wait(&config.dir, || self.state.lock().unwanted);
                turn = Some(guard.ok_or_else(|| self.given_up())?);
            }
            T::start(self, config)
        };
        let outcome = catch_unwind(AssertUnwindSafe(start)).unwrap_or_else(|_| {
            Err(Error::internal(
                "a bug in libdqlitepy: the start panicked; please report it",
            ))
        });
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

    fn look_for_hosts(&self, config: &Config) {
        // The start itself reports wrong settings.
        let Some(Ok(config)) = arrival::needs_other_hosts(config).then(|| complete(config)) else {
            return;
        };
        // Listed nodes whose directories were deleted would answer as a cluster, and the start stops them anyway.
        if Instance::stop_orphans(&config).is_ok()
            && let Some(arrival) = Arrival::look(&config)
            && let Arrival::Early(reason) = self.arrival.get_or_init(|| arrival)
            && DirectoryGuard::is_taken(&config.dir)
            && Surveyor::new(&config).is_founder(&self.place)
        {
            // The start of another handle listens already, and keeps this one waiting for the directory.
            self.state.lock().obstacle = Some(reason.clone());
            self.changed.notify_all();
        }
    }

    pub(crate) fn arrival(&self) -> Option<&Arrival> {
        self.arrival.get()
    }

    /// Returns the absent hosts as an error, if the caller need not wait for the cluster.
    pub(crate) fn absent_hosts(&self) -> Option<&Error> {
        match self.arrival()? {
            Arrival::Early(reason) => Some(reason),
            Arrival::Last(_) => None,
        }
    }

    pub(crate) fn has_returned_early(&self) -> bool {
        self.state.lock().has_returned_early
    }

    /// Starts the node. A normal start (`Goal::Serve`) is retried while it fails with `Kind::NoLeader`, which means that the
    /// node's host name does not resolve yet or that the configured peers do not answer. Such a failure has no side effects.
    pub(crate) fn start_here(&self, config: &Config) -> Result<Arc<Instance>> {
        // Attached processes use the other members meanwhile. With a slash, only a directory is opened, and no pipe can block.
        let _loading = File::open(config.dir.join(""))
            .map(Claims)
            .inspect(Claims::announce_loading);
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
            // After `AwaitsHosts`, the listed hosts have just answered. No pause follows then, because they must not find the port
            // closed for long.
            if obstacle.detail() != Detail::AwaitsHosts {
                pause(obstacle)?;
            }
        }
    }

    /// Records what the start waits for, and sleeps. Fails if the start is cancelled.
    pub(crate) fn pause(&self, obstacle: Error, time: Duration) -> Result<()> {
        let mut state = self.state.lock();
        state.obstacle = Some(obstacle);
        self.changed.notify_all();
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
    /// the wait through `call`. With `may_return_early`, the wait also ends when the node listens and waits for an absent host.
    pub(crate) fn wait(self: &Arc<Self>, call: &WakeSlot, deadline: Instant, may_return_early: bool) -> Result<()> {
        call.watch(Box::new(LaunchWaker(Arc::downgrade(self))))?;
        loop {
            let rung = self.state.lock().rung;
            // Not with this lock held: the waker takes it while it holds the call's lock.
            call.check()?;
            let mut state = self.state.lock();
            if state.outcome.is_some() {
                return Ok(());
            }
            let listens = state
                .obstacle
                .as_ref()
                .is_some_and(|it| it.detail() == Detail::AwaitsHosts);
            if may_return_early && listens && self.absent_hosts().is_some() {
                state.has_returned_early = true;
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
