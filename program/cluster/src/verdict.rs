//! Decides from the members' answers whether a cluster is healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::expiry::{EXPIRY_REMEDY, expiring};
use super::findings::findings;
use super::leases::Program;
use super::survey::{Disk, Member, Survey, leader_of};
use super::survival::hazards;

/// A member of a busy cluster always has a few log entries that it has not applied.
const TOLERATED_LAG: u64 = 100;

/// What is wrong with one member. Its text follows the member's address.
pub enum Fault {
    /// Holds whether the cluster has a leader.
    Unreachable(bool),
    Refuses,
    DiskFull,
    DiskFailing,
    FilesMissing,
    /// Holds the text of `doubt`.
    InDoubt(String),
    /// Holds that cluster's id.
    OtherCluster(String),
    /// Holds the library's reason.
    Incompatible(String),
    /// Holds the id of the node that answers at the member's address.
    OtherNode(u64),
    /// Holds the address of a running voter to which it has no working connection.
    BrokenLink(String),
    NoData,
    /// No voter had the entries of its damaged log.
    LostEntries,
    /// Holds the number of log entries that it has not applied.
    Lags(u64),
    /// Its databases are being replaced by another member's.
    Repairing,
    /// Holds the number of its pages that no member has replaced.
    Damaged(u64),
    /// Holds the address of a member with other data and the names of the databases that differ, if the answers show them.
    Differs(Option<(String, Vec<String>)>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(_) => f.write_str("is unreachable"),
            Self::Refuses => f.write_str("refuses this client"),
            Self::DiskFull => f.write_str("has a full disk"),
            Self::DiskFailing => f.write_str("cannot write to its data directory"),
            Self::FilesMissing => f.write_str("has lost its file `pages` or files of its log"),
            Self::InDoubt(text) | Self::Incompatible(text) => f.write_str(text),
            Self::OtherCluster(id) => write!(f, "belongs to another cluster, {id}"),
            Self::OtherNode(id) => write!(f, "leads to another node, {id}"),
            Self::BrokenLink(other) => write!(f, "cannot reach {other}"),
            Self::NoData => f.write_str("has no data"),
            Self::LostEntries => f.write_str("has lost writes that no voter has, and that may have been acknowledged"),
            Self::Lags(entries) => write!(f, "has not applied {entries} log entries"),
            Self::Repairing => f.write_str("does not serve while its databases are being repaired"),
            Self::Damaged(1) => f.write_str("has a damaged page"),
            Self::Damaged(pages) => write!(f, "has {pages} damaged pages"),
            Self::Differs(None) => f.write_str("has other data than another member"),
            Self::Differs(Some((other, names))) if names.is_empty() => write!(f, "has other data than {other}"),
            Self::Differs(Some((other, names))) => write!(f, "has other data than {other} in {}", names.join(", ")),
        }
    }
}

