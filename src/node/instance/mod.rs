//! Holds the parts of a running node: dqlite's C code (the engine), the network listener and the background thread.

pub(super) mod address_check;
pub(super) mod background;
pub(super) mod engine_callbacks;
mod foreign_members;
pub(super) mod local_node;
pub(super) mod metrics;
pub(super) mod newcomers;
pub(super) mod outage;
mod registry;
mod start_check;
pub(super) mod traffic;
pub(super) mod withdrawals;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::node::instance::local_node::{DirectPath, LocalNode};
use crate::node::instance::start_check::StartCheck;

use crate::client::{Conn, Connector, Member, WakeSlot, members};
use crate::db::LeaseHome;
use crate::engine::store::Storage;
use crate::engine::{self, Engine, LONGEST_DRAIN_MS, Status};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::listener::{self, Listener};
use crate::log;
use crate::metrics::Metrics;
use crate::monitoring::Monitor;
use crate::net::{self, Address, ListenSocket, Stream};
use crate::node::config::Config;
use crate::node::directory::access;
use crate::node::directory::busy::DirectoryGuard;
use crate::node::directory::doubt;
use crate::node::directory::files::{self, Entry};
use crate::node::instance::background::Background;
use crate::node::instance::engine_callbacks::EngineCallbacks;
use crate::node::start::Plan;
use crate::tls::Tls;

/// How long dqlite may take to report its members or its raft state. It answers from memory.
const ASK_ENGINE: Duration = Duration::from_millis(500);

/// The interval at which a stop checks whether the open transactions have ended.
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// A callback that handles a JOIN request. Its arguments are this node, the node id to which the request is addressed, and the
/// address of the leader to join.
type Follow = fn(&Arc<Instance>, u64, &str) -> Result<()>;

pub(crate) struct Instance {
    me: Entry,
    dir: PathBuf,
    config: Config,
    /// The listener's address, with the port that was actually bound.
    bound: Address,
    callbacks: Arc<EngineCallbacks>,
    /// The dqlite engine and its network listener, or None once the node is stopped.
    core: Mutex<Option<Arc<Core>>>,
    /// Held while `core` is being stopped or replaced.
    changing: Mutex<()>,
    /// Whether the engine and listener are being restarted in order to join another cluster. The node counts as running
    /// meanwhile.
    rejoins: AtomicBool,
    /// A warning about the files that were repaired at startup, for the caller that started the node.
    warning: OnceLock<String>,
    background: Arc<Background>,
    follow: Follow,
    /// The number of handles of this node. The node stops when the last handle is released.
    users: Mutex<usize>,
    _lease_home: Arc<LeaseHome>,
}

/// A node's dqlite engine and network listener. Both are replaced when the node discards its log to join another cluster. Only a
/// node without data can do that.
pub(crate) struct Core {
    engine: Arc<Engine>,
    listener: Listener,
}

