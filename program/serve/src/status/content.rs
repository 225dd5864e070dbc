//! The parts of status.json about this node, the databases and the backup.

use std::cmp::Reverse;
use std::fs;

use dqlitepy_cluster::{Database, Member, leader_of};
use serde::{Deserialize, Serialize};

use super::figures::Figures;
use super::members::Cluster;

/// The number of databases that the page lists.
const LARGEST: usize = 20;

#[derive(Serialize)]
pub(super) struct ThisNode<'a> {
    address: &'a str,
    version: &'static str,
    term: Option<f64>,
    data_limit_bytes: Option<f64>,
    memory_bytes: Option<u64>,
    memory_limit_bytes: Option<f64>,
    disk_free_bytes: Option<f64>,
    disk_size_bytes: Option<f64>,
}

impl<'a> ThisNode<'a> {
    pub(super) fn new(address: &'a str, figures: &Figures) -> Self {
        Self {
            address,
            version: env!("CARGO_PKG_VERSION"),
            term: figures.value("term"),
            data_limit_bytes: figures.value("data_limit_bytes"),
            memory_bytes: resident_bytes(),
            memory_limit_bytes: figures.value("memory_limit_bytes"),
            disk_free_bytes: figures.value("disk_free_bytes"),
            disk_size_bytes: figures.value("disk_size_bytes"),
        }
    }
}

fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.split_once("\nVmRSS:")?.1.split_whitespace().next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

#[derive(Serialize)]
pub(super) struct Databases {
    count: usize,
    bytes: u64,
    largest: Vec<Database>,
    /// Whether `run` uses the cluster. Its program runs statements itself, so the node cannot count them.
    has_folder: bool,
}

impl Databases {
    /// Lists the leader's databases, because a spare has none. Without a leader it lists this node's.
    pub(super) fn new(cluster: Option<&Cluster>, figures: &Figures) -> Self {
        let own = figures.databases().map(|(name, bytes)| Database {
            path: cluster.and_then(|cluster| cluster.paths.path(name)),
            bytes,
            name: name.to_owned(),
            ..Database::default()
        });
        let listed = cluster
            .and_then(|cluster| leader_of(&cluster.survey.members))
            .and_then(Member::databases);
        let mut all = listed.map_or_else(|| own.collect(), <[_]>::to_vec);
        let has_folder = all.iter().any(|database| database.name == dqlitepy_folder::CATALOG);
        all.retain(|database| !database.is_internal());
        all.sort_by_cached_key(|database| (Reverse(database.bytes), database.label().to_owned()));
        Self {
            count: all.len(),
            bytes: all.iter().map(|database| database.bytes).sum(),
            largest: all.into_iter().take(LARGEST).collect(),
            has_folder,
        }
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct Backup {
    pub(super) age_seconds: f64,
    has_succeeded: bool,
    pub(super) has_conflict: bool,
    /// None until the store has been listed.
    pub(super) store: Option<Listing>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Listing {
    pub(super) is_listed: bool,
    listed_at: u64,
    count: usize,
    pub(super) databases: Vec<StoredDatabase>,
}

/// The periods are in milliseconds since 1970.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct StoredDatabase {
    pub(super) name: String,
    pub(super) path: Option<String>,
    is_deleted: bool,
    pub(super) is_damaged: bool,
    restorable: Vec<[u64; 2]>,
    gaps: Vec<[u64; 2]>,
    damaged: Vec<[u64; 2]>,
}

impl Listing {
    /// Adds the paths, and leaves the catalog of `run` out unless it is damaged.
    pub(super) fn with_paths(mut self, cluster: Option<&Cluster>) -> Self {
        let before = self.databases.len();
        self.databases
            .retain(|it| it.is_damaged || it.name != dqlitepy_folder::CATALOG);
        self.count = self.count.saturating_sub(before - self.databases.len());
        for database in self.databases.iter_mut().filter(|it| it.path.is_none()) {
            database.path = cluster.and_then(|cluster| cluster.paths.path(&database.name));
        }
        self
    }
}