impl Fault {
    /// Returns a word or two for a table.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::Refuses => "refuses",
            Self::DiskFull => "disk full",
            Self::DiskFailing | Self::FilesMissing => "disk fault",
            Self::InDoubt(_) => "in doubt",
            Self::OtherCluster(_) => "other cluster",
            Self::Incompatible(_) => "incompatible",
            Self::OtherNode(_) => "other node",
            Self::BrokenLink(_) => "broken link",
            Self::NoData | Self::Lags(_) => "catching up",
            Self::LostEntries => "lost writes",
            Self::Repairing => "repairing",
            Self::Damaged(_) => "damaged",
            Self::Differs(_) => "differs",
        }
    }

    /// Returns what to do, with commands between backticks.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::DiskFull => "Free space on it, or delete data and run VACUUM (docs/operating/faults.md).",
            Self::DiskFailing => "Read its log, and check its disk.",
            Self::FilesMissing => {
                "Do not stop it: it stores its data again. If this lasts, back up the databases and read its log."
            }
            Self::Refuses => "Give this command the cluster's `--tls-secret`, or a certificate of the cluster.",
            Self::Unreachable(false) => "Start it, or check its host and the network.",
            Self::Unreachable(true) => {
                "Start it, or check its host and the network. If it is gone for good, use `dqlitepy remove CLUSTER MEMBER`."
            }
            Self::InDoubt(_) => "It may have lost writes, so it does not vote. Start the members that it waits for.",
            Self::OtherCluster(_) => "Start the node that has the wrong data with an empty data directory.",
            Self::Incompatible(_) => {
                "Stop all members and workers that run the older release, upgrade them, and start them again."
            }
            Self::OtherNode(_) => {
                "Correct the name or the forwarding of this address. If the member is gone for good, use \
                 `dqlitepy remove CLUSTER MEMBER`."
            }
            Self::BrokenLink(_) => {
                "Check the network, the firewalls and the host names between the two. Voters need each other to elect a leader."
            }
            Self::NoData | Self::Lags(_) => {
                "It catches up by itself. If this lasts, check its log, its disk and the network."
            }
            Self::LostEntries => {
                "Read its log, check the databases, and restore a backup if they lack writes (docs/operating/faults.md). Then \
                 restart it, which ends this fault."
            }
            Self::Repairing => {
                "Keep the other members running until it has their pages. Check its memory and its disk."
            }
            Self::Damaged(_) => {
                "Start the other members, which supply good copies. A node that is alone needs a restart in memory mode, and a \
                 backup in file mode. Check its memory and its disk."
            }
            Self::Differs(_) => {
                "A member that differs from the majority repairs itself, so start all members. Without a majority, find the \
                 member with the wrong data, and start it with an empty data directory (docs/operating/faults.md)."
            }
        }
    }
}

#[derive(Clone, Serialize)]
pub struct Verdict {
    pub healthy: bool,
    pub(super) faults: Vec<String>,
    /// Risks that are no faults, because the operator may have chosen them.
    pub(super) warnings: Vec<String>,
}

impl Verdict {
    pub fn of(survey: &Survey) -> Self {
        let Survey { members, program, .. } = survey;
        let mut faults = faults(members);
        faults.extend(program.as_ref().and_then(Program::fault));
        faults.extend(program.iter().flat_map(Program::blocked_hosts));
        faults.extend(program.iter().flat_map(|it| it.unsafe_files.clone()));
        let found = hazards(survey).into_iter().chain(findings(members));
        let (mistakes, risks): (Vec<_>, Vec<_>) = found.partition(|it| it.is_fault);
        faults.extend(mistakes.into_iter().map(|it| it.text));
        let one_copy = only_copy(members).map(|address| {
            format!(
                "of {} members, only {address} holds the databases. What to do: start the other members, and let them be voters \
                 or stand-bys (--voters, --standbys)",
                members.len()
            )
        });
        let modes = mixed_modes(members)
            .map(|modes| format!("the members' storage modes differ: {modes}. What to do: {MIXED_MODES_REMEDY}"));
        let certificates = expiring(members)
            .into_iter()
            .map(|(_, text)| format!("the certificate of {text}. What to do: {EXPIRY_REMEDY}"));
        Self {
            healthy: faults.is_empty(),
            faults,
            warnings: one_copy
                .into_iter()
                .chain(modes)
                .chain(certificates)
                .chain(mixed_extensions(members))
                .chain(risks.iter().map(ToString::to_string))
                .collect(),
        }
    }
}

fn faults(members: &[Member]) -> Vec<String> {
    let no_leader = leader_of(members).is_none().then(|| "there is no leader".to_owned());
    let described = |member: &Member| Some(format!("{} {}", member.address, member_fault(member, members)?));
    no_leader
        .into_iter()
        .chain(members.iter().filter_map(described))
        .collect()
}

/// Returns a line for each member with a fault, and then what to do.
pub(super) fn advice(members: &[Member]) -> Vec<String> {
    let (mut lines, mut remedies) = (Vec::new(), BTreeSet::new());
    for member in members {
        let fault = data_fault(member, members).or_else(|| link_fault(member, members));
        // A cluster without a leader gets one piece of advice for all of its absent members.
        if let Some(fault) = fault.or_else(|| leader_of(members).and_then(|_| member_fault(member, members))) {
            lines.push(format!("{} {fault}", member.address));
            remedies.insert(fault.remedy());
        }
    }
    lines.extend(remedies.iter().map(|remedy| format!("What to do: {remedy}")));
    lines
}

