//! Checks that a node's advertised address really leads to that node. The check applies if the node listens on a different
//! address than it advertises. Without the check, the other members could mistake another process for this node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::client::{ask_unless_absent, members};
use crate::error::{Error, Kind, Result};
use crate::fork;
use crate::net::{Address, Stream};
use crate::node::instance::Instance;
use crate::tls::Tls;
use crate::wire::{Request, VERSION};

/// The time limit of the first test connection. It is short, because an address that only other hosts reach may drop packets.
const FIRST_LOOK: Duration = Duration::from_millis(500);
/// The time limit of the second test connection. It is longer than that of a question, so it covers a slow lookup of the name.
const SECOND_LOOK: Duration = Duration::from_millis(2500);

/// Detects the arrival of the test connection that the node opens to its own advertised address.
pub(crate) struct AddressCheck {
    /// A random node id. The node sends it when it connects to its own advertised address, to recognize that connection.
    word: u64,
    seen: AtomicBool,
    /// Whether a node has answered at the address, in any attempt to join.
    answered: AtomicBool,
}

impl AddressCheck {
    pub(crate) fn new() -> Self {
        Self {
            word: fork::random(),
            seen: AtomicBool::new(false),
            answered: AtomicBool::new(false),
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
    let mut is_proven = false;
    // The address can begin to lead here between the test connection and the question, as the name of a new container does. This
    // node has then answered itself, which only a second test connection shows.
    for limit in [FIRST_LOOK, SECOND_LOOK] {
        let is_sent = !check.has_seen() && signal(check.word, &me.address, &address, node.tls(), limit);
        if check.has_seen() {
            return Ok(());
        }
        let answer = ask_unless_absent(&address, node.tls(), members);
        // If this node's listener was only slow, it has seen the test connection by now.
        if check.has_seen() {
            return Ok(());
        }
        let is_answered = answer
            .map_err(|error| error.at("another node may have this address"))?
            .is_some();
        // Once a node has answered, only the arrival of the test connection clears the address.
        let had_answered = check.answered.fetch_or(is_answered, Ordering::AcqRel);
        if !is_answered && !had_answered {
            return Ok(());
        }
        is_proven = is_sent && is_answered;
    }
    if !is_proven {
        return Err(Error::new(
            Kind::Retry,
            format!(
                "another node may have the address {}: a node has answered there, but a later connection failed",
                me.address
            ),
        ));
    }
    Err(Error::invalid(format!(
        "node {} cannot have the address {}: another node answers there, while this one listens at {bind}. Stop that one, \
         or give this one an address of its own (or an id of its own, if that is what they share)",
        me.id, me.address
    )))
}

/// Opens a Raft connection to `address` that carries no messages. Sends `word` as the node id and
/// `name` as the sender's address. Waits up to `limit` for the other side to close the connection. Returns true if the request was
/// sent.
pub(crate) fn signal(word: u64, name: &str, address: &Address, tls: Option<&Tls>, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    let mut bytes = VERSION.to_le_bytes().to_vec();
    Request::Connect {
        id: word,
        address: name.as_bytes(),
    }
    .encode(&mut bytes);
    if let Ok(stream) = Stream::connect(address, tls, deadline)
        && stream.write_all(&bytes, deadline).is_ok()
    {
        let _ = stream.read_some(&mut [0; 8], deadline);
        return true;
    }
    false
}
