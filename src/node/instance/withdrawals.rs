//! Lets a lone node tell the listed hosts that it has stopped serving for good. Its closed port alone would prove nothing to a
//! host that waits for it: it might have crashed after a write.
//!
//! The message is a CONNECT request with a reserved id, so with TLS only members can send it.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;

use crate::net::Address;
use crate::node::config::Config;
use crate::node::instance::address_check::signal;

const WORD: u64 = u64::from_le_bytes(*b"withdraw");
const SEND: Duration = Duration::from_secs(2);

/// The listed addresses whose nodes have withdrawn since this node's start.
#[derive(Default)]
pub(crate) struct Withdrawals(Mutex<HashSet<String>>);

impl Withdrawals {
    /// Returns true if the CONNECT request with these fields is a withdrawal.
    pub(super) fn receive(&self, id: u64, address: &str, config: &Config) -> bool {
        if id == WORD && config.cluster.iter().any(|it| it.to_string() == address) {
            self.0.lock().insert(address.to_owned());
        }
        id == WORD
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.0.lock().iter().cloned().collect()
    }
}

/// A host that misses the message waits until the node at `me` returns with an empty directory.
pub(crate) fn send(me: &str, hosts: &[String], config: &Config) {
    for host in hosts.iter().flat_map(|it| Address::parse_peer(it, "address")) {
        signal(WORD, me, &host, config.tls.as_deref(), SEND);
    }
}
