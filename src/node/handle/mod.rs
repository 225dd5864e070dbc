//! Implements `Node`, the handle through which a caller configures, starts, uses and stops a node. Several handles may share one
//! running node.

mod backend;
mod databases;
mod early_return;
pub(super) mod health;
pub(super) mod keeper;
pub(super) mod metrics;
mod shared_node;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::client::{self, Connector, WakeSlot};
use crate::db::{Database, OutdatedIndexes, ReadMode, Reads, SharedSession};
use crate::error::{Error, Kind, Result};
use crate::limits::{self, Timeout};
use crate::log;
use crate::metrics::Metrics;
use crate::net::Address;
use crate::node::config::{Config, Goal};
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::{files, target, tls_settings};
use crate::node::handle::backend::Backend;
use crate::node::instance::{Instance, end_of_drain};
use crate::node::launch::{Launch, Started, check_recovery};
use crate::node::start::arrival::Arrival;
use crate::wire::LeaderPriority;

pub(crate) struct Node {
    pub(super) config: Mutex<Config>,
    phase: Mutex<Phase>,
    /// Serializes `stop`, `destroy` and the beginning of `start`. It is not held while `start` waits for the node to come up.
    changing: Mutex<()>,
    /// Interrupts all calls that are waiting for the node to start.
    starts: WakeSlot,
    /// The counters of this handle's calls, kept across restarts.
    metrics: Arc<Metrics>,
    /// The node's id and address when it last ran. They are used as metric labels while the node is stopped.
    ran_as: Mutex<Option<(u64, String)>>,
    /// Runs the scan of the data directory for the disk metrics, with a timeout in case the disk hangs.
    look: DiskProbe,
    /// The setting that decides whether the leader or the local replica answers this handle's own queries.
    reads: Arc<Reads>,
    /// The limit for the replay of this handle's own transactions; 0 if replay is off.
    replay_limit: Mutex<u64>,
    /// The database that was current at the last `stop` or was chosen during a start, until that start takes it.
    kept_database: Mutex<Option<String>>,
}

enum Phase {
    Configured,
    /// The node is starting. If that fails, the handle returns to the phase stored in `Before`.
    Starting(Arc<Launch<Backend>>, Before),
    Running(Arc<Running>),
    /// The start has failed after its caller had been told of a success. Calls return this error until the next `stop`.
    Failed(Error),
    Stopped,
    Destroyed,
}

#[derive(Clone, Copy)]
enum Before {
    Configured,
    Stopped,
}

/// The per-handle state of a running node.
pub(super) struct Running {
    pub(super) backend: Backend,
    connector: Arc<Connector>,
    /// Interrupts all calls through this handle, including those of its sessions.
    wake: Arc<WakeSlot>,
    /// Interrupts the calls made directly on this handle, but not those of its sessions.
    own: Arc<WakeSlot>,
    databases: Mutex<HashMap<String, Arc<Database>>>,
    indexes: Arc<OutdatedIndexes>,
    current: Mutex<Option<Arc<Database>>>,
    /// The database that was current before the restart, or was chosen before the node had joined. It is opened at its first use,
    /// because a start may have no leader.
    unopened_database: Mutex<Option<String>>,
    /// The hosts that were absent when the empty node started, until a call has seen that the node has joined.
    absent_hosts: Mutex<Option<Error>>,
    call_timeout: Timeout,
    busy_timeout: Duration,
    replay_limit: u64,
    reads: Arc<Reads>,
    /// Whether a `start` call has returned success since the node last started. Until then, calling `start` again is not an
    /// error.
    announced: AtomicBool,
    /// Every call holds a read lock on this, so that `stop` and `destroy` can wait for all calls to return.
    calls: RwLock<()>,
}

impl Node {
    /// Creates a handle for a node that is not started yet. Validates the arguments and checks that an existing `dir` is
    /// writable. Creates no files and does not use the network.
    pub(crate) fn new(id: u64, address: &str, dir: &str, cluster: Vec<Address>) -> Result<Self> {
        Self::checked(Config::new(id, address, dir, cluster)?)
    }

