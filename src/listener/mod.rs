//! Accepts a node's connections and checks their requests before the engine (dqlite's C code) sees them.
//!
//! A malformed request can crash the engine, so the listener owns the node's address and checks every request. It accepts a
//! connection and reads up to the end of the first request. If that request is valid, the engine gets the socket and serves it
//! directly. The engine calls the checks in the `served` module for each request, on the engine's thread
//! (docs/internals/adr/0008).
//!
//! If the first request is CONNECT, the connection is a Raft connection. It is accepted only if the node expects that peer, and
//! the checks in `served` do not apply to it.
//!
//! | file | holds |
//! | --- | --- |
//! | `inbound` | checking requests, without I/O |
//! | `permissions` | what each kind of certificate allows |
//! | `private` | which users a private node serves |
//! | `hold` | makes clients wait while a new cluster is restored |
//! | `reserve` | room for administration on a full node |
//! | `connection` | one client: its first request, the handover to the engine, the final error |
//! | `context` | what all connections share |
//! | `served` | the checks that the engine calls for later requests |
//! | `scrape` | the answer to METRICS |
//! | `socket` | a client's socket |
//! | `accept` | accepting connections, also when descriptors run out |
//! | `reactor` | the thread: readiness, deadlines, eviction |
//!
//! One thread serves all connections, so that a thousand unauthenticated clients cost a thousand small structs
//! and nothing else.

mod accept;
mod connection;
mod context;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod hold;
mod inbound;
mod permissions;
mod private;
mod reactor;
mod reserve;
mod scrape;
mod served;
mod socket;
#[cfg(test)]
mod tests;

use std::os::fd::OwnedFd;
use std::os::unix::thread::JoinHandleExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use crate::engine::visit::Check;
use crate::error::{Error, Result};
use crate::net::ListenSocket;
use crate::sys::{self, EventFd};
use crate::tls::{SharedSession, Tls};

pub(crate) use hold::Hold;
pub(crate) use private::{Members, Private};

/// Decides whether the node with this id and address may open a raft connection. The last argument is the short id of its
/// cluster: 0 if it has none, and None if its software sends none.
pub(crate) type Admit = Box<dyn Fn(u64, &str, Option<u64>) -> bool + Send + Sync>;

/// Handles a JOIN request, which asks this node to join a cluster. The arguments are this node's new id and the address of that
/// cluster's leader.
pub(crate) type Join = Box<dyn Fn(u64, &str) -> Result<()> + Send + Sync>;

/// Returns the identity of the node's cluster as text, if it was recovered from the cluster with this short id.
pub(crate) type Recovery = Box<dyn Fn(u64) -> Option<String> + Send + Sync>;

/// Returns the node's metrics in the format with this number. Unlike the other callbacks, it may block.
pub(crate) type Metrics = Arc<dyn Fn(u64) -> Result<Vec<u8>> + Send + Sync>;

/// Hands a connection to the dqlite engine. The arguments are the socket, the bytes already read from it, the callback that
/// validates each request, and the TLS session, if any.
pub(crate) type Engine = Box<dyn Fn(OwnedFd, &[u8], Check, Option<SharedSession>) -> Result<()> + Send + Sync>;

/// A listener's settings and callbacks. The callbacks run on the listener's only thread, so they must be quick.
pub(crate) struct Options {
    pub(crate) limits: Limits,
    pub(crate) admit: Admit,
    pub(crate) join: Join,
    pub(crate) recovery: Recovery,
    pub(crate) metrics: Metrics,
    pub(crate) engine: Engine,
    pub(crate) hold: Arc<Hold>,
    pub(crate) private: Option<Private>,
    /// The TLS configuration, or None if the node does not use TLS.
    pub(crate) tls: Option<Arc<Tls>>,
}

