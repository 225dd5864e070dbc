//! Keeps a client with the cluster that it has used, and with the clusters that have got their data from that one.
//!
//! A recovery records its predecessors in the cluster's identity. A restore fills a cluster that already runs, so it records them
//! in a replicated table.

use std::time::Instant;

use dqlitepy_common::lease;
use dqlitepy_common::reserved::ANCESTORS;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::queries::{Member, unexpected};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::contacts::{Roster, belongs};
use crate::client::leader::dialer::Dialer;
use crate::client::leader::introduction::introduce;
use crate::error::{Error, Result};
use crate::wire::{Params, Request, Response};

/// SQLite's error code.
const CANTOPEN: u64 = 14;

/// A part of the refusal, by which a search recognizes it.
pub(super) const HAS_USED: &str = "but this connection has used the cluster";

/// Fails with `Kind::Misuse` unless `leader` is the cluster `used`, or was recovered or restored from it. Any other error means
/// that the node at `address` cannot tell yet, as during its restore.
pub(super) fn check(
    dialer: &Dialer,
    address: &str,
    leader: &Identity,
    used: ClusterId,
    deadline: Instant,
) -> Result<()> {
    if leader.id == used || leader.recovered_from().contains(&used) {
        return Ok(());
    }
    let difference = format!("leads the cluster {}, {HAS_USED} {used}", leader.id);
    // Dial a second connection. A connection opens only one database, and the caller needs the first for its session.
    let asked = dialer
        .dial(address, deadline)
        .and_then(|mut conn| is_restored_from(&mut conn, leader.id, used, deadline));
    match asked {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::misuse(difference)),
        Err(error) => Err(error.at(difference)),
    }
}

/// Like `check` for a leader without a cluster id, as of go-dqlite. Only its `members` show that it leads the cluster `used`.
pub(super) fn check_members(address: &str, members: &[Member], used: &Roster) -> Result<()> {
    match belongs(address, members, &used.members) {
        true => Ok(()),
        false => Err(Error::misuse(format!(
            "leads a cluster without an id and with other members, {HAS_USED} {}",
            used.cluster
        ))),
    }
}

fn is_restored_from(conn: &mut Conn, cluster: ClusterId, ancestor: ClusterId, deadline: Instant) -> Result<bool> {
    if introduce(conn, deadline)?.cluster_id() != Some(cluster) {
        return Err(Error::internal("another node has answered the second connection"));
    }
    let open = Request::Open {
        name: lease::DATABASE.as_bytes(),
        flags: 0,
        vfs: b"volatile",
    };
    match conn.call(&open, deadline).map_err(Broken::into_error)? {
        Response::Db { .. } => {}
        // A reader's certificate may not open a database that does not exist.
        Response::Failure { code: CANTOPEN, .. } => return Ok(false),
        other => return Err(unexpected("OPEN", &other)),
    }
    let sql = format!("SELECT 1 FROM {ANCESTORS} WHERE id = '{ancestor}'");
    let query = Request::QuerySql {
        db: 0,
        sql: sql.as_bytes(),
        params: Params::NONE,
    };
    match conn.query(&query, deadline).map_err(Broken::into_error)? {
        Response::Rows(mut rows) => Ok(rows.next_row().is_ok_and(|has_row| has_row)),
        Response::Failure { message, .. } if message.starts_with(b"no such table") => Ok(false),
        other => Err(unexpected("QUERY_SQL", &other)),
    }
}
