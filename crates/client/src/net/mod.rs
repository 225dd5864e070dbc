//! Provides addresses, sockets and byte streams with deadlines.

mod addr;
pub mod key;
mod listen;
mod neighbour;
mod peer;
mod plain;
mod secure;
mod stream;

pub use addr::{Address, parse_csv};
pub use listen::{IS_FULL, ListenSocket, Listening, listen};
pub use neighbour::is_worker;
pub use peer::peer_user;
pub use plain::expects_tls;
pub use secure::{is_tls_mismatch, was_refused};
pub use stream::{Cause, Shortcut, Stream, UNACKNOWLEDGED, Waker, keep_little_unsent, tune_tcp};
pub use stream::{dial, dial_secured};
