//! Replicated SQLite in your process: a node of a cluster, and connections to its databases.
//!
//! ```no_run
//! use dqlitepy::{Node, Value};
//!
//! # fn main() -> dqlitepy::Result<()> {
//! let node = Node::start(1, "127.0.0.1:9001", "/var/lib/app")?;
//! let db = node.open("app.db")?;
//! db.execute("CREATE TABLE IF NOT EXISTS greeting (text TEXT)", &[])?;
//! db.execute("INSERT INTO greeting VALUES (?)", &["hello".into()])?;
//! for row in db.query("SELECT text FROM greeting", &[])? {
//!     assert_eq!(row?, [Value::from("hello")]);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! All calls block, for 30 s at most unless a timeout is set. Any thread may make them.

mod backup;
mod connection;
mod error;
mod ffi;
mod node;
mod rows;
mod value;

pub use connection::{Connection, Transaction};
pub use error::{Error, Outcome, Result};
pub use node::Node;
pub use rows::Rows;
pub use value::Value;
