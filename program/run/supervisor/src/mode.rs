//! A program runs either on all hosts, or on one at a time (`--one-instance`). The cluster stores that mode, and this file checks
//! that this host's options agree with it. It also tells the cluster what the program does here.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_cluster::leases::Right;
use dqlitepy_folder::fence::LEASES;
use dqlitepy_serve::has_database;

use super::activity::Activity;
use super::member::{Member, PATIENCE};
use super::options::InstanceOptions;
use super::periodic::Periodic;

pub(super) const NEEDS_ONE_INSTANCE: &str = "this cluster runs its program on one host at a time. What to do: add \
    --one-instance; or to run it on all hosts from now on, start once with --all-hosts";
pub(super) const NEEDS_ALL_HOSTS: &str =
    "a host has ended --one-instance with --all-hosts. What to do: give all hosts the same options";

const CHECK_EVERY: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(2);

enum Mode {
    OneInstance,
    AllHosts,
}

impl Mode {
    fn of(is_one_instance: bool) -> Self {
        match is_one_instance {
            true => Self::OneInstance,
            false => Self::AllHosts,
        }
    }
}

/// Records this host's mode in the cluster. Fails if the cluster runs one instance, and this host has neither `--one-instance` nor
/// `--all-hosts`.
pub(super) fn agree(member: &Member, options: &InstanceOptions) -> Result<()> {
    let leases = member.leases(PATIENCE)?;
    leases.record_start(&member.address)?;
    let (cluster_mode, own_mode) = (Mode::of(leases.is_one_instance()?), Mode::of(options.one_instance));
    match (cluster_mode, own_mode) {
        // Withdraw any request to move the instance here, because its `activate` may have been killed. A running one asks again.
        (Mode::OneInstance, Mode::OneInstance) => return leases.withdraw(&member.address).map(drop),
        (Mode::AllHosts, Mode::OneInstance) => {
            return match member.member_without_leases()? {
                None => leases.create(Right::Run),
                // `Retry` keeps this node running, so that the other members can be replaced one by one.
                Some(other) => Err(Failure {
                    cause: Cause::Retry,
                    message: format!(
                        "--one-instance needs dqlitepy on all members. What to do: replace go-dqlite on {other}"
                    ),
                }),
            };
        }
        (Mode::OneInstance, Mode::AllHosts) if options.all_hosts => leases.end_one_instance()?,
        (Mode::OneInstance, Mode::AllHosts) => return Err(Failure::new(NEEDS_ONE_INSTANCE)),
        (Mode::AllHosts, Mode::AllHosts) => {}
    }
    if options.is_supervised() {
        leases.create(Right::Start)?;
    } else if leases.exist()? {
        leases.forget(&member.address)?;
    }
    Ok(())
}

/// Returns true if another host has the right to run the only instance.
pub(super) fn is_active_elsewhere(member: &Member) -> Result<bool> {
    let leases = member.leases(PATIENCE)?;
    let is_other = |host: &str| !host.is_empty() && host != member.address;
    Ok(leases.exist()? && leases.program(is_other)?.is_some_and(|it| it.active.is_some()))
}

/// Calls `found` when another host has begun `--one-instance`.
pub(super) fn watch(member: Member, found: impl Fn() + Send + 'static) -> Result<Periodic> {
    Periodic::start("run-mode", CHECK_EVERY, move || {
        let is_one_instance = || member.leases(PATIENCE).and_then(|it| it.is_one_instance());
        // Check the node's own list of databases first, so that a cluster without leases gets no query.
        if has_database(&member.node, LEASES) && is_one_instance().unwrap_or(false) {
            found();
        }
        CHECK_EVERY
    })
}

/// Writes each change of the program's state to the cluster.
pub(super) fn report(member: Member, activity: Arc<Activity>) -> Result<Periodic> {
    let (leases, mut reported) = (member.leases(10 * PATIENCE)?, None);
    Periodic::start("run-report", Duration::ZERO, move || {
        let state = (activity.name(), activity.restarts.load(Ordering::Relaxed));
        if reported != Some(state) {
            reported = leases.report(&member.address, state.0, state.1).ok().map(|()| state);
        }
        REPORT_EVERY
    })
}
