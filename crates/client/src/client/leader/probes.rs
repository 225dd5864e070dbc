//! Lets waiting calls share their questions for a successor of the leader. A call cannot tell a vanished leader from a held write
//! lock, and each question costs a thread and a new connection to each other member.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits;

/// The recent questions, by the address of the silent leader. Calls that wait for a lock on the new leader thus do not take the
/// turn of a call that still waits for the old one.
#[derive(Default)]
pub(super) struct Probes(Mutex<HashMap<String, Question>>);

#[derive(Default)]
struct Question {
    last_began: Option<Instant>,
    successor: Option<Successor>,
}

#[derive(Clone)]
pub(super) struct Successor {
    pub(super) address: String,
    /// False if the call did not know its leader's term. The node may then be an earlier leader that is cut off.
    pub(super) is_later: bool,
    found_at: Instant,
}

impl Question {
    fn recent_successor(&self) -> Option<&Successor> {
        self.successor
            .as_ref()
            .filter(|it| it.found_at.elapsed() < limits::PROBE)
    }
}

impl Probes {
    /// Implements `FindSuccessor::begin_probe`. Once a successor is found, each call confirms it with its own term and credentials.
    pub(super) fn begin(&self, leader: &str, interval: Duration) -> bool {
        let mut questions = self.0.lock();
        let question = questions.entry(leader.to_owned()).or_default();
        let is_due =
            question.last_began.is_none_or(|at| at.elapsed() >= interval / 2) || question.recent_successor().is_some();
        if is_due {
            question.last_began = Some(Instant::now());
        }
        is_due
    }

    pub(super) fn note_successor(&self, former: &str, successor: &str, is_later: bool) {
        let mut questions = self.0.lock();
        if is_later {
            // The successor may itself have been replaced a moment ago.
            questions.remove(successor);
        }
        let question = questions.entry(former.to_owned()).or_default();
        if is_later || question.recent_successor().is_none_or(|it| !it.is_later) {
            question.successor = Some(Successor {
                address: successor.to_owned(),
                is_later,
                found_at: Instant::now(),
            });
        }
    }

    pub(super) fn recent_successor(&self, former: &str) -> Option<Successor> {
        self.0.lock().get(former)?.recent_successor().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn each_leader_has_its_own_question() {
        let probes = Probes::default();
        assert!(probes.begin("a", HOUR) && probes.begin("b", HOUR));
        assert!(!probes.begin("a", HOUR));
        probes.note_successor("a", "c", true);
        assert!(probes.begin("a", HOUR) && !probes.begin("b", HOUR));
        probes.note_successor("c", "a", false);
        probes.note_successor("a", "b", false);
        assert_eq!(probes.recent_successor("a").unwrap().address, "c");
        probes.note_successor("c", "a", true);
        assert!(probes.recent_successor("a").is_none());
    }
}
