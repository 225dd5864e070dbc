//! Stops a new node without a list that has founded a cluster at the address of another cluster's member.
//!
//! That node is either the member, which has lost its disk, or belongs to another project. Nothing tells which, so it neither
//! joins nor serves. The members cannot stop it: they only tell it, with a CONNECT request, whom to ask.
//!
//! One forgotten directory must not stop a service. So a node with data yields to a cluster without a leader only in its first
//! minutes, and only if that cluster cannot elect one without this address. A node that was restored from a store yields only to
//! a leader: that cluster takes writes, and may have lost nothing but this host's disk.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::client::{Connector, Report, Role};
use crate::error::{Detail, Error, Result};
use crate::log;
use crate::net::Address;
use crate::node::directory::cluster_identity;
use crate::node::directory::files::{INFO, REPLACED};
use crate::node::instance::Instance;
use crate::node::instance::address_check::signal;
use crate::node::membership::split_cluster::list;

/// No member has this id, so the receiver cannot take the message for a member's raft connection.
const WORD: u64 = u64::from_le_bytes(*b"occupied");
const ANSWER: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_secs(2);
/// After a power failure, the other members may boot this much later than the one that has lost its disk.
const BOOT: Duration = Duration::from_secs(600);

/// Tells the lone nodes of other clusters among `reports` that they have a member's address. Raft never connects to a spare or
/// to a foreign node. `told` is the time of the last message.
pub(super) fn tell(node: &Instance, reports: &[Report], told: &mut Option<Instant>) {
    let callbacks = node.callbacks();
    if callbacks.is_removed() || told.is_some_and(|at| at.elapsed() < AGAIN) {
        return;
    }
    let lone = reports
        .iter()
        .filter(|it| it.members.len() == 1 && callbacks.foreign.contains(&it.address));
    for address in lone.flat_map(|it| Address::parse_peer(&it.address, "address")) {
        signal(WORD, &node.me().address, &address, node.tls(), ANSWER);
        *told = Some(Instant::now());
    }
}

fn ask(node: &Instance, address: &str) -> Option<Report> {
    let connector = Connector::new(None, Vec::new()).secured(node.config().tls.clone());
    let survey = connector.survey(&[address.to_owned()], Instant::now() + ANSWER, |_| false);
    survey.ok()?.reports.pop()
}

/// A member may name a leader that is gone, so the leader has to confirm.
fn has_leader(node: &Instance, member: &Report) -> bool {
    let leader = member.node.leader.as_ref().filter(|it| **it != node.me().address);
    leader.and_then(|it| ask(node, it)).is_some_and(|it| it.leads())
}

/// Returns true if the other voters of `member`'s cluster are no majority.
fn needs_address(member: &Report, address: &str) -> bool {
    let voters = || member.members.iter().filter(|it| it.role == Role::Voter);
    2 * voters().filter(|it| it.address != address).count() <= voters().count()
}

/// Returns true if the node founded its cluster within `BOOT`, by the age of info.yaml. An unknown age counts as young.
fn is_young(node: &Instance) -> bool {
    let written = node.dir().join(INFO).metadata().and_then(|it| it.modified());
    !written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > BOOT))
}

/// Ends this node's service and fails, if the node has founded a cluster without a list and must yield to the cluster of `peer`.
/// `lone_node` handles a node with a list.
pub(super) fn check(node: &Instance, peer: &str) -> Result<()> {
    let (me, callbacks) = (&node.me().address, node.callbacks());
    if !callbacks.has_founded() || node.config().cluster.iter().any(|it| it.to_string() != *me) || !node.status()?.lone
    {
        return Ok(());
    }
    // `peer` may be another name of this node.
    let Some(other) = ask(node, peer).filter(|it| it.lists(me) && it.lists(peer)) else {
        return Ok(());
    };
    let is_led = has_leader(node, &other);
    // `peer` may have joined this node meanwhile.
    let status = node.status()?;
    if !status.lone || !callbacks.has_founded() {
        return Ok(());
    }
    let is_restored = node.config().hold.has_begun();
    let may_be_member = status.blank || (needs_address(&other, me) && is_young(node));
    if !is_led && (is_restored || !may_be_member) {
        if !callbacks.has_warned_of_address.swap(true, Ordering::Relaxed) {
            log::warn(format_args!(
                "{peer} belongs to another cluster ({}), which lists this node's address {me}; this node continues with its own \
                 data. What to do: if that cluster is obsolete, stop its members for good. If this host should be its member, \
                 see docs/operating/clusters.md",
                list(&other.members)
            ));
        }
        return Ok(());
    }
    let dir = node.dir();
    let reason = format!(
        "this node has founded a cluster of its own at {me}, but that is the address of a member of another cluster ({}); it \
         serves no more. What to do: if this host is that member, rename {}, and start it with the setting `cluster` and an empty \
         data directory that has only its *.crt and *.key files, if any. `dqlitepy extract RENAMED FOLDER` saves what was written \
         here. If it belongs to another project, give it another port; if that cluster is obsolete, stop its members for \
         good. In these two cases, delete {}",
        list(&other.members),
        dir.display(),
        dir.join(REPLACED).display()
    );
    // Otherwise a supervisor's restart, or the next worker, would serve again.
    let stored = callbacks
        .identity()
        .id()
        .map(|id| cluster_identity::note_replacement(dir, id, &reason));
    let mut verdict = Error::misuse(reason).with_detail(Detail::Yielded);
    if let Some(Err(error)) = stored {
        verdict = verdict.with(format!("a restart will forget this refusal: {error}"));
    }
    // The listener closes at once, because the engine would still acknowledge the writes of other processes.
    node.close_listener();
    callbacks.lose(verdict.clone());
    Err(verdict)
}
