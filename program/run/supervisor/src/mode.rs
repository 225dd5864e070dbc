//! Keeps this host and the cluster agreed on `--one-instance`, and tells the cluster what the program does here.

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

const LOOK: Duration = Duration::from_secs(5);
const ROUND: Duration = Duration::from_secs(2);

/// Records the mode in the cluster. Fails with the kind `Invalid` if the cluster has another one.
pub(super) fn agree(member: &Member, options: &InstanceOptions) -> Result<()> {
    let leases = member.leases(PATIENCE)?;
    leases.record_start(&member.address)?;
    match (leases.is_one_instance()?, options.one_instance) {
        // An `activate` that was killed has left its request. One that still runs repeats it.
        (true, true) => return leases.withdraw(&member.address).map(drop),
        (false, true) => {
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
        (true, false) if options.all_hosts => leases.end_one_instance()?,
        (true, false) => return Err(Failure::new(NEEDS_ONE_INSTANCE)),
        (false, false) => {}
    }
    if options.is_supervised() {
        leases.create(Right::Start)?;
    } else if leases.exist()? {
        leases.forget(&member.address)?;
    }
    Ok(())
}

/// Returns whether the right to run the only instance is with another host.
pub(super) fn is_active_elsewhere(member: &Member) -> Result<bool> {
    let leases = member.leases(PATIENCE)?;
    let is_other = |host: &str| !host.is_empty() && host != member.address;
    Ok(leases.exist()? && leases.program(is_other)?.is_some_and(|it| it.active.is_some()))
}

/// Calls `found` when another host has begun `--one-instance`.
pub(super) fn watch(member: Member, found: impl Fn() + Send + 'static) -> Result<Periodic> {
    Periodic::start("run-mode", LOOK, move || {
        // The node's own list of databases spares an idle cluster the question.
        if has_database(&member.node, LEASES)
            && member
                .leases(PATIENCE)
                .and_then(|it| it.is_one_instance())
                .unwrap_or(false)
        {
            found();
        }
        LOOK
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
        ROUND
    })
}
