//! The options of `dqlitepy run`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::commands::serve::ServerOptions;

#[derive(Args, Debug)]
#[command(mut_arg("bootstrap", |it| it.default_value("unanimous")))]
#[command(mut_arg("address", |it| it.help(
    "Address at which other nodes and clients reach this node (\"10.0.0.1:9001\") [default: the one that the directory knows, or \
     one on loopback]"
)))]
#[command(mut_arg("storage", |it| it.help(
    "Where the node keeps its databases [default: as the directory does; file for a new one]"
)))]
pub(crate) struct Run {
    /// Replicate every SQLite database below this folder, which is created if it is missing
    #[arg(long, value_name = "FOLDER", required_unless_present = "attach")]
    pub(super) databases: Option<PathBuf>,
    /// Keep matching files local: a name such as '*.bak', or a path in the folder such as cache/thumbnails. May be repeated
    #[arg(long, value_name = "GLOB")]
    pub(super) except: Vec<String>,
    /// The node's data directory, created if it is missing [default: FOLDER/.dqlitepy]
    #[arg(long, value_name = "DIR", env = "DQLITEPY_DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Start no node, and use the `dqlitepy run` that has this data directory. For cron jobs and shells; takes no other option
    #[arg(long, value_name = "DIR")]
    pub(super) attach: Option<PathBuf>,
    /// How long a deleted database can be brought back
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = humantime::parse_duration)]
    pub(super) keep_deleted: Duration,
    /// At the first start, import the files of the host with this address where the hosts' files differ
    #[arg(long, value_name = "ADDRESS")]
    pub(super) import_from: Option<String>,
    /// If the cluster has a database for the path of a local SQLite file, use that database and set the file aside
    #[arg(long)]
    pub(super) keep_cluster: bool,
    /// Serve only this user, root and the program's processes. A new node without --address, --bind and --cluster does so anyway
    #[arg(long)]
    pub(super) private: bool,
    #[command(flatten)]
    pub(super) node: ServerOptions,
    /// The program and its arguments
    #[arg(value_name = "PROGRAM", last = true, required = true)]
    pub(super) program: Vec<OsString>,
}

/// What a process on the way from `run` to the program becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Stage {
    Reaper,
    AttachedReaper,
    Program,
}

/// The arguments of such a process.
#[derive(Args, Debug)]
pub(crate) struct Launch {
    pub(super) parent: u32,
    pub(super) stage: Stage,
    /// The soft limit on file descriptors with which `run` was started
    pub(super) descriptors: u64,
    #[arg(last = true, required = true)]
    pub(super) program: Vec<OsString>,
}
