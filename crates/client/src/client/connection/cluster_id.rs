//! Defines a cluster's identity: its random id, and the ids of the earlier clusters from which it was recovered.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::SystemTime;

use crate::error::{Error, Result};
use crate::log;
use crate::tls::Tls;

/// The maximum length in bytes of an `Identity` as text, which must fit into the `Profile` that a node sends. To fit, the oldest
/// proofs are dropped, and then the oldest entries of `Identity::replaced`.
const LONGEST_TEXT: usize = 4000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId(u128);

impl ClusterId {
    /// The id that a recovered cluster records for its predecessor if the predecessor had no id.
    const UNKNOWN: Self = Self(0);

    fn random() -> Self {
        // The keys come from the operating system. A forked child has the same ones, hence the process id and the time.
        let keys = RandomState::new();
        let half = |n: u8| u128::from(keys.hash_one((n, std::process::id(), SystemTime::now())));
        Self((half(0) << 64 | half(1)).max(1))
    }

    /// Returns the low 64 bits of the id, or 1 if they are all zero.
    pub fn short(self) -> u64 {
        (self.0 as u64).max(1)
    }

    /// The statement that a recovering member signs. Other releases check it, so the text never changes.
    fn replacement(self) -> String {
        format!("dqlitepy: a recovery has replaced the cluster {self}")
    }

    pub fn parse(text: &str) -> Result<Self> {
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex);
        number.map(Self).ok_or_else(|| {
            Error::invalid(format!(
                "{text:?} is not a cluster id: that has 32 hexadecimal digits, and `dqlitepy status` shows it"
            ))
        })
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub id: ClusterId,
    /// The members of this cluster's predecessors, as (cluster id, address), newest cluster first. A cluster gets a predecessor
    /// when it is created by a forced recovery from another cluster's data.
    replaced: Vec<(ClusterId, String)>,
    /// Signatures of `ClusterId::replacement` for those predecessors, newest first.
    proofs: Vec<String>,
    /// The index of the last log entry that this cluster has of each predecessor. Releases before 0.8 neither write nor copy it.
    inherited: Vec<(ClusterId, u64)>,
    /// The term of the log's last entry at each recovery. Releases before 0.11 neither write nor copy it.
    last_terms: Vec<(ClusterId, u64)>,
}

impl Identity {
    /// The identity of a new cluster.
    pub fn random() -> Self {
        Self::of(ClusterId::random())
    }

    pub fn of(id: ClusterId) -> Self {
        Self {
            id,
            replaced: Vec::new(),
            proofs: Vec::new(),
            inherited: Vec::new(),
            last_terms: Vec::new(),
        }
    }

    /// Creates the identity of a cluster recovered from `former`, with a new random id. `addresses` are the former cluster's
    /// members.
    pub fn recovered(former: Option<Self>, addresses: Vec<String>) -> Self {
        let former = former.unwrap_or_else(|| Self::of(ClusterId::UNKNOWN));
        let mut identity = Self::random();
        identity.replaced = addresses.into_iter().map(|address| (former.id, address)).collect();
        identity.replaced.extend(former.replaced);
        identity.proofs = former.proofs;
        identity.inherited = former.inherited;
        identity.last_terms = former.last_terms;
        identity.shorten();
        identity
    }

    /// Notes where the log ended before the recovery from `former`. That also limits what is left of the earlier predecessors.
    pub fn inherit(&mut self, former: ClusterId, (last_term, last_index): (u64, u64)) {
        self.inherited.iter_mut().for_each(|it| it.1 = it.1.min(last_index));
        self.inherited.insert(0, (former, last_index));
        self.last_terms.insert(0, (former, last_term));
        self.shorten();
    }

    /// Returns, for each cluster of `recovered_from`, the last log index that this one has of it, if that is known.
    pub fn recovered_at(&self) -> Vec<Option<u64>> {
        let index = |id| self.inherited.iter().find(|it| it.0 == id).map(|it| it.1);
        self.recovered_from().into_iter().map(index).collect()
    }

