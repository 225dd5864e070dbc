//! Opens a node's listening sockets, and turns bind failures into helpful error messages.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::ops::Deref;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::error::{Detail, Error, Kind, Result};
use crate::net::{Address, neighbour, peer};

/// The start of a node's answer to a client for which it has no room.
pub const IS_FULL: &str = "the node has reached its connection limit";

/// The listen backlog. It is large enough for all clients of a restarted node to reconnect at once.
const BACKLOG: i32 = 512;

/// The timeout for resolving a host name.
const RESOLVE: Duration = Duration::from_secs(10);

/// The sockets on which one node accepts connections.
#[derive(Debug)]
pub struct ListenSocket {
    /// The listening sockets: one TCP socket per IP address. Each loopback socket is followed by a Unix socket for local clients
    /// (see `neighbour`).
    sockets: Vec<Listening>,
}

impl ListenSocket {
    #[cfg(test)]
    fn sockets(&self) -> &[Listening] {
        &self.sockets
    }

    /// Returns true if the kernel tells which user owns a TCP connection to these sockets.
    pub fn knows_users(&self) -> bool {
        let mut addresses = self.sockets.iter().filter_map(|it| it.local_addr().ok()?.as_socket());
        addresses.all(peer::finds_listener)
    }

    /// Adds a Unix socket for the processes that share or attach to the node at `address`, unless the node has the Unix socket of a loopback
    /// port already.
    pub fn admit_workers(&mut self, address: &str) {
        if !self
            .sockets
            .iter()
            .any(|it| it.local_addr().is_ok_and(|own| own.is_unix()))
        {
            self.sockets
                .extend(neighbour::listen_for_workers(address, BACKLOG).map(Listening));
        }
    }

    pub fn into_sockets(self) -> Vec<Listening> {
        self.sockets
    }
}

/// A listening socket that stops listening on drop, even if a child being forked still holds a copy of the descriptor.
#[derive(Debug)]
pub struct Listening(Socket);

impl From<Socket> for Listening {
    fn from(socket: Socket) -> Self {
        Self(socket)
    }
}

impl Deref for Listening {
    type Target = Socket;

    fn deref(&self) -> &Socket {
        &self.0
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// The maximum number of attempts to find a port that is free on all addresses of a host name.
const PORTS: usize = 20;

/// Listens on every local IP address that `address` resolves to. Returns the sockets and the address of the first one. If
/// `address` has port 0, the returned address contains the port that the kernel chose.
pub fn listen(address: &Address) -> Result<(ListenSocket, SocketAddr)> {
    let candidates = address.resolve(Instant::now() + RESOLVE)?;
    let mut tries = if address.port() == 0 { PORTS } else { 1 };
    loop {
        tries -= 1;
        match listen_at(address, &candidates) {
            Err(Unbound { in_use: true, .. }) if tries > 0 => {}
            Err(failed) => return Err(failed.error),
            Ok(listening) => return Ok(listening),
        }
    }
}

struct Unbound {
    in_use: bool,
    error: Error,
}

fn listen_at(address: &Address, candidates: &[SocketAddr]) -> std::result::Result<(ListenSocket, SocketAddr), Unbound> {
    let mut sockets = Vec::new();
    let mut first: Option<SocketAddr> = None;
    let mut absent = None;
    for candidate in candidates {
        let mut at = *candidate;
        at.set_port(first.map_or(at.port(), |first| first.port()));
        match bind(at) {
            Ok((bound, local)) => {
                sockets.extend(bound);
                first = first.or(Some(local));
            }
            // The name may have addresses of other hosts, and IPv6 may be off.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT)) => {
                absent = absent.or(Some(explain(address, at, &error)));
            }
            Err(error) => {
                return Err(Unbound {
                    in_use: error.raw_os_error() == Some(libc::EADDRINUSE),
                    error: explain(address, at, &error),
                });
            }
        }
    }
    first
        .map(|first| (ListenSocket { sockets }, first))
        .ok_or_else(|| Unbound {
            in_use: false,
            error: absent.unwrap_or_else(|| Error::internal(format!("nothing to listen on for {address}"))),
        })
}

fn bind(at: SocketAddr) -> io::Result<(Vec<Listening>, SocketAddr)> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, None)?;
    // Without it a restarted node would wait a minute for its old connections to be forgotten.
    socket.set_reuse_address(true)?;
    if at.is_ipv6() {
        // [::] means every interface and both families; a real IPv6 address means only itself.
        socket.set_only_v6(!at.ip().is_unspecified())?;
    }
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    let unknown = || io::Error::other("the system does not say where it listens");
    let local = socket.local_addr()?.as_socket().ok_or_else(unknown)?;
    let sockets = [Some(socket), neighbour::listen(local, BACKLOG)];
    Ok((sockets.into_iter().flatten().map(Listening).collect(), local))
}

fn explain(address: &Address, at: SocketAddr, error: &io::Error) -> Error {
    let (ip, port) = (at.ip(), at.port());
    let (kind, reason) = match error.raw_os_error() {
        Some(libc::EADDRINUSE) => (
            Kind::Internal,
            format!(
                "port {port} on {ip} is in use by another socket \
                 (choose another address, or stop what listens there)"
            ),
        ),
        Some(libc::EADDRNOTAVAIL) => (
            Kind::Invalid,
            format!(
                "{ip} is not an address of this host (see `ip address` for those that are). Where packets to {ip} are \
                 forwarded to this host, set a bind address such as 0.0.0.0:{port}"
            ),
        ),
        Some(libc::EACCES) => (
            Kind::Internal,
            format!(
                "this process may not listen on port {port} of {ip} \
                 (ports below 1024 need CAP_NET_BIND_SERVICE; choose a higher one)"
            ),
        ),
        Some(libc::EAFNOSUPPORT) => (Kind::Invalid, format!("this host does not speak the protocol of {ip}")),
        _ => (Kind::Internal, error.to_string()),
    };
    let detail = match error.kind() {
        io::ErrorKind::AddrInUse => Detail::InUse,
        _ => Detail::None,
    };
    Error::new(kind, reason)
        .with_detail(detail)
        .at(format_args!("cannot listen on {address}"))
}

#[cfg(test)]
mod tests;
