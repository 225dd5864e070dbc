//! Monitors the node that `open` has started, and its cluster.

use std::ffi::c_int;

use crate::call::{output, text_output};
use crate::client::Client;
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;
use crate::node::{NodeStatus, Probe};
use crate::process::MetricsFormat;

/// This host's node, in whichever process it runs. Any thread may use it until its connection is dropped.
#[derive(Clone, Copy, Debug)]
pub struct Host {
    session: u64,
}

impl Connection {
    /// Returns the node of a connection from [`open`](crate::open). Other connections have only [`Host::client`].
    #[must_use]
    pub fn host(&self) -> Host {
        Host { session: self.session }
    }
}

impl Host {
    /// Returns what the node knows about itself. Does not block.
    pub fn status(&self) -> Result<NodeStatus> {
        NodeStatus::of(self.session)
    }

    /// Checks the node as [`Node::probe`](crate::Node::probe) does.
    pub fn probe(&self, probe: Probe) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_node_probe(self.session, probe as c_int, out)) }
    }

    /// Returns all metrics of the node. They count only the calls of the process that runs it.
    pub fn metrics(&self, format: MetricsFormat) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_node_metrics(self.session, format as c_int, out)) }
    }

    /// Creates a client of the cluster, with the connection's addresses and certificate.
    pub fn client(&self) -> Result<Client> {
        // SAFETY: `output` passes a writable place.
        output(|out| unsafe { ffi::dqlitepy_session_client(self.session, out) }).map(|handle| Client { handle })
    }
}
