//! Asks a node with other certificates whether a recovery has replaced our cluster with its own. [protocol 5.7]

use std::time::Instant;

use super::Conn;
use super::cluster_id::{ClusterId, Identity};
use crate::net::{Address, Stream};
use crate::tls::Tls;
use crate::wire::{Profile, Response};

/// Returns the identity of the node at `address` if its cluster was recovered from `ours`. The connection has no TLS, so the
/// answer counts only with the signature of a member that `tls` trusts.
pub fn proven_successor(address: &str, ours: ClusterId, tls: Option<&Tls>, deadline: Instant) -> Option<Identity> {
    let address = Address::parse_peer(address, "address").ok()?;
    let mut conn = Conn::new(Stream::connect(&address, None, deadline).ok()?);
    let answer = conn.call_marked(|out| Profile::encode_recovery_request(ours.short(), out), deadline);
    let Ok(Response::Failure { message, .. }) = answer else {
        return None;
    };
    Identity::parse(str::from_utf8(message).ok()?).filter(|it| tls.is_none_or(|tls| it.proves_recovery(ours, tls)))
}
