//! Handles the file that marks a member as "in doubt". Such a member may have lost acknowledged log entries and must not vote
//! yet.
//!
//! dqlite's C code (the engine) also writes and removes this file, so `engine::doubt_files` defines its format.

use std::path::Path;

use super::files::{self, Entry};
use crate::client::Role;
use crate::consensus::{self, Doubt};
pub(crate) use crate::engine::doubt_files::{MARK, mark_with_end, read};

pub(crate) const ADVICE: &str = "Start this node and the members that it waits for; `dqlitepy status` shows its progress. If they are \
    lost for good, use `dqlitepy recover`. Do not delete the file";

/// If this node may have lost log entries, returns the members in cluster.yaml plus this node. Otherwise returns None.
///
/// Such a node must consult the other members before it votes again. Its log is not a reliable source for the member list,
/// because the lost entries may include membership changes.
///
/// The returned list is never empty. This node is added as a spare unless cluster.yaml already has its id or address.
pub(crate) fn stored_members(dir: &Path, me: &Entry) -> Option<Vec<Entry>> {
    read(dir)?;
    let mut members: Vec<Entry> = Vec::new();
    let own = Entry {
        role: Role::Spare.into(),
        ..me.clone()
    };
    for member in files::load_cluster(dir).into_iter().chain([own]) {
        // go-dqlite's first cluster.yaml has no ids, and raft refuses a list that repeats an id or an address.
        let is_new = members
            .iter()
            .all(|it| it.id != member.id && it.address != member.address);
        if member.id != 0 && member.role <= Role::Spare.into() && is_new {
            members.push(member);
        }
    }
    Some(members)
}

/// Returns `members` with the voters of `newer`. Each of those replaces the members that have its id or its address.
pub(crate) fn with_voters(members: &[Entry], newer: &[Entry]) -> Vec<Entry> {
    let mut all = members.to_vec();
    for voter in newer
        .iter()
        .filter(|it| it.id != 0 && it.role == u64::from(Role::Voter))
    {
        let is_replaced = |it: &Entry| it.id == voter.id || it.address == voter.address;
        let place = all.iter().position(is_replaced).unwrap_or(all.len());
        all.retain(|it| !is_replaced(it));
        all.insert(place, voter.clone());
    }
    all
}

/// Returns true if this node may have lost log entries and its cluster.yaml lists a peer with `id` and `address`. That peer must
/// then be treated as a member, because the entry that added the peer may be among the lost ones.
pub(crate) fn is_stored_member(dir: &Path, id: u64, address: &str) -> bool {
    let is_it = |member: &Entry| member.id == id && member.address == address;
    read(dir).is_some() && files::load_cluster(dir).iter().any(is_it)
}

/// Returns a message that explains why this member has suspended voting and which members it waits for. `in_log` is the member
/// list from the Raft log.
///
/// Returns None if voting is not suspended. Also returns None if no other known member has a copy of the data, that is, if there
/// is no other voter or stand-by.
pub(crate) fn describe(dir: &Path, own_id: u64, in_log: &[Entry]) -> Option<String> {
    let mark = read(dir)?;
    let stored = files::load_cluster(dir);
    let known = stored.iter().chain(in_log).filter(|it| it.id != 0);
    let role_of = |member: &Entry| match member.role {
        role if role == u64::from(Role::Voter) => consensus::Role::Voter,
        role if role == u64::from(Role::StandBy) => consensus::Role::StandBy,
        _ => consensus::Role::Spare,
    };
    let mut doubt = Doubt::default();
    doubt.set_members(own_id, known.clone().map(|it| (it.id, role_of(it))));
    let others = |is_asked: bool| {
        let members = known
            .clone()
            .filter(|it| it.id != own_id && doubt.asks(it.id) == is_asked);
        let mut addresses: Vec<&str> = members.map(|it| it.address.as_str()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        (!addresses.is_empty()).then(|| addresses.join(" and "))
    };
    let awaited = others(true)?;
    let further = others(false).filter(|_| mark.known_end > 0);
    let further = further
        .map(|it| format!(". If they lack entries that it had, it also waits for {it}"))
        .unwrap_or_default();
    Some(format!(
        "says that node {own_id} may have lost acknowledged writes ({}). It does not vote until it has caught up with a leader or \
         has heard from {awaited}{further}",
        mark.reason
    ))
}
