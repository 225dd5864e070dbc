//! Finds out what `decide` needs to know about the folder and about a path. Changes nothing.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_folder::lock;

use crate::fate::evidence::{self, FolderSign, Sign};
use crate::fate::{Occasion, Standing, Verdict, decide};
use crate::file::entry::{Known, SECOND, changed};
use crate::file::kinds::is_sqlite;
use crate::file::tree::{Place, parents};
use crate::local::replica::{Replica, begins_with};
use crate::ordering::busy::{ATTRIBUTES, ORDERED, WATCHED};
use crate::ordering::order::shape;

/// What is at a path.
pub(super) type Local<'a> = Option<(&'a Place, &'a Metadata)>;

/// Returns the standing of a folder whose history the cluster continues. `writer` is the claim of the last active host.
pub(super) fn standing(replica: &Replica, writer: i64) -> Standing {
    let index = &replica.index;
    let is_file = |path: &Path| !replica.selection.excludes(path) && matches!(replica.find(path), Ok(Some(_)));
    evidence::standing(|sign| match sign {
        FolderSign::WasLastActive => index.writer == writer,
        FolderSign::IsIntact => index.is_intact,
        FolderSign::HasBooted => index.has_booted,
        FolderSign::IsPresent => {
            let names = replica.root.list(Path::new("")).unwrap_or_default();
            !replica.mounts.are_others && names.iter().any(|(name, _)| is_file(name))
        }
        FolderSign::WasStoring => {
            let busy = lock(&replica.gate.order.busy);
            busy.may_discard && !busy.may_have(WATCHED)
        }
        FolderSign::WasActiveHere => {
            let cluster = lock(&replica.gate.order.busy).cluster;
            index.writer != 0 && cluster != 0 && cluster == replica.cluster()
        }
    })
}

pub(super) fn fate(
    replica: &Replica,
    standing: Standing,
    occasion: Occasion,
    path: &Path,
    local: Local<'_>,
) -> io::Result<Verdict> {
    let verdict = decide(standing, occasion, |fact| {
        evidence::is(fact, |sign| sees(replica, path, local, sign))
    })?;
    log::trace!(
        "{}: {verdict:?} for {standing:?} and {occasion:?}",
        replica.display(path)
    );
    Ok(verdict)
}

fn sees(replica: &Replica, path: &Path, local: Local<'_>, sign: Sign) -> io::Result<bool> {
    use Sign::*;
    let (index, busy) = (&replica.index, || lock(&replica.gate.order.busy));
    let is_busy = |key| busy().may_have(key);
    Ok(match (sign, index.get(path), local) {
        (HasEntry, known, _) => known.is_some(),
        (Exists, ..) => local.is_some(),
        (MountOrders, ..) => replica.is_ordered(),
        (WasMounted, ..) => is_busy(ORDERED),
        (AttributesWereBusy, ..) => is_busy(ATTRIBUTES),
        (LeadsToNode, ..) => replica.selection.leads_to_private(path),
        (_, _, None) => false,
        (IsDirectory, _, Some((_, found))) => found.is_dir(),
        (HasSqliteHeader, _, Some((place, found))) => is_sqlite(place, found),
        (BelongsToDatabase, _, Some((place, found))) => replica.belongs_to_database(path, place, found),
        (_, None, _) => false,
        (HasIndexedContent, Some(known), Some((place, found))) => replica.holds(path, place, found, &known.entry)?,
        (BeginsWithIndexedContent, Some(Known { entry, .. }), Some((place, found))) => {
            let is_longer = found.is_file() && entry.has_kind_of(found) && shape(found).0 > entry.content.size;
            is_longer && begins_with(place, found, &entry.content)?
        }
        (HasMountsCtime, Some(known), Some((_, found))) => {
            found.is_file() && found.ino() == known.inode && busy().is_as_left(found)
        }
        (WasBusy, Some(known), _) => {
            index.is_unflushed(path)
                || is_busy(known.inode)
                || parents(path).any(|above| index.get(above).is_some_and(|it| is_busy(it.inode)))
        }
        (IsStoredCompanion, Some(known), Some((_, found))) => known.is_unchanged(found) && replica.is_companion(path),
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
