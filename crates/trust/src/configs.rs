//! Builds the configurations of rustls.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

pub fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "what it lacks are key exchanges that ring does not have")]
    Arc::new(CryptoProvider {
        // Without P-384: a server of rustls prefers it to the others, and asks for it in a further round trip. ring has no
        // assembly for it, so that each side would compute for a millisecond longer.
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..ring::default_provider()
    })
}

/// Returns both sides of mutual TLS with the certificate `own`.
pub fn mutual_configs(
    own: &Arc<CertifiedKey>,
    versions: &[&'static SupportedProtocolVersion],
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<dyn ServerCertVerifier>,
) -> Result<(ServerConfig, ClientConfig), rustls::Error> {
    let own = Arc::new(SingleCertAndKey::from(Arc::clone(own)));
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own));
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_client_cert_resolver(own);
    Ok((server, client))
}
