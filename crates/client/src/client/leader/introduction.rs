//! Asks one node who it is, and who leads.

use std::time::Instant;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::queries::{text, unexpected};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::contacts::Occupant;
use crate::error::{Detail, Error, Result};
use crate::wire::{Profile, Response};

pub const UPGRADE_ADVICE: &str =
    "What to do: stop all members and workers, install the same release everywhere, and start them all";

/// A node's answer to a LEADER request: who leads, and what the node reports about itself and its cluster.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The leader's address, if the node knows one.
    pub leader: Option<String>,
    /// True if the node says that it is the leader itself. go-dqlite never says so.
    pub claims_to_lead: bool,
    /// The node's description of itself. None if the node sends none, as with go-dqlite.
    pub profile: Option<Profile>,
    pub identity: Option<Identity>,
}

impl Introduction {
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.as_ref().map(|identity| identity.id)
    }

    /// Fails if the node runs a release that is incompatible with this library. go-dqlite has no profile, and passes. The error's
    /// text is worded to follow the node's address.
    pub fn check_release(&self) -> Result<()> {
        match self.profile.as_ref().and_then(|it| it.compatibility.conflict()) {
            Some(conflict) => Err(Error::misuse(conflict).with_detail(Detail::Incompatible)),
            None => Ok(()),
        }
    }

    pub(super) fn occupant(&self) -> Option<Occupant> {
        Some(Occupant {
            cluster: self.cluster_id()?,
            node: self.profile.as_ref()?.node_id,
        })
    }

    /// Returns true if the node has no data and knows no other member. Only such a node may abandon its own one-member cluster to
    /// join another cluster.
    pub fn is_empty(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| profile.is_empty)
    }
}

/// Asks the connected node for the leader and for its description of itself (`Profile`).
pub fn introduce(conn: &mut Conn, deadline: Instant) -> Result<Introduction> {
    let (id, leader) = match conn.ask_for_profile(deadline).map_err(Broken::into_error)? {
        Response::Node { id, address } => (id, Some(text(address)?).filter(|it| id != 0 && !it.is_empty())),
        other => return Err(unexpected("LEADER", &other)),
    };
    let profile = conn.read_profile().map_err(Broken::into_error)?;
    Ok(Introduction {
        leader,
        claims_to_lead: profile.as_ref().is_some_and(|it| it.node_id == Some(id)),
        identity: profile.as_ref().and_then(|profile| Identity::parse(&profile.identity)),
        profile,
    })
}
