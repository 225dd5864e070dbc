//! Accepts Raft connections from members that this node's log does not list yet, because they joined while this node was down.
//! One of them may be the leader. Such a connection is accepted once the cluster has confirmed the sender's membership.

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Newcomers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The id and address of the last unknown node that tried to connect. The cluster has yet to confirm its membership. Only one
    /// such node is kept, because anybody can try to connect.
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

    /// Clears the list of confirmed members. That list is needed only for members that are missing from this node's log, so call
    /// this once the log lists all members.
    pub(crate) fn forget(&self) {
        self.0.lock().confirmed.clear();
    }
}
