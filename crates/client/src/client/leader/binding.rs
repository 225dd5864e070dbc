//! Passes the cluster that one connector has used on to another, for pools, forked processes and consumers that restart.
//!
//! Unlike a pin, such a binding admits the clusters that `ancestry` admits.

use crate::client::connection::cluster_id::ClusterId;
use crate::client::leader::connector::Connector;
use crate::client::leader::expected::Expected;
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

    fn has_only_addresses(&self) -> bool {
        let it = self.inquirer();
        it.dialer.contacts.is_client && it.dialer.local.is_none() && matches!(it.choice.expected, Expected::Fixed(None))
    }
}
