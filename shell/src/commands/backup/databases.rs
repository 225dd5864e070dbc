//! `dqlitepy databases` and `dqlitepy delete`.

use clap::Args;
use dqlitepy_backup::cluster::databases::{existing, has_content, is_zero, remove};
use serde_json::json;

use crate::connect::{self, Cluster, Confirm, text_rows};
use crate::failure::{Failure, Result};
use crate::report;
use crate::terminal::confirm;

#[derive(Args, Debug)]
pub(crate) struct Delete {
    #[command(flatten)]
    cluster: Cluster,
    /// The database to delete from all members
    database: String,
    #[command(flatten)]
    confirm: Confirm,
}

/// `dqlitepy databases`
pub(super) fn list(cluster: &Cluster) -> Result<i32> {
    let databases = existing(&connect::connection(&cluster.addresses, &cluster.connect, 10)?.into())?;
    if cluster.json {
        let entries = databases
            .iter()
            .map(|database| json!({"name": database.name, "bytes": database.bytes}));
        report::json(&json!({"databases": entries.collect::<Vec<_>>()}))?;
    } else {
        let rows: Vec<_> = databases
            .into_iter()
            .map(|database| vec![database.name, report::size(database.bytes)])
            .collect();
        report::table(&["database", "size"], &rows)?;
    }
    Ok(0)
}

/// `dqlitepy delete`
pub(super) fn delete(options: &Delete) -> Result<i32> {
    let Delete { cluster, database, .. } = options;
    let connection = connect::connection(&cluster.addresses, &cluster.connect, 10)?;
    let session = connect::open(&connection, database, true)?;
    // Free pages remain when the last table is dropped.
    if !has_content(&session)? && is_zero(&session, "PRAGMA freelist_count")? {
        return Err(Failure::new(format!(
            "there is no database {database} in this cluster. What to do: see `dqlitepy databases`"
        )));
    }
    let tables = text_rows(&session, "SELECT count(*) FROM sqlite_schema WHERE type = 'table'")?
        .concat()
        .concat();
    let explanation =
        format!("{database} (tables: {tables}) will be deleted from all members. Only a backup can bring it back.");
    confirm(&explanation, options.confirm.yes)?;
    remove(&session)?;
    if cluster.json {
        report::json(&json!({"deleted": database}))?;
    } else {
        report::line(&format!("{database} was deleted."))?;
    }
    Ok(0)
}
