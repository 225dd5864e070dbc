//! Remembers members that joined while this node was away. Its log does not name them yet, and one of them may be the leader.
//! Their raft connections are accepted once the cluster has confirmed that they are members.
//!
//! A node that is a cluster of its own may be added to another one without being asked, as go-dqlite's clients do it. The first
//! that it notices is the leader's raft connection. Without data it joins that leader.

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Newcomers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last node that asked to be let in and is not known. One place only: anybody may ask.
    waiting: Option<(u64, String)>,
    confirmed: Vec<(u64, String)>,
}

impl Newcomers {
    /// Whether the cluster has confirmed this node. Otherwise it is asked soon; raft connects again until then.
    pub(crate) fn admit(&self, id: u64, address: &str) -> bool {
        let mut state = self.0.lock();
        let known = state
            .confirmed
            .iter()
            .any(|(known, place)| *known == id && place == address);
        if !known {
            state.waiting = Some((id, address.to_owned()));
        }
        known
    }

    pub(crate) fn take_waiting(&self) -> Option<(u64, String)> {
        self.0.lock().waiting.take()
    }

    pub(crate) fn confirm(&self, id: u64, address: String) {
        self.0.lock().confirmed.push((id, address));
    }

    /// The log names all members now.
    pub(crate) fn forget(&self) {
        self.0.lock().confirmed.clear();
    }
}
