//! Chooses how this process reaches a cluster, and follows the host's node when it moves between processes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::directory;
use super::handover::Handover;
use super::settings::{Cluster, NodeSettings};
use crate::client::Connector;
use crate::engine;
use crate::error::{Error, Kind, Result};
use crate::fork::{self, PerProcess};
use crate::net::{self, Address};
use crate::node::{Goal, Keeper, Node, Place, holder};
use crate::sys;
use crate::tls::{self, Tls};

/// How long a process that cannot run the node waits for its port.
const PAUSE: Duration = Duration::from_secs(1);

static ALL: PerProcess<Mutex<Vec<Arc<Access>>>> = PerProcess::new();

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
}

impl Access {
    /// Returns the object that manages this process's access to `cluster`, creating it if necessary. If the process is configured
    /// to run a node of that cluster, this call does not wait for the node to start.
    pub(super) fn of(cluster: &Cluster) -> Result<Arc<Self>> {
        let mut all = ALL.get().lock();
        if let Some(known) = all.iter().find(|known| known.cluster == *cluster) {
            return Ok(Arc::clone(known));
        }
        let dir = |cluster: &Cluster| cluster.node.as_ref().map(|node| node.dir.clone());
        if let Some(ours) =
            dir(cluster).filter(|ours| all.iter().any(|known| dir(&known.cluster).as_ref() == Some(ours)))
        {
            return Err(Error::invalid(format!(
                "this process already uses the directory {} with another address, cluster, bind, bootstrap, storage, limit, \
                 preferred_leader, sticky_leader or certificate",
                ours.display()
            )));
        }
        let access = Arc::new(Self {
            cluster: cluster.clone(),
            route: Mutex::new(None),
            decided: Condvar::new(),
            changes: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            handover: OnceLock::new(),
            obstacle: OnceLock::new(),
        });
        if cluster.adopted.is_none() {
            access.begin()?;
        }
        all.push(Arc::clone(&access));
        Ok(access)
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
        let mut route = self.route.lock();
        self.decided
            .wait_while_until(&mut route, |route| route.is_none(), deadline);
        route.clone().unwrap_or_else(|| {
            Err(Error::new(
                Kind::NoLeader,
                "the node is still starting: it reads its data, or waits for the hosts in the setting cluster. A new cluster \
                 needs all of them, and an existing one a majority",
            ))
        })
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
        let node = self.cluster.node.as_ref().filter(|_| is_unanswered);
        let obstacle = || self.obstacle.get().map(|obstacle| obstacle.message().to_owned());
        match node.and_then(|node| holder::describe(&node.dir).or_else(obstacle)) {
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
        let tls = self.cluster.tls.as_ref().map(Tls::new).transpose()?;
        let Some(settings) = self.cluster.node.clone() else {
            let tls = if tls.is_some() { tls } else { tls::of_process()? };
            let connector = Connector::new(None, self.cluster.members.clone()).secured(tls);
            let local_node = self.cluster.local_node.as_ref().map(ToString::to_string);
            self.set(Ok(Arc::new(connector.with_host_node(local_node))));
            return Ok(());
        };
        let node = match make_node(&settings, &self.cluster, tls.clone()) {
            Err(error) if belongs_to_other_user(&settings) => return self.begin_as_guest(&settings, tls, error),
            node => node?,
        };
        let client = Arc::new(node.outside_connector()?.with_host_node(Some(settings.address.clone())));
        if !fork::may_start_node() {
            self.set(Ok(client));
            return Ok(());
        }
        let failed = |error| Error::invalid(format!("dir {}: {error}", settings.dir.display()));
        directory::open(&settings.dir).map_err(failed)?;
        let _ = self
            .handover
            .set(Arc::new(Handover::open(&settings.dir).map_err(failed)?));
        let access = Arc::clone(self);
        Keeper::begin(node, Goal::Serve, move |place| access.follow(place, &client)).map(drop)
    }

    /// Connects as a network client, because the node's data directory belongs to another user. `obstacle` is the error that
    /// prevents this process from using the directory.
    fn begin_as_guest(&self, settings: &NodeSettings, tls: Option<Arc<Tls>>, obstacle: Error) -> Result<()> {
        let obstacle = obstacle.with("a process of the directory's owner has to run the node, or `dqlitepy run`");
        let address = Address::parse_peer(&settings.address, "address")?;
        let others = self.cluster.members.iter().filter(|other| **other != address);
        let addresses: Vec<Address> = [&address].into_iter().chain(others).cloned().collect();
        // The parent of a worker may have begun to start the node just before it forked.
        let deadline = Instant::now() + PAUSE;
        while addresses.len() == 1 && net::dial(&address, Instant::now() + PAUSE).is_err_and(|failed| failed.refused) {
            if Instant::now() >= deadline {
                return Err(obstacle);
            }
            thread::sleep(PAUSE / 50);
        }
        let [certificate, key] = ["cluster.crt", "cluster.key"].map(|name| settings.dir.join(name));
        let tls = match tls {
            Some(tls) => Some(tls),
            None if File::open(&key).is_ok() => Some(Tls::new(&tls::Settings {
                certificate: certificate.to_string_lossy().into_owned(),
                key: key.to_string_lossy().into_owned().into(),
                ..tls::Settings::default()
            })?),
            None => tls::of_process()?,
        };
        let _ = self.obstacle.set(obstacle);
        let connector = Connector::new(None, addresses).secured(tls);
        self.set(Ok(Arc::new(connector.with_host_node(Some(settings.address.clone())))));
        Ok(())
    }
}

fn belongs_to_other_user(settings: &NodeSettings) -> bool {
    match fs::metadata(&settings.dir) {
        Ok(found) => found.is_dir() && found.uid() != sys::user(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

fn make_node(settings: &NodeSettings, cluster: &Cluster, tls: Option<Arc<Tls>>) -> Result<Node> {
    let dir = settings
        .dir
        .to_str()
        .ok_or_else(|| Error::invalid("dir is not UTF-8"))?;
    let node = Node::new(
        engine::generate_id(&settings.address)?,
        &settings.address,
        dir,
        cluster.members.clone(),
    )?;
    node.configure(|config| {
        config.bind.clone_from(&settings.bind);
        config.options.bootstrap = settings.bootstrap;
        config.options.memory_limit = settings.memory_limit;
        config.options.storage = settings.storage;
        config.options.sessions = settings.sessions;
        config.options.leader_priority = settings.leader_priority;
        config.options.sticky_leader = settings.sticky_leader;
        config.tls = tls;
        Ok(())
    })?;
    Ok(node)
}
