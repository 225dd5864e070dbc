//! Encrypts connections with certificates on both sides, without sockets (docs/operating/security.md). `net::Stream` drives it
//! for outgoing connections, the listener for accepted ones, and the engine's loop once it serves them.
//!
//! | file | holds |
//! | --- | --- |
//! | `source` | certificates and keys as they are given, and what is wrong with them |
//! | `encoding` | their formats: PEM, DER and base64 |
//! | `process` | what is used where nothing else was set |
//! | `certificate` | what a certificate says of names and dates |
//! | `algorithm` | names of algorithms |
//! | `pool`, `trust` | whose certificates are accepted |
//! | `pools` | which rights they give |
//! | `loaded`, `configured` | the configurations of rustls, and their renewal when files change |
//! | `session` | one connection |
//! | `fault`, `explain` | why a handshake failed |

use std::sync::Arc;

use parking_lot::Mutex;

use crate::secret::Secret;

mod algorithm;
mod certificate;
mod configured;
mod encoding;
mod explain;
mod fault;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod loaded;
mod pool;
mod pools;
mod process;
mod session;
mod source;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod trust;

pub(crate) use fault::{Fault, Reason, Rights};
pub(crate) use process::{of_process, set_for_process};
pub(crate) use {configured::Tls, session::Session};

/// The session of an accepted connection: the engine's loop reads and writes, and the listener sends the final error.
pub(crate) type SharedSession = Arc<Mutex<Session>>;

/// The first byte of a TLS connection, which no connection of dqlite's own protocol begins with.
pub(crate) const FIRST_BYTE: u8 = 0x16;

/// The prefix of the error that a node sends to a client without TLS. Clients match on it, so it must not change.
pub(crate) const NEEDS_TLS: &str = "this node takes encrypted connections only";
/// A fragment of the error message for a certificate that the peer has refused.
pub(crate) const NOT_ACCEPTED: &str = "does not accept the certificate of this side";

/// The sources of one side's certificates. Each text is PEM, or the path of a file that holds it.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The certificate, followed by its chain of intermediate certificates.
    pub(crate) certificate: String,
    pub(crate) key: Secret,
    /// The trusted certificates. None selects those in `certificate`, as in go-dqlite's shell.
    pub(crate) pool: Option<String>,
    /// The pool for clients that may not change the membership.
    pub(crate) clients: Option<String>,
}

/// A node's pool of certificates with fewer rights than members.
pub(crate) struct PoolSource {
    pub(crate) rights: Rights,
    /// PEM, or the path of a file that holds it.
    pub(crate) pem: String,
    /// The file may be missing at the start.
    pub(crate) is_optional: bool,
}
