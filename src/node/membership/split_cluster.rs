//! Detects a split cluster: nodes that share one configured address list have formed two separate clusters.
//!
//! An empty node (the *founder*) starts a new cluster without the others' answers if it is forced to, or lists none. If the founder
//! had merely lost its data while the other nodes were down, two clusters exist once they return. The newer cluster must then
//! stop and report why.
//!
//! While the founder is its cluster's only member, `lone_node` detects that.
//!
//! Once this node's cluster has several members, `SplitDetector` takes over. It concludes that this cluster is the newer one if
//! both of these conditions hold:
//!
//! 1. A node in the address list follows a leader that is not in this cluster's member list.
//! 2. That leader's member list contains a node that now belongs to this cluster.
//!
//! Members of the older cluster still have the founder's address in their member list. So the first condition does not hold for
//! them while the founder leads the newer cluster. The detection also works with go-dqlite nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Conn, Member, WakeSlot, members, who_leads};
use crate::engine::Status;
use crate::error::{Error, Result};
use crate::log;
use crate::metrics::Metrics;
use crate::node::instance::Instance;

/// The timeout for asking a node in the configured cluster list which cluster it belongs to.
const LOOK: Duration = Duration::from_millis(300);

/// How long two leaders must coexist before that counts as two separate clusters. Within one cluster, a paused or partitioned
/// leader can coexist with its successor for one election timeout.
const SETTLED: Duration = Duration::from_secs(2);

/// How long a node keeps running after it has detected that its cluster duplicates an older cluster. The delay lets the other
/// members detect that too. They cannot do so without a leader.
const FOR_THE_OTHERS: Duration = Duration::from_secs(2);

/// dqlite's default election timeout. If the option `network_latency_ms` is set, the timeout is derived from that option instead.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_IN_LATENCIES: u64 = 15;

/// Detects that the nodes in the configured address list have formed two separate clusters. It periodically looks for a leader
/// outside this node's cluster.
#[derive(Default)]
pub(crate) struct SplitDetector {
    /// A round-robin counter that selects the next address to ask. It cycles through the configured addresses that are not
    /// members.
    turn: usize,
    seen: Option<Seen>,
    /// The addresses of all members since this node's start. A member that was removed holds no older cluster, and is not asked.
    members: HashSet<String>,
}

/// An observation of another cluster's leader.
struct Seen {
    leader: String,
    its_members: Vec<Member>,
    /// The address of a node that belongs to this node's cluster, although `leader` also lists it as a member.
    lost: String,
    /// The id of the leader of this node's cluster.
    ours: u64,
    since: Instant,
}

impl SplitDetector {
    /// Checks whether this node's cluster was founded by mistake while an older one still existed. If so, returns the error with
    /// which the node must stop. `own` lists the members of this node's cluster.
    pub(crate) fn look(
        &mut self,
        node: &Arc<Instance>,
        status: &Status,
        own: &[Member],
        slot: &Arc<WakeSlot>,
    ) -> Option<Error> {
        self.members.extend(own.iter().map(|member| member.address.clone()));
        if node.callbacks().identity().get().is_some_and(|it| it.is_recovered()) {
            self.warn_of_old_members(node, status, own, slot);
            return None;
        }
        let settled = SETTLED.max(2 * election_timeout(node));
        if let Some(seen) = self.seen.as_ref().filter(|seen| seen.since.elapsed() >= settled) {
            // Who stops at once leaves the others without a leader, and then they cannot tell any more.
            return (seen.since.elapsed() >= settled + FOR_THE_OTHERS).then(|| two_clusters(node, own, seen));
        }
        let before = self.seen.take();
        let ours = own.iter().find(|member| member.id == status.leader)?;
        let comparison = Comparison { node, slot, own, ours };
        let now = match &before {
            Some(seen) => comparison.through(&seen.leader).ok().flatten(),
            None => self.ask_strangers(&comparison),
        }?;
        // Should the leader here be lost before the others see two clusters, they must not be led to that one.
        let addresses = now.its_members.iter().map(|member| member.address.clone());
        node.callbacks().note_other_cluster(addresses.collect());
        let same = before.filter(|it| it.leader == now.leader && it.ours == now.ours);
        self.seen = Some(Seen {
            since: same.map_or(now.since, |it| it.since),
            ..now
        });
        None
    }

    /// A recovery replaces a cluster with a new one. This function logs a warning if this node belongs to the new cluster and
    /// members of the old one are still running. That can happen because go-dqlite does not notice a recovery.
    /// The new cluster keeps running regardless.
    fn warn_of_old_members(&mut self, node: &Arc<Instance>, status: &Status, own: &[Member], slot: &Arc<WakeSlot>) {
        let ours = own.iter().find(|member| member.id == status.leader);
        let (false, Some(ours), Some(asked)) = (self.seen.is_some(), ours, self.next_stranger(node, own)) else {
            return;
        };
        self.seen = Comparison { node, slot, own, ours }.through(&asked).ok().flatten();
        if let Some(seen) = &self.seen {
            log::warn(format_args!(
                "node {} at {} belongs to a recovered cluster, while {} still leads the old one ({}). Stop the old members, \
                 and start them with empty data directories",
                node.me().id,
                node.me().address,
                seen.leader,
                list(&seen.its_members)
            ));
        }
    }

