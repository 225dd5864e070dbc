//! Decides whom a *private* node serves without a certificate: its own user, root, and clients that send its key.

use socket2::Socket;

use crate::net::key::{self, Destination, IS_PRIVATE, Key};
use crate::net::{self, Address, ListenSocket};
use crate::sys;

/// Returns the other members' addresses.
pub(crate) type Members = Box<dyn Fn() -> Vec<Address> + Send + Sync>;

pub(crate) struct Private {
    key: Option<Key>,
    /// Root, the node's user and the owner of its directory, who can all read the data anyway.
    users: Vec<u32>,
    members: Members,
    obstacle: Option<&'static str>,
}

impl Private {
    pub(crate) fn new(socket: &ListenSocket, key: Option<Key>, owner: u32, members: Members) -> Self {
        let mut users = vec![0, sys::user(), owner];
        users.retain(|user| !sys::is_ambiguous_user(*user));
        let obstacle = if !users.contains(&sys::user()) {
            Some(
                "in this user namespace, all unknown users have the node's user id. What to do: run the node with another id",
            )
        } else if !socket.knows_users() {
            Some(
                "the kernel does not tell which user owns a TCP connection. What to do: allow netlink sockets, under systemd with \
                 AF_NETLINK in RestrictAddressFamilies",
            )
        } else {
            None
        };
        Self {
            key,
            users,
            members,
            obstacle,
        }
    }

    /// Returns the reason and the remedies if the node cannot recognize its own user, and so would refuse the other members.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.obstacle.map(|obstacle| format!("{obstacle}. {OTHER_WAYS}"))
    }

    pub(super) fn refusal(&self) -> String {
        let reason = self.obstacle().unwrap_or_else(|| {
            format!(
                "without TLS, it serves only its own user and root. What to do: connect as one of them. {OTHER_WAYS}"
            )
        });
        format!("{IS_PRIVATE}: {reason}")
    }

    pub(super) fn serves_user_of(&self, client: &Socket) -> bool {
        net::peer_user(client).is_some_and(|user| self.users.contains(&user))
    }

    /// Returns true only for a known stranger. The kernel names no user for a connection that is closed or closing, as those of
    /// a member that stops.
    pub(super) fn is_worth_logging(&self, refused: &Socket) -> bool {
        self.obstacle.is_some() || net::peer_user(refused).is_some_and(|user| !self.users.contains(&user))
    }

    /// Takes the same time wherever the keys differ.
    pub(super) fn has_key(&self, sent: &Key) -> bool {
        let difference = |own: Key| (own.iter().zip(sent)).fold(0, |bits, (a, b)| std::hint::black_box(bits | (a ^ b)));
        self.key.map(difference) == Some(0)
    }

    /// Passes `client` a connection to another member. The key must not open the nodes of this user's other clusters.
    pub(super) fn relay(&self, client: &Socket, to: &Destination) {
        let is_meant = |member: &Address| member.to_string().as_bytes() == to.trim_ascii();
        if let Some(member) = (self.members)().into_iter().find(is_meant) {
            // The client notices the end of the connection.
            let _ = key::relay(client, &member);
        }
    }
}

const OTHER_WAYS: &str =
    "Or use TLS, or open the node to every user of its host with require_tls=no (as an option: --require-tls no)";
