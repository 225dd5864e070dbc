//! Asks `belonging` whether a node with a cluster may serve: at its start, periodically, and when an unknown node connects.
//!
//! Each function here gathers the node's own facts, and fails if the node has had to stop.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::belonging::{
    self, Bootstrap, Cluster, Conflict, Content, Founding, Led, Lone, Stage, Suspicion, Verdict, Wait,
};
use crate::client::{Member, WakeSlot};
use crate::engine::Status;
use crate::error::{Error, Kind, Result};
use crate::node::config::Config;
use crate::node::directory::cluster_identity::{self, ClusterIdentity};
use crate::node::directory::doubt;
use crate::node::instance::Instance;
use crate::node::membership::verdict::Case;
use crate::node::start::Pause;
use crate::node::survey::{self, Findings, Surveyor};

/// dqlite's default election timeout. If the option `network_latency_ms` is set, the timeout is derived from that option instead.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_IN_LATENCIES: u64 = 15;

/// Asks the members `others` before the engine of the node at `address` starts.
pub(super) fn before_start(config: &Config, address: &str, others: Vec<String>) -> Result<Findings> {
    let id = ClusterIdentity::load(&config.dir).id();
    let cluster = Cluster {
        has_refusal: cluster_identity::replacement(&config.dir).is_some(),
        is_before_start: true,
        others,
        ..Cluster::default()
    };
    let own = survey::own(config, address, Stage::Member(Box::new(cluster)));
    let found = Surveyor::new(config)
        .of_member(id, Vec::new())
        .survey(&own, survey::BRIEF)?;
    let dir = &config.dir;
    let (_, case) = obey(Case { own, found, id, dir }, None)?;
    Ok(case.found)
}

/// Asks the members `others` of a running node.
pub(super) fn poll(node: &Instance, status: &Status, others: Vec<String>, slot: &Arc<WakeSlot>) -> Result<Findings> {
    let cluster = Cluster {
        others,
        leads: status.leads,
        ..Cluster::default()
    };
    Ok(judge(node, cluster, survey::USUAL, slot)?.1.found)
}

/// Asks the unknown node at `caller`, which has connected as if it were a member.
pub(super) fn check_caller(node: &Instance, caller: &str, slot: &Arc<WakeSlot>) -> Result<()> {
    if lists_others(node) {
        return Ok(());
    }
    let Some(mut lone) = lone(node, &node.status()?)? else {
        return Ok(());
    };
    lone.founding = Founding {
        is_in_this_run: node.callbacks().has_founded(),
        ..node.callbacks().identity().founding()
    };
    let cluster = Cluster {
        lone: Some(lone),
        caller: Some(caller.to_owned()),
        ..Cluster::default()
    };
    if let (Verdict::Serve(Some(conflict)), case) = judge(node, cluster, survey::USUAL, slot)?
        && !node.callbacks().note_listed_elsewhere()
    {
        case.warn(node, &conflict);
    }
    Ok(())
}

/// Blocks until a starting lone node may serve. Its port answers meanwhile, so that an empty first host learns that it must not
/// found a cluster.
pub(crate) fn await_turn(node: &Instance, pause: Pause<'_>) -> Result<()> {
    let (hosts, mut limit) = (hosts_up_to(node), survey::BRIEF);
    let awaits_turn = hosts.len() > 1 && !node.callbacks().identity().has_had_turn(&hosts);
    loop {
        node.check()?;
        match name_cluster(node).and_then(|()| judge_lone(node, awaits_turn, limit)) {
            Ok((Verdict::Wait(Wait::EarlierHosts(earlier)), case)) => {
                limit = survey::PATIENT;
                pause(case.awaits(&earlier))?;
            }
            Ok((_, case)) => {
                if awaits_turn && case.lone().is_some() {
                    // A full disk must not prevent the start. Without the record, the next one waits again.
                    let _ = node.callbacks().note_turn(&hosts);
                }
                return Ok(());
            }
            Err(error) => {
                node.check()?;
                // An engine that applies a long log may answer late.
                pause(Error::new(
                    Kind::Timeout,
                    format!("the node is still starting: {error}"),
                ))?;
            }
        }
    }
}

/// Asks the listed hosts once after a restart, in case `cluster.yaml` names members that the log of a lone node lacks.
pub(crate) fn after_restart(node: &Instance) -> Result<()> {
    // The node's thread repeats a survey that has failed.
    judge_lone(node, false, survey::BRIEF)
        .map(drop)
        .or_else(|_| node.callbacks().check())
}

fn judge_lone(node: &Instance, awaits_turn: bool, limit: Duration) -> Result<(Verdict, Case<'_>)> {
    let cluster = Cluster {
        lone: lone(node, &node.status()?)?.map(|it| Lone { awaits_turn, ..it }),
        ..Cluster::default()
    };
    judge(node, cluster, limit, &Arc::default())
}

/// Lets a node that has founded its cluster by force restart without the hosts before it.
pub(crate) fn note_founding(node: &Instance) {
    let hosts = hosts_up_to(node);
    if hosts.len() > 1 && node.config().options.bootstrap == Bootstrap::Force {
        // Without the record, the next start waits.
        let _ = node.callbacks().note_turn(&hosts);
    }
}

