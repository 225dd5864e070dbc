//! Builds the configurations of rustls: HTTPS with the operator's certificate, and mutual TLS between members.
//!
//! `sources` finds certificates, `watched` follows their changes, and crates/trust parses them and tells members from other peers.

mod sources;
mod watched;

use std::path::Path;
use std::sync::{Arc, Mutex};

use dqlitepy_base::failure::Failure;
use dqlitepy_base::lock;
use dqlitepy_trust::{AnyMember, Certificates as Chain, Content, Pools, Rights, mutual_configs, provider};
use rustls::client::Resumption;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};

use sources::NodeSources;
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
    pub(crate) fn new(directory: &Path, public: Option<(&Path, &Path)>) -> Result<Self, Failure> {
        let node = NodeSources::find(directory)?;
        let identity = Watched::new([node.certificate, node.key, node.members], Identity::parse)?;
        let pool = |source| Watched::new([source], |[content]| undamaged(content.pool(true)?, content));
        let pools = [pool(node.administrators)?, pool(node.clients)?, pool(node.readers)?];
        let public = public.map(|(certificate, key)| Watched::new([certificate.into(), key.into()], https));
        Ok(Self {
            // An expired certificate must not cost the cluster a member, but it replaces no other one.
            public: public
                .transpose()?
                .map(|it| it.reloading_with(|files| files[0].check_dates().and_then(|()| https(files)))),
            mutual: Mutex::new(Mutual::new(&identity.get(), &pools, Chain::new()).map_err(Failure::new)?),
            identity,
            pools,
        })
    }

    /// Reads the files again, which may block. Open connections keep their certificates. Returns true if the cluster's have changed.
    pub(crate) fn reload(&self) -> bool {
        if self.public.as_ref().is_some_and(Watched::reload) {
            log::info!("the SQL port uses the changed certificate of --sql-cert");
        }
        let has_changed = self.identity.reload() | self.pools.each_ref().map(Watched::reload).contains(&true);
        if has_changed {
            let others = lock(&self.mutual).others.clone();
            match Mutual::new(&self.identity.get(), &self.pools, others) {
                Ok(mutual) => *lock(&self.mutual) = mutual,
                Err(failure) => log::warn!("{failure}"),
            }
        }
        has_changed
    }

    /// Returns the pools of administrators, clients and readers.
    pub(crate) fn pools(&self) -> [Arc<Chain>; 3] {
        self.pools.each_ref().map(Watched::get)
    }

    pub(crate) fn for_clients(&self) -> Option<Arc<ServerConfig>> {
        self.public.as_ref().map(|it| Arc::clone(&it.get().0))
    }

    pub(crate) fn public_problem(&self) -> Option<String> {
        self.public.as_ref()?.problem()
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
    fn parse([certificate, key, members]: &[Content; 3]) -> Result<Self, String> {
        certificate.check_dates()?;
        undamaged(certificate.certificates("certificate")?, certificate)?;
        Ok(Self {
            pair: Arc::new(certificate.with_key(key)?.0),
            members: undamaged(members.certificates("trusted pool")?, members)?,
        })
    }
}

impl Mutual {
    fn new(identity: &Identity, pools: &[Watched<Chain>], mut others: Chain) -> Result<Self, String> {
        for pool in pools.iter().map(Watched::get) {
            others.retain(|known| !pool.contains(known));
            others.extend(pool.iter().cloned());
        }
        // The node reads the same pools, and warns of their mistakes.
        let lesser = [(Rights::Client, others.clone())];
        let verifier = Arc::new(AnyMember {
            pools: Pools::new(&identity.pair.cert, &identity.members, &lesser, &provider(), |_| {})?,
            provider: provider(),
        });
        let configs = mutual_configs(&identity.pair, &[&TLS13], Arc::<AnyMember>::clone(&verifier), verifier);
        let (mut server, mut client) = configs.map_err(|error| error.to_string())?;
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

/// PEM that has lost a line still decodes. In a pool, such a certificate would silently change the rights of its tokens.
fn undamaged(all: Chain, source: &Content) -> Result<Chain, String> {
    match all.iter().all(|it| x509_parser::parse_x509_certificate(it).is_ok()) {
        true => Ok(all),
        false => Err(format!("a certificate in {source} is damaged; supply the whole file")),
    }
}

fn https([certificate, key]: &[Content; 2]) -> Result<(Arc<ServerConfig>, u64), String> {
    let (pair, facts) = certificate.with_key(key)?;
    undamaged(pair.cert.clone(), certificate)?;
    if let Err(reason) = certificate.check_dates() {
        log::warn!("clients will refuse HTTPS: {reason}");
    }
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((Arc::new(config), facts.not_after.0.max(0).unsigned_abs()))
}
