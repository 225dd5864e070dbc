//! Empty files beside a database's histories, whose names tell what the histories themselves cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dqlitepy_base::failure::Result;

use super::names::{ClusterId, Format, HistoryId, database_folder};
use crate::clock::Time;
use crate::store::Store;

/// For the sake of one moment, a backup delays a database, and a restore leaves its writes out, for at most this time.
pub const LONGEST_CYCLE: Duration = Duration::from_secs(30);

/// This empty file tells a new store from a mistyped prefix, from a mount point without its disk, and from a store that has lost
/// its histories. The first backup deletes it.
pub const CREATED: &str = "notes/created";

/// The last log index and time at which a finished history has confirmed a state.
#[derive(Clone, Copy)]
pub struct End {
    pub index: u64,
    pub confirmed: Time,
}

#[derive(Clone, Copy)]
pub enum Note {
    /// The history gets no more files.
    End(HistoryId, End),
    /// The history has writes that the cluster has lost, so retention must not delete it.
    Kept(HistoryId),
    /// A lone node has found writes in the history that it has lost, and holds its clients until the history is `Kept`.
    Ahead(HistoryId),
    /// Each step of this history of the folder's catalog follows the states of all databases at its index.
    Cycles(HistoryId),
    /// The database had no tables when it got its path, so it needs no history.
    Empty,
    /// The cluster has stored a full copy since the database's last deletion. The note reveals the loss of that cluster's histories.
    Stored(ClusterId),
    /// A backup has recorded a deletion of the database, so its histories may be removed on purpose.
    Deleted,
}

pub fn folder(database: &str) -> String {
    format!("notes/{}", database_folder(Format::V2, database))
}

impl Note {
    pub fn path(self, database: &str) -> String {
        let name = match self {
            Self::End(id, end) => format!("{}_{}_{}.end", id.name(), end.index, end.confirmed.compact()),
            Self::Kept(id) => format!("{}.kept", id.name()),
            Self::Ahead(id) => format!("{}.ahead", id.name()),
            Self::Cycles(id) => format!("{}.cycles", id.name()),
            Self::Empty => "empty".to_owned(),
            Self::Stored(cluster) => format!("{cluster}.stored"),
            Self::Deleted => "deleted".to_owned(),
        };
        format!("{}/{name}", folder(database))
    }

    fn parse(name: &str) -> Option<Self> {
        match name {
            "empty" => return Some(Self::Empty),
            "deleted" => return Some(Self::Deleted),
            _ => {}
        }
        if let Some(cluster) = name.strip_suffix(".stored") {
            return ClusterId::parse(cluster).ok().map(Self::Stored);
        }
        if let Some(history) = name.strip_suffix(".kept") {
            return HistoryId::parse(Format::V2, history).map(Self::Kept);
        }
        if let Some(history) = name.strip_suffix(".ahead") {
            return HistoryId::parse(Format::V2, history).map(Self::Ahead);
        }
        if let Some(history) = name.strip_suffix(".cycles") {
            return HistoryId::parse(Format::V2, history).map(Self::Cycles);
        }
        let (history, rest) = name.strip_suffix(".end")?.split_once('_')?;
        let (index, confirmed) = rest.split_once('_')?;
        let (index, confirmed) = (index.parse().ok()?, Time::from_compact(confirmed)?);
        Some(Self::End(
            HistoryId::parse(Format::V2, history)?,
            End { index, confirmed },
        ))
    }

    pub fn write(self, store: &dyn Store, database: &str) -> Result<()> {
        store.write(&self.path(database), &[])
    }
}

/// All notes of one database.
#[derive(Clone, Default)]
pub struct Notes {
    pub ends: BTreeMap<HistoryId, End>,
    pub kept: Vec<HistoryId>,
    pub ahead: Vec<HistoryId>,
    pub cycles: Vec<HistoryId>,
    pub was_empty: bool,
    pub stored: Vec<ClusterId>,
    was_deleted: bool,
}

impl Notes {
    pub fn load(store: &dyn Store, database: &str) -> Result<Self> {
        let mut notes = Self::default();
        for (name, _) in store.list(&folder(database))?.files {
            match Note::parse(&name) {
                Some(Note::End(id, end)) => notes.ends.extend([(id, end)]),
                Some(Note::Kept(id)) => notes.kept.push(id),
                Some(Note::Ahead(id)) => notes.ahead.push(id),
                Some(Note::Cycles(id)) => notes.cycles.push(id),
                Some(Note::Empty) => notes.was_empty = true,
                Some(Note::Stored(cluster)) => notes.stored.push(cluster),
                Some(Note::Deleted) => notes.was_deleted = true,
                None => {}
            }
        }
        Ok(notes)
    }

    /// Returns true if the notes prove that the database's first history of v2 began after `time`.
    pub fn began_after(&self, time: Time) -> bool {
        self.ends.keys().any(|id| id.sequence == 1) && self.ends.keys().all(|id| id.began > time)
    }

    /// Returns the clusters whose backups of the database the store should have. Before 0.10, only the end of a history left a note.
    pub fn writers(&self) -> BTreeSet<ClusterId> {
        let ended = self.ends.keys().filter(|_| !self.was_deleted).map(|id| id.cluster);
        ended.chain(self.stored.iter().copied()).collect()
    }
}