    /// Like `new`, with all settings.
    pub(crate) fn checked(config: Config) -> Result<Self> {
        files::check_dir(&config.dir)?;
        target::note_opened(&config.dir);
        Self::of(config)
    }

    fn of(config: Config) -> Result<Self> {
        Ok(Self {
            config: Mutex::new(config),
            phase: Mutex::new(Phase::Configured),
            changing: Mutex::new(()),
            starts: WakeSlot::default(),
            metrics: Metrics::new(),
            ran_as: Mutex::default(),
            look: DiskProbe::default(),
            reads: Arc::new(Reads::of_environment()?),
            replay_limit: Mutex::new(crate::db::replay_of_environment()?),
            kept_database: Mutex::default(),
        })
    }

    /// Applies `change` to the configuration. Fails if the node is starting or running.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut Config) -> Result<()>) -> Result<()> {
        // Held to the end: a start that begins meanwhile would be without it.
        let phase = self.phase();
        let mut config = self.config.lock();
        if let Phase::Running(_) | Phase::Starting(..) = *phase {
            return Err(Error::misuse(format!(
                "the node at {} is running; its options can be set before start only",
                config.address
            )));
        }
        change(&mut config)
    }

    /// Lets clients in other processes open databases again after a restore has blocked them.
    pub(crate) fn release_clients(&self) {
        self.config.lock().hold.end();
    }

    /// Makes commits fail with `reason`, or succeed again if it is empty.
    pub(crate) fn refuse_writes(&self, reason: &str) -> Result<()> {
        let config = self.config.lock();
        if config.is_shared {
            return Err(Error::misuse(
                "a shared node cannot refuse writes, because another process may run it: start it without `shared`",
            ));
        }
        reason.clone_into(&mut config.write_refusal.lock());
        Ok(())
    }

    pub(crate) fn set_leader_priority(&self, priority: LeaderPriority) -> Result<()> {
        let phase = self.phase();
        match &*phase {
            Phase::Starting(..) => {
                return Err(Error::misuse(
                    "the node is starting; set its priority before or after that",
                ));
            }
            Phase::Running(running) => {
                let shared =
                    || Error::misuse("all processes of a shared node need the same priority; set it before the start");
                running
                    .backend
                    .own()
                    .ok_or_else(shared)?
                    .background()
                    .set_leader_priority(priority);
            }
            _ => {}
        }
        self.config.lock().options.leader_priority = priority;
        Ok(())
    }

    /// Sets the timeout for starting the node. It applies to future calls. 0 selects the process-wide value.
    pub(crate) fn set_start_timeout(&self, ms: u32) {
        self.config.lock().options.start_timeout.set(ms);
    }

    /// Sets the timeout of `stop` and `destroy`. 0 selects the process-wide value.
    pub(crate) fn set_stop_timeout(&self, ms: u32) {
        self.config.lock().options.stop_timeout.set(ms);
    }

    /// Sets the read mode for this handle's own queries; its sessions are not affected. With `local_only`, a query fails if the
    /// node's local replica cannot answer it.
    pub(crate) fn set_read_mode(&self, mode: ReadMode, local_only: bool) {
        self.reads.set(mode, local_only);
    }

    pub(crate) fn set_replay(&self, limit: u64) -> Result<()> {
        self.configure(|_| {
            *self.replay_limit.lock() = limit;
            Ok(())
        })
    }

    /// Interrupts the calls that are running on this handle. If one of them is starting the node, the startup continues in the
    /// background.
    pub(crate) fn interrupt(&self) {
        self.starts.interrupt_children();
        if let Phase::Running(running) = &*self.phase() {
            running.own.interrupt_children();
        }
    }

    /// Starts the node, or attaches to it if it runs in this process already. Returns when the node belongs to a cluster, or when
    /// the node is empty and waits for an absent host. In that case a second call waits for the cluster.
    pub(crate) fn start(&self) -> Result<()> {
        self.start_to(Goal::Serve, true)
    }

    /// Starts the node as the only member of its cluster, with the data that it has.
    pub(crate) fn recover(&self) -> Result<()> {
        self.start_to(Goal::Recover, false)
    }

    pub(crate) fn check_recovery(&self) -> Result<()> {
        if let Phase::Running(_) | Phase::Starting(..) = *self.phase() {
            return Err(Error::misuse(format!("the node is running{}", Goal::Recover.advice())));
        }
        let config = self.config.lock().clone();
        check_recovery(&config)
    }

    /// Starts an existing member at a new address, and has the cluster update its member list.
    pub(crate) fn change_address(&self) -> Result<()> {
        self.start_to(Goal::ChangeAddress, false)
    }

    fn start_to(&self, goal: Goal, may_return_early: bool) -> Result<()> {
        let deadline = Instant::now() + self.config.lock().options.start_timeout.get();
        self.starts.call(|call| {
            let launch = self.launch(goal, may_return_early, deadline)?;
            if let Some((launch, is_own)) = &launch {
                launch.wait(call, deadline, *is_own)?;
                if *is_own && launch.has_returned_early() {
                    return Ok(());
                }
                launch.outcome().transpose()?;
            }
            let running = self.running().map_err(stopped_meanwhile)?;
            running.backend.check().map_err(stopped_meanwhile)?;
            let arrival = launch
                .as_ref()
                .filter(|(_, is_own)| *is_own)
                .and_then(|(it, _)| it.arrival());
            let is_unjoined = |error: Error| error.kind() == Kind::NoLeader;
            if matches!(arrival, Some(Arrival::Early(_)))
                && running.wait_joined(call, Instant::now()).is_err_and(is_unjoined)
            {
                return Ok(());
            }
            if running.backend.own().is_some() || running.absent_hosts.lock().is_some() {
                running.wait_joined(call, deadline)?;
            }
            running.announced.store(true, Ordering::Release);
            if let Some(Arrival::Last(hosts)) = arrival {
                // The node serves, so an interrupt only ends this wait.
                let _ = (running.wake.adopt(call)).and_then(|()| hosts.await_joins(call, deadline));
            }
            Ok(())
        })
    }

    /// Returns the warning that the node's startup produced. None if there was none or the node is not running.
    pub(crate) fn warning(&self) -> Option<String> {
        let running = self.running().ok()?;
        running.backend.instance()?.warning().map(str::to_owned)
    }

    /// Begins starting the node and returns the `Launch` to wait on. Reuses a `Launch` that is already in progress. The flag
    /// is true if this call has begun it.
    ///
    /// Returns None if the node is already running but its startup is incomplete. Either an earlier `start` call left it running
    /// without succeeding, or it is still joining a cluster. The caller then only has to wait until the node has joined.
    fn launch(
        &self,
        goal: Goal,
        may_return_early: bool,
        deadline: Instant,
    ) -> Result<Option<(Arc<Launch<Backend>>, bool)>> {
        let _changing = self.change(deadline)?;
        let mut phase = self.phase();
        let before = match &*phase {
            Phase::Starting(launch, _) if goal == Goal::Serve => return Ok(Some((Arc::clone(launch), false))),
            Phase::Starting(..) => return Err(Error::misuse(format!("the node is starting{}", goal.advice()))),
            // Another handle has stopped it.
            Phase::Running(running) if running.backend.own().is_some_and(|it| it.is_stopped()) => Before::Stopped,
            // The start before this one ended without a result, be it while the node was still waiting to join.
            Phase::Running(running)
                if goal == Goal::Serve
                    && (running.backend.own().is_some_and(|it| it.background().waits())
                        || !running.announced.load(Ordering::Acquire)) =>
            {
                return Ok(None);
            }
            Phase::Running(running) => {
                return Err(Error::misuse(format!(
                    "the node at {} is running already{}",
                    running.backend.me().address,
                    goal.advice()
                )));
            }
            Phase::Failed(error) => return Err(error.clone().with("stop the node before you start it again")),
            Phase::Destroyed => return Err(destroyed()),
            Phase::Configured => Before::Configured,
            Phase::Stopped => Before::Stopped,
        };
        let config = self.config.lock().clone();
        config.has_handed_over.store(false, Ordering::Release);
        // A shared node of `open` never waits for other hosts, whatever their state.
        let may_return_early = may_return_early && (config.options.awaits_members || !config.is_shared);
        let launch = Launch::begin(Config { goal, ..config }, may_return_early)?;
        *phase = Phase::Starting(Arc::clone(&launch), before);
        Ok(Some((launch, true)))
    }

    /// Takes the lock that keeps other threads from starting, stopping or destroying the node.
    fn change(&self, deadline: Instant) -> Result<MutexGuard<'_, ()>> {
        self.changing.try_lock_until(deadline).ok_or_else(|| {
            let address = &self.config.lock().address;
            let late = format!("another thread was still stopping the node at {address} at the deadline");
            Error::new(Kind::Timeout, late)
        })
    }

    /// Locks and returns the handle's lifecycle state. If the state is `Starting` but the startup has ended, updates the state
    /// first. It becomes `Running` after a success, and reverts to the previous state after a failure that `start` reports.
    fn phase(&self) -> MutexGuard<'_, Phase> {
        let mut phase = self.phase.lock();
        if let Phase::Starting(launch, before) = &*phase
            && let Some(outcome) = launch.outcome()
        {
            let absent_hosts = launch.absent_hosts().cloned();
            *phase = match (launch.take(), outcome, before) {
                (Some(backend), ..) => Phase::Running(Arc::new(self.running_with(backend, absent_hosts))),
                (None, Err(error), _) if launch.has_returned_early() => Phase::Failed(error),
                (None, _, Before::Configured) => Phase::Configured,
                (None, _, Before::Stopped) => Phase::Stopped,
            };
        }
        phase
    }

    fn running_with(&self, backend: Backend, absent_hosts: Option<Error>) -> Running {
        let options = self.config.lock().options.clone();
        let me = backend.me();
        crate::metrics::nodes::count_for(me.id, &me.address, &self.metrics);
        *self.ran_as.lock() = Some((me.id, me.address.clone()));
        let (wake, own) = (Arc::new(WakeSlot::default()), Arc::default());
        // Whoever calls is told if it has been lost or stopped meanwhile.
        let _ = wake.adopt(&own).and_then(|()| backend.register(&wake));
        let uncounted = Arc::new(backend.connector(Metrics::new()));
        let dir = backend.own().map_or(backend.config().dir.as_path(), |it| it.dir());
        Running {
            connector: Arc::new(backend.connector(Arc::clone(&self.metrics))),
            indexes: OutdatedIndexes::new(uncounted, Arc::clone(&wake), dir),
            backend,
            wake,
            own,
            databases: Mutex::new(HashMap::new()),
            current: Mutex::new(None),
            unopened_database: Mutex::new(self.kept_database.lock().take()),
            absent_hosts: Mutex::new(absent_hosts),
            call_timeout: options.call_timeout,
            busy_timeout: Duration::from_millis(options.busy_timeout_ms.into()),
            reads: Arc::clone(&self.reads),
            replay_limit: *self.replay_limit.lock(),
            announced: AtomicBool::new(false),
            calls: RwLock::new(()),
        }
    }

    /// Transfers this node's leadership and voter role to other members, if any can take them.
    pub(crate) fn handover(&self) -> Result<()> {
        if let Phase::Starting(launch, _) = &*self.phase() {
            // The node may find a cluster to join before the caller stops it.
            self.config.lock().has_handed_over.store(true, Ordering::Release);
            if launch.has_returned_early() {
                return Ok(());
            }
        }
        self.handover_until(None)
    }

    fn handover_until(&self, deadline: Option<Instant>) -> Result<()> {
        self.call(|running| {
            let (me, deadline) = (running.backend.me().id, deadline.unwrap_or_else(|| running.deadline()));
            // The node stays for its other processes, and the cluster must not lose a voter whenever a worker ends.
            let stays = match &running.backend {
                Backend::Own(_) => false,
                Backend::Shared(shared) if !shared.is_serving() && shared.instance().is_none() => return Ok(()),
                Backend::Shared(shared) => shared.claims.sees_handles(),
            };
            if stays && running.backend.instance().is_some_and(|it| it.background().waits()) {
                return Ok(());
            }
            let Some(instance) = &running.backend.instance().filter(|_| !stays) else {
                let address = &running.backend.me().address;
                return running.while_led(|connector| client::give_lead_away(connector, me, address, 0, deadline));
            };
            instance.background().set_leader_priority(LeaderPriority::Normal);
            let Some(_given) = instance.background().give_vote_away(instance, deadline) else {
                return Err(Error::new(
                    Kind::Timeout,
                    "the node was still being made a voter at the deadline; nothing was changed",
                ));
            };
            if instance.callbacks().is_new() {
                return Ok(());
            }
            running.while_led(|connector| client::handover(connector, me, deadline))
        })
    }

    /// Stops the node, for all its handles. It can be started again. A shared node continues for its other handles.
    pub(crate) fn stop(&self) -> Result<()> {
        let deadline = Instant::now() + self.config.lock().options.stop_timeout.get();
        let _changing = self.change(deadline)?;
        if let Some(launch) = self.unstarted(Phase::Stopped) {
            return launch.give_up(deadline);
        }
        if let phase @ Phase::Failed(_) = &mut *self.phase() {
            *phase = Phase::Stopped;
            return Ok(());
        }
        let running = self.running()?;
        let drained = end_of_drain(deadline);
        running.give_lead_away(deadline);
        if let Some(instance) = running.backend.own() {
            instance.resign(drained);
        }
        *self.phase.lock() = Phase::Stopped;
        let stopped = Error::new(
            Kind::Shutdown,
            format!(
                "the node at {} was stopped: start it, then open its databases and sessions anew",
                running.backend.me().address
            ),
        );
        running.end_calls(stopped, deadline);
        *self.kept_database.lock() = running.database_to_keep();
        match &running.backend {
            Backend::Own(instance) => instance.stop(deadline),
            Backend::Shared(shared) => shared.leave(deadline),
        }
    }

    /// Destroys this handle and cancels its calls. Also stops the node if this was its last handle.
    pub(crate) fn destroy(&self) {
        self.destroy_after(None);
    }

    /// Like `destroy`. `drained` replaces the end of the wait for open transactions.
    fn destroy_after(&self, drained: Option<Instant>) {
        let deadline = Instant::now() + self.config.lock().options.stop_timeout.get();
        // Who is stopping it still has said so to its caller; there is nobody else left to tell.
        let _changing = self.change(deadline);
        if let Some(launch) = self.unstarted(Phase::Destroyed) {
            let _ = launch.give_up(deadline);
            return;
        }
        let phase = std::mem::replace(&mut *self.phase(), Phase::Destroyed);
        if let Phase::Running(running) = phase {
            let end_calls = || running.end_calls(destroyed(), deadline);
            if let Some(instance) = running.backend.own() {
                return instance.leave_after(drained.unwrap_or_else(|| end_of_drain(deadline)), end_calls, deadline);
            }
            end_calls();
            running.backend.leave(deadline);
        }
    }

    /// If the node is starting, sets the handle's state to `then` and returns the `Launch` in progress, so that the caller can
    /// cancel it. Otherwise does nothing and returns None.
    fn unstarted(&self, then: Phase) -> Option<Arc<Launch<Backend>>> {
        let mut phase = self.phase();
        let Phase::Starting(launch, _) = &*phase else {
            return None;
        };
        let launch = Arc::clone(launch);
        *phase = then;
        Some(launch)
    }

    /// Opens a session with its own transaction. It is closed when this handle is stopped or destroyed.
    pub(crate) fn open_session(&self, name: &str, wake: Arc<WakeSlot>) -> Result<SharedSession> {
        self.call_when_joined(&Arc::clone(&wake), |running, deadline| {
            running.wake.adopt(&wake)?;
            let connector = Arc::clone(&running.connector);
            let session = SharedSession::open(name, connector, wake, running.call_timeout.clone())?;
            running.indexes.check(name, deadline);
            Ok(session.of_node(Arc::clone(&running.wake)))
        })
    }

    /// Like `open_session`, but does not wait for a leader. It waits only for an unshared node that is to found its cluster.
    pub(crate) fn unconnected_session(&self, name: &str) -> Result<SharedSession> {
        self.await_launch(&self.starts, self.call_deadline())?;
        self.call(|running| {
            if let Backend::Shared(shared) = &running.backend {
                shared.keeper.check_data()?;
            }
            let (connector, wake) = (Arc::clone(&running.connector), Arc::default());
            running.wake.adopt(&wake)?;
            let session = SharedSession::unconnected(name, connector, wake, running.call_timeout.clone())?;
            running.indexes.check_soon(name, running.deadline());
            Ok(session.of_node(Arc::clone(&running.wake)))
        })
    }

    /// Returns true if the session was opened through this handle since its last start.
    pub(crate) fn has_opened(&self, session: &SharedSession) -> bool {
        self.running()
            .is_ok_and(|it| Arc::ptr_eq(&it.wake, session.node_calls()))
    }

    /// Returns the connector that finds the leader through this node. Fails if the node is not running.
    pub(crate) fn connector(&self) -> Result<Arc<Connector>> {
        self.call_when_joined(&self.starts, |running, _| Ok(Arc::clone(&running.connector)))
    }

    /// Registers `wake` to be called when the running node fails or any handle stops it.
    fn at_end(&self, wake: Box<dyn client::Wake>) -> Result<()> {
        self.call(|running| running.wake.watch(wake))
    }

    /// Returns a connector to the cluster that does not go through this node. Used when another process or handle runs the node.
    pub(crate) fn outside_connector(&self) -> Result<Connector> {
        let config = tls_settings::decide(&self.config.lock())?;
        let others = config.cluster.iter().filter(|other| **other != config.address);
        let addresses = [&config.address].into_iter().chain(others).cloned().collect();
        Ok(Connector::new(None, addresses)
            .secured(config.tls)
            .sharing(&config.address.to_string())
            .preferring(shared_node::dialer_inside(
                config.address.to_string(),
                config.dir.clone(),
            ))
            .expecting(target::follow(&config.dir))
            .pinned(config.options.cluster_id))
    }

    /// Returns the node if this handle runs it.
    pub(super) fn instance(&self) -> Option<Arc<Instance>> {
        self.running().ok()?.backend.instance().filter(|it| !it.is_stopped())
    }

    /// Runs `call` on the running node. `stop` and `destroy` wait until `call` has returned.
    fn call<T>(&self, call: impl FnOnce(&Running) -> Result<T>) -> Result<T> {
        self.running()?.call(call)
    }

    pub(super) fn running(&self) -> Result<Arc<Running>> {
        match &*self.phase() {
            Phase::Running(running) => Ok(Arc::clone(running)),
            Phase::Starting(launch, _) if launch.has_returned_early() => {
                Err((launch.obstacle()).unwrap_or_else(|| Error::new(Kind::NoLeader, "the node is still starting")))
            }
            Phase::Failed(error) => Err(error.clone()),
            Phase::Starting(..) => Err(Error::misuse(
                "the node is still starting: dqlitepy_node_start waits for it",
            )),
            Phase::Configured => Err(Error::misuse("the node is not running: call dqlitepy_node_start first")),
            Phase::Stopped => Err(Error::new(Kind::Stopped, "the node is stopped")),
            Phase::Destroyed => Err(destroyed()),
        }
    }
}

