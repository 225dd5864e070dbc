//! Replicated SQLite in your process: a node of a cluster, and connections to its databases.
//!
//! ```no_run
//! use dqlitepy::{Node, params};
//!
//! # fn main() -> dqlitepy::Result<()> {
//! let node = Node::start(1, "127.0.0.1:9001", "/var/lib/app")?;
//! let db = node.open("app.db")?;
//! db.execute("CREATE TABLE IF NOT EXISTS greeting (text TEXT)", &[])?;
//! db.execute("INSERT INTO greeting VALUES (?)", params!["hello"])?;
//! let text: String = db.query_row("SELECT text FROM greeting", &[], |row| row.get(0))?;
//! # Ok(())
//! # }
//! ```
//!
//! Calls block, for 30 s at most unless a timeout is set; those of a [`Queue`] do not. Any thread may make them.
//! docs/using/rust.md is the guide, and include/dqlitepy.h has the details of each call.

#![warn(missing_docs)]

mod backup;
mod call;
mod callback;
mod client;
mod columns;
mod connection;
mod convert;
mod directory;
mod error;
#[rustfmt::skip] // generated
mod ffi;
mod host;
mod interrupt;
mod lease;
mod node;
mod node_extensions;
mod node_options;
mod open;
mod pager;
mod pages;
mod pools;
mod process;
mod queue;
mod restriction;
mod rows;
mod sessions;
mod statement;
mod tls;
mod transaction;
mod value;
mod watcher;
mod whole;

pub use backup::RestoreMode;
pub use client::{Client, Member, Placement, Role};
pub use columns::{Column, Description};
pub use connection::{Connection, ForeignKeys, REPLAY_LIMIT, ReadMode};
pub use convert::{FromSql, ToSql};
pub use directory::{directory_addresses, directory_cluster, extract_directory, inspect_directory, verify_directory};
pub use error::{Error, ErrorKind, OptionalExtension, Outcome, Result};
pub use host::Host;
pub use interrupt::InterruptHandle;
pub use lease::{Lease, LeaseGuard, LeaseStatus};
pub use node::{Node, NodeState, NodeStatus, Probe, generate_node_id};
pub use node_extensions::ExtensionEntry;
pub use node_options::{Bootstrap, LeaderPriority, Storage, Trailing};
pub use open::{open, shutdown};
pub use pager::{Pager, PagerLock};
pub use pages::{PAGE_SIZE, PageRun, Snapshot, Version};
pub use pools::{Changes, ConnectionState};
pub use process::{
    DefaultTimeout, LogLevel, MetricsFormat, engine_version, metrics, print_warnings, remove_log_callback,
    remove_log_callback_within, set_default_timeout, set_log_callback, version, version_number,
};
pub use queue::{Completion, Queue, QueuedRows, Reply, Token};
pub use restriction::Restriction;
pub use rows::{Row, RowIndex, Rows, Step};
/// The crate of the JSON reports that [`Client::status`] and [`inspect_directory`] return.
pub use serde_json;
pub use sessions::{AskedMember, Session, SessionState, Sessions};
pub use statement::{ParameterIndex, Statement};
pub use tls::{Tls, set_default_tls};
pub use transaction::{Savepoint, Transaction, TransactionBehavior};
pub use value::{Value, ValueRef};
pub use watcher::Watcher;
