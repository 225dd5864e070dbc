//! Lets this node request database pages and checksums from the other members.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Conn, Connector, Member, Role, WakeSlot};
use crate::log;
use crate::metrics::Metrics;
use crate::node::instance::Instance;
use crate::store::{Fault, Peer, Result};
use crate::wire::{Request, Response};

/// The timeout for connecting, and for an answer that a member can give from memory.
pub(super) const QUICK: Duration = Duration::from_secs(2);
/// The timeout for fetching pages from another member. That member may have to read a megabyte from a busy disk.
pub(super) const PATIENT: Duration = Duration::from_secs(30);

/// The FAILURE code with which go-dqlite rejects a REPLICA request.
const UNKNOWN_REQUEST: u64 = 1005;

pub(super) struct Peers<'a> {
    pub(super) node: &'a Instance,
    pub(super) connector: Connector,
    /// Lets another thread cancel the requests to other members when the node stops.
    pub(super) call: &'a Arc<WakeSlot>,
}

impl<'a> Peers<'a> {
    pub(super) fn new(node: &'a Arc<Instance>, call: &'a Arc<WakeSlot>) -> Self {
        let connector = node.connector(Metrics::new()).for_call(call);
        Self { node, connector, call }
    }

    pub(super) fn others(&self) -> Vec<Member> {
        let mut members = self.node.members().unwrap_or_default();
        members.retain(|member| member.id != self.node.me().id);
        members
    }

    /// Returns the other members that store the databases. Members with the role `Spare` store none.
    pub(super) fn holders(&self) -> Vec<Member> {
        let mut members = self.others();
        members.retain(|member| member.role != Role::Spare);
        members
    }

    /// Connects to a member, and to no other node at its address. `patience` is the timeout for each answer.
    pub(super) fn link(&self, address: &str, patience: Duration) -> Result<Link> {
        let conn = self.connector.dial_member(address, Instant::now() + QUICK);
        let (conn, _) = conn.map_err(|error| Fault::Peer(error.message().into()))?;
        Ok(Link {
            conn,
            patience,
            is_old: false,
            is_broken: false,
        })
    }

    pub(super) fn tell(&self, what: fmt::Arguments<'_>) {
        let me = self.node.me();
        log::info(format_args!("node {} at {}: {what}", me.id, me.address));
    }

    pub(super) fn warn(&self, what: fmt::Arguments<'_>) {
        let me = self.node.me();
        log::warn(format_args!("node {} at {}: {what}", me.id, me.address));
    }
}

pub(super) struct Link {
    conn: Conn,
    patience: Duration,
    /// True if the member has answered that it does not know the REPLICA request, which asks for pages or checksums.
    /// go-dqlite gives that answer.
    pub(super) is_old: bool,
    /// True after a request has got no answer.
    pub(super) is_broken: bool,
}

impl Peer for Link {
    fn ask(&mut self, question: &[u8]) -> Result<&[u8]> {
        let deadline = Instant::now() + self.patience;
        match self.conn.call(&Request::Replica { question }, deadline) {
            Ok(Response::Replica(answer)) => Ok(answer),
            Ok(Response::Failure { code, message }) => {
                self.is_old = code == UNKNOWN_REQUEST;
                Err(Fault::Peer(String::from_utf8_lossy(message).into_owned()))
            }
            Ok(_) => Err(Fault::Malformed("the other member's answer")),
            Err(broken) => {
                self.is_broken = true;
                Err(Fault::Peer(broken.reason))
            }
        }
    }
}
