//! Asks one node for the leader, and refuses a leader of the wrong cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::connection::interrupt::WakeSlot;
use crate::client::connection::queries::{Member, members};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::ancestry;
use crate::client::leader::cluster_choice::ClusterChoice;
use crate::client::leader::contacts::{Roster, belongs};
use crate::client::leader::dialer::Dialer;
use crate::client::leader::expected::Membership;
use crate::client::leader::introduction::{Introduction, introduce};
use crate::error::{Error, Result};
use crate::wire::Request;

pub(super) const FOREIGN: &str =
    "belongs to another cluster than the nodes that named it; name its address if that cluster is meant";

/// The fields of a session's OPEN request.
pub struct Opening {
    pub database: String,
    pub flags: u64,
    pub process: String,
}

impl Opening {
    pub fn request(&self) -> Request<'_> {
        Request::Open {
            name: self.database.as_bytes(),
            flags: self.flags,
            vfs: self.process.as_bytes(),
        }
    }
}

/// A leader that was found.
pub struct Found {
    pub conn: Conn,
    /// The advertised address, also if `conn` goes through an alias.
    pub address: String,
    pub(super) roster: Option<Roster>,
    /// True if the leader's address came only from other nodes' member lists. The caller must not cache that address, because
    /// only this connection was verified to reach the right cluster.
    pub(super) hearsay: bool,
}

/// A node's response to a LEADER request, together with the connection to that node.
pub enum Answer {
    Leads(Found),
    Follows(Conn, String),
    Unknown(Conn),
}

/// Asks nodes for the leader and checks that the leader belongs to the right cluster. Each thread that asks a node gets a clone.
#[derive(Clone)]
pub struct Inquirer {
    pub dialer: Dialer,
    pub(super) choice: Arc<ClusterChoice>,
    /// The timeout for one node's response during a leader search.
    pub(super) patience: Duration,
    /// The request that the caller will send to the leader first.
    pub(super) opening: Option<Arc<Opening>>,
}

impl Inquirer {
    /// Asks the node at `address` who the leader is. Fails if the node does not answer within `limit`, or by `deadline`.
    pub fn ask(&self, address: &str, limit: Duration, deadline: Instant) -> Result<Answer> {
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
        let mut conn = self.dialer.dial(address, deadline)?;
        waiting.watch(Box::new(conn.waker()))?;
        if let Some(opening) = self.opening.as_ref().filter(|_| conn.is_distant()) {
            conn.greet_and_open(&opening.request(), deadline)
                .map_err(Broken::into_error)?;
        }
        self.ask_on(conn, address, deadline)
    }

    /// Like `ask`, but uses the existing connection `conn` to the node at `address`.
    pub(super) fn ask_on(&self, mut conn: Conn, address: &str, deadline: Instant) -> Result<Answer> {
        let node = introduce(&mut conn, deadline)?;
        let contacts = &self.dialer.contacts;
        let is_listed = contacts.is_client && contacts.lists(address);
        if is_listed {
            contacts.note_occupant(address, node.occupant());
        }
        self.choice.check_node(&node)?;
        node.check_release()?;
        self.dialer.check_answer(address, &node)?;
        if self.needs_proof(address) && node.identity.as_ref().is_some_and(|it| !contacts.admits(address, it)) {
            return Err(Error::internal(FOREIGN));
        }
        if node.profile.as_ref().is_some_and(|it| it.is_unchecked) {
            return Err(Error::internal(
                "has run alone, and waits for the hosts before it in its list, whose data would take precedence",
            ));
        }
        let ours = self.dialer.local.as_ref().and_then(|it| it.cluster_id());
        match &node.leader {
            Some(leader) if leader == address || (is_listed && node.claims_to_lead) => {
                self.check_ancestry(address, &node, deadline)?;
                self.accept(conn, leader, &node, deadline).map(Answer::Leads)
            }
            // A node of another cluster must not count as a voter that answers.
            _ if ours.zip(node.cluster_id()).is_some_and(|(ours, its)| ours != its) => {
                Err(Error::internal("belongs to another cluster"))
            }
            None => Ok(Answer::Unknown(conn)),
            Some(leader) => Ok(Answer::Follows(conn, leader.clone())),
        }
    }

