//! Connects a handle with the setting `shared` to its node, in whichever process that runs (docs/using/reads.md).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{
    ClusterId, Conn, Connector, Expected, Introduction, Local, Membership, ReadIndex, UPGRADE_ADVICE, Wake, WakeSlot,
    introduce,
};
use crate::engine::store::StorageMode;
use crate::engine::store::files::is_in_file_mode;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::log;
use crate::metrics::Metrics;
use crate::net::{Address, Stream, Waker};
use crate::node::config::Config;
use crate::node::directory::claims::Claims;
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::{holder, node_id, target};
use crate::node::handle::Node;
use crate::node::handle::keeper::{Keeper, Place};
use crate::node::instance::{Instance, end_of_drain};
use crate::node::launch::complete;
use crate::node::start::{Plan, plan};

/// The interval at which a start checks whether the node serves.
const POLL: Duration = Duration::from_millis(10);
/// How long a copy of the directory's list of members is used.
const FRESH: Duration = Duration::from_millis(200);
/// How long a start without `awaits_members` waits for failures such as a taken port. Statements report later ones.
const FIRST_FAILURES: Duration = Duration::from_secs(5);

pub(crate) struct SharedNode {
    pub(super) config: Config,
    pub(super) me: Entry,
    pub(super) keeper: Arc<Keeper>,
    pub(super) claims: Arc<Claims>,
    /// Is closed when the node is lost for good.
    pub(super) calls: Arc<WakeSlot>,
    stored: Mutex<Stored>,
    disk: DiskProbe,
}

/// The node's cluster, as its directory describes it.
#[derive(Clone)]
struct Stored {
    read_at: Instant,
    members: Vec<Entry>,
    has_id_file: bool,
    membership: Option<Membership>,
}

impl Stored {
    fn read(dir: &Path) -> Self {
        Self {
            members: files::load_cluster(dir),
            has_id_file: target::has_id_file(dir),
            membership: target::membership(dir),
            read_at: Instant::now(),
        }
    }
}

impl SharedNode {
    /// Blocks until the node serves. `pause` gets the reason for each wait, and fails if the start was cancelled.
    pub(super) fn start(config: &Config, pause: impl Fn(Error, Duration) -> Result<()>) -> Result<Arc<Self>> {
        if config.hold.is_on() {
            return Err(Error::invalid(
                "a shared node cannot hold its clients, because its own processes are among them: restore without `shared`",
            ));
        }
        let mut config = complete(config)?;
        let id = node_id::decide(&config, files::load_info(&config.dir).ok().flatten().as_ref())?;
        files::make_dir(&config.dir)?;
        let unusable = |error| Error::invalid(format!("data_dir {}: {error}", config.dir.display()));
        let claims = Arc::new(Claims(File::open(&config.dir).map_err(unusable)?));
        claims.check_room(&config)?;
        // Memory mode is the default there. As a setting, it would make a takeover undo another process's change to file mode.
        (config.options.storage).take_if(|mode| *mode == StorageMode::Memory && !is_in_file_mode(&config.dir));
        claims.enter(&config)?;
        let (node, calls) = (Node::of(config.clone())?, Arc::new(WakeSlot::default()));
        // The caller's own deadlines apply.
        node.set_start_timeout(u32::MAX);
        node.set_stop_timeout(u32::MAX);
        let ended = Arc::clone(&calls);
        let keeper = Keeper::begin(node, config.goal, move |place| {
            if let Place::Ended(error) = place {
                ended.close(error.clone());
            }
        })?;
        keeper.handle.get_or_init(|| Arc::downgrade(&claims));
        let me = wait_until_serving(&config, &keeper, &claims, pause).inspect_err(|_| {
            // The first error says more.
            let _ = depart(&keeper, &claims, Instant::now() + limits::STOP.get());
        })?;
        let me = me.unwrap_or_else(|| Entry {
            id,
            address: config.address.to_string(),
            role: 0,
        });
        Ok(Arc::new(Self {
            stored: Mutex::new(Stored::read(&config.dir)),
            disk: DiskProbe::default(),
            config,
            me,
            keeper,
            claims,
            calls,
        }))
    }

