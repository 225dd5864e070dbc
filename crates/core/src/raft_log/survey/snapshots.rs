//! Reads snapshots: one file has the databases, and a file that ends in .meta has the members. [C src/raft/uv_snapshot.c]

use std::io;

use super::{Member, configuration};
use crate::raft_log::crc::checksum;
use crate::raft_log::disk::{Files, if_found};
use crate::raft_log::entries::{FORMAT, word};
use crate::raft_log::names;
use crate::raft_log::trailer::{self, Content, Trailer};

#[derive(Clone, Debug)]
pub struct Snapshot {
    pub name: String,
    pub term: u64,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    pub bytes: u64,
    pub members: Vec<Member>,
    /// The members in raft's encoding, and the index of the entry that has named them.
    pub configuration: Vec<u8>,
    pub configuration_index: u64,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No damage was found. If a newer snapshot is intact, only this snapshot's .meta file was verified, because the engine loads
    /// the databases from the newer snapshot.
    Whole,
    /// The snapshot's main file, which holds the databases, is missing or empty.
    NoContent,
    NoMeta,
    EmptyMeta,
    DamagedMeta,
    DamagedContent,
    /// The snapshot was written in file storage mode, but the page file that holds its data is missing or empty.
    NoPages,
    /// The snapshot is intact, but the page file lacks blocks that it refers to.
    WrongPages,
}

impl Snapshot {
    pub fn meta(&self) -> String {
        names::meta(&self.name)
    }

    /// Returns true if both the data file and the .meta file exist. Otherwise dqlite ignores the snapshot.
    pub fn is_listed(&self) -> bool {
        !matches!(self.state, State::NoContent | State::NoMeta)
    }
}

/// Returns all snapshots, including incomplete ones, oldest first. `judge` verifies the databases in the named file against the
/// checksum, if there is one.
pub fn read(
    files: &dyn Files,
    names: &[String],
    judge: impl Fn(&str, Option<Content>) -> io::Result<State>,
) -> io::Result<Vec<Snapshot>> {
    let mut snapshots: Vec<Snapshot> = Vec::new();
    for ((term, index, _), name) in names::snapshots(names).into_iter().rev() {
        let is_replaced = snapshots.iter().any(|newer| newer.state == State::Whole);
        let bytes = if_found(files.size(name))?.unwrap_or(0);
        let meta = match if_found(files.read(&names::meta(name))) {
            // No start needs this file, so it only counts as damaged.
            Err(_) if is_replaced => Some(vec![0]),
            read => read?,
        };
        let (configuration_index, encoded) = meta.as_deref().and_then(configuration_in).unwrap_or_default();
        let members = configuration(&encoded);
        let trailer = trailer::read(meta.as_deref().unwrap_or_default(), term, index);
        let expected = match trailer {
            Trailer::Whole(content) => Some(content),
            _ => None,
        };
        let state = match meta {
            _ if bytes == 0 => State::NoContent,
            None => State::NoMeta,
            Some(meta) if meta.is_empty() => State::EmptyMeta,
            _ if members.is_none() || trailer == Trailer::Damaged => State::DamagedMeta,
            _ if is_replaced => State::Whole,
            _ => judge(name, expected)?,
        };
        snapshots.push(Snapshot {
            name: name.to_owned(),
            term,
            index,
            bytes,
            members: members.unwrap_or_default(),
            configuration: encoded,
            configuration_index,
            state,
        });
    }
    snapshots.reverse();
    Ok(snapshots)
}

/// Returns true if `meta` is intact, and nothing in it belongs to another term or index.
pub fn is_meta_of(meta: &[u8], term: u64, index: u64) -> bool {
    configuration_in(meta).is_some_and(|(named_at, _)| named_at <= index)
        && trailer::read(meta, term, index) != Trailer::Damaged
}

/// Returns a .meta file's configuration and its index, or None after damage. The file has four 64-bit words (format version, 32-bit
/// checksum, configuration index, configuration size), followed by the raft configuration.
fn configuration_in(meta: &[u8]) -> Option<(u64, Vec<u8>)> {
    let size = usize::try_from(word(meta, 24)?).ok()?;
    let described = meta.get(16..32_usize.checked_add(size)?)?;
    let whole = word(meta, 0)? == FORMAT && word(meta, 8)? & 0xffff_ffff == u64::from(checksum(described, 0));
    word(described, 0)
        .filter(|_| whole)
        .map(|index| (index, described[16..].to_vec()))
}
