//! Turns the facts into a verdict. The first row that applies decides.
//!
//! docs/reference/cluster-rules.md shows this table to operators, and docs/internals/adr/0016 gives the reasons and the exceptions.

use std::time::Duration;

use super::facts::{Answer, Bootstrap, Cluster, Content, Host, Id, Lone, Member, Own, Seen, Stage, host, own_leader};
use super::suspicion::Overlap;

/// After a power failure, the other members may boot this much later than the one that has lost its disk.
pub(super) const BOOT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Found,
    Join,
    Wait(Wait),
    /// The node serves, possibly beside another cluster.
    Serve(Option<Conflict>),
    /// The node must not serve again until an operator has decided.
    Stop(Stop),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A founder waits for these hosts, which may have a cluster.
    SilentHosts(Vec<String>),
    /// This host is the first of its own list too.
    OtherFounder(String),
    /// All listed hosts wait to join.
    NoFounder,
    /// These hosts precede a lone node in its list, and may have a cluster that serves.
    EarlierHosts(Vec<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// This listed host is a lone node too, and is the one to stop.
    Rival(String),
    /// The cluster of this host lists the node's address, but may be obsolete.
    ListedElsewhere(String),
    /// The node will stop if this lasts.
    Duplicate(Overlap),
    /// Members of the cluster from which this one was recovered still run. go-dqlite does not notice a recovery.
    Predecessor(Overlap),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// An earlier stop has stored its reason.
    Stored,
    /// The member at this address now belongs to a cluster that a recovery has made of this one.
    Recovered(String),
    /// A lone node yields to the cluster of this listed host.
    Yields(String),
    /// A lone node without a list has the address of a member of this host's cluster.
    TakenAddress(String),
    Duplicate(Overlap),
}

pub fn decide(own: &Own, hosts: &[Host]) -> Verdict {
    match &own.stage {
        Stage::Empty => found_or_join(own, hosts),
        Stage::Joining if lacks_founder(own, hosts) => Verdict::Wait(Wait::NoFounder),
        Stage::Joining => Verdict::Join,
        Stage::Member(cluster) => Facts { own, cluster, hosts }.serve_or_stop(),
    }
}

fn found_or_join(own: &Own, hosts: &[Host]) -> Verdict {
    let silent = Vec::from_iter(hosts.iter().filter(|it| it.answer().is_none()));
    if !own.may_found() || hosts.iter().filter_map(Host::answer).any(Answer::has_cluster) {
        Verdict::Join
    } else if silent.is_empty() || own.bootstrap == Bootstrap::Force {
        Verdict::Found
    } else if let Some(founder) = silent.iter().find(|it| matches!(it.seen, Seen::Founder)) {
        Verdict::Wait(Wait::OtherFounder(founder.address.clone()))
    } else {
        Verdict::Wait(Wait::SilentHosts(silent.iter().map(|it| it.address.clone()).collect()))
    }
}

fn lacks_founder(own: &Own, hosts: &[Host]) -> bool {
    let waits_too = |address: &String| host(hosts, address).and_then(|it| it.answer()?.is_new) == Some(true);
    own.bootstrap != Bootstrap::Never && own.lists_others() && own.listed().all(waits_too)
}

struct Facts<'a> {
    own: &'a Own,
    cluster: &'a Cluster,
    hosts: &'a [Host],
}

/// Whether a lone node or the other cluster should give way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loser {
    ThisNode,
    Other,
}

