//! Asks one node for the leader, and refuses a leader of the wrong cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::connection::Conn;
use crate::client::connection::interrupt::WakeSlot;
use crate::client::connection::queries::members;
use crate::client::leader::cluster_choice::ClusterChoice;
use crate::client::leader::dialer::Dialer;
use crate::client::leader::survey::{Introduction, introduce};
use crate::error::{Error, Result};

/// A node's answer to LEADER, with the connection on which it answered.
pub(crate) enum Answer {
    Leads(Conn),
    Follows(Conn, String),
    Unknown(Conn),
}

/// A dialer plus the rule for which cluster to accept. Each thread that queries a node gets a clone.
#[derive(Clone)]
pub(crate) struct Inquirer {
    pub(crate) dialer: Dialer,
    pub(super) choice: Arc<ClusterChoice>,
}

impl Inquirer {
    /// Asks the node at `address` for the leader. It must answer within `limit`.
    pub(crate) fn ask(&self, address: &str, limit: Duration, deadline: Instant) -> Result<Answer> {
        self.ask_for(self.dialer.call(), address, limit, deadline)
    }

    pub(super) fn ask_for(
        &self,
        waiting: &WakeSlot,
        address: &str,
        limit: Duration,
        deadline: Instant,
    ) -> Result<Answer> {
        let deadline = deadline.min(Instant::now() + limit);
        let conn = self.dialer.dial(address, deadline)?;
        waiting.watch(Box::new(conn.waker()))?;
        self.ask_on(conn, address, deadline)
    }

    /// Like `ask`, on an existing connection to that node.
    pub(super) fn ask_on(&self, mut conn: Conn, address: &str, deadline: Instant) -> Result<Answer> {
        let node = introduce(&mut conn, deadline)?;
        self.choice.check_node(&node)?;
        match &node.leader {
            None => Ok(Answer::Unknown(conn)),
            Some(leader) if leader == address => {
                self.choice
                    .check_leader(&self.dialer, &mut conn, address, &node, deadline)?;
                self.check_ours(conn, address, &node, deadline).map(Answer::Leads)
            }
            Some(leader) => Ok(Answer::Follows(conn, leader.clone())),
        }
    }

    /// Rejects a leader that is outside the local node's cluster, so that no write goes to the wrong cluster.
    ///
    /// A member that has lost its data may have founded a new cluster at its old address. If that member is the local
    /// node, its former cluster still lists it, so the leader must also list another member that the local node knows.
    fn check_ours(&self, mut leader: Conn, address: &str, node: &Introduction, deadline: Instant) -> Result<Conn> {
        if let Some(local) = self.dialer.local.as_ref().filter(|local| local.address() != address) {
            let its_members = members(&mut leader, deadline)?;
            let lists = |address: &str| its_members.iter().any(|member| member.address == address);
            let known = local.members();
            let is_known = lists(local.address()) && known.iter().any(|member| lists(&member.to_string()));
            let ids = local.cluster_id().zip(node.cluster_id());
            if !is_known || local.is_other_cluster(address) || ids.is_some_and(|(ours, theirs)| ours != theirs) {
                return Err(Error::internal(format!(
                    "leads a cluster to which {} does not belong",
                    local.address()
                )));
            }
        }
        Ok(leader)
    }
}
