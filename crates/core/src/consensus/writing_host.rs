//! Decides when the leadership moves to the voter on whose host nearly all commits are made.
//!
//! The leader counts commits in periods. A voter has to make 90% of them in each of several periods in a row. The times scale with
//! the election timeout, and the comments give them for its default.

use super::cluster::{Cluster, record_mut};

/// 30 s, in election timeouts. The other times are multiples of this wait.
const WAIT: u64 = 10;
const PERIODS_OF_WAIT: u64 = 3;
const LEAST_COMMITS: u64 = 30;
const MOST_DOUBLINGS: u32 = 5;
/// After an hour without an attempt, the earlier ones are forgotten.
const FORGOTTEN_AFTER: u64 = 120;
/// A leader that has handed over had a reason, such as an operator's request or a failing disk. It is not chosen for 5 minutes.
const PREDECESSOR_RESTS: u64 = 10;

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
}

impl WritingHost {
    /// Forgets the commits, because the term or the voters have changed.
    pub(super) fn restart(&mut self, cluster: &Cluster) {
        cluster.align(&mut self.counts);
        (self.total, self.streak) = (0, None);
    }

    pub fn note_handover(&mut self, from: u64, now: u64) {
        self.predecessor = (from, now);
    }

    pub(super) fn note_attempt(&mut self, now: u64) {
        (self.attempts, self.attempted_at, self.streak) = (MOST_DOUBLINGS.min(self.attempts + 1), now, None);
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
    /// host that commits in each tenth of a second.
    fn transfers(writer: impl Fn(u64) -> Option<u64>) -> Vec<(u64, u64)> {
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
            if let Some(next) = writer(tenth).and_then(|host| rule.count(cluster, host, now)) {
                rule.note_attempt(now);
                rule.restart(cluster);
                nodes[next as usize - 1].1.note_handover(leader, now);
                leader = next;
                all.push((tenth / 10, next));
            }
        }
        all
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
        assert_eq!(transfers(|at| Some(if at <= 300 { 2 } else { 1 })), [(30, 2), (330, 1)]);
    }

    #[test]
    fn hosts_that_write_in_turns_stop_moving_it() {
        for seconds in (5..120).step_by(7) {
            let all = transfers(|at| Some(1 + at / (10 * seconds) % 3));
            assert!(all.len() <= 6, "turns of {seconds} s: {all:?}");
        }
    }
}
