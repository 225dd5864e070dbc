//! Joins this node to a cluster. Every step can be interrupted and retried.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Client, Expected, Identity, Member, Membership, WakeSlot, members};
use crate::error::{Detail, Error, Result};
use crate::log;
use crate::metrics::Metrics;
use crate::net::Address;
use crate::node::directory::files;
use crate::node::directory::files::entry;
use crate::node::instance::Instance;
use crate::node::instance::address_check;
use crate::node::membership::standing;
use crate::node::start::founding;
use crate::sys;

/// The timeout of one attempt to join. The background thread retries.
const ATTEMPT_MS: u32 = 5_000;

/// The timeout for asking the cluster whether an unknown peer is a member.
const ANSWER: Duration = Duration::from_secs(1);

/// Asks the leader to make this node a member.
pub(crate) fn attempt(node: &Instance, slot: &Arc<WakeSlot>) -> Result<()> {
    let me = node.me();
    let peers = node.callbacks().peers(node.config());
    if peers.is_empty() {
        return Err(Error::internal(format!(
            "the node at {} waits to join a cluster, but knows no member of it: start it with a cluster list",
            me.address
        )));
    }
    if node.callbacks().is_new() && node.callbacks().others().is_empty() {
        check_list(node, slot)?;
    }
    let pinned = node.config().options.cluster_id;
    let mut client = Client::new(peers)
        .pinned(pinned)
        .secured(node.config().tls.clone())
        .for_call(slot);
    client.set_timeout(ATTEMPT_MS);
    // An interrupted join may have left entries of that cluster here.
    let begun = node.callbacks().identity().id().filter(|_| !node.callbacks().is_new());
    let expect = |cluster: Option<_>| Expected::Fixed(cluster.map(|cluster| Membership { node: me.id, cluster }));
    client.connector = client.connector.expecting(expect(begun));
    let identity = client.identity()?.or(pinned.map(Identity::of));
    client.connector = client
        .connector
        .expecting(expect(identity.as_ref().map(|it| it.id).or(begun)));
    let members = client.cluster()?;
    // Whoever leads them will open a link to this node, and may not be in the list that it was started with.
    node.callbacks().learn(&members.iter().map(entry).collect::<Vec<_>>());
    address_check::check(node)?;
    // Before the first entry can arrive, so that this node never has data without the id.
    if let Some(identity) = identity.filter(|it| node.callbacks().identity().get().as_ref() != Some(it)) {
        node.callbacks().identity().set(identity)?;
    }
    // In the list before anything of it was in the directory: this node was a member once and has lost what it
    // acknowledged then. Going on under the same entry could undo what a majority agreed on.
    if node.callbacks().is_new() {
        if members.iter().any(|member| is(member, node)) {
            client.remove(me.id)?;
            log::info(format_args!(
                "node {} at {} was a member once and has lost its data: it was removed and joins anew",
                me.id, me.address
            ));
        }
        node.callbacks().begin_joining()?;
    }
    let address = Address::parse_peer(&me.address, "address")?;
    node.background()
        .enter_cluster(node, |targets| client.enter(me.id, &address, targets))?;
    let (moves, lists) = (node.callbacks().moves(), node.callbacks().lists());
    let members = client.cluster()?;
    let entries: Vec<_> = members.iter().map(entry).collect();
    node.callbacks().keep(&entries, moves, lists)?;
    files::remove_join(node.dir())
}

/// Fails if no listed host will found a cluster, and logs that once.
fn check_list(node: &Instance, slot: &Arc<WakeSlot>) -> Result<()> {
    founding::check_any_founder(node.config(), &node.me().address, slot).inspect_err(|error| {
        if error.detail() == Detail::NeedsOperator && node.background().why_unjoined().as_ref() != Some(error) {
            log::warn(format_args!("{error}"));
        }
    })
}

fn is(member: &Member, node: &Instance) -> bool {
    member.id == node.me().id && member.address == node.me().address
}

/// Handles a JOIN request, with which the leader of another cluster asks this node to join that cluster. Runs on the listener's
/// thread, but the join itself runs in the background.
///
/// Fails if the node has data, if its configuration requires a particular cluster id, or if its node id is not `id`.
pub(crate) fn follow(node: &Arc<Instance>, id: u64, leader: &str) -> Result<()> {
    let me = node.me();
    if id != me.id {
        return Err(Error::invalid(format!(
            "the node at {} has the id {}",
            me.address, me.id
        )));
    }
    let leader = Address::parse_peer(leader, "leader")?;
    if let Some(pinned) = node.config().options.cluster_id {
        return Err(Error::misuse(format!(
            "the node at {} is pinned to the cluster {pinned}",
            me.address
        )));
    }
    node.check_blank()?;
    let doing = Arc::clone(node);
    sys::spawn("dqlite-rejoin", move || {
        if let Err(error) = leave_for(&doing, &leader) {
            let me = doing.me();
            log::warn(format_args!(
                "node {} at {} was asked to join the cluster of {leader}, and does not: {error}",
                me.id, me.address
            ));
        }
    })
    .map_err(|error| Error::internal(format!("no thread for the node to join on: {error}")))?;
    Ok(())
}

/// Fetches the member list of `leader`'s cluster, then discards this node's own empty cluster in order to join that one.
fn leave_for(node: &Instance, leader: &Address) -> Result<()> {
    let client = Client::new(vec![leader.clone()]).secured(node.config().tls.clone());
    let members = client.cluster()?;
    node.rejoin(&members.iter().map(entry).collect::<Vec<_>>())
}

/// Admits the most recent unknown peer that tried to open a Raft connection, if the leader lists the peer as a member.
pub(crate) fn confirm_newcomer(node: &Arc<Instance>, slot: &Arc<WakeSlot>) -> Result<()> {
    let newcomers = node.callbacks().newcomers();
    let Some((id, address)) = newcomers.take_waiting() else {
        return Ok(());
    };
    standing::check_caller(node, &address, slot)?;
    let deadline = Instant::now() + ANSWER;
    let connector = node.connector(Metrics::new()).for_call(slot);
    let (mut leader, _) = connector.leader(deadline)?;
    let present = members(&mut leader, deadline)?;
    let is_member = |member: &Member| member.id == id && member.address == address;
    if present.iter().any(is_member) {
        newcomers.confirm(id, address);
    }
    Ok(())
}