    /// Returns the node if this handle runs it.
    pub(super) fn instance(&self) -> Option<Arc<Instance>> {
        self.keeper.node.instance().filter(|it| it.check().is_ok())
    }

    /// Returns the cluster to accept while another process runs the node. Damage to the directory's id must not make every other
    /// cluster acceptable.
    fn expected(self: &Arc<Self>) -> Expected {
        let first = self.stored.lock().clone();
        if first.has_id_file && first.membership.is_none() && !self.is_in_process() {
            return target::follow(&self.config.dir);
        }
        let (node, last) = (Arc::clone(self), Mutex::new(first.membership));
        Expected::Current(Arc::new(move || {
            let stored = (!node.is_in_process()).then(|| node.stored())?;
            let mut last = last.lock();
            *last = stored.membership.or(last.filter(|_| stored.has_id_file));
            *last
        }))
    }

    /// Creates a connector that stays valid when the node moves.
    pub(super) fn connector(self: &Arc<Self>, metrics: Arc<Metrics>) -> Connector {
        // A start that does not wait may have returned before it could compare the ids.
        let options = &self.config.options;
        Connector::counted(Some(Arc::<Self>::clone(self)), Vec::new(), metrics)
            .pinned(options.cluster_id.filter(|_| !options.awaits_members))
            .expecting(self.expected())
            .secured(self.config.tls.clone())
            .sharing(&self.me.address)
            .with_host_node(Some(self.me.address.clone()))
    }

    pub(super) fn leave(&self, deadline: Instant) -> Result<()> {
        crate::db::report_worker_reads(deadline);
        depart(&self.keeper, &self.claims, deadline)
    }

    /// Blocks until a process serves the node, after a start that has returned earlier.
    pub(super) fn wait_joined(&self, call: &WakeSlot, deadline: Instant) -> Result<()> {
        while !self.is_serving() {
            self.failure().map_or(Ok(()), Err)?;
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let reason = self
                    .obstacle(false)
                    .unwrap_or_else(|| "it is still starting".to_owned());
                return Err(Error::new(Kind::NoLeader, format!("not joined yet: {reason}")));
            }
            call.pause(left.min(5 * POLL))?;
        }
        Ok(())
    }

    /// Returns the reason why no process runs the node, if this one has tried to.
    pub(super) fn failure(&self) -> Option<Error> {
        match self.keeper.place() {
            Place::Failed(error) if !self.claims.is_serving() => Some(error),
            _ => self.calls.check().err(),
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        self.claims.is_serving() || (matches!(self.keeper.place(), Place::Unshared) && !self.keeper.has_node())
    }

    /// Does not wait for the disk.
    pub(super) fn last_cluster_id(&self) -> Option<ClusterId> {
        self.stored.lock().membership.map(|it| it.cluster)
    }

    fn stored(&self) -> Stored {
        if self.stored.lock().read_at.elapsed() > FRESH {
            let (keeper, dir) = (Arc::clone(&self.keeper), self.config.dir.clone());
            let read = move || keeper.check_data().map(|()| Stored::read(&dir));
            match self.disk.within(limits::QUICK, read) {
                Some(Ok(stored)) => *self.stored.lock() = stored,
                Some(Err(lost)) => self.calls.close(lost),
                None => self.stored.lock().read_at = Instant::now(),
            }
        }
        self.stored.lock().clone()
    }
}

impl Drop for SharedNode {
    fn drop(&mut self) {
        self.keeper.dismiss(Instant::now() + limits::STOP.get());
    }
}

