//! Asks one node for the members and the leader of its cluster.

use std::time::{Duration, Instant};

use crate::client::connection::{Broken, Conn};
use crate::error::{Error, Result};
use crate::net::{Address, Stream};
use crate::tls::Tls;
use crate::wire::{Request, Response, Role};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub address: String,
    pub role: Role,
}

/// Asks the node for its member list. The list is empty if the node has never joined a cluster.
pub fn members(conn: &mut Conn, deadline: Instant) -> Result<Vec<Member>> {
    let request = Request::Cluster { format: 1 };
    match conn.call(&request, deadline).map_err(|broken| broken.into_error())? {
        Response::Nodes(list) => list
            .into_iter()
            .map(|member| {
                Ok(Member {
                    id: member.id,
                    address: text(member.address)?,
                    role: member.role,
                })
            })
            .collect(),
        other => Err(unexpected("CLUSTER", &other)),
    }
}

/// Asks the node for the leader's id and address. They are 0 and empty if it knows no leader.
pub fn who_leads(conn: &mut Conn, deadline: Instant) -> Result<(u64, String)> {
    match conn.call(&Request::Leader, deadline).map_err(Broken::into_error)? {
        Response::Node { id, address } => Ok((id, text(address)?)),
        other => Err(unexpected("LEADER", &other)),
    }
}

/// Asks the node for its raft term. Old versions of dqlite never answer this request.
pub(crate) fn term(conn: &mut Conn, deadline: Instant) -> Result<u64> {
    match conn.call(&Request::Status, deadline).map_err(Broken::into_error)? {
        Response::Status(status) => Ok(status.term),
        other => Err(unexpected("STATUS", &other)),
    }
}

/// Asks the node at `address` for its member list. The list is empty if the node does not answer or belongs to no
/// cluster. A decision that risks data must use `stall::ask_unless_absent` instead.
pub fn members_of(address: &Address, tls: Option<&Tls>, limit: Duration) -> Vec<Member> {
    let deadline = Instant::now() + limit;
    Stream::connect(address, tls, deadline)
        .and_then(|stream| members(&mut Conn::new(stream), deadline))
        .unwrap_or_default()
}

/// Decodes a string field of a response. A dqlite node sends only ASCII, so invalid UTF-8 means that the peer is another kind of
/// server.
pub(crate) fn text(bytes: &[u8]) -> Result<String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| Error::internal("the node sent a text that is not UTF-8"))
}

pub(crate) fn unexpected(request: &str, response: &Response<'_>) -> Error {
    match response {
        Response::Failure { code, message } => Error::internal(format!(
            "{request} was refused: {} (code {code})",
            String::from_utf8_lossy(message)
        )),
        other => Error::internal(format!("{request} was answered with {}", other.name())),
    }
}
