//! Verifies a certificate against one set ("pool") of trusted certificates.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use super::certificate::{Facts, Moment};

/// The side of a connection for which a certificate is presented.
#[derive(Clone, Copy, Debug)]
pub enum Usage {
    Client,
    Node,
}

/// A set of trusted certificates. Certificates that they have signed are trusted too.
#[derive(Debug)]
pub(crate) struct Pool {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
}

impl Pool {
    pub(crate) fn new(
        certificates: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone()).map_err(|error| error.to_string())?;
        }
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(Self {
            certificates,
            roots,
            clients: clients.build().map_err(|error| error.to_string())?,
            provider: Arc::clone(provider),
        })
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.certificates.iter()
    }

    pub(crate) fn lists(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates().any(|own| own.as_ref() == certificate.as_ref())
    }

    /// Returns true if this set of trusted certificates contains `certificate` or its issuer. The issuer is matched by name,
    /// without verifying a signature, so `certificate` must come from the operator's configuration and not from a peer.
    pub(crate) fn covers(&self, certificate: &CertificateDer<'_>) -> bool {
        let issuer = Facts::read(certificate).filter(|facts| facts.issuer != facts.subject);
        let mut listed = self.certificates().filter_map(|own| Facts::read(own));
        self.lists(certificate) || issuer.is_some_and(|signed| listed.any(|own| own.subject == signed.issuer))
    }

    /// Returns true if `certificate` is itself one of the trusted certificates. Fails if it is trusted but not valid at `now`.
    /// This check exists because in go-dqlite's documented setup each peer presents the self-signed CA certificate as its own,
    /// which rustls' chain verification would refuse.
    fn holds(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        if !self.lists(certificate) {
            return Ok(false);
        }
        let facts = Facts::read(certificate).ok_or(CertificateError::BadEncoding)?;
        let (not_before, not_after) = (unix(facts.not_before), unix(facts.not_after));
        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
        }
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
        }
        Ok(true)
    }

    /// Verifies a peer's certificate `own`. The certificate must be in the trusted set itself, or chain to a trusted certificate
    /// through the intermediates `rest`.
    pub(crate) fn check(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
        usage: Usage,
    ) -> Result<(), Error> {
        if self.holds(own, now)? {
            return Ok(());
        }
        self.check_path(own, rest, now, usage)
    }

    /// Verifies that a peer's certificate `own` chains to a trusted certificate through the intermediates `rest`. Unlike `check`,
    /// this does not accept a certificate just because it is itself in the trusted set.
    pub(crate) fn check_path(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
        usage: Usage,
    ) -> Result<(), Error> {
        let checked = match usage {
            Usage::Client => self.clients.verify_client_cert(own, rest, now).map(drop),
            Usage::Node => {
                let algorithms = self.provider.signature_verification_algorithms.all;
                let parsed = ParsedCertificate::try_from(own)?;
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, rest, now, algorithms)
            }
        };
        checked.map_err(|error| as_unknown(error, own))
    }
}

pub(crate) fn unix(moment: Moment) -> UnixTime {
    let seconds = u64::try_from(moment.0).unwrap_or_default();
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds))
}

/// Converts two misleading errors to `UnknownIssuer`. `error` is the result of verifying the peer's certificate `own`. The two
/// errors are:
///
/// * A bad signature. This usually means that `own` was signed by another cluster's CA that has the same name as our CA.
/// * `CertificateError::Other` for a self-signed `own`. Adding `own` to the trusted set would make it pass, so the real problem
///   is that it is not trusted.
fn as_unknown(error: Error, own: &CertificateDer<'_>) -> Error {
    let is_self_signed = || Facts::read(own).is_some_and(|facts| facts.issuer == facts.subject);
    match error {
        Error::InvalidCertificate(CertificateError::BadSignature) => CertificateError::UnknownIssuer.into(),
        Error::InvalidCertificate(CertificateError::Other(_)) if is_self_signed() => {
            CertificateError::UnknownIssuer.into()
        }
        other => other,
    }
}