/// Leaves the node to the host's other processes. In a cluster of two, the last process first hands the node's vote over.
fn depart(keeper: &Keeper, claims: &Claims, deadline: Instant) -> Result<()> {
    if let Some(partner) = keeper.announce_departure() {
        keeper.hand_over_if_last(&partner, end_of_drain(deadline));
    }
    claims.withdraw();
    keeper.leave(deadline)
}

/// Without `awaits_members`, returns None as soon as the start depends on other hosts or processes.
fn wait_until_serving(
    config: &Config,
    keeper: &Keeper,
    claims: &Claims,
    pause: impl Fn(Error, Duration) -> Result<()>,
) -> Result<Option<Entry>> {
    let (dir, is_hurried) = (config.dir.display(), !config.options.awaits_members);
    if !keeper.claims.sees_handles() {
        return Err(Error::invalid(format!(
            "the file system of {dir} does not lock directories, which `shared` needs: choose one on a local disk"
        )));
    }
    let (began, mut runner) = (Instant::now(), None);
    let waiting = |reason: &str| {
        Error::new(
            Kind::NoLeader,
            format!("the shared node in {dir} does not serve yet: {reason}"),
        )
    };
    let me = loop {
        let obstacle = match keeper.place() {
            Place::Failed(error) | Place::Ended(error) => return Err(error),
            Place::Here(_) => match keeper.node.instance() {
                Some(instance) => break instance.me().clone(),
                None => waiting("it restarts"),
            },
            Place::Elsewhere | Place::Unshared if is_hurried && !claims.is_serving() => return Ok(None),
            // A process that is exiting may still have the files, but it does not answer.
            Place::Unshared if greet(config).is_ok() && !keeper.has_node() => return Err(files::in_use(&config.dir)),
            Place::Elsewhere if claims.is_serving() => {
                // A suspended process would keep the greeting waiting.
                runner = runner.or_else(|| holder::describe(&config.dir));
                pause(
                    waiting(runner.as_deref().unwrap_or("it has not answered")),
                    Duration::ZERO,
                )?;
                match greet(config) {
                    Ok((me, node)) => match node.check_release() {
                        Ok(()) => break me,
                        Err(conflict) => {
                            return Err(Error::misuse(format!(
                                "the shared node in {dir} {conflict}. {UPGRADE_ADVICE}"
                            )));
                        }
                    },
                    Err(error) if matches!(error.kind(), Kind::Invalid | Kind::Misuse) => return Err(error),
                    Err(error) => runner.iter().fold(waiting(error.message()), Error::with),
                }
            }
            Place::Undecided | Place::Elsewhere | Place::Unshared => match keeper.missing_members() {
                Some(_) if is_hurried => return Ok(None),
                Some(reason) => waiting(reason.message()),
                None if keeper.has_node() => waiting("it reads its data"),
                None => waiting(
                    "another process has the directory, and reads its data, waits for other members or does not share it",
                ),
            },
        };
        if is_hurried && began.elapsed() > FIRST_FAILURES {
            return Ok(None);
        }
        pause(obstacle, (began.elapsed() / 8).clamp(POLL, FRESH))?;
    };
    claims.check(config)?;
    node_id::decide(config, Some(&me))?;
    if !keeper.has_node() {
        plan::check_pinned(config, Plan::Restart)?;
        let pending = claims.differences(config).join(", ");
        if !pending.is_empty() {
            log::warn(format_args!(
                "other users of the shared node in {dir} have different settings. Pending until this process runs the node: {pending}"
            ));
        }
    }
    keeper.pin_data()?;
    Ok(Some(me))
}

/// Connects to the directory's node as a worker does, and returns its id and address, and its answer.
pub(super) fn greet(config: &Config) -> Result<(Entry, Introduction)> {
    let me = files::load_info(&config.dir)?.ok_or_else(|| Error::internal("info.yaml is missing"))?;
    let (address, deadline) = (
        Address::parse_peer(&me.address, "address")?,
        Instant::now() + limits::PROBE,
    );
    let stream = Stream::connect_as_worker(&address, config.tls.as_deref(), deadline)?;
    introduce(&mut Conn::new(stream), deadline).map(|node| (me, node))
}

