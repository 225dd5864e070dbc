//! Collects the problems of a directory, each with advice for the operator.

use std::path::Path;

use super::repair::Repair;
use super::snapshots::Snapshot;
use super::{Directory, Problem, damage};
use crate::error::Error;
use crate::net::Address;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::tls_settings;

/// What was read of a directory besides the content of `Directory`.
pub(super) struct Findings<'a> {
    pub(crate) names: &'a [String],
    /// Why info.yaml cannot be read.
    pub(crate) info: Option<Error>,
    pub(crate) votes: Vec<Problem>,
    /// Also those that are not whole.
    pub(crate) snapshots: &'a [Snapshot],
}

/// Returns the problems, and the commands that repair them.
pub(crate) fn find(dir: &Path, directory: &Directory, findings: Findings<'_>) -> (Vec<Problem>, Vec<String>) {
    let segments = &directory.log.segments;
    let mut data = damage::data(findings.snapshots, segments);
    if directory.running {
        // The node may be writing or removing these.
        data.retain(|problem| problem.severe && !problem.what.contains("missing or empty"));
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
    let mut repair = Repair::new(dir, me, members);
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
    add(Vec::from_iter(info), &mut || repair.info());
    add(findings.votes, &mut || repair.votes());
    data.extend(lost_log(dir, directory, &noted));
    add(data, &mut || repair.data(findings.snapshots, segments));
    problems.extend(certificates(dir));
    problems.extend(notes(dir, findings.names, directory.node.as_ref(), members));
    (problems, repair.into_commands())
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
    Some(Problem::damage("info.yaml", &what))
}

/// A node without a log and without a list of members does not know whether it may found a cluster (`Plan::make`).
fn lost_log(dir: &Path, directory: &Directory, noted: &[Entry]) -> Option<Problem> {
    let is_lost = noted.is_empty()
        && directory.node.is_some()
        && matches!((files::has_raft_log(dir), files::load_join(dir)), (Ok(false), Ok(None)));
    is_lost.then(|| Problem::damage("cluster.yaml", "is missing or damaged, and there is no log"))
}

fn certificates(dir: &Path) -> Option<Problem> {
    let error = tls_settings::of_directory(dir).err()?;
    let names = [tls_settings::CERTIFICATE, tls_settings::KEY]
        .into_iter()
        .chain(tls_settings::pool_files());
    let named = names.filter_map(|name| Some((error.message().find(name)?, name))).min();
    Some(Problem {
        advice: "Copy the node's files from the folder that dqlitepy certs wrote into the directory again, with cp -p. If they \
                 have expired, run dqlitepy certs again first"
            .to_owned(),
        ..Problem::damage(
            named.map_or(tls_settings::CERTIFICATE, |(_, name)| name),
            &format!("cannot be used for TLS: {}", error.message()),
        )
    })
}

fn notes(dir: &Path, names: &[String], me: Option<&Entry>, members: &[Entry]) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut note = |file: &str, what: String, advice: &str| {
        found.push(Problem {
            severe: false,
            file: file.to_owned(),
            what,
            advice: advice.to_owned(),
        });
    };
    for name in names.iter().filter(|name| name.starts_with("corrupt-")) {
        let advice = "Check that the databases are complete, then remove the files whose names begin with corrupt-";
        note(name, "was set aside because of damage".to_owned(), advice);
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
