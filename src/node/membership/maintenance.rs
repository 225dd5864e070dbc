//! Runs the background thread of a node: it joins the cluster, stores the list of members, and assigns roles.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::client::{self, Connector, Member, Role, Targets, WakeSlot};
use crate::engine::Status;
use crate::error::{Kind, Result};
use crate::limits;
use crate::log;
use crate::metrics::Metrics;
use crate::node::config::Config;
use crate::node::directory::doubt;
use crate::node::directory::files::{self, Entry, entry};
use crate::node::instance::Instance;
use crate::node::instance::background::Background;
use crate::node::membership::join;
use crate::node::membership::leadership::Leadership;
use crate::node::membership::member_checks::MemberChecks;
use crate::node::membership::standing::Watch;

/// The interval between two checks of the member list while a change is expected.
const PAUSE: Duration = Duration::from_secs(1);
/// The interval between the background thread's checks while this node is the only member and lists no others. A connection
/// from another node wakes the thread early.
const PAUSE_ALONE: Duration = Duration::from_secs(5);
/// The interval between the background thread's checks in a stable cluster. A change of the leader or the members wakes the
/// thread early.
const PAUSE_AT_REST: Duration = Duration::from_secs(10);
const JOIN_PAUSE: Duration = Duration::from_millis(100);
/// How often the leader checks the roles while the members stay the same.
const ADJUST_EVERY: Duration = Duration::from_secs(5);
/// How often a member asks the leader for the member list. This applies only to members that receive no log entries, such as
/// spares (non-voters without data).
const ASK_EVERY: Duration = Duration::from_secs(5);
/// The timeout for asking the leader for the member list.
const ASK: Duration = Duration::from_secs(1);

/// The main loop of the background thread that joins the cluster, stores the member list and assigns roles. Returns when the node
/// stops.
pub(crate) fn run(background: &Background, instance: &Weak<Instance>) {
    let mut known = Maintenance::default();
    loop {
        let Some(node) = instance.upgrade() else { return };
        if let Some(tls) = node.tls() {
            tls.refresh();
        }
        let mut at_rest = false;
        if node.callbacks().check().is_err() {
            // Whoever is connected from outside would wait for an engine that does not answer any more.
            node.close_listener();
        } else if background.joined() {
            // Once for all of it: each time the engine is asked wakes two threads.
            known.moves = node.callbacks().moves();
            known.lists = node.callbacks().lists();
            if let Ok(status) = node.status()
                && let Ok(()) = background.call(|slot| known.watch.look(&node, &status, &known.members, slot))
            {
                let done = background.call(|slot| look_after(&node, &status, &mut known, slot));
                let checked = background.call(|slot| known.checks.run(&node, &status, slot));
                let wants_to_lead = background.call(|slot| Ok(known.leadership.look(&node, &status, slot)));
                at_rest =
                    done.and(checked).and(wants_to_lead).is_ok_and(|wants| !wants) && known.is_at_rest(&node, &status);
            }
        } else {
            background.set_joined(background.call(|slot| join::attempt(&node, slot)));
        }
        let lists_strangers = !known.watch.strangers(&node, &known.members).is_empty();
        // The node must be able to end while this thread waits.
        drop(node);
        let pause = match (background.joined(), known.members.len()) {
            (false, _) => JOIN_PAUSE,
            (true, 1) if !lists_strangers => PAUSE_ALONE,
            (true, _) if at_rest => PAUSE_AT_REST,
            (true, _) => PAUSE,
        };
        if !background.pause(pause) {
            return;
        }
    }
}

/// The state that a node's background thread keeps between its periodic checks of the cluster's members and their roles.
#[derive(Default)]
struct Maintenance {
    members: Vec<Member>,
    /// The value of `EngineCallbacks::moves` when the current check began. That counter grows whenever the node switches
    /// clusters. If it grows during the check, the result of the check is discarded.
    moves: u64,
    /// The value of `EngineCallbacks::lists` when the current check began.
    lists: u64,
    /// `lists` of the last check that wrote cluster.yaml. Later lists may have added voters whose promotion raft has discarded.
    lists_in_file: u64,
    /// The membership version (`Status::configuration`) at which `members` was read.
    configuration: Option<u64>,
    adjusted: Option<Instant>,
    has_failed_to_adjust: bool,
    /// The even number of voters for which a warning was last logged, or 0. It keeps the warning from being repeated.
    told_of_voters: usize,
    /// The connector for fetching the member list from the leader. Used while this node is a spare (a non-voter that receives no
    /// log entries).
    leader: Option<Connector>,
    asked: Option<Instant>,
    lost_role: bool,
    /// In a two-member cluster, a member without a copy of the data (a spare) waits for a while and then asks the leader for a
    /// copy. This is the time at which the current wait began. The wait starts over after each request.
    spare_since: Option<Instant>,
    /// True once dqlite has been told to give clients the member list from its Raft log. While that log may have lost entries,
    /// dqlite is told to give them the list from cluster.yaml instead.
    trusts_log: bool,
    /// After a voter is removed, cluster.yaml must not be updated until the removal is committed. This field is set when the node
    /// sees such a removal. It holds `lists` and the node's last log index at that moment. The file is
    /// updated once the node has applied that index.
    dropped_at: Option<(u64, u64)>,
    watch: Watch,
    checks: MemberChecks,
    leadership: Leadership,
}

