//! How the status page reaches its cluster: as a member, or from outside.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use dqlitepy::{Connection, Node};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::{self as connect, Connect, list};

use crate::service::{Service, lock};

/// How long the members get to name a leader, or to answer a question.
pub(super) const PATIENCE_MS: u32 = 2000;

pub(crate) enum Vantage {
    /// `serve` and `run`.
    Member {
        service: Arc<Service>,
        directory: String,
        address: String,
    },
    /// `status --http`, which remembers the members so that the page outlives the member that the user has named.
    Outside { given: String, members: Mutex<Vec<String>> },
}

impl Vantage {
    /// Returns the page's own node, unless it has none or has dropped it.
    pub(super) fn node(&self) -> Option<Arc<Node>> {
        match self {
            Self::Member { service, .. } => service.node(),
            Self::Outside { .. } => None,
        }
    }

    /// Returns a client's list of addresses, or None while a member's directory names no member.
    pub(super) fn addresses(&self, has_worked: bool) -> Option<String> {
        match self {
            Self::Member { directory, .. } if has_worked => dqlitepy::directory_cluster(directory).ok(),
            // Selects the directory's certificate, which the members may have begun to demand since the last time.
            Self::Member { directory, .. } => connect::prepare(directory, &Connect::default()).ok(),
            Self::Outside { given, members } => {
                let members = lock(members);
                let all = list::addresses(given)
                    .into_iter()
                    .chain(members.iter().map(String::as_str));
                Some(list::with_addresses(given, &Vec::from_iter(BTreeSet::from_iter(all))))
            }
        }
    }

    pub(super) fn remember(&self, addresses: &[String]) {
        if let Self::Outside { members, .. } = self {
            addresses.clone_into(&mut lock(members));
        }
    }

    pub(super) fn open(&self, addresses: &str, database: &str) -> Result<Connection> {
        let session = match self {
            Self::Member { .. } => {
                let node = self.node().ok_or_else(|| Failure::new("the node has stopped"))?;
                node.open(database)?
            }
            Self::Outside { .. } => connect::session(addresses, database, PATIENCE_MS)?,
        };
        session.set_timeout(connect::milliseconds(PATIENCE_MS))?;
        Ok(session)
    }
}
