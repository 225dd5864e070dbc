//! Wraps dqlite's C code, called the *engine*. This module starts and stops one node, and passes the engine's callbacks to Rust.
//!
//! The C code in vendor/glue (the *glue*) enforces the engine's call order and catches its failed assertions. This module wraps
//! the glue in safe, owning types.

mod callbacks;
pub(crate) mod checksum;
pub(crate) mod cipher;
mod compilation;
pub(crate) mod doubt_files;
pub(crate) mod extensions;
mod file_owner;
mod fork;
mod literal_paths;
pub(crate) mod lock_file;
pub(crate) mod log_store;
mod memory_limit;
mod options;
mod owner;
pub(crate) mod reader;
mod reader_vfs;
mod regexp;
pub(crate) mod reserve;
mod sessions;
mod snapshots;
mod sql_functions;
pub(crate) mod sqlite;
mod sqlite_heap;
mod stacks;
mod statements;
mod status;
mod sys;
mod temporary_files;
#[cfg(test)]
mod undo_tests;
pub(crate) mod visit;
#[cfg(sanitized)]
mod wrong;

// Nothing of this crate is called from Rust; naming it links its C library.
use libuv_sys2 as _;

use std::ffi::{CStr, CString, c_char, c_int};
use std::os::unix::ffi::OsStrExt;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use once_cell::race::OnceBox;
use parking_lot::{Mutex, RwLock};

pub(crate) use crate::consensus::LONGEST_DRAIN_MS;
use crate::error::{Error, Kind, Result};
use crate::monitoring::Monitor;
use callbacks::{Callbacks, forget_if_lost};
use dqlitepy_bridge::boundary::{self, write_text};
pub(crate) use dqlitepy_bridge::{lz4, store};
pub(crate) use options::{Options, Snapshots, Trailing};
pub(crate) use owner::{Dialled, Owner, Piece, Progress, Reach, Stage, Start};
pub(crate) use status::Status;
use store::Storage;

/// The id that go-dqlite gives the first node of a cluster: the digest of the address "1" with salt 0. See
/// docs/internals/protocol.md, section 10.
pub(crate) const BOOTSTRAP_ID: u64 = 0x2dc1_7185_8c31_55be;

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

impl Engine {
    /// Starts the engine and blocks until its event loop runs. On failure, all of the engine's resources are released.
    pub(crate) fn start(options: &Options<'_>, owner: Arc<dyn Owner>) -> Result<Self> {
        let address = c_string(options.address.as_bytes(), "address")?;
        let dir = c_string(options.dir.as_os_str().as_bytes(), "data_dir")?;
        let callbacks = Box::new(Callbacks {
            extensions: options.extensions.clone(),
            owner,
            refusal: Mutex::new(None),
            lost: AtomicBool::new(false),
            _temporary_files: temporary_files::Fallback::new(options.dir),
            address: options.address.to_owned(),
            snapshot_failures: AtomicU64::new(0),
            storage: Storage::new(
                options.address,
                options.dir,
                options.storage,
                options.memory_limit,
                options.keeps_reserve,
            )?,
            monitor: Arc::new(Monitor::new(options.id, options.address, options.sessions)),
        });
        callbacks.storage.write_refusal.get_or_init(|| store::WriteRefusal {
            reason: Arc::clone(&options.write_refusal),
            // Keep leases renewable. Without its lease a program would stop, although it can still read.
            exempt: dqlitepy_common::lease::DATABASE,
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
            packed_log: options.packed_log.map_or(0, |is_on| if is_on { 1 } else { -1 }),
            prepare: Some(callbacks::prepare),
            connect: Some(callbacks::connect),
            lost: Some(callbacks::lost),
            progress: Some(callbacks::progress),
            whole: Some(callbacks::whole),
            left_out: Some(callbacks::left_out),
            applied: Some(callbacks::applied),
            restored: Some(callbacks::restored),
            database_version: Some(callbacks::database_version),
            changed: Some(callbacks::changed),
            yields_to: Some(callbacks::yields_to),
            snapshot_failed: Some(snapshots::failed),
            fetches_pages: options.fetches_pages,
            early_locks: options.early_locks,
            extensions: match options.extensions.all.is_empty() {
                true => ptr::null(),
                false => ptr::from_ref(&callbacks.extensions).cast(),
            },
            readers_have_extensions: options.extensions.serve_readers.unwrap_or(false),
            profile: Some(callbacks::profile),
            answered: Some(callbacks::answered),
            data: ptr::from_ref::<Callbacks>(&callbacks).cast_mut().cast(),
            arriving: options.strangers.arriving,
            pause_ms: visit::millis(options.strangers.pause),
            unread_ms: visit::millis(options.strangers.unread),
            unacknowledged_ms: visit::millis(options.strangers.unacknowledged),
            check: Some(visit::check),
            left: Some(visit::left),
        };
        callbacks.storage.make_room_for_start();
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

    /// Returns the node's Raft state, as `inspect` does. If the node holds no user data and has no open session (`Status::blank`),
    /// the node also refuses all further writes. The caller can then safely discard the node's log.
    pub(crate) fn give_up(&self, timeout: Duration) -> Result<Status> {
        self.ask(sys::glue_node_give_up, timeout)
    }

    /// Makes a leader admit no more transactions before its stop. Returns true while it waits for open ones.
    pub(crate) fn resign(&self, timeout: Duration) -> Result<bool> {
        Ok(self.ask(sys::glue_node_resign, timeout)?.drain_ms > 0)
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
            drain_ms: if status.has_transactions { LONGEST_DRAIN_MS } else { 0 },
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

/// The version of the embedded dqlite C library: major, minor, release.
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

// The generator of headers cannot evaluate this constant.
const _: () = assert!(sys::GLUE_LARGEST_VERSION as usize == crate::store::LARGEST_VERSION);
