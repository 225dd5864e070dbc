//! Handles the callbacks from dqlite's C code (the engine), and stores the state that they report.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Identity, ReadIndex, WakeSlot};
use crate::engine::cipher::Ended;
use crate::engine::lock_file::LockFile;
use crate::engine::{self, Dialled, Piece, Progress, Reach, Stage, Start, Status};
use crate::error::{Error, Kind, Result};
use crate::listener::Hold;
use crate::log;
use crate::net::{self, Address};
use crate::node::config::Config;
use crate::node::config::Goal;
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::doubt::with_voters;
use crate::node::directory::files::{self, Entry, Join};
use crate::node::directory::inspect::last_index_of_locked;
use crate::node::directory::tls_settings::{self, Unreached};
use crate::node::instance::address_check::AddressCheck;
use crate::node::instance::background::Background;
use crate::node::instance::newcomers::Newcomers;
use crate::node::instance::outage::{self, News, Outage};
use crate::node::instance::start_check::StartCheck;
use crate::node::instance::traffic::Traffic;
use crate::node::instance::withdrawals::Withdrawals;
use crate::node::start::Plan;
use crate::tls::Tls;
use crate::wire::{Profile, link};

/// The timeout for opening a raft or heartbeat connection to a peer. Each attempt blocks one thread of the node's thread pool,
/// which also runs SQL statements. The pool adds a thread when none is idle, up to a limit (vendor/glue/node/thread_pool.c).
const DIAL_PEER: Duration = Duration::from_secs(5);

/// The interval between checks that the data directory still exists.
const LOOK_AGAIN: Duration = Duration::from_secs(3);
const LOOK_AT_DIR: Duration = Duration::from_millis(200);

/// The shortest interval between two log lines about refused raft messages.
const TELL_AGAIN: Duration = Duration::from_secs(10);

pub(crate) struct EngineCallbacks {
    dir: PathBuf,
    me: Entry,
    /// The contents of info.yaml at startup, if the file existed.
    known: Option<Entry>,
    plan: Mutex<Plan>,
    /// Whether the node started with an empty directory and has not begun to join yet. If the cluster already lists such a node,
    /// the node has lost its data.
    is_new: AtomicBool,
    /// Whether the engine has locked the data directory during this startup. If so, any new files in the directory were created
    /// by this node.
    prepared: AtomicBool,
    lost: OnceLock<Error>,
    wakes: Mutex<Vec<Weak<WakeSlot>>>,
    /// The last known addresses of the other members.
    others: Mutex<Vec<Address>>,
    /// Nodes that share a configured address list can form two separate clusters by mistake. If this node has detected that, this
    /// field holds the member addresses of the other cluster.
    other_clusters: Mutex<Vec<String>>,
    /// The number of times that the node has left its cluster to join another. A background task reads this count when it begins
    /// and when it ends. If the count has changed, the task discards its results, because they concern the old cluster.
    ///
    /// Every writer of cluster.yaml holds this lock. The event loop is one of them, so a holder must not wait for the engine.
    moves: Mutex<u64>,
    /// The number of member lists that raft has begun to store. It changes only under the lock of `moves`.
    lists: AtomicU64,
    is_list_unsynced: AtomicBool,
    identity: ClusterIdentity,
    /// Where the log ended before a recovery added its own entries.
    recovered_at: Mutex<u64>,
    /// The addresses in our member list at which a node of a different cluster has answered.
    foreign: Mutex<Vec<String>>,
    /// Whether the leader no longer lists this node as a member.
    removed: AtomicBool,
    /// Whether any database has been written.
    has_data: AtomicBool,
    traffic: Arc<Traffic>,
    address_check: AddressCheck,
    newcomers: Newcomers,
    pub(crate) withdrawals: Withdrawals,
    pub(super) hold: OnceLock<Arc<Hold>>,
    /// The rate limiter for log lines about refused Raft messages.
    refused: Mutex<Refused>,
    /// The device and inode of the data directory at startup, to detect that it was moved or replaced.
    place: OnceLock<(u64, u64)>,
    /// The lock file at startup, to detect that the files were replaced within the same directory.
    lock_file: OnceLock<LockFile>,
    looked_at_place: Mutex<Instant>,
    look: DiskProbe,
    outage: Mutex<Outage>,
    tls: Option<Arc<Tls>>,
    /// The name and the checksum of each extension, for the profile.
    pub(super) extensions: OnceLock<Vec<(String, u64)>>,
    pub(super) note: OnceLock<Arc<Mutex<String>>>,
    pub(super) start_check: OnceLock<Arc<StartCheck>>,
    unreached: Arc<Unreached>,
    /// Tracks whether this node's copy of the databases is recent enough to answer reads locally.
    reads: Arc<ReadIndex>,
    background: Arc<Background>,
}

