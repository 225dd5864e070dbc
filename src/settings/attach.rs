//! Attaches this process to the node that another program runs in a directory, and keeps one connector for each set of settings.

use std::path::Path;
use std::sync::Arc;

use dqlitepy_common::directory::{SERVICE_RECORD, is_owned_by_service};
use parking_lot::Mutex;

use super::keys::Cluster;
use crate::client::Connector;
use crate::error::Result;
use crate::fork::PerProcess;
use crate::log;
use crate::node::{AttachedNode, Wishes, target};
use crate::tls::Tls;

static ALL: PerProcess<Mutex<Vec<Attached>>> = PerProcess::new();

#[derive(Clone)]
struct Attached {
    cluster: Cluster,
    node: Arc<AttachedNode>,
    connector: Arc<Connector>,
}

impl Cluster {
    /// Returns the directory if this process has to leave its node to another program.
    pub(super) fn dir_to_attach(&self) -> Option<&Path> {
        self.dir()
            .filter(|dir| !self.describes_node() || is_owned_by_service(dir))
    }

    /// Returns the connector for the node in `dir`. Neither the node nor the directory has to exist yet.
    pub(super) fn attach(&self, dir: &Path) -> Result<Arc<Connector>> {
        if let Some(known) = self.attached() {
            return Ok(known.connector);
        }
        let wishes = Wishes {
            address: self.node.as_ref().map(|it| it.config.address.clone()),
            listed: self.members.clone(),
            tls: self.tls.as_ref().map(Tls::new).transpose()?,
            requires_tls: self.requires_tls,
        };
        let node = AttachedNode::new(dir, wishes)?;
        let connector = Connector::new(Some(Arc::<AttachedNode>::clone(&node)), Vec::new());
        let connector = Arc::new(connector.pinned(self.id).expecting(target::follow(dir)));
        let mut all = ALL.get().lock();
        if let Some(known) = all.iter().find(|it| it.cluster == *self) {
            return Ok(Arc::clone(&known.connector));
        }
        all.push(Attached {
            cluster: self.clone(),
            node,
            connector: Arc::clone(&connector),
        });
        drop(all);
        if self.describes_node() {
            log::warn(format_args!(
                "a service owns the node in {}, so this process starts none, and the node's settings have no effect here. What to do: \
                 leave them and address out. If the service is gone for good, delete {SERVICE_RECORD} in that directory",
                dir.display()
            ));
        }
        Ok(connector)
    }

    /// Returns false only if the node is known to have no native extensions.
    pub(crate) fn may_have_extensions(&self) -> bool {
        self.dir().is_none()
            || self.extensions.is_some()
            || self.attached().is_some_and(|it| it.node.may_have_extensions())
    }

    fn attached(&self) -> Option<Attached> {
        ALL.get().lock().iter().find(|it| it.cluster == *self).cloned()
    }
}
