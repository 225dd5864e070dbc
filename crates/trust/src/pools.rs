//! Decides which rights a peer's certificate grants. There is one set of trusted certificates (a *pool*) for each level of
//! rights.
//!
//! Several pools may accept the same certificate if their CAs share a root. Each pool then needs some number of the peer's
//! intermediate certificates to verify it. The pool with the smallest number determines the peer's rights. If several pools tie,
//! the peer gets the lowest of their rights. Reordering the intermediates or adding extra ones can at most cause such a tie, so
//! it cannot raise a peer's rights.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use super::certificate::Facts;
use super::pool::{Pool, Usage, unix};
use super::rights::Rights;

pub type Certificates = Vec<CertificateDer<'static>>;

/// The maximum number of intermediate certificates that rustls accepts in a chain.
const MOST_INTERMEDIATES: usize = 6;

/// All sets of certificates (pools) that a node or client trusts, each with the rights that it grants.
#[derive(Debug)]
pub struct Pools {
    members: Pool,
    /// The certificates in `members`, plus our own certificate chain.
    ///
    /// This set is used only if both `members` and one of `others` accept a peer. The peer then gets the rights of the set that
    /// contains its certificate. If no set contains it, the set that verifies it with the fewest intermediate certificates wins.
    /// Our chain is included so that a peer signed by our own issuer needs no intermediates, even if `members` holds only the
    /// root CA.
    near_members: Pool,
    /// The sets of trusted certificates for peers with fewer rights than members, in ascending order of rights. No set is empty.
    others: Vec<(Rights, Pool)>,
}

