//! Chooses what to keep from a damaged directory: the newest intact snapshot, and the log entries that follow it without a gap.

use crate::raft_log::manifest::{MANIFEST, Manifest};
use crate::raft_log::survey::damage::{self, overlapped};
use crate::raft_log::survey::log::Segment;
use crate::raft_log::survey::snapshots::{Snapshot, State};

/// A repair plan: the file changes that let dqlite load the snapshots and the log again.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    /// The files to rename so that dqlite ignores them. Some may not exist. A start begins with the last.
    pub(crate) aside: Vec<String>,
    pub(crate) prefixes: Vec<Prefix>,
    /// The index of the last entry that is kept.
    pub(crate) reach: u64,
    /// The highest log index that the node is known to have stored before the damage, or 0 if the files are undamaged.
    pub(crate) known_end: u64,
    /// Whether entries that the node had stored may be missing after the repair.
    pub(crate) is_lossy: bool,
    /// Whether the record of the log's end is lost, so that the log may as well be whole.
    pub(crate) has_unknown_end: bool,
    /// Whether the repair drops the last write, which a crash has probably interrupted.
    pub(crate) drops_unclear_write: bool,
    /// Whether there are snapshots and none of them is kept.
    pub(crate) drops_all_snapshots: bool,
    /// Whether segments hold different entries at the same index. None of the conflicting segments is kept.
    pub(crate) has_two_histories: bool,
}

/// The readable prefix of a damaged segment. The repair keeps it as a closed segment.
#[derive(Debug)]
pub(crate) struct Prefix {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) size: usize,
}

pub(super) fn plan(snapshots: &[Snapshot], segments: &[Segment], manifest: &Manifest) -> Salvage {
    let used = segments.iter().filter(|segment| !segment.is_unused);
    // Closed segments hold the same entries as these open ones.
    let (copies, segments): (Vec<&Segment>, Vec<&Segment>) = used.partition(|segment| segment.open && segment.is_copy);
    let mut salvage = Salvage {
        aside: copies.iter().map(|segment| segment.name.clone()).collect(),
        is_lossy: manifest.loss().is_some(),
        has_unknown_end: manifest.loss().is_some(),
        ..Salvage::default()
    };
    let is_sound = !damage::data(snapshots, &segments, manifest)
        .iter()
        .any(|problem| problem.severe && problem.file != MANIFEST);
    if is_sound {
        let listed = snapshots.iter().filter(|it| it.is_listed()).map(|it| it.index);
        salvage.reach = listed.chain(segments.iter().map(|it| it.last_index)).max().unwrap_or(0);
        return salvage;
    }
    // Such a snapshot may come from another cluster, and so may the older ones.
    let listed = snapshots.iter().rfind(|snapshot| snapshot.is_listed());
    let is_contradicted = listed.is_some_and(|newest| damage::is_contradicted(newest.index, &segments, manifest));
    let is_usable = |snapshot: &Snapshot| snapshot.state == State::Whole && !is_contradicted;
    let broken = snapshots.iter().filter(|snapshot| !is_usable(snapshot));
    salvage
        .aside
        .extend(broken.flat_map(|snapshot| [snapshot.name.clone(), snapshot.meta()]));
    let base = snapshots.iter().rposition(is_usable);
    salvage.drops_all_snapshots = base.is_none() && !snapshots.is_empty();
    salvage.reach = base.map_or(0, |base| snapshots[base].index);
    if has_two_histories(salvage.reach, &segments) || is_contradicted {
        // The log and the newest snapshot are the evidence against all snapshots, so a crash must not leave one without them.
        salvage.aside.reverse();
        salvage
            .aside
            .splice(..0, segments.iter().map(|segment| segment.name.clone()));
        (salvage.is_lossy, salvage.has_two_histories) = (true, true);
        return salvage;
    }
    let end = segments.iter().map(|segment| segment.last_index).max().unwrap_or(0);
    // An open segment without a stored index is numbered by the segments before it. If the log then ends before a snapshot,
    // one of them is missing.
    let newest = snapshots.iter().rfind(|snapshot| snapshot.bytes > 0);
    salvage.keep_log(&segments, newest.is_none_or(|newest| end >= newest.index));
    let newer = snapshots[base.map_or(0, |base| base + 1)..].iter();
    salvage.known_end = newer
        .map(|snapshot| snapshot.index)
        .fold(end.max(manifest.end()), u64::max);
    salvage.is_lossy |= salvage.reach < salvage.known_end || salvage.reach == 0;
    salvage
}

impl Salvage {
    /// Plans which log segments to keep: those that continue the log from index `self.reach` without a gap. Advances `self.reach`
    /// past them. Adds the unusable segments to `self.aside`, the list of files to rename.
    ///
    /// If an open segment does not store its first index, that index is inferred from the preceding segments. Pass false for
    /// `is_numbered` if a preceding segment may be missing. The inferred indexes are then not trusted.
    fn keep_log(&mut self, segments: &[&Segment], mut is_numbered: bool) {
        let covered = self.reach;
        for segment in segments {
            let first = segment.first_index;
            let last = (first + segment.entries).saturating_sub(1);
            let is_intact = !segment.open && segment.damage.is_none();
            let follows = (1..=self.reach + 1).contains(&first)
                && last > self.reach
                && (self.reach > 0 || segment.begins_with_members);
            let is_kept = match segment.expected_index {
                Some(_) => follows && first == self.reach + 1,
                None => follows && (is_numbered || !segment.open),
            };
            if is_kept {
                self.reach = last;
            }
            if !is_intact || (!is_kept && last > covered) {
                self.aside.push(segment.name.clone());
            }
            if is_kept && !is_intact {
                self.prefixes.push(Prefix {
                    from: segment.name.clone(),
                    to: format!("{first:016}-{last:016}"),
                    size: segment.readable,
                });
            }
            is_numbered &= !segment.open || segment.damage.is_none();
            self.is_lossy |= segment.open && !is_numbered;
            self.drops_unclear_write |= segment.has_unclear_tail;
        }
    }
}

/// Returns true if a log segment begins at an index that earlier files already cover, so that the files hold conflicting
/// histories. `covered` is the snapshot's last index.
fn has_two_histories(covered: u64, segments: &[&Segment]) -> bool {
    segments.iter().enumerate().any(|(at, segment)| {
        let expected = segment
            .expected_index
            .or_else(|| overlapped(Some(covered), segments, at));
        expected.is_some_and(|expected| segment.first_index < expected)
    })
}
