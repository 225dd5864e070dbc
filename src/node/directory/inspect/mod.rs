//! Inspects a data directory without changing it: the node's identity, its log, its snapshots and their faults. The node may be
//! running meanwhile.

mod content;
mod extract;
mod pages;
mod problems;
mod repair;
mod replay;
mod salvage;
pub(crate) mod set_aside;
mod unreadable;

use std::io::ErrorKind;
use std::path::Path;

use crate::client::ClusterId;
use crate::engine::store::files::is_in_file_mode;
use crate::error::{Error, Result};
use crate::node::directory::cluster_identity;
use crate::node::directory::doubt;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::reading::{Reading, unless_vanished};
use crate::raft_log::manifest::{Manifest, VOTE_FILES};
use crate::raft_log::mark::MARK;
pub(crate) use crate::raft_log::survey::Problem;
use crate::raft_log::survey::log::{self, Log};
use crate::raft_log::survey::snapshots::{Snapshot, State};
use crate::raft_log::survey::{self, Subject, votes};
pub(crate) use extract::{Extraction, extract};
pub(crate) use pages::verify;
use problems::Findings;
pub(crate) use problems::is_other_voter;
pub(crate) use salvage::Prefix;
use salvage::Salvage;
pub(crate) use unreadable::unreadable_files;

/// The maximum number of attempts to read a directory while its running node renames or removes files.
const ATTEMPTS: usize = 5;

/// The contents of a data directory.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// Whether a process holds the directory's lock.
    pub(crate) running: bool,
    /// Whether the directory uses file storage mode. Also true during a conversion from file mode to memory mode.
    pub(crate) is_in_file_mode: bool,
    /// Whether the directory has packed segments or their mark.
    pub(crate) has_packed_log: bool,
    /// The node's id, address and role in info.yaml.
    pub(crate) node: Option<Entry>,
    pub(crate) cluster_id: Option<ClusterId>,
    /// The newest member list: from the log, else from the snapshot, else from cluster.yaml.
    pub(crate) members: Vec<Entry>,
    /// The current raft term in the node's metadata files.
    pub(crate) term: u64,
    pub(crate) voted_for: u64,
    pub(crate) log: Log,
    /// The undamaged snapshots.
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) problems: Vec<Problem>,
    /// The shell commands that repair `problems`. The advice text of each problem refers to them.
    pub(crate) commands: Vec<String>,
    /// The total size in bytes of all files in the data directory.
    pub(crate) bytes: u64,
    damage: Option<Damage>,
}

/// The damage to raft's files, with a plan for repairing it at startup.
#[derive(Debug)]
pub(crate) struct Damage {
    /// A message that names each damaged file and its fault.
    pub(crate) description: String,
    /// Whether the damage affects the stored term and vote.
    pub(crate) of_votes: bool,
    pub(crate) salvage: Salvage,
    /// Whether another voter can supply the log entries that the damage has destroyed. False if this node may have committed them
    /// while it was the cluster's only voter.
    pub(crate) has_other_voters: bool,
    /// The log's last list of members, which may lie behind the damage. Empty if it is unknown.
    pub(crate) last_members: Vec<Entry>,
    pub(crate) members: Vec<Entry>,
}

impl Directory {
    /// Returns the (term, index) of the last log entry. When comparing members, the one with the greater pair has the more
    /// up-to-date log.
    pub(crate) fn last(&self) -> (u64, u64) {
        let snapshot = self
            .snapshots
            .last()
            .map_or((0, 0), |snapshot| (snapshot.term, snapshot.index));
        let log = (self.log.last_term, self.log.last_index);
        if log.1 >= snapshot.1 { log } else { snapshot }
    }
}

/// Inspects a data directory written by this library or by go-dqlite. Reads the whole log and the newest snapshot, so it may be
/// slow.
pub(crate) fn inspect(dir: &Path) -> Result<Directory> {
    inspect_by(dir, Reading::Strict).or_else(|error| {
        let salvaged = inspect_by(dir, Reading::Salvaging).ok();
        salvaged.filter(|it| it.damage.is_some()).ok_or(error)
    })
}

fn inspect_by(dir: &Path, reading: Reading) -> Result<Directory> {
    let read = || read(dir, files::check_unlocked(dir).is_err(), reading);
    for _ in 1..ATTEMPTS {
        match read()? {
            Some(directory) => return Ok(directory),
            None => continue,
        }
    }
    let changing = || {
        Error::internal(format!(
            "{} changes faster than it can be read; try again",
            dir.display()
        ))
    };
    read()?.ok_or_else(changing)
}

