//! Keeps the addresses that a client without a node asks: those of its list, and the members that its last leader has reported.
//!
//! Each session of a pool has its own connector. So all connectors with the same list share what they learn, for as long as one
//! of them exists.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::queries::Member;
use crate::client::leader::probes::Probes;
use crate::fork::PerProcess;
use crate::limits;
use crate::net::Address;

static BY_LIST: PerProcess<Mutex<HashMap<Vec<String>, Weak<Shared>>>> = PerProcess::new();

/// A cluster's members, as its leader has reported them.
pub(super) struct Roster {
    pub(super) cluster: ClusterId,
    pub(super) members: Vec<Member>,
    /// False for an empty lone node on which no session is being opened. Such a node may still join another cluster.
    pub(super) is_used: bool,
}

impl Roster {
    fn member_at(&self, address: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.address == address)
    }

    /// Returns true if the node at `address` belongs to this cluster, or to the one that a recovery has made of it.
    fn includes(&self, address: &str, node: &Identity) -> bool {
        // A former member's host may run a copy that was recovered for a drill.
        let has_joined_later = self.member_at(address).is_none() && node.recovered_from().contains(&self.cluster);
        node.id == self.cluster || node.replaces(self.cluster, address) || has_joined_later
    }
}

/// The node that has answered at an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Occupant {
    pub(super) cluster: ClusterId,
    pub(super) node: Option<u64>,
}

#[derive(Default)]
struct Shared {
    probes: Probes,
    /// The roster of the last leader that any of the connectors has found.
    latest: Mutex<Option<Arc<Roster>>>,
    /// The last answer of each listed address.
    occupants: Mutex<HashMap<String, Occupant>>,
    /// When the only listed address has last let a question time out.
    silent_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
pub(super) struct Contacts {
    pub(super) listed: Vec<String>,
    /// False for a node's own connectors. A node stores the members itself, and must reach them at their advertised addresses.
    pub(super) is_client: bool,
    /// The roster of this connector's last leader.
    own: Mutex<Option<Arc<Roster>>>,
    /// True if the connector has to stay with the cluster of `own`.
    pub(super) is_bound: AtomicBool,
    /// The cluster that counts as used until this connector has used one itself.
    pub(super) inherited: Mutex<Option<ClusterId>>,
    shared: Arc<Shared>,
}

impl Contacts {
    pub(super) fn of_node(listed: Vec<String>) -> Self {
        Self {
            listed,
            ..Self::default()
        }
    }

    pub(super) fn new(addresses: &[Address]) -> Self {
        let mut contacts = Self::of_node(addresses.iter().map(ToString::to_string).collect());
        contacts.is_client = !addresses.is_empty();
        if contacts.is_client {
            let mut all = BY_LIST.get().lock();
            if let Some(shared) = all.get(&contacts.listed).and_then(Weak::upgrade) {
                contacts.shared = shared;
            } else {
                all.retain(|_, shared| shared.strong_count() > 0);
                all.insert(contacts.listed.clone(), Arc::downgrade(&contacts.shared));
            }
        }
        contacts
    }

    pub(super) fn probes(&self) -> &Probes {
        &self.shared.probes
    }

    pub(super) fn lists(&self, address: &str) -> bool {
        self.listed.iter().any(|listed| listed == address)
    }

    /// Returns the newest roster of this connector's cluster. A new connector takes that of the others, unless most of the listed
    /// addresses have passed to another cluster since.
    pub(super) fn roster(&self) -> Option<Arc<Roster>> {
        let latest = self.shared.latest.lock().clone();
        if let Some(own) = self.own.lock().clone() {
            return latest.filter(|it| it.cluster == own.cluster).or(Some(own));
        }
        let occupants = self.shared.occupants.lock();
        latest
            .filter(|it| occupants.values().filter(|node| node.cluster != it.cluster).count() * 2 <= self.listed.len())
    }

    /// Returns the cluster that this connector has used. Other connectors do not share it, so that a program can connect to a new
    /// cluster at the same addresses.
    pub(super) fn used_cluster(&self) -> Option<ClusterId> {
        let cluster = self.own.lock().as_ref().map(|it| it.cluster);
        let own = cluster.filter(|_| self.is_bound.load(Ordering::Relaxed));
        own.or_else(|| *self.inherited.lock())
    }

    pub(super) fn remember(&self, roster: Roster) {
        self.is_bound.fetch_or(roster.is_used, Ordering::Relaxed);
        let roster = Arc::new(roster);
        *self.own.lock() = Some(Arc::clone(&roster));
        *self.shared.latest.lock() = Some(roster);
    }

    /// Returns the addresses of the remembered members.
    pub(super) fn members(&self) -> Vec<String> {
        let roster = self.roster();
        let members = roster.iter().flat_map(|it| &it.members);
        members.map(|member| member.address.clone()).collect()
    }

