//! Keeps a client from connecting to the leader of the wrong cluster.
//!
//! A host name in the client's address list may now point to a node of another cluster. The client can name the cluster id that
//! it expects (*pin* it). Otherwise it picks the cluster that most listed nodes belong to (a *vote*), and stays with that
//! cluster. `ancestry` says which other clusters a client may follow later.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::queries::Member;
use crate::client::connection::stall::is_stalled;
use crate::client::leader::dialer::Dialer;
use crate::client::leader::expected::{Expected, FIRST, LockFile, Membership, OTHER_CLUSTER};
use crate::client::leader::introduction::Introduction;
use crate::client::leader::survey::{Report, Survey, survey};
use crate::error::{Error, Result};
use crate::log;
use crate::net::{Address, parse_csv};

/// The prefix of the optional entry in a client's address list that restricts the client to the cluster with the given id.
const PIN: &str = "cluster_id=";
/// The prefix of the optional entry in a client's address list that binds the client from the start.
pub(super) const USED: &str = "used=";
/// The optional entry with which sessions pass a node that holds its clients until a restore.
pub(super) const FOR_RESTORE: &str = "purpose=restore";

/// The timeout for asking the nodes in the client's address list which cluster they belong to.
const VOTE: Duration = Duration::from_secs(1);

/// How long the client remembers which cluster a node has reported as its own. The client uses the remembered report if that node
/// later fails to answer in time.
const REMEMBER: Duration = Duration::from_secs(10);

/// Splits a client's comma-separated address list into the addresses, its `cluster_id=` entry and its `member=` and `lock=` entries.
pub(super) fn parse_list(csv: &str) -> Result<(Vec<Address>, Option<ClusterId>, Expected)> {
    let (mut entries, mut pinned, mut expected) = (Vec::new(), None, None);
    let (mut keeps_first, mut lock) = (false, None);
    for entry in csv.split(',') {
        let contradicts = if let Some(id) = entry.trim().strip_prefix(PIN) {
            let id = ClusterId::parse(id)?;
            pinned.replace(id).is_some_and(|other| other != id)
        } else if entry.trim() == FIRST {
            keeps_first = true;
            false
        } else if entry.trim() == FOR_RESTORE || entry.trim().starts_with(USED) {
            false
        } else if let Some(found) = LockFile::parse(entry) {
            lock = Some(found);
            false
        } else if let Some(member) = Membership::parse(entry).transpose()? {
            expected
                .replace(member)
                .is_some_and(|other| other.cluster != member.cluster)
        } else {
            entries.push(entry);
            continue;
        };
        if contradicts {
            return Err(Error::invalid(format!("the address list {csv:?} pins two clusters")));
        }
        // Messages count the entries.
        entries.push("");
    }
    let mut expected = match (expected, lock) {
        (Some(member), Some(lock)) => Expected::Directory(member, lock),
        (None, Some(_)) => {
            return Err(Error::invalid(format!(
                "the address list {csv:?} has lock= without member="
            )));
        }
        (member, None) => Expected::Fixed(member),
    };
    if keeps_first && expected.get().is_none() {
        expected = Expected::OrFirst {
            stored: Box::new(expected),
            key: entries.concat(),
        };
    }
    Ok((parse_csv(&entries.join(","))?, pinned, expected))
}

pub(super) struct ClusterChoice {
    listed: Vec<String>,
    pub(super) pinned: Option<ClusterId>,
    pub(super) expected: Expected,
    /// The cluster of the last leader that was accepted.
    known: Mutex<Option<ClusterId>>,
    /// Saved reports in which nodes name their cluster, each with its time. Reports are saved whenever they cause the client to
    /// reject a leader. If a node does not answer when the client asks again, its saved report is used instead. Otherwise one
    /// slow node could make the client accept the leader of the wrong cluster.
    refusals: Mutex<Vec<(Instant, Report)>>,
}

impl ClusterChoice {
    pub(crate) fn new(listed: &[String], pinned: Option<ClusterId>, expected: Expected) -> Self {
        Self {
            listed: listed.to_vec(),
            pinned,
            expected,
            known: Mutex::default(),
            refusals: Mutex::default(),
        }
    }

