//! Reaches a cluster without the engine: sockets, TLS, the search for the leader and changes of members.

pub mod client;
pub mod fake_replies;
pub mod net;
pub mod tls;

use dqlitepy_common::secret;
use dqlitepy_core::{error, freshness, pages, wire};
#[cfg(test)]
use dqlitepy_os::testing;
use dqlitepy_os::{fork, limits, log, memory, metrics, sys};
