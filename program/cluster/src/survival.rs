//! Decides whether the loss of a host, or a restart of all, would cost nothing. `verdict` finds the members that do not work
//! now. Beyond that, it takes three things:
//!
//! 1. As many members vote as the operator intends.
//! 2. Every host that runs the service belongs to this cluster.
//! 3. Every member could start again, and the others would accept it.
//!
//! What a member does not report is no fault.

use std::collections::BTreeSet;

use dqlitepy_connect::{VOLATILE, host};

use super::expiry::{EXPIRY_REMEDY, ending};
use super::findings::Finding;
use super::survey::{Member, Survey, leader_of};

const JOIN_AGAIN: &str = "stop it, move its data directory aside, and start it with only its certificates and the members' list \
                          (docs/operating/clusters.md)";

/// Returns the faults and risks that only the next failure or restart would reveal.
pub fn hazards(survey: &Survey) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(leader) = leader_of(&survey.members) {
        found.extend(missing_voters(&survey.members, leader));
        found.extend(shared_host(&survey.members, leader));
        found.extend(survey.outsiders.iter().filter_map(|it| outsider(it, survey)));
    }
    for member in &survey.members {
        found.extend(failing_start(member));
        found.extend(listed_elsewhere(member));
        // A node of another cluster gets no finding about its list, because the remedy would give it our members' addresses.
        let ids = member.cluster_id().zip(survey.cluster_id.as_deref());
        let is_ours = ids.is_none_or(|(its, ours)| its == ours);
        found.extend(missing_list(member).filter(|_| is_ours && survey.members.len() > 1));
        found.extend(ending(member).map(|text| fault(format!("the certificate of {text}"), EXPIRY_REMEDY)));
    }
    found.extend(volatile(&survey.members));
    found
}

/// Tests and caches use such file systems on purpose.
fn volatile(members: &[Member]) -> impl Iterator<Item = Finding> {
    let warn = |what: &str, has: fn(&Member) -> Option<bool>, remedy: &str| {
        let found = members.iter().filter(|it| has(it) == Some(true));
        let addresses = Vec::from_iter(found.map(|it| it.address.as_str()));
        (!addresses.is_empty()).then(|| Finding {
            is_fault: false,
            text: format!("the {what} of {} is on {VOLATILE}", addresses.join(" and ")),
            remedy: remedy.to_owned(),
        })
    };
    let data = warn(
        "data",
        |it| Some(it.setup()?.volatile),
        "stop one member at a time, and move its data directory to a disk or a volume",
    );
    let store = warn(
        "backup store",
        |it| Some(it.note()?.backup.as_ref()?.has_volatile_store),
        "use a folder on a disk or a volume, or a bucket",
    );
    data.into_iter().chain(store)
}

/// Reports the states that the leader's assignment of roles is about to end.
fn shared_host(members: &[Member], leader: &Member) -> Option<Finding> {
    let place = |it: &'_ Member| Some((it.answer.as_ref()?.failure_domain, host(&it.address).to_owned()));
    let voters_at = |at: &_| {
        Vec::from_iter(
            members
                .iter()
                .filter(|it| it.is_voter() && place(it).as_ref() == Some(at)),
        )
    };
    let (crowd, idle) = members.iter().filter_map(place).find_map(|at| {
        let is_idle = |it: &&Member| place(it).is_some_and(|other| other.0 == at.0 && voters_at(&other).is_empty());
        Some(voters_at(&at))
            .filter(|it| it.len() > 1)
            .zip(members.iter().find(is_idle))
    })?;
    let crowd = Vec::from_iter(crowd.iter().map(|it| it.address.as_str())).join(" and ");
    let version = leader.answer.as_ref()?.version.as_deref();
    Some(Finding {
        // Only a warning under go-dqlite, which tells no version: it never moves the vote, and a fault would block a rolling
        // upgrade, which waits for the check to pass.
        is_fault: version.is_some(),
        text: format!(
            "the voters {crowd} share a host, while that of {} has no voter",
            idle.address
        ),
        remedy: "wait until the leader has moved a vote. With a leader of go-dqlite, give each host its own \
                 --failure-domain"
            .to_owned(),
    })
}

