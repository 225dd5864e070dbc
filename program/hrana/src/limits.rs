//! The limits that docs/reference/limits.md lists.

use std::time::Duration;

/// The bytes of a request, and of the rows in its answer.
pub(crate) const MESSAGE_BYTES: usize = 16 << 20;
/// The error messages of one answer.
pub(crate) const ERROR_BYTES: usize = 256 << 10;
/// The stored SQL texts of a stream.
pub(crate) const TEXTS: usize = 1000;
/// All buffers together, unless an eighth of the node's memory limit is less.
pub(crate) const BUFFER_BYTES: usize = 128 << 20;
/// The sessions of one member. The leader accepts 1,000 connections from all of them.
pub(crate) const SESSIONS: usize = 128;
/// The part of the memory limit for each running read. Its current row exists three times outside the buffers.
pub(crate) const READ_BYTES: usize = 6 * MESSAGE_BYTES;
pub(crate) const CONNECTIONS: usize = 2048;

/// The time to receive a request's body, and again to run it.
pub(crate) const REQUEST: Duration = Duration::from_secs(30);
pub(crate) const SESSION_WAIT: Duration = Duration::from_secs(5);
pub(crate) const IDLE_TRANSACTION: Duration = Duration::from_secs(10);
pub(crate) const IDLE_SESSION: Duration = Duration::from_secs(60);
/// The time for the TLS handshake and the headers of the first request with a valid token.
pub(crate) const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// Longer than clients and load balancers keep a connection, so that no request meets its close.
pub(crate) const IDLE_CONNECTION: Duration = Duration::from_secs(120);
