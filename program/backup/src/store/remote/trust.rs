//! Connects with TLS to a store whose own certificate may be in the trusted bundle.
//!
//! `openssl req -x509` marks a self-signed certificate as an authority. OpenSSL accepts that from a server and rustls does not,
//! and `ureq` takes no other verifier. So this connector replaces that of `ureq` when the user names a bundle.

use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    StreamOwned,
};
use ureq::ProxyProtocol;
use ureq::tls::Certificate;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

#[derive(Debug)]
struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.listed.iter().any(|listed| listed.as_ref() == own.as_ref()) {
            return self.chains.verify_server_cert(own, rest, name, ocsp, now);
        }
        let (_, parsed) = x509_parser::parse_x509_certificate(own).map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        // As in OpenSSL, the common name counts only if there are no alternative names.
        let mut common_names = parsed.subject().iter_common_name().filter_map(|it| it.as_str().ok());
        let is_common_name = common_names.any(|it| it.eq_ignore_ascii_case(&name.to_str()));
        if !is_common_name || !matches!(parsed.subject_alternative_name(), Ok(None)) {
            verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[derive(Clone, Debug)]
pub(super) struct BundleConnector(Arc<ClientConfig>);

impl BundleConnector {
    /// Returns None if the bundle has no usable certificate.
    pub(super) fn new(bundle: &[Certificate<'_>], provider: &Arc<CryptoProvider>) -> Option<Self> {
        let listed: Vec<CertificateDer<'static>> = bundle.iter().map(|it| it.der().to_vec().into()).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.clone());
        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(provider));
        let verifier = Arc::new(Verifier {
            listed,
            chains: chains.build().ok()?,
        });
        let config = ClientConfig::builder_with_provider(Arc::clone(provider)).with_safe_default_protocol_versions();
        let config = config.ok()?.dangerous().with_custom_certificate_verifier(verifier);
        Some(Self(config.with_no_client_auth().into()))
    }
}

impl<Below: Transport> Connector<Below> for BundleConnector {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails<'_>, below: Option<Below>) -> Result<Option<Self::Out>, ureq::Error> {
        let protocol = details.config.proxy().map(ureq::Proxy::protocol);
        if !matches!(protocol, None | Some(ProxyProtocol::Http | ProxyProtocol::Https)) {
            return Err(ureq::Error::InvalidProxyUrl);
        }
        let mut socket = match below.map(Transport::boxed) {
            Some(below) if details.needs_tls() => TransportAdapter::new(below, Arc::clone(&details.current_time)),
            plain => return Ok(plain),
        };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| ureq::Error::Tls("the host's name is invalid"))?;
        let mut session = ClientConnection::new(Arc::clone(&self.0), name)?;
        socket.set_timeout(details.timeout);
        session.complete_io(&mut socket)?;
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Box::new(Encrypted(StreamOwned::new(session, socket), buffers))))
    }
}

struct Encrypted(StreamOwned<ClientConnection, TransportAdapter>, LazyBuffers);

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.1
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let Self(tls, buffers) = self;
        tls.sock.set_timeout(timeout);
        Ok(tls.write_all(&buffers.output()[..length]).and_then(|()| tls.flush())?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let Self(tls, buffers) = self;
        tls.sock.set_timeout(timeout);
        let received = tls.read(buffers.input_append_buf());
        Ok(received.inspect(|length| buffers.input_appended(*length))? != 0)
    }

    fn is_open(&mut self) -> bool {
        self.0.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encrypted")
    }
}
