//! Tracks members that joined while this node was down. This node's log does not list them yet, but one may be the leader. Their
//! raft connections are accepted once the cluster has confirmed that they are members.
//!
//! go-dqlite's clients add a node to a cluster without asking it first. The added node finds out only when the new leader opens a
//! raft connection. If the node is empty and alone in its cluster, it then joins that leader.

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Newcomers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The id and address of the last unknown node that tried to connect. Only one is kept, because anybody can try.
    waiting: Option<(u64, String)>,
    confirmed: Vec<(u64, String)>,
}

impl Newcomers {
    /// Returns true if the cluster has confirmed that the connecting node is a member. Otherwise queues that node for
    /// confirmation; raft retries the connection meanwhile.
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

    /// Forgets the confirmed nodes, because the log now names all members.
    pub(crate) fn forget(&self) {
        self.0.lock().confirmed.clear();
    }
}
