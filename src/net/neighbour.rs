//! Connects two processes of one host through a Unix socket, which a node opens beside a loopback port. TCP over loopback takes
//! half as long again. (docs/internals/adr/0010)
//!
//! The socket's name is made of the address, in the namespace that vanishes with its owner; it is nothing to clean up, and
//! only processes that share the loopback device see it.

use std::net::SocketAddr;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::net::sys;

/// The socket beside a port. None: nobody on another host could be taken for a neighbour, and so nobody is; or the name is in
/// use, or not allowed here. The port alone does as well.
pub(super) fn listen(at: SocketAddr, backlog: i32) -> Option<Socket> {
    let name = name(at)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
    socket.bind(&name).ok()?;
    socket.listen(backlog).ok()?;
    Some(socket)
}

/// Whose node is taken for a neighbour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    SameUser,
    SameUserOrRoot,
}

/// Connects if such a node listens there. Anybody may take a name that is free.
pub(super) fn connect(to: SocketAddr, wanted: Owner) -> Option<Socket> {
    let name = name(to)?;
    // With a full queue it would wait for as long as the node is busy.
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).ok()?;
    socket.connect(&name).ok()?;
    let owner = sys::peer_user(&socket)?;
    let is_wanted = match wanted {
        Owner::SameUser => owner == sys::user() && owner != sys::NOBODY,
        Owner::SameUserOrRoot => owner == sys::user() || owner == 0,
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
