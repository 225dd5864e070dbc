//! Finds the snapshots and log segments with which a node must not start.

use super::log::Segment;
use super::snapshots::{Snapshot, State};
use super::{Problem, Subject};
use crate::raft_log::manifest::{MANIFEST, Manifest};
use crate::raft_log::names::{self, PAGES};

/// Returns the problems found in the snapshots and log segments. A problem is severe only if the node needs the file to start.
pub fn data(snapshots: &[Snapshot], segments: &[&Segment], manifest: &Manifest) -> Vec<Problem> {
    let listed: Vec<&Snapshot> = snapshots.iter().filter(|snapshot| snapshot.is_listed()).collect();
    let newest = listed.last().map(|newest| newest.index);
    let mut problems = of_snapshots(snapshots, &listed, segments);
    problems.extend(of_log(newest, segments));
    if let Some(snapshot) = listed.last().filter(|it| is_contradicted(it.index, segments, manifest)) {
        let what = "contradicts the log; the directory mixes files of different times";
        problems.push(Problem::damage(&snapshot.name, what));
    }
    let reach = segments
        .iter()
        .map(|segment| segment.last_index)
        .chain(newest)
        .max()
        .unwrap_or(0);
    if reach < manifest.end() {
        let missing = of_end(reach, segments, manifest);
        if !problems
            .iter()
            .any(|problem| problem.severe && problem.file == missing.file)
        {
            problems.push(missing);
        }
    } else if let Some(last) = segments
        .last()
        .filter(|last| last.has_unclear_tail && last.damage.is_none())
    {
        let what = "ends in an unreadable write, which a crash has probably interrupted; the next start drops it";
        problems.push(Problem::note(&last.name, what, ""));
    }
    problems.extend(of_manifest(manifest).map(|it| it.about(Subject::Manifest)));
    problems
}

/// Returns a problem if the manifest's record of the log's end is lost, or if an earlier release has omitted the manifest.
pub fn of_manifest(manifest: &Manifest) -> Option<Problem> {
    const RESULT: &str = "so nothing shows whether the log still has its newest writes";
    if manifest.is_omitted() {
        let what = format!("is missing, as a release before 0.9 leaves it after a repair or on a full disk, {RESULT}");
        return Some(Problem::note(
            MANIFEST,
            &what,
            "If neither has happened, check that those writes are there",
        ));
    }
    manifest
        .loss()
        .map(|loss| Problem::damage(MANIFEST, &format!("{loss}, {RESULT}")))
}

/// Returns true if the recorded log goes beyond the newest snapshot, whose index is `snapshot`, and has another term there. No
/// crash leaves this, because the manifest forgets a log before the leader's snapshot replaces it.
pub fn is_contradicted(snapshot: u64, segments: &[&Segment], manifest: &Manifest) -> bool {
    let mut read = segments.iter().skip(unread(Some(snapshot), segments));
    snapshot < manifest.end() && read.any(|segment| segment.contradicts_snapshot)
}

/// Describes a truncated log as a `Problem`. The log ends at index `reach`, but the file `manifest` records that it had later
/// entries.
fn of_end(reach: u64, segments: &[&Segment], manifest: &Manifest) -> Problem {
    let lost = format!("entries {} to {} are missing", reach + 1, manifest.end());
    let exists = |name: &str| segments.iter().any(|segment| segment.name == name);
    match manifest.segment_of(reach + 1) {
        Some((_, Some(open))) if exists(&open) => Problem::damage(&open, &format!("is damaged or outdated: {lost}")),
        Some((closed, Some(open))) => Problem::damage(&closed, &format!("(or {open}) is missing or empty: {lost}")),
        Some((closed, None)) => Problem::damage(&closed, &format!("is missing: {lost}")),
        None => Problem::damage("snapshot-*", &format!("or a log segment is missing: {lost}")),
    }
}

