//! Lets waiting calls share their questions for a successor of the leader. A call cannot tell a vanished leader from a held write
//! lock, and each question costs a thread and a new connection to each other member.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::fork::PerProcess;
use crate::limits;
use crate::net::Address;

static BY_ADDRESSES: PerProcess<Mutex<HashMap<Vec<Address>, Weak<Probes>>>> = PerProcess::new();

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
    /// Returns the state of all connectors with these addresses, because each session of a pool has its own connector.
    pub(super) fn shared(addresses: &[Address]) -> Arc<Self> {
        // A node's connector has no addresses, and the node's sessions share that connector.
        if addresses.is_empty() {
            return Arc::default();
        }
        let mut all = BY_ADDRESSES.get().lock();
        if let Some(probes) = all.get(addresses).and_then(Weak::upgrade) {
            return probes;
        }
        all.retain(|_, probes| probes.strong_count() > 0);
        let probes = Arc::default();
        all.insert(addresses.to_vec(), Arc::downgrade(&probes));
        probes
    }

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
    use crate::client::fake::parsed;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn connectors_share_questions_only_with_equal_addresses() {
        let of = |address: &str| Probes::shared(&parsed(&[address.to_owned()]));
        let (first, of_node) = (of("127.0.0.1:1"), Probes::shared(&[]));
        assert!(first.begin("a", HOUR) && of_node.begin("a", HOUR));
        assert!(!of("127.0.0.1:1").begin("a", HOUR));
        assert!(of("127.0.0.1:2").begin("a", HOUR));
        assert!(Probes::shared(&[]).begin("a", HOUR));
    }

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
