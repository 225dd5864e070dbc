//! Makes the folder of the active host complete again after a volume has come or gone.

use std::io;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::Result;

use crate::fate::Standing;
use crate::file::entry::{Entry, Known};
use crate::file::volumes::fingerprint;
use crate::follow::mirror::{Copies, keep_copies};
use crate::follow::placing::Placing;
use crate::local::replica::{Fault, Replica};

/// How often the files are compared if the mount table keeps changing meanwhile.
const MOST_PASSES: usize = 8;

/// Fetches the stored files that are missing at the switched paths, and sets those aside that the next round will replace or
/// delete there. After that, each difference counts as the program's change again.
pub(crate) fn settle(replica: &mut Replica, copies: &mut Copies) -> Result<()> {
    if !replica.switched.is_empty() {
        let kept = compare_calmly(replica).and_then(|mut endangered| {
            endangered.retain(|(path, entry)| entry.content.size != 0 && !copies.contains_key(path));
            keep_copies(replica, endangered, copies)
        });
        replica.end_snapshot();
        kept?;
        replica.switched.clear();
    }
    replica.index.volumes = fingerprint(&replica.volumes);
    replica.index.save();
    Ok(())
}

/// Repeats `compare` after a change of the mount table, because it may have seen a volume that has gone since.
fn compare_calmly(replica: &mut Replica) -> Result<Vec<(PathBuf, Entry)>> {
    for _ in 1..MOST_PASSES {
        let endangered = compare(replica)?;
        if !*replica.gate.volumes.has_changed() {
            return Ok(endangered);
        }
        replica.drain();
    }
    compare(replica)
}

/// Fetches the missing entries, and returns those that the folder still lacks.
fn compare(replica: &mut Replica) -> Result<Vec<(PathBuf, Entry)>> {
    // The missing paths are listed first, so that a deletion during a long download is not undone. A mount point itself is
    // missing only if somebody has removed it.
    let is_missing = |path: &Path| !replica.switched.contains(path) && matches!(replica.root.find(path), Ok(None));
    let stored = replica.switched.iter().flat_map(|point| replica.index.tree(point));
    let stored = Vec::from_iter(stored.map(|(path, entry)| (is_missing(&path), path, entry)));
    let (mut placing, mut endangered, mut fetched) = (Placing::new(replica, Standing::Stopped), Vec::new(), 0);
    for (is_missing, path, entry) in stored {
        placing.replica.proceed()?;
        let is_safe = match is_missing {
            true => placing.fill_in(&path, &entry),
            false => recognize(placing.replica, &path, entry).map_err(Fault::Local),
        };
        match is_safe {
            Ok(true) => fetched += usize::from(is_missing),
            Err(Fault::Cluster(error)) => return Err(error),
            // Other errors mean a damaged stored content, which `keep_copies` reports.
            Err(Fault::Local(error)) if error.raw_os_error().is_some() => {
                return Err(placing.replica.failed(&path, &error));
            }
            _ => endangered.push((path.to_path_buf(), entry)),
        }
    }
    drop(placing);
    if fetched > 0 {
        let points = Vec::from_iter(replica.switched.iter().map(|it| replica.display(it))).join(", ");
        log::warn!(
            "a volume was mounted or unmounted at {points}, so {fetched} stored paths were missing and have been fetched"
        );
    }
    Ok(endangered)
}

/// Returns whether the local file has the stored content. The index then learns its inode, so that no round sends it again.
fn recognize(replica: &mut Replica, path: &Path, entry: Entry) -> io::Result<bool> {
    let Some((place, found)) = replica.root.find(path)? else {
        return Ok(false);
    };
    let mut known = Known::before_reading(&found);
    if !replica.holds(path, &place, &found, &entry)? {
        return Ok(false);
    }
    // The next round has to store other attributes.
    if Entry::of(&found, entry.content) != entry {
        known.changed = 0;
    }
    replica.index.set(path, Some(Known { entry, ..known }));
    Ok(true)
}
