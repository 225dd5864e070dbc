//! Wraps the C engine: it starts and stops one node, and passes the engine's callbacks to Rust.
//!
//! The C code in vendor/glue (the *glue*) enforces the engine's call order and catches its failed assertions. This module wraps
//! the glue in safe, owning types.

mod boundary;
pub(crate) mod checksum;
pub(crate) mod cipher;
mod consensus;
pub(crate) mod doubt_files;
mod file_owner;
mod fork;
pub(crate) mod lz4;
pub(crate) mod manifest;
mod memory_limit;
mod receipts;
mod regexp;
pub(crate) mod reserve;
pub(crate) mod segment_entries;
pub(crate) mod segment_index;
pub(crate) mod segment_tail;
mod sessions;
pub(crate) mod snapshot_trailer;
mod snapshots;
mod sql_functions;
pub(crate) mod sqlite;
mod sqlite_heap;
mod statements;
pub(crate) mod store;
mod sys;
mod temporary_files;
pub(crate) mod visit;
#[cfg(sanitized)]
mod wrong;

// Nothing of this crate is called from Rust; naming it links its C library.
use libuv_sys2 as _;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::fd::{IntoRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use once_cell::race::OnceBox;
use parking_lot::{Mutex, RwLock};

use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::pages::StoreFigures;
use crate::sessions::{Limits, Monitor};
use crate::tls::SharedSession;
use store::{Storage, StorageMode};

/// The id that go-dqlite gives the first node of a cluster: the digest of the address "1" with salt 0. See
/// docs/reference/protocol.md, section 10.
pub(crate) const BOOTSTRAP_ID: u64 = 0x2dc1_7185_8c31_55be;

/// The settings with which the engine starts a node.
pub(crate) struct Options<'a> {
    pub(crate) id: u64,
    pub(crate) address: &'a str,
    pub(crate) dir: &'a Path,
    pub(crate) busy_timeout_ms: u32,
    /// The network latency from which the engine derives its timeouts. None selects the default timeouts.
    pub(crate) network_latency_ms: Option<u32>,
    pub(crate) snapshot_compression: bool,
    /// When to take snapshots and how much log to keep. None selects the engine's defaults.
    pub(crate) snapshots: Option<Snapshots>,
    pub(crate) block_size: Option<u32>,
    /// Whether requests from this process may run on the caller's thread instead of the event loop's (docs/internals/adr/0009).
    pub(crate) caller_threads: bool,
    pub(crate) failure_domain: u64,
    pub(crate) weight: u64,
    /// The memory limit in bytes. None selects the cgroup's limit.
    pub(crate) memory_limit: Option<u64>,
    /// The storage mode. None keeps the data directory's current mode.
    pub(crate) storage: Option<StorageMode>,
    /// Whether this node, when it lags, fetches only the pages that differ from the leader's instead of a whole snapshot. If
    /// true, the caller must run a thread that gets these fetch jobs from `Storage::take_offer` and performs them.
    pub(crate) fetches_pages: bool,
    pub(crate) strangers: visit::Limits,
    pub(crate) sessions: Limits,
}

/// Snapshot settings: the number of entries between snapshots, and the number of entries that the log retains after one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshots {
    threshold: u32,
    trailing: u32,
    strategy: Trailing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailing {
    /// A fixed retention: the log always keeps `Snapshots::trailing` entries after a snapshot.
    Static,
    /// A size-based retention: the log keeps fewer than `Snapshots::trailing` entries if they would be larger than the snapshot.
    Dynamic,
}

impl Snapshots {
    pub(crate) fn new(threshold: u32, trailing: u32, strategy: Trailing) -> Result<Self> {
        let why = if threshold == 0 {
            "a snapshot after every 0 entries cannot be taken; 1 is the least".to_owned()
        } else if trailing < limits::TRAILING {
            format!(
                "{trailing} entries behind a snapshot are too few; {} are the least",
                limits::TRAILING
            )
        } else if trailing < threshold {
            // If the newest snapshot cannot be read, the one before it and the log make up for it.
            format!(
                "{trailing} entries behind a snapshot do not reach back to the one before it, {threshold} entries ago"
            )
        } else {
            return Ok(Self {
                threshold,
                trailing,
                strategy,
            });
        };
        Err(Error::invalid(why))
    }
}

