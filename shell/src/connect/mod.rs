//! Connects to a cluster: shared arguments, addresses, certificates, markers and sessions.

mod addresses;
mod arguments;
mod certificate;
mod marker;
mod replace;
mod session;

pub(crate) use addresses::{connection, prepare};
pub(crate) use arguments::{Cluster, Confirm, Connect};
pub(crate) use certificate::{CERTIFICATE, KEY, set_tls};
pub(crate) use marker::Marker;
pub(crate) use replace::{copy_name, replace};
pub(crate) use session::{Connection, client, milliseconds, open, session, text_rows};