    /// Returns, for each cluster of `recovered_from`, the term in which the recovered log ended, if that is known.
    pub fn recovered_terms(&self) -> Vec<Option<u64>> {
        let term = |id| self.last_terms.iter().find(|it| it.0 == id).map(|it| it.1);
        self.recovered_from().into_iter().map(term).collect()
    }

    fn shorten(&mut self) {
        while self.to_string().len() > LONGEST_TEXT {
            if self.proofs.pop().is_none() {
                self.replaced.pop();
                let known = self.recovered_from();
                self.inherited.retain(|(id, _)| known.contains(id));
                self.last_terms.retain(|(id, _)| known.contains(id));
            }
        }
    }

    /// Adds a proof of the last recovery, for lost members that will not accept this cluster's later certificates. A copy that
    /// is recovered at a new `address` signs nothing, because the original cluster may still be in use.
    pub fn sign_recovery(&mut self, address: &str, tls: &Tls) {
        let former = self.replaced.first().map(|(id, _)| *id);
        let Some(former) = former.filter(|id| *id != ClusterId::UNKNOWN && self.replaces(*id, address)) else {
            return;
        };
        if let Some(proof) = tls.sign(&former.replacement()) {
            self.proofs.insert(0, proof);
            self.shorten();
        }
        if self.proofs.is_empty() {
            log::warn(format_args!(
                "the certificate is too large to sign the recovery. Erase the lost members before you change the authority"
            ));
        }
    }

    /// Returns true if the owner of a certificate that `tls` accepts for members has signed the recovery from `former`.
    pub(super) fn proves_recovery(&self, former: ClusterId, tls: &Tls) -> bool {
        self.proofs
            .iter()
            .any(|proof| tls.is_signed_by_member(&former.replacement(), proof))
    }

    /// Returns true if this cluster was recovered from the one with this short id.
    pub fn descends_from(&self, short_id: u64) -> bool {
        self.recovered_from().iter().any(|id| id.short() == short_id)
    }

    pub fn is_recovered(&self) -> bool {
        !self.replaced.is_empty()
    }

    /// Returns the ids of the clusters that this one was recovered from, newest first.
    pub fn recovered_from(&self) -> Vec<ClusterId> {
        let mut ids: Vec<ClusterId> = self.replaced.iter().map(|(id, _)| *id).collect();
        ids.retain(|id| *id != ClusterId::UNKNOWN);
        ids.dedup();
        ids
    }

    /// Returns true if this cluster was recovered from the cluster `other`, and `address` was a member of `other` at that time.
    /// The address matters because a recovery can use a copy of the data on different hosts. In that case `other` may still be
    /// running.
    pub fn replaces(&self, other: ClusterId, address: &str) -> bool {
        self.replaced.iter().any(|(id, place)| *id == other && place == address)
    }

