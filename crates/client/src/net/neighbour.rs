//! Connects two processes on one host through a Unix socket, which a node opens in addition to each loopback TCP port
//! (docs/internals/adr/0010). A request over loopback TCP takes 50 % longer.
//!
//! The socket's name is derived from the address and is in the abstract namespace. It needs no cleanup, and only
//! processes in the same network namespace see it.

use std::net::SocketAddr;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::sys;

/// Opens the Unix socket that accompanies the TCP address `at`. Returns None if `at` is not a loopback address or the socket
/// cannot be bound; clients then use TCP.
pub(super) fn listen(at: SocketAddr, backlog: i32) -> Option<Socket> {
    let name = name(at)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
    socket.bind(&name).ok()?;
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
    let name = name(to)?;
    // With a full queue it would wait for as long as the node is busy.
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).ok()?;
    socket.connect(&name).ok()?;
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

#[cfg(test)]
mod tests;