    /// Returns true if the user has named neither `address` nor a cluster id. Another cluster may have taken such an address.
    fn needs_proof(&self, address: &str) -> bool {
        self.dialer.contacts.is_client && !self.dialer.contacts.lists(address) && self.choice.pinned.is_none()
    }

    /// Fails if the leader at `address` has not continued the cluster that this connector has used. A data directory decides by itself.
    fn check_ancestry(&self, address: &str, node: &Introduction, deadline: Instant) -> Result<()> {
        match (self.dialer.contacts.used_cluster(), &node.identity) {
            (Some(used), Some(leader)) if self.choice.expected.get().is_none() => {
                ancestry::check(&self.dialer, address, leader, used, deadline)
            }
            _ => Ok(()),
        }
    }

    /// Checks the cluster of the leader that advertises `address`.
    fn accept(&self, mut conn: Conn, address: &str, node: &Introduction, deadline: Instant) -> Result<Found> {
        let contacts = &self.dialer.contacts;
        // A leader without a cluster id, such as go-dqlite in a mixed cluster, has only its members to show.
        let expected = contacts
            .roster()
            .filter(|_| node.identity.is_none() && self.needs_proof(address));
        let used = contacts
            .roster()
            .filter(|it| node.identity.is_none() && contacts.used_cluster() == Some(it.cluster));
        let needs_members = match &self.dialer.local {
            Some(local) => local.address() != address,
            None => node.identity.is_some() || self.choice.pinned.is_some() || expected.is_some() || used.is_some(),
        };
        let members = match needs_members || (node.identity.is_none() && self.choice.expected.get().is_some()) {
            true => members(&mut conn, deadline)?,
            false => Vec::new(),
        };
        let has_listed_member = members.iter().any(|it| contacts.lists(&it.address));
        if expected.is_some_and(|it| !has_listed_member && !belongs(address, &members, &it.members)) {
            return Err(Error::internal(FOREIGN));
        }
        used.map_or(Ok(()), |it| ancestry::check_members(address, &members, &it))?;
        self.choice
            .check_leader(&self.dialer, &members, address, node, deadline)?;
        self.check_ours(&members, address, node)?;
        *self.dialer.cluster.lock() = node.cluster_id();
        if let Some(identity) = &node.identity {
            contacts.forget_predecessors(identity);
            self.choice.expected.note_leader(Membership {
                node: members.iter().find(|it| it.address == address).map_or(0, |it| it.id),
                cluster: identity.id,
            });
        }
        let cluster = node.cluster_id().filter(|_| contacts.is_client);
        Ok(Found {
            conn,
            address: address.to_owned(),
            roster: cluster.map(|cluster| Roster {
                cluster,
                members,
                is_used: self.opening.is_some() || !node.is_empty(),
            }),
            hearsay: false,
        })
    }

    /// Fails if the leader at `address` belongs to a different cluster than the local node, so that no write goes to the wrong
    /// cluster.
    ///
    /// The leader's member list must contain the local node. It must also contain another member of the local node's cluster. The
    /// reason is that the local node may have lost its data and created a new cluster, while its old leader still lists it.
    fn check_ours(&self, its_members: &[Member], address: &str, node: &Introduction) -> Result<()> {
        // Any node may have taken the port of a shared node between two of its processes.
        let shared = self
            .dialer
            .local
            .as_ref()
            .filter(|it| it.address() == address && !it.is_in_process());
        if shared
            .and_then(|it| it.cluster_id().zip(node.cluster_id()))
            .is_some_and(|(ours, theirs)| ours != theirs)
        {
            return Err(Error::internal("leads another cluster than that of the data directory"));
        }
        if let Some(local) = self.dialer.local.as_ref().filter(|local| local.address() != address) {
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
        Ok(())
    }
}
