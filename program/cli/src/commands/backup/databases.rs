//! `dqlitepy databases` and `dqlitepy delete`.

use clap::Args;
use dqlitepy_backup::cluster::databases::{existing, has_content, is_zero, remove};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_connect::{self as connect, Cluster, Confirm, text_rows};
use serde_json::json;

use super::folder;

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
    let connection = connect::connection(&cluster.addresses, &cluster.connect, 10)?;
    let (databases, paths) = (existing(&connection.clone().into())?, folder::paths(&connection));
    if cluster.json {
        let entries = databases.iter().map(|database| {
            let mut entry = json!({"name": database.name, "bytes": database.bytes});
            if let Some(path) = paths.get(&database.name) {
                entry["path"] = json!(path);
            }
            entry
        });
        report::json(&json!({"databases": entries.collect::<Vec<_>>()}))?;
    } else {
        let columns = if paths.is_empty() { 2 } else { 3 };
        let rows = databases.into_iter().map(|database| {
            let path = paths.get(&database.name).cloned().unwrap_or_default();
            [database.name, report::size(database.bytes), path][..columns].to_vec()
        });
        report::table(&["database", "size", "path"][..columns], &rows.collect::<Vec<_>>())?;
    }
    Ok(0)
}

/// `dqlitepy delete`
pub(super) fn delete(options: &Delete) -> Result<i32> {
    let Delete { cluster, database, .. } = options;
    let connection = connect::connection(&cluster.addresses, &cluster.connect, 10)?;
    if folder::name_of(&connection, database) != *database
        && let Some(catalog) = folder::open(&connection)?
    {
        let explanation =
            format!("{database} will be deleted from the folder. `dqlitepy folder undelete` brings it back.");
        confirm(&explanation, options.confirm.yes)?;
        catalog.delete(database)?;
        return report_deletion(cluster, database);
    }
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
    report_deletion(cluster, database)
}

fn report_deletion(cluster: &Cluster, database: &str) -> Result<i32> {
    if cluster.json {
        report::json(&json!({"deleted": database}))?;
    } else {
        report::line(&format!("{database} was deleted."))?;
    }
    Ok(0)
}
