//! Decides how long the start of an empty node keeps its caller, by the state in which it finds the listed hosts.
//!
//! A new cluster needs all of them, and one thread may start them in turn. So only the last start can wait for the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Report, Role, WakeSlot, is_absent};
use crate::error::{Detail, Error, Kind, Result};
use crate::node::config::Config;
use crate::node::directory::files::{self, Join};
use crate::node::survey::{self, Surveyor};

/// The longest wait for the other hosts to join. One of them may be unable to, which its own calls report.
const OTHERS_JOIN: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

pub(crate) enum Arrival {
    /// A host is absent, and no other knows a leader. The start returns when the node listens. The error names the absent hosts.
    Early(Error),
    /// All hosts run, and none knows a leader. The start returns when they have joined too.
    Last(WaitingHosts),
}

/// The listed hosts that waited to join a cluster when this node arrived.
pub(crate) struct WaitingHosts {
    addresses: Vec<String>,
    /// The number of voters that the cluster is to have.
    voters: usize,
    surveyor: Surveyor,
}

/// Returns true if the node lists other hosts, and has never begun to join a cluster.
pub(crate) fn needs_other_hosts(config: &Config) -> bool {
    config.cluster.iter().any(|it| *it != config.address)
        && (files::load_info(&config.dir) == Ok(None) || files::load_join(&config.dir) == Ok(Some(Join::New)))
}

impl Arrival {
    /// Asks the listed hosts for their state. Returns None if the cluster has a leader. Call it before the node listens: as soon as
    /// the founder has this node's answer, the founder closes its port for a moment, and would seem absent.
    pub(crate) fn look(config: &Config) -> Option<Self> {
        let others = config.cluster.iter().filter(|it| **it != config.address);
        let others: Vec<String> = others.map(ToString::to_string).collect();
        let has_leader = |reports: &[Report]| reports.iter().any(|it| it.node.leader.is_some());
        let surveyor = Surveyor::new(config);
        let survey = surveyor.ask(&others, survey::PATIENT, has_leader).ok()?;
        if has_leader(&survey.reports) {
            return None;
        }
        let silent = survey.silent.into_iter().map(|(address, _)| address);
        let absent: Vec<String> = silent.filter(|it| is_absent(it)).collect();
        if absent.is_empty() {
            let is_new = |it: &Report| it.node.profile.as_ref().is_some_and(|profile| profile.is_new);
            let addresses = survey.reports.into_iter().filter(is_new).map(|it| it.address).collect();
            return Some(Self::Last(WaitingHosts {
                addresses,
                voters: config.options.targets.voters,
                surveyor,
            }));
        }
        let message = format!(
            "the node at {} is empty, and {} did not run when it started. What to do: start the listed hosts. A new cluster needs \
             all of them, unless one is started with bootstrap=force, and an existing one needs a majority",
            config.address,
            absent.join(", ")
        );
        Some(Self::Early(
            Error::new(Kind::NoLeader, message).with_detail(Detail::AwaitsHosts),
        ))
    }
}

impl WaitingHosts {
    /// Blocks until the hosts have joined or stopped, or the time is up. Fails only if `call` is interrupted.
    pub(crate) fn await_joins(&self, call: &Arc<WakeSlot>, deadline: Instant) -> Result<()> {
        let (surveyor, deadline) = (
            self.surveyor.clone().for_call(call),
            deadline.min(Instant::now() + OTHERS_JOIN),
        );
        let any_waits = |reports: &[Report]| !reports.iter().all(|it| self.has_joined(it));
        while let Some(left) = deadline.checked_duration_since(Instant::now())
            && any_waits(&surveyor.ask(&self.addresses, left, any_waits)?.reports)
        {
            call.pause(POLL)?;
        }
        Ok(())
    }

    /// A host is a spare at first, and then takes a vote if the cluster lacks one.
    fn has_joined(&self, host: &Report) -> bool {
        let voters = || host.members.iter().filter(|it| it.role == Role::Voter);
        host.lists(&host.address) && (voters().count() >= self.voters || voters().any(|it| it.address == host.address))
    }
}
