//! The key with which a process reaches a private node after it has changed its user, as workers do after a fork or under
//! `dqlitepy run`. A process whose user the node cannot recognize, as `nobody` in a user namespace, sends the key too.
//!
//! A client sends [`WORD`] and the key in front of the protocol version. Each member has its own key. So for another member, the
//! client sends [`RELAY`] and that member's address after the key. Its own node then connects, and passes the socket back.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_os::flock;
use parking_lot::Mutex;
use socket2::Socket;

use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};
use crate::net::Address;
use crate::net::neighbour::{self, Owner};
use crate::sys;

pub const WORD: &[u8; 8] = b"dqpy-key";
pub const RELAY: &[u8; 8] = b"dqpy-via";
/// The start of a private node's answer to a client that it does not serve.
pub const IS_PRIVATE: &str = "this node is private";

/// Hexadecimal digits.
pub type Key = [u8; 32];
/// The text of a loopback address, padded with spaces.
pub type Destination = [u8; 64];

/// A key, and the node to which it may be sent.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    pub address: Address,
    /// The listed members. The key also reaches members that have joined later.
    pub members: Vec<Address>,
    /// The user of the process that has read the key. This user connects without a key, unless its id is ambiguous.
    pub user: u32,
    /// The owner of the data directory, whose processes may run the node too.
    pub owner: u32,
    pub key: Key,
    /// The file that the node's process keeps locked, if this process knows the data directory.
    pub lock_file: Option<PathBuf>,
}

static CREDENTIALS: Inherited<Arc<[Credential]>> = Inherited::new();
static CHANGING: PerProcess<Mutex<()>> = PerProcess::new();

impl Credential {
    /// `text` has the node's address, its user id and the key, separated by spaces.
    pub fn parse(text: &str, members: &[Address]) -> Result<Self> {
        let parse = || {
            let mut words = text.splitn(3, ' ');
            let address = Address::parse_peer(words.next()?, "address").ok()?;
            let user = words.next()?.parse().ok()?;
            Some(Self {
                address,
                members: members.to_vec(),
                user,
                owner: user,
                key: words.next()?.as_bytes().try_into().ok()?,
                lock_file: None,
            })
        };
        parse().ok_or_else(|| Error::invalid("private_key is reserved for `dqlitepy run`"))
    }

    /// Makes this process and its forked children use the key whenever they need it.
    pub fn remember(self) {
        let _changing = CHANGING.get().lock();
        let known = CREDENTIALS.get().unwrap_or_default();
        if !known.contains(&self) {
            let others: Vec<_> = known.iter().filter(|it| it.address != self.address).cloned().collect();
            CREDENTIALS.set(Some(others.into_iter().chain([self]).collect()));
        }
    }

    /// Connects to the Unix socket of one of `hosts`, if a trusted user listens there. Anybody could take the address of a
    /// stopped node, so the kernel has to confirm the listener's user.
    fn reach(&self, hosts: &[SocketAddr]) -> io::Result<Socket> {
        let owner = Owner::OneOf([self.user, self.owner, sys::user()]);
        let socket = hosts.iter().find_map(|host| neighbour::connect(*host, owner));
        Ok(socket.ok_or(io::ErrorKind::ConnectionRefused)?)
    }

    fn is_needed_by(&self, user: u32) -> bool {
        self.user != user || (self.lock_file.is_some() && sys::is_ambiguous_user(user))
    }

    /// Connects to the node, and sends the key and then `more`.
    fn greet(&self, more: &[u8]) -> io::Result<Socket> {
        let socket = self.reach(&self.address.on_loopback())?;
        // An ambiguous user proves nothing, so the listener must be the process that has locked the directory.
        if let Some(lock_file) = &self.lock_file
            && sys::peer_user(&socket).is_none_or(sys::is_ambiguous_user)
        {
            let Some(listener) = sys::peer_process(&socket) else {
                // No later attempt could identify it. Without the key, a node answers with its reason and the remedies.
                return match more {
                    [] => Ok(socket),
                    _ => Err(io::ErrorKind::ConnectionRefused.into()),
                };
            };
            if flock::holder(lock_file) != Some(listener) {
                let reason = format!(
                    "process {listener} listens there, but has not locked {}",
                    lock_file.display()
                );
                return Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason));
            }
        }
        // The buffer of a new socket takes it whole.
        socket.send_with_flags(&[WORD, &self.key[..], more].concat(), libc::MSG_NOSIGNAL)?;
        Ok(socket)
    }

    fn connect_to_member(&self, member: &Address, deadline: Instant) -> io::Result<Socket> {
        let destination = format!("{:width$}", member.to_string(), width = size_of::<Destination>());
        let node = self.greet(&[RELAY, destination.as_bytes()].concat())?;
        let left = deadline.saturating_duration_since(Instant::now());
        // A timeout of zero would mean no limit.
        node.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        sys::receive_descriptor(&node).map(Socket::from)
    }
}

/// Connects with a key. Returns None if this process has no key for the address, or needs none.
pub(super) fn connect(address: &Address, deadline: Instant) -> Option<io::Result<Socket>> {
    let (all, user) = (CREDENTIALS.get()?, sys::user());
    let (mut needed, hosts) = (all.iter().filter(|it| it.is_needed_by(user)), address.on_loopback());
    if hosts.is_empty() {
        return None;
    }
    if let Some(own) = needed.clone().find(|it| it.address == *address) {
        return Some(own.greet(&[]));
    }
    needed.find_map(|it| match it.connect_to_member(address, deadline) {
        Ok(socket) => Some(Ok(socket)),
        // The member runs, so this process's own node is starting or restarting. Without the key, the member would refuse the
        // connection, and so fail a call that only has to wait.
        Err(_) if it.members.contains(address) && it.reach(&hosts).is_ok() => {
            Some(Err(io::ErrorKind::ConnectionRefused.into()))
        }
        Err(_) => None,
    })
}

/// Connects to `member` as this process's user, and passes the socket to `client`. Does not block.
pub fn relay(client: &Socket, member: &Address) -> io::Result<()> {
    let connect = |host| neighbour::connect(host, Owner::SameUserOrRoot);
    let socket = member.on_loopback().into_iter().find_map(connect);
    sys::send_descriptor(client, socket.ok_or(io::ErrorKind::ConnectionRefused)?)
}

/// Returns the digits of a new key.
pub fn generate() -> io::Result<String> {
    let mut random = [0; 16];
    let filled = dqlitepy_trust::provider().secure_random.fill(&mut random);
    filled.map_err(|_| io::Error::other("the system gives no random numbers"))?;
    Ok(format!("{:032x}", u128::from_le_bytes(random)))
}