impl Running {
    fn call<T>(&self, call: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let _inside = self.calls.read();
        self.backend.check()?;
        self.wake.check()?;
        call(self).map_err(|error| match self.backend.own() {
            Some(instance) => instance.explain(error),
            None => error,
        })
    }

    /// Blocks until the node belongs to a cluster.
    fn wait_joined(&self, call: &WakeSlot, deadline: Instant) -> Result<()> {
        self.backend.wait_joined(call, deadline).map_err(|error| {
            let absent = self
                .absent_hosts
                .lock()
                .clone()
                .filter(|_| error.kind() == Kind::NoLeader);
            let error = unlisted(self.backend.config(), error);
            absent.iter().fold(error, |error, absent| error.with(absent.message()))
        })?;
        *self.absent_hosts.lock() = None;
        Ok(())
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.call_timeout.get()
    }

    /// Runs a call that an interrupt ends, and so does the lack of a leader.
    fn while_led(&self, body: impl FnOnce(&Connector) -> Result<()>) -> Result<()> {
        let address = &self.backend.me().address;
        self.own
            .call(|call| client::while_led(&self.connector, address, call, body))
    }

    /// Tries to transfer the leadership before the node stops, to avoid an election. A failure is only logged.
    fn give_lead_away(&self, deadline: Instant) {
        // The keeper does it for a shared node.
        let Some(instance) = self.backend.own() else { return };
        let (me, began) = (instance.me(), Instant::now());
        let status = instance.status().unwrap_or_default();
        let (heir, lacks) = (status.heir, status.heir_lacks);
        let drained = end_of_drain(deadline);
        let give = |drain_ms| {
            let least = began + limits::GIVE_LEAD;
            let limit = drained.clamp(least, least + Duration::from_millis(drain_ms));
            client::give_lead_away(&self.connector, me.id, &me.address, heir, deadline.min(limit))
        };
        let given = if lacks > limits::HEIR_LACKS {
            Err(Error::internal(format!("node {heir} lacks {lacks} bytes of the log")))
        } else {
            give(status.drain_ms).or_else(|error| match instance.status() {
                // A transaction has begun just before the request arrived.
                Ok(later) if later.drain_ms > status.drain_ms => give(later.drain_ms),
                _ => Err(error),
            })
        };
        if let Err(error) = given {
            log::info(format_args!(
                "the node at {} stops without giving its lead away: {error}",
                me.address
            ));
        }
    }

    /// Cancels the calls in flight with the error `why`, and waits until they have returned or the deadline has passed.
    fn end_calls(&self, why: Error, deadline: Instant) {
        self.wake.close(why);
        drop(self.calls.try_write_until(deadline));
    }
}

/// Converts a `Kind::Stopped` error to `Kind::Shutdown`, which tells the caller that the node stopped during the call rather than
/// before it.
fn stopped_meanwhile(error: Error) -> Error {
    match error.kind() {
        Kind::Stopped => Error::new(Kind::Shutdown, format!("{} since this call began", error.message())),
        _ => error,
    }
}

fn destroyed() -> Error {
    Error::new(Kind::Shutdown, "the node was destroyed")
}

/// Adds a hint to a "no leader" error if the node's own address is missing from its configured address list. In a new cluster,
/// that mistake makes the nodes wait for each other.
fn unlisted(config: &Config, error: Error) -> Error {
    let me = config.address.to_string();
    let listed = config.cluster.iter().any(|address| address.to_string() == me);
    if listed || config.cluster.is_empty() || error.kind() != Kind::NoLeader {
        return error;
    }
    error.with(format!(
        "{me} is not in this node's own list of members, where it has to be, in the same words, if the cluster is a new one"
    ))
}
