//! Connects to a cluster: shared arguments, addresses, certificates, markers and sessions.

mod addresses;
mod arguments;
pub(crate) mod authority;
mod certificate;
mod marker;
mod paths;
mod replace;
mod session;
pub(crate) mod tls_files;
mod tls_secret;
mod waiting;

pub(crate) use addresses::{connection, prepare};
pub(crate) use arguments::{Cluster, Confirm, Connect};
pub(crate) use authority::{CERTIFICATE, KEY};
pub(crate) use certificate::set_tls;
pub(crate) use marker::Marker;
pub(crate) use paths::Paths;
pub(crate) use replace::{copy_name, replace};
pub(crate) use session::{Connection, client, exists, milliseconds, open, session, text_rows};
pub(crate) use tls_secret::{SECRET_VARIABLE, SHARED_NAME, TlsSecret, TlsSecrets};
pub(crate) use waiting::LeaderWatch;
