//! Implements the rustls verifiers that check the certificates of peers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::Facts;
use super::pool::Usage;
use super::pools::Pools;

/// The rustls verifier with which a node checks the certificates of incoming connections.
#[derive(Debug)]
pub struct Accepted {
    pub pools: Arc<Pools>,
    pub provider: Arc<CryptoProvider>,
}

/// The rustls verifier with which an outgoing connection checks the node's certificate.
#[derive(Debug)]
pub struct Expected {
    pub pools: Arc<Pools>,
    /// The first DNS name in our own certificate. The peer's certificate must be valid either for the dialled host name or for
    /// `own_name`. The latter is allowed because all members of a go-dqlite cluster present certificates with the same DNS name.
    pub own_name: Option<ServerName<'static>>,
    pub provider: Arc<CryptoProvider>,
}

/// The verifier for both ends of a connection between members' SQL ports. It ignores names, because such a port may have another
/// address than its node.
#[derive(Debug)]
pub struct AnyMember {
    pub pools: Pools,
    pub provider: Arc<CryptoProvider>,
}

impl Expected {
    fn check_name(&self, certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let is_valid_for = |name: &ServerName<'_>| verify_server_name(&parsed, name).is_ok();
        if is_valid_for(name) || self.own_name.as_ref().is_some_and(is_valid_for) {
            return Ok(());
        }
        Err(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: Facts::read(certificate).map(|facts| facts.names).unwrap_or_default(),
        }
        .into())
    }
}

macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls12_signature(message, certificate, signature, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

impl ClientCertVerifier for Accepted {
    /// Returns an empty list, so that the server does not advertise its trusted CA names. Otherwise a client whose certificate
    /// matches none of those names might send no certificate at all.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let rights = self.pools.rights(own, rest, now, Usage::Client);
        rights.map(|_| ClientCertVerified::assertion())
    }

    signatures!();
}

impl ServerCertVerifier for Expected {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // A node would send its log to whoever passes for a member here.
        self.pools.check_member(own, rest, now)?;
        self.check_name(own, name).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for AnyMember {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.pools.check_member(own, rest, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}

impl ServerCertVerifier for AnyMember {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.pools.check_member(own, rest, now)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}