impl Local for SharedNode {
    fn address(&self) -> &str {
        &self.me.address
    }

    fn is_in_process(&self) -> bool {
        self.instance().is_some()
    }

    fn is_restarting(&self) -> bool {
        !self.is_serving()
    }

    fn dial(&self) -> Result<Stream> {
        let restarts = || Error::new(Kind::Retry, format!("the node at {} restarts", self.me.address));
        let stream = self.instance().ok_or_else(restarts)?.dial_stream()?;
        let watched = self.keeper.node.at_end(Box::new(Disconnect(stream.waker())));
        watched.map(|()| stream).map_err(|_| restarts())
    }

    fn peers(&self) -> Vec<Address> {
        let mut peers = self.members();
        for listed in &self.config.cluster {
            if listed.to_string() != self.me.address && !peers.contains(listed) {
                peers.push(listed.clone());
            }
        }
        peers
    }

    fn members(&self) -> Vec<Address> {
        if let Some(instance) = self.instance() {
            return instance.callbacks().others();
        }
        let others = self
            .stored()
            .members
            .into_iter()
            .filter(|it| it.address != self.me.address);
        others
            .filter_map(|it| Address::parse_peer(&it.address, "address").ok())
            .collect()
    }

    fn is_other_cluster(&self, address: &str) -> bool {
        self.instance()
            .is_some_and(|it| it.callbacks().is_other_cluster(address))
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        // Each session asks before it uses a node, and the start may have returned before the directory had data.
        if !self.keeper.is_pinned() && self.is_serving() {
            // The next call tries again.
            let _ = self.keeper.pin_data();
        }
        self.instance().map_or_else(
            || self.stored().membership.map(|it| it.cluster),
            |it| it.callbacks().identity().id(),
        )
    }

    /// A `ReadIndex` ends with its node, and sessions outlive that.
    fn read_index(&self) -> Option<Arc<ReadIndex>> {
        None
    }

    fn begin_read(&self, thread: Option<ThreadId>) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(self.keeper.reads.begin(thread)?))
    }

    fn obstacle(&self, has_answered: bool) -> Option<String> {
        let dir = self.config.dir.clone();
        let failure = self
            .failure()
            .or_else(|| self.keeper.missing_members())
            .map(|error| format!("this host's node does not run: {error}"));
        if failure.is_some() || has_answered {
            return failure;
        }
        self.disk.within(limits::QUICK, move || holder::describe(&dir))?
    }
}

/// Returns a function that connects to the node of `dir` while any handle of this process runs it. Requests then run on their
/// caller's thread, also those of the extension in a program that has called `open` first.
pub(super) fn dialer_inside(address: String, dir: PathBuf) -> impl Fn() -> Option<Stream> + Send + Sync {
    // The node of the last call, and a slot that closes at its end.
    let watched = Mutex::new((Weak::<Instance>::new(), Arc::<WakeSlot>::default()));
    move || {
        let instance = Instance::running_at(&address)?;
        let (known, end) = &mut *watched.lock();
        if known.as_ptr() != Arc::as_ptr(&instance) {
            Instance::running_on(&dir).filter(|it| Arc::ptr_eq(it, &instance))?;
            let slot = Arc::default();
            instance.register(&slot).ok()?;
            (*known, *end) = (Arc::downgrade(&instance), slot);
        }
        let stream = instance.dial_stream().ok()?;
        end.watch(Box::new(Disconnect(stream.waker()))).ok()?;
        Some(stream)
    }
}

/// Ends a connection to a node of this process that has failed, so that its session continues as after a killed process.
struct Disconnect(Waker);

impl Wake for Disconnect {
    fn wake(&self) {
        self.0.disconnect();
    }

    fn is_alive(&self) -> bool {
        self.0.is_alive()
    }
}
