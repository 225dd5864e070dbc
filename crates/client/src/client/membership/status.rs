//! Asks a single node for its status.

use std::time::Instant;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::queries::{text, unexpected};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::introduction::introduce;
use crate::client::membership::client::Client;
use crate::client::membership::probe::{Metadata, describe};
use crate::error::{Error, Kind, Result};
use crate::net::Address;
use crate::wire::{Profile, Request, Response, Setup, StoreReport};

/// The FAILURE code with which a node rejects an unsupported request. [protocol 8]
const UNKNOWN_REQUEST: u64 = 1005;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub metadata: Metadata,
    /// The node's raft state and databases. None if it runs go-dqlite.
    pub more: Option<More>,
    /// The state of the node's page store. None if the node runs go-dqlite or an incompatible release.
    pub store: Option<StoreReport>,
    pub profile: Option<Profile>,
    pub note: Option<String>,
    /// None if the node runs go-dqlite or an incompatible release.
    pub setup: Option<Setup>,
    pub cluster_id: Option<ClusterId>,
    pub recovered_from: Vec<ClusterId>,
    pub recovered_at: Vec<Option<u64>>,
    pub recovered_terms: Vec<Option<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct More {
    pub id: u64,
    /// The leader's id, 0 if the node knows none.
    pub leader: u64,
    pub term: u64,
    pub last_index: u64,
    pub applied_index: u64,
    pub version: String,
    /// The name of each database and its size in bytes.
    pub databases: Vec<(String, u64)>,
    /// For each entry of `databases`, a raft log index after which that database has not changed.
    pub database_versions: Vec<u64>,
    pub doubt: Option<Doubt>,
    /// The id of a voter to which this voter has no working raft connection.
    pub unreached_voter: Option<u64>,
}

/// The status of a node that does not vote because it may have lost acknowledged log entries. Holds the reason for suspecting a
/// loss, and the members that the node is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub reason: String,
    /// True if the node is waiting for log entries, which any one member in `addresses` can supply. False if it is waiting for
    /// every member in `addresses` to respond.
    pub awaits_entries: bool,
    pub addresses: Vec<String>,
}

impl Client {
    /// Returns the status of the node at `address`, which need not be the leader.
    pub fn status(&self, address: &Address) -> Result<Status> {
        self.ask_for_status(address, false)
    }

    /// Like `status`, but the node also tests its disk with a write.
    pub fn check(&self, address: &Address) -> Result<Status> {
        self.ask_for_status(address, true)
    }

    fn ask_for_status(&self, address: &Address, writes: bool) -> Result<Status> {
        let deadline = self.deadline();
        let mut conn = self.connector.dial(&address.to_string(), deadline)?;
        let metadata = describe(&mut conn, deadline)?;
        let node = introduce(&mut conn, deadline)?;
        // dqlite 1.11 never answers a request that it does not know.
        let more = match node.profile {
            Some(_) => more(&mut conn, deadline)?,
            None => None,
        };
        // The remaining answers of an incompatible release may have another form.
        let (store, (note, setup)) = match more.is_some() && node.check_release().is_ok() {
            true => (
                Some(store(&mut conn, deadline)?),
                conn.ask_for_note(writes, deadline).map_err(Broken::into_error)?,
            ),
            false => Default::default(),
        };
        Ok(Status {
            metadata,
            store,
            more,
            note,
            setup,
            cluster_id: node.cluster_id(),
            recovered_from: node.identity.as_ref().map(Identity::recovered_from).unwrap_or_default(),
            recovered_at: node.identity.as_ref().map(Identity::recovered_at).unwrap_or_default(),
            recovered_terms: node
                .identity
                .as_ref()
                .map(Identity::recovered_terms)
                .unwrap_or_default(),
            profile: node.profile,
        })
    }
}

/// Returns (name, size in bytes) of each database on the connected node.
pub fn own_databases(conn: &mut Conn, deadline: Instant) -> Result<Vec<(String, u64)>> {
    Ok(more(conn, deadline)?.map(|more| more.databases).unwrap_or_default())
}

/// Returns true if the connected node may have lost acknowledged writes, and so does not vote.
pub fn is_in_doubt(conn: &mut Conn, deadline: Instant) -> Result<bool> {
    Ok(more(conn, deadline)?.is_some_and(|more| more.doubt.is_some()))
}

/// Reports to the leader that node `member` has applied the log up to `applied`, and returns the leader's commit index. Returns
/// None if the leader runs go-dqlite.
pub fn committed_index(leader: &mut Conn, member: u64, applied: u64, deadline: Instant) -> Result<Option<u64>> {
    // dqlite 1.11 never answers a request that it does not know.
    if introduce(leader, deadline)?.profile.is_none() {
        return Ok(None);
    }
    let request = Request::Index {
        member,
        applied,
        listen_ms: 0,
    };
    match leader.call(&request, deadline).map_err(Broken::into_error)? {
        Response::Index { index: 0 } => Err(Error::new(Kind::Stale, "the leader does not send its log to this node")),
        Response::Index { index } => Ok(Some(index)),
        Response::Failure { .. } => Err(Error::new(
            Kind::NoLeader,
            "the leader has lost its majority or its leadership",
        )),
        other => Err(Error::new(Kind::NoLeader, unexpected("INDEX", &other).message())),
    }
}

fn store(conn: &mut Conn, deadline: Instant) -> Result<StoreReport> {
    match conn.call(&Request::Store, deadline).map_err(Broken::into_error)? {
        Response::Store(report) => Ok(report),
        other => Err(unexpected("STORE", &other)),
    }
}

pub(super) fn more(conn: &mut Conn, deadline: Instant) -> Result<Option<More>> {
    Ok(
        match conn.call(&Request::Status, deadline).map_err(Broken::into_error)? {
            Response::Status(status) => Some(More {
                id: status.id,
                leader: status.leader,
                term: status.term,
                last_index: status.last_index,
                applied_index: status.applied_index,
                version: text(status.version)?,
                database_versions: (status.database_versions.iter().copied().map(u64::from_le_bytes)).collect(),
                databases: status
                    .databases
                    .into_iter()
                    .map(|(name, size)| Ok((text(name)?, size)))
                    .collect::<Result<_>>()?,
                unreached_voter: status.unreached_voter,
                doubt: match status.doubt {
                    Some(doubt) => Some(Doubt {
                        reason: text(doubt.reason)?,
                        awaits_entries: doubt.awaits_entries,
                        addresses: doubt.addresses.into_iter().map(text).collect::<Result<_>>()?,
                    }),
                    None => None,
                },
            }),
            Response::Failure { code, .. } if code == UNKNOWN_REQUEST => None,
            other => return Err(unexpected("STATUS", &other)),
        },
    )
}