impl Instance {
    /// Prepares the data directory according to `plan`, then starts the engine and the listener. On failure, returns the error
    /// and a flag that is true if this node had locked the directory. The caller may delete newly created files only if the flag
    /// is true, because otherwise they may belong to another node.
    pub(crate) fn open(
        config: &Config,
        me: Entry,
        known: Option<Entry>,
        plan: Plan,
        foreign: Vec<String>,
        (socket, bound): (ListenSocket, Address),
        follow: Follow,
    ) -> std::result::Result<Arc<Self>, (Error, bool)> {
        let early = |error: Error| (error, false);
        files::check_unlocked(&config.dir).map_err(early)?;
        let dir = dqlitepy_common::directory::resolve(&config.dir)
            .map_err(|error| early(Error::invalid(format!("data_dir {}: {error}", config.dir.display()))))?;
        if plan == Plan::Reset {
            // The crash came between the decision and the removal.
            files::remove_raft_state(&dir).map_err(early)?;
        }
        if plan == Plan::Bootstrap {
            // It waited for a cluster that never took it in; raft has only made room for a log.
            if files::load_join(&dir).map_err(early)?.is_some() {
                files::remove_raft_state(&dir).map_err(early)?;
                files::remove_join(&dir).map_err(early)?;
            }
            files::remove_lone_metadata(&dir).map_err(early)?;
        }
        let background = Arc::new(Background::new(plan.joins(), config.options.sticky_leader));
        background.set_leader_priority(config.options.leader_priority);
        let tls = config.tls.clone();
        let callbacks = Arc::new(EngineCallbacks::new(
            dir.clone(),
            me.clone(),
            plan,
            known,
            tls,
            Arc::clone(&background),
        ));
        callbacks.foreign.set(foreign);
        callbacks
            .start_check
            .get_or_init(|| StartCheck::new(config, dir.clone()));
        callbacks.note.get_or_init(|| Arc::clone(&config.options.note));
        callbacks.hold.get_or_init(|| Arc::clone(&config.hold));
        let place = me.address.clone();
        let instance = Self {
            background,
            follow,
            users: Mutex::new(1),
            _lease_home: LeaseHome::register(me.id, &me.address, &dir),
            core: Mutex::new(None),
            changing: Mutex::new(()),
            rejoins: AtomicBool::new(false),
            warning: OnceLock::new(),
            config: config.clone(),
            bound,
            callbacks,
            dir,
            me,
        };
        instance.open_core(socket).map_err(|error| {
            (
                error.at(format!("starting the node at {place}")),
                instance.callbacks.was_prepared(),
            )
        })?;
        Ok(Arc::new(instance))
    }

    /// Starts the engine and opens the listener in front of it.
    fn open_core(&self, mut socket: ListenSocket) -> Result<()> {
        socket.admit_workers(&self.me.address);
        let set = &self.config.options;
        let options = engine::Options {
            id: self.me.id,
            address: &self.me.address,
            dir: &self.dir,
            busy_timeout_ms: set.busy_timeout_ms,
            network_latency_ms: set.network_latency_ms,
            snapshot_compression: set.snapshot_compression,
            snapshots: set.snapshots,
            block_size: set.block_size,
            caller_threads: set.caller_threads,
            failure_domain: set.failure_domain,
            weight: set.weight,
            memory_limit: set.memory_limit,
            storage: set.storage,
            packed_log: set.packed_log,
            keeps_reserve: set.keeps_reserve,
            fetches_pages: true,
            early_locks: set.early_locks,
            extensions: &set.extensions,
            sessions: set.sessions,
            write_refusal: Arc::clone(&self.config.write_refusal),
            strangers: strangers(&listener::Limits::default()),
        };
        let listed = set.extensions.all.iter().map(|it| (it.name.clone(), it.checksum));
        self.callbacks.extensions.get_or_init(|| listed.collect());
        if set.extensions.all.is_empty() {
            self.callbacks.worker_terms.get_or_init(|| crate::wire::WorkerTerms {
                build: engine::reader::build_id(),
                slow_ms: set.sessions.slow_statement.map_or(0, |time| time.as_millis() as u64),
            });
        }
        self.callbacks.reads().begin();
        let owner: Arc<dyn engine::Owner> = Arc::<EngineCallbacks>::clone(&self.callbacks);
        let engine = Engine::start(&options, owner).map_err(|error| files::explain_failed_start(&self.dir, error))?;
        files::renew_copies(&self.dir);
        let engine = Arc::new(engine);
        let told = doubt::stored_members(&self.dir, &self.me).map_or(Ok(()), |members| tell(&engine, &members));
        let named = told.and_then(|()| self.callbacks.name_cluster(&self.config));
        let listener = match named.and_then(|()| self.open_listener(socket, &engine)) {
            Ok(listener) => listener,
            Err(error) => {
                let _ = engine.stop();
                return Err(error);
            }
        };
        *self.core.lock() = Some(Arc::new(Core { engine, listener }));
        Ok(())
    }

    pub(crate) fn set_warning(&self, warning: String) {
        let _ = self.warning.set(warning);
    }