/// Limits how often refused raft messages are logged. A member can send any number of such messages.
#[derive(Default)]
struct Refused {
    told: Option<Instant>,
    since: u64,
}

impl EngineCallbacks {
    pub(crate) fn new(
        dir: PathBuf,
        me: Entry,
        plan: Plan,
        info: Option<Entry>,
        tls: Option<Arc<Tls>>,
        background: Arc<Background>,
    ) -> Self {
        let known = files::load_cluster(&dir);
        let reads = Arc::new(ReadIndex::new(me.id));
        let is_new = plan == Plan::Join && matches!(files::load_join(&dir), Ok(None | Some(Join::New)));
        let callbacks = Self {
            identity: ClusterIdentity::load(&dir),
            foreign: Mutex::default(),
            recovered_at: Mutex::new(0),
            removed: AtomicBool::new(false),
            has_data: AtomicBool::new(false),
            traffic: Arc::default(),
            dir,
            me,
            known: info,
            plan: Mutex::new(plan),
            is_new: AtomicBool::new(is_new),
            prepared: AtomicBool::new(false),
            lost: OnceLock::new(),
            extensions: OnceLock::new(),
            note: OnceLock::new(),
            start_check: OnceLock::new(),
            wakes: Mutex::new(Vec::new()),
            others: Mutex::new(Vec::new()),
            other_clusters: Mutex::default(),
            moves: Mutex::default(),
            lists: AtomicU64::new(0),
            is_list_unsynced: AtomicBool::new(false),
            address_check: AddressCheck::new(),
            newcomers: Newcomers::default(),
            withdrawals: Withdrawals::default(),
            hold: OnceLock::new(),
            refused: Mutex::default(),
            place: OnceLock::new(),
            lock_file: OnceLock::new(),
            looked_at_place: Mutex::new(Instant::now()),
            look: DiskProbe::default(),
            outage: Mutex::default(),
            tls,
            unreached: Arc::default(),
            reads,
            background,
        };
        callbacks.learn(&known);
        callbacks
    }

