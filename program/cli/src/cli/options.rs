//! The command line.

use clap::{Args, Parser, Subcommand, ValueEnum};
use dqlitepy::Role;
use dqlitepy_cluster::Status;
use dqlitepy_cluster::sessions::{EndSession, ListSessions};
use dqlitepy_cluster::statements::ListStatements;
use dqlitepy_connect::{Cluster, Confirm, Connect};
use dqlitepy_serve::Serve;
use dqlitepy_supervisor::{FolderCommand, Launch, Run};

use crate::commands::certs::Certs;
use crate::commands::marker::MarkerOptions;
use crate::commands::recover::Recover;
use crate::commands::secret::SecretOptions;

/// Replicated SQLite: keeps a program and its data available when a host fails.
#[derive(Debug, Parser)]
#[command(
    name = "dqlitepy",
    version,
    arg = clap::Arg::new("config").long("config").value_name("FILE").global(true).help(
        "The configuration file. It supplies a CLUSTER, DIR or secret that is left out [default: /etc/dqlitepy/dqlitepy.toml]"
    ),
    help_template = super::help::TEMPLATE,
    mut_subcommands = super::help::with_details,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) sql: Sql,
}

#[derive(Args, Debug)]
pub(crate) struct Sql {
    /// Addresses of members ("10.0.0.1:9001,10.0.0.2:9001"), a node's data directory, a cluster.yaml, or a marker
    #[arg(required = true)]
    pub(crate) cluster: Option<String>,
    /// The database to open: its name, or its path in the folder of `run`
    #[arg(required = true)]
    pub(crate) database: Option<String>,
    /// SQL or dot commands to run, instead of those from a terminal or stdin
    pub(crate) statements: Vec<String>,
    /// Create the database if it does not exist
    #[arg(long)]
    pub(crate) create: bool,
    /// Write rows as JSON, as ".mode json" does
    #[arg(long)]
    pub(crate) json: bool,
    /// Write rows as CSV
    #[arg(long, conflicts_with = "json")]
    pub(crate) csv: bool,
    /// Refuse statements and dot commands that change a database
    #[arg(long, conflicts_with = "create")]
    pub(crate) readonly: bool,
    #[command(flatten)]
    pub(crate) connect: Connect,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show every member of a cluster: role, reachability, replication lag, databases, version
    Status(Status),
    /// List the clients of all members: their statements, transactions and write locks
    Sessions(ListSessions),
    /// Sum up the statements of all members: calls, times, rows, and the time waiting for and holding the write lock
    Statements(ListStatements),
    /// End a client's session and roll back its transaction, or cancel its statement
    End(EndSession),
    /// Add a node to a cluster
    Add {
        #[command(flatten)]
        cluster: Cluster,
        /// The address of the node
        address: String,
        /// The node's id [default: what the node says, or the one generated from its address]
        #[arg(long)]
        id: Option<u64>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Remove a member from its cluster
    Remove {
        #[command(flatten)]
        cluster: Cluster,
        /// The id or the address of the member
        member: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Give a member another role
    Assign {
        #[command(flatten)]
        cluster: Cluster,
        /// The id or the address of the member
        member: String,
        role: RoleName,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Let another voter lead
    Transfer {
        #[command(flatten)]
        cluster: Cluster,
        /// The id or the address of the next leader [default: any other voter]
        member: Option<String>,
        /// The same as MEMBER, for use without CLUSTER
        #[arg(long, value_name = "MEMBER", conflicts_with = "member")]
        to: Option<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
    #[command(flatten)]
    Backup(crate::commands::backup::Command),
    #[command(flatten)]
    Rows(dqlitepy_changes::Command),
    /// Examine a data directory without changing it, also while its node runs
    Doctor {
        #[arg(required = true, value_name = "DIR")]
        directories: Vec<String>,
        /// Write JSON
        #[arg(long)]
        json: bool,
    },
    /// Write the databases of a stopped data directory into plain SQLite files
    Extract(crate::commands::extract::Extract),
    /// Continue with one member after a majority is lost for good
    Recover(Recover),
    /// Give a stopped member a new address. It needs a majority of the members, and loses no data
    Move(crate::commands::relocate::Move),
    /// Set up the first host as a service with TLS. It takes the options of `run`, or without a program those of `serve`
    Init(crate::setup::Init),
    /// Set up a further host, or a replaced one, from an invitation
    Join(crate::setup::Join),
    /// Write the invitation anew, with the present members, settings, variables and secret
    Invite,
    /// Undo `init` or `join` on this host: stop the service, and set its unit and configuration aside. All data stays
    Uninit(crate::setup::Uninit),
    /// Try something for `init` or `join`, as the service's user
    #[command(hide = true, subcommand)]
    HostTrial(crate::setup::Trial),
    /// Write the completions for a shell
    Completions { shell: clap_complete::Shell },
    /// Run a node, with its log on stderr
    Serve(Box<Serve>),
    /// Run a node and an unmodified program, and replicate the program's SQLite databases
    Run(Box<Run>),
    /// Move the program of `run --one-instance` to another host
    Activate(dqlitepy_cluster::Activate),
    /// List, undelete and purge the databases of `run`, or turn them back into plain files
    #[command(subcommand)]
    Folder(FolderCommand),
    /// Become the program of `run`
    #[command(hide = true)]
    RunProgram(Launch),
    /// Generate the secret that turns on TLS with --tls-secret, or rotate it
    Secret(SecretOptions),
    /// Create certificates for TLS: an authority, and a certificate for each member
    Certs(Certs),
    /// Print a token with which a client of `serve --sql` uses one database
    Token(dqlitepy_hrana::TokenOptions),
    /// Create a marker, through which a program with the SQLite extension opens a replicated database
    Marker(MarkerOptions),
    /// Turn a SQLite file into a replicated database: put a marker in its place, and keep the original
    Convert(MarkerOptions),
    /// Write this program's manual page
    #[command(hide = true)]
    Manual,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RoleName {
    /// Holds the data and votes
    Voter,
    /// Holds the data and does not vote
    #[value(alias = "standby")]
    StandBy,
    /// Holds no data
    Spare,
}

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Voter => Self::Voter,
            RoleName::StandBy => Self::StandBy,
            RoleName::Spare => Self::Spare,
        }
    }
}