pub const MIXED_MODES_REMEDY: &str = "Restart the members one by one with the same `--storage`, preferably `file`. Until then, all databases have to fit into memory.";

/// Lists the members of each storage mode, if there are several modes.
pub fn mixed_modes(members: &[Member]) -> Option<String> {
    let mut modes = BTreeMap::<&str, Vec<&str>>::new();
    for (member, storage) in members.iter().filter_map(|member| Some((member, member.storage()?))) {
        modes.entry(&storage.mode).or_default().push(&member.address);
    }
    let parts: Vec<_> = modes
        .iter()
        .map(|(mode, addresses)| format!("{mode} on {}", addresses.join(", ")))
        .collect();
    (parts.len() > 1).then(|| parts.join("; "))
}

/// Returns a warning if the members that answer have different extensions.
fn mixed_extensions(members: &[Member]) -> Option<String> {
    let mut groups = BTreeMap::<String, Vec<&str>>::new();
    for (member, answer) in members
        .iter()
        .filter_map(|member| Some((member, member.answer.as_ref()?)))
    {
        let extensions = answer.extensions.iter();
        let named = extensions.map(|it| format!("{} ({})", it.name, it.checksum.as_deref().unwrap_or("linked")));
        let mut names: Vec<_> = named.collect();
        names.sort();
        let names = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        groups
            .entry(names.escape_debug().to_string())
            .or_default()
            .push(&member.address);
    }
    let parts: Vec<_> = groups
        .iter()
        .map(|(names, at)| format!("{names} on {}", at.join(", ")))
        .collect();
    (parts.len() > 1).then(|| {
        format!(
            "the members' extensions differ: {}. What to do: restart them one by one with the same files",
            parts.join("; ")
        )
    })
}

/// Returns the leader's address if none of the other members holds the databases.
pub fn only_copy(members: &[Member]) -> Option<&str> {
    let has_copy = |member: &&Member| !member.is_spare() && member.applied_index() != Some(0);
    match members.iter().filter(has_copy).collect::<Vec<_>>()[..] {
        [only] if members.len() > 1 && only.leader => Some(&only.address),
        _ => None,
    }
}

/// Says what a member in doubt waits for. Returns None for other members.
pub(super) fn doubt(member: &Member) -> Option<String> {
    let doubt = member.doubt()?;
    let awaited = match doubt.waits_for.as_str() {
        _ if doubt.members.is_empty() => "a leader".to_owned(),
        "answers" => format!("an answer from {}", doubt.members.join(" and ")),
        _ => format!("the log of {}", doubt.members.join(" or ")),
    };
    Some(format!("is in doubt and waits for {awaited}"))
}

fn data_fault(member: &Member, members: &[Member]) -> Option<Fault> {
    let storage = member.storage()?;
    let other = members.iter().find(|other| contradicts(member, other));
    let other = other.map(|other| (other.address.clone(), differing_databases(member, other)));
    match storage.disk {
        _ if storage.repairing => Some(Fault::Repairing),
        Disk::Full => Some(Fault::DiskFull),
        Disk::Failing => Some(Fault::DiskFailing),
        Disk::Missing => Some(Fault::FilesMissing),
        Disk::Ok if storage.unrepaired_pages > 0 => Some(Fault::Damaged(storage.unrepaired_pages)),
        Disk::Ok if other.is_some() || storage.differs => Some(Fault::Differs(other)),
        Disk::Ok => storage.lost_entries.then_some(Fault::LostEntries),
    }
}

/// Returns true if two members of one cluster have different checksums after the same log entry.
fn contradicts(one: &Member, other: &Member) -> bool {
    let served = [one, other].map(|member| member.storage().filter(|it| !member.is_spare() && !it.repairing));
    let [Some(ours), Some(theirs)] = served else {
        return false;
    };
    one.cluster_id() == other.cluster_id()
        && ours.changed_index == theirs.changed_index
        && ours.checksum != theirs.checksum
}

