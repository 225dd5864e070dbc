//! Tells a stalled node from an absent one.
//!
//! A process that is suspended, swapping or still loading its log does not answer, but its host accepts connections for it. It
//! may continue at any moment with all its data, so a decision that is safe only without that node has to wait. An address that
//! accepts no connection counts as absent: a host that is cut off cannot be told from one that is gone.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::client::connection::Conn;
use crate::error::{Error, Kind, Result};
use crate::net::{self, Address, Stream};
use crate::tls::Tls;

/// How long a node may take to answer before it is checked for a stall.
const ANSWER: Duration = Duration::from_secs(2);
/// The timeout for a TCP connection. The kernel accepts it, so it does not depend on the state of the process.
const CONNECT: Duration = Duration::from_millis(500);

const STALLED: &str = "accepts connections but does not answer";

/// Returns true if a request to `address` has failed with `error` because the node there is stalled.
pub(crate) fn is_stalled(address: &str, error: &Error) -> bool {
    let accepts = |address: Address| net::dial(&address, Instant::now() + CONNECT).is_ok();
    error.kind() == Kind::Timeout && Address::parse_peer(address, "address").is_ok_and(accepts)
}

/// Returns the error of a decision that waits for the stalled node at `address`. A start retries after this kind of error.
pub(crate) fn stall(address: impl Display) -> Error {
    Error::new(
        Kind::NoLeader,
        format!(
            "{address} {STALLED}, so its node may be suspended or still starting. What to do: wait for it, end its \
             process, or block its port"
        ),
    )
}

/// Returns true if `error` was made by `stall`.
pub(crate) fn is_stall(error: &Error) -> bool {
    error.kind() == Kind::NoLeader && error.message().contains(STALLED)
}

/// Asks the node at `address` a question. Returns None if no node is there, and fails if the node is stalled.
pub(crate) fn ask_unless_absent<T>(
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
