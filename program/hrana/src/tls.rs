//! Builds the configurations of rustls: HTTPS with the operator's certificate, and mutual TLS between members.
//!
//! `sources` reads certificates, `watched` follows their changes, and crates/trust tells members from other peers.

pub(crate) mod sources;
pub(crate) mod watched;

use std::path::Path;
use std::sync::{Arc, Mutex};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::lock;
use dqlitepy_trust::certificate::Facts;
use dqlitepy_trust::{AnyMember, Pools, Rights};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};

use sources::{Chain, Content, NodeSources};
use watched::Watched;

/// The name in ALPN with which a member asks for mutual TLS at the SQL port.
pub(crate) const MEMBER_PROTOCOL: &[u8] = b"dqlitepy-member/1";

pub(crate) struct Certificates {
    /// With the expiry, in seconds since 1970.
    public: Option<Watched<(Arc<ServerConfig>, u64), 2>>,
    identity: Watched<Identity, 3>,
    /// The pools of administrators, clients and readers.
    pools: [Watched<Chain>; 3],
    mutual: Mutex<Mutual>,
}

/// This member's certificate and key, and the members' pool.
struct Identity {
    pair: Arc<CertifiedKey>,
    members: Chain,
}

struct Mutual {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// All authorities that the other pools have ever held. Below a common root, a removed one would pass for the members'.
    others: Chain,
}

impl Certificates {
    /// `public` has the operator's certificate and key.
    pub(crate) fn new(directory: &Path, public: Option<(&Path, &Path)>) -> Result<Self> {
        let node = NodeSources::find(directory)?;
        let identity = Watched::new([node.certificate, node.key, node.members], Identity::parse)?;
        let pools = [
            Watched::pool(node.administrators)?,
            Watched::pool(node.clients)?,
            Watched::pool(node.readers)?,
        ];
        let public = public.map(|(certificate, key)| Watched::new([certificate.into(), key.into()], https));
        Ok(Self {
            // An expired certificate must not cost the cluster a member, but it replaces no other one.
            public: public
                .transpose()?
                .map(|it| it.reloading_with(|files| check_dates(&files[0]).and_then(|()| https(files)))),
            mutual: Mutex::new(Mutual::new(&identity.get(), &pools, Chain::new())?),
            identity,
            pools,
        })
    }

    /// Reads the files again, which may block. Open connections keep their certificates.
    pub(crate) fn reload(&self) {
        if self.public.as_ref().is_some_and(Watched::reload) {
            log::info!("the SQL port uses the changed certificate of --sql-cert");
        }
        if self.identity.reload() | self.pools.each_ref().map(Watched::reload).contains(&true) {
            let others = lock(&self.mutual).others.clone();
            match Mutual::new(&self.identity.get(), &self.pools, others) {
                Ok(mutual) => *lock(&self.mutual) = mutual,
                Err(failure) => log::warn!("{failure}"),
            }
        }
    }

    pub(crate) fn for_clients(&self) -> Option<Arc<ServerConfig>> {
        self.public.as_ref().map(|it| Arc::clone(&it.get().0))
    }

    pub(crate) fn public_expiry(&self) -> Option<u64> {
        self.public.as_ref().map(|it| it.get().1)
    }

    pub(crate) fn for_members(&self) -> Arc<ServerConfig> {
        Arc::clone(&lock(&self.mutual).server)
    }

    pub(crate) fn to_members(&self) -> Arc<ClientConfig> {
        Arc::clone(&lock(&self.mutual).client)
    }
}

impl Identity {
    fn parse([certificate, key, members]: &[Content; 3]) -> Result<Self> {
        check_dates(certificate)?;
        Ok(Self {
            pair: pair(certificate, key)?,
            members: members.certificates()?,
        })
    }
}

impl Mutual {
    fn new(identity: &Identity, pools: &[Watched<Chain>], mut others: Chain) -> Result<Self> {
        for pool in pools.iter().map(Watched::get) {
            others.retain(|known| !pool.contains(known));
            others.extend(pool.iter().cloned());
        }
        // The node reads the same pools, and warns of their mistakes.
        let lesser = [(Rights::Client, others.clone())];
        let pools = Pools::new(&identity.pair.cert, &identity.members, &lesser, &provider(), |_| {});
        let verifier = Arc::new(AnyMember {
            pools: pools.map_err(Failure::new)?,
            provider: provider(),
        });
        let own = Arc::new(SingleCertAndKey::from(Arc::clone(&identity.pair)));
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(tls_failed)?
            .with_client_cert_verifier(Arc::<AnyMember>::clone(&verifier))
            .with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own));
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(tls_failed)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(own);
        server.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        client.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        // A resumed session would skip the check of a certificate that has expired since.
        (server.send_tls13_tickets, client.resumption) = (0, Resumption::disabled());
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            others,
        })
    }
}

fn https([certificate, key]: &[Content; 2]) -> Result<(Arc<ServerConfig>, u64)> {
    let facts = certificate.certificates()?.first().and_then(|own| Facts::read(own));
    if let Err(failure) = check_dates(certificate) {
        log::warn!("clients will refuse HTTPS: {failure}");
    }
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(tls_failed)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair(certificate, key)?)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((
        Arc::new(config),
        facts.map_or(0, |it| it.not_after.0.max(0).unsigned_abs()),
    ))
}

fn pair(certificate: &Content, key: &Content) -> Result<Arc<CertifiedKey>> {
    let pair = CertifiedKey::from_der(certificate.certificates()?, key.key()?, &provider());
    pair.map(Arc::new).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => key.refusal(&format!(
            "the key does not belong to the first certificate in {}",
            certificate.name
        )),
        rustls::Error::InvalidCertificate(_) => {
            certificate.refusal(&format!("{error}. What to do: use X.509 version 3"))
        }
        _ => key.refusal(
            "only Ed25519, RSA with 2048 to 4096 bits, and P-256 or P-384 with the public key included are supported",
        ),
    })
}

fn check_dates(certificate: &Content) -> Result<()> {
    let is_valid = |own: &[u8]| x509_parser::parse_x509_certificate(own).is_ok_and(|(_, it)| it.validity().is_valid());
    match certificate.certificates()?.first().is_some_and(|own| is_valid(own)) {
        true => Ok(()),
        false => Err(certificate
            .refusal("the certificate has expired, or is not valid yet. What to do: renew it, or set the clock")),
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        // As in the library: rustls would prefer P-384, which costs a round trip and a millisecond more.
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..rustls::crypto::ring::default_provider()
    })
}

fn tls_failed(error: rustls::Error) -> Failure {
    Failure::new(format!("setting up TLS for --sql: {error}"))
}
