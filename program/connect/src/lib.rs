//! Connects to a cluster: shared arguments, addresses, certificates, markers and sessions.

#![forbid(unsafe_code)]

mod addresses;
mod arguments;
pub mod authority;
mod certificate;
pub mod list;
mod marker;
mod paths;
mod publisher;
mod replace;
mod session;
mod stopped;
pub mod tls_files;
mod tls_secret;
mod waiting;

pub use addresses::{connection, own_address, prepare};
pub use arguments::{Cluster, Confirm, Connect};
pub use authority::{CERTIFICATE, KEY};
pub use certificate::set_tls;
pub use dqlitepy_common::{address::host, directory::VOLATILE};
pub use marker::Marker;
pub use paths::Paths;
pub use publisher::following_identity;
pub use replace::{copy_name, replace};
pub use session::{Connection, check_database_name, client, exists, milliseconds, open, session, text_rows};
pub use stopped::stopped_node;
pub use tls_secret::{SECRET_VARIABLE, SHARED_NAME, TlsSecret, TlsSecrets};
pub use waiting::LeaderWatch;
