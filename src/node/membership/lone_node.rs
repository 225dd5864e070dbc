//! Decides whether a *lone node*, whose cluster has never had another member, may serve beside the other hosts of its list.
//!
//! It stops if another cluster has several members or lists it. Of several lone nodes, the first one in the list that has data
//! continues, or else the first one. The others store their refusal. Ids decide nothing, because clones of one directory share them.
//!
//! Unless its bootstrap is forced, a lone node takes no clients and no members until each host before it in the list has no
//! cluster or has withdrawn. So at most one of them acknowledges writes. The first host waits for nobody, so that it can grow into a
//! cluster. A node that has served under its list restarts without the others, because none of them founds a cluster without its
//! answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Client, Connector, Report, Survey, WakeSlot};
use crate::engine::Status;
use crate::error::{Detail, Error, Kind, Result};
use crate::log;
use crate::net::Address;
use crate::node::config::Bootstrap;
use crate::node::directory::files::{self, REPLACED};
use crate::node::directory::{cluster_identity, doubt};
use crate::node::instance::{Instance, withdrawals};
use crate::node::membership::split_cluster::list;
use crate::node::start::Pause;

/// The timeout for asking the listed hosts. A host that is down delays the first host's start by this time.
const LOOK: Duration = Duration::from_millis(600);
/// The timeout for a start that cannot continue without the listed hosts' answers.
const LONG_LOOK: Duration = Duration::from_secs(2);

/// A separate cluster that contains a node from this node's configured address list. `find` reports it while this node is the
/// only member of its own cluster.
pub(crate) struct OtherCluster {
    /// The error to report if this node stops serving because it has detected a separate cluster.
    verdict: Error,
    /// True if this node must stop. False if the mistake may be the other node's.
    pub(crate) is_certain: bool,
    pub(crate) address: String,
    /// Whether this node had no data at the comparison.
    was_empty: bool,
    /// The listed hosts that have not decided yet whether they may serve.
    waiting: Vec<String>,
}

impl OtherCluster {
    /// Ends the node's service, and stores and returns the reason. Without that record a restart
    /// would serve while the other host is down, and one write could make an empty node win against the real data.
    pub(crate) fn yield_to(self, node: &Instance) -> Error {
        let lasting = format!(
            "{}. Then, or if the list was wrong, delete {}",
            self.verdict.message(),
            node.dir().join(REPLACED).display()
        );
        let id = node.callbacks().identity().id();
        let stored = id.map(|id| cluster_identity::note_replacement(node.dir(), id, &lasting));
        let verdict = match &stored {
            None => self.verdict,
            Some(Ok(())) => Error::misuse(lasting),
            Some(Err(error)) => self
                .verdict
                .with(format!("a restart will forget this refusal: {error}")),
        }
        .with_detail(Detail::Yielded);
        // The listener closes at once, because the engine would still acknowledge the writes of other processes.
        node.close_listener();
        node.callbacks().lose(verdict.clone());
        if self.was_empty && node.callbacks().has_data() {
            // If the file cannot be removed, the other hosts still wait, and the write can be extracted from the directory.
            let _ = files::remove(node.dir(), REPLACED);
            log::error(format_args!(
                "the node at {} has got its first write just before its refusal. What to do: keep its directory, and restart it",
                node.me().address
            ));
        } else if stored == Some(Ok(())) {
            withdrawals::send(&node.me().address, &self.waiting, node.config());
        }
        verdict
    }
}

