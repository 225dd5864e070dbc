//! Periodically asks the other members which cluster they belong to (a *survey*), and acts on their answers
//! (docs/internals/adr/0016).
//!
//! As part of these checks, this node:
//!
//! - stops if a recovery has replaced its cluster (`standing`),
//! - does not replicate with nodes of another cluster or of an incompatible release,
//! - learns or creates the cluster's identity,
//! - writes a log message if the leader has changed, a member is unreachable, or this node was removed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{ClusterId, Report, Role, Survey, UPGRADE_ADVICE, WakeSlot};
use crate::engine::Status;
use crate::error::{Error, Result};
use crate::limits;
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::files::{self, Entry};
use crate::node::instance::Instance;
use crate::node::membership::{standing, taken_address};
use crate::node::survey::{self, Surveyor};

/// The normal minimum interval between two polls of the other members' state.
const USUAL: Duration = Duration::from_secs(5);
/// The minimum interval between two polls of the other members' state in urgent cases. It applies while there is no leader, and
/// when a member has just stopped answering.
const URGENT: Duration = Duration::from_millis(900);
/// The minimum interval between two polls of the other members' state. This interval applies while one of the member addresses
/// leads to a foreign node.
const REFUSING: Duration = Duration::from_millis(100);

/// The number of consecutive status requests that a member must leave unanswered to count as lost.
const LOST_AFTER: u32 = 2;

/// Fails if this start would upgrade one member of a cluster that runs an incompatible release. Changes no file, so that the
/// former release can start again.
///
/// Once this release has run in the directory, such a node is a host that has missed the upgrade, and only counts as foreign.
pub(crate) fn check_upgrade(config: &Config) -> Result<()> {
    let identity = ClusterIdentity::load(&config.dir);
    // The start reports a damaged info.yaml.
    let (Ok(Some(me)), Some(id)) = (files::load_info(&config.dir), identity.id()) else {
        return Ok(());
    };
    if config.goal == Goal::Recover || identity.has_own_release() {
        return Ok(());
    }
    let survey = Surveyor::new(config).ask(&stored_others(config, &me), survey::BRIEF, |_| false)?;
    for report in survey.reports.iter().filter(|it| it.node.cluster_id() == Some(id)) {
        if let Err(conflict) = report.node.check_release() {
            return Err(Error::misuse(format!(
                "the member {} {conflict}. This node has not started, and {} is unchanged. {UPGRADE_ADVICE}",
                report.address,
                config.dir.display()
            )));
        }
    }
    Ok(())
}

fn stored_others(config: &Config, me: &Entry) -> Vec<String> {
    let members = files::load_cluster(&config.dir).into_iter().map(|it| it.address);
    members.filter(|address| *address != me.address).collect()
}

/// Asks the other members at startup which cluster they belong to, and returns the addresses at which a foreign node answers.
/// Fails if the node must not serve. `known` is the content of info.yaml.
pub(crate) fn before_start(config: &Config, known: Option<&Entry>) -> Result<Vec<String>> {
    let identity = ClusterIdentity::load(&config.dir);
    let (Some(me), Some(id)) = (known, identity.id()) else {
        return Ok(Vec::new());
    };
    if config.goal == Goal::Recover {
        return Ok(Vec::new());
    }
    let others = stored_others(config, me);
    let reports = standing::before_start(config, &me.address, others.clone())?
        .survey
        .reports;
    let of_members = reports.iter().filter(|it| others.contains(&it.address));
    Ok(update_foreign(Vec::new(), me, Some(id), of_members))
}

/// The state of the periodic check that asks the other members which cluster they belong to.
#[derive(Default)]
pub(crate) struct MemberChecks {
    surveyed: Option<Instant>,
    /// The (leader id, term) last logged, so that each new leader is logged once.
    leader: (u64, u64),
    /// The term at the last check.
    term: u64,
    /// The number of consecutive status requests that each member has left unanswered, by address. Used only on the leader.
    missed: HashMap<String, u32>,
    /// When each of those members fell silent, until a warning has been logged.
    silent_since: HashMap<String, Instant>,
    told_strangers: Option<Instant>,
}

impl MemberChecks {
    /// Returns true if the members must be polled again soon, because one has just stopped answering, has just connected or is
    /// foreign.
    pub(crate) fn is_urgent(&self, node: &Instance) -> bool {
        let foreign = &node.callbacks().foreign;
        !foreign.is_empty()
            || foreign.has_unchecked_connection()
            || self.missed.values().any(|missed| *missed < LOST_AFTER)
    }

