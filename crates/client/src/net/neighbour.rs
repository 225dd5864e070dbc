//! Connects two processes on one host through a Unix socket, which a node opens in addition to each loopback TCP port
//! (docs/internals/adr/0010). A request over loopback TCP takes 50 % longer.
//!
//! The socket's name is derived from the address and is in the abstract namespace. It needs no cleanup, and only
//! processes in the same network namespace see it.
//!
//! A node without a loopback port has a *socket for workers* instead. It has another name, which only the processes that use its
//! directory look for. TLS applies there as on the port, because a container can have the node's user and network without its key.

use std::net::SocketAddr;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::sys;

const FOR_WORKERS: &str = "dqlitepy-workers/";

/// Opens the Unix socket that accompanies the TCP address `at`. Returns None if `at` is not a loopback address or the socket
/// cannot be bound; clients then use TCP.
pub(super) fn listen(at: SocketAddr, backlog: i32) -> Option<Socket> {
    listen_at(&name(at)?, backlog)
}

/// Like `listen`, for the workers of the node that has `address` in its cluster.
pub(super) fn listen_for_workers(address: &str, backlog: i32) -> Option<Socket> {
    listen_at(&name_for_workers(address)?, backlog)
}

/// Returns true if a node has accepted `client` on its socket for workers.
pub fn is_worker(client: &Socket) -> bool {
    let has_name = |own: SockAddr| {
        own.as_abstract_namespace()
            .is_some_and(|it| it.starts_with(FOR_WORKERS.as_bytes()))
    };
    client.local_addr().is_ok_and(has_name)
}

fn listen_at(name: &SockAddr, backlog: i32) -> Option<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
    socket.bind(name).ok()?;
    socket.listen(backlog).ok()?;
    Some(socket)
}

/// Which users may own a Unix socket that a client connects to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    SameUser,
    SameUserOrRoot,
    OneOf([u32; 3]),
}

/// Connects to the abstract Unix socket that a node opens in addition to its loopback TCP address `to`. Returns None if that
/// fails or if `wanted` does not allow the user who owns the socket. The user is checked because any process can bind an unused
/// abstract socket name.
pub(super) fn connect(to: SocketAddr, wanted: Owner) -> Option<Socket> {
    connect_to(&name(to)?, wanted)
}

/// Connects to the socket for workers of the node at `address`, if this process's user owns it.
pub(super) fn connect_as_worker(address: &str) -> Option<Socket> {
    connect_to(&name_for_workers(address)?, Owner::SameUser)
}

fn connect_to(name: &SockAddr, wanted: Owner) -> Option<Socket> {
    // With a full queue it would wait for as long as the node is busy.
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).ok()?;
    socket.connect(name).ok()?;
    let owner = sys::peer_user(&socket)?;
    let is_wanted = match wanted {
        Owner::SameUser => owner == sys::user() && owner != sys::NOBODY,
        Owner::SameUserOrRoot => owner == sys::user() || owner == 0,
        Owner::OneOf(users) => users.contains(&owner),
    };
    if !is_wanted {
        return None;
    }
    socket.set_nonblocking(false).ok()?;
    Some(socket)
}

fn name(address: SocketAddr) -> Option<SockAddr> {
    let ip = address.ip().to_canonical();
    let text = format!("\0dqlitepy/{}", SocketAddr::new(ip, address.port()));
    ip.is_loopback().then(|| SockAddr::unix(text).ok()).flatten()
}

fn name_for_workers(address: &str) -> Option<SockAddr> {
    SockAddr::unix(format!("\0{FOR_WORKERS}{address}")).ok()
}

#[cfg(test)]
mod tests;