impl Maintenance {
    /// Returns true if the cluster is stable. The background thread can then sleep until dqlite reports a change.
    ///
    /// Among other things, the cluster must have a leader and need no role changes. Every configured address must also belong to
    /// a present or former member, because any other configured node may have formed a separate cluster.
    fn is_at_rest(&self, node: &Instance, status: &Status) -> bool {
        status.leader != 0
            && self.configuration == Some(status.configuration)
            && self.lists_in_file == node.callbacks().lists()
            && self.watch.strangers(node, &self.members).is_empty()
            && !(status.leads && self.roles_may_change(node))
            && !node.background().waits_for_vote()
            && !self.checks.is_urgent(node)
    }

    fn roles_may_change(&self, node: &Instance) -> bool {
        let roles = self.members.iter().map(|member| member.role);
        client::may_change(node.config().options.targets, roles)
    }

    /// Returns true if this node was demoted to a spare while it was down. A spare is a non-voter that receives no log entries.
    /// The node therefore never sees its own demotion, and has to ask the leader.
    fn has_lost_role(&mut self, node: &Arc<Instance>, status: &Status, slot: &Arc<WakeSlot>) -> bool {
        let due = self.asked.is_none_or(|before| before.elapsed() >= ASK_EVERY);
        if status.leader != 0 {
            self.lost_role = false;
        } else if !self.lost_role && due {
            self.asked = Some(Instant::now());
            let is_spare = |member: &Member| member.id == node.me().id && member.role == Role::Spare;
            self.lost_role = members_by_leader(&node.connector(Metrics::new()), status, slot)
                .is_ok_and(|members| members.iter().any(is_spare));
            if self.lost_role {
                self.asked = None;
            }
        }
        self.lost_role
    }

    /// Returns the current members. If this node receives no log entries (it is a spare), it fetches the list from the leader. It
    /// then also reports that list to its clients.
    fn look(&mut self, node: &Arc<Instance>, status: &Status, slot: &Arc<WakeSlot>) -> Result<Vec<Member>> {
        let is_spare = status.role.is_none_or(|role| role == u64::from(Role::Spare));
        if !is_spare && !self.has_lost_role(node, status, slot) {
            if self.leader.take().is_some() {
                node.tell(&[])?;
            }
            if self.configuration == Some(status.configuration) {
                return Ok(self.members.clone());
            }
            return node.members();
        }
        self.configuration = None;
        if self.leader.is_none() {
            let last = files::load_cluster(node.dir());
            node.tell(if last.len() > 1 { &last } else { &[] })?;
        }
        if self.asked.is_none_or(|before| before.elapsed() >= ASK_EVERY) {
            self.asked = Some(Instant::now());
            let leader = self.leader.get_or_insert_with(|| node.connector(Metrics::new()));
            let members = members_by_leader(leader, status, slot)?;
            node.tell(&members.iter().map(entry).collect::<Vec<_>>())?;
            return Ok(members);
        }
        Ok(self.members.clone())
    }

    /// Asks the leader to promote this node from spare (a non-voter without data) to stand-by (a non-voter with a copy of the
    /// data). Does so only after the node has been a spare in a two-member cluster for the time `ADJUST_EVERY`.
    fn ask_for_copy(&mut self, node: &Arc<Instance>, slot: &Arc<WakeSlot>) -> Result<()> {
        let me = node.me().id;
        let is_spare = self.members.iter().any(|it| it.id == me && it.role == Role::Spare);
        if !is_spare || self.members.len() != 2 || node.config().options.targets.standbys == 0 {
            self.spare_since = None;
        } else if self.spare_since.get_or_insert_with(Instant::now).elapsed() >= ADJUST_EVERY {
            self.spare_since = None;
            let connector = node.connector(Metrics::new()).for_call(slot);
            client::stand_by(&connector, me, Instant::now() + ASK)?;
        }
        Ok(())
    }

    /// Logs a warning once if the cluster has settled on an even number of voters.
    fn warn_of_even_voters(&mut self, config: &Config, changed: bool) {
        let voters = self.members.iter().filter(|member| member.role == Role::Voter).count();
        if voters % 2 == 1 {
            self.told_of_voters = 0;
        } else if !changed && voters != self.told_of_voters {
            self.told_of_voters = voters;
            // If the configured list has that many hosts, the number of voters is intended, or the other hosts have yet to join.
            let is_planned = voters <= config.cluster.len();
            log::warn_if(
                !is_planned,
                format_args!(
                    "the cluster has {voters} voters and needs {} of them. {} would tolerate as many failures, and {} one \
                 more. An odd number from 3 on is recommended: add a member, or see --voters (API: dqlitepy_node_set_voters)",
                    voters / 2 + 1,
                    voters - 1,
                    voters + 1
                ),
            );
        }
    }
}

