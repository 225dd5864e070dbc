//! Keeps the nodes that `open` has started. They outlive their sessions, because the other hosts need their votes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::directories;
use crate::db::SharedSession;
use crate::error::Result;
use crate::fork::PerProcess;
use crate::node::Node;
use crate::settings::{Cluster, resolve};
use crate::{log, sys};

static STARTED: PerProcess<Mutex<Vec<Started>>> = PerProcess::new();

struct Started {
    cluster: Cluster,
    is_shared: bool,
    node: Arc<Node>,
}

/// Returns the node with these settings, even if it is lost: a pool must not silently continue on a new, empty directory.
pub(super) fn find(cluster: &Cluster, is_shared: bool) -> Option<Arc<Node>> {
    let is_equal = |it: &&Started| it.cluster == *cluster && it.is_shared == is_shared;
    STARTED
        .get()
        .lock()
        .iter()
        .find(is_equal)
        .map(|it| Arc::clone(&it.node))
}

/// Starts a node and keeps it. Threads that come at the same time each add a handle of the same node.
pub(super) fn start(node: Node, cluster: &Cluster, is_shared: bool) -> Result<Arc<Node>> {
    node.configure(|config| {
        config.is_shared = is_shared;
        config.options.awaits_members = false;
        config.options.keeps_reserve = !cluster.chooses_port();
        Ok(())
    })?;
    node.start().inspect_err(|_| node.destroy())?;
    if !is_shared {
        sys::at_exit(stop_unshared);
        warn_if_attached(cluster);
    }
    let node = Arc::new(node);
    STARTED.get().lock().push(Started {
        cluster: cluster.clone(),
        is_shared,
        node: Arc::clone(&node),
    });
    Ok(node)
}

/// A second handle of an unshared node never takes it over, so its settings have no effect.
fn warn_if_attached(cluster: &Cluster) {
    let first = (STARTED.get().lock().iter())
        .find(|it| it.cluster.dir() == cluster.dir())
        .map(|it| it.cluster.differences(cluster));
    if let (Some(keys), Some(dir)) = (first.filter(|it| !it.is_empty()), cluster.dir()) {
        log::warn(format_args!(
            "the node in {} runs already, and keeps its own {keys}",
            dir.display()
        ));
    }
}

pub(crate) fn all_nodes() -> Vec<Arc<Node>> {
    STARTED.get().lock().iter().map(|it| Arc::clone(&it.node)).collect()
}

pub(crate) fn shut_down() -> Result<()> {
    directories::forget_all();
    SharedSession::end_reuse();
    stop(|_| true)
}

/// Stops the nodes on port 0 in `dir`, which must be a resolved path.
pub(super) fn stop_on_port_0(dir: &Path) -> Result<()> {
    stop(|it| it.cluster.chooses_port() && it.cluster.dir().is_some_and(|own| resolve(own) == dir))
}

/// Stops all chosen nodes, and returns the first failure.
fn stop(is_chosen: impl FnMut(&mut Started) -> bool) -> Result<()> {
    let chosen: Vec<_> = STARTED.get().lock().extract_if(.., is_chosen).collect();
    let mut outcome = Ok(());
    // The oldest handle usually runs the node, and a newer one would take it over.
    for Started { node, .. } in chosen.iter().rev() {
        node.hand_over_to_partner();
        outcome = outcome.and(node.stop());
        node.destroy();
    }
    outcome
}

/// The keepers of shared nodes have their own handler.
extern "C" fn stop_unshared() {
    // Nobody is left to hear of a failure, and the log callback's interpreter may be gone.
    let _ = std::panic::catch_unwind(|| {
        let _ = log::remove_within(Duration::ZERO);
        stop(|it| !it.is_shared)
    });
}
