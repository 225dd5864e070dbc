//! Keeps the extension's route to a cluster, and follows the host's node when it moves between processes.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use super::directory;
use super::handover::Handover;
use crate::client::Connector;
use crate::db::polled_interrupts::wait_in_steps;
use crate::error::{Detail, Error, Kind, Result};
use crate::fork::PerProcess;
use crate::node::{Goal, Keeper, OpenRead, Place, holder};
use crate::settings::{Cluster, Role};

static ALL: PerProcess<Mutex<Vec<Arc<Access>>>> = PerProcess::new();

/// Returns the directory in which these settings may start a node.
fn node_dir(cluster: &Cluster) -> Option<&Path> {
    cluster.dir().filter(|_| cluster.describes_node())
}

/// Manages how this process reaches one cluster: through an in-process node, or as a network client. It is never dropped.
pub(super) struct Access {
    cluster: Cluster,
    /// The connector through which this process currently reaches the cluster, or the error with which the in-process node failed
    /// to start. None while that node starts for the first time.
    route: Mutex<Option<Result<Arc<Connector>>>>,
    decided: Condvar,
    /// Counts how often the field `route` has been set. Each time, this process may reach the cluster in a new way, so sessions are
    /// recreated.
    changes: AtomicU64,
    /// The value of the counter `changes` right after this process's node last stopped. A session that was created while the
    /// counter was lower still uses the stopped node.
    ended: AtomicU64,
    /// File locks that keep this host's write transactions in order when the node restarts in another process. Unset if this
    /// process cannot open the data directory.
    handover: OnceLock<Arc<Handover>>,
    /// The error that prevents this process from running the configured node, if any.
    obstacle: OnceLock<Error>,
    keeper: OnceLock<Arc<Keeper>>,
    keeps_cluster: AtomicBool,
}

impl Access {
    /// Returns the object that manages this process's access to `cluster`, creating it if necessary. If the process is configured
    /// to run a node of that cluster, this call does not wait for the node to start.
    pub(super) fn of(cluster: &Cluster) -> Result<Arc<Self>> {
        let mut all = ALL.get().lock();
        if let Some(known) = all.iter().find(|known| known.cluster == *cluster) {
            return Ok(Arc::clone(known));
        }
        if let Some(dir) = node_dir(cluster)
            && let Some(other) = all.iter().find(|known| node_dir(&known.cluster) == Some(dir))
        {
            return Err(Error::invalid(format!(
                "this process already uses the directory {} with another {}",
                dir.display(),
                cluster.differences(&other.cluster)
            )));
        }
        if cluster.chooses_port() {
            return Err(Error::invalid(
                "the host's other processes cannot dial port 0: give address a fixed port",
            ));
        }
        let access = Arc::new(Self {
            cluster: cluster.clone(),
            route: Mutex::new(None),
            decided: Condvar::new(),
            changes: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            handover: OnceLock::new(),
            obstacle: OnceLock::new(),
            keeper: OnceLock::new(),
            keeps_cluster: AtomicBool::new(false),
        });
        if cluster.adopted.is_none() {
            access.begin()?;
        }
        all.push(Arc::clone(&access));
        Ok(access)
    }

