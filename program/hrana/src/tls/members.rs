//! Decides whether a peer's certificate is a member's, by the rules of the library's `tls/pools.rs`.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::sources::Chain;
use super::{is_valid_now, provider};

/// rustls accepts no longer chain.
const MOST_INTERMEDIATES: usize = 6;

#[derive(Debug)]
pub(super) struct MemberVerifier {
    members: Chain,
    /// `members` and our own chain, which stands for the members even if their pool holds only a root.
    near_members: Chain,
    /// The pools of all other kinds, without the authority that has signed this member.
    others: Chain,
    algorithms: WebPkiSupportedAlgorithms,
}

impl MemberVerifier {
    pub(super) fn new(own: &Chain, members: &Chain, others: &Chain) -> Self {
        let mut verifier = Self {
            members: members.clone(),
            near_members: members.iter().chain(own).cloned().collect(),
            others: Chain::new(),
            algorithms: provider().signature_verification_algorithms,
        };
        for authority in others {
            let pool = std::slice::from_ref(authority);
            if own
                .first()
                .is_none_or(|own| verifier.distance(pool, own, &[]).is_none())
            {
                verifier.others.push(authority.clone());
            }
        }
        verifier
    }

    /// Returns the number of signatures from `pool` to `peer`, or None if the pool does not accept it.
    ///
    /// Every member is a server too, so a certificate that is only for clients fails on both sides of a connection.
    fn distance(
        &self,
        pool: &[CertificateDer<'static>],
        peer: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
    ) -> Option<usize> {
        if pool.iter().any(|listed| listed[..] == peer[..]) {
            return is_valid_now(peer).then_some(0);
        }
        let (mut roots, peer) = (RootCertStore::empty(), ParsedCertificate::try_from(peer).ok()?);
        roots.add_parsable_certificates(pool.iter().cloned());
        let suffices = |count: &usize| {
            verify_server_cert_signed_by_trust_anchor(
                &peer,
                &roots,
                &rest[..*count],
                UnixTime::now(),
                self.algorithms.all,
            )
            .is_ok()
        };
        (0..=rest.len().min(MOST_INTERMEDIATES))
            .find(suffices)
            .map(|count| count + 1)
    }

    /// If authorities have a common root, the nearest pool decides. A tie gives the fewer rights.
    fn check(&self, peer: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Result<(), Error> {
        let distance = |pool: &Chain| self.distance(pool, peer, rest);
        let is_nearer = |other| distance(&self.near_members).is_some_and(|own| own < other);
        match distance(&self.members).is_some() && distance(&self.others).is_none_or(is_nearer) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The methods that both traits have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            peer: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, peer, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            peer: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, peer, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        peer: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(peer, rest).map(|()| ClientCertVerified::assertion())
    }

    signatures!();
}

impl ServerCertVerifier for MemberVerifier {
    /// The name does not count: the SQL port may have another address than the node, and every member may see all data.
    fn verify_server_cert(
        &self,
        peer: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(peer, rest).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}
