//! Defines what `PagedSession` needs of a session and its connection.

use std::sync::Arc;
use std::time::Instant;

use crate::broken::Broken;
use crate::error::Result;
use crate::failure::{Attempt, Classified};
use crate::wire::{Request, Response};

/// A connection to one node. The client's `Conn` documents the methods.
pub trait Connection {
    fn call(&mut self, request: &Request<'_>, deadline: Instant) -> std::result::Result<Response<'_>, Broken>;
    fn cluster(&mut self, expected: u64, deadline: Instant) -> std::result::Result<u64, Broken>;
    fn note_version(&mut self, index: u64);
    fn unchanged_version(&self, needs_lease: bool) -> Option<u64>;
    /// Returns true if the node is on another host. Within a host, whole pages are cheaper.
    fn wants_deltas(&self) -> bool;
}

/// Connects, repeats requests and tracks the transaction. The library's `Session` documents the methods.
pub trait Transport: Sized {
    type Conn: Connection;
    type Connector;
    /// The read mode, and the other state that the sessions of one handle share.
    type Reads: Default;
    type Statement: Classified;

    fn new(connector: Arc<Self::Connector>, database: &str, reads: &Arc<Self::Reads>) -> Self;
    fn statement(sql: &'static str) -> Option<Self::Statement>;
    fn as_read(statement: &Self::Statement) -> Self::Statement;
    /// Lets `Connection::unchanged_version` use the node's shared memory, if this process can read it.
    fn watch(conn: &mut Self::Conn, deadline: Instant) -> std::result::Result<(), Broken>;
    fn conn(&mut self) -> Attempt<&mut Self::Conn>;
    /// Tells the leader the fences of leases before the next request, and again on each new connection.
    fn announce_leases(&mut self, fences: String);
    /// Pauses before the first write lock of a connection to a new leader, so that the lock's former holder gets it back.
    fn let_interrupted_writer_pass(&mut self, deadline: Instant) -> Attempt<()>;
    fn is_inside(&self) -> bool;
    fn is_on_copy(&self) -> bool;
    fn keeps_receipts(&self) -> bool;
    fn note_applied(&mut self, index: u64);
    fn roll_back(&mut self, deadline: Instant);
    /// Runs `attempt` where the read mode allows it, and as often as the policy says.
    fn run(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()>;
    /// Like `run`, but only on the leader, and without counting a statement.
    fn attempts<T: Default>(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T>;
    fn try_own_copy(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<()>,
    ) -> bool;
}