    /// Returns true once any connection has asked to stay with the cluster. All connections share the connector that stays.
    pub(super) fn keeps_cluster(&self, is_asked: bool) -> bool {
        self.keeps_cluster.fetch_or(is_asked, Ordering::Relaxed) || is_asked
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Returns true if this process's node has stopped since a given SQL session was created. `route` is the value of
    /// `Access::changes` at the session's creation.
    pub(super) fn has_ended(&self, route: u64) -> bool {
        route < self.ended.load(Ordering::Acquire)
    }

    pub(super) fn connector(&self, deadline: Instant) -> Result<Arc<Connector>> {
        let decided = wait_in_steps(deadline, |step| {
            let mut route = self.route.lock();
            self.decided.wait_while_until(&mut route, |route| route.is_none(), step);
            route.clone()
        })?;
        decided.unwrap_or_else(|| {
            let starting = Error::new(
                Kind::NoLeader,
                "the node is still starting: it reads its data, or waits for the hosts in the setting cluster. A new cluster \
                 needs all of them, and an existing one a majority",
            );
            let cause = self.keeper.get().and_then(|it| it.missing_members());
            Err(cause.into_iter().fold(starting, Error::with))
        })
    }

    /// Makes the node's process wait for a new transaction. If that process is already leaving, waits for its end.
    pub(super) fn begin_read(&self, deadline: impl FnOnce() -> Instant) -> Result<OpenRead> {
        let Some(reads) = self.keeper.get().map(|it| &it.reads) else {
            return Ok(OpenRead::default());
        };
        let read = match reads.begin(Some(thread::current().id())) {
            None => wait_in_steps(deadline(), |step| reads.begin_until(step))?,
            read => read,
        };
        Ok(read.unwrap_or_default())
    }

    pub(super) fn handover(&self) -> Option<&Arc<Handover>> {
        self.handover.get()
    }

    /// Adds a hint to `error` if this host's node did not answer. If another process runs the node, the hint names that process.
    /// Otherwise the hint says why this process cannot run the node.
    pub(super) fn explain(&self, error: Error) -> Error {
        let is_unanswered = matches!(
            error.kind(),
            Kind::NoLeader | Kind::Timeout | Kind::Unknown | Kind::TransactionLost
        );
        let dir = node_dir(&self.cluster).filter(|_| is_unanswered && error.detail() != Detail::OwnNodeAnswered);
        let obstacle = || self.obstacle.get().map(|obstacle| obstacle.message().to_owned());
        match dir.and_then(|dir| holder::describe(dir).or_else(obstacle)) {
            Some(cause) => error.with(cause),
            None => error,
        }
    }

    fn set(&self, route: Result<Arc<Connector>>) {
        *self.route.lock() = Some(route);
        self.changes.fetch_add(1, Ordering::AcqRel);
        self.decided.notify_all();
    }

    /// Reaches the cluster through `connector` from now on.
    pub(super) fn adopt(&self, connector: Arc<Connector>) {
        let is_known = matches!(&*self.route.lock(), Some(Ok(known)) if Arc::ptr_eq(known, &connector));
        if !is_known {
            self.set(Ok(connector));
        }
    }

    fn follow(&self, place: &Place, client: &Arc<Connector>) {
        match place {
            Place::Undecided => {}
            Place::Here(connector) => self.set(Ok(Arc::clone(connector))),
            Place::Failed(error) | Place::Ended(error) => self.set(Err(error.clone().at("the node does not run"))),
            Place::Elsewhere | Place::Unshared => {
                let was_here = matches!(&*self.route.lock(), Some(Ok(known)) if !Arc::ptr_eq(known, client));
                self.adopt(Arc::clone(client));
                if was_here {
                    self.ended.store(self.changes(), Ordering::Release);
                }
            }
        }
    }

    fn begin(self: &Arc<Self>) -> Result<()> {
        let (node, dir) = match self.cluster.role()? {
            Role::Host(node, dir) => (*node, dir),
            Role::Client(connector, obstacle) => {
                if let Some(obstacle) = obstacle {
                    let _ = self.obstacle.set(obstacle);
                }
                self.set(Ok(connector));
                return Ok(());
            }
        };
        let client = self.cluster.client_of(&node)?;
        let failed = |error| Error::invalid(format!("dir {}: {error}", dir.display()));
        let descriptor = directory::open(dir).map_err(failed)?;
        let _ = self.handover.set(Arc::new(Handover::open(dir).map_err(failed)?));
        let access = Arc::clone(self);
        let keeper = Keeper::begin(node, Goal::Serve, move |place| access.follow(place, &client))?;
        self.keeper.get_or_init(|| keeper).announce_extension(descriptor);
        Ok(())
    }
}
