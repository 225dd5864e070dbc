//! Builds the rustls server and client configurations from the loaded certificates.

use std::sync::Arc;

use dqlitepy_trust::certificate::{Facts, Moment, secret_id};
use dqlitepy_trust::{Accepted, Certificates, Expected, Pools, Rights, algorithm, mutual_configs, provider};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};

use super::explain;
use super::source::{self, Pem};
use crate::error::{Error, Result};

/// Our own certificate and key, and the certificates trusted for cluster members. All three may share a file, so they are read
/// together.
pub(super) struct Identity {
    pub(super) pair: Arc<CertifiedKey>,
    pub(super) facts: Facts,
    /// The start and the end of the first to expire among our certificate and its intermediate authorities.
    pub(super) validity: (Moment, Moment),
    members: Certificates,
    /// The id of the secret that our certificate comes from, and of another one that is accepted.
    pub(super) secret_ids: Vec<String>,
    /// The phrase "is signed using ..." if our own certificate chain uses an algorithm that peers cannot verify, otherwise None.
    /// It is added to the error message when a peer refuses our connection.
    pub(super) flaw: Option<String>,
}

impl Identity {
    /// Reads our own certificate and key, and the certificates trusted for cluster members (`pool`). If `pool` is None, the
    /// certificates in `certificate` are trusted instead.
    pub(super) fn read(certificate: &Pem, key: &Pem, pool: Option<&Pem>) -> Result<Arc<Self>> {
        let provider = provider();
        let (pair, facts) = source::identity(certificate, key)?;
        let members = source::certificates(pool.unwrap_or(certificate), "trusted pool")?;
        let known: Vec<Facts> = pair
            .cert
            .iter()
            .chain(&members)
            .filter_map(|it| Facts::read(it))
            .collect();
        let flaw = known.iter().take(pair.cert.len()).find_map(|signed| {
            // Nobody verifies the signature of a root.
            if signed.issuer == signed.subject {
                return None;
            }
            let mut issuers = known.iter().filter(|it| it.subject == signed.issuer);
            let key = issuers.find(|it| !algorithm::is_supported_key(&it.key));
            let mut algorithms = provider.signature_verification_algorithms.all.iter();
            let is_known = algorithms.any(|it| *it.signature_alg_id() == *signed.signature);
            (key.is_some() || !is_known)
                .then(|| explain::unsupported(&signed.signature, key.map(|it| algorithm::key_name(&it.key))))
        });
        let own = secret_id(&facts.issuer);
        let mut accepted = members.iter().filter_map(|it| secret_id(&Facts::read(it)?.subject));
        let other = accepted.find(|id| own.as_ref().is_some_and(|own| own != id));
        Ok(Arc::new(Self {
            secret_ids: own.into_iter().chain(other).collect(),
            validity: validity(&facts, &known),
            pair: Arc::new(pair),
            facts,
            members,
            flaw,
        }))
    }

    pub(super) fn has_certificates_of(&self, other: &Self) -> bool {
        self.pair.cert == other.pair.cert && self.members == other.members
    }
}

fn validity(own: &Facts, known: &[Facts]) -> (Moment, Moment) {
    // Nobody verifies the dates of a root.
    let intermediates = || known.iter().filter(|it| it.subject != it.issuer);
    let chain = std::iter::successors(Some(own), |signed| {
        let issuers = intermediates().filter(|it| it.subject == signed.issuer);
        issuers.max_by_key(|it| it.not_after)
    });
    let first = chain.take(known.len()).min_by_key(|it| it.not_after).unwrap_or(own);
    (first.not_before, first.not_after)
}

/// The loaded certificates, and the rustls configurations that new connections use.
pub(super) struct Loaded {
    pub(super) identity: Arc<Identity>,
    /// The sets of certificates trusted for peers that are not cluster members, each with the rights that it grants. The order
    /// matches `Sources::others`.
    pub(super) others: Vec<(Rights, Certificates)>,
    pub(super) pools: Arc<Pools>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
}

impl Loaded {
    pub(super) fn new(identity: Arc<Identity>, others: Vec<(Rights, Certificates)>) -> Result<Arc<Self>> {
        let provider = provider();
        let warn = |mistake: &str| crate::log::warn(format_args!("TLS: {mistake}"));
        let pools = Pools::new(&identity.pair.cert, &identity.members, &others, &provider, warn);
        let pools = Arc::new(pools.map_err(Error::invalid)?);
        let accepted = Accepted {
            pools: Arc::clone(&pools),
            provider: Arc::clone(&provider),
        };
        let own_name = identity.facts.first_dns_name();
        let expected = Expected {
            pools: Arc::clone(&pools),
            own_name: own_name.and_then(|name| ServerName::try_from(name.to_owned()).ok()),
            provider: Arc::clone(&provider),
        };
        let configs = mutual_configs(
            &identity.pair,
            rustls::DEFAULT_VERSIONS,
            Arc::new(accepted),
            Arc::new(expected),
        );
        let (mut server, mut client) = configs.map_err(internal)?;
        server.send_tls13_tickets = 1;
        client.resumption = Resumption::in_memory_sessions(64);

        Ok(Arc::new(Self {
            identity,
            others,
            pools,
            server: Arc::new(server),
            client: Arc::new(client),
        }))
    }
}

pub(super) fn internal(error: rustls::Error) -> Error {
    Error::internal(format!("TLS: {error}"))
}
