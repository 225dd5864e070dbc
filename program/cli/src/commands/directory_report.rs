//! Gives types to the library's report on a data directory. The fields have the names and the order of `doctor --json`.

use dqlitepy_base::failure::{Failure, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Deserialize, Serialize)]
pub(super) struct Directory {
    pub(super) running: bool,
    pub(super) node: Option<Identity>,
    pub(super) cluster_id: Option<String>,
    pub(super) storage: String,
    pub(super) packed_log: bool,
    pub(super) members: Vec<Member>,
    term: u64,
    voted_for: u64,
    pub(super) last_index: u64,
    pub(super) last_term: u64,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) segments: Vec<Segment>,
    bytes: u64,
    pub(super) problems: Vec<Problem>,
    pub(super) commands: Vec<String>,
    /// The path as the user has given it.
    #[serde(default, rename = "directory")]
    pub(super) path: String,
    #[serde(default)]
    pub(super) free_bytes: u64,
}

#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Identity {
    pub(super) id: u64,
    pub(super) address: String,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) role: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Snapshot {
    name: String,
    pub(super) index: u64,
    term: u64,
    pub(super) bytes: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Segment {
    name: String,
    open: bool,
    first_index: u64,
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Problem {
    pub(super) severe: bool,
    /// One of the library's kinds, or "disk" for a lack of space.
    pub(super) kind: String,
    pub(super) file: String,
    #[serde(rename = "problem")]
    pub(super) what: String,
    pub(super) advice: String,
}

pub(super) fn parse<T: DeserializeOwned>(report: &Value) -> Result<T> {
    T::deserialize(report).map_err(|error| Failure::new(format!("the library's report is malformed: {error}")))
}

impl Directory {
    pub(super) fn new(path: &str, report: &Value) -> Result<Self> {
        let path = path.to_owned();
        Ok(Self { path, ..parse(report)? })
    }

    pub(super) fn id(&self) -> Option<u64> {
        self.node.as_ref().map(|node| node.id)
    }

    /// Returns true if a file is damaged. A full disk is no damage.
    pub(super) fn is_damaged(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem.severe && problem.kind != "disk")
    }
}