    pub(crate) fn warning(&self) -> Option<&str> {
        self.warning.get().map(String::as_str)
    }

    /// Opens the listener, and configures it to accept Raft connections only from other members. Anyone else could depose the
    /// leader or trigger an assertion in the engine.
    fn open_listener(&self, socket: ListenSocket, engine: &Arc<Engine>) -> Result<Listener> {
        let (asked, server) = (Arc::downgrade(engine), Arc::downgrade(engine));
        let (callbacks, config, me) = (Arc::clone(&self.callbacks), self.config.clone(), self.me.clone());
        let background = Arc::clone(&self.background);
        let admit = move |id: u64, address: &str, cluster: Option<u64>| {
            background.hurry();
            if callbacks.address_check().sees(id) || callbacks.withdrawals.receive(id, address, &config) {
                return false;
            }
            // No node dials itself, but a client may say that it is this one, whom every list of members names.
            if id == me.id || address == me.address || callbacks.foreign.contains(address) {
                return false;
            }
            let deadline = Instant::now() + ASK_ENGINE;
            let known = upgrade(&asked)
                .and_then(|engine| engine.dial())
                .and_then(|(stream, _)| members(&mut Conn::new(Stream::from_unix(stream)), deadline));
            let is_member = match known.as_deref() {
                // A node that belongs to no cluster yet waits for the leader of the one that it was told to join.
                // But what it is sent under an entry of its former life would give it back a vote with half a log.
                Ok([]) => {
                    !callbacks.is_new() && callbacks.peers(&config).iter().any(|peer| peer.to_string() == address)
                }
                Ok(members) => {
                    let is_peer = |member: &Member| member.id == id && member.address == address;
                    members.iter().any(is_peer)
                        || doubt::is_stored_member(&config.dir, id, address)
                        || callbacks.newcomers().admit(id, address)
                }
                Err(_) => false,
            };
            if is_member {
                callbacks.foreign.note_connection(id, address);
                background.hurry();
            }
            is_member && !callbacks.is_foreign_peer(address, cluster)
        };
        let (address, follow) = (self.me.address.clone(), self.follow);
        let join = move |id: u64, leader: &str| {
            let node = Self::running_at(&address);
            let node = node.ok_or_else(|| Error::misuse(format!("the node at {address} is still starting")))?;
            follow(&node, id, leader)
        };
        let traffic = Arc::clone(self.callbacks.traffic());
        let identified = Arc::clone(&self.callbacks);
        let recovery = move |former| {
            Some(
                identified
                    .identity()
                    .get()
                    .filter(|it| it.descends_from(former))?
                    .to_string(),
            )
        };
        let (callbacks, config) = (Arc::clone(&self.callbacks), self.config.clone());
        let peers = Box::new(move || callbacks.peers(&config));
        let options = listener::Options {
            limits: listener::Limits::default(),
            admit: Box::new(admit),
            join: Box::new(join),
            recovery: Box::new(recovery),
            metrics: metrics::for_listener(self.me.address.clone()),
            hold: Arc::clone(&self.config.hold),
            private: access::for_listener(&self.config, &self.me.address, &socket, peers)?,
            engine: Box::new(move |socket, first, check, session| {
                upgrade(&server)?.take(socket, first, traffic.count(first, check), session)
            }),
            tls: self.config.tls.clone(),
        };
        Listener::open(socket, options)
    }

    pub(crate) fn me(&self) -> &Entry {
        &self.me
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.config.tls.as_deref()
    }

    pub(crate) fn callbacks(&self) -> &EngineCallbacks {
        &self.callbacks
    }

    pub(crate) fn background(&self) -> &Arc<Background> {
        &self.background
    }

    /// Registers another handle. Returns false if the node is stopping because its last handle was already released.
    pub(crate) fn enter(&self) -> bool {
        let mut users = self.users.lock();
        *users += usize::from(*users > 0);
        *users > 0
    }

    pub(crate) fn has_one_handle(&self) -> bool {
        *self.users.lock() == 1
    }

