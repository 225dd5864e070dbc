//! Holds the settings and state that are shared by all connections of a listener.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use socket2::Socket;

use crate::log;
use crate::net::is_worker;
use crate::sys::{self, Epoll};
use crate::tls::{Reason, Tls};

use super::reserve::{self, Occupancy};
use super::{Admit, Engine, Join, Limits, ListenerState, Metrics, Private, Recovery};

/// The shortest interval between two log lines about refused connections.
const TELL_AGAIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Told {
    at: Option<Instant>,
    since: u64,
}

/// Returns true if this user id may connect without TLS. Root is trusted, and so is the user that runs this process unless that
/// user is `nobody`. TLS would not keep these users out, because they can read the node's private key.
fn is_trusted(user: Option<u32>) -> bool {
    user.is_some_and(|user| user == 0 || (user == sys::user() && user != sys::NOBODY))
}

/// Returns true if another user has connected to the socket for workers. A firewall may be what keeps that user from the port.
pub(super) fn poses_as_worker(client: &Socket) -> bool {
    is_worker(client) && !is_trusted(sys::peer_user(client))
}

/// The settings and state that all connections of a listener share.
pub(super) struct Context {
    pub(super) epoll: Epoll,
    pub(super) limits: Limits,
    pub(super) admit: Admit,
    pub(super) join: Join,
    pub(super) recovery: Recovery,
    pub(super) metrics: Metrics,
    pub(super) engine: Engine,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) private: Option<Private>,
    pub(super) told: Told,
    /// The number of open connections that were handed to the dqlite engine.
    pub(super) served: usize,
    /// The maximum number of open connections that the listener may hand to the dqlite engine (counted in `served`). A connection
    /// counts only after its first request has been accepted.
    pub(super) most: usize,
    /// The time at which the current iteration of the event loop began.
    pub(super) now: Instant,
    pub(super) shared: Arc<ListenerState>,
    pub(super) wake_at: Option<Instant>,
}

impl Context {
    pub(super) fn count_refused(&self) {
        self.shared.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn occupancy(&self) -> Occupancy {
        Occupancy {
            served: self.served,
            most: self.most,
        }
    }

    /// Returns the connection limit plus the reserve.
    pub(super) fn capacity(&self) -> usize {
        self.most + reserve::size(self.most)
    }

    /// Returns true if the reserve is used up too. Only Raft connections from other nodes are then admitted.
    pub(super) fn is_full(&self) -> bool {
        self.served >= self.capacity()
    }

    /// Returns true if idle connections of the SQLite extension and of detours have to make room.
    pub(super) fn is_crowded(&self) -> bool {
        self.served >= self.most - self.most / 4
    }

    /// Returns true if the client may connect without TLS: if the node has no TLS, if the cluster is migrating to TLS, or if the
    /// client is a trusted user on the Unix socket of a loopback port.
    pub(super) fn takes_plain(&self, client: &Socket) -> bool {
        let Some(tls) = &self.tls else { return true };
        let is_neighbour = || client.local_addr().is_ok_and(|address| address.is_unix()) && !is_worker(client);
        tls.accepts_plain() || (is_neighbour() && is_trusted(sys::peer_user(client)))
    }

    pub(super) fn count_handshake(&self, failure: Option<Reason>) {
        if let Some(tls) = &self.tls {
            tls.count(failure);
        }
    }

    /// Logs why a client was refused. The lines are rate-limited, because anybody can cause refusals.
    pub(super) fn tell_refused(&mut self, why: impl std::fmt::Display) {
        if self.told.at.is_some_and(|at| self.now - at < TELL_AGAIN) {
            self.told.since += 1;
            return;
        }
        log::warn(format_args!(
            "a connection was refused: {why} ({} more since the last line)",
            self.told.since
        ));
        self.told = Told {
            at: Some(self.now),
            since: 0,
        };
    }

    /// Makes the reactor check the connections' deadlines at `deadline` or earlier.
    pub(super) fn wake_at(&mut self, deadline: Instant) {
        self.wake_at = earliest(self.wake_at, Some(deadline));
    }
}

pub(super) fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
