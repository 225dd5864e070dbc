//! Implements `Client`, which queries and changes the membership of a cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::connection::Broken;
use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::interrupt::WakeSlot;
use crate::client::connection::queries::unexpected;
use crate::client::connection::queries::{Member, members};
use crate::client::leader::connector::Connector;
use crate::client::leader::introduction::introduce;
use crate::client::membership::change;
use crate::client::membership::probe::{Metadata, describe, probe};
use crate::client::membership::role_changes;
use crate::client::membership::role_changes::take_role;
use crate::client::membership::roles;
use crate::client::membership::roles::{Peer, Targets};
use crate::error::{Error, Kind, Result};
use crate::limits::{self, Timeout};
use crate::metrics::{Call, Snapshot};
use crate::net::Address;
use crate::tls::Tls;
use crate::wire::{Request, Response, Role};

/// The interval for polling the member list while waiting for a node to join.
const JOIN_LOOK: Duration = Duration::from_millis(20);

/// A client that manages a cluster, which it finds through a list of addresses.
pub struct Client {
    pub connector: Connector,
    timeout: Timeout,
    /// Interrupts the running calls. Each call has its own child `WakeSlot`.
    calls: Arc<WakeSlot>,
}

impl Client {
    /// Creates the client with which a node joins a cluster or changes its address.
    pub fn new(addresses: Vec<Address>) -> Self {
        Self::with(Connector::new(None, addresses).for_member())
    }

    pub fn with(connector: Connector) -> Self {
        Self {
            connector,
            timeout: Timeout::new(&limits::CLIENT_CALL),
            calls: Arc::default(),
        }
    }

    /// Sets the TLS settings of the client's connections.
    pub fn secured(mut self, tls: Option<Arc<Tls>>) -> Self {
        self.connector = self.connector.secured(tls);
        self
    }

    /// Makes the client accept only a leader of the cluster with this id.
    pub fn pinned(mut self, id: Option<ClusterId>) -> Self {
        self.connector = self.connector.pinned(id);
        self
    }

    /// Sets the timeout of later calls, in ms. 0 selects the process-wide default.
    pub fn set_timeout(&self, ms: u32) {
        self.timeout.set(ms);
    }

    /// Interrupts the running calls.
    pub fn interrupt(&self) {
        self.calls.interrupt_children();
    }

    /// Runs a user's call, counts it in the metrics, and lets `interrupt` end it.
    pub fn counted<T>(&self, call: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let done = self.calls.call(|slot| call(&self.for_call(slot)));
        self.connector
            .metrics()
            .call(Call::Members, began.elapsed(), done.as_ref().err());
        done
    }

    /// Returns a copy of the client that uses `slot` as its interrupt handle. The copy's calls fail when `slot` is interrupted or
    /// closed.
    pub fn for_call(&self, slot: &Arc<WakeSlot>) -> Self {
        Self {
            connector: self.connector.for_call(slot),
            timeout: self.timeout.clone(),
            calls: Arc::clone(&self.calls),
        }
    }

    pub fn figures(&self) -> Snapshot {
        self.connector.metrics().snapshot()
    }

    /// Returns the leader's address.
    pub fn leader(&self) -> Result<String> {
        Ok(self.connector.leader(self.deadline())?.1)
    }

    /// Asks the leader for the cluster's id and the clusters that it was recovered from. None if the leader does not know them.
    pub fn identity(&self) -> Result<Option<Identity>> {
        let deadline = self.deadline();
        Ok(introduce(&mut self.connector.leader(deadline)?.0, deadline)?.identity)
    }

    pub fn cluster(&self) -> Result<Vec<Member>> {
        self.members(self.deadline())
    }

    /// Adds the node at `address` and returns its role. A node joins as a spare, which has no vote and no data. It is promoted to
    /// voter only if it is reachable, because an offline voter would make a majority harder to reach.
    ///
    /// Adding the same id and address again succeeds. After an error the node has not been added, unless the error says that the
    /// outcome is unknown.
    pub fn add(&self, id: u64, address: &Address) -> Result<Role> {
        if id == 0 {
            return Err(Error::invalid("cannot add node 0: id 0 is no node id"));
        }
        let deadline = self.deadline();
        let address = address.to_string();
        let (present, leader) = self.cluster_and_leader(deadline)?;
        let (role, answers) = match find_same(&present, id, &address)? {
            Some(member) if member.role == Role::Voter => return Ok(Role::Voter),
            Some(member) => (member.role, self.answers(member, deadline)),
            None => {
                let answers = self.check_newcomer(id, &address, &present, &leader, deadline)?;
                self.take_in(id, &address, deadline)?;
                (Role::Spare, answers)
            }
        };
        // It is a member now; what it lacks of a voter, the leader may still make of it.
        match answers && change::assign(&self.connector, id, Role::Voter, deadline).is_ok() {
            true => Ok(Role::Voter),
            false => Ok(role),
        }
    }

