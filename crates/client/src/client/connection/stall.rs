//! Distinguishes a *stalled* node, which accepts connections but does not answer, from an *absent* node, which accepts none.
//!
//! A stalled process may be suspended, swapping or still loading its log. It may continue at any moment with all its data, so a
//! decision that is safe only without that node has to wait. A host that is cut off counts as absent, because it cannot be told
//! from a host that is gone.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::client::connection::Conn;
use crate::client::connection::queries::members_of;
use crate::error::{Detail, Error, Kind, Result};
use crate::net::{self, Address, Stream};
use crate::tls::Tls;

/// The timeout for a node's response. After it, the node is checked for a stall (it accepts connections but does not answer).
const ANSWER: Duration = Duration::from_secs(2);
/// The timeout for opening a TCP connection. The kernel accepts connections even while the node's process is suspended.
const CONNECT: Duration = Duration::from_millis(500);

/// Returns true if the cause of `error` is that the node at `address` is stalled: it accepts connections but does not answer.
pub fn is_stalled(address: &str, error: &Error) -> bool {
    error.kind() == Kind::Timeout && !is_absent(address)
}

/// Returns true if `address` accepts no connection.
pub fn is_absent(address: &str) -> bool {
    let accepts = |address: Address| net::dial(&address, Instant::now() + CONNECT).is_ok();
    !Address::parse_peer(address, "address").is_ok_and(accepts)
}

/// Returns true if a node with other TLS settings runs at `address`, to which a request with `tls` has failed. Such a node is not
/// absent either. The request's error cannot show this, because go-dqlite just closes the connection, like a proxy without a node.
pub fn has_other_tls(address: &str, tls: Option<&Tls>) -> bool {
    let Ok(address) = Address::parse_peer(address, "address") else {
        return false;
    };
    // A host that drops packets costs only the first, short wait.
    net::dial(&address, Instant::now() + CONNECT).is_ok()
        && (net::expects_tls(&address, Instant::now() + ANSWER)
            || (tls.is_some() && !members_of(&address, None, ANSWER).is_empty()))
}

/// Creates the error which reports that the node at `address` accepts connections but does not answer. Node startup retries after
/// this kind of error.
pub fn stall(address: impl Display) -> Error {
    Error::new(
        Kind::NoLeader,
        format!(
            "{address} accepts connections but does not answer, so its node may be suspended or still starting. \
             What to do: wait for it, end its process, or block its port"
        ),
    )
    .with_detail(Detail::Stalled)
}

/// Returns true if `error` reports a node that accepts connections but does not answer (see `stall`).
pub fn is_stall(error: &Error) -> bool {
    error.detail() == Detail::Stalled
}

/// Sends a request to the node at `address`. Returns None if no node is there. Fails if the node accepts connections but does not
/// answer.
pub fn ask_unless_absent<T>(
    address: &Address,
    tls: Option<&Tls>,
    question: impl FnOnce(&mut Conn, Instant) -> Result<T>,
) -> Result<Option<T>> {
    let deadline = Instant::now() + ANSWER;
    match Stream::connect(address, tls, deadline).and_then(|stream| question(&mut Conn::new(stream), deadline)) {
        Err(error) if is_stalled(&address.to_string(), &error) => Err(stall(address)),
        answer => Ok(answer.ok()),
    }
}