/// Returns the damage to raft's files, or None if the engine can load them. The caller must hold the directory's lock.
pub(crate) fn damage_of_locked(dir: &Path) -> Result<Option<Damage>> {
    Ok(read(dir, false, Reading::Strict)?.and_then(|directory| directory.damage))
}

/// Returns the term and the index of the last log entry, or zeros if the log cannot be read. The caller must hold the directory's lock.
pub(crate) fn last_entry_of_locked(dir: &Path) -> (u64, u64) {
    let directory = read(dir, false, Reading::Strict).ok().flatten();
    directory.map_or((0, 0), |it| it.last())
}

/// Returns true if a quick check finds that the stored term or vote is damaged, or that the whole log or the manifest is missing.
/// Reads only small files.
pub(crate) fn is_suspicious(dir: &Path) -> Result<bool> {
    let (manifest, has_log) = (Manifest::read(&Reading::Strict.of(dir)), files::has_raft_log(dir)?);
    let votes = votes::read(&Reading::Strict.of(dir), has_log, &manifest);
    // The first entry only lists the founder, so a founding may be repeated.
    let lacks_log = manifest.end() > 1 && !has_log;
    Ok(votes.problems.iter().any(|problem| problem.severe) || lacks_log || manifest.loss().is_some())
}

/// Returns a note if an earlier release has left the directory without a manifest.
pub(crate) fn omitted_manifest(dir: &Path) -> Option<Problem> {
    survey::damage::of_manifest(&Manifest::read(&Reading::Strict.of(dir))).filter(|problem| !problem.severe)
}

/// Returns true if both of Raft's term-and-vote files are missing, although the file `manifest` records that the node has stored
/// a term or vote.
pub(crate) fn lacks_votes(dir: &Path) -> bool {
    VOTE_FILES.iter().all(|name| !dir.join(name).exists())
        && Manifest::read(&Reading::Strict.of(dir)).votes().next().is_some()
}

/// Returns the members' addresses from a data directory, or from a file in the format of cluster.yaml.
pub(crate) fn addresses(path: &Path) -> Result<Vec<String>> {
    let entries = if path.is_dir() {
        let mut entries = files::load_cluster(path);
        if entries.is_empty() {
            entries.extend(files::load_info(path)?);
        }
        entries
    } else {
        let failed = |reason: String| Error::invalid(format!("{}: {reason}", path.display()));
        let checked = || files::read_checked(path.parent()?, path.file_name()?.to_str()?).ok()?;
        let text = checked().map_or_else(|| std::fs::read_to_string(path), Ok);
        let text = text.map_err(|error| failed(error.to_string()))?;
        files::parse(&text).map_err(failed)?
    };
    let addresses: Vec<String> = entries
        .into_iter()
        .map(|entry| entry.address)
        .filter(|it| !it.is_empty())
        .collect();
    if addresses.is_empty() {
        return Err(Error::invalid(format!(
            "{} names no member of a cluster: a node's data directory or its cluster.yaml is needed. The first node of a new \
             cluster writes nothing there until all hosts of its list run; its log names the missing ones",
            path.display()
        )));
    }
    Ok(addresses)
}

