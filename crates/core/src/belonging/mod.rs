//! Decides whether a node founds a cluster, joins one, waits, serves or stops (docs/internals/adr/0016).
//!
//! | module | job |
//! | --- | --- |
//! | `facts` | what a node knows of itself, and has seen of other hosts |
//! | `questions` | which hosts it asks |
//! | `rules` | the table from those facts to a verdict |
//! | `suspicion` | how long a node has seen that its cluster duplicates an older one |
//!
//! `src/node/survey.rs` asks the hosts, and `src/node/membership/verdict.rs` stops a node.

mod facts;
mod questions;
mod rules;
mod suspicion;
#[cfg(test)]
mod tests;

pub use facts::{Answer, Bootstrap, Cluster, Content, Founding, Host, Id, Led, Lone, Member, Own, Seen, Stage};
pub use rules::{Conflict, Stop, Verdict, Wait, decide};
pub use suspicion::{Overlap, Suspicion};