fn of_snapshots(snapshots: &[Snapshot], listed: &[&Snapshot], segments: &[&Segment]) -> Vec<Problem> {
    // How far the newest snapshot and the closed segments reach without a gap, and whether the log continues behind that.
    let (mut reach, mut continues) = (listed.last().map_or(0, |newest| newest.index), false);
    for segment in segments {
        continues |= segment.open || segment.first_index > reach + 1;
        if !continues {
            reach = reach.max(segment.last_index);
        }
    }
    let problem = |snapshot: &Snapshot| {
        let is_newest = listed.last().is_some_and(|newest| newest.name == snapshot.name);
        let is_newer = listed.last().is_none_or(|newest| snapshot.index > newest.index);
        let (severe, file, what) = match snapshot.state {
            State::Whole => return None,
            // The .meta file is written first.
            State::NoContent => (
                snapshot.index > reach && continues,
                snapshot.name.clone(),
                "is missing or empty",
            ),
            State::NoMeta | State::EmptyMeta => (is_newest || is_newer, snapshot.meta(), "is missing or empty"),
            State::DamagedMeta => (is_newest, snapshot.meta(), "is damaged; it lists the members"),
            // The note would say that the node does not need the page file.
            State::NoPages | State::WrongPages if !is_newest => return None,
            State::WrongPages => (
                true,
                PAGES.to_owned(),
                "is cut off, damaged or older than the snapshot; it holds the databases",
            ),
            State::NoPages => (
                is_newest,
                PAGES.to_owned(),
                "is missing or empty; it holds the databases",
            ),
            State::DamagedContent => (is_newest, snapshot.name.clone(), "is damaged; it holds the databases"),
        };
        Some(Problem {
            is_partial_snapshot: matches!(snapshot.state, State::NoContent | State::NoMeta | State::EmptyMeta),
            ..Problem::damage(&file, what).needed_if(severe)
        })
    };
    snapshots.iter().filter_map(problem).collect()
}

/// Returns the index at which the closed log segment `segments[at]` should begin, if it overlaps the previous segment. Otherwise
/// returns None.
///
/// `snapshot` is the last log index in the snapshot, if there is one. The overlap is ignored if the segment begins at or before
/// `snapshot + 1`, because the engine then skips the previous segment. Two segments with the same first index always count as
/// overlapping.
pub fn overlapped(snapshot: Option<u64>, segments: &[&Segment], at: usize) -> Option<u64> {
    let (before, segment) = (segments.get(at.checked_sub(1)?)?, segments.get(at)?);
    let first = segment.first_index;
    let is_noticed = first == before.first_index || snapshot.is_none_or(|index| first > index + 1);
    (!segment.open && first <= before.last_index && is_noticed).then_some(before.last_index + 1)
}

/// Returns how many of the first segments a start does without. With a snapshot, it uses only those behind the last gap, and none
/// if all end before the snapshot.
pub fn unread(snapshot: Option<u64>, segments: &[&Segment]) -> usize {
    let closed = segments.iter().take_while(|segment| !segment.open).count();
    let is_gap = |at: usize| segments[at - 1].last_index + 1 != segments[at].first_index;
    match (snapshot, segments.last()) {
        (Some(index), Some(last)) if !last.open && last.last_index < index => closed,
        (Some(_), _) => (1..closed).rfind(|at| is_gap(*at)).unwrap_or(0),
        (None, _) => 0,
    }
}

/// Returns the problems of the log. `snapshot` is the index of the newest snapshot.
fn of_log(snapshot: Option<u64>, segments: &[&Segment]) -> Vec<Problem> {
    let closed = segments.iter().take_while(|segment| !segment.open).count();
    let unread = unread(snapshot, segments);
    let mut problems = Vec::new();
    let mut reach = snapshot.unwrap_or(0);
    for (at, segment) in segments.iter().enumerate() {
        if let Some(what) = &segment.damage {
            problems.push(Problem::damage(&segment.name, what).needed_if(at >= unread));
        }
        let first = segment.first_index;
        let is_behind_gap = !segment.open && at >= unread && first > reach + 1;
        let expected = segment.expected_index.or(is_behind_gap.then_some(reach + 1));
        if let Some(expected) = expected.or_else(|| overlapped(snapshot, segments, at)) {
            let what = if first > expected {
                let name = names::closed(expected, first - 1);
                format!(
                    "follows a gap: entries {expected} to {} are missing before it ({name})",
                    first - 1
                )
            } else {
                format!("begins with entry {first}, not {expected}; the directory mixes files of different times")
            };
            problems.push(Problem::damage(&segment.name, &what));
        }
        if !segment.open {
            reach = reach.max(segment.last_index);
        }
    }
    let (Some(first), Some(last)) = (segments.get(unread), segments.last()) else {
        return problems;
    };
    let is_incomplete = match snapshot {
        Some(index) => last.last_index < index,
        None => first.entries > 0 && !first.begins_with_members,
    };
    if is_incomplete && !problems.iter().any(|problem| problem.severe) {
        let segment = segments.get(closed).unwrap_or(first);
        let gap = segments[..closed].last().zip(snapshot);
        let name = gap.map(|(before, index)| format!(" ({}, or more)", names::closed(before.last_index + 1, index)));
        let what = format!(
            "follows a gap: entries are missing before it{}",
            name.unwrap_or_default()
        );
        problems.push(Problem::damage(&segment.name, &what));
    }
    problems
}