/// The list of a replaced leader could take a voter from cluster.yaml whose promotion is already in this node's log.
fn members_by_leader(connector: &Connector, status: &Status, slot: &Arc<WakeSlot>) -> Result<Vec<Member>> {
    connector
        .for_call(slot)
        .members_since(status.last_term, Instant::now() + ASK)
}

/// Runs one round of maintenance: writes the current members to cluster.yaml, and assigns roles if this node is the leader. Both
/// this library and go-dqlite read cluster.yaml when they start a node.
fn look_after(node: &Arc<Instance>, status: &Status, known: &mut Maintenance, slot: &Arc<WakeSlot>) -> Result<()> {
    // A leader that is not let in cannot say who the members are.
    let _ = join::confirm_newcomer(node, slot);
    if let Some(stored) = doubt::stored_members(node.dir(), node.me())
        && !known.has_lost_role(node, status, slot)
    {
        // Its log may have lost changes of members, so cluster.yaml stays as it is.
        (known.trusts_log, known.configuration) = (false, None);
        return node.tell(&stored);
    }
    if !std::mem::replace(&mut known.trusts_log, true) {
        known.leader = None;
        node.tell(&[])?;
    }
    let asked = known.asked;
    let members = known.look(node, status, slot)?;
    // Between its questions to the leader, a spare has only an old list.
    let is_fresh = known.leader.is_none() || known.asked != asked;
    let changed = members != known.members;
    if !changed {
        known.configuration = Some(status.configuration);
    }
    let is_outdated = changed || (is_fresh && known.lists_in_file != known.lists);
    if is_outdated && !members.is_empty() && !drops_voter_early(node, status, known, &members) {
        let entries: Vec<Entry> = members.iter().map(entry).collect();
        if node
            .callbacks()
            .keep(&entries, known.moves, known.lists)
            .unwrap_or(false)
        {
            if changed {
                node.callbacks().newcomers().forget();
            }
            (known.members, known.lists_in_file) = (members, known.lists);
        }
    }
    node.background().take_vote_back(node, slot)?;
    let due = known.adjusted.is_none_or(|before| before.elapsed() >= ADJUST_EVERY);
    let targets = node.config().options.targets;
    if (changed || due) && status.leads {
        // A spare in a cluster of two becomes a stand-by at the next look, because a member that joins is about to get a vote.
        let waits = changed && !client::is_adjusted(targets, known.members.len());
        known.adjusted = (!waits).then(Instant::now);
        if !waits && known.members.len() > 1 && known.roles_may_change(node) {
            let failure = adjust_roles(node, targets, slot)
                .err()
                .filter(|it| it.kind() != Kind::Shutdown);
            // One attempt fails whenever a member or this leader stops in the middle of it.
            let is_repeated = std::mem::replace(&mut known.has_failed_to_adjust, failure.is_some()) && !changed;
            if let Some(error) = failure {
                log::warn_if(
                    is_repeated,
                    format_args!("the roles of the cluster could not be adjusted: {error}"),
                );
            }
        }
        known.warn_of_even_voters(node.config(), changed);
    }
    known.ask_for_copy(node, slot)
}

/// Returns true if cluster.yaml must not be updated yet. That is the case if a voter in the file is no longer a voter in
/// `members`, and this change may be uncommitted, or the voter's promotion may be on its way to the log.
///
/// The file must keep that voter for now. If this node loses log entries, it reads the file to find the voters that can supply
/// them.
fn drops_voter_early(node: &Instance, status: &Status, known: &mut Maintenance, members: &[Member]) -> bool {
    let stays = |id: u64| members.iter().any(|it| it.id == id && it.role == Role::Voter);
    let is_dropped = |it: &Entry| it.role == u64::from(Role::Voter) && it.id != 0 && !stays(it.id);
    // A member that is sent no log has its list from the leader.
    if known.leader.is_some() || !files::load_cluster(node.dir()).iter().any(is_dropped) {
        return false;
    }
    let earlier = known.dropped_at.filter(|(list, _)| *list == known.lists);
    let (_, index) = *known
        .dropped_at
        .insert(earlier.unwrap_or((known.lists, status.last_index)));
    // The log is shorter if raft has discarded entries.
    status.applied_index < index.min(status.last_index)
}

fn adjust_roles(node: &Arc<Instance>, targets: Targets, slot: &Arc<WakeSlot>) -> Result<()> {
    let (me, connector) = (node.me(), node.connector(Metrics::new()).for_call(slot));
    let deadline = Instant::now() + limits::CLIENT_CALL.get();
    // A handover promotes an heir, which would count as a surplus voter here.
    while !node.background().is_moving_vote()
        && client::adjust_once(&connector, me.id, &me.address, targets, deadline)?
        && Instant::now() < deadline
    {}
    Ok(())
}
