//! Keeps the node of a stopping host while other hosts need it, as the crate `dqlitepy-instance` decides.

use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::{Client, Role};
use dqlitepy_base::failure::{Cause, Result};
use dqlitepy_cluster::leases::{Leases, Right};
use dqlitepy_instance::{LONGEST_STAY, Outlook, Stage, Step};

use super::countdown::Countdown;
use super::member::Member;
use super::periodic::Periodic;

const PAUSE: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(2);
/// How long the cluster may be without a leader, before this host takes the majority for lost.
const ELECTION: Duration = Duration::from_secs(10);
/// How long the other hosts may need this node after their program has ended.
const AFTER_PROGRAM: Duration = Duration::from_secs(50);

struct Leaving<'a> {
    member: &'a Member,
    client: Client,
    began: Instant,
    /// Outlasts the countdown of a program on another host.
    countdown: Countdown,
}

/// Tells the other hosts that this one's program is ending.
pub(super) fn announce(member: Member) -> Result<Periodic> {
    Periodic::start("run-stop", Duration::ZERO, move || {
        let is_alone = dqlitepy::directory_addresses(&member.directory).is_ok_and(|it| it.len() == 1);
        let record = || member.leases(PATIENCE)?.record_stop(&member.address, Stage::Ending);
        if is_alone || record().is_ok() {
            Duration::MAX
        } else {
            PAUSE
        }
    })
}

/// Calls `back_up` when the programs that depend on this node have ended, and returns when the other hosts have done so too.
pub(super) fn around_backup<T>(member: Option<&Member>, stop_timeout: Duration, back_up: impl FnOnce() -> T) -> T {
    let leaving = member.and_then(|member| {
        Some(Leaving {
            member,
            client: member.client(PATIENCE).ok()?,
            began: Instant::now(),
            countdown: Countdown::start(
                LONGEST_STAY.max(stop_timeout.saturating_add(AFTER_PROGRAM)),
                Some(member.clone()),
                None,
                || {},
            ),
        })
    });
    let needed = leaving.filter(|it| it.stay(Stage::Ended));
    let result = back_up();
    if let Some(leaving) = needed {
        leaving.stay(Stage::Done);
    }
    result
}

impl Leaving<'_> {
    /// Returns whether the majority depends on this node.
    fn stay(&self, stage: Stage) -> bool {
        let (mut answered, mut has_told, mut leases) = (Instant::now(), stage == Stage::Done, None);
        while answered.elapsed() < ELECTION {
            let mut others = dqlitepy::directory_addresses(&self.member.directory).unwrap_or_default();
            others.retain(|it| *it != self.member.address && self.client.status(it).is_ok());
            if others.is_empty() {
                break;
            }
            match self.step(stage, &others, &mut leases) {
                Ok(Step::Leave) => break,
                Ok(Step::Proceed) => return true,
                Ok(Step::Stay | Step::Reserve) => {
                    answered = Instant::now();
                    if !std::mem::replace(&mut has_told, true) {
                        log::info!("the node stays, because other hosts need it for their last writes");
                    }
                }
                Err(failure) if failure.cause == Cause::OldLeader => break,
                Err(_) => {}
            }
            thread::sleep(PAUSE);
        }
        false
    }

    /// `recorded` gets the session once the cluster has the stage.
    fn step(&self, stage: Stage, others: &[String], recorded: &mut Option<Leases>) -> Result<Step> {
        let own = &self.member.address;
        let leases = if let Some(leases) = recorded {
            leases
        } else {
            let leases = self.member.leases(PATIENCE)?;
            leases.record_stop(own, stage)?;
            recorded.insert(leases)
        };
        let (stages, lease) = (leases.stops()?, leases.read(Right::Run)?);
        let outlook = Outlook {
            voters: self
                .client
                .members()?
                .iter()
                .filter(|it| it.role == Role::Voter)
                .count(),
            others: others
                .iter()
                .map(|it| stages.get(it).copied().unwrap_or(Stage::Running))
                .collect(),
            is_lease_held: lease.as_ref().is_some_and(|it| others.contains(&it.holder)),
            is_lease_open: lease.as_ref().is_some_and(|it| !it.is_accepted),
        };
        // Only the countdown ends the stay.
        let waited = match self.countdown.has_expired() {
            true => LONGEST_STAY,
            false => self.began.elapsed().min(LONGEST_STAY / 2),
        };
        let step = outlook.decide(stage, waited);
        match step {
            Step::Reserve => {
                log::warn!("the cluster loses its majority with this host, so the program is stopped first");
                leases.reserve(own)?;
            }
            Step::Leave if lease.is_some_and(|it| it.successor == *own) => leases.cancel_reservation()?,
            _ => {}
        }
        Ok(step)
    }
}