    /// Searches for the leader of a separate cluster among the configured nodes. Asks the configured nodes that are not members
    /// of this node's cluster, one after another, until the timeout `LOOK` has passed.
    ///
    /// One call asks several nodes because there may be no later chance. This node searches only while its own cluster has a
    /// leader, and that leader stops soon after it has detected the separate cluster itself.
    fn ask_strangers(&mut self, comparison: &Comparison<'_>) -> Option<Seen> {
        let (until, mut asked) = (soon(), Vec::new());
        while Instant::now() < until {
            let next = self.next_stranger(comparison.node, comparison.own);
            let next = next.filter(|next| !asked.contains(next))?;
            if let Ok(Some(seen)) = comparison.through(&next) {
                return Some(seen);
            }
            asked.push(next);
        }
        None
    }

    /// Returns the configured addresses that belong to no present or former member. `own` lists the present ones.
    pub(crate) fn strangers(&self, node: &Instance, own: &[Member]) -> Vec<String> {
        let listed = node.config().cluster.iter().map(ToString::to_string);
        listed
            .filter(|it| !lists(own, it) && !self.members.contains(it))
            .collect()
    }

    /// Returns the next of those addresses, in round-robin order.
    fn next_stranger(&mut self, node: &Instance, own: &[Member]) -> Option<String> {
        let strangers = self.strangers(node, own);
        self.turn = (self.turn + 1) % strangers.len().max(1);
        strangers.into_iter().nth(self.turn)
    }
}

/// Compares another node's cluster with the members and the leader of this node's cluster.
struct Comparison<'a> {
    node: &'a Arc<Instance>,
    slot: &'a Arc<WakeSlot>,
    own: &'a [Member],
    ours: &'a Member,
}

impl Comparison<'_> {
    /// Asks the node at address `asked` which leader it follows. Returns details of that leader if it leads a separate cluster.
    /// A cluster counts as separate if its leader is not one of our members, but its member list contains one of our nodes.
    fn through(&self, asked: &str) -> Result<Option<Seen>> {
        let (_, leader) = who_leads(&mut self.dial(asked)?, soon())?;
        if leader.is_empty() || lists(self.own, &leader) {
            return Ok(None);
        }
        let mut conn = self.dial(&leader)?;
        if who_leads(&mut conn, soon())?.1 != leader {
            return Ok(None);
        }
        let its_members = members(&mut conn, soon())?;
        let both = its_members.iter().filter(|member| is_among(member, self.own));
        let lost = both.into_iter().find(|member| self.is_here(member, &leader));
        Ok(lost.map(|member| member.address.clone()).map(|lost| Seen {
            lost,
            ours: self.ours.id,
            since: Instant::now(),
            leader,
            its_members,
        }))
    }

    /// Returns true if `member` belongs to this node's cluster and not to the separate cluster led by `leader`. Both clusters
    /// have `member` in their member lists.
    fn is_here(&self, member: &Member, leader: &str) -> bool {
        let me = self.node.me();
        if (member.id, &member.address) == (me.id, &me.address) {
            return true;
        }
        let knows = self
            .dial(&member.address)
            .and_then(|mut conn| members(&mut conn, soon()));
        knows.is_ok_and(|knows| is_among(self.ours, &knows) && !lists(&knows, leader))
    }

    fn dial(&self, address: &str) -> Result<Conn> {
        self.node
            .connector(Metrics::new())
            .for_call(self.slot)
            .dial(address, soon())
    }
}

fn soon() -> Instant {
    Instant::now() + LOOK
}

fn election_timeout(node: &Instance) -> Duration {
    let latency = node.config().options.network_latency_ms;
    latency.map_or(ELECTION_TIMEOUT, |ms| {
        Duration::from_millis(u64::from(ms) * TIMEOUT_IN_LATENCIES)
    })
}

fn two_clusters(node: &Instance, own: &[Member], other: &Seen) -> Error {
    Error::misuse(format!(
        "there are two clusters of the listed nodes: the one of this node ({}), and the one that {} leads ({}). {} belongs to \
         this one, while the other one lists it too: it has lost its data, and was started as if for the first time. This \
         node serves no more, so that the two do not grow apart in silence. To join the other one, start it with an empty \
         data directory; what was written to this one is in {} and with its other members only",
        list(own),
        other.leader,
        list(&other.its_members),
        other.lost,
        node.dir().display()
    ))
}

pub(super) fn list(members: &[Member]) -> String {
    let addresses: Vec<&str> = members.iter().map(|member| member.address.as_str()).collect();
    addresses.join(", ")
}

fn lists(members: &[Member], address: &str) -> bool {
    members.iter().any(|member| member.address == address)
}

fn is_among(member: &Member, members: &[Member]) -> bool {
    members
        .iter()
        .any(|it| (it.id, &it.address) == (member.id, &member.address))
}
