//! Opening a database of a cluster.

use std::time::Duration;

use dqlitepy::{Client, Connection as Session, DefaultTimeout};
use dqlitepy_base::failure::{Failure, Result};

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub struct Connection {
    pub addresses: String,
    /// How long a statement may take, in milliseconds.
    pub timeout_ms: u32,
    /// How long the search for the leader or a question about the cluster may take, in milliseconds.
    pub leader_timeout_ms: u32,
}

impl Connection {
    /// The default of `leader_timeout_ms`, in seconds. An election usually takes up to 6 s.
    pub const LEADER_SECONDS: u32 = 10;

    /// Returns a client for questions about the cluster.
    pub fn client(&self) -> Result<Client> {
        client(&self.addresses, self.leader_timeout_ms)
    }

    /// Returns the names of the leader's databases; none if it does not tell them.
    pub fn database_names(&self) -> Result<Vec<String>> {
        let client = self.client()?;
        let ask = || client.leader().map(|leader| client.status(&leader).ok());
        // The leader may have stopped between the two questions.
        let status = ask()?.map_or_else(ask, |status| Ok(Some(status)))?.unwrap_or_default();
        let databases = status["databases"].as_array().into_iter().flatten();
        Ok(databases
            .filter_map(|database| Some(database["name"].as_str()?.to_owned()))
            .collect())
    }
}

pub fn milliseconds(count: u32) -> Duration {
    Duration::from_millis(count.into())
}

/// Returns a client whose calls take `timeout_ms` at most. `addresses` are separated by commas.
pub fn client(addresses: &str, timeout_ms: u32) -> Result<Client> {
    let client = Client::new(&[addresses])?;
    client.set_timeout(milliseconds(timeout_ms))?;
    Ok(client)
}

/// Opens a database within `timeout_ms`, and creates it if it does not exist.
pub fn session(addresses: &str, database: &str, timeout_ms: u32) -> Result<Session> {
    dqlitepy::set_default_timeout(DefaultTimeout::Calls, milliseconds(timeout_ms))?;
    Ok(Session::open(&[addresses], database)?)
}

/// Returns all rows of a short result as texts. NULL is empty.
pub fn text_rows(session: &Session, sql: &str) -> Result<Vec<Vec<String>>> {
    let (mut rows, mut table) = (session.query(sql, &[])?, Vec::new());
    while let Some(row) = rows.next_row()? {
        table.push(row.values().iter().map(ToString::to_string).collect());
    }
    rows.close()?;
    Ok(table)
}

/// Opens a database. One that does not exist is an error unless `create` is set: a mistyped name would look empty.
pub fn open(connection: &Connection, database: &str, create: bool) -> Result<Session> {
    let session = session(&connection.addresses, database, connection.leader_timeout_ms)?;
    session.set_timeout(milliseconds(connection.timeout_ms))?;
    if !create && !exists(&session)? {
        let names = connection.database_names().unwrap_or_default();
        let names: Vec<String> = names.into_iter().filter(|name| name != database).collect();
        let known = if names.is_empty() {
            String::new()
        } else {
            format!("; there are {}", names.join(", "))
        };
        return Err(Failure::new(format!(
            "there is no database {database} in this cluster{known}. What to do: check the name, or say --create"
        )));
    }
    Ok(session)
}

/// Returns true if the database was ever written to. Merely opening a name creates an empty database in the engine.
pub fn exists(session: &Session) -> Result<bool> {
    for pragma in ["schema_version", "user_version", "application_id"] {
        if text_rows(session, &format!("PRAGMA {pragma}"))?.concat().concat() != "0" {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Repeats the library's rules, which it applies only when it opens the database.
pub fn check_database_name(name: &str) -> Result<()> {
    if name.len() > 200 || name.contains(['/', ':', '?']) || name.ends_with("-wal") || name.ends_with("-journal") {
        return Err(Failure::new(format!(
            "{name:?} is no name for a database: a name has at most 200 bytes, no '/', ':' or '?', and does not end in -wal or \
             -journal. What to do: choose one with --database"
        )));
    }
    Ok(())
}
