//! Chooses the members' roles with go-dqlite's algorithm [protocol 9], without I/O. There are three roles. A *voter* votes and
//! has a copy of the data. A *stand-by* has a copy but does not vote. A *spare* has neither a vote nor a copy.
//!
//! In a cluster with go-dqlite nodes, every leader must make the same decisions, or each would undo its predecessor's changes.
//! This module therefore differs only where go-dqlite would harm the cluster or supports fewer configurations:
//!
//! * The target number of voters may be even or below three. See `too_small` for clusters of two.
//! * A spare in a cluster of two becomes a stand-by, so that the data has two copies.
//! * A majority of the voters always stays online. If demoting an online voter would break that, offline voters are demoted
//!   first.
//! * Offline members are never promoted. The leader is never demoted, and always counts as online.
//! * The leader is included when counting the voters in a failure domain. Otherwise a voter that was promoted to cover a new
//!   domain could be demoted next, in an endless loop.
//! * Within a failure domain, members on different hosts are preferred. go-dqlite does not undo that.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use dqlitepy_common::address::host;

use crate::wire::Role;

/// The target numbers of voters and of stand-bys (non-voting replicas). All nodes of a cluster must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Targets {
    pub voters: usize,
    pub standbys: usize,
}

impl Default for Targets {
    /// Returns go-dqlite's defaults.
    fn default() -> Self {
        Self { voters: 3, standbys: 3 }
    }
}

/// A member with the result of probing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub id: u64,
    pub address: String,
    pub role: Role,
    /// Whether the member answered when it was contacted to check that it is reachable.
    pub(crate) online: bool,
    pub failure_domain: u64,
    /// Nodes with a lower weight are promoted first. Nodes with a higher weight are demoted first.
    pub weight: u64,
}

/// A planned role change. The candidates are tried in order, and the first one for which the change succeeds gets `role`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub role: Role,
    /// The candidates' ids in order of preference. Never empty.
    pub candidates: Vec<u64>,
}

type Domains = BTreeSet<u64>;

/// Returns the role that node `me` should request after joining, or None if it should keep its role. A node joins as a spare,
/// which has no vote and no data. [protocol 9.1]
pub(crate) fn assume(targets: Targets, peers: &[Peer], me: u64) -> Option<Role> {
    let role = find(peers, me)?.role;
    if role != Role::Spare || too_small(targets, peers) {
        None
    } else if online(peers, Role::Voter).count() < targets.voters {
        Some(Role::Voter)
    } else if online(peers, Role::StandBy).count() < targets.standbys {
        Some(Role::StandBy)
    } else {
        None
    }
}

/// Plans the promotion of a third voter if the joining node `me` is about to become the second voter (see [`assume`]). Two voters
/// are not enough, because the cluster would not survive the failure of either. `peers` lists the members before `me` is
/// promoted. [protocol 9.1]
pub(crate) fn assume_with(targets: Targets, peers: &[Peer], me: u64) -> Option<Change> {
    let alone = online(peers, Role::Voter).count() == 1;
    if !alone || targets.voters < 3 || assume(targets, peers, me) != Some(Role::Voter) {
        return None;
    }
    let voters = Vec::from_iter(peers.iter().filter(|peer| peer.id == me || votes(peer)));
    let others = reserves(peers).into_iter().filter(|peer| peer.id != me).collect();
    promote(Role::Voter, others, &voters)
}

