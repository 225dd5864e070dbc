//! Decides when the leadership moves to the voter on whose host nearly all commits are made, and when it returns.
//!
//! The leader counts commits in periods. A voter has to make 90% of them in each of several periods in a row. The times scale with
//! the election timeout, and the comments give them for its default.

use super::cluster::{Cluster, record_mut};
use crate::variation::keeps;

/// 30 s, in election timeouts. The other times are multiples of this wait.
const WAIT: u64 = 10;
const PERIODS_OF_WAIT: u64 = 3;
const LEAST_COMMITS: u64 = 30;
const MOST_DOUBLINGS: u32 = 5;
/// After an hour without an attempt, the earlier ones are forgotten.
const FORGOTTEN_AFTER: u64 = 120;
/// A leader that has handed over had a reason, such as an operator's request or a failing disk. It is not chosen for 5 minutes.
const PREDECESSOR_RESTS: u64 = 10;
/// A commit of another host weighs as much as three of the leader's, so a leader is needed while its host makes 75% of them.
const FOREIGN_WEIGHT: u64 = 3;
/// Ten commits of other hosts are worth a return. The upper limit lets the leader's host make up for a burst.
const RETURN_BALANCE: u64 = 10 * FOREIGN_WEIGHT;
const HIGHEST_BALANCE: u64 = 3 * RETURN_BALANCE;

/// A leadership that this node has only because of its host's commits.
struct Loan {
    /// The leader before the first such move.
    lender: u64,
    /// The term in which this node leads.
    term: u64,
    /// This node is far from the majority, and so it also slows down the sessions that only read.
    is_remote: bool,
    /// The weight of the other hosts' commits that those of this host have not made up for.
    balance: u64,
    /// The last commit of this host that left no balance, or else the start of the loan or the last attempt to end it.
    needed_at: u64,
    asked_at: u64,
    attempts: u32,
}

/// The periods in a row in which one voter has made nearly all commits.
struct Streak {
    voter: u64,
    began: u64,
    commits: u64,
}

#[derive(Default)]
pub struct WritingHost {
    /// The start of the present period, all its commits, and those of each other voter.
    began: u64,
    total: u64,
    counts: Vec<(u64, u64)>,
    streak: Option<Streak>,
    /// Each attempt doubles the wait, so that hosts that write in turns do not keep moving the leadership.
    attempts: u32,
    attempted_at: u64,
    /// The last leader that has handed over to this node, and when.
    predecessor: (u64, u64),
    loan: Option<Loan>,
}

impl WritingHost {
    /// Forgets the commits, because the term or the voters have changed.
    pub(super) fn restart(&mut self, cluster: &Cluster) {
        cluster.align(&mut self.counts);
        (self.total, self.streak) = (0, None);
        self.loan.take_if(|loan| loan.term < cluster.standing.term);
    }

    /// The leader is about to hand over to this node because of its host's commits.
    pub fn borrow(&mut self, cluster: &Cluster, lender: u64, is_remote: bool, now: u64) {
        self.loan = (lender != cluster.standing.id).then_some(Loan {
            lender,
            term: cluster.standing.term + 1,
            is_remote,
            balance: 0,
            needed_at: now,
            asked_at: now,
            attempts: 0,
        });
    }

    pub fn note_handover(&mut self, cluster: &Cluster, from: u64, now: u64) {
        self.predecessor = (from, now);
        // The transfer of that loan has failed, and this one has another reason.
        self.loan
            .take_if(|loan| !cluster.leads() && now >= loan.needed_at + cluster.standing.election_timeout);
    }

    /// Returns the voter to which a successor has to return the leadership, and whether that voter is better placed than this node.
    pub(super) fn lender(&self, cluster: &Cluster) -> (u64, bool) {
        self.loan
            .as_ref()
            .map_or((cluster.standing.id, false), |loan| (loan.lender, loan.is_remote))
    }

    /// Returns the voter that should get its leadership back, once in a period.
    pub(super) fn due_return(&mut self, cluster: &Cluster, now: u64) -> Option<u64> {
        let (loan, wait) = (self.loan.as_mut()?, WAIT * cluster.standing.election_timeout);
        let is_due = now >= loan.needed_at + (wait << loan.attempts) && now >= loan.asked_at + wait / PERIODS_OF_WAIT;
        let helps = loan.is_remote || loan.balance >= RETURN_BALANCE;
        (is_due && helps && cluster.is_voter(loan.lender) && keeps("leadership_returns")).then(|| {
            loan.asked_at = now;
            loan.lender
        })
    }

    pub(super) fn note_attempt(&mut self, now: u64) {
        (self.attempts, self.attempted_at, self.streak) = (MOST_DOUBLINGS.min(self.attempts + 1), now, None);
        if let Some(loan) = &mut self.loan {
            (loan.attempts, loan.needed_at) = (MOST_DOUBLINGS.min(loan.attempts + 1), now);
        }
    }

