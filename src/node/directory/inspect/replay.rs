//! Rebuilds the newest state of a stopped directory's databases from a snapshot and the log after it.

use std::path::Path;

use super::{Directory, content, list, pages};
use crate::engine::store::files::is_checkpoint;
use crate::error::{Error, Result};
use crate::node::directory::reading::Reading::Salvaging;
use crate::node::directory::reading::unless_vanished;
use crate::raft_log::entries::{self, COMMAND};
use crate::raft_log::manifest::Manifest;
use crate::raft_log::survey::log::Log;
use crate::raft_log::survey::snapshots::{Snapshot, State};
use crate::raft_log::{Files, packing};
use crate::store::{Fault, Salvage};

pub(super) struct Replayed {
    /// Versions of the same state, at least one. In file mode an older checkpoint and its log may have a page that is lost in
    /// the newest.
    pub(super) sources: Vec<Salvage>,
    /// The losses that concern all databases.
    pub(super) problems: Vec<String>,
}

pub(super) fn newest_state(dir: &Path, directory: &Directory) -> Result<Replayed> {
    let mut snapshots = content::snapshots(dir, &list(dir)?, Salvaging)?.unwrap_or_default();
    snapshots.retain(|snapshot| snapshot.bytes > 0);
    let log = &directory.log;
    let segments = log.segments.iter().filter(|it| !it.is_unused).map(|it| it.last_index);
    let ends = segments.chain(snapshots.iter().map(|it| it.index));
    let manifest = Manifest::read(&Salvaging.of(dir));
    let end = ends.fold(manifest.end().max(log.end_behind_damage), u64::max);

    // `content::snapshots` verifies only the newest snapshot that is whole. A checkpoint has its own checksums.
    let whole = snapshots.iter().rfind(|it| it.state == State::Whole).map(|it| &it.name);
    let is_verified = |it: &&Snapshot| whole == Some(&it.name) || is_checkpoint(&dir.join(&it.name));
    let (verified, others): (Vec<_>, Vec<_>) = snapshots.iter().rev().partition(is_verified);
    let mut sources: Vec<Salvage> = Vec::new();
    for snapshot in verified.into_iter().map(Some).chain([None]) {
        if sources.iter().all(Salvage::is_in_files) {
            sources.extend(replay(dir, snapshot, log)?);
        }
    }
    let mut reached = sources.iter().map(|it| it.applied().0).max().unwrap_or(0);
    sources.retain(|source| source.applied().0 == reached);

    let mut problems = Vec::new();
    // An older state that is right is worth more than a newer one that may be wrong anywhere, unless it is empty.
    for snapshot in others {
        let is_empty = sources.iter().all(|it| it.databases().is_empty());
        if snapshot.index > reached
            && (is_empty || snapshot.state != State::DamagedContent)
            && let Some(source) = replay(dir, Some(snapshot), log)?
        {
            problems.push(format!(
                "{} is damaged or has lost its checksum, so any page may be wrong and databases may be missing",
                snapshot.name
            ));
            (reached, sources) = (source.applied().0, vec![source]);
        }
    }
    if reached < end {
        problems.push(format!(
            "the writes of log entries {} to {end} are lost; the files show the state before them",
            reached + 1
        ));
        let causes = directory.problems.iter().filter(|it| it.severe);
        problems.extend(causes.map(|it| format!("{} {}", it.file, it.what)));
    } else if let Some(loss) = manifest.loss() {
        problems.push(format!(
            "the manifest {loss}, so writes after log entry {reached} may be lost"
        ));
    } else if let Some(last) = log
        .segments
        .iter()
        .rfind(|it| it.open && (it.damage.is_some() || it.has_unclear_tail) && it.last_index >= reached)
    {
        problems.push(format!(
            "the end of {} is unreadable, so writes after log entry {reached} may be lost",
            last.name
        ));
    }
    Ok(Replayed { sources, problems })
}

/// Applies the log to a snapshot, or to no databases, up to the first entry that is missing or damaged.
fn replay(dir: &Path, snapshot: Option<&Snapshot>, log: &Log) -> Result<Option<Salvage>> {
    let failed = |fault: Fault| Error::internal(format!("reading the log of {}: {fault}", dir.display()));
    let empty = || Salvage::empty().map(Some).map_err(failed);
    let Some(salvage) = snapshot.map_or_else(empty, |snapshot| pages::open(dir, snapshot))? else {
        return Ok(None);
    };
    for segment in log.segments.iter().filter(|it| !it.is_unused && it.entries > 0) {
        // The first entry only lists the members.
        if (salvage.applied().0, segment.first_index) == (0, 2) {
            salvage.apply(1, None).map_err(failed)?;
        }
        if !(segment.first_index.saturating_sub(1)..=segment.last_index).contains(&salvage.applied().0) {
            continue;
        }
        let bytes =
            unless_vanished(Salvaging.of(dir).read(&segment.name).and_then(packing::plain))?.unwrap_or_default();
        for (index, entry) in (segment.first_index..).zip(entries::read(&bytes).0) {
            let (applied, term) = salvage.applied();
            // A crash may have left the log that a leader's snapshot has replaced.
            if (index == applied && entry.term != term) || (index > applied && entry.term < term) {
                return Ok(Some(salvage));
            }
            if index > applied {
                match salvage.apply(entry.term, (entry.kind == COMMAND).then_some(entry.data)) {
                    Ok(()) => {}
                    Err(fault @ Fault::NoMemory) => return Err(failed(fault)),
                    Err(_) => return Ok(Some(salvage)),
                }
            }
        }
    }
    Ok(Some(salvage))
}
