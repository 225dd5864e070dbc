//! Stores deletions ahead of a round that does not fit on the disk, so that deleting files makes room for that round.
//!
//! A power loss may also keep a deletion and lose earlier unsynced writes. It never loses both versions of a file that was
//! renamed or replaced, so those wait for their round.

use std::collections::{BTreeMap, HashMap};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use dqlitepy_base::failure::Result;
use dqlitepy_folder::lock;

use crate::entry::{Entry, Known};
use crate::order::shape;
use crate::replica::Replica;
use crate::room::COLLECTED;
use crate::writer::Writer;

/// How often the search is repeated because names have changed meanwhile.
const MOST_SEARCHES: usize = 32;

/// Returns false if no stored file is deleted. `last_stored` is a time after the last round that has succeeded.
pub(crate) fn store_deletions(replica: &mut Replica, writer: &mut Writer, last_stored: i64) -> Result<bool> {
    let search = |_| {
        let files = deleted_files(replica, last_stored);
        // A file that is renamed during the search may be found under neither name.
        (files.is_empty() || replica.drain().is_empty()).then_some(files)
    };
    let files = (0..MOST_SEARCHES).find_map(search).unwrap_or_default();
    for batch in files.chunks(COLLECTED) {
        // The unstored files may be the only ones with the data of the deleted ones.
        lock(&replica.gate.order.busy).keep_unstored();
        replica.index.position = writer.delete_and_free(batch)?;
        batch.iter().for_each(|(path, _)| replica.index.set(path, None));
        replica.index.save();
    }
    Ok(!files.is_empty())
}

/// Returns the stored files that have lost all of their names, the largest first. Returns none if a path cannot be examined.
fn deleted_files(replica: &mut Replica, last_stored: i64) -> Vec<(PathBuf, Entry)> {
    replica.watcher.rescan();
    let mut paths = replica.watcher.changed.clone();
    if !replica.expand(&mut paths).is_empty() {
        return Vec::new();
    }
    let (mut missing, mut present) = (BTreeMap::new(), HashMap::<u64, Vec<Metadata>>::new());
    for path in paths.into_keys() {
        match replica.root.find(&path) {
            Ok(Some((_, found))) => present.entry(found.ino()).or_default().push(found),
            Ok(None) => missing.extend(replica.index.get(&path).map(|known| (path, known))),
            Err(_) => return Vec::new(),
        }
    }
    let is_deleted = |known: &Known| {
        let mut candidates = present.get(&known.inode).into_iter().flatten();
        known.inode != 0
            && known.entry.content.size > 0
            && replica
                .index
                .with_id(known.entry.content.id)
                .all(|(name, _)| missing.contains_key(name))
            && candidates.all(|found| has_reused_inode(found, known, last_stored))
    };
    let deleted = missing.iter().filter(|(_, known)| is_deleted(known));
    let mut files: Vec<_> = deleted.map(|(path, known)| (path.clone(), known.entry)).collect();
    files.sort_by_key(|(_, entry)| -entry.content.size);
    files
}

/// Returns true if a file with the inode of a stored one is certainly another file.
fn has_reused_inode(found: &Metadata, known: &Known, last_stored: i64) -> bool {
    let born = found.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    let seen = if known.changed == 0 { last_stored } else { known.changed };
    shape(found) != (known.entry.content.size, known.entry.modified)
        && born.is_some_and(|it| it.as_nanos() as i64 > seen)
}
