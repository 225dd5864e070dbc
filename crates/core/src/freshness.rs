//! Decides whether a client may read the copy of the node on its host. Sessions, the extension and the mount all call `prove`.
//!
//! A proof says that a copy has every write that was acknowledged before some time. A follower with a read lease confirms one
//! database while entries for the others still wait in its log. So only a `NodeProof` is shared between readers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::error::{Error, Kind, Result};
use crate::variation::keeps;
use crate::wire::Request;

/// In place of a member's id, this makes INDEX wait until the connection's database is fresh. [protocol 5.2]
const OWN_COPY: u64 = u64::MAX;

/// A timestamp in ns since boot (`CLOCK_BOOTTIME`). This clock keeps running while the host is suspended; one that stopped would
/// make stale data look fresh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(u64);

impl BootTime {
    #[inline]
    pub fn new(since_boot: Duration) -> Self {
        Self(u64::try_from(since_boot.as_nanos()).unwrap_or(u64::MAX))
    }

    #[inline]
    pub fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(Self::new(time).0))
    }

    #[inline]
    pub fn until(self, later: Self) -> Duration {
        Duration::from_nanos(later.0.saturating_sub(self.0))
    }
}

/// An atomic `BootTime` that only moves forward.
#[derive(Default)]
pub struct LatestBootTime(AtomicU64);

impl LatestBootTime {
    #[inline]
    pub fn get(&self) -> BootTime {
        BootTime(self.0.load(Ordering::Acquire))
    }

    #[inline]
    pub fn advance(&self, to: BootTime) {
        self.0.fetch_max(to.0, Ordering::AcqRel);
    }
}

/// Proves that every database of the node has the writes that were acknowledged before this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProof(BootTime);

/// What a read has found out about the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    Node(NodeProof),
    /// Covers only the database of the connection that has asked.
    Database(BootTime),
}

/// The leader's answer to an INDEX request.
#[derive(Clone, Copy)]
pub struct CommitIndex {
    pub asked_at: BootTime,
    /// 0 if the leader sends no log to this node.
    pub index: u64,
}

impl CommitIndex {
    /// Returns true if the index includes every write that was acknowledged before `since`.
    pub fn covers(&self, since: BootTime) -> bool {
        self.asked_at >= since
    }
}

/// The proofs that the readers in a node's process share.
#[derive(Default)]
pub struct SharedProofs {
    of_node: LatestBootTime,
    /// The newest proof of either kind, which only the metrics show.
    of_any: LatestBootTime,
    void_until: LatestBootTime,
}

impl SharedProofs {
    /// Turns the leader's answer into a proof. `wait_applied` returns true once the node has applied the given index.
    pub fn await_index(&self, answer: CommitIndex, wait_applied: impl FnOnce(u64) -> bool) -> Result<()> {
        if answer.index == 0 {
            return Err(behind("the leader sends it no data: it is a spare, or no member"));
        }
        if !wait_applied(answer.index) {
            return Err(behind("it has not applied yet what the leader has committed"));
        }
        self.record(Proof::Node(NodeProof(answer.asked_at)));
        Ok(())
    }

    fn record(&self, proof: Proof) {
        let (Proof::Node(NodeProof(time)) | Proof::Database(time)) = proof;
        if matches!(proof, Proof::Node(_)) || !keeps("scope_of_proof") {
            self.of_node.advance(time);
        }
        self.of_any.advance(time);
    }

    /// Voids all proofs up to `now`, including those that a thread has yet to record.
    pub fn forget(&self, now: BootTime) {
        self.void_until.advance(now);
    }

    /// Returns the time since any database was last proven fresh.
    pub fn age(&self, now: BootTime) -> Option<Duration> {
        self.valid(&self.of_any).map(|time| time.until(now))
    }

    fn covering(&self, since: BootTime) -> Option<NodeProof> {
        self.valid(&self.of_node).filter(|time| *time >= since).map(NodeProof)
    }

    fn valid(&self, latest: &LatestBootTime) -> Option<BootTime> {
        Some(latest.get()).filter(|time| *time > self.void_until.get())
    }
}

