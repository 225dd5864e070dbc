//! Distinguishes the two kinds of node behind a started handle.

use std::sync::Arc;
use std::time::Instant;

use crate::client::{Broken, Connector, WakeSlot};
use crate::engine::Status;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::metrics::Metrics;
use crate::node::config::Config;
use crate::node::directory::files::Entry;
use crate::node::handle::shared_node::SharedNode;
use crate::node::instance::Instance;
use crate::node::launch::{Launch, Started};
use crate::wire::{Request, Response};

pub(crate) enum Backend {
    /// The node runs in this process, and the handle's calls end with it.
    Own(Arc<Instance>),
    /// The node may move between processes, and the handle's calls continue.
    Shared(Arc<SharedNode>),
}

impl Started for Backend {
    fn start(launch: &Launch<Self>, config: &Config) -> Result<Self> {
        match config.is_shared {
            false => launch.start_here(config).map(Self::Own),
            true => {
                let mut config = config.clone();
                config.options.awaits_members &= launch.absent_hosts().is_none();
                SharedNode::start(&config, |obstacle, time| launch.pause(obstacle, time)).map(Self::Shared)
            }
        }
    }

    fn leave(&self, deadline: Instant) {
        match self {
            Self::Own(instance) => instance.leave(deadline),
            // There is nobody left to tell.
            Self::Shared(shared) => drop(shared.leave(deadline)),
        }
    }
}

impl Backend {
    /// Returns None unless this handle runs the node.
    pub(crate) fn instance(&self) -> Option<Arc<Instance>> {
        match self {
            Self::Own(instance) => Some(Arc::clone(instance)),
            Self::Shared(shared) => shared.instance(),
        }
    }

    pub(super) fn own(&self) -> Option<&Arc<Instance>> {
        match self {
            Self::Own(instance) => Some(instance),
            Self::Shared(_) => None,
        }
    }

    pub(super) fn me(&self) -> &Entry {
        match self {
            Self::Own(instance) => instance.me(),
            Self::Shared(shared) => &shared.me,
        }
    }

    pub(super) fn config(&self) -> &Config {
        match self {
            Self::Own(instance) => instance.config(),
            Self::Shared(shared) => &shared.config,
        }
    }

    pub(super) fn connector(&self, metrics: Arc<Metrics>) -> Connector {
        match self {
            Self::Own(instance) => instance.connector(metrics),
            Self::Shared(shared) => shared.connector(metrics),
        }
    }

    /// Fails if the handle can make no more calls.
    pub(super) fn check(&self) -> Result<()> {
        match self {
            Self::Own(instance) => instance.check(),
            Self::Shared(shared) => shared.calls.check(),
        }
    }

    /// Blocks until the node belongs to a cluster. Fails at once if it cannot join one.
    pub(super) fn wait_joined(&self, call: &WakeSlot, deadline: Instant) -> Result<()> {
        match self {
            Self::Own(instance) => instance.background().wait_joined(call, deadline),
            Self::Shared(shared) => shared.wait_joined(call, deadline),
        }
    }

    /// Has `wake` closed as soon as `check` fails.
    pub(super) fn register(&self, wake: &Arc<WakeSlot>) -> Result<()> {
        match self {
            Self::Own(instance) => instance.register(wake),
            Self::Shared(shared) => shared.calls.adopt(wake),
        }
    }

    /// Returns the node's state. A node in another process reports only its leader, its log and its store.
    pub(super) fn status(&self) -> Result<Status> {
        if let Some(instance) = self.instance() {
            return instance.status();
        }
        let (me, deadline) = (self.me(), Instant::now() + limits::PROBE);
        let stranger = || Error::new(Kind::Retry, format!("another node answers at {}", me.address));
        let mut conn = self.connector(Metrics::new()).dial(&me.address, deadline)?;
        let store = match conn.call(&Request::Store, deadline).map_err(Broken::into_error)? {
            Response::Store(report) => report.figures,
            _ => return Err(stranger()),
        };
        match conn.call(&Request::Status, deadline).map_err(Broken::into_error)? {
            Response::Status(status) if status.id == me.id => Ok(Status {
                leads: status.leader == me.id,
                leader: status.leader,
                term: status.term,
                last_index: status.last_index,
                applied_index: status.applied_index,
                databases: status.databases.len() as u64,
                store,
                ..Status::default()
            }),
            _ => Err(stranger()),
        }
    }
}
