//! Waits for changes of the followed database, and reads its changed pages from the leader.

use std::time::Duration;

use dqlitepy::{Connection as Session, ErrorKind};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_connect::{self as connect, Connection, list, milliseconds};

use super::state::Header;
use crate::states::live::open_live;

/// How often an idle reader checks whether its path belongs to another database.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The error of a leader that cannot send pages.
const NO_PAGES: ErrorKind = ErrorKind::Sqlite(12);

/// Sessions with one cluster. After an error it is replaced.
pub(super) struct Reader {
    /// Refuses other clusters.
    connection: Connection,
    cluster: String,
    followed: String,
    /// The catalog of `run`, if `followed` is a path.
    catalog: Option<Session>,
    /// A database's name and a session on it.
    open: Option<(String, Session)>,
    seen: u64,
}

impl Reader {
    /// `last` describes the consumer's copy.
    pub(super) fn connect(connection: &Connection, followed: &str, last: &Header) -> Result<Self> {
        let client = connection.client()?;
        let status = client.status(&client.leader()?)?;
        let cluster = status["cluster_id"].as_str();
        if let Some(id) = cluster {
            check_succession(connection, &last.cluster, id)?;
        }
        let mut connection = connection.clone();
        connection
            .addresses
            .extend(cluster.map(|id| format!(",cluster_id={id}")));
        let cluster = cluster.unwrap_or_default().to_owned();
        // A database that has vanished from the same cluster was deleted. Another cluster may still await its restore.
        let is_known = last.step > 0 && last.cluster == cluster;
        let open = (!is_known).then(|| open_live(&connection, followed)).transpose()?;
        let is_path = open.as_ref().map_or(&last.database, |(name, _)| name) != followed;
        let catalog = is_path
            .then(|| connect::open(&connection, dqlitepy_folder::CATALOG, false))
            .transpose()?;
        Ok(Self {
            connection,
            cluster,
            followed: followed.to_owned(),
            catalog,
            open,
            seen: 0,
        })
    }

    /// Returns the database's name in the cluster; None for a path that does not exist.
    fn resolve(&self) -> Result<Option<String>> {
        Ok(match &self.catalog {
            Some(catalog) => dqlitepy_folder::live_paths(catalog)?.remove(&self.followed),
            None => Some(self.followed.clone()),
        })
    }

    /// Whether the path has lost the database that was just read. Its pages may then have rows that the path never had.
    pub(super) fn has_moved(&self, read: &Header) -> Result<bool> {
        Ok(read.pages > 0 && self.resolve()?.as_ref() != Some(&read.database))
    }

    /// Returns when the database may have changed.
    pub(super) fn wait(&mut self) -> Result<()> {
        if let Some((_, session)) = &self.open {
            session.set_timeout(CHECK_EVERY)?;
            // The read that follows has more time to find a leader, and reports what is wrong.
            self.seen = session.await_change(self.seen).ok().flatten().unwrap_or(self.seen);
            session.set_timeout(milliseconds(self.connection.timeout_ms))?;
        }
        Ok(())
    }

    /// Passes the pages that may differ from the state `last` to `take`, and describes the new state.
    pub(super) fn read(&mut self, last: &Header, mut take: impl FnMut(u32, &[u8]) -> bool) -> Result<Header> {
        let header = Header {
            followed: self.followed.clone(),
            cluster: self.cluster.clone(),
            ..last.clone()
        };
        let Some(database) = self.resolve()? else {
            let index = self.catalog.as_ref().map_or(Ok(0), Session::database_version)?;
            return Ok(Header {
                pages: 0,
                version: dqlitepy::Version { lineage: 0, index },
                ..header
            });
        };
        let open = match self.open.take().filter(|(name, _)| *name == database) {
            Some(open) => open,
            None => {
                self.seen = 0;
                (database.clone(), connect::open(&self.connection, &database, true)?)
            }
        };
        let since = (last.cluster == self.cluster && last.database == database).then_some(last.version);
        match self
            .open
            .insert(open)
            .1
            .read_pages(since, |run| take(run.first_page, run.bytes))
        {
            Ok(snapshot) => Ok(Header {
                database,
                version: snapshot.version,
                pages: snapshot.pages,
                ..header
            }),
            Err(error) if error.kind() == NO_PAGES => Err(Failure::new(
                "the leader cannot send pages, probably because it runs go-dqlite. What to do: transfer the leadership",
            )),
            Err(error) => Err(error.into()),
        }
    }
}

/// Fails if the consumer's copy comes from the cluster `used`, and the cluster `found` has not got its data from that one. The
/// user can accept such a cluster by naming it.
fn check_succession(connection: &Connection, used: &str, found: &str) -> Result<()> {
    if used.is_empty() || used == found || list::names_cluster(&connection.addresses) {
        return Ok(());
    }
    let addresses = list::addresses(&connection.addresses).join(",");
    let pinned = format!("{addresses},cluster_id={found}");
    let client = connect::client(&format!("{pinned},used={used}"), connection.leader_timeout_ms)?;
    match client.leader().map_err(Failure::from) {
        Err(failure) if failure.cause == Cause::Invalid => Err(Failure::new(format!(
            "the wrong cluster answers: {found} was neither recovered nor restored from the cluster {used}, whose changes were \
             reported so far. What to do: if another project has taken the port, give each its own address. If the cluster was \
             replaced on purpose, run this command once with {pinned} as its cluster"
        ))),
        result => result.map(drop),
    }
}
