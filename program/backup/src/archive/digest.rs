//! Hashes the newest states of a cluster's backups, which tells later whether that cluster has stored more.

use dqlitepy_base::failure::Result;
use twox_hash::XxHash3_64;

use super::catalog::{Catalog, databases};
use super::scope::Scope;
use crate::ownership::owners::{Newest, Stored, Succession};
use crate::store::Store;

pub fn of_catalogs(catalogs: &[Catalog]) -> String {
    let line = |catalog: &Catalog| {
        let found = catalog.newest().filter(|it| !it.state().is_deletion())?;
        // Another full copy of an idle database has a new time and checksum. But go-dqlite tells no index.
        let position = match found.state().index {
            0 => found.state().time.0,
            index => index,
        };
        Some(format!(
            "{} {} {position}\n",
            catalog.database, found.history.id.cluster
        ))
    };
    let mut lines: Vec<String> = catalogs.iter().filter_map(line).collect();
    lines.sort();
    format!("{:016x}", XxHash3_64::oneshot(lines.concat().as_bytes()))
}

pub fn of_store(store: &dyn Store, lineage: &Succession) -> Result<Newest> {
    let all = Catalog::load_each(store, &databases(store)?, lineage, Scope::Newest)?;
    let states = all.iter().filter_map(Catalog::newest);
    let databases = states.clone().filter(|it| !it.state().is_deletion()).map(|it| Stored {
        writer: it.history.id.cluster,
        time: it.state().time,
        bytes: it.state().step.map_or(0, |step| step.database_bytes()),
    });
    let own = states.filter(|it| it.history.id.cluster == lineage.cluster);
    let indexes = own.map(|it| match it.state().index {
        0 if !it.state().is_deletion() => u64::MAX,
        index => index,
    });
    Ok(Newest {
        hash: of_catalogs(&all),
        index: indexes.max(),
        databases: databases.collect(),
    })
}
