//! Opens connections to the local node and to other nodes.

use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Instant;

use dqlitepy_core::variation::keeps;
use parking_lot::Mutex;

use crate::client::connection::cluster_id::ClusterId;
use crate::client::connection::interrupt::WakeSlot;
use crate::client::connection::{Conn, before_fallback};
use crate::client::leader::contacts::Contacts;
use crate::client::leader::host_node::Attachment;
use crate::client::leader::introduction::{Introduction, introduce};
use crate::client::leader::read_index::ReadIndex;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::metrics::Metrics;
use crate::net::{self, Address, Stream};
use crate::tls::Tls;

/// The node that this process runs, shares or is attached to. Connections within the process bypass its listening socket.
pub trait Local: Send + Sync {
    /// Returns the node's address in the cluster. It may be empty until `locate` has succeeded.
    fn address(&self) -> &str;
    /// Learns the node's present address and certificate, if only its directory has them. Fails with `Kind::NoLeader` while the
    /// directory has no node.
    fn locate(&self) -> Result<()> {
        Ok(())
    }
    /// Returns what `locate` has learnt. It takes the place of the connector's own settings.
    fn attachment(&self) -> Option<&Attachment> {
        None
    }
    /// Fails if `node`, which has answered at this node's address, is another one.
    fn check_answer(&self, _node: &Introduction) -> Result<()> {
        Ok(())
    }
    /// Returns false while another process runs the node, which is then reached at its address.
    fn is_in_process(&self) -> bool {
        true
    }
    /// Returns true while a shared node is between two processes, or loads its data.
    fn is_restarting(&self) -> bool {
        false
    }
    fn dial(&self) -> Result<Stream>;
    /// Returns the addresses of nodes that may know the leader: the other members and the configured addresses.
    fn peers(&self) -> Vec<Address>;
    /// Returns the other members' addresses.
    fn members(&self) -> Vec<Address>;
    /// Returns true if the node at `address` is known to belong to a different cluster than this node. That holds even if the two
    /// member lists overlap.
    fn is_other_cluster(&self, address: &str) -> bool;
    /// Returns the id of the node's cluster, if it knows one.
    fn cluster_id(&self) -> Option<ClusterId>;
    /// Returns the node's `ReadIndex`, which tracks the freshness of its replica, or None if the node has stopped.
    fn read_index(&self) -> Option<Arc<ReadIndex>>;
    /// Makes the node's process wait with its exit until the result is dropped. Returns None if that process is already leaving,
    /// unless it waits for another read of this thread.
    fn begin_read(&self, _thread: Option<ThreadId>) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(()))
    }
    /// Returns a hint for the error of a search that has found no leader. `has_answered` says whether this node has answered it.
    fn obstacle(&self, _has_answered: bool) -> Option<String> {
        None
    }
}

/// Opens connections to nodes. Each thread that asks a node gets a clone.
#[derive(Clone)]
pub struct Dialer {
    pub(super) local: Option<Arc<dyn Local>>,
    pub(super) contacts: Arc<Contacts>,
    /// The cluster of the last leader that was accepted. The local node's cluster takes precedence.
    pub(super) cluster: Arc<Mutex<Option<ClusterId>>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tls: Option<Arc<Tls>>,
    /// The address of the node that this process shares through its directory.
    pub(super) shared: Option<Arc<str>>,
    /// Connects to the shared node if another handle of this process runs that node.
    pub(super) inside: Option<Arc<dyn Fn() -> Option<Stream> + Send + Sync>>,
    /// The default interrupt handle for blocking operations on the opened connections.
    pub(super) call: Arc<WakeSlot>,
}

impl Dialer {
    pub fn call(&self) -> &WakeSlot {
        &self.call
    }

    pub(super) fn attachment(&self) -> Option<&Attachment> {
        self.local.as_ref()?.attachment()
    }

