//! Elects one process of a host to run a node, and lets another one take over when it ends. The SQLite extension and shared handles
//! each have a `Keeper`.
//!
//! An `flock` on the data directory decides. dqlite's own lock file cannot, because dqlite binds the node's port before locking it.

mod departure;
mod exit;
pub(crate) mod open_reads;

use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use dqlitepy_common::directory;
use parking_lot::{Condvar, Mutex};

use self::open_reads::{Leaving, OpenReads};
use crate::client::{Connector, Wake};
use crate::engine::lock_file::LockFile;
use crate::engine::store::StorageMode;
use crate::engine::store::files::has_packed_log;
use crate::error::{Detail, Error, Kind, Result};
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::claims::Claims;
use crate::node::directory::{files, lock_watch};
use crate::node::handle::{Node, Phase, destroyed};
use crate::node::instance::end_of_drain;
use crate::node::launch::complete;
use crate::node::launch::keep_key;
use crate::sys;

/// The interval between attempts to start the node.
const PAUSE: Duration = Duration::from_secs(1);

/// The initial retry interval while another process has the node's port or files. It is short because that process may be exiting,
/// in which case they are free a moment later.
const FIRST_PAUSE: Duration = Duration::from_millis(2);

/// Where the node runs, as one keeper knows it.
#[derive(Clone, Default)]
pub(crate) enum Place {
    #[default]
    Undecided,
    Here(Arc<Connector>),
    /// Another keeper runs the node, or a takeover is in progress.
    Elsewhere,
    /// A program without a keeper, such as `dqlitepy serve`, has the node's files, or has recorded that it owns them.
    Unshared,
    /// The last start has failed. The keeper tries again.
    Failed(Error),
    /// The keeper will not start the node again.
    Ended(Error),
}

pub(crate) struct Keeper {
    pub(super) node: Node,
    dir: PathBuf,
    /// Its descriptor also takes the `flock`.
    pub(super) claims: Claims,
    /// The claims of the shared handle for which this keeper works.
    pub(super) handle: OnceLock<Weak<Claims>>,
    /// The claim of the extension for which this keeper works. It outlasts each start of the node, unlike `claims`.
    extension: OnceLock<Claims>,
    pub(crate) reads: Arc<OpenReads>,
    watched: Arc<File>,
    /// The lock file of the only data on which the node may start. It stays open, so that no new file gets its inode.
    pinned: OnceLock<(File, LockFile)>,
    on_move: Box<dyn Fn(&Place) + Send + Sync>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    place: Place,
    /// Whether the event has happened for which the thread waits.
    is_due: bool,
    /// The deadline for stopping the node, once the keeper has been told to leave.
    leaves_by: Option<Instant>,
    /// Whether the other processes have been told not to count on this one.
    is_departing: bool,
    has_left: bool,
}

