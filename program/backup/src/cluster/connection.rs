//! The addresses and timeouts with which a backup reaches a cluster.

use std::time::Duration;

use dqlitepy::{Client, Connection as Session};
use dqlitepy_base::failure::Result;
use dqlitepy_connect::{self as connect, milliseconds};

#[derive(Clone, Debug)]
pub struct Connection {
    /// Separated by commas.
    pub addresses: String,
    /// How long a statement or a transfer may take.
    pub timeout: Duration,
    /// How long the search for the leader or a question about the cluster may take.
    pub leader_timeout: Duration,
}

impl Connection {
    pub(crate) fn client(&self) -> Result<Client> {
        client(&self.addresses, self.leader_timeout)
    }
}

impl From<connect::Connection> for Connection {
    fn from(connection: connect::Connection) -> Self {
        Self {
            timeout: milliseconds(connection.timeout_ms),
            leader_timeout: milliseconds(connection.leader_timeout_ms),
            addresses: connection.addresses,
        }
    }
}

pub(crate) fn client(addresses: &str, timeout: Duration) -> Result<Client> {
    let client = Client::new(&[addresses])?;
    client.set_timeout(timeout)?;
    Ok(client)
}

/// Returns all rows of a short result as texts. NULL is empty.
pub(crate) fn text_rows(session: &Session, sql: &str) -> Result<Vec<Vec<String>>> {
    let (mut rows, mut table) = (session.query(sql, &[])?, Vec::new());
    while let Some(row) = rows.next_row()? {
        table.push(row.values().iter().map(ToString::to_string).collect());
    }
    rows.close()?;
    Ok(table)
}
