//! Sets the stored files aside that the first round of this process would destroy on all hosts.
//!
//! The last active host continues with its own folder. While `run` was down, that may have become a partial or an earlier copy,
//! which looks like the program's last changes.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::Result;

use crate::checkpoint::sync_path;
use crate::entry::{Entry, Known};
use crate::order::shape;
use crate::placing::Placing;
use crate::replica::{Fault, Replica};

/// Must follow an update, which leaves the differing paths in the watcher's list.
pub(crate) fn rescue(replica: &mut Replica) -> Result<()> {
    let files = endangered(replica);
    let mut placing = Placing::new(replica, true);
    for (path, entry) in files {
        match placing.copy_aside(&path, &entry) {
            Err(Fault::Cluster(error)) => return Err(error),
            Err(Fault::Local(error)) if error.raw_os_error().is_some() => {
                return Err(placing.replica.failed(&path, &error));
            }
            // The stored content is damaged, so replacing it must stay possible.
            Err(Fault::Local(error)) => log::warn!("{} was not set aside: {error}", placing.replica.display(&path)),
            Ok(copy) => drop(placing.replica.rescued.get_or_insert_default().insert(path, copy)),
        }
    }
    drop(placing);
    let copies = replica.rescued.iter().flatten();
    for path in copies.flat_map(|(_, copy)| copy.ancestors()).collect::<BTreeSet<_>>() {
        replica.proceed()?;
        sync_path(&replica.root, path).map_err(|error| replica.failed(path, &error))?;
    }
    replica.rescued = None;
    Ok(())
}

fn endangered(replica: &Replica) -> Vec<(PathBuf, Entry)> {
    let Some(rescued) = &replica.rescued else {
        return Vec::new();
    };
    let (paths, find) = (replica.watcher.changed.keys(), |path: &Path| {
        replica.root.find(path).ok().flatten()
    });
    let shapes: HashMap<_, _> = paths
        .clone()
        .filter_map(|path| Some((shape(&find(path)?.1), path)))
        .collect();
    let survives = |path: &Path, Known { entry, inode, .. }: Known| {
        let stored = (entry.content.size, entry.modified);
        let is_at = |path: &Path| {
            find(path).is_some_and(|(place, found)| replica.holds(path, &place, &found, &entry).unwrap_or(false))
        };
        // A copy of a large store after each kill would delay the program's start.
        let is_continued = find(path).is_some_and(|(place, found)| {
            let (size, modified) = shape(&found);
            (replica.index.is_intact && found.ino() == inode && size >= stored.0 && modified >= stored.1)
                || replica.belongs_to_database(path, &place, &found)
        });
        stored.0 == 0 || is_continued || is_at(path) || shapes.get(&stored).is_some_and(|moved| is_at(moved))
    };
    paths
        .filter_map(|path| Some((path, replica.index.get(path)?)))
        .filter(|(path, known)| !rescued.contains_key(*path) && !survives(path, *known))
        .map(|(path, known)| (path.clone(), known.entry))
        .collect()
}