/// How the engine initialises raft's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Uses the Raft state on disk. If there is none, the node waits to be added to a cluster.
    AsIs,
    /// Founds a new cluster with this node as its only member.
    Bootstrap,
    /// Uses the data on disk, and makes this node the only member.
    Alone,
}

/// A node's raft state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) leads: bool,
    /// True if the node holds no user data and no session is open. Its log then has only the initial configuration and no-op
    /// (barrier) entries.
    pub(crate) blank: bool,
    /// True if this node founded the cluster and no other member has ever joined.
    pub(crate) lone: bool,
    /// The leader's id, 0 if none is known.
    pub(crate) leader: u64,
    /// The id of the best voter to transfer leadership to: the one that has replicated most of this leader's log. 0 if there is
    /// none.
    pub(crate) heir: u64,
    /// The replication lag of the voter `heir`, in bytes of unacknowledged log entries.
    pub(crate) heir_lacks: u64,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    /// The term of the last log entry.
    pub(crate) last_term: u64,
    pub(crate) applied_index: u64,
    /// A number that changes whenever the member list changes.
    pub(crate) configuration: u64,
    /// The node's role as its protocol number, or None if the node is not a member.
    pub(crate) role: Option<u64>,
    pub(crate) databases: u64,
    /// The number of failed attempts to take a snapshot since the node started.
    pub(crate) snapshot_failures: u64,
    pub(crate) memory: memory::Figures,
    pub(crate) store: StoreFigures,
}

/// The progress of a lagging member that is being brought up to date with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    /// The amount transferred so far: bytes of a snapshot, or log entries.
    pub(crate) done: u64,
    pub(crate) total: u64,
}

/// The stage of a snapshot transfer to a lagging member. The sender's variants carry the id of the receiving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// This node is sending the member a snapshot.
    Sending(u64),
    /// The connection broke during the transfer, which will be retried.
    Failed(u64),
    /// This node cancelled the transfer to stay within its memory limit, and will retry it.
    BrokenOff(u64),
    /// The member has received the snapshot and is installing it.
    Installing(u64),
    /// This node is sending the log entries that follow the snapshot.
    Following(u64),
    CaughtUp(u64),
    /// This node is receiving a snapshot.
    Receiving,
    /// This node has installed the snapshot.
    Installed,
}

