//! Periodically logs which voters are unreachable while the cluster has no leader.

use std::time::{Duration, Instant};

use crate::client;
use crate::client::{Connector, Role};
use crate::engine::Status;
use crate::limits;
use crate::log;
use crate::node::directory::files::Entry;
use crate::sys;

/// How long the leader may be missing before the node first logs its absence. Elections usually take less time.
const FIRST: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_secs(30);

/// The timeout for checking whether another voter is reachable.
const ASK: Duration = Duration::from_millis(500);

/// Tracks how long this node has known no leader.
#[derive(Default)]
pub(super) struct Outage {
    since: Option<Instant>,
    told: Option<Instant>,
    has_had_leader: bool,
}

/// A message to log now: the leader is missing, or there is a leader again.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum News {
    NoLeader(Duration),
    LeaderAgain(Duration),
}

impl Outage {
    /// Returns false while a node that has just started may only be waiting for the other hosts. Call it before `see`.
    pub(crate) fn is_fault(&self, now: Instant) -> bool {
        self.has_had_leader || self.since.is_some_and(|since| now >= since + limits::RESTART)
    }

    /// Records whether the node knows a leader, according to `status`. Returns a message if it is time to log that the leader is
    /// missing, or that there is a leader again. Called about once a second.
    pub(crate) fn see(&mut self, status: &Status, now: Instant) -> Option<News> {
        let since = *self.since.get_or_insert(now);
        let lasted = now.saturating_duration_since(since);
        // A spare is sent nothing that would tell it of the leader, and who is no member waits for one.
        let is_sent_log = status.role.is_some_and(|role| role != u64::from(Role::Spare));
        if status.leads || status.leader != 0 || !is_sent_log {
            self.has_had_leader |= status.leads || status.leader != 0;
            self.since = None;
            return self.told.take().map(|_| News::LeaderAgain(lasted));
        }
        let due = self.told.map_or(since + FIRST, |told| told + AGAIN);
        (now >= due).then(|| {
            self.told = Some(now);
            News::NoLeader(lasted)
        })
    }
}

/// Spawns a thread that probes the other voters and logs the unreachable ones. `lasted` is the time without a leader.
pub(super) fn tell_missing(me: Entry, members: Vec<Entry>, connector: Connector, lasted: Duration, is_fault: bool) {
    // Without a thread the next line is due soon.
    let _ = sys::spawn("dqlite-look", move || {
        let voters: Vec<_> = members.iter().filter(|it| it.role == u64::from(Role::Voter)).collect();
        let is_missing = |member: &Entry| {
            let deadline = Instant::now() + ASK;
            let asked = || client::members(&mut connector.dial_member(&member.address, deadline)?.0, deadline);
            member.id != me.id && asked().unwrap_or_default().is_empty()
        };
        let missing: Vec<_> = voters.iter().filter(|member| is_missing(member)).collect();
        let names: Vec<_> = missing
            .iter()
            .map(|it| format!("node {} at {}", it.id, it.address))
            .collect();
        let (all, needed) = (voters.len(), voters.len() / 2 + 1);
        let advice = if all - missing.len() < needed {
            format!(
                "{} of {all} voters answer, and {needed} have to. Missing: {}. Statements fail until enough of them are back; \
                 if they are lost for good, see `dqlitepy recover` (API: dqlitepy_node_recover)",
                all - missing.len(),
                names.join(", ")
            )
        } else {
            "enough voters answer this node, so an election should end soon; if not, they may not reach each other, or \
             one of them is in doubt and waits for a missing voter (dqlitepy status)"
                .to_owned()
        };
        log::warn_if(
            is_fault,
            format_args!(
                "node {} at {}: the cluster has had no leader for {} s: {advice}",
                me.id,
                me.address,
                lasted.as_secs()
            ),
        );
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_may_wait_for_the_others_but_not_for_ever() {
        let (start, mut outage) = (Instant::now(), Outage::default());
        let status = |leader| Status {
            leader,
            role: Some(0),
            ..Status::default()
        };
        outage.see(&status(0), start);
        assert!(!outage.is_fault(start + AGAIN) && outage.is_fault(start + limits::RESTART));
        outage.see(&status(1), start);
        assert!(outage.is_fault(start));
    }

    #[test]
    fn it_is_told_after_a_while_again_and_when_it_is_over() {
        let (start, mut outage) = (Instant::now(), Outage::default());
        let at = Duration::from_secs;
        let mut see = |leader, seconds| {
            let status = Status {
                leader,
                role: Some(0),
                ..Status::default()
            };
            outage.see(&status, start + at(seconds))
        };
        assert_eq!((see(1, 0), see(0, 1), see(0, 5)), (None, None, None));
        assert_eq!((see(0, 6), see(0, 7)), (Some(News::NoLeader(at(5))), None));
        assert_eq!((see(0, 35), see(0, 36)), (None, Some(News::NoLeader(at(35)))));
        assert_eq!((see(2, 40), see(2, 41)), (Some(News::LeaderAgain(at(39))), None));
        // An election is no news.
        assert_eq!((see(0, 42), see(0, 46), see(3, 47)), (None, None, None));
    }
}