    /// Fails if the client was given a cluster id and `node` reports a different one. If the error is `Kind::Misuse`, the leader
    /// search does not retry.
    pub(super) fn check_node(&self, node: &Introduction) -> Result<()> {
        if let Some(identity) = &node.identity {
            self.expected.check(identity, None)?;
        }
        match (self.pinned, node.cluster_id()) {
            (Some(pinned), Some(id)) if id != pinned => Err(Error::misuse(format!(
                "belongs to the cluster {id}, not to the pinned cluster {pinned}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns true if the client has chosen another cluster than that of `node`.
    pub(super) fn excludes(&self, node: &Introduction) -> bool {
        let chosen = self.pinned.or(*self.known.lock());
        chosen.zip(node.cluster_id()).is_some_and(|(chosen, id)| chosen != id)
            || self
                .expected
                .get()
                .is_some_and(|it| node.cluster_id() != Some(it.cluster))
    }

    /// Fails if the leader at `address` belongs to the wrong cluster. The right cluster is the one whose id the client was given,
    /// or else the one that most nodes in the client's address list belong to.
    pub(super) fn check_leader(
        &self,
        dialer: &Dialer,
        its_members: &[Member],
        address: &str,
        leader: &Introduction,
        deadline: Instant,
    ) -> Result<()> {
        if let Some(identity) = &leader.identity
            && self.listed.iter().any(|it| it == address)
        {
            self.expected.check(identity, Some(address))?;
        }
        match (self.pinned, &leader.identity) {
            (Some(pinned), None) => check_followers(dialer, its_members, address, pinned, deadline),
            (None, None) => match self.expected.get() {
                Some(Membership { node, cluster }) if its_members.iter().all(|it| it.id != node) => {
                    check_followers(dialer, its_members, address, cluster, deadline).map_err(|error| {
                        Error::new(
                            error.kind(),
                            format!("{OTHER_CLUSTER}: it has no id, and no member {node}"),
                        )
                    })
                }
                _ => Ok(()),
            },
            (None, Some(identity)) if self.listed.len() > 1 => {
                let known = *self.known.lock();
                if known != Some(identity.id) {
                    self.hold_vote(dialer, its_members, identity, known, deadline)?;
                    *self.known.lock() = Some(identity.id).filter(|_| !leader.is_empty());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn hold_vote(
        &self,
        dialer: &Dialer,
        its_members: &[Member],
        leader: &Identity,
        known: Option<ClusterId>,
        deadline: Instant,
    ) -> Result<()> {
        let is_majority = |count: usize| count * 2 > self.listed.len();
        // The usual case needs no vote, so that a member that is down delays nobody.
        let listed = its_members.iter().filter(|it| self.listed.contains(&it.address));
        if is_majority(listed.count()) {
            return Ok(());
        }
        let decided = |reports: &[Report]| is_majority(votes(reports, leader.id));
        let surveyed = survey(dialer, &self.listed, vote_ends(deadline), decided)?;
        // The survivor of a recovery need not be listed, and the listed hosts may never answer again.
        let continues = |used| used == leader.id || its_members.iter().any(|it| leader.replaces(used, &it.address));
        let used = known.or_else(|| Some(dialer.contacts.roster()?.cluster));
        let is_successor = leader.is_recovered() && used.is_some_and(continues);
        if !is_successor {
            check_not_outnumbered(leader.id, its_members, &surveyed)?;
        }
        let fresh = surveyed.reports;
        let mut refusals = self.refusals.lock();
        refusals.retain(|(at, old)| at.elapsed() < REMEMBER && fresh.iter().all(|new| new.address != old.address));
        let mut reports = fresh.clone();
        reports.extend(refusals.iter().map(|(_, old)| old.clone()));
        let verdict = count_votes(leader, known.filter(|_| !is_successor), self.listed.len(), &reports);
        if verdict.is_err() {
            refusals.extend(fresh.into_iter().map(|report| (Instant::now(), report)));
        }
        verdict
    }
}

/// Fails if too many nodes are stalled to tell whether `id` is the right cluster. A stalled node accepts connections but does not
/// answer.
///
/// The client picks the cluster that most nodes in the client's address list belong to. The stalled nodes might all belong to
/// another cluster. They must therefore not outnumber the nodes that report `id`. A stalled node is not counted if it is in
/// `its_members`, the member list of the cluster `id`.
fn check_not_outnumbered(id: ClusterId, its_members: &[Member], surveyed: &Survey) -> Result<()> {
    let votes = votes(&surveyed.reports, id).max(1);
    let is_member = |address: &String| its_members.iter().any(|member| member.address == *address);
    let mut strangers: Vec<_> = surveyed.silent.iter().filter(|(it, _)| !is_member(it)).collect();
    if strangers.len() > votes {
        strangers.retain(|(address, why)| is_stalled(address, why));
    }
    if strangers.len() <= votes {
        return Ok(());
    }
    let strangers: Vec<&str> = strangers.iter().map(|(address, _)| address.as_str()).collect();
    Err(Error::internal(format!(
        "leads the cluster {id}, but {} are stalled and may belong to another one. Correct the list, or add {PIN}ID to it",
        strangers.join(" and ")
    )))
}

/// Returns the deadline for asking the nodes which cluster they belong to. At least half of the time until `deadline` is left for
/// the caller's own request.
fn vote_ends(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + VOTE.min(deadline.saturating_duration_since(now) / 2)
}

/// Fails unless a follower of the leader at `address` reports the expected cluster id `pinned`. This is the fallback for a leader
/// that reports no cluster id: go-dqlite has no such ids.
fn check_followers(
    dialer: &Dialer,
    its_members: &[Member],
    address: &str,
    pinned: ClusterId,
    deadline: Instant,
) -> Result<()> {
    let addresses: Vec<String> = its_members.iter().map(|it| it.address.clone()).collect();
    let confirms = |it: &Report| it.node.cluster_id() == Some(pinned) && it.node.leader.as_deref() == Some(address);
    let confirmed = |reports: &[Report]| reports.iter().any(confirms);
    if confirmed(&survey(dialer, &addresses, vote_ends(deadline), confirmed)?.reports) {
        return Ok(());
    }
    Err(Error::internal(format!(
        "leads, but neither it nor a follower confirms the pinned cluster id {pinned}"
    )))
}

/// Counts the nodes that report the cluster `id`. Nodes that have no data and know no other member are not counted, because such
/// a node is either waiting to be added to a cluster or has been wiped.
fn votes(reports: &[Report], id: ClusterId) -> usize {
    let is_for = |it: &&Report| !it.node.is_empty() && it.node.cluster_id() == Some(id);
    reports.iter().filter(is_for).count()
}

fn count_votes(leader: &Identity, known: Option<ClusterId>, listed: usize, reports: &[Report]) -> Result<()> {
    let id = leader.id;
    let ours = || reports.iter().filter(|it| it.node.cluster_id() == Some(id));
    let has_replaced = |other: ClusterId| ours().any(|it| leader.replaces(other, &it.address));
    let mut dissent = Vec::new();
    let mut outvoted = false;
    for report in reports.iter().filter(|it| !it.node.is_empty()) {
        if let Some(other) = &report.node.identity
            && other.id != id
            && !has_replaced(other.id)
        {
            outvoted |= other.replaces(id, &report.address) || votes(reports, other.id) >= votes(reports, id);
            dissent.push(format!("{} belongs to the cluster {}", report.address, other.id));
        }
    }
    let dissent = dissent.join(", ");
    if outvoted {
        return Err(Error::internal(format!(
            "leads the cluster {id}, but the listed nodes disagree: {dissent}. Correct the list, or add {PIN}ID to it"
        )));
    }
    if let Some(known) = known.filter(|known| !has_replaced(*known) && ours().count() * 2 <= listed) {
        return Err(Error::internal(format!(
            "leads the cluster {id}, but this client has used the cluster {known} so far"
        )));
    }
    if !dissent.is_empty() {
        log::warn(format_args!(
            "a client uses the cluster {id}, like most nodes of its list, but {dissent}: correct the list"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Profile;

    fn report(address: &str, identity: &Identity, is_empty: bool) -> Report {
        let profile = Profile {
            is_empty,
            ..Profile::default()
        };
        Report {
            address: address.to_owned(),
            node: Introduction {
                leader: None,
                claims_to_lead: false,
                profile: Some(profile),
                identity: Some(identity.clone()),
            },
            members: Vec::new(),
        }
    }

    #[test]
    fn the_cluster_of_most_listed_nodes_wins_and_a_tie_has_no_winner() {
        let (x, y) = (Identity::random(), Identity::random());
        let reports = [report("a", &x, false), report("b", &x, false), report("c", &y, false)];
        assert!(count_votes(&x, None, 3, &reports).is_ok());
        assert!(count_votes(&y, None, 3, &reports).is_err());
        assert!(count_votes(&x, None, 3, &reports[1..]).is_err());
        assert!(count_votes(&y, None, 3, &reports[1..]).is_err());
    }

    #[test]
    fn empty_nodes_do_not_vote() {
        let (x, y) = (Identity::random(), Identity::random());
        assert!(count_votes(&x, None, 2, &[report("a", &x, true), report("b", &y, true)]).is_ok());
        let reports = [report("a", &x, true), report("b", &y, false)];
        assert!(count_votes(&x, None, 2, &reports).is_err());
        assert!(count_votes(&y, None, 2, &reports).is_ok());
    }

    #[test]
    fn a_client_leaves_its_cluster_for_a_majority_or_for_the_recovered_one() {
        let (old, other) = (Identity::random(), Identity::random());
        let reports = [report("a", &other, false), report("b", &other, false)];
        assert!(count_votes(&other, Some(old.id), 3, &reports[..1]).is_err());
        assert!(count_votes(&other, Some(old.id), 3, &reports).is_ok());
        let new = Identity::recovered(Some(old.clone()), vec!["a".to_owned()]);
        let reports = [
            report("a", &new, false),
            report("b", &old, false),
            report("c", &old, false),
        ];
        assert!(count_votes(&new, Some(old.id), 3, &reports).is_ok());
        assert!(count_votes(&old, None, 3, &reports).is_err());
        // A drill at an address that was no member's.
        assert!(count_votes(&new, Some(old.id), 3, &[report("d", &new, false)]).is_err());
    }

    #[test]
    fn a_list_pins_one_cluster() {
        let id = Identity::random().id;
        let (addresses, pinned, _) = parse_list(&format!("a:1, cluster_id={id} ,b:1")).unwrap();
        assert_eq!((addresses.len(), pinned), (2, Some(id)));
        let other = Identity::random().id;
        for wrong in [
            format!("cluster_id={id}"),
            format!("a:1,member={id}"),
            format!("a:1,member=1@{id},member=1@{other}"),
            "a:1,cluster_id=1".to_owned(),
            format!("a:1,cluster_id={id},cluster_id={other}"),
        ] {
            assert!(parse_list(&wrong).is_err(), "{wrong}");
        }
    }
}