/// Returns one role change that brings the cluster nearer to `targets`, the wanted numbers of voters and stand-bys (non-voting
/// replicas). Returns None if there is no such change. Only the leader calls this function. [protocol 9.2]
pub(crate) fn adjust(targets: Targets, peers: &[Peer], leader: u64) -> Option<Change> {
    // A leader without a vote is about to lose its office; the next one will see to it.
    find(peers, leader).filter(|peer| votes(peer))?;
    if too_small(targets, peers) {
        return demote(peers.iter().filter(|peer| votes(peer) && peer.id != leader));
    }
    let there = |peer: &&Peer| peer.online || peer.id == leader;
    let (voters, lost_voters): (Vec<&Peer>, Vec<&Peer>) = with_role(peers, Role::Voter).partition(there);
    if let Some(change) = spread(peers, &voters) {
        return Some(change);
    }
    let left = voters.len() - 1;
    match voters.len().cmp(&targets.voters.max(1)) {
        Ordering::Less => return promote(Role::Voter, reserves(peers), &voters),
        Ordering::Greater if is_majority(left, left + lost_voters.len()) => {
            return thin_out(&voters, leader);
        }
        _ => {}
    }
    if !lost_voters.is_empty() {
        return demote(lost_voters);
    }
    if let Some(change) = separate(peers, &voters) {
        return Some(change);
    }
    let (standbys, lost_standbys): (Vec<&Peer>, Vec<&Peer>) = with_role(peers, Role::StandBy).partition(there);
    match standbys.len().cmp(&targets.standbys) {
        Ordering::Less => promote(Role::StandBy, online(peers, Role::Spare).collect(), &standbys),
        Ordering::Greater => demote(standbys),
        Ordering::Equal => demote(lost_standbys),
    }
}

/// Plans the role change that gives a two-member cluster a second copy of the data. The member without data (a spare) becomes a
/// non-voting replica (a stand-by). A go-dqlite leader neither makes nor undoes this change.
pub(crate) fn second_copy(targets: Targets, peers: &[Peer]) -> Option<Change> {
    let is_wanted = peers.len() == 2 && targets.standbys > 0;
    change(Role::StandBy, ids(online(peers, Role::Spare).filter(|_| is_wanted)))
}

/// Returns true if [`adjust`] might change a role, judging by the members' `roles` alone. Returns false only if all members are
/// voters and their number is between 3 and `targets.voters`.
pub fn may_change(targets: Targets, mut roles: impl ExactSizeIterator<Item = Role>) -> bool {
    !(3..=targets.voters).contains(&roles.len()) || roles.any(|role| role != Role::Voter)
}

/// Plans a promotion so that another member takes over the role of node `me`, which is leaving. Returns None if no member
/// qualifies, or if `me` has no vote and no data (a spare). [protocol 9.4]
pub(crate) fn successors(peers: &[Peer], me: u64) -> Option<Change> {
    let role = find(peers, me)?.role;
    let candidates = match role {
        Role::Voter => reserves(peers),
        Role::StandBy => online(peers, Role::Spare).collect(),
        Role::Spare => return None,
    };
    let equals = Vec::from_iter(online(peers, role).filter(|peer| peer.id != me));
    promote(role, candidates, &equals)
}

/// Returns true if the voter `me` must be demoted before it stops, so that the cluster keeps a quorum. That is the case if the
/// other online voters are not a majority now, but would be one after the demotion. A cluster of two voters is an example.
pub(crate) fn should_resign(peers: &[Peer], me: u64) -> bool {
    let votes_now = with_role(peers, Role::Voter).count();
    let others = online(peers, Role::Voter).filter(|peer| peer.id != me).count();
    find(peers, me).is_some_and(votes) && !is_majority(others, votes_now) && is_majority(others, votes_now - 1)
}

/// Returns true if a majority of the voters other than `id` is online.
pub(crate) fn can_spare(peers: &[Peer], id: u64) -> bool {
    let others = with_role(peers, Role::Voter).filter(|peer| peer.id != id);
    is_majority(others.clone().filter(|peer| peer.online).count(), others.count())
}

/// Returns the members that could lead instead of `me`, in order of preference. [protocol 9.4]
pub(crate) fn next_leaders(peers: &[Peer], me: u64) -> Vec<u64> {
    let mut voters: Vec<&Peer> = online(peers, Role::Voter).filter(|peer| peer.id != me).collect();
    voters.sort_by_key(|peer| peer.weight);
    ids(voters)
}

/// Returns true if the cluster is so small that it should keep a single voter. That is the case if the number of members is below
/// both 3 and `targets.voters`.
///
/// A second voter would not help, because two voters cannot survive the failure of either. A user can set `targets.voters` to 2
/// to make both members store each write before it commits.
fn too_small(targets: Targets, peers: &[Peer]) -> bool {
    peers.len() < 3 && peers.len() < targets.voters
}