    /// Joins the local node to the cluster. Unless the node is already a member, it is added as a spare, which has no vote and no
    /// data. It is then promoted if the cluster has fewer voters or stand-bys (non-voting replicas) than `targets`. Such a
    /// promotion would leave a cluster's second member a spare, so that member is made a voter unless `targets.voters` is 1.
    ///
    /// A failed promotion is not an error, because the leader assigns a role later.
    pub fn enter(&self, id: u64, address: &Address, targets: Targets) -> Result<()> {
        let deadline = self.deadline();
        let address = address.to_string();
        if find_same(&self.members(deadline)?, id, &address)?.is_none() {
            self.take_in(id, &address, deadline)?;
        }
        // Asked first, because catching up for the role may use all the time that is left.
        let is_second = self.members(deadline)?.len() == 2;
        let _ = take_role(&self.connector, id, targets, deadline);
        // go-dqlite leaves the second node of a cluster without data, because two voters tolerate no more failures than one.
        // But whoever lists two nodes wants the data on both.
        if targets.voters > 1 && is_second {
            let _ = change::assign(&self.connector, id, Role::Voter, deadline);
        }
        Ok(())
    }

    fn take_in(&self, id: u64, address: &str, deadline: Instant) -> Result<()> {
        change::add(&self.connector, id, address, deadline).or_else(|error| {
            // Who came at the same time with this id or address was quicker.
            if let Ok(present) = self.members(deadline) {
                find_same(&present, id, address)?;
            }
            Err(error)
        })
    }

    /// Checks that the node at `address` can be added to the cluster, and returns true if it is reachable. If that node leads a
    /// cluster of its own, it must first agree to leave it, because two Raft logs cannot be merged.
    fn check_newcomer(
        &self,
        id: u64,
        address: &str,
        present: &[Member],
        leader: &str,
        deadline: Instant,
    ) -> Result<bool> {
        let limit = deadline.min(Instant::now() + limits::PROBE);
        let asked = self
            .connector
            .dial(address, limit)
            .and_then(|mut conn| Ok((members(&mut conn, limit)?, introduce(&mut conn, limit)?)));
        let (its_members, node) = match asked {
            Ok(said) => said,
            Err(error) => match self.connector.dialer().expects_tls(address, &error, deadline) {
                None if matches!(error.kind(), Kind::Timeout | Kind::Retry) => return Ok(false),
                tls => {
                    let error = tls.unwrap_or(error);
                    return Err(error.at(format!("cannot add node {id} at {address}; nothing was changed")));
                }
            },
        };
        node.check_release()
            .map_err(|error| error.at(format!("cannot add node {id} at {address}; nothing was changed")))?;
        // A node that was a member, or whose joining was interrupted, may know this cluster already. But if it has another
        // leader, one of ours has lost its data, and was in a cluster with it before.
        let is_member = |address: &String| present.iter().any(|member| member.address == *address);
        let ours = self.identity()?.map(|identity| identity.id);
        let is_foreign = ours.zip(node.cluster_id()).is_some_and(|(ours, its)| ours != its);
        let led_by_us = !is_foreign && node.leader.as_ref().is_none_or(is_member);
        let is_ours = |member: &Member| {
            present
                .iter()
                .any(|it| it.id == member.id && it.address == member.address)
        };
        if (its_members.is_empty() && !is_foreign) || (led_by_us && its_members.iter().any(is_ours)) {
            return Ok(true);
        }
        if let [only] = its_members.as_slice()
            && only.address == address
            && only.id != id
        {
            return Err(Error::misuse(format!(
                "cannot add node {id} at {address}: the node there has the id {}; add it with that id",
                only.id
            )));
        }
        let refused = self.ask_to_join(id, address, leader, deadline)?;
        let Some(reason) = refused else { return Ok(true) };
        Err(Error::misuse(format!(
            "cannot add node {id} at {address}: it belongs to a cluster of its own ({}) and does not leave it: {reason}. \
             Start it with an empty data directory and the addresses of this cluster as its cluster list \
             (API: dqlitepy_node_create_with_cluster, in Python the argument cluster= of Node)",
            list(&its_members)
        )))
    }

