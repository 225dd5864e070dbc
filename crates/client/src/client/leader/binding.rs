//! Binds a connector to a cluster whose leader it has not met, for pools, forked processes and consumers that restart.
//!
//! Unlike a pin, such a binding admits the clusters that `ancestry` admits.

use std::sync::atomic::Ordering;

use crate::client::connection::cluster_id::ClusterId;
use crate::client::leader::cluster_choice::USED;
use crate::client::leader::connector::Connector;
use crate::client::leader::expected::Expected;
use crate::client::leader::introduction::Introduction;
use crate::error::{Error, Result};

impl Connector {
    /// Returns the cluster with which the connector stays. None before its first use, and if a node or a directory decides.
    pub fn used_cluster(&self) -> Option<ClusterId> {
        self.has_only_addresses()
            .then(|| self.dialer().contacts.used_cluster())?
    }

    /// Makes the connector behave as if it had used the cluster `id`, unless it has used one itself.
    pub fn set_used_cluster(&self, id: ClusterId) -> Result<()> {
        if !self.has_only_addresses() {
            return Err(Error::invalid(
                "a used cluster goes only with addresses: a node or a data directory names its cluster itself",
            ));
        }
        *self.dialer().contacts.inherited.lock() = Some(id);
        Ok(())
    }

    /// Says whether the connector has to stay with its last cluster, as it does once a session has used it. False lets the next
    /// search accept another one. An owner needs that if it keeps the connector after it has closed all connections.
    pub fn set_bound(&self, is_bound: bool) {
        let contacts = self.dialer().contacts;
        contacts.is_bound.store(is_bound, Ordering::Relaxed);
        contacts.inherited.lock().take_if(|_| !is_bound);
    }

    /// Binds a connector that reads from the host's `node`, and may never look for the leader.
    pub(super) fn note_reads_at(&self, node: &Introduction) {
        if self.has_only_addresses() && !node.is_empty() && node.cluster_id().is_some() {
            *self.dialer().contacts.inherited.lock() = node.cluster_id();
        }
    }

    /// Applies the `used=` entry of an address list.
    pub(super) fn bound_by(self, csv: &str) -> Result<Self> {
        let mut ids = csv.split(',').filter_map(|entry| entry.trim().strip_prefix(USED));
        if let Some(id) = ids.next() {
            self.set_used_cluster(ClusterId::parse(id)?)?;
        }
        match ids.next() {
            Some(_) => Err(Error::invalid(format!("the address list {csv:?} has {USED} twice"))),
            None => Ok(self),
        }
    }

    fn has_only_addresses(&self) -> bool {
        let it = self.inquirer();
        it.dialer.contacts.is_client && it.dialer.local.is_none() && matches!(it.choice.expected, Expected::Fixed(None))
    }
}
