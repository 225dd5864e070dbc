//! Holds the state that a node shares with dqlite's C code (the engine), and watches the leader and the data directory.

mod callers;
mod identity;
mod members;
mod owner;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{ReadIndex, WakeSlot};
use crate::engine::Status;
use crate::engine::lock_file::LockFile;
use crate::error::{Error, Result};
use crate::listener::Hold;
use crate::log;
use crate::net::Address;
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::files::{self, Entry, Join};
use crate::node::directory::tls_settings::Unreached;
use crate::node::instance::address_check::AddressCheck;
use crate::node::instance::background::Background;
use crate::node::instance::foreign_members::ForeignMembers;
use crate::node::instance::newcomers::Newcomers;
use crate::node::instance::outage::{self, News, Outage};
use crate::node::instance::start_check::StartCheck;
use crate::node::instance::traffic::Traffic;
use crate::node::instance::withdrawals::Withdrawals;
use crate::node::start::Plan;
use crate::tls::Tls;

/// The interval between checks that the data directory still exists.
const LOOK_AGAIN: Duration = Duration::from_secs(3);
const LOOK_AT_DIR: Duration = Duration::from_millis(200);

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
    recovered_at: Mutex<(u64, u64)>,
    pub(crate) foreign: ForeignMembers,
    /// Whether the leader no longer lists this node as a member.
    removed: AtomicBool,
    /// Whether any database has been written.
    has_data: AtomicBool,
    traffic: Arc<Traffic>,
    address_check: AddressCheck,
    newcomers: Newcomers,
    pub(crate) withdrawals: Withdrawals,
    /// When this lone node has last seen that another cluster lists its address.
    listed_elsewhere: Mutex<Option<Instant>>,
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
    /// Stays empty on a node with extensions.
    pub(super) worker_terms: OnceLock<crate::wire::WorkerTerms>,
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
            foreign: ForeignMembers::default(),
            recovered_at: Mutex::default(),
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
            worker_terms: OnceLock::new(),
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
            listed_elsewhere: Mutex::default(),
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
                    self.member_connector(),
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
}

fn dir_gone(dir: &Path) -> Error {
    Error::internal(format!(
        "the node is lost: its data directory {} was deleted, moved or replaced while it ran, so nothing would be kept that is \
         written now. Put the directory back, or restore it from a backup, before you start the node again: without its data it \
         would begin as a new one. A member of a cluster can be removed from it and join anew",
        dir.display()
    ))
}
