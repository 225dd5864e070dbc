//! The store's record of the clusters from which a cluster has got its data.
//!
//! Owning a store after another cluster does not prove that: `--take-over` needs no restore. Without a
//! record, the missing databases are not deletions, and the other cluster's last backups are the only copy of its data.

use std::io::{self, Read};

use dqlitepy_base::failure::{Failure, Result};

use crate::format::names::{ClusterId, Format, database_folder};
use crate::store::Store;

/// No database has this folder, because a leading dot in a database's name is escaped.
pub const FOLDER: &str = "v2/.clusters";

/// Names the latest record in `FOLDER`, so that a running backup need not list the folder to notice a new record.
pub(crate) const CHANGED: &str = "notes/owners.json";

/// Tells running backups of a new record. After a failure they notice it at their next listing.
pub(super) fn announce(store: &dyn Store, name: &str) {
    let _ = store.write(CHANGED, format!("\"{name}\"").as_bytes());
}

/// One cluster began with the data of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descent {
    pub cluster: ClusterId,
    /// `UNKNOWN` if the backups named no cluster, like those of 0.2.
    pub source: ClusterId,
    /// It began with the state of an earlier time, and so may never have had some of the source's databases.
    pub is_rewound: bool,
}

impl Descent {
    fn name(self) -> String {
        let ending = if self.is_rewound { "rewound" } else { "descends" };
        format!("{}-{}.{ending}", self.cluster, self.source)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (cluster, rest) = name.split_once('-')?;
        let (source, ending) = rest.split_once('.')?;
        let descent = Self {
            cluster: ClusterId::parse(cluster).ok()?,
            source: ClusterId::parse(source).ok()?,
            is_rewound: ending == "rewound",
        };
        (descent.name() == name).then_some(descent)
    }

    pub fn path(self) -> String {
        format!("{FOLDER}/{}", self.name())
    }

    /// Writes the record. `digest` describes the source's backups at the time of a restore. A record with an empty digest is
    /// never outdated, and lets retention delete nothing.
    pub fn record(self, store: &dyn Store, digest: &str) -> Result<()> {
        store.write(&self.path(), digest.as_bytes())?;
        // The digest is announced too, because the record of a repeated restore has the same name.
        announce(store, &format!("{} {digest}", self.name()));
        Ok(())
    }

    /// Returns None if the record is gone.
    pub(super) fn digest(self, store: &dyn Store) -> Result<Option<String>> {
        let path = self.path();
        let read = store
            .read(&path)?
            .map(|file| io::read_to_string(file.take(64)))
            .transpose();
        read.map_err(|error| Failure::new(format!("cannot read {path} in {}: {error}", store.name())))
    }
}

/// Returns the clusters whose last state has led to that of `cluster`, directly or through others, and `cluster` itself.
pub fn ancestors(descents: &[Descent], cluster: ClusterId) -> Vec<ClusterId> {
    let mut found = vec![cluster];
    let mut next = 0;
    while let Some(&heir) = found.get(next) {
        for descent in descents
            .iter()
            .filter(|descent| !descent.is_rewound && descent.cluster == heir)
        {
            if !found.contains(&descent.source) {
                found.push(descent.source);
            }
        }
        next += 1;
    }
    found
}

/// Tells the operator that the cluster lacks a database whose backup names no cluster.
pub fn absence_warning(store: &dyn Store, database: &str) -> String {
    let (store, folder) = (store.name(), database_folder(Format::V1, database));
    format!(
        "the cluster lacks {database}, which {store} has from 0.2 or from a cluster without an id; a restore brings it \
         back. What to do, if its data is missing: `dqlitepy restore CLUSTER {store} --database {database}`. If it was \
         deleted on purpose, remove {folder} and {} from the store",
        database_folder(Format::V2, database)
    )
}
