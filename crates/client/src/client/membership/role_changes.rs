//! Changes roles on behalf of this process's node: requests a role when it joins, assigns roles while it leads, and hands its
//! role over when it leaves. Every function returns by its deadline.

use std::time::Instant;

use crate::client::connection::Conn;
use crate::client::connection::queries::who_leads;
use crate::client::connection::queries::{Member, members};
use crate::client::leader::connector::Connector;
use crate::client::membership::change::{self, Outcome};
use crate::client::membership::probe::probe;
use crate::client::membership::roles::{self, Change, Peer, Targets};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::wire::Role;

/// Promotes the newly added node `me` if the cluster has too few online voters or stand-bys (non-voting replicas). `targets`
/// gives the wanted numbers. [protocol 9.1]
pub(crate) fn take_role(connector: &Connector, me: u64, targets: Targets, deadline: Instant) -> Result<()> {
    let (mut leader, _) = connector.leader(deadline)?;
    let present = members(&mut leader, deadline)?;
    drop(leader);
    if is_settled(&present, me) {
        return Ok(());
    }
    let peers = probe(connector, &present, deadline);
    let Some(role) = roles::assume(targets, &peers, me) else {
        return Ok(());
    };
    change::assign(connector, me, role, deadline)?;
    match roles::assume_with(targets, &peers, me) {
        // What fails here the leader makes up for.
        Some(change) => first_that_accepts(connector, &change, deadline).map(drop).or(Ok(())),
        None => Ok(()),
    }
}

/// Asks the leader to make node `me` a stand-by (a non-voting replica), so that the data has two copies. Does nothing unless the
/// cluster has two members and `me` is a spare (a member without data). Leaders that run go-dqlite
/// do not make this change by themselves.
pub fn stand_by(connector: &Connector, me: u64, deadline: Instant) -> Result<()> {
    let (mut conn, leader) = connector.leader(deadline)?;
    let present = members(&mut conn, deadline)?;
    if present.len() != 2 || !present.iter().any(|it| it.id == me && it.role == Role::Spare) {
        return Ok(());
    }
    // No retry, because the roles may be different by then.
    let request = change::assignment(me, Role::StandBy);
    match change::send(&mut conn, &leader, &request, "becoming a stand-by", deadline) {
        Outcome::Done | Outcome::Later(_) => Ok(()),
        Outcome::Refused(error) | Outcome::Unknown(error) => Err(error),
    }
}

/// Returns true if the leader promotes and demotes voters automatically in a cluster with this many `members`. That requires at
/// least three members, or a target of fewer than three voters. Otherwise the operator chooses the voters.
pub fn is_adjusted(targets: Targets, members: usize) -> bool {
    members > 2 || targets.voters < 3
}

/// Makes one role change towards `targets` if node `me` is the leader and a change is needed. Returns true if the membership has
/// changed, in which case the caller should call again. [protocol 9.2]
pub fn adjust_once(connector: &Connector, me: u64, address: &str, targets: Targets, deadline: Instant) -> Result<bool> {
    let Some(mut conn) = own_lead(connector, me, address, deadline)? else {
        return Ok(false);
    };
    let present = members(&mut conn, deadline)?;
    let is_adjusted = is_adjusted(targets, present.len());
    if !is_adjusted && present.iter().all(|member| member.role != Role::Spare) {
        return Ok(false);
    }
    let peers = probe(connector, &present, deadline);
    let change = match is_adjusted {
        true => roles::adjust(targets, &peers, me),
        false => roles::second_copy(targets, &peers),
    };
    let Some(Change { role, candidates }) = change else {
        return Ok(false);
    };
    // An operator may have given the second member a vote during the probe.
    if !is_adjusted && members(&mut conn, deadline)? != present {
        return Ok(false);
    }
    let mut failures = Vec::new();
    for id in candidates {
        let doing = format!("making node {id} a {}", change::name(role));
        // Only here and only now: another leader decides for itself.
        match change::send(&mut conn, address, &change::assignment(id, role), &doing, deadline) {
            Outcome::Done => return Ok(true),
            // A member that joins takes its role by itself, and the engine refuses to assign a role twice.
            Outcome::Refused(_) if members(&mut conn, deadline).is_ok_and(|now| now != present) => return Ok(true),
            Outcome::Refused(error) => failures.push(error.message().to_owned()),
            // A member that is to vote may catch up for minutes, and other changes wait for that.
            Outcome::Later(_) => return Ok(false),
            Outcome::Unknown(error) => return Err(error),
        }
    }
    Err(Error::internal(failures.join("; ")))
}

/// Hands the role and leadership of node `me` over to other members, if possible, before the node leaves. Succeeds without a
/// change if the node is the only member, or if it has no vote and no data (a spare). [protocol 9.4]
pub fn handover(connector: &Connector, me: u64, deadline: Instant) -> Result<()> {
    let began = Instant::now();
    let (mut conn, leader) = connector.leader(deadline)?;
    let present = members(&mut conn, deadline)?;
    drop(conn);
    let Some(my_address) = present
        .iter()
        .find(|member| member.id == me)
        .map(|member| &member.address)
    else {
        return Ok(());
    };
    if present.len() == 1 {
        return Ok(());
    }
    let mut peers = probe(connector, &present, deadline);
    // Who takes the vote may have to catch up first; the lead can be moved without that.
    let half = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let given = give_role(connector, &mut peers, me, half);
    if *my_address == leader {
        change::offer_lead(connector, &leader, &roles::next_leaders(&peers, me), began, deadline)?;
    }
    // The promotion of a member that has stopped would block this change for the rest of the time. The steps above may
    // have waited for the same promotion, so their time counts.
    let soon = deadline.min((began + limits::CHANGE).max(Instant::now() + limits::PROBE));
    if (matches!(given, Ok(true)) || roles::should_resign(&peers, me))
        && let Err(error) = change::assign(connector, me, Role::Spare, soon)
        // Somebody else who leaves at the same time was quicker, and the last vote stays.
        && !is_only_voter(connector, me, deadline.min(soon + limits::QUICK))
    {
        return Err(error);
    }
    given.map(drop)
}

