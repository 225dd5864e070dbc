//! Stops a node on port 0 with its last session, if a driver has asked for that. No other host needs its vote.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::{directories, nodes};
use crate::db::SharedSession;
use crate::error::Result;
use crate::fork::PerProcess;
use crate::log;
use crate::settings::{Cluster, resolve};

/// The nodes' users, by their resolved directory. It stays locked during a stop, so that no session begins on a stopping node.
static USERS: PerProcess<Mutex<BTreeMap<PathBuf, Users>>> = PerProcess::new();

#[derive(Default)]
struct Users {
    count: usize,
    last_stops_node: bool,
}

/// Counts one session until it is dropped.
pub(super) struct User(PathBuf);

impl User {
    /// Call it before the node is looked up. Returns None for a node with a fixed port, and for a client.
    pub(super) fn of(cluster: &Cluster) -> Option<Self> {
        let dir = resolve(cluster.dir().filter(|_| cluster.chooses_port())?);
        USERS.get().lock().entry(dir.clone()).or_default().count += 1;
        Some(Self(dir))
    }
}

impl Drop for User {
    fn drop(&mut self) {
        let mut all = USERS.get().lock();
        let Some(users) = all.get_mut(&self.0) else { return };
        users.count -= 1;
        if users.count > 0 || !all.remove(&self.0).is_some_and(|it| it.last_stops_node) {
            return;
        }
        SharedSession::end_reuse();
        if let Err(error) = nodes::stop_on_port_0(&self.0) {
            log::warn(format_args!("stopping the node in {}: {error}", self.0.display()));
        }
        directories::forget(&self.0);
    }
}

pub(crate) fn stop_with_last_session(session: &SharedSession) -> Result<()> {
    if let Some(dir) = session.with_companion(|user: &User| user.0.clone())? {
        USERS.get().lock().entry(dir).and_modify(|it| it.last_stops_node = true);
    }
    Ok(())
}