/// Returns the first few of the databases that both members have with different checksums.
fn differing_databases(one: &Member, other: &Member) -> Vec<String> {
    const FEW: usize = 5;
    let [ours, theirs]: [BTreeMap<_, _>; 2] = [one, other].map(|member| {
        let databases = member.databases().into_iter().flatten();
        databases
            .filter_map(|it| Some((it.label(), it.checksum.as_ref()?)))
            .collect()
    });
    let differing = ours
        .into_iter()
        .filter(|(name, sum)| theirs.get(name).is_some_and(|it| it != sum));
    differing.take(FEW).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the most important fault of one of `members`.
pub fn member_fault(member: &Member, members: &[Member]) -> Option<Fault> {
    let leader = leader_of(members);
    if member.refuses {
        return Some(Fault::Refuses);
    }
    if !member.reachable {
        return Some(Fault::Unreachable(leader.is_some()));
    }
    if let Some(reason) = member.incompatibility() {
        return Some(Fault::Incompatible(reason.to_owned()));
    }
    // A spare never votes, and catches up when it gets another role.
    if let Some(doubt) = doubt(member).filter(|_| !member.is_spare()) {
        return Some(Fault::InDoubt(doubt));
    }
    if let Some(fault) = data_fault(member, members) {
        return Some(fault);
    }
    if let (Some(its), Some(ours)) = (member.cluster_id(), leader?.cluster_id())
        && its != ours
    {
        return Some(Fault::OtherCluster(its.to_owned()));
    }
    if let Some(id) = member.answering_id().filter(|id| member.id != Some(*id)) {
        return Some(Fault::OtherNode(id));
    }
    let lag = leader?.applied_index()?.saturating_sub(member.applied_index()?);
    match member.applied_index()? {
        _ if member.is_spare() => None,
        0 => Some(Fault::NoData),
        // A few entries can hold all of the data.
        _ if lag > TOLERATED_LAG || member.lacks(leader?.applied_index()) => Some(Fault::Lags(lag)),
        _ => link_fault(member, members),
    }
}

fn link_fault(member: &Member, members: &[Member]) -> Option<Fault> {
    Some(Fault::BrokenLink(member.unreached(members)?.address.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The members are named a, b, c and so on, and a leads.
    fn members(answers: &[Value]) -> Vec<Member> {
        let member = |(answer, name): (&Value, char)| Member {
            address: name.to_string(),
            reachable: true,
            leader: name == 'a',
            answer: Some(serde_json::from_value(answer.clone()).unwrap()),
            ..Member::default()
        };
        answers.iter().zip('a'..).map(member).collect()
    }

    #[test]
    fn members_that_lag_or_belong_elsewhere_are_faults() {
        let answers = [(500, "x"), (450, "x"), (0, "x"), (1, "x"), (500, "y")];
        let mut members = members(&answers.map(|(applied, id)| json!({ "applied_index": applied, "cluster_id": id })));
        members[2].role = Some("spare");
        assert!(faults(&members[..3]).is_empty());
        let expected = ["d has not applied 499 log entries", "e belongs to another cluster, y"];
        assert_eq!(faults(&members), expected);
        assert_eq!(faults(&members[1..3]), ["there is no leader"]);
    }

    #[test]
    fn a_member_needs_every_committed_entry() {
        let answers =
            [(9, 12), (7, 9), (7, 8)].map(|(applied, last)| json!({ "applied_index": applied, "last_index": last }));
        assert_eq!(faults(&members(&answers)), ["c has not applied 2 log entries"]);
    }

    #[test]
    fn checksums_are_compared_after_the_same_entry() {
        let mut answers = [(9, "1"), (8, "2"), (9, "3")].map(|(changed, checksum)| {
            json!({ "databases": [{ "name": "one.db", "checksum": "0" }, { "name": "two.db", "checksum": checksum }],
                    "storage": { "changed_index": changed, "checksum": checksum } })
        });
        assert!(faults(&members(&answers[..2])).is_empty());
        let expected = ["a has other data than c in two.db", "c has other data than a in two.db"];
        assert_eq!(faults(&members(&answers)), expected);

        answers[0]["storage"]["differs"] = true.into();
        answers[1]["storage"]["unrepaired_pages"] = 2.into();
        answers[2]["storage"]["repairing"] = true.into();
        let expected = [
            "a has other data than another member",
            "b has 2 damaged pages",
            "c does not serve while its databases are being repaired",
        ];
        assert_eq!(faults(&members(&answers)), expected);
    }
}
