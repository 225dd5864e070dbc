//! Collects the problems of a directory, each with advice for the operator.

use std::path::Path;

use super::repair::Repair;
use super::salvage::Salvage;
use super::{Damage, Directory, Problem, salvage};
use crate::client::Role;
use crate::engine::doubt_files::UNREADABLE;
use crate::error::Error;
use crate::net::Address;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::{doubt, tls_settings};
use crate::raft_log::manifest::{MANIFEST, Manifest, VOTE_FILES};
use crate::raft_log::survey::log::Segment;
use crate::raft_log::survey::snapshots::Snapshot;
use crate::raft_log::survey::{Subject, damage};

/// Intermediate results of inspecting a data directory. They are needed to list its problems, but are not part of the final
/// report (`Directory`).
pub(super) struct Findings<'a> {
    pub(super) names: &'a [String],
    /// The error from reading info.yaml, if any.
    pub(super) info: Option<Error>,
    pub(super) votes: Vec<Problem>,
    /// All snapshots, including incomplete ones.
    pub(super) snapshots: &'a [Snapshot],
    pub(super) manifest: &'a Manifest,
    /// The files for which the disk returns errors.
    pub(super) unreadable: &'a [Problem],
}

/// Fills in `directory.problems`, the repair commands in `directory.commands`, and `directory.damage`.
pub(super) fn find(dir: &Path, directory: &mut Directory, mut findings: Findings<'_>) {
    let segments = &directory.log.segments;
    let used: Vec<&Segment> = segments.iter().filter(|segment| !segment.is_unused).collect();
    let mut data = damage::data(findings.snapshots, &used, findings.manifest);
    let mut salvage = salvage::plan(findings.snapshots, segments, findings.manifest);
    for problem in findings.unreadable {
        let is_vote = VOTE_FILES.contains(&problem.file.as_str());
        let found = if is_vote { &mut findings.votes } else { &mut data };
        found.retain(|other| other.file != problem.file);
        found.push(problem.clone());
        // A start may read a file that it does not need.
        if !is_vote && !salvage.aside.contains(&problem.file) {
            salvage.aside.push(problem.file.clone());
        }
    }
    let mut own_files: Vec<&str> = files::restorable(dir).into_iter().map(|(name, _)| name).collect();
    if directory.running {
        // The node may be writing or removing these.
        data.retain(|problem| problem.severe && !problem.is_partial_snapshot);
        own_files.clear();
    }
    // Damage may hide the entries that added members, and the advice for a lone node would endanger a cluster.
    let noted = files::load_cluster(dir);
    let is_hidden = data.iter().any(|problem| problem.severe) && noted.len() >= directory.members.len().max(2);
    let members = if is_hidden { &noted } else { &directory.members };

    let info = info_damage(dir, directory, members, findings.info);
    let me = match (&info, members.as_slice()) {
        (None, _) => directory.node.as_ref(),
        (Some(_), [only]) => Some(only),
        (Some(_), _) => None,
    };
    let severe = findings.votes.iter().chain(&data).filter(|problem| problem.severe);
    let described: Vec<String> = severe
        .map(|problem| format!("{} {}", problem.file, problem.what))
        .collect();
    salvage.known_end = salvage.known_end.max(directory.log.end_behind_damage);
    let last_members = directory
        .log
        .last_members
        .as_deref()
        .filter(|_| !salvage.has_unknown_end);
    let has_only_copy = |me| salvage.is_lossy && was_only_voter(dir, me, &noted, last_members);
    // Only the manifest would show that the files of the term have existed.
    let lacks_term = salvage.has_unknown_end && directory.term == 0 && salvage.reach > 0;
    let damage = Damage {
        description: described.join("; "),
        of_votes: lacks_term || findings.votes.iter().any(|problem| problem.severe),
        has_other_voters: me
            .is_some_and(|me| has_other_voters(dir, me, &noted, &directory.members) && !has_only_copy(me)),
        salvage,
        last_members: directory.log.last_members.clone().unwrap_or_default(),
        members: members.clone(),
    };

    let mut repair = Repair::new(dir, me, members, findings.names, !findings.unreadable.is_empty());
    let mut problems = Vec::new();
    let mut add = |mut found: Vec<Problem>, plan: &mut dyn FnMut() -> String| {
        let mut advice = None;
        for problem in found.iter_mut().filter(|problem| problem.severe) {
            problem.advice = match directory.running {
                true => "Back up the databases while the node runs. Then stop it, and run doctor again".to_owned(),
                false => advice.get_or_insert_with(&mut *plan).clone(),
            };
        }
        problems.append(&mut found);
    };
    let differs =
        |name: &&str| Problem::damage(name, &format!("is missing or differs from {name}.copy")).about(Subject::Other);
    add(own_files.iter().map(differs).collect(), &mut || {
        repair.own_files(&own_files)
    });
    add(Vec::from_iter(info), &mut || repair.info());
    add(findings.votes, &mut || repair.votes());
    let nothing = Salvage {
        is_lossy: true,
        ..Salvage::default()
    };
    let lost = lost_log(dir, directory, &noted);
    let salvage = if lost.is_some() { &nothing } else { &damage.salvage };
    data.extend(lost);
    add(data, &mut || repair.data(salvage, &damage));
    problems.extend(certificates(dir));
    if findings.manifest.has_unreadable_lines() && !directory.running {
        let what = "has lines that cannot be read; the next start writes them again";
        problems.push(Problem::note(MANIFEST, what, "").about(Subject::Manifest));
    }
    problems.extend(notes(dir, findings.names, directory.node.as_ref(), members));
    (directory.problems, directory.commands) = (problems, repair.into_commands());
    directory.damage = (!described.is_empty()).then_some(damage);
}

