//! Connects the sessions of this process directly to dqlite's C code (the engine), bypassing the node's network listener.

use std::os::fd::BorrowedFd;
use std::sync::{Arc, Weak};

use crate::client::{ClusterId, Local, ReadIndex};
use crate::engine;
use crate::error::{Error, Kind, Result};
use crate::net::{Address, Shortcut, Stream};
use crate::node::instance::Instance;

/// Passes requests of this process directly to the engine, bypassing the socket.
pub(super) struct DirectPath(pub(crate) engine::visit::Path);

impl Shortcut for DirectPath {
    fn ask(&self, socket: BorrowedFd<'_>, sent: u64, request: &[u8], answer: &mut [u8]) -> Option<usize> {
        self.0.ask(socket, sent, request, answer)
    }

    fn settled(&self, needs_lease: bool) -> Option<u64> {
        self.0.settled(needs_lease)
    }
}

/// Gives sessions in this process access to a node's engine. Holds a weak reference to the node, and the node's address.
pub(super) struct LocalNode(pub(crate) Weak<Instance>, pub(crate) String);

impl Local for LocalNode {
    fn address(&self) -> &str {
        &self.1
    }

    fn dial(&self) -> Result<Stream> {
        let stopped = || Error::new(Kind::Stopped, format!("the node at {} is stopped", self.1));
        let instance = self.0.upgrade().ok_or_else(stopped)?;
        instance.dial_stream()
    }

    fn peers(&self) -> Vec<Address> {
        self.0
            .upgrade()
            .map(|instance| instance.callbacks.peers(&instance.config))
            .unwrap_or_default()
    }

    fn members(&self) -> Vec<Address> {
        self.0
            .upgrade()
            .map(|instance| instance.callbacks.others())
            .unwrap_or_default()
    }

    fn is_other_cluster(&self, address: &str) -> bool {
        self.0
            .upgrade()
            .is_some_and(|instance| instance.callbacks.is_other_cluster(address))
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.0.upgrade()?.callbacks.identity().id()
    }

    fn read_index(&self) -> Option<Arc<ReadIndex>> {
        Some(Arc::clone(self.0.upgrade()?.callbacks.reads()))
    }
}