/// The clock and the connections of one reader of one database.
pub trait OwnCopy {
    fn now(&self) -> BootTime;
    /// None if another process runs the node.
    fn shared_proofs(&self) -> Option<&SharedProofs>;
    /// Returns true if the node's memory shows that it has applied every acknowledged write, or those older than `age`.
    fn is_current(&self, age: Option<Duration>) -> bool;
    /// Sends `request` on the database's connection. Returns true if the node answers with an index above 0.
    fn confirms(&mut self, request: &Request<'_>) -> bool;
    /// Opens the database's connection, unless it is open.
    fn connect(&mut self) -> Result<()>;
    /// Has the shared proofs renewed in the background, so that later reads with this limit need not wait.
    fn keep_fresh(&self, max_age: Option<Duration>);
    /// Gets a `CommitIndex` that covers `since`, and passes it to `SharedProofs::await_index`.
    fn catch_up(&mut self, since: BootTime) -> Result<()>;
}

/// Waits until the copy may answer a read that begins now. The proof holds for the connection that is open afterwards.
///
/// `max_age` is None for a linearizable read. `leader_at` is the time of the leader's last answer to the reader's handle, which
/// must see its own writes and never older data than before.
pub fn prove(copy: &mut impl OwnCopy, max_age: Option<Duration>, leader_at: &LatestBootTime) -> Result<Proof> {
    let since = oldest_allowed(copy.now(), max_age, leader_at);
    let has_node = copy.shared_proofs().is_some();
    // Bounded reads in the node's process need no request at all.
    let asks_node = !has_node || max_age.is_none();
    if asks_node && let Some(proof) = ask_node(copy, since, max_age) {
        copy.shared_proofs().iter().for_each(|shared| shared.record(proof));
        return Ok(proof);
    }
    if !has_node {
        return Err(Error::new(Kind::Stale, "the copy of this host's node may be too old"));
    }
    copy.keep_fresh(max_age);
    if shared_proof(copy, since).is_none() {
        // Catching up also works without a read lease.
        copy.catch_up(since)?;
    }
    // A follower opens only databases that it has, so this comes last. It may reach a restarted engine, which has applied less.
    copy.connect()?;
    shared_proof(copy, since).ok_or_else(|| behind("it is starting"))
}

/// Returns the time before which all acknowledged writes must be visible to a read that begins `now`.
#[inline]
pub fn oldest_allowed(now: BootTime, max_age: Option<Duration>, leader_at: &LatestBootTime) -> BootTime {
    match max_age {
        Some(age) if keeps("own_writes") => now.before(age).max(leader_at.get()),
        Some(age) => now.before(age),
        None => now,
    }
}

fn shared_proof(copy: &impl OwnCopy, since: BootTime) -> Option<Proof> {
    copy.shared_proofs()?.covering(since).map(Proof::Node)
}

/// Under a read lease the node answers without a message to the leader.
fn ask_node(copy: &mut impl OwnCopy, since: BootTime, max_age: Option<Duration>) -> Option<Proof> {
    let age = max_age.map(|most| since.until(copy.now()).min(most));
    if copy.is_current(age) || !keeps("proof_in_memory") {
        return Some(Proof::Node(NodeProof(since)));
    }
    let [applied, listen_ms] = [age, max_age].map(|time| time.map_or(0, |time| time.as_millis() as u64));
    let request = Request::Index {
        member: OWN_COPY,
        applied,
        listen_ms,
    };
    copy.confirms(&request).then_some(Proof::Database(since))
}

/// Creates a `Kind::Stale` error, which tells the caller to send its read to the leader instead.
pub fn behind(reason: &str) -> Error {
    Error::new(Kind::Stale, format!("this node's own copy cannot be used: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_node(time: u64) -> Proof {
        Proof::Node(NodeProof(BootTime(time)))
    }

    #[test]
    fn a_proof_for_one_database_serves_no_other_reader() {
        let shared = SharedProofs::default();
        shared.record(of_node(5));
        shared.record(Proof::Database(BootTime(9)));
        assert_eq!(shared.covering(BootTime(5)), Some(NodeProof(BootTime(5))));
        assert_eq!(shared.covering(BootTime(6)), None);
        assert_eq!(shared.age(BootTime(10)), Some(Duration::from_nanos(1)));
    }

    #[test]
    fn a_proof_from_before_a_start_is_void_even_if_it_is_recorded_later() {
        let shared = SharedProofs::default();
        assert_eq!(shared.covering(BootTime(0)), None);
        shared.forget(BootTime(7));
        shared.record(of_node(6));
        assert_eq!((shared.covering(BootTime(1)), shared.age(BootTime(8))), (None, None));
        shared.record(of_node(8));
        assert!(shared.covering(BootTime(1)).is_some());
    }
}