/// Blocks until the starting node may serve, and fails if it never may. Its port answers meanwhile, so that an empty first host
/// learns that it must not found a cluster.
pub(crate) fn await_turn(node: &Instance, pause: Pause<'_>) -> Result<()> {
    let (slot, mut limit) = (Arc::default(), LOOK);
    let (hosts, identity) = (hosts_up_to(node), node.callbacks().identity());
    let is_forced = node.config().options.bootstrap == Bootstrap::Force;
    let has_turn = hosts.len() == 1 || identity.has_had_turn(&hosts);
    loop {
        node.check()?;
        let status = name_cluster(node).and_then(|()| node.status());
        let obstacle = match status.and_then(|status| look(node, &status, limit, &slot)) {
            Ok(None) => return Ok(()),
            Ok(Some((_, Some(other)))) if other.is_certain => return Err(other.yield_to(node)),
            Ok(Some(_)) if has_turn => return Ok(()),
            Ok(Some((survey, _))) => match earlier_hosts(node, &survey).filter(|_| !is_forced) {
                Some(obstacle) => obstacle,
                None => {
                    // A full disk must not prevent the start. Without the record, the next one waits again.
                    let _ = node.callbacks().note_turn(&hosts);
                    return Ok(());
                }
            },
            // An engine that applies a long log may answer late.
            Err(error) => {
                pause(Error::new(
                    Kind::Timeout,
                    format!("the node is still starting: {error}"),
                ))?;
                continue;
            }
        };
        limit = LONG_LOOK;
        pause(obstacle)?;
    }
}

/// Lets a node that has founded its cluster by force restart without the hosts before it.
pub(crate) fn note_founding(node: &Instance) {
    let hosts = hosts_up_to(node);
    if hosts.len() > 1 && node.config().options.bootstrap == Bootstrap::Force {
        // Without the record, the next start waits.
        let _ = node.callbacks().note_turn(&hosts);
    }
}

/// Returns the listed hosts before this node, and then the node.
fn hosts_up_to(node: &Instance) -> Vec<String> {
    let me = &node.me().address;
    let earlier = listed(node).into_iter().take_while(|it| it != me);
    earlier.chain([me.clone()]).collect()
}

/// Gives a cluster of one member an id if it has none, as after go-dqlite. The file `cluster-id` shows that a moved node is lone,
/// and a turn or a refusal is stored with the id.
fn name_cluster(node: &Instance) -> Result<()> {
    let (me, identity) = (node.me(), node.callbacks().identity());
    if identity.id().is_none()
        && doubt::read(node.dir()).is_none()
        && matches!(node.members()?.as_slice(), [only] if (only.id, &only.address) == (me.id, &me.address))
    {
        // A full disk must not prevent the start. It also prevents a move, so the log still shows that the node is lone.
        let _ = identity.create(true);
    }
    Ok(())
}

/// Returns the reason to wait, if a host before this one in the list may have a cluster that serves.
fn earlier_hosts(node: &Instance, survey: &Survey) -> Option<Error> {
    let (me, listed) = (&node.me().address, listed(node));
    // A spare that has just started lists no members, but has an id.
    let clusters = survey
        .reports
        .iter()
        .filter(|it| !it.members.is_empty() || it.node.identity.is_some());
    let silent = survey
        .silent
        .iter()
        .filter(|(it, _)| !node.callbacks().withdrawals.contains(it));
    let awaited: Vec<String> = clusters
        .map(|it| (&it.address, "it has another cluster"))
        .chain(silent.map(|(address, why)| (address, why.message())))
        .filter(|(address, _)| place(&listed, address) < place(&listed, me))
        .map(|(address, why)| format!("{address} ({why})"))
        .collect();
    (!awaited.is_empty()).then(|| {
        let message = format!(
            "the node at {me} has run alone, and does not serve while a host before it in the list may have other data; it waits \
             for {}. What to do: start those hosts, with empty data directories if this host's data is to continue. Or put {me} \
             first in the list of all hosts",
            awaited.join(", ")
        );
        Error::new(Kind::NoLeader, message).with_detail(Detail::NeedsOperator)
    })
}

fn listed(node: &Instance) -> Vec<String> {
    node.config().cluster.iter().map(ToString::to_string).collect()
}

/// Returns true if the node's cluster has never had another member. The log shows this only until the node changes its address.
/// After that, `cluster-id` does.
fn is_lone(node: &Instance, status: &Status) -> Result<bool> {
    // `cluster-id` records a second member later than the log does, and the log may have lost that member through damage.
    let is_marked = || node.callbacks().identity().is_alone() && doubt::read(node.dir()).is_none();
    Ok(status.lone || (is_marked() && node.members()?.len() == 1))
}

/// Looks for another cluster among the listed hosts of a running node.
pub(crate) fn find(node: &Instance, status: &Status, slot: &Arc<WakeSlot>) -> Option<OtherCluster> {
    look(node, status, LOOK, slot).ok()??.1
}

