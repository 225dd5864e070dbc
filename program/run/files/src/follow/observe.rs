//! Finds out what `decide` needs to know about the folder and about a path. Changes nothing.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_folder::lock;

use crate::fate::{Fact, Occasion, Standing, Verdict, decide};
use crate::file::entry::{SECOND, changed};
use crate::file::kinds::is_sqlite;
use crate::file::tree::{Place, parents};
use crate::local::replica::Replica;
use crate::ordering::busy::{ATTRIBUTES, ORDERED, WATCHED};
use crate::ordering::order::shape;

/// What is at a path.
pub(super) type Local<'a> = Option<(&'a Place, &'a Metadata)>;

/// Returns the standing of a folder whose history the cluster continues. `writer` is the claim of the last active host.
pub(super) fn standing(replica: &Replica, writer: i64) -> Standing {
    let index = &replica.index;
    let is_file = |path: &Path| !replica.selection.excludes(path) && matches!(replica.find(path), Ok(Some(_)));
    // A folder without any of its files was rather emptied by an operator, who expects them back. A missing volume is no
    // deletion either.
    let is_present = || {
        let names = replica.root.list(Path::new("")).unwrap_or_default();
        replica.count_volumes() >= index.volumes && names.iter().any(|(name, _)| is_file(name))
    };
    let has_all_synced_writes = || {
        let busy = lock(&replica.gate.order.busy);
        let (is_noted, cluster) = (busy.may_discard && !busy.may_have(WATCHED), busy.cluster);
        drop(busy);
        is_noted && index.writer != 0 && cluster != 0 && cluster == replica.cluster()
    };
    match index.writer == writer {
        true if index.is_intact && is_present() => Standing::Continues,
        true if index.has_booted => Standing::Rebooted,
        true => Standing::Stopped,
        // A power loss may have kept the bytes of an edit, and lost its ctime.
        false if !index.has_booted && has_all_synced_writes() => Standing::Replaced,
        false => Standing::Follows,
    }
}

pub(super) fn fate(
    replica: &Replica,
    standing: Standing,
    occasion: Occasion,
    path: &Path,
    local: Local<'_>,
) -> io::Result<Verdict> {
    let verdict = decide(standing, occasion, |fact| is(replica, path, local, fact))?;
    log::trace!(
        "{}: {verdict:?} for {standing:?} and {occasion:?}",
        replica.display(path)
    );
    Ok(verdict)
}

fn is(replica: &Replica, path: &Path, local: Local<'_>, fact: Fact) -> io::Result<bool> {
    let (index, busy) = (&replica.index, || lock(&replica.gate.order.busy));
    let is_busy = |key| busy().may_have(key);
    Ok(match (fact, index.get(path), local) {
        (Fact::Indexed, known, _) => known.is_some(),
        (Fact::Ordered, ..) => replica.is_ordered(),
        (_, _, None) | (Fact::EqualsIndexed | Fact::Grown | Fact::LeftByMount, None, _) => false,
        (Fact::Directory, _, Some((_, found))) => found.is_dir(),
        (Fact::EqualsIndexed, Some(known), Some((place, found))) => replica.holds(path, place, found, &known.entry)?,
        (Fact::Grown, Some(known), Some((_, found))) => {
            let (size, modified) = shape(found);
            found.ino() == known.inode && size >= known.entry.content.size && modified >= known.entry.modified
        }
        (Fact::LeftByMount, Some(known), Some((place, found))) => {
            let is_as_left = found.is_file() && found.ino() == known.inode && busy().is_as_left(found);
            // A file that is about to be imported may have been synced to this disk only.
            is_as_left && !is_sqlite(place, found)
        }
        (Fact::Unflushed, None, _) => is_busy(ORDERED),
        (Fact::Unflushed, Some(known), Some((place, found))) => {
            index.is_unflushed(path)
                || is_busy(known.inode)
                || parents(path).any(|above| index.get(above).is_some_and(|it| is_busy(it.inode)))
                || (is_busy(ATTRIBUTES) && replica.holds(path, place, found, &known.entry).unwrap_or(true))
        }
        (Fact::OfDatabase, _, Some((place, found))) => replica.belongs_to_database(path, place, found),
        (Fact::Needed, known, Some((place, found))) => {
            // This host may have written a stored WAL before its database arrived, and became one with it.
            let is_stored_companion = || known.is_some_and(|it| it.is_unchanged(found)) && replica.is_companion(path);
            replica.selection.leads_to_private(path)
                || (replica.belongs_to_database(path, place, found) && !is_stored_companion())
        }
    })
}

/// Returns true if somebody else has changed a file since the boot. Placing a file changes the times of its directory, and the
/// ctime of its other names.
pub(super) fn is_recent(replica: &Replica, found: &Metadata, boot: i64) -> bool {
    changed(found) > boot && (changed(found) < replica.started || shape(found).1 > boot)
}

pub(super) fn boot_time() -> i64 {
    let status = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let seconds = status
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.parse::<i64>().ok());
    seconds.unwrap_or(i64::MAX).saturating_mul(SECOND)
}