fn fault(text: String, remedy: &str) -> Finding {
    Finding {
        is_fault: true,
        text,
        remedy: remedy.trim_end_matches('.').to_owned(),
    }
}

fn missing_voters(members: &[Member], leader: &Member) -> Option<Finding> {
    // A cluster that has grown by `add` has more hosts than its lists. From three on, the leader gives them their votes.
    let grown = if members.len() > 2 { members.len() } else { 0 };
    let intentions = members.iter().filter_map(|member| {
        let setup = member.setup()?;
        let hosts = BTreeSet::from_iter(&setup.cluster).len().max(grown);
        Some((hosts.min(setup.voters), &member.address, &setup.cluster))
    });
    let (wanted, address, list) = intentions.max()?;
    let voters = members.iter().filter(|it| it.is_voter()).count();
    // A leader of go-dqlite, which tells no index, takes the vote of a second member away.
    if voters >= wanted || (wanted == 2 && leader.applied_index().is_none()) {
        return None;
    }
    let text = format!("the cluster has only {voters} of {wanted} intended voters");
    if members.len() >= wanted && members.iter().any(|it| !it.reachable) {
        return Some(fault(
            text,
            "start or replace the unreachable members (docs/operating/clusters.md)",
        ));
    }
    // In a pair the operator chooses the voters, unless `voters` is 2. A pair that comes from go-dqlite has a stand-by.
    let has_copy_by_choice = |it: &Member| !it.is_spare() && it.setup().is_none_or(|setup| setup.voters > 2);
    if wanted == 2 && members.len() == 2 && members.iter().all(has_copy_by_choice) {
        return Some(Finding {
            is_fault: false,
            text: "only one of the two members votes, so the other may lack the last writes".to_owned(),
            remedy: "run `dqlitepy assign CLUSTER MEMBER voter`, or give both --voters 1".to_owned(),
        });
    }
    if members.len() >= wanted {
        let remedy = "wait while a member copies its data. If this lasts, give all members the same number of voters, and run \
                      `dqlitepy assign CLUSTER MEMBER voter`";
        return Some(fault(text, remedy));
    }
    let absent = list
        .iter()
        .filter(|listed| members.iter().all(|it| it.address != **listed));
    let absent = Vec::from_iter(absent.map(String::as_str)).join(" and ");
    Some(fault(
        format!("{text}: it lacks {absent} from the list of {address}"),
        "start the missing hosts, or run `dqlitepy status DIR` there. A host that has run alone refuses to join, because clusters \
         cannot be merged, and may have the only copy of its rows: save them with `dqlitepy extract DIR FOLDER` before you replace \
         a host (docs/operating/clusters.md). To keep a smaller cluster, restart each member with a shorter list",
    ))
}

/// A listed host that is gone does no harm once others have its vote.
fn outsider(host: &Member, survey: &Survey) -> Option<Finding> {
    let address = &host.address;
    if let Some((its, _)) = host
        .cluster_id()
        .zip(survey.cluster_id.as_deref())
        .filter(|(its, ours)| its != ours)
    {
        return Some(fault(
            format!("{address} is listed, but belongs to another cluster, {its}"),
            &format!(
                "correct the list. Or back up both clusters, and stop all hosts of the wrong one first, because a cluster \
                 stops if it takes a member from a running one. Then for each of them, {JOIN_AGAIN}"
            ),
        ));
    }
    // A member may have another name, or a forwarded port.
    let is_stranger = host
        .answering_id()
        .is_some_and(|id| survey.members.iter().all(|it| it.id != Some(id)));
    is_stranger.then(|| {
        fault(
            format!("{address} is listed and runs, but is no member"),
            &format!("read its log if it is still joining. If it was removed, stop it for good, or else {JOIN_AGAIN}"),
        )
    })
}