/// A listener's limits on connections, request sizes and waiting times.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// The maximum number of concurrent connections. Each takes up to two file descriptors. The listener lowers this limit if the
    /// connections would otherwise take more than half of the descriptors that `ulimit -n` allows. The `reserve` is extra.
    pub(crate) connections: usize,
    /// The number of extra connections reserved for Raft peers, so that clients cannot cut the node off from its cluster.
    pub(crate) links: usize,
    /// The maximum size of a request body. SQLite accepts values and SQL texts of up to 10^9 bytes, so 1 GiB is enough. At 2 GiB
    /// the dqlite engine's 32-bit buffer size overflows and its loop spins forever.
    pub(crate) request: u64,
    /// The maximum body size of a connection's first request, in bytes. It can be small, because no database is open yet and so
    /// no request needs more than a name or an address.
    pub(crate) first_request: u64,
    /// The memory limit for partly received requests, in bytes, summed over all connections. The default fits two requests of the
    /// maximum size.
    pub(crate) arriving: u64,
    /// The time allowed from accept to the end of the first request.
    pub(crate) handshake: Duration,
    /// The maximum time between two bytes of a partly received request.
    pub(crate) pause: Duration,
    /// How long a client may leave a response unread before it is disconnected. The default is long, because a healthy client may
    /// stop reading in the middle of a result while it processes a row.
    pub(crate) unread: Duration,
    /// The timeout for sending a connection's final message, usually an error, before closing it.
    pub(crate) drain: Duration,
    /// How long to wait for the client to close after the final message. Closing first with unread input would reset
    /// the connection, and the client might miss that message.
    pub(crate) linger: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1000,
            links: 64,
            request: crate::limits::REQUEST_AT_PORT,
            first_request: 64 << 10,
            arriving: 2 << 30,
            handshake: Duration::from_secs(10),
            pause: Duration::from_secs(30),
            unread: Duration::from_secs(600),
            drain: Duration::from_secs(30),
            linger: Duration::from_secs(1),
        }
    }
}

/// A listener's counters.
#[cfg(test)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stats {
    /// The number of accepted connections.
    pub(crate) accepted: u64,
    /// The number of connections that were refused or closed for bad input, a timeout or a limit.
    pub(crate) refused: u64,
    /// The number of currently open connections.
    pub(crate) open: u64,
}

/// A running listener. Dropping it closes it.
pub(crate) struct Listener {
    shared: Arc<ListenerState>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The state shared by the listener's thread, the listener's owner and the dqlite engine's thread.
struct ListenerState {
    hold: Arc<Hold>,
    wake: EventFd,
    stop: AtomicBool,
    /// Connections that the dqlite engine has closed. The listener still has to send their final message and close its own
    /// descriptor.
    left: Mutex<Vec<Closed>>,
    accepted: AtomicU64,
    refused: AtomicU64,
    open: AtomicU64,
}

/// A connection that the dqlite engine has closed, with the final message that the listener still has to send.
struct Closed {
    id: u64,
    last_words: Vec<u8>,
    /// Whether the connection limit has ended it.
    lacked_room: bool,
}

impl Listener {
    /// Serves `listener` on a thread of its own.
    pub(crate) fn open(listener: ListenSocket, options: Options) -> Result<Self> {
        let failed = |error| Error::internal(format!("opening the listener: {error}"));
        let shared = Arc::new(ListenerState {
            hold: Arc::clone(&options.hold),
            wake: EventFd::new().map_err(failed)?,
            stop: AtomicBool::new(false),
            left: Mutex::default(),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            open: AtomicU64::new(0),
        });
        let reactor = reactor::Reactor::new(listener, options, Arc::clone(&shared))?;
        let thread = sys::spawn_joinable("dqlite-door", move || reactor.run()).map_err(failed)?;
        Ok(Self {
            shared,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Stops listening and closes every connection before it returns. Later calls do nothing.
    pub(crate) fn close(&self) {
        self.shared.stop.store(true, Ordering::Release);
        self.shared.wake.signal();
        // Held while joining, so that a second caller also returns only when all is closed.
        let mut thread = self.thread.lock();
        if thread
            .as_ref()
            .is_some_and(|it| it.as_pthread_t() == dqlitepy_c_library::this_thread())
        {
            // `admit` closes its own listener: the loop ends after this event, nobody can wait for it
            // here.
            return;
        }
        if let Some(thread) = thread.take() {
            let _ = thread.join();
        }
    }

    #[cfg(test)]
    pub(crate) fn stats(&self) -> Stats {
        Stats {
            accepted: self.shared.accepted.load(Ordering::Relaxed),
            refused: self.shared.refused.load(Ordering::Relaxed),
            open: self.shared.open.load(Ordering::Relaxed),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.close();
    }
}