    /// Asks the node at `address` to abandon its own cluster and join the cluster of `leader`. Only a node without data agrees.
    /// Returns None once the node has joined, or else its reason for refusing.
    fn ask_to_join(&self, id: u64, address: &str, leader: &str, deadline: Instant) -> Result<Option<String>> {
        let request = Request::Join {
            id,
            leader: leader.as_bytes(),
        };
        let limit = deadline.min(Instant::now() + limits::PROBE);
        match self.connector.dial(address, limit)?.call(&request, limit) {
            Ok(Response::Failure { message, .. }) => return Ok(Some(String::from_utf8_lossy(message).into_owned())),
            Ok(Response::Empty) => {}
            Ok(other) => return Err(unexpected(request.name(), &other)),
            // The new member may have closed its connections to join before its answer was sent.
            Err(broken) if broken.sent => {}
            Err(broken) => return Err(broken.into_error()),
        }
        // The node can join after any error from here on.
        let unknown = Error::new(
            Kind::Unknown,
            format!(
                "node {id} at {address} has agreed to join the cluster of {leader} and is no member yet; it has to \
                 reach that address, and goes on trying. Its log says why it takes long"
            ),
        );
        let failed = |error: Error| unknown.clone().with(error);
        while !self.members(deadline).map_err(failed)?.iter().any(|it| it.id == id) {
            if Instant::now() + JOIN_LOOK >= deadline {
                return Err(unknown);
            }
            self.connector.pause(JOIN_LOOK).map_err(failed)?;
        }
        Ok(None)
    }

    /// Removes the node from the cluster. If it leads, the leadership is transferred first.
    pub fn remove(&self, id: u64) -> Result<()> {
        let deadline = self.deadline();
        let doing = format!("cannot remove node {id}");
        let (present, leader) = self.cluster_and_leader(deadline)?;
        let member = find(&present, id).map_err(|error| error.at(&doing))?;
        if present.len() == 1 {
            return Err(Error::misuse(format!(
                "{doing}: it is the last member, and a cluster without members loses its data; stop the node instead"
            )));
        }
        if member.role == Role::Voter {
            self.release(member, &present, &leader, true, deadline)
                .map_err(|error| error.at(&doing))?;
        }
        change::remove(
            &self.connector,
            id,
            &|present| self.check_spared(id, present, deadline),
            deadline,
        )
    }

    /// Assigns a role to node `id`. If that demotes the leader, the leadership is transferred first.
    pub fn assign(&self, id: u64, role: Role) -> Result<()> {
        let deadline = self.deadline();
        let doing = format!("cannot make node {id} a {}", change::name(role));
        let (present, leader) = self.cluster_and_leader(deadline)?;
        let member = find(&present, id).map_err(|error| error.at(&doing))?;
        if member.role == role {
            return Ok(());
        }
        if role == Role::Voter && !self.answers(member, deadline) {
            let silent = format!(
                "{doing}: {} does not answer, and a voter has to catch up first; nothing was changed",
                member.address
            );
            return Err(Error::new(Kind::Retry, silent));
        }
        if member.role == Role::Voter {
            self.release(member, &present, &leader, false, deadline)
                .map_err(|error| error.at(&doing))?;
        }
        let still = |present: &[Member]| match role {
            Role::Voter => Ok(()),
            _ => self.check_spared(id, present, deadline),
        };
        change::assign_while(&self.connector, id, role, &still, deadline)
    }

    /// Fails if node `id` is a voter and the remaining voters would have no online majority without it. Call it before each
    /// attempt to demote or remove the node, because another client may have demoted a different voter meanwhile.
    fn check_spared(&self, id: u64, present: &[Member], deadline: Instant) -> Result<()> {
        let votes = present
            .iter()
            .any(|member| member.id == id && member.role == Role::Voter);
        match votes {
            true => check_majority(&probe(&self.connector, present, deadline), id),
            false => Ok(()),
        }
    }