/// Reads the directory once. Returns None if a file vanished during the read.
fn read(dir: &Path, running: bool, reading: Reading) -> Result<Option<Directory>> {
    // First, because a running node records only what its files already hold.
    let manifest = Manifest::read(&Reading::Strict.of(dir));
    let names = list(dir)?;
    let is_marked = files::read_format_mark(dir, reading)?;
    let node = files::load_info(dir);
    if node.as_ref().is_ok_and(Option::is_none) && !files::has_raft_state(dir)? {
        let hint = match dir.join(".dqlitepy").is_dir() {
            true => ". What to do: name its folder .dqlitepy",
            false => "",
        };
        return Err(Error::invalid(format!(
            "{} is no data directory of a node: there is neither info.yaml nor a log in it{hint}",
            dir.display()
        )));
    }
    let mut directory = Directory {
        running,
        cluster_id: cluster_identity::ClusterIdentity::load(dir).id(),
        is_in_file_mode: is_in_file_mode(dir),
        ..Directory::default()
    };
    for name in &names {
        directory.bytes += std::fs::metadata(dir.join(name)).map_or(0, |found| found.len());
    }
    let Some(mut snapshots) = content::snapshots(dir, &names, reading)? else {
        return Ok(None);
    };
    let log = log::read(&reading.of(dir), &names, &snapshots, running, &manifest, |_, _| {});
    let Some(mut log) = unless_vanished(log)? else {
        return Ok(None);
    };
    let unreadable = match reading {
        Reading::Strict => Vec::new(),
        Reading::Salvaging => unreadable_files(dir),
    };
    unreadable::mark(&unreadable, &mut snapshots, &mut log.segments);
    let has_log = survey::has_log(&snapshots, &log);
    let votes = votes::read(&reading.of(dir), has_log, &manifest);
    // A start fails with this error, unless it sets both files aside.
    if let (Some(error), Reading::Strict) = (&votes.error, reading)
        && !votes.problems.iter().any(|problem| problem.severe)
    {
        return Err(Error::internal(error.to_string()));
    }
    (directory.term, directory.voted_for) = (votes.newest.term, votes.newest.voted_for);
    directory.node = node.as_ref().ok().cloned().flatten();
    directory.snapshots = snapshots
        .iter()
        .filter(|it| it.state == State::Whole)
        .cloned()
        .collect();
    directory.has_packed_log = is_marked || log.segments.iter().any(|it| it.is_packed);
    directory.log = log;
    directory.members = members(dir, &directory);
    let findings = Findings {
        names: &names,
        info: node.err(),
        votes: votes.problems,
        snapshots: &snapshots,
        manifest: &manifest,
        unreadable: &unreadable,
    };
    problems::find(dir, &mut directory, findings);
    if let Some(problem) = set_aside::find(dir, &names) {
        // The usual advice and commands would give up writes that are intact.
        directory.problems.retain(|it| !it.file.starts_with("corrupt-"));
        if problem.severe {
            directory.commands.clear();
            directory.problems.retain(|it| !it.severe);
        }
        directory.problems.push(problem.about(Subject::Aside));
    }
    directory
        .problems
        .extend(cluster_identity::replacement(dir).map(|(reason, advice)| Problem {
            advice,
            ..Problem::damage(files::REPLACED, &reason).about(Subject::Replaced)
        }));
    directory.problems.extend(cluster_identity::damage(dir));
    let own_id = directory.node.as_ref().map_or(0, |me| me.id);
    let in_doubt = doubt::describe(dir, own_id, &directory.members).map(|what| Problem {
        severe: false,
        advice: doubt::ADVICE.to_owned(),
        ..Problem::damage(doubt::MARK, &what).about(Subject::Doubt)
    });
    directory.problems.extend(in_doubt);
    if directory.has_packed_log && !is_marked {
        directory.problems.push(Problem {
            severe: false,
            advice: "Start the node with this release, and with --packed-log yes to keep the format".to_owned(),
            ..Problem::damage(
                MARK,
                "is missing, so an earlier release would take the packed log for damage",
            )
        });
    }
    // A running node may have renamed or removed a segment while the names were listed, which looks like a gap.
    if directory.running && directory.problems.iter().any(|problem| problem.severe) && list(dir)? != names {
        return Ok(None);
    }
    Ok(Some(directory))
}

fn list(dir: &Path) -> Result<Vec<String>> {
    match std::fs::metadata(dir) {
        Ok(found) if found.is_dir() => {
            let mut names = files::list(dir)?;
            names.sort();
            Ok(names)
        }
        Ok(_) => Err(Error::invalid(format!(
            "{} is a file, not a data directory",
            dir.display()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Error::invalid(format!("{} does not exist", dir.display())))
        }
        Err(error) => Err(Error::internal(format!("{}: {error}", dir.display()))),
    }
}

/// Returns the newest list of members: from the log, else from the snapshot, else from cluster.yaml.
fn members(dir: &Path, directory: &Directory) -> Vec<Entry> {
    let snapshot = directory
        .snapshots
        .last()
        .filter(|snapshot| !snapshot.members.is_empty());
    match (&directory.log.members, snapshot) {
        (Some(members), _) => members.clone(),
        (None, Some(snapshot)) => snapshot.members.clone(),
        (None, None) => files::load_cluster(dir),
    }
}

#[cfg(test)]
mod tests;