impl Facts<'_> {
    fn serve_or_stop(&self) -> Verdict {
        let (rival, caller) = (self.rival(), self.caller());
        let proven = self.cluster.suspicion.as_ref().filter(|it| it.is_proven());
        let overlap = proven.map(|it| it.overlap.clone()).or_else(|| self.overlap());
        let is_recovered = self.cluster.led.as_ref().is_some_and(|it| it.is_recovered);

        if self.cluster.has_refusal {
            Verdict::Stop(Stop::Stored)
        } else if let Some(address) = self.successor() {
            Verdict::Stop(Stop::Recovered(address))
        } else if let Some((address, Loser::ThisNode)) = rival {
            Verdict::Stop(Stop::Yields(address))
        } else if let Some((address, Loser::ThisNode)) = caller {
            Verdict::Stop(Stop::TakenAddress(address))
        } else if let Some(suspicion) = proven.filter(|it| it.have_others_had_time()) {
            Verdict::Stop(Stop::Duplicate(suspicion.overlap.clone()))
        } else if let Some(addresses) = self.earlier_hosts() {
            Verdict::Wait(Wait::EarlierHosts(addresses))
        } else if let Some(overlap) = overlap {
            Verdict::Serve(Some(match is_recovered {
                true => Conflict::Predecessor(overlap),
                false => Conflict::Duplicate(overlap),
            }))
        } else if let Some((address, _)) = rival {
            Verdict::Serve(Some(Conflict::Rival(address)))
        } else {
            Verdict::Serve(caller.map(|(address, _)| Conflict::ListedElsewhere(address)))
        }
    }

    /// Returns a member's address at which a recovered cluster answers.
    fn successor(&self) -> Option<String> {
        // This node's list may be outdated: the address may have left the cluster, and serve for a drill now.
        let is_member = |address: &&String| own_leader(self.hosts).is_none_or(|leader| leader.lists(address));
        let is_successor = |address: &&String| host(self.hosts, address).is_some_and(|it| it.is_successor);
        self.cluster
            .possible_members(self.hosts)
            .filter(is_member)
            .find(is_successor)
            .cloned()
    }

    /// Returns the listed host with the strongest other cluster, if this is a lone node.
    ///
    /// A cluster wins if it has several members or lists this node. Among lone nodes, data wins, and then the order of the list.
    /// Ids decide nothing, because clones of one directory share them.
    fn rival(&self) -> Option<(String, Loser)> {
        let is_empty = self.cluster.lone?.content != Content::Data;
        let answers = self
            .own
            .listed()
            .filter_map(|it| Some((it, host(self.hosts, it)?.answer()?)));
        let is_older = |it: &Answer| it.members.len() > 1 || it.lists(&self.own.address);
        let (address, other) = answers
            .filter(|(_, it)| !it.members.is_empty())
            .min_by_key(|(address, it)| (!is_older(it), it.is_empty, !self.precedes(address, it)))?;
        let yields = match (is_empty, other.is_empty) {
            _ if is_older(other) => true,
            (true, false) => true,
            (false, true) => false,
            _ => self.precedes(address, other),
        };
        Some((address.clone(), if yields { Loser::ThisNode } else { Loser::Other }))
    }

    /// Returns true if the lone node at `address` comes before this one. If their lists disagree, as when each host lists itself
    /// first, the addresses decide.
    fn precedes(&self, address: &str, other: &Answer) -> bool {
        let (me, ours) = (&self.own.address, &self.own.list);
        let is_first_in = |list: &[String]| place(list, address) < place(list, me);
        match &other.list {
            // The host may just have yielded to this one. The next survey decides.
            None => false,
            Some(theirs) if theirs.contains(me) && is_first_in(theirs) != is_first_in(ours) => address < me.as_str(),
            Some(_) => is_first_in(ours),
        }
    }

    /// Returns the hosts for which a starting lone node waits, so that at most one of them acknowledges writes.
    ///
    /// The first host waits for nobody, so that it can grow into a cluster. A node that has had its turn restarts without the
    /// others, because none of them founds a cluster without its answer.
    fn earlier_hosts(&self) -> Option<Vec<String>> {
        if !self.cluster.lone?.awaits_turn || self.own.bootstrap == Bootstrap::Force {
            return None;
        }
        let may_serve = |address: &&String| match host(self.hosts, address).map(|it| &it.seen) {
            Some(Seen::Withdrawn) => false,
            Some(Seen::Answer(it)) => !it.members.is_empty() || it.id != Id::None,
            Some(Seen::Silent | Seen::Founder) | None => true,
        };
        let earlier = self.own.list.iter().take_while(|it| **it != self.own.address);
        Some(Vec::from_iter(earlier.filter(may_serve).cloned())).filter(|it| !it.is_empty())
    }

    /// Returns the caller, if this is a lone node without a list, and the caller's cluster has a member at its address.
    ///
    /// This node is either that member, which has lost its disk, or belongs to another project. Nothing tells which.
    fn caller(&self) -> Option<(String, Loser)> {
        let (me, caller) = (&self.own.address, self.cluster.caller.as_ref()?);
        let lone = self.cluster.lone.filter(|_| !self.own.lists_others())?;
        // The caller's address may be another name of this node.
        let other = host(self.hosts, caller)?
            .answer()
            .filter(|it| it.lists(me) && it.lists(caller))?;
        let leader = other.leader.as_ref().and_then(|it| host(self.hosts, it)?.as_leader());
        let yields = yields_address(lone, leader.is_some(), needs_address(&other.members, me));
        Some((caller.clone(), if yields { Loser::ThisNode } else { Loser::Other }))
    }

    /// Looks for the leader of another cluster that lists a node of this one. That also works with go-dqlite, which has no ids.
    fn overlap(&self) -> Option<Overlap> {
        let led = self.cluster.led.as_ref()?;
        self.cluster.other_leaders(self.hosts).find_map(|(leader, theirs)| {
            let is_here = |member: &&Member| {
                let answer = host(self.hosts, &member.address).and_then(Host::answer);
                member.address == self.own.address
                    || answer.is_some_and(|it| led.leader.is_among(&it.members) && !it.lists(leader))
            };
            let mut shared = theirs.members.iter().filter(|it| it.is_among(&led.members));
            Some(Overlap {
                shared: shared.find(is_here)?.address.clone(),
                leader: leader.clone(),
                members: addresses(&theirs.members),
                own_members: addresses(&led.members),
                own_leader: led.leader.id,
            })
        })
    }
}

/// Decides between a lone node and the cluster that lists its address. Forgotten members must not stop a service, so the node needs
/// more evidence as it gets older.
fn yields_address(lone: Lone, has_leader: bool, needs_address: bool) -> bool {
    let (founding, is_young) = (lone.founding, lone.founding.age.is_some_and(|age| age <= BOOT));
    if !founding.is_in_this_run && !is_young {
        false
    } else if has_leader {
        // Yield, because that cluster takes writes, and may have lost nothing but this host's disk.
        true
    } else if founding.is_restore {
        false
    } else {
        lone.content == Content::Blank || (needs_address && is_young)
    }
}

/// Returns true if the voters have no majority without the one at `address`.
fn needs_address(members: &[Member], address: &str) -> bool {
    let voters = || members.iter().filter(|it| it.votes);
    2 * voters().filter(|it| it.address != address).count() <= voters().count()
}

fn addresses(members: &[Member]) -> Vec<String> {
    members.iter().map(|it| it.address.clone()).collect()
}

fn place(list: &[String], address: &str) -> usize {
    list.iter().position(|it| it == address).unwrap_or(usize::MAX)
}
