//! Asks the kernel which user owns the other end of a connection within this host.

use std::io::Read;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use crate::sys;

/// The type of the request and of its answer. [linux/sock_diag.h]
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST: u32 = 72;
/// Offsets in the answer, which is an `nlmsghdr` and an `inet_diag_msg`. [linux/inet_diag.h]
const TYPE: usize = 4;
const STATE: usize = 17;
const USER: usize = 80;
const INODE: usize = 84;
const TCP_LISTEN: u8 = 10;

/// Returns None if the peer is on another host, has closed its TCP socket, or the kernel does not tell.
pub fn peer_user(socket: &Socket) -> Option<u32> {
    match socket.local_addr().ok()?.as_socket() {
        Some(own) => tcp_owner(socket.peer_addr().ok()?.as_socket()?, own),
        None => sys::peer_user(socket),
    }
}

/// Tries the request of `peer_user` on a listening socket. A filter for address families or a sandbox's kernel may refuse it.
pub(super) fn finds_listener(at: SocketAddr) -> bool {
    describe(at, at).is_some()
}

fn tcp_owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let answer = describe(from, to)?;
    let number = |at: usize| answer[at..].first_chunk().copied().map(u32::from_ne_bytes);
    // A closed socket has no inode and seems to belong to root.
    number(USER).filter(|_| answer[STATE] != TCP_LISTEN && number(INODE) != Some(0))
}

/// Returns the kernel's description of a socket. In place of a missing one, the kernel finds the listener at `from`.
fn describe(from: SocketAddr, to: SocketAddr) -> Option<[u8; INODE + 4]> {
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let mut kernel = Socket::new(
        Domain::from(libc::AF_NETLINK),
        Type::DGRAM.nonblocking(),
        Some(protocol),
    )
    .ok()?;
    // The kernel answers during this call.
    kernel.send(&request(from, to)).ok()?;
    let mut answer = [0; INODE + 4];
    kernel.read_exact(&mut answer).ok()?;
    (answer[TYPE..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())).then_some(answer)
}

fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let family = if from.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let (sequence_and_sender, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    [
        &REQUEST.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &sequence_and_sender,
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &all_states,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &octets(from),
        &octets(to),
        &any_interface,
        &no_cookie,
    ]
    .concat()
}