    pub(crate) fn was_prepared(&self) -> bool {
        self.prepared.load(Ordering::Acquire)
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Acquire)
    }

    /// Records on disk that the node has begun to join a cluster. After a crash, the node may have no data and yet be listed as a
    /// member. This record then shows that the join was interrupted, and that no data was lost.
    pub(crate) fn begin_joining(&self) -> Result<()> {
        files::store_join(&self.dir, Join::Pending)?;
        self.is_new.store(false, Ordering::Release);
        Ok(())
    }

    pub(crate) fn set_plan(&self, plan: Plan) {
        *self.plan.lock() = plan;
    }

    /// Caches the addresses of all `members` except this node.
    pub(crate) fn learn(&self, members: &[Entry]) {
        *self.others.lock() = members
            .iter()
            .filter(|member| member.address != self.me.address)
            .filter_map(|member| Address::parse_peer(&member.address, "address").ok())
            .collect();
    }

    /// Returns the other members' addresses.
    pub(crate) fn others(&self) -> Vec<Address> {
        self.others.lock().clone()
    }

    pub(crate) fn note_other_cluster(&self, members: Vec<String>) {
        *self.other_clusters.lock() = members;
    }

    /// Nodes that share a configured address list can form two separate clusters by mistake. Returns true if this has happened
    /// and the node at `address` was seen in the other cluster. Returns false if that node is also a member of this node's
    /// cluster.
    pub(crate) fn is_other_cluster(&self, address: &str) -> bool {
        self.other_clusters.lock().iter().any(|other| other == address)
            && !self.others.lock().iter().any(|other| other.to_string() == address)
    }

    pub(crate) fn identity(&self) -> &ClusterIdentity {
        &self.identity
    }

    pub(crate) fn has_founded(&self) -> bool {
        *self.plan.lock() == Plan::Bootstrap
    }

    /// Creates the cluster identity if the node is being started to create or recover a cluster. In a recovery, call it only
    /// after the recovery has succeeded, because the members of the old cluster stop serving as soon as they see the new
    /// identity.
    pub(crate) fn name_cluster(&self, goal: Goal) -> Result<()> {
        let plan = *self.plan.lock();
        match plan {
            Plan::Bootstrap if self.identity.id().is_none() => self.identity.create(true),
            Plan::Recover if goal == Goal::Recover => {
                let members = files::load_cluster(&self.dir).into_iter().chain(self.known.clone());
                let mut former: Vec<String> = members.map(|member| member.address).collect();
                former.sort();
                former.dedup();
                let mut identity = Identity::recovered(self.identity.get(), former);
                if let Some(id) = self.identity.id() {
                    identity.inherit(id, *self.recovered_at.lock());
                }
                // The lost members may have missed the last change of the certificates.
                for tls in tls_settings::former(&self.dir).iter().chain(&self.tls) {
                    identity.sign_recovery(&self.me.address, tls);
                }
                self.identity.set(identity)?;
                self.keep(std::slice::from_ref(&self.me), self.moves(), self.lists())
                    .map(drop)
            }
            // The node has moved, and its former address must not count as another member.
            Plan::Recover => self
                .keep(std::slice::from_ref(&self.me), self.moves(), self.lists())
                .map(drop),
            _ => Ok(()),
        }
    }

    pub(crate) fn foreign_members(&self) -> Vec<String> {
        self.foreign.lock().clone()
    }

    pub(crate) fn set_foreign_members(&self, addresses: Vec<String>) {
        *self.foreign.lock() = addresses;
    }

    pub(crate) fn has_foreign_members(&self) -> bool {
        !self.foreign.lock().is_empty()
    }

    pub(crate) fn is_foreign_member(&self, address: &str) -> bool {
        self.foreign.lock().iter().any(|foreign| foreign == address)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Records whether the node was removed from its cluster, and returns the previous value.
    pub(crate) fn set_removed(&self, removed: bool) -> bool {
        self.removed.swap(removed, Ordering::Relaxed)
    }

    pub(crate) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    pub(crate) fn reads(&self) -> &Arc<ReadIndex> {
        &self.reads
    }

    pub(crate) fn address_check(&self) -> &AddressCheck {
        &self.address_check
    }

    pub(crate) fn newcomers(&self) -> &Newcomers {
        &self.newcomers
    }

    pub(crate) fn moves(&self) -> u64 {
        *self.moves.lock()
    }

    pub(crate) fn lists(&self) -> u64 {
        self.lists.load(Ordering::Acquire)
    }

    /// Stores the member list in memory and on disk. Stores nothing and returns false if the node has switched to another cluster
    /// since the list was fetched. To detect that, pass the value that `moves()` returned before the fetch.
    ///
    /// `lists` is what `lists()` returned before the fetch. If raft has got another list since then, the file keeps its voters.
    pub(crate) fn keep(&self, members: &[Entry], moves: u64, lists: u64) -> Result<bool> {
        self.unless_moved(moves, || {
            self.learn(members);
            if lists == self.lists() {
                return self.store_members(members);
            }
            self.store_members(&with_voters(members, &files::load_cluster(&self.dir)))
        })
    }

    fn store_members(&self, members: &[Entry]) -> Result<()> {
        if members.len() > 1 {
            self.identity.note_other_members()?;
        }
        // After a failure, the file may have its new content without being durable.
        if self.is_list_unsynced.swap(true, Ordering::Relaxed) {
            files::sync(&self.dir)?;
        }
        files::store_cluster(&self.dir, members)?;
        self.is_list_unsynced.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `store` and returns true, unless the node has switched to another cluster. `moves` is a value that `moves()`
    /// returned earlier. Only a switch since that call counts.
    pub(crate) fn unless_moved(&self, moves: u64, store: impl FnOnce() -> Result<()>) -> Result<bool> {
        let now = self.moves.lock();
        if *now != moves {
            return Ok(false);
        }
        store().map(|()| true)
    }

    /// Forgets the current cluster, and stores the members of the one that the node will join.
    pub(crate) fn leave_for(&self, members: &[Entry]) -> Result<()> {
        let mut now = self.moves.lock();
        *now += 1;
        self.identity.forget()?;
        self.learn(members);
        files::store_cluster(&self.dir, members)
    }

    /// Returns the addresses to ask for the leader: the last known members, then the configured list.
    pub(crate) fn peers(&self, config: &Config) -> Vec<Address> {
        let mut peers = self.others();
        let listed = config
            .cluster
            .iter()
            .filter(|address| address.to_string() != self.me.address);
        for address in listed {
            if !peers.contains(address) {
                peers.push(address.clone());
            }
        }
        peers
    }

    pub(crate) fn register(&self, wake: &Arc<WakeSlot>) {
        let mut wakes = self.wakes.lock();
        wakes.retain(|slot| slot.strong_count() > 0);
        wakes.push(Arc::downgrade(wake));
    }

    pub(crate) fn wake_all(&self, why: &Error) {
        let slots: Vec<_> = self.wakes.lock().iter().filter_map(Weak::upgrade).collect();
        for slot in slots {
            slot.close(why.clone());
        }
    }

    /// Marks the node as failed and cancels its calls. Used for faults that only an operator can repair.
    pub(crate) fn lose(&self, why: Error) {
        let why = self.lost.get_or_init(|| why);
        log::error(format_args!("node {} at {}: {why}", self.me.id, self.me.address));
        self.wake_all(why);
    }

    /// Processes a new raft status. Logs leader outages, and marks the node as failed if its data directory is gone.
    pub(crate) fn see(&self, status: &Status) {
        self.reads.set_leads(status.leads);
        let due = {
            let mut looked = self.looked_at_place.lock();
            let due = looked.elapsed() >= LOOK_AGAIN;
            *looked = if due { Instant::now() } else { *looked };
            due
        };
        if due && self.is_dir_gone() {
            return self.lose(dir_gone(&self.dir));
        }
        let (is_fault, news) = {
            let (mut outage, now) = (self.outage.lock(), Instant::now());
            (outage.is_fault(now), outage.see(status, now))
        };
        match news {
            Some(News::NoLeader(_)) if self.is_removed() => {}
            Some(News::NoLeader(lasted)) => {
                outage::tell_missing(
                    self.me.clone(),
                    files::load_cluster(&self.dir),
                    self.tls.clone(),
                    lasted,
                    is_fault,
                );
            }
            Some(News::LeaderAgain(lasted)) => log::warn_if(
                is_fault,
                format_args!(
                    "node {} at {}: the cluster has a leader again, node {}, after {} s",
                    self.me.id,
                    self.me.address,
                    status.leader,
                    lasted.as_secs()
                ),
            ),
            None => {}
        }
    }

    /// Returns true if the data directory was deleted, moved or replaced. The node must not continue in that case, because a
    /// restart would not find the data that it writes.
    pub(crate) fn is_dir_gone(&self) -> bool {
        let (dir, place, lock_file) = (self.dir.clone(), self.place.get().copied(), self.lock_file());
        let is_gone = move || {
            files::identity(&dir)
                .zip(place)
                .is_some_and(|(now, before)| now != before)
                || lock_file.is_some_and(|it| it.is_replaced_in(&dir))
        };
        self.look.within(LOOK_AT_DIR, is_gone).unwrap_or(false)
    }

    pub(crate) fn has_data(&self) -> bool {
        self.has_data.load(Ordering::Relaxed)
    }

    pub(crate) fn lock_file(&self) -> Option<LockFile> {
        self.lock_file.get().copied()
    }

    fn refuse(&self, peer: u64, why: &str) {
        let mut refused = self.refused.lock();
        if refused.told.is_some_and(|told| told.elapsed() < TELL_AGAIN) {
            refused.since += 1;
            return;
        }
        log::warn(format_args!(
            "node {} at {}: whoever speaks for node {peer} sent {why} ({} more since the last line)",
            self.me.id, self.me.address, refused.since
        ));
        *refused = Refused {
            told: Some(Instant::now()),
            since: 0,
        };
    }

    /// Returns a callback that logs why a raft connection to `address` ended.
    fn tell_ended(&self, address: &Address) -> Ended {
        let (unreached, me, address) = (Arc::clone(&self.unreached), self.me.clone(), address.to_string());
        Box::new(move |fault| unreached.tell(&me, &format_args!("the raft connection to {address} ended: {fault}")))
    }

    /// Returns true if the engine hit an assertion or another internal error.
    pub(crate) fn has_failed(&self) -> bool {
        self.lost.get().is_some_and(|why| why.kind() == Kind::Internal)
    }

    pub(crate) fn check(&self) -> Result<()> {
        match self.lost.get() {
            Some(why) => Err(why.clone()),
            None => Ok(()),
        }
    }
}

impl engine::Owner for EngineCallbacks {
    fn prepare(&self) -> Result<Start> {
        // Another process may have been here since we looked.
        let known = files::load_info(&self.dir)?;
        let is_me = |known: &Entry| (known.id, &known.address) == (self.me.id, &self.me.address);
        if known.as_ref().is_some_and(|known| !is_me(known)) && known != self.known {
            return Err(Error::internal(format!(
                "{} was given to another node while this one started",
                self.dir.display()
            )));
        }
        self.prepared.store(true, Ordering::Release);
        if let Some(place) = files::identity(&self.dir) {
            let _ = self.place.set(place);
        }
        if let Ok(lock_file) = LockFile::of(&self.dir) {
            let _ = self.lock_file.set(lock_file);
        }
        files::remove_drafts(&self.dir)?;
        let plan = *self.plan.lock();
        if self.is_new() || matches!(plan, Plan::Reset | Plan::Bootstrap) {
            self.identity.forget()?;
        }
        if plan.joins() {
            files::store_join(&self.dir, if self.is_new() { Join::New } else { Join::Pending })?;
        }
        if known.is_none() {
            files::store_new(&self.dir, &self.me)?;
        } else if known.as_ref().is_some_and(|known| !is_me(known)) {
            files::store_info(&self.dir, &self.me)?;
        }
        if plan == Plan::Bootstrap && !files::has_raft_state(&self.dir)? {
            return Ok(Start::Bootstrap);
        }
        if plan == Plan::Recover {
            files::remove_join(&self.dir)?;
            *self.recovered_at.lock() = last_index_of_locked(&self.dir);
            return Ok(Start::Alone);
        }
        Ok(Start::AsIs)
    }

    fn connect(&self, address: &str) -> Reach {
        let Ok(address) = Address::parse_peer(address, "peer address") else {
            return Reach::Failed;
        };
        match net::dial_secured(&address, self.tls.as_deref(), Instant::now() + DIAL_PEER) {
            Ok((socket, session)) => {
                // Without it the link is as good as others' are.
                let _ = net::keep_little_unsent(&socket);
                let copy = socket.try_clone().ok().map(Into::into);
                Reach::Connected(Dialled {
                    ended: session.is_some().then(|| self.tell_ended(&address)),
                    session: session.map(|session| Arc::new(Mutex::new(session))),
                    socket: socket.into(),
                    copy,
                })
            }
            Err(failed) if failed.refused => Reach::Refused,
            Err(failed) => {
                // A host that restarts or reads its data is silent too. `MemberChecks` reports it if that lasts.
                if self.tls.is_some() && !matches!(failed.error.kind(), Kind::Timeout | Kind::Retry) {
                    self.unreached.tell(&self.me, &failed.error);
                }
                Reach::Failed
            }
        }
    }

    fn lost(&self, reason: &str) {
        self.lose(if self.is_dir_gone() {
            dir_gone(&self.dir).with(reason)
        } else {
            lost(reason)
        });
    }

    fn progress(&self, progress: &Progress) {
        log::info(format_args!(
            "node {} at {}: {}",
            self.me.id,
            self.me.address,
            told(progress)
        ));
    }

    fn is_whole(&self, peer: u64, piece: Piece<'_>) -> bool {
        const COMMAND: u16 = 1;
        let checked = match piece {
            Piece::Entry(COMMAND, bytes) if !crate::store::is_intact(bytes) => {
                self.refuse(
                    peer,
                    "a log entry that does not match its checksum, which ends its link",
                );
                return false;
            }
            Piece::Message(kind, bytes) => link::check_message(kind, bytes),
            Piece::Entry(kind, bytes) => link::check_entry(kind, bytes),
            Piece::Snapshot(bytes) => link::check_snapshot(bytes),
        };
        if let Err(malformed) = &checked {
            self.refuse(
                peer,
                &format!("a message that is not whole, which ends its link: {malformed}"),
            );
        }
        checked.is_ok()
    }

    fn applied(&self, index: u64, database: Option<&str>) {
        if database.is_some() {
            self.has_data.store(true, Ordering::Relaxed);
        }
        self.reads.replica().applied(index, database);
    }

    fn restored(&self, index: u64) {
        self.has_data.store(true, Ordering::Relaxed);
        self.reads.replica().restored(index);
    }

    fn database_version(&self, database: &str) -> Option<u64> {
        self.reads.replica().version(database).ok()
    }

    fn add_voters(&self, members: &[Entry]) -> Result<()> {
        let _writing = self.moves.lock();
        self.lists.fetch_add(1, Ordering::Release);
        let stored = files::load_cluster(&self.dir);
        let all = with_voters(if stored.is_empty() { members } else { &stored }, members);
        if all == stored {
            return match self.is_list_unsynced.load(Ordering::Relaxed) {
                true => files::sync(&self.dir),
                false => Ok(()),
            };
        }
        // The directory may belong to another node by now.
        self.check()?;
        if self.is_dir_gone() {
            return Err(dir_gone(&self.dir));
        }
        self.store_members(&all)
    }

    fn changed(&self) {
        self.background.expect_news();
    }

    fn yields_to(&self, voter: u64, is_return: bool) -> bool {
        let (me, yields) = (self.me.id, !self.background.keeps_leadership());
        if yields && is_return {
            log::info(format_args!(
                "node {me} returns the leadership to node {voter}, because its own host no longer makes most commits"
            ));
        } else if yields {
            log::info(format_args!(
                "node {me} offers the leadership to node {voter}, whose host makes nearly all commits (--sticky-leader prevents this)"
            ));
        }
        yields
    }

    fn profile(&self) -> Vec<u8> {
        let tls = self.tls.as_deref();
        let profile = Profile {
            leader_priority: self.background.leader_priority(),
            is_new: self.is_new(),
            is_empty: !self.has_data() && self.others.lock().is_empty(),
            is_unchecked: self.hold.get().is_some_and(|it| it.is_unchecked()),
            certificate_expiry: tls.map(|tls| u64::try_from(tls.not_after()).unwrap_or_default()),
            accepts_plain: tls.is_none_or(Tls::accepts_plain),
            node_id: Some(self.me.id),
            serves_leases: true,
            orders_files: true,
            has_setup: true,
            has_note: self.note.get().is_some_and(|it| !it.lock().is_empty()),
            secret_ids: tls.map(Tls::secret_ids).unwrap_or_default(),
            client_expiry: tls.and_then(Tls::first_client_expiry),
            extensions: self.extensions.get().cloned().unwrap_or_default(),
            identity: self.identity.get().map(|it| it.to_string()).unwrap_or_default(),
        };
        let mut bytes = Vec::new();
        profile.encode(&mut bytes);
        bytes
    }

    fn note(&self, writes: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let (Some(note), Some(check)) = (self.note.get(), self.start_check.get()) {
            Profile::encode_note(&note.lock(), &mut bytes);
            check.report(self.others(), writes).encode(&mut bytes);
        }
        bytes
    }

    fn answered(&self, bytes: usize, failed: bool) {
        self.traffic.count_answer(bytes, failed);
    }

    fn left_out(&self, peer: u64, what: &str) {
        self.refuse(
            peer,
            &format!("what is true of no cluster that is in order, which is left out: {what}"),
        );
    }
}

/// Returns a log message that describes the progress of a member that is catching up.
fn told(progress: &Progress) -> String {
    /// The largest message, in bytes, that upstream dqlite accepts.
    const OTHERS_TAKE: u64 = 500 << 20;
    let Progress { stage, done, total } = *progress;
    let megabytes = |bytes: u64| bytes.saturating_add(500_000) / 1_000_000;
    let part = format!("{} of {} MB", megabytes(done), megabytes(total));
    match stage {
        Stage::Sending(peer) => format!("node {peer} catches up: {part} of a snapshot are sent"),
        Stage::Failed(peer) if total > OTHERS_TAKE => format!(
            "node {peer} catches up: its link broke after {part} of a snapshot, it is tried again (a node of go-dqlite \
             never takes a snapshot of more than 500 MiB)"
        ),
        Stage::Failed(peer) => {
            format!("node {peer} catches up: its link broke after {part} of a snapshot, it is tried again")
        }
        Stage::BrokenOff(peer) => format!(
            "node {peer} catches up: its snapshot was broken off after {part}, because the pages that changed meanwhile do not fit \
             into this node's memory limit. It is tried again; if this repeats, write less or raise the limit"
        ),
        Stage::Installing(peer) => format!("node {peer} catches up: it has all of a snapshot and installs it ({part})"),
        Stage::Following(peer) => format!("node {peer} catches up: {done} of {total} log entries"),
        Stage::CaughtUp(peer) => format!("node {peer} has caught up"),
        Stage::Receiving => format!("catching up: received {part} of a snapshot"),
        Stage::Installed => format!("catching up: a snapshot of {} MB is installed", megabytes(total)),
    }
}

fn dir_gone(dir: &Path) -> Error {
    Error::internal(format!(
        "the node is lost: its data directory {} was deleted, moved or replaced while it ran, so nothing would be kept that is \
         written now. Put the directory back, or restore it from a backup, before you start the node again: without its data it \
         would begin as a new one. A member of a cluster can be removed from it and join anew",
        dir.display()
    ))
}

pub(crate) fn lost(reason: &str) -> Error {
    Error::internal(format!(
        "the node is lost: {reason}. Other nodes of this process go on; destroy this one and start it again"
    ))
}