    /// Unregisters a handle, and stops the node if that was the last one.
    pub(crate) fn leave(&self, deadline: Instant) {
        self.leave_after(end_of_drain(deadline), || (), deadline);
    }

    /// Like `leave`, and calls `end_calls` between the wait for open transactions, which may be the handle's own, and the stop.
    pub(crate) fn leave_after(&self, drained: Instant, end_calls: impl FnOnce(), deadline: Instant) {
        let mut users = self.users.lock();
        *users = users.saturating_sub(1);
        let is_last = *users == 0;
        drop(users);
        if !is_last {
            return end_calls();
        }
        // A start on the same directory waits for this guard.
        let _busy = DirectoryGuard::take(&self.dir);
        self.resign(drained);
        end_calls();
        // There is nobody left to tell.
        let _ = self.stop(deadline);
    }

    /// Creates a connector that looks for the leader through this node first and records its activity in `metrics`.
    pub(crate) fn connector(self: &Arc<Self>, metrics: Arc<Metrics>) -> Connector {
        let inside = LocalNode(Arc::downgrade(self), self.me.address.clone());
        Connector::counted(Some(Arc::new(inside)), Vec::new(), metrics).secured(self.config.tls.clone())
    }

    /// Registers `wake`, so that any call that waits on it is cancelled when the node fails or stops. Returns an error if the
    /// node has already failed or stopped.
    pub(crate) fn register(&self, wake: &Arc<WakeSlot>) -> Result<()> {
        self.callbacks.register(wake);
        self.check()
    }

    /// Returns an error if the node has failed or stopped.
    pub(crate) fn check(&self) -> Result<()> {
        self.callbacks.check()?;
        if self.is_stopped() { Err(self.stopped()) } else { Ok(()) }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        let core = self.core.lock();
        core.is_none() && !self.rejoins.load(Ordering::Acquire)
    }

