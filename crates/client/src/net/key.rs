//! The key with which the processes of `dqlitepy run` reach its private node, also after they have changed their user.
//!
//! A client sends [`WORD`] and the key in front of the protocol version.

use std::io;
use std::net::SocketAddr;

use once_cell::race::OnceBox;
use socket2::Socket;

use crate::error::{Error, Result};
use crate::net::Address;
use crate::net::neighbour::{self, Owner};
use crate::sys;

pub const WORD: &[u8; 8] = b"dqpy-key";
/// The start of a private node's answer to a client that it does not serve.
pub const IS_PRIVATE: &str = "this node is private";

pub type Key = [u8; 32];

/// A key, and the node to which it may be sent.
#[derive(PartialEq, Eq)]
pub(super) struct Credential {
    address: Address,
    /// The user who runs the node. Anybody else could listen at its address while it is stopped.
    owner: u32,
    key: Key,
}

impl Credential {
    /// Connects to the node's Unix socket, where the kernel tells who receives the key.
    pub(super) fn connect(&self, hosts: &[SocketAddr]) -> io::Result<Socket> {
        let socket = hosts
            .iter()
            .find_map(|host| neighbour::connect(*host, Owner::User(self.owner)));
        let socket = socket.ok_or(io::ErrorKind::ConnectionRefused)?;
        // The buffer of a new socket takes it whole.
        socket.send_with_flags(&[&WORD[..], &self.key].concat(), libc::MSG_NOSIGNAL)?;
        Ok(socket)
    }
}

/// A process belongs to one `run`. It has no lock, which a forked child might find taken.
static CREDENTIAL: OnceBox<Credential> = OnceBox::new();

/// Makes this process send a key to a node. `text` has the node's address, its user id and the key, separated by spaces.
pub fn remember(text: &str) -> Result<()> {
    let parse = || {
        let mut words = text.splitn(3, ' ');
        Some(Credential {
            address: Address::parse_peer(words.next()?, "address").ok()?,
            owner: words.next()?.parse().ok()?,
            key: words.next()?.as_bytes().try_into().ok()?,
        })
    };
    let credential = parse().ok_or_else(|| Error::invalid("private_key is reserved for `dqlitepy run`"))?;
    match CREDENTIAL.set(Box::new(credential)) {
        Err(other) if CREDENTIAL.get() != Some(&other) => Err(Error::invalid(
            "the private node has a new address, user or key. What to do: restart this process",
        )),
        _ => Ok(()),
    }
}

/// Returns the credential for a node, unless this process has the node's user and needs none.
pub(super) fn credential_for(address: &Address) -> Option<&'static Credential> {
    (CREDENTIAL.get()).filter(|it| it.address == *address && it.owner != sys::user())
}