    pub(crate) fn run(&mut self, node: &Arc<Instance>, status: &Status, slot: &Arc<WakeSlot>) -> Result<()> {
        self.log_leader(node, status);
        if !self.is_due(node, status) {
            return Ok(());
        }
        let callbacks = node.callbacks();
        callbacks.foreign.begin_check();
        let (moves, others) = (callbacks.moves(), callbacks.others());
        let others: Vec<String> = others.iter().map(ToString::to_string).collect();
        let survey = standing::poll(node, status, others.clone(), slot)?.survey;
        if status.leads {
            self.log_lost_members(node, &survey);
        } else {
            self.missed.clear();
        }
        self.surveyed = Some(Instant::now());
        let id = callbacks.identity().id();
        note_foreign(node, id, &others, &survey.reports);
        if id.is_none() {
            learn_identity(node, status, &survey.reports, moves)?;
        }
        note_removal(node, status, &survey.reports);
        taken_address::tell(node, &survey.reports, &mut self.told_strangers);
        Ok(())
    }

    /// Returns true if it is time to poll the other members' state. Normally only the leader does so, to keep an idle cluster
    /// quiet.
    fn is_due(&self, node: &Instance, status: &Status) -> bool {
        let Some(surveyed) = self.surveyed else { return true };
        let callbacks = node.callbacks();
        let is_sent_log = status.role.is_some_and(|role| role != u64::from(Role::Spare)) && !callbacks.is_removed();
        let pause = if !callbacks.foreign.is_empty() {
            REFUSING
        } else if self.is_urgent(node) || (is_sent_log && status.leader == 0) {
            URGENT
        } else if status.leads || !is_sent_log || callbacks.identity().id().is_none() {
            USUAL
        } else {
            return false;
        };
        surveyed.elapsed() >= pause
    }

    fn log_leader(&mut self, node: &Instance, status: &Status) {
        let is_new_term = std::mem::replace(&mut self.term, status.term) != status.term;
        if status.leader == 0 || self.leader == (status.leader, status.term) {
            return;
        }
        // A follower that has just voted in a new term still names the old leader.
        if is_new_term && !status.leads && self.leader.0 == status.leader {
            return;
        }
        self.leader = (status.leader, status.term);
        self.surveyed = None;
        let (me, members) = (node.me(), node.members().unwrap_or_default());
        let leader = match members.iter().find(|member| member.id == status.leader) {
            _ if status.leads => "this node".to_owned(),
            Some(member) => format!("node {} at {}", member.id, member.address),
            None => format!("node {}", status.leader),
        };
        log::info(format_args!(
            "node {} at {}: {leader} is the leader in term {}",
            me.id, me.address, status.term
        ));
    }

    fn log_lost_members(&mut self, node: &Instance, survey: &Survey) {
        let me = node.me();
        let before = std::mem::take(&mut self.missed);
        for (address, why) in &survey.silent {
            let missed = before.get(address).map_or(1, |missed| missed.saturating_add(1));
            self.missed.insert(address.clone(), missed);
            if missed == 1 {
                self.silent_since.insert(address.clone(), Instant::now());
            }
            let is_overdue = self
                .silent_since
                .get(address)
                .is_some_and(|it| it.elapsed() >= limits::RESTART);
            if is_overdue {
                self.silent_since.remove(address);
            }
            if missed == LOST_AFTER || is_overdue {
                log::warn_if(
                    is_overdue,
                    format_args!(
                        "node {} at {}: the member at {address} does not answer: {why}",
                        me.id, me.address
                    ),
                );
            }
        }
        let was_lost = |report: &&Report| before.get(&report.address).is_some_and(|missed| *missed >= LOST_AFTER);
        for report in survey.reports.iter().filter(was_lost) {
            log::info(format_args!(
                "node {} at {}: the member at {} answers again",
                me.id, me.address, report.address
            ));
        }
    }
}

fn note_foreign(node: &Instance, id: Option<ClusterId>, others: &[String], reports: &[Report]) {
    let foreign = &node.callbacks().foreign;
    let mut known = foreign.addresses();
    known.retain(|address| others.contains(address));
    let of_members = reports.iter().filter(|report| others.contains(&report.address));
    foreign.set(update_foreign(known, node.me(), id, of_members));
}