impl Keeper {
    /// Starts a thread that runs `node` whenever no other process does. `goal` applies to the first start. `on_move` must not block.
    pub(crate) fn begin(node: Node, goal: Goal, on_move: impl Fn(&Place) + Send + Sync + 'static) -> Result<Arc<Self>> {
        let dir = node.config.lock().dir.clone();
        node.config.lock().is_shared = false;
        let open = || directory::open(&dir).map_err(|error| Error::invalid(format!("dir {}: {error}", dir.display())));
        let keeper = Arc::new(Self {
            node,
            claims: Claims(open()?),
            handle: OnceLock::new(),
            extension: OnceLock::new(),
            reads: OpenReads::new(Claims(open()?)),
            watched: Arc::new(open()?),
            dir,
            pinned: OnceLock::new(),
            on_move: Box::new(on_move),
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let config = keeper.node.config.lock().clone();
        keep_key(&Config { goal, ..config });
        exit::register(&keeper);
        let own = Arc::clone(&keeper);
        sys::spawn("dqlite-keeper", move || {
            if let Err(error) = own.keep(goal) {
                own.set(Place::Ended(error));
            }
            own.finish();
        })
        .map_err(|error| Error::internal(format!("no thread for the node: {error}")))?;
        Ok(keeper)
    }

    pub(super) fn place(&self) -> Place {
        self.state.lock().place.clone()
    }

    /// Allows later starts only on the data that the directory has now. Open sessions must not continue on an empty node.
    pub(super) fn pin_data(&self) -> Result<()> {
        let opened = LockFile::open(&self.dir)
            .map_err(|error| Error::internal(format!("opening the lock file in {}: {error}", self.dir.display())))?;
        self.pinned.get_or_init(|| opened);
        Ok(())
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.pinned.get().is_some()
    }

    pub(super) fn check_data(&self) -> Result<()> {
        match self.pinned.get() {
            Some((_, pinned)) if pinned.is_gone_from(&self.dir) => Err(Error::internal(format!(
                "the node is lost: its data directory {} was deleted, moved or replaced while it was shared",
                self.dir.display()
            ))),
            _ => Ok(()),
        }
    }

    /// Tells the thread to end, and to leave the node to the other processes.
    pub(super) fn dismiss(&self, deadline: Instant) {
        self.change(|state| state.leaves_by = state.leaves_by.or(Some(deadline)));
        self.node.starts.close(destroyed());
    }

    pub(super) fn leave(&self, deadline: Instant) -> Result<()> {
        self.dismiss(deadline);
        let mut state = self.state.lock();
        self.changed
            .wait_while_until(&mut state, |state| !state.has_left, deadline);
        if state.has_left {
            return Ok(());
        }
        let late = "did not stop before the deadline; it continues to stop in the background";
        Err(Error::new(
            Kind::Timeout,
            format!("the node in {} {late}", self.dir.display()),
        ))
    }

    fn keep(self: &Arc<Self>, mut goal: Goal) -> Result<()> {
        let mut pause = FIRST_PAUSE;
        while !self.is_leaving() {
            self.check_data()?;
            // Where directories cannot be locked, the processes compete for the engine's lock.
            let is_elected = !matches!(self.claims.0.try_lock(), Err(TryLockError::WouldBlock));
            if goal != Goal::Serve && self.is_in_use() {
                let (dir, advice) = (self.dir.display(), goal.advice());
                return Err(Error::misuse(format!("another process runs the node in {dir}{advice}")));
            }
            if !is_elected && goal != Goal::Serve {
                // The lock's owner either only watches it, or is about to run the node.
                self.sleep(PAUSE / 10);
                continue;
            }
            if !is_elected {
                self.wait_for_lock();
                pause = FIRST_PAUSE;
                continue;
            }
            let yields = self.contradicts_handles();
            let is_owned = goal == Goal::Serve && !self.has_node() && directory::is_owned_by_service(&self.dir);
            match (!yields && !is_owned && !self.is_in_use()).then(|| self.run(goal)) {
                None if yields => {
                    self.release();
                    self.set(Place::Elsewhere);
                }
                None => self.set(Place::Unshared),
                Some(Ok(())) => (goal, pause) = (Goal::Serve, PAUSE),
                Some(Err(error)) if goal != Goal::Serve || self.is_leaving() || error.detail() == Detail::Yielded => {
                    return Err(error);
                }
                // The other process is exiting, or has no keeper and has started at the same time.
                Some(Err(error)) if error.detail() == Detail::InUse && (pause < PAUSE || self.is_in_use()) => {}
                Some(Err(error)) => {
                    self.fail(error);
                    pause = PAUSE;
                }
            }
            self.sleep(pause);
            pause = PAUSE.min(2 * pause);
        }
        Ok(())
    }

    pub(super) fn has_node(&self) -> bool {
        matches!(*self.node.phase(), Phase::Starting(..) | Phase::Running(_))
    }

    /// Returns the reason why the keeper's own node waits for other members, if it does.
    pub(crate) fn missing_members(&self) -> Option<Error> {
        match &*self.node.phase() {
            Phase::Starting(launch, _) => launch.obstacle(),
            Phase::Running(running) => {
                let instance = running.backend.instance().filter(|it| it.background().waits())?;
                let reason = instance.background().why_unjoined();
                reason.or_else(|| Some(Error::new(Kind::NoLeader, "it has not joined its cluster yet")))
            }
            _ => None,
        }
    }

    fn is_in_use(&self) -> bool {
        !self.has_node() && files::check_unlocked(&self.dir).is_err()
    }

    /// Returns true if this keeper has to leave the start of the node to the other handles.
    fn contradicts_handles(&self) -> bool {
        let config = self.node.config.lock().clone();
        if self.has_node() || !self.claims.sees_handles() {
            return false;
        }
        if config.is_complete {
            // At its own takeover, that handle would convert the directory back.
            return config.options.storage == Some(StorageMode::File) && self.claims.sees_storage(StorageMode::Memory);
        }
        // The extension is never refused, so it may even lack TLS.
        complete(&config).is_ok_and(|config| !self.claims.differences(&config).is_empty())
    }

    fn wait_for_lock(self: &Arc<Self>) {
        // The other process may fail for the same reason, so callers keep getting that reason until it has the node.
        if matches!(self.place(), Place::Failed(_)) && !self.is_in_use() {
            return self.sleep(PAUSE / 4);
        }
        self.set(Place::Elsewhere);
        match lock_watch::when_free(&self.watched, Box::new(Event(Arc::downgrade(self)))) {
            Ok(()) => self.wait_for_event(),
            Err(_) => self.sleep(PAUSE),
        }
    }

    /// Starts the node, and blocks until it stops or the keeper leaves.
    fn run(self: &Arc<Self>, goal: Goal) -> Result<()> {
        self.claims.announce_start();
        self.node.start_to(goal, false)?;
        let running = self.node.running()?;
        if let Some(instance) = running.backend.instance() {
            let mut config = instance.config().clone();
            config.options.storage = instance.storage().map(|it| match it.store.is_in_files() {
                true => StorageMode::File,
                false => StorageMode::Memory,
            });
            config.options.packed_log = Some(has_packed_log(&config.dir));
            self.claims.claim(&config);
            // Announced under the lock, so that the last process never mistakes a departing process for one that stays.
            let state = self.state.lock();
            if !state.is_departing {
                self.claims.announce_serving();
            }
            drop(state);
            self.set(Place::Here(Arc::clone(&running.connector)));
        }
        match self.node.at_end(Box::new(Event(Arc::downgrade(self)))) {
            Ok(()) => self.wait_for_event(),
            Err(_) => self.set(Place::Elsewhere),
        }
        self.claims.withdraw();
        if let Err(error) = self.node.connector() {
            if error.detail() == Detail::Yielded {
                return Err(error);
            }
            log::error(format_args!(
                "the shared node in {} has ended: {error}",
                self.dir.display()
            ));
            // Another start in this process may be stopping it, and has to protect its own files first.
            self.sleep(PAUSE);
            let _ = self.node.stop();
        }
        Ok(())
    }

    fn fail(&self, error: Error) {
        log::error(format_args!(
            "the shared node in {} does not run: {error}",
            self.dir.display()
        ));
        if self.node.running().is_ok_and(|it| it.backend.check().is_err()) {
            let _ = self.node.stop();
        }
        // The cause may be this process's own, such as its rights or its limits.
        if !self.has_node() {
            self.release();
        }
        self.set(Place::Failed(error));
    }

    fn finish(&self) {
        let deadline = self.state.lock().leaves_by;
        self.reads.end();
        let stops_node = deadline.is_some() && self.node.instance().is_none_or(|it| it.has_one_handle());
        let leaving = stops_node.then(|| Leaving::announce(self)).flatten();
        if let Some((leaving, deadline)) = leaving.as_ref().zip(deadline) {
            leaving.wait_for_reads(end_of_drain(deadline));
        }
        let drained = deadline.map(end_of_drain);
        if let (Ok(running), Some(deadline)) = (self.node.running(), deadline) {
            running.give_lead_away(deadline);
        }
        // The node continues if a handle without a keeper uses it too.
        self.node.destroy_after(drained);
        drop(leaving);
        self.release();
        self.change(|state| state.has_left = true);
    }

    fn release(&self) {
        self.claims.withdraw();
        // It fails only where locking has failed too.
        let _ = self.claims.0.unlock();
    }

    fn set(&self, place: Place) {
        self.state.lock().place = place.clone();
        self.reads.follow(&place);
        (self.on_move)(&place);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    fn is_leaving(&self) -> bool {
        self.state.lock().leaves_by.is_some()
    }

    fn sleep(&self, time: Duration) {
        let mut state = self.state.lock();
        self.changed
            .wait_while_for(&mut state, |state| state.leaves_by.is_none(), time);
    }

    fn wait_for_event(&self) {
        let mut state = self.state.lock();
        self.changed
            .wait_while(&mut state, |state| !state.is_due && state.leaves_by.is_none());
        state.is_due = false;
    }
}

/// Tells a keeper that its node has ended, or that the lock is free. The place changes at once, so that no caller gets a stopped node.
struct Event(Weak<Keeper>);

impl Wake for Event {
    fn wake(&self) {
        if let Some(keeper) = self.0.upgrade() {
            keeper.set(Place::Elsewhere);
            keeper.change(|state| state.is_due = true);
        }
    }

    fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}
