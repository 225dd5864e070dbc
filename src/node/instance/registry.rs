//! Lists the nodes that run in this process, so that a second handle attaches to a node instead of starting it again.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Instant;

use dqlitepy_common::directory::resolve;
use parking_lot::Mutex;

use crate::engine::lock_file::LockFile;
use crate::engine::store::StorageMode;
use crate::engine::store::files::has_packed_log;
use crate::error::{Error, Kind, Result};
use crate::fork::PerProcess;
use crate::limits;
use crate::metrics::Metrics;
use crate::net::Address;
use crate::node::config::{Config, Goal};
use crate::node::directory::{files, node_id};
use crate::node::instance::Instance;
use crate::node::start::{Plan, plan};

/// The nodes that run in this process.
static RUNNING: PerProcess<Mutex<Vec<Weak<Instance>>>> = PerProcess::new();

/// Held while orphans are being stopped. An *orphan* is a running node whose data directory was deleted, emptied or replaced.
static STOPPING_ORPHANS: PerProcess<Mutex<()>> = PerProcess::new();

/// Removes the files that an orphan has created in the new directory: unused log segments, its vote and its list of members. With
/// them a new node would wait for the old cluster. A directory that names a node or has a log entry is left alone.
fn remove_leftovers(dir: &Path) -> Result<()> {
    if !dir.is_dir() {
        return Ok(());
    }
    let names = files::list(dir)?;
    let has_content = |name: &String| {
        files::is_info_or_pages(name)
            || files::is_snapshot(name)
            || (files::is_segment(name) && !files::is_unused_segment(dir, name))
    };
    if names.is_empty() || names.iter().any(has_content) {
        return Ok(());
    }
    files::remove_raft_state(dir)?;
    match fs::remove_file(dir.join("cluster.yaml")) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::internal(format!(
            "removing cluster.yaml of the stopped node in {}: {error}",
            dir.display()
        ))),
        _ => Ok(()),
    }
}

impl Instance {
    /// Makes a node that has started available to the other handles of this process.
    pub(crate) fn publish(self: &Arc<Self>) {
        self.callbacks.reads().set_connector(self.connector(Metrics::new()));
        if self.config.options.caller_threads {
            crate::db::allow_attempts(&self.me.address, self.config.options.memory_limit);
        }
        RUNNING.get().lock().push(Arc::downgrade(self));
    }

    /// Returns the node of this process that runs on the data directory `dir`, if any.
    pub(crate) fn running_on(dir: &Path) -> Option<Arc<Self>> {
        let dir = resolve(dir).ok()?;
        Self::running().into_iter().find(|instance| instance.dir == dir)
    }

    /// Returns the running node of this process that advertises `address`.
    pub(crate) fn running_at(address: &str) -> Option<Arc<Self>> {
        Self::running()
            .into_iter()
            .find(|instance| instance.me.address == address)
    }

    fn running() -> Vec<Arc<Self>> {
        let mut known = Self::known();
        known.retain(|instance| !instance.is_stopped());
        known
    }

    /// Returns all nodes of this process, including stopped ones that still have a handle.
    fn known() -> Vec<Arc<Self>> {
        let mut running = RUNNING.get().lock();
        running.retain(|it| it.strong_count() > 0);
        running.iter().filter_map(Weak::upgrade).collect()
    }

