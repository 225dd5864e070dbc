//! Implements mutual TLS without socket I/O (docs/operating/security.md). `net::Stream` does the I/O of outgoing connections. For
//! an incoming connection, the `listener` module does the I/O at first, and then dqlite's C event loop takes over. A *pool* is a
//! set of trusted certificates, and crates/trust decides which rights the pools grant.
//!
//! | file | holds |
//! | --- | --- |
//! | `source` | where a certificate or key comes from; crates/trust reads and validates it |
//! | `published` | reading a certificate from a socket of the program |
//! | `process` | the process-wide default settings |
//! | `loaded`, `configured` | the configurations of rustls, and their renewal when files change |
//! | `expiring` | when the clients' certificates expire |
//! | `session` | one connection |
//! | `signature` | statements that a member has signed |
//! | `fault`, `explain` | why a handshake failed |

use std::sync::Arc;

use parking_lot::Mutex;

use crate::secret::Secret;

mod configured;
mod expiring;
mod explain;
mod fault;
mod loaded;
mod process;
mod published;
mod session;
mod signature;
mod source;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use dqlitepy_trust::Rights;
pub use fault::{Fault, Reason};
pub use process::{of_process, set_for_process};
pub use {configured::Tls, session::Session};

/// The TLS session of an accepted connection. dqlite's C event loop uses it to read and write. The `listener` module, which
/// accepted the connection, keeps a reference too. It can thus encrypt a final error response after the C code has closed its
/// descriptor of the connection.
pub type SharedSession = Arc<Mutex<Session>>;

/// The first byte of every TLS connection. dqlite's plain protocol never begins with this byte, so it tells the two apart.
pub const FIRST_BYTE: u8 = 0x16;

/// The prefix of the error that a node sends to a client without TLS. Clients match on it, so it must not change.
pub const NEEDS_TLS: &str = "this node takes encrypted connections only";
/// The error message fragment for a peer that rejects our certificate. Clients match on it to avoid useless retries.
pub(crate) const NOT_ACCEPTED: &str = "does not accept the certificate of this side";

/// The TLS settings of a node or client. Each value is either PEM text or the path of a PEM file.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The certificate, followed by its chain of intermediate certificates.
    pub certificate: String,
    pub key: Secret,
    /// The certificates trusted for cluster members. If None, our own `certificate` chain is trusted, as in go-dqlite's shell.
    pub pool: Option<String>,
    /// The certificates trusted for clients that may read and write, but not change the cluster's membership.
    pub clients: Option<String>,
}

/// An additional set of certificates that a node trusts. Peers that are verified against this set get the limited `rights`.
pub struct PoolSource {
    pub rights: Rights,
    /// The trusted certificates as PEM text, or the path of a PEM file.
    pub pem: String,
    /// True if the file at the path `pem` may be missing at startup.
    pub is_optional: bool,
}
