//! The databases of a cluster: listing, opening and deleting them.

use clap::Args;
use dqlitepy::{Client, Connection as Session};
use serde_json::{Value, json};

use super::format::PAGE;
use crate::connect::{self, Cluster, Confirm, Connection, text_rows};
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

/// A database in the leader's list. It may be empty, because opening a name is enough to add it to that list.
#[derive(Clone)]
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// No entry of the raft log after this one has changed the database. None from a leader that runs 0.2.
    pub(super) version: Option<u64>,
}

impl Listed {
    /// Judges by the size, because a table needs a second page. A smaller database is usually empty, but may have a view or a user_version.
    pub(super) fn has_tables(&self) -> bool {
        self.bytes > PAGE as u64
    }
}

/// Returns the leader's databases, sorted; None if the leader cannot list them, like go-dqlite.
pub(super) fn ask_leader(client: &Client) -> Result<Option<Vec<Listed>>> {
    Ok(listed_in(&client.status(&client.leader()?)?))
}

/// Returns the databases in a node's status, sorted; None if it has no list.
pub(super) fn listed_in(status: &Value) -> Option<Vec<Listed>> {
    let databases = status["databases"].as_array()?;
    let listed = databases.iter().filter_map(|database| {
        Some(Listed {
            name: database["name"].as_str()?.to_owned(),
            bytes: database["bytes"].as_u64()?,
            version: database["version"].as_u64(),
        })
    });
    let mut listed: Vec<Listed> = listed.collect();
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    Some(listed)
}

pub(super) fn cannot_list() -> Failure {
    Failure::new(
        "the leader runs go-dqlite or version 0.2, and cannot list its databases. What to do: upgrade it to 0.3, or for a \
         backup, name each database",
    )
}

/// Returns the databases that have any content.
pub(super) fn existing(connection: &Connection) -> Result<Vec<Listed>> {
    let mut existing = Vec::new();
    for database in ask_leader(&connection.client()?)?.ok_or_else(cannot_list)? {
        if database.has_tables() || has_content(&open(connection, &database.name)?)? {
            existing.push(database);
        }
    }
    Ok(existing)
}

/// Opens a database whether it exists or not.
pub(super) fn open(connection: &Connection, database: &str) -> Result<Session> {
    connect::open(connection, database, true)
}

fn is_zero(session: &Session, query: &str) -> Result<bool> {
    Ok(text_rows(session, query)?.concat().concat() == "0")
}

/// Whether the database has a schema, a user_version or an application_id. The schema's version does not tell, because a
/// deleted database keeps it while a session is open.
pub(super) fn has_content(session: &Session) -> Result<bool> {
    for query in [
        "SELECT count(*) FROM sqlite_schema",
        "PRAGMA user_version",
        "PRAGMA application_id",
    ] {
        if !is_zero(session, query)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn remove(session: &Session) -> Result<()> {
    Ok(session.execute_batch("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")?)
}

/// `dqlitepy databases`
pub(super) fn list(cluster: &Cluster) -> Result<i32> {
    let databases = existing(&connect::connection(&cluster.addresses, &cluster.connect, 10)?)?;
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
    let session = open(&connection, database)?;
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
