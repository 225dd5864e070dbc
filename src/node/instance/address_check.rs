//! Checks that a node's advertised address really leads to that node. The check applies if the node listens on a different
//! address than it advertises. Without the check, the other members could mistake another process for this node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::client::{ask_unless_absent, members};
use crate::error::{Error, Result};
use crate::fork;
use crate::net::{Address, Stream};
use crate::node::instance::Instance;
use crate::tls::Tls;
use crate::wire::{Request, VERSION};

/// The time limit of the test connection, which may pass through several hosts.
const LOOK: Duration = Duration::from_millis(500);

/// Detects the arrival of the test connection that the node opens to its own advertised address.
pub(crate) struct AddressCheck {
    /// A random node id. The node sends it when it connects to its own advertised address, to recognize that connection.
    word: u64,
    seen: AtomicBool,
}

impl AddressCheck {
    pub(crate) fn new() -> Self {
        Self {
            word: fork::random(),
            seen: AtomicBool::new(false),
        }
    }

    /// Returns true if an incoming connection is the one that this node opened to test its own address. If so, records that the
    /// connection has arrived. `id` is the node id that the connection announces.
    pub(crate) fn sees(&self, id: u64) -> bool {
        let own = id == self.word;
        self.seen.fetch_or(own, Ordering::AcqRel);
        own
    }

    fn has_seen(&self) -> bool {
        self.seen.load(Ordering::Acquire)
    }
}

/// Fails if another node runs at this node's advertised address. Getting no connection is not an error, because the address may be
/// reachable only from other hosts.
pub(crate) fn check(node: &Instance) -> Result<()> {
    let (check, me, Some(bind)) = (node.callbacks().address_check(), node.me(), &node.config().bind) else {
        return Ok(());
    };
    let address = Address::parse_peer(&me.address, "address")?;
    // The address can begin to lead here between the test connection and the question, as the name of a new container does. This
    // node has then answered itself, which only a second test connection shows.
    for _ in 0..2 {
        if !check.has_seen() {
            look(check.word, &me.address, &address, node.tls());
        }
        if check.has_seen() {
            return Ok(());
        }
        let answer = ask_unless_absent(&address, node.tls(), members);
        // If this node's listener was only slow, it has seen the test connection by now.
        if check.has_seen()
            || answer
                .map_err(|error| error.at("another node may have this address"))?
                .is_none()
        {
            return Ok(());
        }
    }
    Err(Error::invalid(format!(
        "node {} cannot have the address {}: another node answers there, while this one listens at {bind}. Stop that one, \
         or give this one an address of its own (or an id of its own, if that is what they share)",
        me.id, me.address
    )))
}

/// Opens a Raft connection to `address`, to test whether that address leads back to this node. Sends `word` as the node id and
/// `name` as the sender's address. Waits up to `LOOK` for the other side to close the connection.
fn look(word: u64, name: &str, address: &Address, tls: Option<&Tls>) {
    let deadline = Instant::now() + LOOK;
    let mut bytes = VERSION.to_le_bytes().to_vec();
    Request::Connect {
        id: word,
        address: name.as_bytes(),
    }
    .encode(&mut bytes);
    // What goes wrong is no answer either.
    if let Ok(stream) = Stream::connect(address, tls, deadline)
        && stream.write_all(&bytes, deadline).is_ok()
    {
        let _ = stream.read_some(&mut [0; 8], deadline);
    }
}