    /// Counts a commit from the host of `member`, or from an unknown one if that is 0. Returns the voter that should lead.
    pub(super) fn count(&mut self, cluster: &Cluster, member: u64, now: u64) -> Option<u64> {
        let wait = WAIT * cluster.standing.election_timeout;
        let has_ended = self.total > 0 && now >= self.began + wait / PERIODS_OF_WAIT;
        let chosen = if has_ended { self.end_period(wait, now) } else { None };
        if has_ended || self.total == 0 {
            (self.began, self.total) = (now, 0);
            for (_, count) in &mut self.counts {
                *count = 0;
            }
        }
        self.total += 1;
        if let Some(count) = record_mut(&mut self.counts, member) {
            *count += 1;
        }
        match &mut self.loan {
            Some(loan) if member != cluster.standing.id => {
                loan.balance = HIGHEST_BALANCE.min(loan.balance + FOREIGN_WEIGHT);
            }
            Some(loan) if loan.balance > 1 => loan.balance -= 1,
            Some(loan) => (loan.balance, loan.needed_at) = (0, now),
            None => {}
        }
        chosen.filter(|voter| *voter == member)
    }

    fn end_period(&mut self, wait: u64, now: u64) -> Option<u64> {
        let earlier = self.streak.take();
        let &(voter, commits) = self.counts.iter().find(|(_, count)| 10 * count >= 9 * self.total)?;
        // The host has paused, and a burst of long ago says little about the next writes.
        if now >= self.began + wait {
            return None;
        }
        let first = Streak {
            voter,
            began: self.began,
            commits: 0,
        };
        let streak = self
            .streak
            .insert(earlier.filter(|it| it.voter == voter).unwrap_or(first));
        streak.commits += commits;
        if now >= self.attempted_at + FORGOTTEN_AFTER * wait {
            self.attempts = 0;
        }
        let rests = voter == self.predecessor.0 && now < self.predecessor.1 + PREDECESSOR_RESTS * wait;
        (!rests && streak.commits >= LEAST_COMMITS && now >= streak.began + (wait << self.attempts)).then_some(voter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::cluster::Standing;

    /// Returns the seconds and the successors of an hour's transfers among three voters, of which 1 leads first. `writer` names the
    /// host that commits in each tenth of a second. Voter 3 is remote. Without `lends`, the transfers are like an operator's.
    fn moves(lends: bool, writer: impl Fn(u64) -> Option<u64>) -> Vec<(u64, u64)> {
        let mut nodes = [1, 2, 3].map(|id| {
            let (mut cluster, mut rule) = (Cluster::default(), WritingHost::default());
            cluster.update(
                Standing {
                    id,
                    election_timeout: 3000,
                    ..Standing::default()
                },
                1..=3,
            );
            rule.restart(&cluster);
            (cluster, rule)
        });
        let (mut leader, mut all) = (1, Vec::new());
        for tenth in 0..36_000 {
            let ((cluster, rule), now) = (&mut nodes[leader as usize - 1], 100 * tenth);
            let chosen = writer(tenth).and_then(|host| rule.count(cluster, host, now));
            if let Some(next) = chosen.or_else(|| rule.due_return(cluster, now)) {
                let (lender, _) = rule.lender(cluster);
                rule.note_attempt(now);
                let (cluster, rule) = &mut nodes[next as usize - 1];
                if lends {
                    rule.borrow(cluster, lender, next == 3, now);
                }
                rule.note_handover(cluster, leader, now);
                for (cluster, rule) in &mut nodes {
                    cluster.standing.term += 1;
                    rule.restart(cluster);
                }
                leader = next;
                all.push((tenth / 10, next));
            }
        }
        all
    }

    fn transfers(writer: impl Fn(u64) -> Option<u64>) -> Vec<(u64, u64)> {
        moves(true, writer)
    }

    #[test]
    fn the_leadership_returns_when_other_hosts_commit_or_a_remote_one_rests() {
        assert_eq!(transfers(|at| Some(if at <= 400 { 2 } else { 0 })), [(30, 2), (70, 1)]);
        assert_eq!(
            transfers(|at| Some(if at <= 400 { 3 } else { 2 + (at + 1) % 2 })),
            [(30, 3), (70, 1)]
        );
        assert_eq!(transfers(|at| (at <= 400).then_some(3)), [(30, 3), (70, 1)]);
        assert_eq!(transfers(|at| (at <= 400).then_some(2)), [(30, 2)]);
    }

    #[test]
    fn the_leadership_follows_a_host_that_makes_nearly_all_commits() {
        assert_eq!(transfers(|_| Some(2)), [(30, 2)]);
        assert_eq!(transfers(|at| Some(if at % 10 == 1 { 3 } else { 2 })), [(30, 2)]);
        assert_eq!(transfers(|at| Some(if at < 20 { 1 } else { 2 })), [(40, 2)]);
        assert_eq!(transfers(|at| (at % 50 == 0).then_some(3)), [(150, 3)]);
    }

    #[test]
    fn it_stays_under_shared_load_bursts_and_writers_beside_no_voter() {
        assert_eq!(transfers(|at| Some(if at % 5 == 1 { 0 } else { 2 })), []);
        assert_eq!(transfers(|at| (at % 600 < 50).then_some(2)), []);
        assert_eq!(transfers(|_| Some(4)), []);
    }

    #[test]
    fn it_returns_late_to_a_leader_that_has_handed_over() {
        assert_eq!(
            moves(false, |at| Some(if at <= 300 { 2 } else { 1 })),
            [(30, 2), (330, 1)]
        );
    }

    #[test]
    fn hosts_that_write_in_turns_stop_moving_it() {
        for seconds in (5..120).step_by(7) {
            let all = transfers(|at| Some(1 + at / (10 * seconds) % 3));
            assert!(all.len() <= 6, "turns of {seconds} s: {all:?}");
        }
    }
}