/// Returns a promotion that spreads the voters over more failure domains: it adds a voter in a domain without one, if another
/// domain has several. A later change demotes the surplus voter.
fn spread(peers: &[Peer], voters: &[&Peer]) -> Option<Change> {
    let all = domains(peers.iter().filter(|peer| peer.online));
    let used = domains(voters.iter().copied());
    if used.len() >= voters.len() {
        return None;
    }
    let unused: Domains = all.difference(&used).copied().collect();
    let candidates: Vec<&Peer> = reserves(peers)
        .into_iter()
        .filter(|peer| unused.contains(&peer.failure_domain))
        .collect();
    promote(Role::Voter, candidates, voters)
}

/// Plans a promotion on a host without a voter, if another host of the same failure domain has several voters. A later change
/// demotes the surplus voter.
fn separate(peers: &[Peer], voters: &[&Peer]) -> Option<Change> {
    let crowded = domains(voters.iter().copied().filter(|peer| crowd(peer, voters).1 > 1));
    let mut candidates = reserves(peers);
    candidates.retain(|peer| crowded.contains(&peer.failure_domain) && crowd(peer, voters).1 == 0);
    promote(Role::Voter, candidates, voters)
}

/// Returns how many of `group` are in the failure domain of `peer`, and how many of those on its host.
fn crowd(peer: &Peer, group: &[&Peer]) -> (usize, usize) {
    let near = group.iter().filter(|it| it.failure_domain == peer.failure_domain);
    (
        near.clone().count(),
        near.filter(|it| host(&it.address) == host(&peer.address)).count(),
    )
}

/// Returns the demotion of one voter other than the leader. It prefers the failure domain with the most voters, then the host with
/// the most, then the highest weight.
fn thin_out(voters: &[&Peer], leader: u64) -> Option<Change> {
    let mut candidates: Vec<&Peer> = voters.iter().copied().filter(|peer| peer.id != leader).collect();
    candidates.sort_by_key(|peer| Reverse((crowd(peer, voters), peer.weight)));
    demote(candidates)
}

/// Plans the promotion of one of `candidates` to `role`. Returns None if `candidates` is empty. Prefers candidates whose failure
/// domain has none of the role's `holders`, then those whose host has none, then those with a lower weight.
fn promote(role: Role, mut candidates: Vec<&Peer>, holders: &[&Peer]) -> Option<Change> {
    candidates.sort_by_key(|peer| {
        let (in_domain, on_host) = crowd(peer, holders);
        (in_domain > 0, on_host > 0, peer.weight)
    });
    change(role, ids(candidates))
}

fn demote<'a>(candidates: impl IntoIterator<Item = &'a Peer>) -> Option<Change> {
    change(Role::Spare, ids(candidates))
}

fn change(role: Role, candidates: Vec<u64>) -> Option<Change> {
    (!candidates.is_empty()).then_some(Change { role, candidates })
}

/// Returns the online members that can become voters. Those that already have a copy of the data (stand-bys) come first.
fn reserves(peers: &[Peer]) -> Vec<&Peer> {
    online(peers, Role::StandBy).chain(online(peers, Role::Spare)).collect()
}

fn with_role(peers: &[Peer], role: Role) -> impl Iterator<Item = &Peer> + Clone {
    peers.iter().filter(move |peer| peer.role == role)
}

fn online(peers: &[Peer], role: Role) -> impl Iterator<Item = &Peer> {
    with_role(peers, role).filter(|peer| peer.online)
}

fn votes(peer: &Peer) -> bool {
    peer.role == Role::Voter
}

fn find(peers: &[Peer], id: u64) -> Option<&Peer> {
    peers.iter().find(|peer| peer.id == id)
}

fn domains<'a>(peers: impl IntoIterator<Item = &'a Peer>) -> Domains {
    peers.into_iter().map(|peer| peer.failure_domain).collect()
}

fn ids<'a>(peers: impl IntoIterator<Item = &'a Peer>) -> Vec<u64> {
    peers.into_iter().map(|peer| peer.id).collect()
}

fn is_majority(part: usize, all: usize) -> bool {
    part * 2 > all
}

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