/// `address` is that of the node whose directory the user has named.
pub(super) fn removed(address: &str, survey: &Survey) -> Option<Finding> {
    (survey.leader.is_some() && survey.members.iter().all(|it| it.address != address)).then(|| {
        fault(
            format!("this directory's node, {address}, is no member"),
            &format!("if it was removed and is to join again, {JOIN_AGAIN}"),
        )
    })
}

/// Reports a member that lists no other member. With an empty directory, it would found a second cluster.
fn missing_list(member: &Member) -> Option<Finding> {
    let address = &member.address;
    member.setup()?.cluster.iter().all(|it| it == address).then(|| {
        fault(
            format!("{address} lists no other member, so it would not find them after the loss of its disk"),
            "set `cluster` (--cluster) to the addresses of all members there, and restart it",
        )
    })
}

fn listed_elsewhere(member: &Member) -> Option<Finding> {
    member.setup()?.listed_elsewhere.then(|| {
        fault(
            format!("{} serves alone, while another running cluster has a member at that address", member.address),
            "the node's log names that cluster. If it is obsolete, stop its members for good; this finding then ends within a \
             minute. Otherwise the two take separate writes: see \"The cluster's id\" in docs/operating/clusters.md",
        )
    })
}

fn failing_start(member: &Member) -> Option<Finding> {
    let (address, setup) = (&member.address, member.setup()?);
    let of_program = || member.note()?.start_problem.as_ref();
    match setup.problem.as_ref().or_else(of_program) {
        Some(problem) => Some(fault(
            format!("{address} could not start again safely: {problem}"),
            &format!(
                "keep all members running. If files were deleted, save the data now with `dqlitepy backup {address} STORE`. \
                 If the data directory was renamed, rename it back. Otherwise correct that file, certificate or disk; if root has \
                 copied a file, run `chown USER FILE` with the service's user"
            ),
        )),
        None if setup.is_current => None,
        None => Some(fault(
            format!("{address} has not checked its files in time"),
            "if this lasts, check its disk and its load",
        )),
    }
}

/// Says how a cluster without a leader gets one again, if a node with data has answered.
pub(super) fn way_back(survey: &Survey) -> Option<String> {
    let answering = survey.members.iter().chain(&survey.outsiders).filter(|it| it.reachable);
    let (empty, kept): (Vec<_>, Vec<_>) = answering.partition(|it| it.last_index() == Some(0));
    // If the wrong cluster answers, these nodes belong to another project, and their state says nothing about ours.
    let is_stranger = survey
        .problem
        .as_ref()
        .is_some_and(|it| it.contains("the wrong cluster answers"));
    if survey.leader.is_some() || kept.is_empty() || is_stranger {
        return None;
    }
    // A node that waits for listed hosts is not advised to recover, because it would then serve beside those hosts' cluster.
    if let Some(lone) = kept
        .iter()
        .find(|it| it.answer.as_ref().is_some_and(|it| it.awaits_hosts))
    {
        return Some(format!(
            "What to do: start the hosts before {0} in its list, with empty data directories if its data is to continue. Or put {0} \
             first in the list of all hosts (docs/operating/clusters.md)",
            lone.address
        ));
    }
    let names = |hosts: &[&Member]| Vec::from_iter(hosts.iter().map(|it| it.address.as_str())).join(" and ");
    let cause = match empty.is_empty() {
        true => String::new(),
        false => format!(
            "There is no data on {}, and an empty node can join only through a leader.\n",
            names(&empty)
        ),
    };
    Some(format!(
        "{cause}What to do: start the members that are down. If the data of a majority is lost for good, stop all nodes, and use \
         dqlitepy recover with the data of {}, and with --backup STORE if there is a backup (docs/operating/clusters.md)",
        names(&kept)
    ))
}