/// A part of a received raft message, to be validated. The `u16` is raft's message type or entry type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece<'a> {
    /// A raft message's header, without the preamble (type and length) and the payload.
    Message(u16, &'a [u8]),
    /// The data of a log entry.
    Entry(u16, &'a [u8]),
    Snapshot(&'a [u8]),
}

/// A connection to a peer.
pub(crate) struct Dialled {
    /// The socket, in blocking mode.
    pub(crate) socket: OwnedFd,
    /// A duplicate of the socket's descriptor, for monitoring the connection. None if duplicating failed.
    pub(crate) copy: Option<OwnedFd>,
    /// The TLS session, or None for a plain connection.
    pub(crate) session: Option<SharedSession>,
    pub(crate) ended: Option<cipher::Ended>,
}

/// The result of connecting to a peer.
pub(crate) enum Reach {
    Connected(Dialled),
    /// All of the peer's addresses refused the connection, so the peer's process or its proxy is down.
    Refused,
    /// The connection failed for a reason other than a refusal. The peer may still be running, because the cause may be local.
    Failed,
}

/// The callbacks that the C engine makes to the Rust node that owns it.
///
/// Except for `prepare`, `connect` and `lost`, they run on the engine's event loop and must not block.
pub(crate) trait Owner: Send + Sync {
    /// Checks and prepares the files in the data directory, and decides how raft starts. Called after the directory is locked and
    /// before the engine runs.
    fn prepare(&self) -> Result<Start>;
    /// Connects to a peer. Several threads of the engine may call this at once.
    fn connect(&self, address: &str) -> Reach;
    /// Reports a failed assertion. This runs on the failing thread, so the implementation must only record the failure.
    fn lost(&self, reason: &str);
    /// Reports the progress of a member that catches up.
    fn progress(&self, progress: &Progress);
    /// Returns true if this part of a raft message from `peer` is well-formed. Returning false closes the connection.
    fn is_whole(&self, peer: u64, piece: Piece<'_>) -> bool;
    /// Reports that a Raft message from `peer` was dropped, because it is impossible in a correctly working cluster.
    fn left_out(&self, peer: u64, what: &str);
    /// Reports that the log entry `index` was applied, and which database it changed. Also called for entries replayed at
    /// startup.
    fn applied(&self, index: u64, database: Option<&str>);
    /// Reports that a snapshot at `index` has replaced all databases.
    fn restored(&self, index: u64);
    /// Returns the database's version, if known: a log index after which no applied entry has changed the database.
    fn database_version(&self, _database: &str) -> Option<u64> {
        None
    }
    /// Reports that the leader, the members or their roles have changed.
    fn changed(&self);
    /// Returns the node's encoded self-description for clients (`wire::Profile`), or an empty vector if it has none.
    fn profile(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Reports the size of a response sent to a client in another process, and whether the response is an error.
    fn answered(&self, _bytes: usize, _failed: bool) {}
}

/// The handle of one dqlite node, which runs from `start` until `stop`.
pub(crate) struct Engine {
    /// The running node, or None after `stop`. Requests hold the read lock, so none can reach a node that is being stopped.
    node: RwLock<Option<Raw>>,
    callbacks: Mutex<Option<Box<Callbacks>>>,
}

/// A pointer to the node's C struct. Any thread may use it. The lock in `Engine` prevents use after `stop`.
#[derive(Clone, Copy)]
struct Raw(NonNull<sys::glue_node>);

// SAFETY: the glue takes calls from any thread, see `Raw`.
unsafe impl Send for Raw {}
// SAFETY: as above.
unsafe impl Sync for Raw {}

struct Callbacks {
    owner: Arc<dyn Owner>,
    /// The error that `Owner::prepare` returned. It is kept on the Rust side, because passing it through C would lose its `Kind`.
    refusal: Mutex<Option<Error>>,
    lost: AtomicBool,
    /// A guard that lets SQLite use the data directory for temporary files. The guard must not be dropped while the engine's
    /// threads run.
    _temporary_files: temporary_files::Fallback,
    address: String,
    snapshot_failures: AtomicU64,
    storage: Arc<Storage>,
    monitor: Arc<Monitor>,
}

impl Engine {
    /// Starts the engine and blocks until its event loop runs. On failure, all of the engine's resources are released.
    pub(crate) fn start(options: &Options<'_>, owner: Arc<dyn Owner>) -> Result<Self> {
        let address = c_string(options.address.as_bytes(), "address")?;
        let dir = c_string(options.dir.as_os_str().as_bytes(), "data_dir")?;
        let callbacks = Box::new(Callbacks {
            owner,
            refusal: Mutex::new(None),
            lost: AtomicBool::new(false),
            _temporary_files: temporary_files::Fallback::new(options.dir),
            address: options.address.to_owned(),
            snapshot_failures: AtomicU64::new(0),
            storage: Storage::new(options.address, options.dir, options.storage, options.memory_limit)?,
            monitor: Arc::new(Monitor::new(options.id, options.address, options.sessions)),
        });
        let raw = sys::glue_options {
            id: options.id,
            address: address.as_ptr(),
            dir: dir.as_ptr(),
            version: LIBRARY.as_ptr(),
            busy_timeout_ms: options.busy_timeout_ms,
            network_latency_ms: options.network_latency_ms.unwrap_or(0),
            failure_domain: options.failure_domain,
            weight: options.weight,
            snapshot_threshold: options.snapshots.map_or(0, |it| it.threshold),
            snapshot_trailing: options.snapshots.map_or(0, |it| it.trailing),
            snapshot_dynamic: options.snapshots.is_some_and(|it| it.strategy == Trailing::Dynamic),
            block_size: options.block_size.unwrap_or(0),
            caller_threads: options.caller_threads,
            snapshot_compression: options.snapshot_compression,
            prepare: Some(prepare),
            connect: Some(connect),
            lost: Some(lost),
            progress: Some(progress),
            whole: Some(whole),
            left_out: Some(left_out),
            applied: Some(applied),
            restored: Some(restored),
            database_version: Some(database_version),
            changed: Some(changed),
            snapshot_failed: Some(snapshots::failed),
            fetches_pages: options.fetches_pages,
            profile: Some(profile),
            answered: Some(answered),
            data: ptr::from_ref::<Callbacks>(&callbacks).cast_mut().cast(),
            arriving: options.strangers.arriving,
            pause_ms: visit::millis(options.strangers.pause),
            unread_ms: visit::millis(options.strangers.unread),
            unacknowledged_ms: visit::millis(options.strangers.unacknowledged),
            check: Some(visit::check),
            left: Some(visit::left),
        };
        sqlite::make_ready()?;
        let failures = reserve::failures();
        let mut node = ptr::null_mut();
        let mut reason = [0 as c_char; sys::GLUE_ERRMSG_SIZE as usize];
        // SAFETY: all pointers live through the call; the strings are copied by it; `callbacks` is boxed, so its address
        // stays, and it is freed only after stop or never (see `forget_if_lost`).
        let code = unsafe { sys::glue_node_start(&raw, &mut node, reason.as_mut_ptr(), reason.len()) };
        match NonNull::new(node) {
            Some(node) if code == 0 => Ok(Self {
                node: RwLock::new(Some(Raw(node))),
                callbacks: Mutex::new(Some(callbacks)),
            }),
            _ => {
                let refusal = callbacks.refusal.lock().take();
                // SAFETY: the glue terminates the buffer.
                let reason = unsafe { CStr::from_ptr(reason.as_ptr()) }
                    .to_string_lossy()
                    .into_owned();
                forget_if_lost(callbacks);
                Err(refusal.unwrap_or_else(|| reserve::explain_failed_start(reason, failures)))
            }
        }
    }

    /// Asks the event loop for the node's raft state.
    pub(crate) fn inspect(&self, timeout: Duration) -> Result<Status> {
        self.ask(sys::glue_node_inspect, timeout)
    }

    /// Returns the monitor that records the node's activity, or None after `stop`.
    pub(crate) fn monitor(&self) -> Option<Arc<Monitor>> {
        self.callbacks.lock().as_ref().map(|it| Arc::clone(&it.monitor))
    }

    /// Returns the node's page store, or None after `stop`.
    pub(crate) fn storage(&self) -> Option<Arc<Storage>> {
        self.callbacks.lock().as_ref().map(|it| Arc::clone(&it.storage))
    }

    /// Returns the node's Raft state like `inspect`. If the node has no data (`Status::blank`), it also refuses all further
    /// writes, so that the caller can safely discard its log.
    pub(crate) fn give_up(&self, timeout: Duration) -> Result<Status> {
        self.ask(sys::glue_node_give_up, timeout)
    }

    fn ask(
        &self,
        question: unsafe extern "C" fn(*mut sys::glue_node, u32, *mut sys::glue_status) -> c_int,
        timeout: Duration,
    ) -> Result<Status> {
        // SAFETY: an all-zero status is a valid one.
        let mut status: sys::glue_status = unsafe { std::mem::zeroed() };
        let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let node = self.node.read();
        let Raw(raw) = node.ok_or_else(|| Error::new(Kind::Stopped, "the engine is stopped"))?;
        // SAFETY: the lock keeps the node from being stopped, and the status lives through the call.
        let code = unsafe { question(raw.as_ptr(), millis, &mut status) };
        if code != 0 {
            let reason = std::io::Error::from_raw_os_error(code);
            return Err(Error::internal(format!(
                "the engine does not say how raft stands: {reason}"
            )));
        }
        let callbacks = self.callbacks.lock();
        let callbacks = callbacks.as_ref();
        Ok(Status {
            leads: status.leads,
            blank: status.blank,
            lone: status.lone,
            leader: status.leader,
            heir: status.heir,
            heir_lacks: status.heir_lacks,
            term: status.term,
            last_index: status.last_index,
            last_term: status.last_term,
            applied_index: status.applied_index,
            configuration: status.configuration,
            role: u64::try_from(status.role).ok(),
            databases: status.databases,
            snapshot_failures: callbacks.map_or(0, |it| it.snapshot_failures.load(Ordering::Relaxed)),
            memory: callbacks.map(|it| it.storage.budget.figures()).unwrap_or_default(),
            store: callbacks.map(|it| it.storage.store.figures()).unwrap_or_default(),
        })
    }

    /// Overrides the member list that this node reports to clients. A node that does not receive the Raft log needs this, because
    /// its own list becomes outdated. Each member is (id, address, role number). An empty list removes the override.
    pub(crate) fn tell(&self, members: &[(u64, &str, u64)]) -> Result<()> {
        let addresses = members
            .iter()
            .map(|(_, address, _)| c_string(address.as_bytes(), "address"));
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        let raw: Vec<_> = members
            .iter()
            .zip(&addresses)
            .map(|((id, _, role), address)| sys::glue_member {
                id: *id,
                address: address.as_ptr(),
                role: *role,
            })
            .collect();
        let node = self.node.read();
        let Raw(node) = node.ok_or_else(|| Error::new(Kind::Stopped, "the engine is stopped"))?;
        // SAFETY: the lock keeps the node from being stopped; the members and their addresses are copied.
        match unsafe { sys::glue_node_tell(node.as_ptr(), raw.as_ptr(), raw.len()) } {
            0 => Ok(()),
            code => Err(Error::internal(format!(
                "the engine does not take a list of members: {}",
                std::io::Error::from_raw_os_error(code)
            ))),
        }
    }

    /// Stops the engine, and waits for its pending disk operations. A second call does nothing.
    pub(crate) fn stop(&self) -> Result<()> {
        let (Some(Raw(raw)), Some(callbacks)) = (self.node.write().take(), self.callbacks.lock().take()) else {
            return Ok(());
        };
        // SAFETY: the node was started, and taking it out of the lock made this its last call.
        let code = unsafe { sys::glue_node_stop(raw.as_ptr()) };
        let lost = callbacks.lost.load(Ordering::Acquire);
        forget_if_lost(callbacks);
        if code == 0 || lost {
            return Ok(());
        }
        Err(Error::internal(format!(
            "the engine reported code {code} when it stopped"
        )))
    }
}

/// Closes the storage and drops the callbacks. If the node has failed, leaks the callbacks instead, because its background jobs
/// may still call them.
fn forget_if_lost(callbacks: Box<Callbacks>) {
    callbacks.storage.close();
    if callbacks.lost.load(Ordering::Acquire) {
        Box::leak(callbacks);
    }
}

/// Derives a node id from an address. The result is stable, and never one of the reserved ids.
pub(crate) fn generate_id(address: &str) -> Result<u64> {
    let address = c_string(address.as_bytes(), "address")?;
    // SAFETY: a pure function of a NUL-terminated string.
    let digest = |salt| unsafe { sys::glue_digest(address.as_ptr(), salt) };
    Ok((0..)
        .map(digest)
        .find(|id| !matches!(*id, 0 | 1 | BOOTSTRAP_ID))
        .unwrap_or(2))
}

/// This library's version as a C string.
const LIBRARY: &CStr = match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
    Ok(version) => version,
    Err(_) => c"",
};

/// The embedded engine's version: major, minor, release.
pub(crate) const VERSION: (u32, u32, u32) = (
    sys::DQLITE_VERSION_MAJOR,
    sys::DQLITE_VERSION_MINOR,
    sys::DQLITE_VERSION_RELEASE,
);

/// Returns the versions of the embedded engine and SQLite as text.
pub(crate) fn version() -> &'static CStr {
    // Two threads may make it at once; none waits for the other, which a forked child would do for ever.
    static TEXT: OnceBox<CString> = OnceBox::new();
    TEXT.get_or_init(|| {
        let (major, minor, release) = VERSION;
        let sqlite = libsqlite3_sys::SQLITE_VERSION.to_string_lossy();
        Box::new(CString::new(format!("dqlite {major}.{minor}.{release}, SQLite {sqlite}")).unwrap_or_default())
    })
}

fn c_string(bytes: &[u8], what: &str) -> Result<CString> {
    CString::new(bytes).map_err(|_| Error::invalid(format!("{what} contains a NUL byte")))
}

/// Casts the `data` argument of a C callback back to the node's `Callbacks`.
///
/// # Safety
/// `data` is the pointer that `Engine::start` passed; the glue calls back only between start and the end of stop, or, for
/// a lost node, while the callbacks are leaked.
unsafe fn callbacks<'a>(data: *mut c_void) -> &'a Callbacks {
    // SAFETY: as above.
    unsafe { &*data.cast::<Callbacks>() }
}

unsafe extern "C" fn prepare(data: *mut c_void, reason: *mut c_char, size: usize) -> sys::glue_decision {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let prepare = || {
        let start = callbacks.owner.prepare()?;
        callbacks.storage.open_files().map(|()| start)
    };
    let decided = catch_unwind(AssertUnwindSafe(prepare))
        .unwrap_or_else(|_| Err(Error::new(Kind::Internal, "preparing the data directory panicked")));
    match decided {
        Ok(Start::AsIs) => sys::GLUE_START,
        Ok(Start::Bootstrap) => sys::GLUE_BOOTSTRAP,
        Ok(Start::Alone) => sys::GLUE_ALONE,
        Err(error) => {
            write_text(error.message(), reason, size);
            *callbacks.refusal.lock() = Some(error);
            sys::GLUE_REFUSE
        }
    }
}

unsafe extern "C" fn connect(
    data: *mut c_void,
    address: *const c_char,
    fd: *mut c_int,
    copy: *mut c_int,
    cipher: *mut sys::glue_cipher,
) -> sys::glue_reach {
    // SAFETY: see `callbacks`; the glue passes a string, places for two descriptors, and one for a cipher.
    let (callbacks, address) = unsafe { (callbacks(data), CStr::from_ptr(address)) };
    let connected = catch_unwind(AssertUnwindSafe(|| {
        address.to_str().map(|address| callbacks.owner.connect(address))
    }));
    match connected {
        Ok(Ok(Reach::Connected(dialled))) => {
            // SAFETY: as above; the engine and the glue own what is written here.
            unsafe {
                fd.write(dialled.socket.into_raw_fd());
                copy.write(dialled.copy.map_or(-1, IntoRawFd::into_raw_fd));
                cipher.write(cipher::cipher(dialled.session, dialled.ended));
            }
            sys::GLUE_REACHED
        }
        Ok(Ok(Reach::Refused)) => sys::GLUE_REFUSED,
        _ => sys::GLUE_UNREACHED,
    }
}

unsafe extern "C" fn lost(data: *mut c_void, reason: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, reason) = unsafe { (callbacks(data), CStr::from_ptr(reason)) };
    callbacks.lost.store(true, Ordering::Release);
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.lost(&reason.to_string_lossy())));
}