fn is_only_voter(connector: &Connector, id: u64, deadline: Instant) -> bool {
    let present = connector
        .leader(deadline)
        .and_then(|(mut conn, _)| members(&mut conn, deadline));
    present.is_ok_and(|present| {
        let mut voters = present.iter().filter(|member| member.role == Role::Voter);
        voters.next().is_some_and(|voter| voter.id == id) && voters.next().is_none()
    })
}

/// Transfers the leadership if node `me` leads and another voter is online. The roles do not change. The node with id `heir` is
/// tried first. It should be the most up-to-date voter, because writes wait while the next leader catches up.
pub fn give_lead_away(connector: &Connector, me: u64, address: &str, heir: u64, deadline: Instant) -> Result<()> {
    let Some(mut conn) = own_lead(connector, me, address, deadline)? else {
        return Ok(());
    };
    let present = members(&mut conn, deadline)?;
    drop(conn);
    if present.len() < 2 {
        return Ok(());
    }
    // One that does not answer must not take the time in which another one could be given the lead.
    let half = Instant::now()
        + deadline
            .saturating_duration_since(Instant::now())
            .min(limits::GIVE_LEAD)
            / 2;
    let peers = probe(connector, &present, half);
    let mut heirs = roles::next_leaders(&peers, me);
    heirs.sort_by_key(|id| *id != heir);
    match heirs.as_slice() {
        [] => Ok(()),
        heirs => change::move_lead(connector, address, heirs, deadline),
    }
}

/// Transfers the leadership away from `me`, whose address is `leader`. If there is no other voter, a member is promoted first.
pub(super) fn step_down(
    connector: &Connector,
    peers: &mut [Peer],
    me: u64,
    leader: &str,
    deadline: Instant,
) -> Result<()> {
    if roles::next_leaders(peers, me).is_empty() {
        give_role(connector, peers, me, deadline)?;
    }
    change::offer_lead(
        connector,
        leader,
        &roles::next_leaders(peers, me),
        Instant::now(),
        deadline,
    )
}

/// Promotes another member to the role of `me`, and updates `peers`. Returns false if no candidate is online.
fn give_role(connector: &Connector, peers: &mut [Peer], me: u64, deadline: Instant) -> Result<bool> {
    let Some(change) = roles::successors(peers, me) else {
        return Ok(false);
    };
    let heir = first_that_accepts(connector, &change, deadline)?;
    for peer in peers.iter_mut().filter(|peer| peer.id == heir) {
        peer.role = change.role;
    }
    Ok(true)
}

/// Tries to give `change.role` to each node in `change.candidates` in turn. Returns the id of the first node that gets the role.
fn first_that_accepts(connector: &Connector, change: &Change, deadline: Instant) -> Result<u64> {
    let mut failures = Vec::new();
    for id in &change.candidates {
        match promote(connector, *id, change.role, deadline) {
            Ok(()) => return Ok(*id),
            Err(error) if error.kind() == Kind::Internal => {
                failures.push(error.message().to_owned());
            }
            // The next candidate would fare no better, or get the role in addition.
            Err(error) => return Err(error),
        }
    }
    Err(Error::internal(failures.join("; ")))
}

/// Assigns a role, but waits only while the member answers. The leader would wait much longer for one that has stopped meanwhile.
fn promote(connector: &Connector, id: u64, role: Role, deadline: Instant) -> Result<()> {
    let soon = || deadline.min(Instant::now() + limits::PROBE);
    let is_gone = || {
        let found = connector.leader(soon());
        let present = found.and_then(|(mut conn, _)| members(&mut conn, soon()));
        let member = present.ok().and_then(|all| all.into_iter().find(|it| it.id == id));
        probe(connector, member.as_slice(), deadline)
            .iter()
            .any(|it| !it.online)
    };
    let mut unknown = None;
    loop {
        let error = match change::assign(connector, id, role, soon()) {
            Err(error) if matches!(error.kind(), Kind::Unknown | Kind::Timeout | Kind::NoLeader) => error,
            done => return done.map_err(|error| unknown.unwrap_or(error)),
        };
        if Instant::now() + limits::QUICK >= deadline || connector.dialer().call().check().is_err() || is_gone() {
            return Err(unknown.unwrap_or(error));
        }
        if error.kind() == Kind::Unknown {
            unknown = Some(error);
        }
    }
}

/// Connects to node `me` at `address`, and returns the connection if that node is the leader.
fn own_lead(connector: &Connector, me: u64, address: &str, deadline: Instant) -> Result<Option<Conn>> {
    let mut conn = connector.dial(address, deadline)?;
    let (leader, _) = who_leads(&mut conn, deadline)?;
    Ok((leader == me).then_some(conn))
}

fn is_settled(present: &[Member], me: u64) -> bool {
    present
        .iter()
        .any(|member| member.id == me && member.role != Role::Spare)
}

#[cfg(test)]
mod tests;