    /// Prepares to demote or remove `voter`. Checks that a majority of the other voters is online, and transfers the leadership
    /// if `voter` leads. If `voter` is the only voter, another member is promoted first when `replace` is true, and the call
    /// fails when it is false.
    fn release(
        &self,
        voter: &Member,
        present: &[Member],
        leader: &str,
        replace: bool,
        deadline: Instant,
    ) -> Result<()> {
        let mut peers = probe(&self.connector, present, deadline);
        let only = present
            .iter()
            .all(|member| member.id == voter.id || member.role != Role::Voter);
        if only && !replace {
            return Err(Error::misuse("it is the only voter; make another node a voter first"));
        }
        if !only {
            check_majority(&peers, voter.id)?;
        }
        if voter.address == leader {
            role_changes::step_down(&self.connector, &mut peers, voter.id, leader, deadline)?;
        }
        Ok(())
    }

    /// Returns the failure domain and the weight of the node at `address`.
    pub fn describe(&self, address: &Address) -> Result<Metadata> {
        let (deadline, address) = (self.deadline(), address.to_string());
        describe(&mut self.connector.dial(&address, deadline)?, deadline).map_err(|error| {
            self.connector
                .dialer()
                .expects_tls(&address, &error, deadline)
                .unwrap_or(error)
        })
    }

    /// Sets the weight of the node at `address`. The weight lasts until that node stops.
    pub fn set_weight(&self, address: &Address, weight: u64) -> Result<()> {
        let deadline = self.deadline();
        let mut conn = self.connector.dial(&address.to_string(), deadline)?;
        // Setting it twice does no harm, so what is unknown is safe to repeat.
        match conn
            .call(&Request::Weight { weight }, deadline)
            .map_err(Broken::into_error)?
        {
            Response::Empty => Ok(()),
            other => Err(unexpected("WEIGHT", &other)),
        }
    }

    fn answers(&self, member: &Member, deadline: Instant) -> bool {
        probe(&self.connector, std::slice::from_ref(member), deadline)
            .iter()
            .any(|peer| peer.online)
    }

    fn members(&self, deadline: Instant) -> Result<Vec<Member>> {
        Ok(self.cluster_and_leader(deadline)?.0)
    }

    pub(super) fn cluster_and_leader(&self, deadline: Instant) -> Result<(Vec<Member>, String)> {
        let (mut conn, leader) = self.connector.leader(deadline)?;
        Ok((members(&mut conn, deadline)?, leader))
    }

    /// Returns the deadline of a call that begins now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout.get()
    }
}

/// Fails unless a majority of the voters other than the node with id `without` is online.
fn check_majority(peers: &[Peer], without: u64) -> Result<()> {
    if roles::can_spare(peers, without) {
        return Ok(());
    }
    let silent: Vec<String> = peers
        .iter()
        .filter(|peer| !peer.online)
        .map(|peer| format!("{} at {}", peer.id, peer.address))
        .collect();
    Err(Error::misuse(format!(
        "the voters that answer would be no majority without it, and the cluster would stand still; start or remove first \
         those that do not answer: {}",
        silent.join(", ")
    )))
}

pub(super) fn find(members: &[Member], id: u64) -> Result<&Member> {
    members.iter().find(|member| member.id == id).ok_or_else(|| {
        let those = list(members);
        Error::new(Kind::NotFound, format!("no such member; the members are {those}"))
    })
}

/// Returns the member with this id and address, if any. Fails if a member has the same id but another address, or the reverse.
fn find_same<'a>(members: &'a [Member], id: u64, address: &str) -> Result<Option<&'a Member>> {
    match members
        .iter()
        .find(|member| member.id == id || member.address == address)
    {
        // A moved or cloned directory keeps the id of its first address, and may hold the only data.
        Some(other) if other.address != address => Err(Error::invalid(format!(
            "cannot add node {id} at {address}: node {id} at {} is a member already; give the new node another id, or remove that \
             member first if it is gone for good",
            other.address
        ))),
        Some(other) if other.id != id => Err(Error::invalid(format!(
            "cannot add node {id} at {address}: node {} at {} is a member already; remove it first",
            other.id, other.address
        ))),
        found => Ok(found),
    }
}

fn list(members: &[Member]) -> String {
    let all: Vec<String> = members
        .iter()
        .map(|member| format!("{} at {}", member.id, member.address))
        .collect();
    all.join(", ")
}

#[cfg(test)]
mod tests;