/// Returns the addresses of the foreign nodes after `reports`, and logs the new ones. A node that does not answer stays foreign.
fn update_foreign<'a>(
    mut foreign: Vec<String>,
    me: &Entry,
    id: Option<ClusterId>,
    reports: impl IntoIterator<Item = &'a Report>,
) -> Vec<String> {
    for report in reports {
        match why_foreign(id, report) {
            None => foreign.retain(|address| *address != report.address),
            Some(_) if foreign.contains(&report.address) => {}
            Some(why) => {
                log::warn(format_args!("node {} at {} {why}", me.id, me.address));
                foreign.push(report.address.clone());
            }
        }
    }
    foreign
}

/// Returns a reason if the node that sent `report` belongs to a cluster other than `id`, or runs an incompatible release.
fn why_foreign(id: Option<ClusterId>, report: &Report) -> Option<String> {
    let address = &report.address;
    match id.zip(report.node.cluster_id()) {
        Some((id, other)) if other != id => Some(format!(
            "belongs to the cluster {id}, but the node at its member's address {address} belongs to the cluster {other}. They do \
             not replicate to each other. Start the node that has the wrong data with an empty data directory and the \
             setting `cluster`, or give it another port"
        )),
        _ => report.node.check_release().err().map(|conflict| {
            format!(
                "does not replicate with the member {address}, because that one {conflict}. What to do: stop the older one and \
                 its workers, upgrade it, and start it again"
            )
        }),
    }
}

/// Obtains the cluster's identity. A follower copies it from the leader. A leader copies it from any member, or generates a new
/// identity if all members answer and none has an identity.
fn learn_identity(node: &Instance, status: &Status, reports: &[Report], moves: u64) -> Result<()> {
    let (me, callbacks) = (node.me(), node.callbacks());
    let lists_me = |it: &&Report| it.members.iter().any(|it| (it.id, &it.address) == (me.id, &me.address));
    let members = node.members()?;
    if !status.leads {
        let followed = members.iter().find(|member| member.id == status.leader);
        // A spare follows nobody. Any other member must not trust a leader of which raft knows nothing.
        let is_spare = status.role.is_none_or(|role| role == u64::from(Role::Spare));
        let is_leader = |it: &&Report| it.leads() && (is_spare || followed.is_some_and(|l| l.address == it.address));
        let leader = reports.iter().filter(is_leader).find(lists_me);
        return match leader.and_then(|leader| leader.node.identity.clone()) {
            Some(identity) => callbacks
                .unless_moved(moves, || callbacks.identity().set(identity))
                .map(drop),
            None => Ok(()),
        };
    }
    let follows = |it: &&Report| it.node.leader.as_ref().is_none_or(|leader| *leader == me.address);
    let followers: Vec<&Report> = reports.iter().filter(follows).collect();
    let known = followers.iter().copied().filter(lists_me);
    if let Some(identity) = known.filter_map(|it| it.node.identity.clone()).next() {
        return callbacks
            .unless_moved(moves, || callbacks.identity().set(identity))
            .map(drop);
    }
    let has_answered = |address: &String| *address == me.address || followers.iter().any(|it| it.address == *address);
    if members.iter().all(|member| has_answered(&member.address))
        && node.status().is_ok_and(|now| now.leads && now.term == status.term)
    {
        callbacks.unless_moved(moves, || callbacks.identity().create(members.len() == 1))?;
    }
    Ok(())
}

/// Checks the leader's member list and records whether this node was removed. Raft does not notify a removed member.
fn note_removal(node: &Instance, status: &Status, reports: &[Report]) {
    let (me, callbacks) = (node.me(), node.callbacks());
    let is_ours = |it: &&Report| match (callbacks.identity().id(), it.node.cluster_id()) {
        (Some(ours), Some(theirs)) => ours == theirs,
        _ => !it.node.is_empty(),
    };
    let leader = reports.iter().filter(|it| it.leads()).find(is_ours);
    match leader {
        Some(leader) if !status.leads && leader.members.iter().all(|member| member.id != me.id) => {
            if !callbacks.set_removed(true) {
                log::warn(format_args!(
                    "node {} at {} was removed from its cluster, which {} leads. Stop it, or add it again",
                    me.id, me.address, leader.address
                ));
            }
        }
        None if !status.leads => {}
        _ => drop(callbacks.set_removed(false)),
    }
}
