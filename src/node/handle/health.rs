//! Tells supervisors and load balancers whether a node works, is a member, and has caught up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{self, ClusterId, Conn, Member, Role, Targets, WakeSlot};
use crate::error::{Error, Kind, Result};
use crate::metrics::Metrics;
use crate::node::handle::backend::Backend;
use crate::node::handle::{Node, Phase};
use crate::pages::DiskState;

/// How long a health check waits for an answer from dqlite's event loop or from the leader.
const PATIENCE: Duration = Duration::from_secs(2);

/// The timeout for the node to apply what the leader has committed.
const CATCH_UP: Duration = Duration::from_millis(500);
/// The polling interval while the node catches up.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Live,
    Member,
    Ready,
}

/// A node's local view of its state, obtained without asking other nodes.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) name: &'static str,
    /// The error of a failed node.
    pub(crate) error: Option<Error>,
    /// Whether this node founded the cluster when it last started.
    pub(crate) founded: bool,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Whether this handle runs the node. None unless the node is shared.
    pub(crate) runs_here: Option<bool>,
}

impl Node {
    pub(crate) fn set_note(&self, text: &str) -> Result<()> {
        self.config.lock().set("note", text)
    }

    pub(crate) fn state(&self) -> State {
        let is_shared = self.config.lock().is_shared;
        let named = |name| State {
            name,
            runs_here: is_shared.then_some(false),
            ..State::default()
        };
        let running = match &*self.phase() {
            Phase::Starting(..) => return named("starting"),
            Phase::Running(running) => Arc::clone(running),
            Phase::Failed(error) => {
                return State {
                    error: Some(error.clone()),
                    ..named("failed")
                };
            }
            _ => return named("stopped"),
        };
        let instance = match (running.backend.instance(), &running.backend) {
            (Some(instance), _) if !instance.is_stopped() => instance,
            (_, Backend::Own(_)) => return named("stopped"),
            (_, Backend::Shared(shared)) => {
                let error = shared.failure();
                let name = match error {
                    Some(_) => "failed",
                    None if shared.is_serving() => "running",
                    None => "starting",
                };
                return State {
                    error,
                    cluster_id: shared.last_cluster_id(),
                    ..named(name)
                };
            }
        };
        let error = instance.callbacks().check().err();
        State {
            name: match error {
                Some(_) => "failed",
                None if instance.background().waits() => "joining",
                None if instance.callbacks().is_removed() => "removed",
                None => "running",
            },
            error,
            founded: instance.callbacks().has_founded(),
            cluster_id: instance.callbacks().identity().id(),
            runs_here: is_shared.then_some(true),
        }
    }

    /// Runs a health check. On success, returns the leader's address, or an empty string for `Probe::Live`. On failure, the error
    /// gives the reason. `limit` shortens the wait for the leader.
    pub(crate) fn probe(&self, probe: Probe, limit: Duration) -> Result<String> {
        if let Phase::Starting(launch, _) = &*self.phase() {
            let starting = || Error::new(Kind::NoLeader, "the node is still starting");
            return match probe {
                Probe::Live => Ok(String::new()),
                Probe::Member | Probe::Ready => Err(launch.obstacle().unwrap_or_else(starting)),
            };
        }
        self.call(|running| {
            let node = &running.backend;
            if probe == Probe::Live {
                return check_live(node).map(|()| String::new());
            }
            running.own.call(|slot| {
                let deadline = Instant::now() + PATIENCE.min(limit);
                let (mut leader, address) = find_leader(node, slot, deadline)?;
                if probe == Probe::Ready {
                    check_caught_up(node, &mut leader, slot, deadline)?;
                }
                Ok(address)
            })
        })
    }
}

fn check_live(node: &Backend) -> Result<()> {
    match (node.instance(), node) {
        (Some(instance), _) => instance.check_engine(PATIENCE),
        (None, Backend::Shared(shared)) if !shared.is_serving() => shared
            .failure()
            .map_or(Ok(()), |error| Err(Error::internal(error.message()))),
        (None, _) => node.status().map(drop),
    }
}

/// Connects to the leader, and returns the connection and the leader's address. Success also proves that this node is a member,
/// because the search accepts only a leader whose member list includes this node.
fn find_leader(node: &Backend, slot: &Arc<WakeSlot>, deadline: Instant) -> Result<(Conn, String)> {
    if let Some(reason) = node.instance().and_then(|it| it.background().why_unjoined()) {
        let message = format!("the node has not joined a cluster yet: {reason}");
        return Err(Error::new(Kind::NoLeader, message));
    }
    let found = node.connector(Metrics::new()).for_call(slot).leader(deadline);
    let (conn, address) =
        found.map_err(
            |error| match node.instance().is_some_and(|it| it.callbacks().is_removed()) {
                true => error.at("the node was removed from its cluster"),
                false => error,
            },
        )?;
    slot.watch(Box::new(conn.waker()))?;
    Ok((conn, address))
}

fn check_caught_up(node: &Backend, leader: &mut Conn, slot: &WakeSlot, deadline: Instant) -> Result<()> {
    let behind = |message: String| Error::new(Kind::Stale, message);
    let of_leader = |error: Error| error.at("asking the leader, which needs a majority to answer");
    let (me, members) = (node.me().id, client::members(leader, deadline).map_err(of_leader)?);
    let Some(role) = members.iter().find(|it| it.id == me).map(|it| it.role) else {
        return Err(Error::new(Kind::NoLeader, "the node was removed from its cluster"));
    };
    if let Some(next) = awaited_role(role, &members, node.config().options.targets) {
        return Err(behind(format!("the cluster lacks a {next}, and this node is none yet")));
    }
    let status = node.status()?;
    if status.store.is_unsound && role != Role::Spare {
        return Err(behind(
            "the node's databases are being replaced by another member's".to_owned(),
        ));
    }
    // A leader hands over if another voter has room. Otherwise clients must still reach it, to read and to delete.
    let serves_anyway = status.leads && status.store.disk == DiskState::Full;
    if let Some(problem) = status.store.disk.problem().filter(|_| !serves_anyway) {
        return Err(behind(problem.to_owned()));
    }
    if role == Role::Spare {
        return Ok(());
    }
    let wanted = match client::committed_index(leader, me, status.applied_index, deadline).map_err(of_leader)? {
        Some(committed) => committed,
        // A leader of go-dqlite does not say it. What it has sent so far has to do.
        None if status.leader != 0 => status.last_index,
        None => return Err(behind("the node has not heard from the leader yet".to_owned())),
    };
    let (mut applied, deadline) = (status.applied_index, Instant::now() + CATCH_UP);
    while applied < wanted {
        if Instant::now() >= deadline {
            return Err(behind(format!(
                "the node catches up: it has applied {applied} of {wanted} log entries"
            )));
        }
        slot.pause(PAUSE)?;
        applied = node.status()?.applied_index;
    }
    Ok(())
}

/// Returns the name of the role to which a member with `role` should be promoted, or None if no promotion is due.
///
/// The readiness probe fails while a promotion is due, because the member may still be catching up after a data loss. If it
/// reported ready, a rolling restart could stop the next member and leave the cluster without a majority.
fn awaited_role(role: Role, members: &[Member], targets: Targets) -> Option<&'static str> {
    let count = |role: Role| members.iter().filter(|member| member.role == role).count();
    match role {
        Role::StandBy | Role::Spare if count(Role::Voter) < targets.voters => Some("voter"),
        Role::Spare if count(Role::StandBy) < targets.standbys => Some("stand-by"),
        _ => None,
    }
}