    /// Adds the cause of the node's failure to a call's `error`, if the node has failed. The error's kind becomes
    /// `Kind::Internal`, except for kinds that report a statement's outcome, such as `Unknown` and `Sql`.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let lost = match self.callbacks.check() {
            Err(lost) if !error.message().starts_with(lost.message()) => lost,
            _ => return error,
        };
        match error.kind() {
            // What is not known of a write the loss of its node does not tell; and other answers say something of the
            // statements before this one.
            Kind::Unknown => Error::new(Kind::Unknown, format!("{} ({})", lost.message(), error.message())),
            Kind::Sql | Kind::Invalid | Kind::Misuse | Kind::TransactionLost => error.with(lost.message()),
            _ => Error::new(Kind::Internal, format!("{} ({})", lost.message(), error.message())),
        }
    }

    /// Returns the member list as this node knows it.
    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        let deadline = Instant::now() + ASK_ENGINE;
        members(&mut self.dial()?, deadline)
    }

    /// Returns the node's raft state. Also passes it to `EngineCallbacks::see`, which logs outages and checks the data directory.
    pub(crate) fn status(&self) -> Result<Status> {
        let status = self.core()?.engine.inspect(ASK_ENGINE)?;
        self.callbacks.see(&status);
        Ok(status)
    }

    /// Returns the `Monitor` that collects the node's activity metrics, or None if the node has no engine.
    pub(crate) fn monitor(&self) -> Option<Arc<Monitor>> {
        self.core().ok()?.engine.monitor()
    }

    /// Returns the storage that holds the node's database pages, or None if dqlite is not running.
    pub(crate) fn storage(&self) -> Option<Arc<Storage>> {
        self.core().ok()?.engine.storage()
    }

    /// Fails if dqlite's event loop does not answer within `timeout`. Succeeds if dqlite is not running, for example while the
    /// node switches clusters.
    pub(crate) fn check_engine(&self, timeout: Duration) -> Result<()> {
        self.core()
            .map_or(Ok(()), |core| core.engine.inspect(timeout).map(drop))
    }

    /// Overrides the member list that this node reports to clients. An empty list removes the override, so the list in the log
    /// applies.
    pub(crate) fn tell(&self, members: &[Entry]) -> Result<()> {
        tell(&self.core()?.engine, members)
    }

    /// Opens an in-process connection to this node's dqlite engine.
    pub(crate) fn dial(&self) -> Result<Conn> {
        Ok(Conn::new(self.dial_stream()?))
    }

    pub(crate) fn dial_stream(&self) -> Result<Stream> {
        let (stream, path) = self.core()?.engine.dial()?;
        Ok(Stream::with_shortcut(stream, Box::new(DirectPath(path))))
    }

    /// Stops listening, and closes all connections that the listener has accepted.
    pub(crate) fn close_listener(&self) {
        if let Ok(core) = self.core() {
            core.listener.close();
        }
    }

    /// Discards the log of this node, which must have no data, so that it can join the cluster of `peers`. If the process crashes
    /// meanwhile, the next start completes the operation.
    pub(crate) fn rejoin(&self, peers: &[Entry]) -> Result<()> {
        let _changing = self.changing.lock();
        // Somebody else may have asked it just before.
        self.check_blank()?;
        self.rejoins.store(true, Ordering::Release);
        let done = self.replace_core(peers);
        self.rejoins.store(false, Ordering::Release);
        done
    }

    /// Fails unless the node is the only member of its cluster, has no data and has no open session.
    pub(crate) fn check_blank(&self) -> Result<()> {
        let me = self.me();
        let alone = matches!(self.members()?.as_slice(), [only] if only.id == me.id && only.address == me.address);
        if alone && self.status()?.blank {
            return Ok(());
        }
        Err(Error::misuse(format!(
            "the node at {} {}",
            me.address,
            if alone {
                "holds data, or a program has opened a database on it"
            } else {
                "belongs to another cluster"
            }
        )))
    }

    fn replace_core(&self, peers: &[Entry]) -> Result<()> {
        // Nobody gets in any more, and nobody asks it for its members, who are this node alone.
        let core = self.core.lock().take();
        let core = core.ok_or_else(|| self.stopped())?;
        core.listener.close();
        // Somebody may have written since it was looked at, and be about to.
        let holds_nothing = core.engine.give_up(ASK_ENGINE).map(|status| status.blank);
        core.engine.stop()?;
        drop(core);
        let given_up = holds_nothing.and_then(|blank| match blank {
            true => self.give_log_up(peers),
            false => Err(Error::misuse(format!(
                "the node at {} belongs to a cluster of its own and holds data by now; nothing of that was changed",
                self.me.address
            ))),
        });
        if given_up.is_err() && files::load_join(&self.dir)? == Some(files::Join::Reset) {
            // With what is left of its log it must not go on; the next start removes that.
            return given_up;
        }
        self.open_core(net::listen(&self.bound)?.0)?;
        if self.background.is_ending() {
            // Whoever stops the node may not have waited for this. Others ask for the core while it ends.
            let core = self.core.lock().take();
            return core.map_or(Ok(()), end).and(Err(self.stopped()));
        }
        given_up?;
        self.background.expect_join();
        Ok(())
    }

    fn give_log_up(&self, peers: &[Entry]) -> Result<()> {
        // First whom to ask: a start that has to join and knows nobody could not go on.
        self.callbacks.leave_for(peers)?;
        files::store_join(&self.dir, files::Join::Reset)?;
        self.callbacks.set_plan(Plan::Join);
        files::remove_raft_state(&self.dir)?;
        files::store_join(&self.dir, files::Join::Pending)
    }

    /// Ends this node's leadership without a successor, once the open transactions have ended. Only `stop` may follow.
    pub(crate) fn resign(&self, deadline: Instant) {
        let Ok(core) = self.core() else { return };
        while let Some(left) = deadline.checked_duration_since(Instant::now())
            && !self.callbacks.has_failed()
            && core.engine.resign(left).unwrap_or(false)
        {
            std::thread::sleep(DRAIN_POLL);
        }
    }

    /// Stops the node for all its handles. If the engine has not stopped by the deadline, returns `Kind::Timeout` while the
    /// engine continues stopping in the background.
    pub(crate) fn stop(&self, deadline: Instant) -> Result<()> {
        self.background.end(deadline);
        // An engine that is about to start again would be there behind this.
        let changing = self.changing.try_lock_until(deadline);
        self.callbacks.wake_all(&Error::new(
            Kind::Shutdown,
            format!(
                "the node at {} was stopped: start it, then open its databases and sessions anew",
                self.me.address
            ),
        ));
        let Some(_changing) = changing else {
            return Err(self.not_stopped_yet());
        };
        self.callbacks.reads().close();
        let Some(core) = self.core.lock().take() else {
            return Ok(());
        };
        log::info(format_args!("node {} at {} is stopping", self.me.id, self.me.address));
        crate::db::end_attempts(&self.me.address);
        let (done, wait) = mpsc::channel();
        let (there, callbacks) = (Arc::clone(&core), Arc::clone(&self.callbacks));
        // Nobody may be waiting any more.
        let busy = DirectoryGuard::take(&self.dir);
        let thread = crate::sys::spawn("dqlite-stop", move || {
            callbacks.restore_identity_before_stop();
            drop(callbacks);
            let ended = end(there);
            drop(busy);
            drop(done.send(ended));
        });
        if thread.is_err() {
            // Without the engine nobody could stop it any more: the deadline has to give way.
            return end(core);
        }
        drop(core);
        let left = deadline.saturating_duration_since(Instant::now());
        wait.recv_timeout(left).unwrap_or_else(|_| Err(self.not_stopped_yet()))
    }

    fn not_stopped_yet(&self) -> Error {
        let address = &self.me.address;
        let locked = self.dir.display();
        Error::new(
            Kind::Timeout,
            format!(
                "the engine of the node at {address} did not stop before the deadline; it goes on stopping in the \
                 background, and {locked} stays locked until it has"
            ),
        )
    }

    fn core(&self) -> Result<Arc<Core>> {
        let core = self.core.lock().clone();
        core.ok_or_else(|| self.stopped())
    }

    fn stopped(&self) -> Error {
        Error::new(Kind::Stopped, format!("the node at {} is stopped", self.me.address))
    }
}

