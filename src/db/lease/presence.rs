//! Proves that the holder of a lease has ended together with an earlier start of this process's node.
//!
//! A short job with its own node never leads for a whole lease, so no timer would free the lease of a killed run. A holder beside
//! a node therefore locks one byte of the data directory's lock file, and names the file and the byte in its token. The kernel
//! keeps that lock for a frozen process and after the node has stopped, and drops it when the process ends.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use twox_hash::XxHash3_64;

use crate::client::Connector;
use crate::fork::{self, PerProcess};
use crate::sys;

static HOMES: PerProcess<Mutex<Vec<Weak<Home>>>> = PerProcess::new();

/// The data directory of a node in this process, during one start of that node.
pub(crate) struct Home {
    id: u64,
    address: String,
    lock_file: PathBuf,
    /// The byte that the holders of this start lock.
    byte: i64,
    presence: Mutex<Weak<Presence>>,
}

/// The lock that shows later starts of the node that a holder still exists.
pub(super) struct Presence {
    _file: File,
    /// The end of the holder's tokens.
    pub(super) suffix: String,
}

impl Home {
    /// Lets leases use the node's directory until the result is dropped.
    pub(crate) fn register(id: u64, address: &str, dir: &Path) -> Arc<Self> {
        let home = Arc::new(Self {
            id,
            address: address.to_owned(),
            lock_file: dir.join("dqlite-lock"),
            byte: (fork::random() >> 2).cast_signed(),
            presence: Mutex::default(),
        });
        let mut homes = HOMES.get().lock();
        homes.retain(|home| home.strong_count() > 0);
        homes.push(Arc::downgrade(&home));
        home
    }

    /// Returns the connector's own node, or else a node of this process that it reaches by address, such as the extension's.
    pub(super) fn of(connector: &Connector) -> Option<Arc<Self>> {
        let addresses = (connector.own_node()).map_or_else(|| connector.candidates(), |own| vec![own.to_owned()]);
        let homes = HOMES.get().lock();
        let mut newest_first = homes.iter().rev().filter_map(Weak::upgrade);
        newest_first.find(|home| addresses.contains(&home.address))
    }

    /// Returns None if the file cannot be locked. The lease then ends only by its timer.
    pub(super) fn presence(&self) -> Option<Arc<Presence>> {
        let mut shared = self.presence.lock();
        shared.upgrade().or_else(|| {
            let ((file, name), (observer, _)) = (self.open()?, self.open()?);
            let bytes = self.byte..self.byte + 1;
            sys::share_bytes(&file, bytes.clone());
            sys::locked_byte(&observer, bytes).filter(|byte| *byte == self.byte)?;
            let suffix = format!("{name}{:x}", self.byte);
            let presence = Arc::new(Presence { _file: file, suffix });
            *shared = Arc::downgrade(&presence);
            Some(presence)
        })
    }

    /// Returns true if the holder of `token` ran beside another start of this node, and no longer exists.
    pub(super) fn has_outlived(&self, token: &str) -> bool {
        self.open().is_some_and(|(file, name)| {
            let byte = (token.split_once(&name)).and_then(|(_, byte)| i64::from_str_radix(byte, 16).ok());
            byte.is_some_and(|byte| byte != self.byte && sys::is_unlocked(&file, byte..byte.saturating_add(1)))
        })
    }

    /// Returns the lock file and its name in tokens. A copy of the directory lacks the locks, so it gets another name. The device
    /// is no part of the name, because its number may change with each mount.
    fn open(&self) -> Option<(File, String)> {
        let file = File::open(&self.lock_file).ok()?;
        let found = file.metadata().ok()?;
        let created = dqlitepy_c_library::birth(&file, &found);
        let identity = format!("{} {} {}", self.id, found.ino(), created.unwrap_or_default().as_nanos());
        Some((file, format!("-{:016x}-", XxHash3_64::oneshot(identity.as_bytes()))))
    }
}
