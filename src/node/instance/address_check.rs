//! Checks that a node which binds another address than it advertises receives what is sent to the advertised one. Otherwise the
//! members could talk to another process and count it as this node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::client::{Conn, members};
use crate::error::{Error, Result};
use crate::net::fork;
use crate::net::{Address, Stream};
use crate::node::instance::Instance;
use crate::tls::Tls;
use crate::wire::{Request, VERSION};

/// How long each of both questions may take; on the way there may be more than one host.
const LOOK: Duration = Duration::from_millis(500);

/// Knows a link to this node that the node itself has opened.
pub(crate) struct AddressCheck {
    /// What such a link gives for an id.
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

    /// Whether it is one. There is nothing to be said on it.
    pub(crate) fn sees(&self, id: u64) -> bool {
        let own = id == self.word;
        self.seen.fetch_or(own, Ordering::AcqRel);
        own
    }

    fn has_seen(&self) -> bool {
        self.seen.load(Ordering::Acquire)
    }
}

/// Refuses a node behind whose address another one is. Where nobody answers it may be a way that others can go.
pub(crate) fn check(node: &Instance) -> Result<()> {
    let (check, me, Some(bind)) = (node.callbacks().address_check(), node.me(), &node.config().bind) else {
        return Ok(());
    };
    let address = Address::parse_peer(&me.address, "address")?;
    if !check.has_seen() {
        look(check.word, &me.address, &address, node.tls());
    }
    let somebody = !check.has_seen() && answers(&address, node.tls());
    // A listener of ours that was slow to look at the link has come to it before it let the question in.
    if !somebody || check.has_seen() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "node {} cannot have the address {}: another node answers there, while this one listens at {bind}. Stop that one, \
         or give this one an address of its own (or an id of its own, if that is what they share)",
        me.id, me.address
    )))
}

/// Opens a link to the address, and waits for its end: whoever is there does not let it in.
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

/// Whether a node is there, of any cluster or none.
fn answers(address: &Address, tls: Option<&Tls>) -> bool {
    let deadline = Instant::now() + LOOK;
    Stream::connect(address, tls, deadline)
        .and_then(|stream| members(&mut Conn::new(stream), deadline))
        .is_ok()
}
