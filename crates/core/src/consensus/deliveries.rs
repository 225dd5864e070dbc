//! Decides when an ordinary transaction may see commits that are not durable yet (docs/internals/commit.md).
//!
//! While writers queue, the leader asks its followers for *arrival reports*, which they send before their flush. A member forgets
//! such an entry if its write fails or it restarts, and may then vote. So an entry counts as *delivered* only if every majority
//! still contains a copy after any one is lost. A vote compares the logs in memory, so every later leader then has the entry.

use super::cluster::{Cluster, LogState, record, record_mut};
use super::grants::Grants;
use super::lease::Lease;
use super::messages::{ARRIVAL_QUESTION, Message, is_same_run};
use crate::variation::keeps;

/// The leader asks for reports on this many further entries at a time, and asks again after half of them.
const ASKED_ENTRIES: u64 = 64;
/// With fewer early locks between two questions the reports cost more than they gain, as beside a dead or distant voter.
const LEAST_LOCKS: u32 = 2;
/// After too few early locks, the leader asks for no reports during this many entries.
const PAUSED_ENTRIES: u64 = 512;

/// The state of one term.
#[derive(Default)]
pub struct Deliveries {
    /// The last report of each member.
    reports: Vec<(u64, Message)>,
    shown: u64,
    /// The last index of the last question that this leader has sent, or that this follower has received.
    asked_until: u64,
    paused_until: u64,
    /// The number of early locks since that question.
    locks: u32,
}

impl Deliveries {
    /// Returns the highest index that an ordinary transaction has seen early. No linearizable read that begins now may miss it.
    pub fn shown(&self) -> u64 {
        self.shown
    }

    /// Records that a transaction sees the delivered entries up to `index`.
    pub fn show(&mut self, index: u64) {
        self.shown = self.shown.max(index);
        self.locks = self.locks.saturating_add(1);
    }

    /// Call it when a writer waits. Returns a question for all followers if one is due.
    pub fn next_question(&mut self, cluster: &Cluster, log: &LogState) -> Option<Message> {
        let is_due = log.last + ASKED_ENTRIES / 2 >= self.asked_until && log.last >= self.paused_until;
        if !is_due || !cluster.leads() || cluster.voter_count() < 2 {
            return None;
        }
        if std::mem::take(&mut self.locks) < LEAST_LOCKS && log.last <= self.asked_until {
            self.paused_until = log.last + PAUSED_ENTRIES;
            return None;
        }
        self.asked_until = log.last + ASKED_ENTRIES;
        Some(Message::new(
            ARRIVAL_QUESTION,
            cluster.standing.term,
            self.asked_until,
            0,
            0,
        ))
    }

    pub(super) fn take_question(&mut self, question: Message) {
        self.asked_until = self.asked_until.max(question.index);
    }

    pub(super) fn is_asked_for(&self, index: u64) -> bool {
        index <= self.asked_until
    }

    pub(super) fn take_report(&mut self, from: u64, report: Message) {
        if let Some(last) = record_mut(&mut self.reports, from) {
            *last = report;
        } else if self.reports.try_reserve(1).is_ok() {
            self.reports.push((from, report));
        }
    }

    /// Returns the last index that was reported by the process which has sent the lease request `number`. Only that process counts:
    /// it uses no lease while it lacks the entry, whereas a restarted one has forgotten the report.
    pub(super) fn reported_by_run(&self, id: u64, number: u64) -> u64 {
        let is_of_run = |report: &&Message| is_same_run(report.number(), number) || !keeps("report_of_same_run");
        record(&self.reports, id).filter(is_of_run).map_or(0, |it| it.index)
    }

    /// Returns the index up to which entries are committed or delivered. `stored` maps a member to its last durable entry.
    pub fn delivered(
        &self,
        cluster: &Cluster,
        grants: &Grants,
        log: &LogState,
        stored: impl Fn(u64) -> u64,
        now: u64,
    ) -> u64 {
        // Once the leader has committed in its term, all uncommitted entries are its own, and no rival has other members.
        if !cluster.leads() || !Lease::is_established(cluster) || log.forbids_leases {
            return 0;
        }
        let copy_of = |id| match id == cluster.standing.id {
            true => log.last,
            false => stored(id).max(record(&self.reports, id).map_or(0, |it| it.index)),
        };
        let needed = cluster.voter_count().div_ceil(2) + usize::from(keeps("spare_copy"));
        let has_enough = |index: &u64| cluster.voters().filter(|id| copy_of(*id) >= *index).count() >= needed;
        let by_voters = cluster.voters().map(copy_of).filter(has_enough).max().unwrap_or(0);
        // The holder of a read lease waits only for the entries that it has received.
        let holders = grants.holders(now).filter(|_| keeps("arrival_at_holders"));
        let of_holder = |id| stored(id).max(grants.run_of(id, now).map_or(0, |run| self.reported_by_run(id, run)));
        holders
            .map(of_holder)
            .fold(by_voters.min(log.last), u64::min)
            .max(log.committed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::ARRIVAL_REPORT;
    use super::super::{Rules, Standing};
    use super::*;

    const LOG: LogState = LogState {
        last: 9,
        committed: 5,
        applied: 5,
        forbids_leases: false,
    };

    fn leader(voters: u64) -> Rules {
        let standing = Standing {
            id: 1,
            term: 2,
            leader: 1,
            committed_term: 2,
            election_timeout: 3000,
        };
        let mut rules = Rules::default();
        rules.observe(standing, 1..=voters, false, 0);
        rules
    }

    fn report(rules: &mut Rules, from: u64, term: u64) {
        rules.receive_message(from, Message::new(ARRIVAL_REPORT, term, 9, 0, 0), 0);
    }

    fn delivered(rules: &Rules, log: &LogState) -> u64 {
        rules.deliveries.delivered(&rules.cluster, &rules.grants, log, |_| 5, 0)
    }

    #[test]
    fn every_majority_keeps_a_copy_after_one_is_lost() {
        for voters in 1..=7 {
            let mut rules = leader(voters);
            for copies in 1..=voters {
                report(&mut rules, copies, 2);
                let without_copy = voters - (copies - 1);
                let expected = if 2 * without_copy > voters { 5 } else { 9 };
                assert_eq!(delivered(&rules, &LOG), expected, "{copies} of {voters}");
            }
        }
    }

    #[test]
    fn only_voters_of_this_term_count_and_none_during_a_change() {
        let mut rules = leader(3);
        for (from, term) in [(2, 2), (4, 2), (3, 1)] {
            report(&mut rules, from, term);
        }
        assert_eq!(delivered(&rules, &LOG), 5);
        report(&mut rules, 3, 2);
        let changing = LogState {
            forbids_leases: true,
            ..LOG
        };
        assert_eq!([&LOG, &changing].map(|log| delivered(&rules, log)), [9, 0]);
    }

    #[test]
    fn questions_pause_while_they_bring_no_early_locks() {
        let questions = |is_useful: bool| {
            let mut rules = leader(3);
            let ask = |last: &u64| {
                if is_useful {
                    rules.deliveries.show(*last);
                }
                let log = LogState { last: *last, ..LOG };
                rules.deliveries.next_question(&rules.cluster, &log).is_some()
            };
            (1..=1000).filter(ask).count()
        };
        assert_eq!([true, false].map(questions), [32, 2]);
    }
}
