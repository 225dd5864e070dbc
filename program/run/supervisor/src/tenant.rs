//! Acquires, renews and releases a lease, as the crate `dqlitepy-instance` decides.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_cluster::leases::{Leases, Right, random_token};
use dqlitepy_folder::fence::LEASES;
use dqlitepy_instance::{Candidate, Claim, Lease, Move, Tenure};
use dqlitepy_serve::lock;

use super::clock;
use super::grant::Grant;
use super::member::{Member, PATIENCE};
use super::periodic::Periodic;

const RETRY: Duration = Duration::from_millis(50);
const MEMBERSHIP_INTERVAL: Duration = Duration::from_secs(5);
const SHORT_PATIENCE: Duration = Duration::from_millis(400);

pub(super) struct Tenant {
    member: Member,
    right: Right,
    length: Duration,
    /// A token is this random text and the number of its claim.
    prefix: String,
    claims: Cell<u64>,
    leases: Leases,
    /// The timeout of the next read.
    patience: Cell<Duration>,
    /// Renewals have their own session, because a write may wait behind a large commit.
    renewals: Arc<Mutex<Leases>>,
    changes: Receiver<()>,
    removal: Arc<Removal>,
    _watcher: Periodic,
    wake: Arc<dyn Fn() + Send + Sync>,
}

/// A lease that is renewed until this value is dropped.
pub(super) struct Held {
    pub(super) grant: Arc<Grant>,
    _threads: (Periodic, Option<Periodic>),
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
        // On its own thread, so that a vanished leader cannot prolong the pause between two reads.
        let watcher = Periodic::start("run-changes", Duration::ZERO, move || {
            match session.await_change(version) {
                Ok(newer) => {
                    version = newer.unwrap_or(version);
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
            prefix: random_token()?,
            claims: Cell::new(0),
            patience: Cell::new(PATIENCE),
            leases: member.leases(PATIENCE)?,
            // A request to a silent leader leaves time for another one.
            renewals: Arc::new(Mutex::new(member.leases(length / 4)?)),
            changes,
            removal: Arc::new(Removal::watch(member.clone(), right)?),
            _watcher: watcher,
            wake,
        })
    }

    pub(super) fn candidate(&self, delay: Duration) -> Candidate {
        Candidate::new(&self.member.address, &self.prefix, clock::now() + delay)
    }

    /// Makes one move. `seen` gets the lease before any wait.
    pub(super) fn attempt(&self, candidate: &mut Candidate, seen: impl FnOnce(&Lease)) -> Result<Attempt> {
        self.removal.check()?;
        let lease = match self.read() {
            Ok(Some(lease)) => lease,
            Err(failure) if failure.is_unanswered() || self.leases.exist()? => return Err(failure),
            Ok(None) if self.leases.exist()? && self.read()?.is_none() => return Ok(Attempt::Abolished),
            // Somebody has deleted the database, which has also fenced the holder.
            _ => return self.leases.create(self.right).map(|()| Attempt::Waited),
        };
        match candidate.decide(&lease, clock::now()) {
            Move::Claim(claim) => return self.claim(&claim),
            Move::Accept => self.leases.accept(&self.member.address)?,
            // The program has ended, so the successor need not wait for the expiry.
            Move::Wait(_) if lease.token.starts_with(&self.prefix) => self.leases.release(&lease.token)?,
            Move::Wait(time) => {
                seen(&lease);
                let _ = self.changes.recv_timeout(time);
            }
        }
        Ok(Attempt::Waited)
    }

    /// Gives up early on a leader that may have vanished together with the holder, and then asks the next one. It is patient once
    /// the lease runs out, because a new connection starts the wait for the expiry anew.
    fn read(&self) -> Result<Option<Lease>> {
        let (session, mut patience) = (self.leases.session(), self.patience.replace(PATIENCE));
        let read = loop {
            session.set_timeout(patience)?;
            match self.leases.read(self.right) {
                Err(_) if patience < PATIENCE => patience = PATIENCE.min(patience * 3 / 2),
                read => break read,
            }
        };
        session.set_timeout(PATIENCE)?;
        if matches!(&read, Ok(Some(lease)) if lease.remaining > lease.length * 3 / 4) {
            // After a timeout the link may be slow, so the patience shrinks gradually.
            self.patience.set(if patience < PATIENCE {
                SHORT_PATIENCE.max(patience * 9 / 10)
            } else {
                SHORT_PATIENCE
            });
        }
        read
    }

    fn claim(&self, claim: &Claim) -> Result<Attempt> {
        let token = format!("{}{}", self.prefix, self.claims.replace(self.claims.get() + 1));
        let mut tenure = Tenure::new(self.length, clock::now());
        if !self
            .leases
            .claim(self.right, claim, &token, &self.member.address, self.length)?
        {
            return Ok(Attempt::Waited);
        }
        // A slow commit may have used up much of the lease.
        tenure.answer(clock::now(), lock(&self.renewals).renew(&token)?.0);
        let interval = tenure.renewal_interval();
        let grant = Grant::new(token, tenure);
        let sweeper = (claim.needs_expiry && self.right == Right::Run).then(|| self.free_locks());
        Ok(Attempt::Granted(Held {
            _threads: (self.keep(Arc::clone(&grant), interval)?, sweeper.transpose()?),
            grant,
        }))
    }

    fn keep(&self, grant: Arc<Grant>, interval: Duration) -> Result<Periodic> {
        let (renewals, wake, mut has_warned) = (Arc::clone(&self.renewals), Arc::clone(&self.wake), false);
        let removal = Arc::clone(&self.removal);
        Periodic::start("run-renew", interval, move || {
            let sent = clock::now();
            let answer = removal.check().and_then(|()| lock(&renewals).renew(&grant.token));
            let was_failing = std::mem::replace(&mut has_warned, answer.is_err());
            match answer {
                Ok((is_renewed, successor)) => grant.answer(sent, is_renewed, successor),
                Err(failure) if !was_failing => log::warn!("renewing the lease: {failure}"),
                Err(_) => {}
            }
            if !grant.is_valid() || grant.successor().is_some() {
                wake();
            }
            (sent + interval).saturating_sub(clock::now())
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
        if held.grant.is_valid()
            && let Err(failure) = self.leases.release(&held.grant.token)
        {
            log::warn!("the lease was not released, so the others wait until it expires: {failure}");
        }
    }
}
