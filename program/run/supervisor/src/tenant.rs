//! Acquires and releases the library's lease, as the crate `dqlitepy-instance` decides.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_cluster::applicant::{Applicant, OWN};
use dqlitepy_cluster::leases::{Leases, Right};
use dqlitepy_folder::fence::LEASES;
use dqlitepy_instance::{Candidate, Claim, Lease, Move, Tenure};

use super::clock;
use super::grant::Grant;
use super::member::{Member, PATIENCE};
use super::periodic::Periodic;

const RETRY: Duration = Duration::from_millis(50);
const MEMBERSHIP_INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_TRANSFER: Duration = Duration::from_secs(15);
/// The round trip from which a leader counts as distant.
const DISTANT: Duration = Duration::from_millis(20);
const SHORT_PATIENCE: Duration = Duration::from_millis(400);

pub(super) struct Tenant {
    member: Member,
    right: Right,
    length: Duration,
    applicant: Arc<Applicant>,
    leases: Arc<Leases>,
    /// The database has changed since the holder last looked for a successor.
    has_changed: Arc<AtomicBool>,
    changes: Receiver<()>,
    removal: Arc<Removal>,
    _watcher: Periodic,
    wake: Arc<dyn Fn() + Send + Sync>,
}

/// A lease that is renewed until it is released or replaced.
pub(super) struct Held {
    pub(super) grant: Arc<Grant>,
    _threads: (Periodic, Periodic, Option<Periodic>),
}

pub(super) enum Attempt {
    Granted(Held),
    Waited,
    /// The cluster no longer has such a lease.
    Abolished,
}

/// Notices that the node was removed. Its open sessions could keep the only instance here, where it can open no database.
struct Removal {
    is_removed: Arc<AtomicBool>,
    _thread: Option<Periodic>,
}

impl Removal {
    fn watch(member: Member, right: Right) -> Result<Self> {
        let is_removed = Arc::new(AtomicBool::new(false));
        let (found, mut was_listed) = (Arc::clone(&is_removed), false);
        let look = move || {
            if let Ok(is_listed) = member.is_listed() {
                was_listed |= is_listed;
                found.store(was_listed && !is_listed, Ordering::Relaxed);
            }
            MEMBERSHIP_INTERVAL
        };
        let thread = (right == Right::Run).then(|| Periodic::start("run-membership", Duration::ZERO, look));
        Ok(Self {
            is_removed,
            _thread: thread.transpose()?,
        })
    }

    fn check(&self) -> Result<()> {
        if !self.is_removed.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(Failure {
            cause: Cause::Retry,
            message: "this node was removed from its cluster. What to do: stop it, or add it again".to_owned(),
        })
    }
}