/// Looks for another cluster among the listed hosts of a running node.
#[derive(Default)]
pub(super) struct Watch {
    /// The addresses of all members since this node's start.
    members: HashSet<String>,
    suspicion: Option<Suspicion>,
    looked: Option<Instant>,
    has_warned: bool,
}

impl Watch {
    pub(super) fn look(
        &mut self,
        node: &Instance,
        status: &Status,
        members: &[Member],
        slot: &Arc<WakeSlot>,
    ) -> Result<()> {
        self.members.extend(members.iter().map(|it| it.address.clone()));
        if !lists_others(node) {
            return Ok(());
        }
        if let (Some(before), Some(suspicion)) = (self.looked.replace(Instant::now()), &mut self.suspicion) {
            suspicion.grow(before.elapsed());
        }
        let cluster = Cluster {
            lone: lone(node, status)?,
            led: members.iter().find(|it| it.id == status.leader).map(|leader| Led {
                leader: survey::member(leader),
                members: members.iter().map(survey::member).collect(),
                strangers: self.strangers(node, members),
                is_recovered: node.callbacks().identity().get().is_some_and(|it| it.is_recovered()),
            }),
            suspicion: self.suspicion.clone(),
            ..Cluster::default()
        };
        let (verdict, case) = judge(node, cluster, survey::BRIEF, slot)?;
        let before = self.suspicion.take();
        match verdict {
            Verdict::Serve(Some(Conflict::Duplicate(overlap))) => {
                // If this cluster loses its leader before it stops, its clients must not be led to the other one.
                node.callbacks().note_other_cluster(overlap.members.clone());
                if before.is_none() {
                    self.looked = Some(Instant::now());
                }
                self.suspicion = Some(Suspicion::after(before, overlap, election_timeout(node)));
            }
            Verdict::Serve(Some(conflict)) if !self.has_warned => {
                self.has_warned = true;
                case.warn(node, &conflict);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the listed addresses that belong to no present or former member. `members` are the present ones.
    pub(super) fn strangers(&self, node: &Instance, members: &[Member]) -> Vec<String> {
        let is_known = |it: &String| self.members.contains(it) || members.iter().any(|member| member.address == *it);
        let listed = node.config().cluster.iter().map(ToString::to_string);
        listed.filter(|it| !is_known(it)).collect()
    }
}

/// Surveys the hosts for a running node, and asks the table.
fn judge<'a>(
    node: &'a Instance,
    mut cluster: Cluster,
    limit: Duration,
    slot: &Arc<WakeSlot>,
) -> Result<(Verdict, Case<'a>)> {
    let (config, callbacks, id) = (node.config(), node.callbacks(), node.callbacks().identity().id());
    let own_with = |cluster| survey::own(config, &node.me().address, Stage::Member(Box::new(cluster)));
    let surveyor = Surveyor::new(config).of_member(id, callbacks.withdrawals.addresses());
    let found = surveyor.for_call(slot).survey(&own_with(cluster.clone()), limit)?;
    if let Some(before) = cluster.lone.filter(|_| !found.survey.reports.is_empty()) {
        // Look at this node again, because the hosts that answered may have joined it during the survey, or it may have got data.
        cluster.lone = lone(node, &node.status()?)?.map(|now| Lone {
            content: now.content,
            ..before
        });
    }
    let (own, dir) = (own_with(cluster), node.dir());
    obey(Case { own, found, id, dir }, Some(node))
}

fn obey<'a>(case: Case<'a>, node: Option<&Instance>) -> Result<(Verdict, Case<'a>)> {
    match belonging::decide(&case.own, &case.found.hosts) {
        Verdict::Stop(reason) => Err(case.stop(&reason, node)),
        verdict => Ok((verdict, case)),
    }
}

/// Returns None if the node's cluster has had another member.
fn lone(node: &Instance, status: &Status) -> Result<Option<Lone>> {
    // The log shows that the node is lone only until the node changes its address. After that, rely on `cluster-id`. Check the
    // members and the mark of doubt too: the file records a second member later than the log, and a damaged log may have lost it.
    let is_marked =
        || lists_others(node) && node.callbacks().identity().is_alone() && doubt::read(node.dir()).is_none();
    let is_lone = status.lone || (is_marked() && node.members()?.len() == 1);
    Ok(is_lone.then(|| Lone {
        content: match status.blank {
            true => Content::Blank,
            // Entries that are not applied yet may be data.
            false if status.applied_index >= status.last_index && !node.callbacks().has_data() => Content::NoDatabase,
            false => Content::Data,
        },
        awaits_turn: false,
        founding: Founding::default(),
    }))
}

fn lists_others(node: &Instance) -> bool {
    node.config()
        .cluster
        .iter()
        .any(|it| it.to_string() != node.me().address)
}

/// Returns the listed hosts before this node, and then the node.
fn hosts_up_to(node: &Instance) -> Vec<String> {
    let (me, listed) = (
        &node.me().address,
        node.config().cluster.iter().map(ToString::to_string),
    );
    listed.take_while(|it| it != me).chain([me.clone()]).collect()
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

fn election_timeout(node: &Instance) -> Duration {
    let latency = node.config().options.network_latency_ms;
    latency.map_or(ELECTION_TIMEOUT, |ms| {
        Duration::from_millis(u64::from(ms) * TIMEOUT_IN_LATENCIES)
    })
}