    /// Reads the text that `Display` writes. Unknown lines are ignored, so that later versions can add some.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let id = ClusterId::parse(lines.next()?).ok()?;
        let member = |line: &str| {
            let (id, address) = line.strip_prefix("replaces ")?.split_once(' ')?;
            Some((ClusterId::parse(id).ok()?, address.to_owned()))
        };
        let proofs = lines
            .clone()
            .filter_map(|line| Some(line.strip_prefix("proof ")?.to_owned()))
            .collect();
        let numbers = |start: &str| {
            let number = |line: &str| {
                let (id, number) = line.strip_prefix(start)?.split_once(' ')?;
                Some((ClusterId::parse(id).ok()?, number.parse().ok()?))
            };
            lines.clone().filter_map(number).collect()
        };
        let (inherited, last_terms) = (numbers("inherits "), numbers("term "));
        let replaced = lines.filter_map(member).collect();
        (id != ClusterId::UNKNOWN && text.len() <= LONGEST_TEXT).then_some(Self {
            id,
            replaced,
            proofs,
            inherited,
            last_terms,
        })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.id)?;
        self.replaced
            .iter()
            .try_for_each(|(id, address)| writeln!(f, "replaces {id} {address}"))?;
        for (id, index) in &self.inherited {
            writeln!(f, "inherits {id} {index}")?;
        }
        for (id, term) in &self.last_terms {
            writeln!(f, "term {id} {term}")?;
        }
        self.proofs.iter().try_for_each(|proof| writeln!(f, "proof {proof}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Settings;
    use crate::tls::testing::{Authority, member_of};

    #[test]
    fn a_recovered_cluster_replaces_its_predecessors_at_their_addresses_only() {
        let first = Identity::random();
        let second = Identity::recovered(Some(first.clone()), vec!["a:1".to_owned(), "b:1".to_owned()]);
        let third = Identity::recovered(Some(second.clone()), vec!["c:1".to_owned()]);
        assert_eq!(Identity::parse(&format!("{third}later line\n")).as_ref(), Some(&third));
        assert!(third.replaces(first.id, "b:1") && third.replaces(second.id, "c:1"));
        assert!(!third.replaces(first.id, "c:1") && !first.replaces(second.id, "a:1"));
    }

    #[test]
    fn only_a_trusted_members_signature_proves_a_recovery() {
        let [ours, theirs, clients] = [(); 3].map(|()| Authority::new());
        let settings = Settings {
            clients: Some(clients.pem()),
            ..member_of(&ours, &["b"])
        };
        let (lost, first) = (Tls::new(&settings).unwrap(), Identity::random());
        let signed = |authority: &Authority, address| {
            let mut identity = Identity::recovered(Some(first.clone()), vec!["a:1".to_owned()]);
            identity.sign_recovery(address, &Tls::new(&member_of(authority, &["a"])).unwrap());
            Identity::parse(&identity.to_string()).unwrap()
        };
        let second = signed(&ours, "a:1");
        assert!(second.proves_recovery(first.id, &lost) && !second.proves_recovery(second.id, &lost));
        assert!(Identity::recovered(Some(second), Vec::new()).proves_recovery(first.id, &lost));
        for (authority, address) in [(&theirs, "a:1"), (&clients, "a:1"), (&ours, "drill:1")] {
            assert!(!signed(authority, address).proves_recovery(first.id, &lost));
        }
    }

    #[test]
    fn many_recoveries_keep_the_newest() {
        let mut identity = Identity::random();
        for _ in 0..200 {
            let former = identity.id;
            identity = Identity::recovered(Some(identity), vec!["a:1".to_owned()]);
            identity.inherit(former, (2, 7));
            assert_eq!(identity.recovered_at()[0], Some(7));
            assert!(Identity::parse(&identity.to_string()).unwrap().replaces(former, "a:1"));
        }
    }

    #[test]
    fn each_predecessor_has_the_shortest_log_since_its_end() {
        let mut identity = Identity::random();
        for last_index in [None, Some(5), Some(9), Some(7)] {
            let former = identity.id;
            identity = Identity::recovered(Some(identity), vec!["a:1".to_owned(), "b:1".to_owned()]);
            if let Some(index) = last_index {
                identity.inherit(former, (index + 1, index));
            }
        }
        let parsed = Identity::parse(&identity.to_string()).unwrap();
        assert_eq!(parsed.recovered_at(), [Some(7), Some(7), Some(5), None]);
        assert_eq!(parsed.recovered_terms(), [Some(8), Some(10), Some(6), None]);
    }

    #[test]
    fn other_texts_are_no_ids() {
        for text in ["", "abc", &"g".repeat(32), &format!("+{}", "1".repeat(31))] {
            assert!(ClusterId::parse(text).is_err(), "{text}");
        }
        assert_eq!(Identity::parse(&"0".repeat(32)), None);
    }
}