/// Returns None unless this is a lone node that lists other hosts.
fn look(
    node: &Instance,
    status: &Status,
    limit: Duration,
    slot: &Arc<WakeSlot>,
) -> Result<Option<(Survey, Option<OtherCluster>)>> {
    let (me, listed) = (&node.me().address, listed(node));
    let others: Vec<String> = listed.iter().filter(|it| *it != me).cloned().collect();
    if others.is_empty() || !is_lone(node, status)? {
        return Ok(None);
    }
    let connector = Connector::new(None, Vec::new()).secured(node.config().tls.clone());
    let survey = connector
        .for_call(slot)
        .survey(&others, Instant::now() + limit, |_| false)?;
    let client = Client::with(connector).for_call(slot);
    client.set_timeout(limit.as_millis() as u32);
    let is_older = |it: &Report| it.members.len() > 1 || it.lists(me);
    let clusters = survey.reports.iter().filter(|it| !it.members.is_empty());
    let strongest = clusters
        .map(|it| (it, !is_older(it) && precedes(&it.address, me, &listed, &client)))
        .min_by_key(|(it, first)| (!is_older(it), it.node.is_empty(), !first, place(&listed, &it.address)));
    let Some((other, comes_first)) = strongest else {
        return Ok(Some((survey, None)));
    };
    // The other hosts may have joined this cluster since the survey.
    let status = node.status()?;
    if !is_lone(node, &status)? {
        return Ok(None);
    }
    // Entries that are not applied yet may be data.
    let is_empty = status.blank || (status.applied_index >= status.last_index && !node.callbacks().has_data());
    let yields = if is_empty == other.node.is_empty() {
        comes_first
    } else {
        is_empty
    };
    let waits = |it: &&Report| it.node.profile.as_ref().is_some_and(|profile| profile.is_unchecked);
    let other = OtherCluster {
        verdict: verdict(node, is_empty, other, &survey),
        is_certain: is_older(other) || yields,
        address: other.address.clone(),
        was_empty: is_empty,
        waiting: survey
            .reports
            .iter()
            .filter(waits)
            .map(|it| it.address.clone())
            .collect(),
    };
    Ok(Some((survey, Some(other))))
}

fn place(list: &[String], address: &str) -> usize {
    list.iter().position(|it| it == address).unwrap_or(usize::MAX)
}

/// Returns true if `other` comes before `me`. If their lists disagree, as when each host lists itself first, the addresses decide.
fn precedes(other: &str, me: &str, listed: &[String], client: &Client) -> bool {
    let is_first_in = |list: &[String]| place(list, other) < place(list, me);
    // A host that no longer answers may just have yielded to this one. The next look decides.
    let Ok(status) = Address::parse_peer(other, "address").and_then(|it| client.status(&it)) else {
        return false;
    };
    let theirs = status.setup.unwrap_or_default().cluster;
    if theirs.iter().any(|it| it == me) && is_first_in(&theirs) != is_first_in(listed) {
        return other < me;
    }
    is_first_in(listed)
}

fn verdict(node: &Instance, is_empty: bool, other: &Report, survey: &Survey) -> Error {
    let (me, dir) = (&node.me().address, node.dir().display());
    let content = |address: &String, is_empty| format!("{address} {}", if is_empty { "is empty" } else { "has data" });
    let answered = survey
        .reports
        .iter()
        .map(|it| content(&it.address, it.node.is_empty() || it.members.is_empty()));
    let silent = survey
        .silent
        .iter()
        .map(|(address, _)| format!("{address} does not answer"));
    let hosts: Vec<String> = [content(me, is_empty)]
        .into_iter()
        .chain(answered)
        .chain(silent)
        .collect();
    Error::misuse(format!(
        "this node founded a cluster of its own ({me}) while {} belongs to another one ({}); it serves no more, because \
         clusters cannot be merged: {}. What to do: stop this host's program, rename {dir}, and start it with an empty data \
         directory, into which you copy only the *.crt and *.key files, if any. It then joins the other cluster. \
         `dqlitepy extract RENAMED FOLDER` saves what was written here as SQLite files. To keep this host's data instead, \
         stop all hosts, and empty the others in that way",
        other.address,
        list(&other.members),
        hosts.join(", ")
    ))
}
