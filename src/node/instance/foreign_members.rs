//! Remembers the member addresses at which a foreign node has answered: one of another cluster, or of an incompatible release.
//! This node does not replicate with them.
//!
//! A raft connection that names no cluster reveals neither, so `MemberChecks` asks the members soon after each new one.

use std::collections::HashMap;

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct ForeignMembers(Mutex<State>);

#[derive(Default)]
struct State {
    addresses: Vec<String>,
    /// The address of each member whose raft connection was accepted, by id.
    connected: HashMap<u64, String>,
    has_unchecked_connection: bool,
}

impl ForeignMembers {
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.0.lock().addresses.clone()
    }

    pub(crate) fn set(&self, addresses: Vec<String>) {
        self.0.lock().addresses = addresses;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().addresses.is_empty()
    }

    pub(crate) fn contains(&self, address: &str) -> bool {
        self.0.lock().addresses.iter().any(|it| it == address)
    }

    /// Returns true if the member `id` was found to be foreign after its raft connection had been accepted.
    pub(crate) fn contains_connected(&self, id: u64) -> bool {
        let state = self.0.lock();
        state.addresses.iter().any(|it| state.connected.get(&id) == Some(it))
    }

    pub(crate) fn note_connection(&self, id: u64, address: &str) {
        let mut state = self.0.lock();
        state.connected.insert(id, address.to_owned());
        state.has_unchecked_connection = true;
    }

    pub(crate) fn has_unchecked_connection(&self) -> bool {
        self.0.lock().has_unchecked_connection
    }

    /// Call it before the members are asked, so that a connection which arrives meanwhile causes another check.
    pub(crate) fn begin_check(&self) {
        self.0.lock().has_unchecked_connection = false;
    }
}
