//! Provides addresses, sockets and byte streams with deadlines.

mod addr;
pub(crate) mod fork;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(crate) mod key;
mod listen;
mod neighbour;
mod peer;
mod plain;
mod secure;
mod stream;
pub(crate) mod sys;

pub(crate) use addr::{Address, parse_csv};
pub(crate) use listen::{IS_FULL, ListenSocket, Listening, listen};
pub(crate) use peer::peer_user;
pub(crate) use plain::expects_tls;
pub(crate) use secure::{is_tls_mismatch, was_refused};
pub(crate) use stream::{Cause, Shortcut, Stream, UNACKNOWLEDGED, Waker, keep_little_unsent, tune_tcp};
pub(crate) use stream::{dial, dial_secured};