/// Returns true if the cluster has a voter other than this node. Such a voter has another copy of the committed entries. `noted`
/// is the member list from cluster.yaml, and `in_log` is the one from the log.
///
/// A damaged log may still name members that have left, so a voter in `in_log` counts only if `noted` lists it too. That check is
/// skipped if `noted` is empty or the node is still joining.
fn has_other_voters(dir: &Path, me: &Entry, noted: &[Entry], in_log: &[Entry]) -> bool {
    let is_incomplete = noted.is_empty() || matches!(files::load_join(dir), Ok(Some(_)));
    let is_current = |member: &&Entry| is_incomplete || noted.iter().any(|other| other.id == member.id);
    let mut members = noted.iter().chain(in_log.iter().filter(is_current));
    members.any(|member| is_other_voter(member, me))
}

/// Returns true if this node was the cluster's only voter at the end of its log, and so may hold the only copy of acknowledged
/// entries. Having been the only voter at an earlier time does not count, because any voter added since has received the entries
/// from that time.
///
/// `last_in_log` is the log's last member list, and `noted` is the list in cluster.yaml. `noted` can be slightly out of date, so
/// it is used only if the log may have lost a membership change.
fn was_only_voter(dir: &Path, me: &Entry, noted: &[Entry], last_in_log: Option<&[Entry]>) -> bool {
    // Neither list is complete while the node joins.
    if matches!(files::load_join(dir), Ok(Some(_))) {
        return false;
    }
    // The log of a member in doubt may have lost its end before.
    let members = last_in_log.filter(|_| doubt::read(dir).is_none()).unwrap_or(noted);
    let is_own_vote = |member: &Entry| member.id == me.id && member.role == u64::from(Role::Voter);
    members.iter().any(is_own_vote) && !members.iter().any(|member| is_other_voter(member, me))
}

pub(crate) fn is_other_voter(member: &Entry, me: &Entry) -> bool {
    // go-dqlite's first cluster.yaml has no ids.
    member.id != me.id && member.address != me.address && member.role == u64::from(Role::Voter)
}

fn info_damage(dir: &Path, directory: &Directory, members: &[Entry], error: Option<Error>) -> Option<Problem> {
    let is_joining = matches!(files::load_join(dir), Ok(Some(_)));
    let what = match (&directory.node, members) {
        (None, _) if error.is_some() => "is damaged or cannot be read".to_owned(),
        (None, _) => "is missing".to_owned(),
        (Some(me), _) if Address::parse_peer(&me.address, "address").is_err() => "holds no valid address".to_owned(),
        (Some(me), [only]) if only.id != me.id && only.address == me.address && !is_joining => {
            format!("names node {}, but the only member is node {}", me.id, only.id)
        }
        _ => return None,
    };
    let what = format!("{what}; it says which node the directory belongs to");
    Some(Problem::damage("info.yaml", &what).about(Subject::Other))
}

/// Returns a problem if the node has neither a log nor a member list. Such a node cannot start, because it cannot tell whether it
/// may create a new cluster (`Plan::make`).
fn lost_log(dir: &Path, directory: &Directory, noted: &[Entry]) -> Option<Problem> {
    let is_lost = noted.is_empty()
        && directory.node.is_some()
        && matches!((files::has_raft_log(dir), files::load_join(dir)), (Ok(false), Ok(None)));
    is_lost.then(|| Problem::damage("cluster.yaml", "is missing or damaged, and there is no log").about(Subject::Other))
}

fn certificates(dir: &Path) -> Option<Problem> {
    let (file, error) = tls_settings::unusable_file(dir)?;
    Some(Problem {
        advice:
            "Copy the node's files from the folder that dqlitepy certs wrote into the directory again, with install -m \
                 600 -o USER for the node's user. If they have expired, run dqlitepy certs again first"
                .to_owned(),
        ..Problem::damage(file, &format!("cannot be used for TLS: {}", error.message())).about(Subject::Certificate)
    })
}

fn notes(dir: &Path, names: &[String], me: Option<&Entry>, members: &[Entry]) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut note = |file: &str, what: String, advice: &str| {
        // Only the names of segments, snapshots and term files end in a digit.
        let has_entries = file.ends_with(|last: char| last.is_ascii_digit()) && !file.contains("metadata");
        let subject = if has_entries { Subject::Aside } else { Subject::Other };
        found.push(Problem::note(file, &what, advice).about(subject));
    };
    for name in names.iter().filter(|name| name.starts_with("corrupt-")) {
        let advice = "Check that the databases are complete, then remove the files whose names begin with corrupt-";
        note(name, "was set aside because of damage".to_owned(), advice);
    }
    for name in names.iter().filter(|name| name.starts_with(UNREADABLE)) {
        let what = "holds an unreadable last write, which a start has dropped";
        note(
            name,
            what.to_owned(),
            "Check that the newest writes are there, then remove the file",
        );
    }
    if let Ok(Some(_)) = files::load_join(dir) {
        let advice = "Start it while the cluster has a leader";
        note("join", "the node has not joined its cluster yet".to_owned(), advice);
    }
    let Some(me) = me.filter(|_| !members.is_empty()) else {
        return found;
    };
    match members.iter().find(|member| member.id == me.id) {
        None => note(
            "info.yaml",
            format!("node {} is no member of its cluster", me.id),
            "It was removed, or another directory belongs to this node. To join anew, start with an empty one",
        ),
        Some(member) if member.address != me.address => note(
            "info.yaml",
            format!(
                "the cluster knows this node at {}, not at {}",
                member.address, me.address
            ),
            "Change the address of the member, or start the node at the one that is known",
        ),
        Some(_) => {}
    }
    found
}
