//! The way to the engine for sessions of this process.

use std::os::fd::BorrowedFd;
use std::sync::{Arc, Weak};

use super::Instance;
use crate::client::{ClusterId, Local, ReadIndex};
use crate::engine;
use crate::error::{Error, Kind, Result};
use crate::net::{Address, Shortcut, Stream};

/// Past the socket of a connection that does not leave the process.
pub(super) struct Past(pub(super) engine::visit::Path);

impl Shortcut for Past {
    fn ask(&self, socket: BorrowedFd<'_>, sent: u64, request: &[u8], answer: &mut [u8]) -> Option<usize> {
        self.0.ask(socket, sent, request, answer)
    }
}

/// The way to the engine for sessions of this process. It does not keep the node running.
pub(super) struct Inside(pub(super) Weak<Instance>, pub(super) String);

impl Local for Inside {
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
            .map(|instance| instance.watch.peers(&instance.config))
            .unwrap_or_default()
    }

    fn members(&self) -> Vec<Address> {
        self.0
            .upgrade()
            .map(|instance| instance.watch.others())
            .unwrap_or_default()
    }

    fn is_rival(&self, address: &str) -> bool {
        self.0
            .upgrade()
            .is_some_and(|instance| instance.watch.is_rival(address))
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.0.upgrade()?.watch.identity().id()
    }

    fn read_index(&self) -> Option<Arc<ReadIndex>> {
        Some(Arc::clone(self.0.upgrade()?.watch.reads()))
    }
}
