//! Lists, opens and deletes the databases of a cluster.

use dqlitepy::{Client, Connection as Session};
use dqlitepy_base::failure::{Failure, Result};
use serde_json::Value;

use super::connection::{Connection, text_rows};
use crate::format::names::PAGE;

/// A database in the leader's list. It may be empty, because opening a name is enough to add it to that list.
#[derive(Clone)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// No entry of the raft log after this one has changed the database.
    pub version: u64,
}

impl Listed {
    /// Judges by the size, because a table needs a second page. A smaller database is usually empty, but may have a view or a user_version.
    pub fn has_tables(&self) -> bool {
        self.bytes > PAGE as u64
    }
}

/// Returns the leader's databases, sorted; None if the leader cannot list them, like go-dqlite.
pub fn ask_leader(client: &Client) -> Result<Option<Vec<Listed>>> {
    Ok(listed_in(&client.status(&client.leader()?)?))
}

/// Returns the databases in a node's status, sorted; None if it has no list. The leases of `run` are left out, because a
/// restore would make a former host active again.
pub fn listed_in(status: &Value) -> Option<Vec<Listed>> {
    let databases = status["databases"].as_array()?;
    let listed = databases.iter().filter_map(|database| {
        Some(Listed {
            name: database["name"].as_str()?.to_owned(),
            bytes: database["bytes"].as_u64()?,
            version: database["version"].as_u64().unwrap_or(u64::MAX),
        })
    });
    let mut listed: Vec<Listed> = listed
        .filter(|database| database.name != dqlitepy_folder::fence::LEASES)
        .collect();
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    Some(listed)
}

pub fn cannot_list() -> Failure {
    Failure::new(
        "the leader runs go-dqlite, and cannot list its databases. What to do: transfer the leadership to a member with \
         libdqlitepy, or for a backup, name each database",
    )
}

/// Returns the databases that have any content.
pub fn existing(connection: &Connection) -> Result<Vec<Listed>> {
    let mut existing = Vec::new();
    for database in ask_leader(&connection.client()?)?.ok_or_else(cannot_list)? {
        if database.has_tables() || has_content(&open(connection, &database.name)?)? {
            existing.push(database);
        }
    }
    Ok(existing)
}

/// Opens a database whether it exists or not.
pub fn open(connection: &Connection, database: &str) -> Result<Session> {
    dqlitepy::set_default_timeout(dqlitepy::DefaultTimeout::Calls, connection.leader_timeout)?;
    let session = Session::open(&[&connection.addresses], database)?;
    session.set_timeout(connection.timeout)?;
    Ok(session)
}

pub fn is_zero(session: &Session, query: &str) -> Result<bool> {
    Ok(text_rows(session, query)?.concat().concat() == "0")
}

/// Whether the database has a schema, a user_version or an application_id. The schema's version does not tell, because a
/// deleted database keeps it while a session is open.
pub fn has_content(session: &Session) -> Result<bool> {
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

pub fn remove(session: &Session) -> Result<()> {
    Ok(session.execute_batch("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")?)
}