impl Pools {
    /// Builds the sets of trusted certificates, one per level of rights. `own` is our own certificate chain. An error names the
    /// set that cannot be used, and `warn` gets a mistake that is tolerated.
    pub fn new(
        own: &[CertificateDer<'static>],
        members: &[CertificateDer<'static>],
        others: &[(Rights, Certificates)],
        provider: &Arc<CryptoProvider>,
        warn: fn(&str),
    ) -> Result<Self, String> {
        let pool = |certificates: Certificates, rights: Rights| {
            Pool::new(certificates, provider).map_err(|error| format!("the pool of the {}: {error}", rights.owners()))
        };
        let mut pools = Self {
            members: pool(members.to_vec(), Rights::Member)?,
            near_members: pool([members, own].concat(), Rights::Member)?,
            others: Vec::new(),
        };
        for (rights, certificates) in others {
            let mut kept = Vec::new();
            for authority in certificates {
                if !pools.is_of_members(own, &pool(vec![authority.clone()], *rights)?) {
                    kept.push(authority.clone());
                }
            }
            if kept.is_empty() && !certificates.is_empty() {
                let overlap = format!(
                    "the pool of the {0} holds only the authority that signs the members, whose certificates have all \
                     rights; give the {0} an authority of their own",
                    rights.owners()
                );
                // Nodes with such a pool of clients have to start as they always did.
                if *rights != Rights::Client {
                    return Err(overlap);
                }
                warn(&overlap);
            }
            if !kept.is_empty() {
                pools.others.push((*rights, pool(kept, *rights)?));
            }
        }
        pools.others.sort_by_key(|(rights, _)| *rights);
        Ok(pools)
    }

    /// Returns true if `authority` holds this node's certificate, or the CA that issued this node's member certificate.
    /// `authority` holds a single certificate. `own` is this node's certificate chain.
    ///
    /// The caller must not trust such a certificate with restricted rights. The cluster members would then grant each other only
    /// those rights, and would refuse each other's Raft connections.
    fn is_of_members(&self, own: &[CertificateDer<'_>], authority: &Pool) -> bool {
        let Some((own, rest)) = own.split_first() else {
            return false;
        };
        // The answer must not change when the certificate expires.
        let now = Facts::read(own).map_or_else(UnixTime::now, |facts| UnixTime::now().min(unix(facts.not_after)));
        let signs = |pool: &Pool, rest| {
            [Usage::Client, Usage::Node]
                .iter()
                .any(|usage| pool.check_path(own, rest, now, *usage).is_ok())
        };
        authority.lists(own) || (signs(authority, &[]) && signs(&self.members, rest))
    }

    /// Returns true if no certificates are trusted with restricted rights, so that every accepted peer has a member's rights.
    pub fn has_only_members(&self) -> bool {
        self.others.is_empty()
    }

    /// Detects a CA that is configured to grant restricted rights but is also trusted for cluster members. Returns those
    /// restricted rights, or None if there is no such CA.
    pub fn below_members(&self) -> Option<Rights> {
        let is_below = |pool: &Pool| pool.certificates().any(|authority| self.members.covers(authority));
        let found = self.others.iter().find(|(_, pool)| is_below(pool));
        found.map(|(rights, _)| *rights)
    }

    /// Returns all pools, in ascending order of rights.
    fn all(&self) -> impl Iterator<Item = (Rights, &Pool)> {
        self.others
            .iter()
            .map(|(rights, pool)| (*rights, pool))
            .chain([(Rights::Member, &self.members)])
    }

    /// Returns the authorities that grant fewer rights than a member's, each with the rights of its pool.
    fn restricted(&self) -> impl Iterator<Item = (Rights, &CertificateDer<'static>)> {
        self.others
            .iter()
            .flat_map(|(rights, pool)| pool.certificates().map(|it| (*rights, it)))
    }

    /// Returns the lower and the higher rights of an authority that two pools list.
    pub fn overlap(&self) -> Option<(Rights, Rights)> {
        self.restricted().find_map(|(lower, authority)| {
            let (higher, _) = self
                .all()
                .find(|(rights, pool)| *rights > lower && pool.lists(authority))?;
            Some((lower, higher))
        })
    }

    /// Returns the old and the new rights of peers that would gain rights if these pools replaced those of `before`.
    pub fn promotes(&self, before: &Self) -> Option<(Rights, Rights)> {
        before.restricted().find_map(|(old, authority)| {
            let listing = self.all().find(|(_, pool)| pool.lists(authority));
            let (new, _) = listing.or_else(|| self.all().find(|(_, pool)| pool.covers(authority)))?;
            (new > old).then_some((old, new))
        })
    }

    /// Fails unless the certificate may serve as a member's.
    pub(crate) fn check_member(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match self.rights(own, rest, now, Usage::Node)? {
            Rights::Member => Ok(()),
            _ => Err(CertificateError::InvalidPurpose.into()),
        }
    }

    /// Verifies a peer's certificate `own` with its intermediates `rest`, and returns the rights that it grants.
    pub fn rights(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
        usage: Usage,
    ) -> Result<Rights, Error> {
        let mut accepting = Vec::new();
        let mut refusal = Error::from(CertificateError::UnknownIssuer);
        let others = self.others.iter().map(|(rights, pool)| (*rights, pool, pool));
        for (rights, pool, near) in others.chain([(Rights::Member, &self.members, &self.near_members)]) {
            match pool.check(own, rest, now, usage) {
                Ok(()) => accepting.push((rights, near)),
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
                // The pool that knows the issuer gives the more exact reason.
                Err(exact) => refusal = exact,
            }
        }
        let &(fewest, _) = accepting.first().ok_or(refusal)?;
        if accepting.len() == 1 {
            return Ok(fewest);
        }
        let listing = accepting.iter().find(|(_, pool)| pool.lists(own));
        let nearest = listing.or_else(|| {
            (0..=rest.len().min(MOST_INTERMEDIATES)).find_map(|count| {
                let reaches = |pool: &Pool| pool.check_path(own, &rest[..count], now, usage).is_ok();
                accepting.iter().find(|(_, pool)| reaches(pool))
            })
        });
        Ok(nearest.map_or(fewest, |(rights, _)| *rights))
    }
}
