//! Command-line arguments that several commands share.

use clap::Args;
use dqlitepy_common::secret::Secret;

use super::tls_secret::SECRET_VARIABLE;

/// How to reach a cluster.
#[derive(Args, Clone, Debug, Default)]
pub struct Connect {
    /// Seconds for a statement [default: 600], and for finding the leader or a command about the cluster [default: 10]
    #[arg(long, value_name = "SECONDS", help_heading = "Connection")]
    pub timeout: Option<u32>,
    /// The members' secret, for a cluster that uses one
    #[arg(long, value_name = "FILE", help_heading = "Connection", env = SECRET_VARIABLE)]
    pub tls_secret: Option<Secret>,
    /// This program's certificate, for a cluster with TLS [default: as DQLITEPY_TLS_CERT names it]
    #[arg(long, value_name = "FILE", help_heading = "Connection", requires = "key")]
    pub cert: Option<String>,
    /// The key of the certificate
    #[arg(long, value_name = "FILE", help_heading = "Connection", requires = "cert")]
    pub key: Option<Secret>,
    /// The authorities that the cluster's certificates are signed by [default: those in --cert]
    #[arg(long, value_name = "FILE", help_heading = "Connection", requires = "cert")]
    pub ca: Option<String>,
}

impl Connect {
    /// Returns the timeout in milliseconds.
    pub fn timeout_ms(&self, default_seconds: u32) -> u32 {
        self.timeout.unwrap_or(default_seconds).max(1).saturating_mul(1000)
    }
}

#[derive(Args, Debug)]
pub struct Cluster {
    /// Addresses of members, a node's data directory, a cluster.yaml, or a marker
    #[arg(value_name = "CLUSTER")]
    pub addresses: String,
    /// Write JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub connect: Connect,
}

#[derive(Args, Debug)]
pub struct Confirm {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}