    fn is_orphan(&self) -> bool {
        match LockFile::of(&self.dir) {
            Ok(now) => self.callbacks.lock_file().is_some_and(|before| before != now),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Stops the orphans that have the directory or an address of `config`, and the orphans in their clusters, which would hand
    /// the deleted data to the new node. The package dqlitepy leaves orphans, because it never stops a node.
    ///
    /// The directories of unrelated nodes are not examined, because their disk may hang.
    pub(crate) fn stop_orphans(config: &Config) -> Result<()> {
        let through_parent = || Some(config.dir.parent()?.canonicalize().ok()?.join(config.dir.file_name()?));
        let here = resolve(&config.dir).ok().or_else(through_parent);
        let mut addresses: Vec<_> = config
            .cluster
            .iter()
            .chain([&config.address])
            .map(ToString::to_string)
            .collect();
        let (mut nodes, mut orphans) = (Self::running(), Vec::new());
        while let Some(at) = nodes
            .iter()
            .position(|it| Some(&it.dir) == here.as_ref() || addresses.contains(&it.me.address))
        {
            let node = nodes.swap_remove(at);
            if node.is_orphan() {
                addresses.extend(node.callbacks.others().iter().map(ToString::to_string));
                orphans.push(node);
            }
        }
        // Also without orphans: another start may be clearing this directory.
        let _stopping = STOPPING_ORPHANS.get().lock();
        orphans.retain(|orphan| !orphan.is_stopped());
        for orphan in &orphans {
            orphan.callbacks.lose(Error::internal(format!(
                "the node is lost: its data directory {} was deleted, moved or replaced while it ran, and another node starts",
                orphan.dir.display()
            )));
        }
        orphans
            .iter()
            .try_for_each(|orphan| files::check_unlocked(&orphan.dir))?;
        // This creates a missing lock file, by which an engine that stops sees that the files are not its own.
        let _locks: Vec<_> = orphans.iter().map(|it| files::DirectoryLock::take(&it.dir)).collect();
        let deadline = Instant::now() + limits::STOP.get();
        for orphan in &orphans {
            // Other errors only say that its files are missing.
            if let Err(late) = orphan.stop(deadline)
                && late.kind() == Kind::Timeout
            {
                return Err(late);
            }
        }
        orphans.iter().try_for_each(|orphan| remove_leftovers(&orphan.dir))
    }

    /// Attaches to the node that runs in this process on `config.dir`. Returns None if there is no such node. If the node has
    /// failed or is an orphan, stops it and returns None, so that the caller can start it again.
    pub(crate) fn attach_to_running(config: &Config) -> Result<Option<Arc<Self>>> {
        Self::stop_orphans(config)?;
        files::remove_files_left_by_root(&config.dir)?;
        files::remove_lone_segments(&config.dir)?;
        let here = resolve(&config.dir).ok();
        // Who is being stopped, or gives its history up to join another cluster, is done soon.
        for known in Self::known().iter().filter(|known| Some(&known.dir) == here.as_ref()) {
            drop(known.changing.try_lock_for(limits::STOP.get()));
        }
        let running = Self::running_on(&config.dir);
        // Who forgets a handle does not stop its node, and an engine that has failed never serves again.
        if let Some(failed) = running.as_ref().filter(|instance| instance.callbacks.has_failed()) {
            failed.stop(Instant::now() + limits::STOP.get())?;
            return Ok(None);
        }
        match running.filter(|instance| instance.enter()) {
            Some(instance) => instance.attach(config).map(Some),
            None => Ok(None),
        }
    }

    /// Returns this running node for use by another handle. The caller must have registered that handle with `enter`. If the node
    /// does not match `config`, unregisters the handle and fails.
    fn attach(self: Arc<Self>, config: &Config) -> Result<Arc<Self>> {
        let refusal = self.refusal(config);
        if let Some(error) = refusal {
            self.leave(Instant::now() + limits::STOP.get());
            return Err(error);
        }
        Ok(self)
    }

    /// Returns the reason why this running node does not match `config`, if there is one.
    fn refusal(&self, config: &Config) -> Option<Error> {
        let is_here = |mine: Address| {
            config.address == mine || (config.address.port() == 0 && config.address.host() == mine.host())
        };
        let (kind, advice) = match config.goal {
            Goal::Recover | Goal::ChangeAddress => (Kind::Misuse, config.goal.advice()),
            Goal::Serve if Address::parse_peer(&self.me.address, "address").is_ok_and(is_here) => {
                let has_other_pin = config.options.cluster_id != self.config().options.cluster_id;
                return (node_id::decide(config, Some(&self.me)).err())
                    .or_else(|| {
                        plan::check_pinned(config, Plan::Restart)
                            .err()
                            .filter(|_| has_other_pin)
                    })
                    .or_else(|| self.storage_refusal(config));
            }
            Goal::Serve => (Kind::Invalid, ""),
        };
        Some(Error::new(
            kind,
            format!(
                "data_dir {} is in use by the node {} at {} of this process{advice}",
                config.dir.display(),
                self.me.id,
                self.me.address
            ),
        ))
    }

    /// Returns an error if `config` asks for another storage mode or log format than this node has.
    fn storage_refusal(&self, config: &Config) -> Option<Error> {
        let is_packed = has_packed_log(&config.dir);
        if config.options.packed_log == Some(!is_packed) {
            return Some(Error::invalid(format!(
                "the node of this process in {} has a {} log: leave packed_log out, or stop the node first",
                config.dir.display(),
                if is_packed { "packed" } else { "plain" }
            )));
        }
        let (has, wants) = match (self.storage()?.store.is_in_files(), config.options.storage?) {
            (true, StorageMode::Memory) => ("file", "memory"),
            (false, StorageMode::File) => ("memory", "file"),
            _ => return None,
        };
        Some(Error::invalid(format!(
            "the node of this process in {} runs in {has} mode, but this handle asks for {wants} mode: leave the storage \
             setting out, or stop the node first",
            config.dir.display()
        )))
    }
}