    pub(super) fn tls(&self) -> Option<&Arc<Tls>> {
        self.attachment().map_or(self.tls.as_ref(), |it| it.tls.as_ref())
    }

    pub(super) fn shared_node(&self) -> Option<&str> {
        (self.shared.as_deref()).or_else(|| self.attachment().map(Attachment::address))
    }

    /// Lets the local node check an answer from its own address.
    pub(super) fn check_answer(&self, address: &str, node: &Introduction) -> Result<()> {
        let local = self.local.as_ref().filter(|it| it.address() == address);
        local.map_or(Ok(()), |it| it.check_answer(node))
    }

    /// Connects to the member at `address`. Any node may have taken the port of a stopped member, so this fails with
    /// `Kind::Misuse` if the node there reports another cluster or an incompatible release. A node without a cluster id passes.
    pub fn dial_member(&self, address: &str, deadline: Instant) -> Result<(Conn, Introduction)> {
        let mut conn = self.dial(address, deadline)?;
        let node = introduce(&mut conn, deadline)?;
        let ours = self.local.as_ref().and_then(|it| it.cluster_id());
        if let Some((ours, its)) = ours.or(*self.cluster.lock()).zip(node.cluster_id())
            && ours != its
            && keeps("member_of_this_cluster")
        {
            return Err(Error::misuse(format!("it belongs to another cluster, {its}")));
        }
        node.check_release()?;
        Ok((conn, node))
    }

    /// Connects to whichever node has `address`, through its alias if it has one. For a member, use `dial_member`.
    pub fn dial(&self, address: &str, deadline: Instant) -> Result<Conn> {
        if let Some((alias, member)) = self.contacts.alias_of(address) {
            // A load balancer or a new tunnel may lead to another node this time.
            let limit = before_fallback(deadline);
            let reached = self.dial_directly(&alias, limit).and_then(|mut conn| {
                let occupant = introduce(&mut conn, limit)?.occupant();
                Ok((conn, occupant))
            });
            match reached {
                Ok((conn, occupant)) if occupant == Some(member) => return Ok(conn),
                Ok((_, occupant)) => self.contacts.note_occupant(&alias, occupant),
                Err(_) => {
                    let forget = |_: &Conn| self.contacts.note_occupant(&alias, None);
                    return self.dial_directly(address, deadline).inspect(forget);
                }
            }
        }
        self.dial_directly(address, deadline)
    }

    fn dial_directly(&self, address: &str, deadline: Instant) -> Result<Conn> {
        let is_shared = self.shared_node() == Some(address);
        if is_shared && let Some(stream) = self.inside.as_ref().and_then(|dial| dial()) {
            return Ok(Conn::counted(stream, Arc::clone(&self.metrics)));
        }
        let connect = match is_shared {
            true => Stream::connect_as_worker,
            false => Stream::connect,
        };
        let stream = match &self.local {
            Some(local) if local.address() == address && local.is_in_process() => local.dial()?,
            _ => connect(
                &Address::parse_peer(address, "address")?,
                self.tls().map(Arc::as_ref),
                deadline,
            )?,
        };
        Ok(Conn::counted(stream, Arc::clone(&self.metrics)))
    }

    /// Checks whether a connection without TLS failed with `error` because the node at `address` requires TLS. If so, returns an
    /// error that says so. Otherwise returns None.
    pub fn expects_tls(&self, address: &str, error: &Error, deadline: Instant) -> Option<Error> {
        let is_local = self.local.as_ref().is_some_and(|local| local.address() == address);
        let place = Address::parse_peer(address, "address").ok()?;
        let deadline = deadline.min(Instant::now() + limits::PROBE);
        let found =
            self.tls().is_none() && error.kind() == Kind::Retry && !is_local && net::expects_tls(&place, deadline);
        let text = "it expects TLS, and this connection was made without it: add --tls-secret (API: dqlitepy_set_tls)";
        found.then(|| Error::invalid(text))
    }
}
