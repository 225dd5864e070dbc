//! The options of `dqlitepy serve`.

use clap::Args;

#[derive(Args, Debug)]
pub(crate) struct Serve {
    /// The node's data directory, created if it is missing
    #[arg(value_name = "DIR", env = "DQLITEPY_DIR")]
    pub(crate) directory: String,
    /// Address at which other nodes and clients reach this node ("10.0.0.1:9001") [default: the one that the directory knows]
    #[arg(long, env = "DQLITEPY_ADDRESS")]
    pub(crate) address: Option<String>,
    /// The members of a new cluster, or of one to join: the same list for each of them
    #[arg(long, value_name = "ADDRESSES", env = "DQLITEPY_CLUSTER", default_value = "")]
    pub(crate) cluster: String,
    /// Address to listen on, if it is another one
    #[arg(long, value_name = "ADDRESS", env = "DQLITEPY_BIND")]
    pub(crate) bind: Option<String>,
    /// The node's id [default: the one generated from its address]
    #[arg(long, env = "DQLITEPY_ID")]
    pub(crate) id: Option<u64>,
    /// How many members vote; the same for each of them [default: 3]
    #[arg(long, env = "DQLITEPY_VOTERS")]
    pub(crate) voters: Option<u32>,
    /// Nodes that can fail together have the same number [default: 0]
    #[arg(long, env = "DQLITEPY_FAILURE_DOMAIN")]
    pub(crate) failure_domain: Option<u64>,
    /// Serve /metrics and /healthz by HTTP: a port, which listens on loopback only, or an address
    #[arg(long, value_name = "PORT", env = "DQLITEPY_HTTP")]
    pub(crate) http: Option<String>,
}
