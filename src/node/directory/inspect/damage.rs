//! Tells which files of raft keep a node from starting, or make its start set data aside.
//!
//! The rules are those of a start: vendor/glue/storage/damaged_files.c and [C src/raft/uv.c]. shell/tests/test_doctor.py compares
//! the two.

use std::path::Path;

use super::log::Segment;
use super::snapshots::{Snapshot, State};
use super::{Problem, word};

pub(super) const VOTES: [&str; 2] = ["metadata1", "metadata2"];

/// The term and the vote. They are written to two files in turn, and the one with the higher version counts.
#[derive(Default)]
pub(super) struct Votes {
    pub(crate) term: u64,
    pub(super) voted_for: u64,
    pub(super) problems: Vec<Problem>,
}

pub(crate) fn votes(dir: &Path, has_log: bool) -> Votes {
    const SIZE: usize = 32;
    let mut problems = Vec::new();
    let (mut whole, mut lacking) = (Vec::new(), Vec::new());
    for name in VOTES {
        match std::fs::read(dir.join(name)) {
            Ok(bytes) if bytes.len() >= SIZE => {
                let [format, version, term, vote] = [0, 8, 16, 24].map(|at| word(&bytes, at).unwrap_or(0));
                if bytes.len() > SIZE || format != 1 || version == 0 || whole.iter().any(|(it, _, _)| *it == version) {
                    problems.push(Problem::damage(name, "is damaged; it holds the node's term and vote"));
                } else {
                    whole.push((version, term, vote));
                }
            }
            read => lacking.push((name, read.is_ok())),
        }
    }
    let (version, term, voted_for) = whole.into_iter().max().unwrap_or_default();
    for (name, exists) in lacking {
        // A copy without both files is in order, and so is a crash in the first write to one of them.
        if version > 1 || (version == 0 && has_log && exists) {
            let what = "is missing or cut off; it may have held the node's last vote";
            problems.push(Problem::damage(name, what));
        }
    }
    Votes {
        term,
        voted_for,
        problems,
    }
}

/// Returns the problems of the snapshots and of the log. Those of files that a start does not need are not severe.
pub(crate) fn data(snapshots: &[Snapshot], segments: &[Segment]) -> Vec<Problem> {
    let listed: Vec<&Snapshot> = snapshots.iter().filter(|snapshot| snapshot.is_listed()).collect();
    let segments: Vec<&Segment> = segments.iter().filter(|segment| !segment.is_unused).collect();
    let mut problems = of_snapshots(snapshots, &listed, &segments);
    problems.extend(of_log(listed.last().map(|newest| newest.index), &segments));
    problems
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
        // The node keeps two snapshots, and removes the .meta file of an older one first.
        let is_kept = listed
            .iter()
            .nth_back(1)
            .is_none_or(|second| snapshot.index > second.index);
        let (severe, file, what) = match snapshot.state {
            State::Whole => return None,
            // The .meta file is written first.
            State::NoContent => (
                snapshot.index > reach && continues,
                snapshot.name.clone(),
                "is missing or empty",
            ),
            State::NoMeta | State::EmptyMeta => (is_kept, snapshot.meta(), "is missing or empty"),
            State::DamagedMeta => (is_newest, snapshot.meta(), "is damaged; it lists the members"),
            State::DamagedContent => (is_newest, snapshot.name.clone(), "is damaged; it holds the databases"),
        };
        Some(Problem::damage(&file, what).needed_if(severe))
    };
    snapshots.iter().filter_map(problem).collect()
}

/// Returns the index with which a closed segment should begin, if it overlaps the previous one. An overlap does not count if a
/// start skips the previous segment because the snapshot reaches this one.
pub(super) fn overlapped(snapshot: Option<u64>, segments: &[&Segment], at: usize) -> Option<u64> {
    let (before, segment) = (segments.get(at.checked_sub(1)?)?, segments.get(at)?);
    let first = segment.first_index;
    let is_noticed = first == before.first_index || snapshot.is_none_or(|index| first > index + 1);
    (!segment.open && first <= before.last_index && is_noticed).then_some(before.last_index + 1)
}

/// `snapshot` is the last entry of the newest snapshot.
fn of_log(snapshot: Option<u64>, segments: &[&Segment]) -> Vec<Problem> {
    let closed = segments.iter().take_while(|segment| !segment.open).count();
    let is_gap = |at: usize| segments[at - 1].last_index + 1 != segments[at].first_index;
    // With a snapshot, a start reads only the segments behind the last gap, and none if all end before the snapshot.
    let unread = match (snapshot, segments.last()) {
        (Some(index), Some(last)) if !last.open && last.last_index < index => closed,
        (Some(_), _) => (1..closed).rfind(|at| is_gap(*at)).unwrap_or(0),
        (None, _) => 0,
    };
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
                format!("entries {expected} to {} are missing before it", first - 1)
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
        problems.push(Problem::damage(&segment.name, "entries are missing before it"));
    }
    problems
}