unsafe extern "C" fn progress(data: *mut c_void, progress: *const sys::glue_progress) {
    // SAFETY: see `callbacks`; the glue passes a whole struct.
    let (callbacks, told) = unsafe { (callbacks(data), &*progress) };
    let stage = match told.stage {
        sys::GLUE_SENDING => Stage::Sending(told.peer),
        sys::GLUE_FAILED => Stage::Failed(told.peer),
        sys::GLUE_BROKEN_OFF => Stage::BrokenOff(told.peer),
        sys::GLUE_INSTALLING => Stage::Installing(told.peer),
        sys::GLUE_FOLLOWING => Stage::Following(told.peer),
        sys::GLUE_CAUGHT_UP => Stage::CaughtUp(told.peer),
        sys::GLUE_RECEIVING => Stage::Receiving,
        _ => Stage::Installed,
    };
    let progress = Progress {
        stage,
        done: told.done,
        total: told.total,
    };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.progress(&progress)));
}

unsafe extern "C" fn whole(data: *mut c_void, piece: *const sys::glue_piece) -> bool {
    // SAFETY: see `callbacks`; the glue passes a whole struct.
    let (callbacks, raw) = unsafe { (callbacks(data), &*piece) };
    let bytes = if raw.bytes.is_null() {
        &[]
    } else {
        // SAFETY: the glue passes so many readable bytes.
        unsafe { std::slice::from_raw_parts(raw.bytes, raw.size) }
    };
    let piece = match raw.kind {
        sys::GLUE_MESSAGE => Piece::Message(raw.type_, bytes),
        sys::GLUE_ENTRY => Piece::Entry(raw.type_, bytes),
        _ => Piece::Snapshot(bytes),
    };
    let check = || {
        if raw.kind == sys::GLUE_MESSAGE {
            callbacks.monitor.hear(raw.peer);
        }
        callbacks.owner.is_whole(raw.peer, piece)
    };
    catch_unwind(AssertUnwindSafe(check)).unwrap_or(false)
}