impl Tenant {
    /// `wake` is called when a grant is lost or has a successor.
    pub(super) fn new(
        member: &Member,
        right: Right,
        length: Duration,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Self> {
        let (session, mut version) = (member.node.open(LEASES)?, 0);
        let (changed, changes) = mpsc::sync_channel(1);
        let has_changed = Arc::new(AtomicBool::new(false));
        let (noted, leases) = (Arc::clone(&has_changed), member.leases(PATIENCE)?);
        // On its own thread, so that a vanished leader cannot prolong the pause between two reads.
        let watcher = Periodic::start("run-changes", Duration::ZERO, move || {
            match session.await_change(version) {
                Ok(newer) => {
                    version = newer.unwrap_or(version);
                    noted.store(true, Ordering::Relaxed);
                    let _ = changed.try_send(());
                    Duration::ZERO
                }
                Err(_) => SHORT_PATIENCE,
            }
        })?;
        Ok(Self {
            member: member.clone(),
            right,
            length,
            applicant: Arc::new(Applicant::new(&leases, right, &member.address, length)?),
            leases: Arc::new(leases),
            has_changed,
            changes,
            removal: Arc::new(Removal::watch(member.clone(), right)?),
            _watcher: watcher,
            wake,
        })
    }

    pub(super) fn candidate(&self, delay: Duration) -> Candidate {
        Candidate::new(&self.member.address, OWN, clock::now() + delay)
    }

    /// Makes one move. `seen` gets the lease before any wait.
    pub(super) fn attempt(&self, candidate: &mut Candidate, seen: impl FnOnce(&Lease)) -> Result<Attempt> {
        self.removal.check().inspect_err(|_| self.end_grant())?;
        let lease = match self.applicant.read() {
            Ok(Some(lease)) => lease,
            Err(failure) if failure.is_unanswered() || self.leases.exist()? => return Err(failure),
            Ok(None) if self.leases.exist()? && self.applicant.read()?.is_none() => return Ok(Attempt::Abolished),
            // Somebody has deleted the database, which has also fenced the holder.
            _ => return self.leases.create(self.right).map(|()| Attempt::Waited),
        };
        match candidate.decide(&lease, clock::now()) {
            Move::Claim(claim) => return self.claim(&claim),
            Move::Accept => self.leases.accept(&self.member.address)?,
            // The program has ended, so the successor need not wait for the expiry.
            Move::Wait(_) if lease.token == OWN => self.applicant.lease.release()?,
            Move::Wait(time) => {
                seen(&lease);
                let _ = self.changes.recv_timeout(time);
            }
        }
        Ok(Attempt::Waited)
    }

    fn claim(&self, claim: &Claim) -> Result<Attempt> {
        let Some(token) = self.applicant.claim()? else {
            return Ok(Attempt::Waited);
        };
        let tenure = tenure_of(&self.applicant, self.length);
        let interval = tenure.renewal_interval();
        let grant = Grant::new(token, tenure);
        let sweeper = (claim.needs_expiry && self.right == Right::Run).then(|| self.free_locks());
        Ok(Attempt::Granted(Held {
            _threads: (
                self.pass_deadlines(Arc::clone(&grant), interval / 4)?,
                self.await_successor(Arc::clone(&grant), interval)?,
                sweeper.transpose()?,
            ),
            grant,
        }))
    }

    /// Takes the leadership before the program starts, if the leader is distant. The program's first transactions would need so
    /// many round trips that they outlast the wait of a later transfer.
    ///
    /// The start is delayed only for a limited time, since this node may be unable to lead.
    pub(super) fn lead_early(&self, must_end: impl Fn() -> bool) {
        let began = Instant::now();
        if !self.is_leader_distant() {
            return;
        }
        let is_pending = || self.member.could_take_leadership().unwrap_or(true);
        self.member.want_leadership(true);
        while !must_end() && began.elapsed() < LONGEST_TRANSFER && is_pending() {
            std::thread::sleep(RETRY);
        }
        self.member.want_leadership(false);
    }

    /// Asks several times, because a new connection or a busy processor can delay a single answer.
    fn is_leader_distant(&self) -> bool {
        (0..3).all(|_| {
            let began = Instant::now();
            let _ = self.leases.exist();
            began.elapsed() >= DISTANT
        })
    }

    fn pass_deadlines(&self, grant: Arc<Grant>, interval: Duration) -> Result<Periodic> {
        let (applicant, wake, mut has_warned) = (Arc::clone(&self.applicant), Arc::clone(&self.wake), false);
        let (removal, length) = (Arc::clone(&self.removal), self.length);
        Periodic::start("run-deadlines", interval, move || {
            match removal.check() {
                Ok(()) => grant.update(tenure_of(&applicant, length)),
                Err(failure) if !std::mem::replace(&mut has_warned, true) => {
                    log::warn!("renewing the lease: {failure}");
                }
                Err(_) => {}
            }
            if !grant.is_valid() || grant.successor().is_some() {
                wake();
            }
            interval
        })
    }

    fn await_successor(&self, grant: Arc<Grant>, interval: Duration) -> Result<Periodic> {
        let (leases, has_changed, right) = (Arc::clone(&self.leases), Arc::clone(&self.has_changed), self.right);
        Periodic::start("run-successor", interval, move || {
            if has_changed.swap(false, Ordering::Relaxed) {
                match leases.read(right) {
                    Ok(lease) => {
                        let awaited = lease.filter(|it| it.is_accepted && it.token == grant.token);
                        grant.set_successor(awaited.map(|it| it.successor));
                    }
                    Err(_) => has_changed.store(true, Ordering::Relaxed),
                }
            }
            interval
        })
    }

    /// Works in the background, because a list of sessions waits for the member that has frozen.
    fn free_locks(&self) -> Result<Periodic> {
        let (member, granted) = (self.member.clone(), Instant::now());
        Periodic::start("run-locks", Duration::ZERO, move || {
            match member.end_former_writers(granted) {
                Ok(false) => Duration::MAX,
                // Another of its writers may have waited for the lock.
                Ok(true) => RETRY,
                Err(_) => granted.elapsed().max(RETRY),
            }
        })
    }

    pub(super) fn release(&self, held: Held) {
        drop(held);
        self.end_grant();
    }

    fn end_grant(&self) {
        if !self.applicant.lease.remaining().is_zero()
            && let Err(failure) = self.applicant.lease.release()
        {
            log::warn!("the lease was not released, so the others wait until it expires: {failure}");
        }
    }
}

/// Reads the clock first, so that a pause between the two readings shortens the tenure.
fn tenure_of(applicant: &Applicant, length: Duration) -> Tenure {
    let now = clock::now();
    Tenure::until(length, now + applicant.lease.remaining())
}
