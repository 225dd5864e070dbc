//! Holds what a node knows of itself (`Own`), and what a survey has seen of each other host (`Host`).

use std::time::Duration;

use super::suspicion::Suspicion;

/// Whether a node with an empty data directory may create a new cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bootstrap {
    /// The first node of the list creates the cluster, after all others have answered that they are empty. So does a node that lists
    /// no other.
    #[default]
    Unanimous,
    Never,
    /// The node creates the cluster, wherever it stands in the list, unless a listed node answers that it belongs to a cluster.
    Force,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub address: String,
    pub votes: bool,
}

/// What a node knows of itself.
#[derive(Clone, Debug)]
pub struct Own {
    pub address: String,
    /// The setting `cluster`. It may lack the node's own address.
    pub list: Vec<String>,
    pub bootstrap: Bootstrap,
    pub stage: Stage,
}

#[derive(Clone, Debug)]
pub enum Stage {
    /// The directory has no cluster.
    Empty,
    /// The directory has no cluster. The node has decided to join one, and has not found it yet.
    Joining,
    Member(Box<Cluster>),
}

/// What a node knows of its cluster. Surveys run at different intervals, so each fills only the fields that it is about.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// An earlier stop has stored its reason in the directory.
    pub has_refusal: bool,
    /// The engine does not run yet.
    pub is_before_start: bool,
    /// The other members' addresses.
    pub others: Vec<String>,
    /// This node is the leader, so `others` is current.
    pub leads: bool,
    pub lone: Option<Lone>,
    pub led: Option<Led>,
    pub suspicion: Option<Suspicion>,
    /// The address of a node that has connected as if it were a member.
    pub caller: Option<String>,
}

/// A *lone node*, whose cluster has never had another member.
#[derive(Clone, Copy, Debug)]
pub struct Lone {
    pub content: Content,
    /// The node is starting, and the hosts before it in the list have never let it serve.
    pub awaits_turn: bool,
    pub founding: Founding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// The log has nothing but the founding.
    Blank,
    /// The log has further entries, but none has written a database.
    NoDatabase,
    Data,
}

/// How a lone node has founded its cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Founding {
    /// The node has not restarted since.
    pub is_in_this_run: bool,
    /// None without a record, which counts as long ago.
    pub age: Option<Duration>,
    /// The cluster was filled from a backup store.
    pub is_restore: bool,
}

/// A cluster that has a leader.
#[derive(Clone, Debug)]
pub struct Led {
    pub leader: Member,
    pub members: Vec<Member>,
    /// The listed addresses that belong to no present or former member. A removed member is left out, because it cannot belong to
    /// an older cluster.
    pub strangers: Vec<String>,
    /// A recovery has made this cluster.
    pub is_recovered: bool,
}

/// What a survey has seen at one address.
#[derive(Clone, Debug)]
pub struct Host {
    pub address: String,
    pub seen: Seen,
    /// The host's cluster was recovered from ours while this address was a member's. A host can prove that even if its new
    /// certificate prevents all other answers.
    pub is_successor: bool,
}

#[derive(Clone, Debug)]
pub enum Seen {
    /// The host may be down, cut off or slow, so it may have any data.
    Silent,
    /// The host is silent, but has told this node that it has stopped for good.
    Withdrawn,
    /// The host is empty, and waits for its own listed hosts before it founds a cluster.
    Founder,
    Answer(Answer),
}

#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// Whether the host is empty and has not found a cluster to join. go-dqlite does not say.
    pub is_new: Option<bool>,
    /// The host has no data and knows no other member.
    pub is_empty: bool,
    pub id: Id,
    /// The address of the leader that the host follows, which may be gone.
    pub leader: Option<String>,
    /// A spare that has just started, or a node whose join was interrupted, has a cluster but lists no members.
    pub members: Vec<Member>,
    /// The host's setting `cluster`. Only lone nodes ask each other for it, and the host may have stopped before that question.
    pub list: Option<Vec<String>>,
}

/// A host's cluster id, compared with this node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Id {
    #[default]
    None,
    Ours,
    Other,
}

impl Own {
    /// Returns the listed addresses apart from the node's own.
    pub fn listed(&self) -> impl Iterator<Item = &String> {
        self.list.iter().filter(|it| **it != self.address)
    }

    pub fn lists_others(&self) -> bool {
        self.listed().next().is_some()
    }

    pub(super) fn may_found(&self) -> bool {
        match self.bootstrap {
            Bootstrap::Never => false,
            Bootstrap::Force => true,
            Bootstrap::Unanimous => self.list.first().is_none_or(|first| *first == self.address),
        }
    }
}

impl Host {
    pub fn answer(&self) -> Option<&Answer> {
        match &self.seen {
            Seen::Answer(answer) => Some(answer),
            Seen::Silent | Seen::Withdrawn | Seen::Founder => None,
        }
    }

    /// Returns the host's answer if the host names itself as the leader.
    pub(super) fn as_leader(&self) -> Option<&Answer> {
        self.answer().filter(|it| it.leader.as_ref() == Some(&self.address))
    }
}

impl Answer {
    pub(super) fn lists(&self, address: &str) -> bool {
        lists(&self.members, address)
    }

    pub(super) fn has_cluster(&self) -> bool {
        !self.members.is_empty() || self.is_new == Some(false)
    }
}

impl Member {
    /// Ignores the role, about which two lists of one cluster may differ.
    pub(super) fn is_among(&self, members: &[Self]) -> bool {
        members
            .iter()
            .any(|it| (it.id, &it.address) == (self.id, &self.address))
    }
}

pub(super) fn lists(members: &[Member], address: &str) -> bool {
    members.iter().any(|it| it.address == address)
}

pub(super) fn host<'a>(hosts: &'a [Host], address: &str) -> Option<&'a Host> {
    hosts.iter().find(|it| it.address == address)
}

/// Returns the address of the leader that the host at `address` follows.
pub(super) fn leader_named_by<'a>(hosts: &'a [Host], address: &str) -> Option<&'a String> {
    host(hosts, address)?.answer()?.leader.as_ref()
}

/// Returns the answer of the leader of this node's cluster, if that is among `hosts`.
pub(super) fn own_leader(hosts: &[Host]) -> Option<&Answer> {
    hosts.iter().filter_map(Host::as_leader).find(|it| it.id == Id::Ours)
}