unsafe extern "C" fn left_out(data: *mut c_void, peer: u64, what: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, what) = unsafe { (callbacks(data), CStr::from_ptr(what)) };
    let _ = catch_unwind(AssertUnwindSafe(|| {
        callbacks.owner.left_out(peer, &what.to_string_lossy());
    }));
}

unsafe extern "C" fn applied(data: *mut c_void, index: u64, database: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string or NULL.
    let (callbacks, database) = unsafe { (callbacks(data), (!database.is_null()).then(|| CStr::from_ptr(database))) };
    let _ = catch_unwind(AssertUnwindSafe(|| {
        let database = database.map(CStr::to_string_lossy);
        callbacks.owner.applied(index, database.as_deref());
    }));
}

unsafe extern "C" fn restored(data: *mut c_void, index: u64) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.restored(index)));
}

unsafe extern "C" fn database_version(data: *mut c_void, database: *const c_char) -> u64 {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, database) = unsafe { (callbacks(data), CStr::from_ptr(database)) };
    let ask = || callbacks.owner.database_version(&database.to_string_lossy());
    // The highest version tells the client that the database may have changed at any time.
    catch_unwind(AssertUnwindSafe(ask)).ok().flatten().unwrap_or(u64::MAX)
}

unsafe extern "C" fn changed(data: *mut c_void) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.changed()));
}

unsafe extern "C" fn profile(data: *mut c_void, into: *mut u8, room: usize) -> usize {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let profile = catch_unwind(AssertUnwindSafe(|| callbacks.owner.profile())).unwrap_or_default();
    if profile.len() > room {
        return 0;
    }
    // SAFETY: the glue passes a buffer of `room` bytes, and the profile is no longer.
    unsafe { ptr::copy_nonoverlapping(profile.as_ptr(), into, profile.len()) };
    profile.len()
}

unsafe extern "C" fn answered(data: *mut c_void, size: usize, failed: bool) {
    // SAFETY: see `callbacks`.
    let callbacks = unsafe { callbacks(data) };
    let _ = catch_unwind(AssertUnwindSafe(|| callbacks.owner.answered(size, failed)));
}

fn write_text(text: &str, to: *mut c_char, size: usize) {
    let bytes: Vec<u8> = text
        .bytes()
        .filter(|byte| *byte != 0)
        .take(size.saturating_sub(1))
        .collect();
    if size > 0 {
        // SAFETY: the glue passes a buffer of `size` bytes; at most `size - 1` and the terminator are written.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr().cast(), to, bytes.len());
            to.add(bytes.len()).write(0);
        }
    }
}