    pub(super) fn note_occupant(&self, listed: &str, occupant: Option<Occupant>) {
        let mut occupants = self.shared.occupants.lock();
        match occupant {
            Some(occupant) => occupants.insert(listed.to_owned(), occupant),
            None => occupants.remove(listed),
        };
    }

    /// Forgets the answers from before the recovery of `cluster`. Lost hosts never correct them, and would hide its roster.
    pub(super) fn forget_predecessors(&self, cluster: &Identity) {
        let former = cluster.recovered_from();
        self.shared
            .occupants
            .lock()
            .retain(|_, it| !former.contains(&it.cluster));
    }

    /// Returns false if the node at an unlisted `address` belongs neither to the remembered cluster nor to that of a listed node.
    pub(super) fn admits(&self, address: &str, node: &Identity) -> bool {
        let roster = self.roster();
        let occupants = self.shared.occupants.lock();
        let is_related = |it: &Occupant| it.cluster == node.id;
        let is_ancestor = |it: &Occupant| node.recovered_from().contains(&it.cluster);
        occupants.values().any(is_related)
            || match roster {
                Some(roster) => roster.includes(address, node),
                None => occupants.len() < self.listed.len() || occupants.values().any(is_ancestor),
            }
    }

    /// Returns another listed address at which the member that advertises `address` has answered, such as a forwarded port.
    pub(super) fn alias_of(&self, address: &str) -> Option<(String, Occupant)> {
        let roster = self.roster().filter(|_| !self.lists(address))?;
        let member = Occupant {
            cluster: roster.cluster,
            node: Some(roster.member_at(address)?.id),
        };
        let occupants = self.shared.occupants.lock();
        let (alias, _) = occupants.iter().find(|(_, it)| **it == member)?;
        Some((alias.clone(), member))
    }

    /// Returns the only listed address, unless it has just been silent and other members are known. Each new connection would
    /// otherwise wait for a lost host.
    pub(super) fn first_choice(&self) -> Option<&String> {
        let is_silent = self
            .shared
            .silent_at
            .lock()
            .is_some_and(|at| at.elapsed() < limits::PROBE);
        let is_avoided = is_silent && self.members().len() > 1;
        self.listed.first().filter(|_| self.listed.len() == 1 && !is_avoided)
    }

    pub(super) fn note_silence(&self) {
        *self.shared.silent_at.lock() = Some(Instant::now());
    }
}

/// Returns true if the node at `address` may belong to the cluster whose members are `cluster`. `list` is the node's own member
/// list. It must be empty, or have a member in common with `cluster`. The node itself does not count as a common member, because
/// it appears in both lists even if it has lost its data and created a new cluster.
pub(super) fn belongs(address: &str, list: &[Member], cluster: &[Member]) -> bool {
    let mut others = list.iter().filter(|member| member.address != address);
    list.is_empty() || others.any(|member| cluster.iter().any(|it| is_same(it, member)))
}

pub(super) fn is_same(one: &Member, other: &Member) -> bool {
    one.id == other.id && one.address == other.address
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::fake::parsed;
    use crate::wire::Role;

    fn listing(address: &str) -> Contacts {
        Contacts::new(&parsed(&[address.to_owned()]))
    }

    fn roster(cluster: &Identity) -> Roster {
        let (id, address, role) = (2, "member:1".to_owned(), Role::Voter);
        Roster {
            cluster: cluster.id,
            members: vec![Member { id, address, role }],
            is_used: true,
        }
    }

    #[test]
    fn connectors_share_questions_only_with_equal_addresses() {
        let asks = |contacts: &Contacts| contacts.probes().begin("a", Duration::from_secs(3600));
        let (first, of_node) = (listing("questions:1"), Contacts::new(&[]));
        assert!(asks(&first) && asks(&of_node));
        assert!(!asks(&listing("questions:1")));
        assert!(asks(&listing("questions:2")) && asks(&Contacts::new(&[])));
    }

    #[test]
    fn a_new_connector_follows_its_list_into_another_cluster() {
        let (first, old, new) = (listing("moved:1"), Identity::random(), Identity::random());
        first.remember(roster(&old));
        assert_eq!(listing("moved:1").members(), ["member:1"]);
        let (cluster, node) = (new.id, None);
        first.note_occupant("moved:1", Some(Occupant { cluster, node }));
        let second = listing("moved:1");
        assert!(second.members().is_empty() && !second.admits("member:1", &old) && second.admits("member:1", &new));
        assert!(first.admits("member:1", &old));
    }

    #[test]
    fn a_remembered_member_may_be_recovered_but_may_not_run_a_drill() {
        let (contacts, old) = (listing("recovered:1"), Identity::random());
        contacts.remember(roster(&old));
        let recovered = |member: &str| Identity::recovered(Some(old.clone()), vec![member.to_owned()]);
        assert!(contacts.admits("member:1", &recovered("member:1")));
        assert!(contacts.admits("newcomer:1", &recovered("member:1")));
        assert!(!contacts.admits("member:1", &recovered("other:1")));
        assert!(!contacts.admits("member:1", &Identity::random()));
    }
}
