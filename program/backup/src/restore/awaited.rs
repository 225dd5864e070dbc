//! What a node that is behind its store has seen there, and the file that remembers it across a restart.
//!
//! A store that is empty, foreign or half copied shows no later writes either. So a hold ends only when the store that has caused
//! it records the operator's decision.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use dqlitepy_base::failure::Result;
use serde_json::json;

use crate::format::names::{ClusterId, Format, HistoryId};
use crate::format::notes::Notes;
use crate::ownership::owners::{Claim, Owners};
use crate::store::Store;

/// The file also marks the directory that the store's notes `Ahead` are about, because the right volume has the same cluster id.
pub(super) const MARK: &str = "backup-behind";

/// What the node has seen of the later writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Awaited {
    /// The last claims of the store's owner and of the node. A store never loses a claim, so they identify it.
    pub(super) claims: Vec<Claim>,
    /// The node's own histories whose end it has lost, each with its database.
    pub(super) histories: Vec<(String, HistoryId)>,
}

impl Awaited {
    /// Returns None if the directory has no mark. A damaged mark holds the node too, but no decision matches it until a comparison
    /// has found the later writes again.
    pub(super) fn load(directory: &Path) -> Option<Self> {
        match fs::read(directory.join(MARK)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            content => Some(content.ok().and_then(|it| Self::parse(&it)).unwrap_or_default()),
        }
    }

    fn parse(content: &[u8]) -> Option<Self> {
        type Content = (Vec<(u32, String)>, Vec<(String, String)>);
        let (claims, histories): Content = serde_json::from_slice(content).ok()?;
        let claims = (claims.into_iter()).map(|(generation, id)| Some((generation, ClusterId::parse(&id).ok()?)));
        let histories =
            (histories.into_iter()).map(|(database, id)| Some((database, HistoryId::parse(Format::V2, &id)?)));
        Some(Self {
            claims: claims.collect::<Option<_>>()?,
            histories: histories.collect::<Option<_>>()?,
        })
    }

    /// Writes the mark in place, because a full disk may still take the empty file, which keeps the hold.
    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        let claims = Vec::from_iter(self.claims.iter().map(|(generation, id)| (generation, id.to_string())));
        let histories = Vec::from_iter(self.histories.iter().map(|(database, id)| (database, id.name())));
        let mut file = File::create(directory.join(MARK))?;
        File::open(directory)?.sync_all()?;
        file.write_all(json!([claims, histories]).to_string().as_bytes())?;
        file.sync_all()
    }

    /// Adds the lost histories that continue awaited ones, as those of a copy of the node that still runs. Any other one may belong to
    /// an earlier setback whose note `Kept` has not been copied yet, and that note would pass for a decision.
    pub(super) fn follow(mut self, lost: Vec<(String, HistoryId)>) -> Self {
        for (database, id) in lost {
            let known = self.histories.iter().filter(|it| it.0 == database).map(|it| it.1).max();
            if known.is_some_and(|known| known < id) {
                self.histories.push((database, id));
            }
        }
        self
    }

    /// Whether the store records a take-over by `cluster` or a restore into it that is newer than this evidence.
    pub(super) fn is_decided(&self, store: &dyn Store, owners: &Owners, cluster: ClusterId) -> Result<bool> {
        // A recovery gives the node a new id, and the commands settle only the histories with the node's id.
        if self.histories.iter().all(|(_, id)| id.cluster != cluster) {
            return Ok((self.claims.iter().max()).is_some_and(|newest| owners.has_superseded(cluster, *newest)));
        }
        // One note proves the decision. The commands leave out a history that another one has continued.
        for (database, id) in &self.histories {
            if Notes::load(store, database)?.kept.contains(id) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