/// Returns how long a stop with this deadline may wait for open transactions. The stop itself needs time too.
pub(super) fn end_of_drain(deadline: Instant) -> Instant {
    let (now, longest) = (
        Instant::now(),
        limits::GIVE_LEAD + Duration::from_millis(LONGEST_DRAIN_MS),
    );
    now + longest.min(deadline.saturating_duration_since(now) / 2)
}

/// Closes the listener and stops the engine. Blocks until the engine has stopped.
fn end(core: Arc<Core>) -> Result<()> {
    core.listener.close();
    let stopped = core.engine.stop();
    // With its descriptors, which whoever waits may count.
    drop(core);
    // The threads of the next start may get other heaps, and each heap would keep the memory of one raft log.
    dqlitepy_c_library::trim_heaps();
    stopped
}

impl Drop for Instance {
    fn drop(&mut self) {
        // There is nobody left to tell.
        let _ = self.stop(Instant::now() + limits::STOP.get());
    }
}

fn tell(engine: &Engine, members: &[Entry]) -> Result<()> {
    let list: Vec<_> = members.iter().map(|it| (it.id, it.address.as_str(), it.role)).collect();
    engine.tell(&list)
}

fn upgrade(engine: &Weak<Engine>) -> Result<Arc<Engine>> {
    engine
        .upgrade()
        .ok_or_else(|| Error::new(Kind::Stopped, "the engine is stopped"))
}

/// Converts the network listener's `limits` to the form that the dqlite engine needs. The engine enforces them on clients in
/// other processes.
fn strangers(limits: &listener::Limits) -> engine::visit::Limits {
    engine::visit::Limits {
        arriving: limits.arriving,
        pause: limits.pause,
        unread: limits.unread,
        unacknowledged: net::UNACKNOWLEDGED,
    }
}

#[cfg(test)]
mod tests;
