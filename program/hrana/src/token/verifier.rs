//! Decides which rights a token gives, by the pool whose authority has signed it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::lock;
use rustls::pki_types::UnixTime;

use super::keys::PublicKey;
use super::{Claims, Rights, check_database};
use crate::tls::Certificates;

/// Enough for the longest name and the signature of the largest RSA key.
const LONGEST_TOKEN: usize = 2048;
const CACHED_TOKENS: usize = 1024;
/// A token counts as in use for so many seconds after a request.
const IN_USE: u64 = 3600;

const UNKNOWN: &str = "the token is damaged, or none of this cluster's present authorities has signed it. What to do: get one with \
                       `dqlitepy token`";
const EXPIRED: &str = "the token has expired. What to do: get a new one with `dqlitepy token`";
const BAD_DATABASE: &str = "the token names a reserved or invalid database. What to do: get one with `dqlitepy token`";

pub(crate) struct Verifier {
    trusted: Mutex<Arc<Trusted>>,
    /// The token in use that expires first: its last use, its expiry and its database.
    soonest: Mutex<(u64, u64, String)>,
}

/// The cache is replaced together with the keys, so no token outlasts its authority.
struct Trusted {
    /// Each key, and whether its tokens are read-only.
    keys: Vec<(PublicKey, bool)>,
    /// The rights and the expiry of verified tokens. A signature costs more time than a short query.
    cache: Mutex<HashMap<String, (Rights, u64)>>,
}

impl Verifier {
    pub(crate) fn new(certificates: &Certificates) -> Result<Self> {
        let trusted = Trusted::new(certificates);
        if trusted.keys.is_empty() {
            return Err(Failure::new(
                "--sql needs an authority of clients or readers for its tokens, and the node has neither pool. What to do: run \
                 `dqlitepy certs DIR --client NAME`, and put clients.crt into the data directory or, with DQLITEPY_TLS_CERT, \
                 into DQLITEPY_TLS_CLIENT_CA",
            ));
        }
        Ok(Self {
            trusted: Mutex::new(trusted),
            soonest: Mutex::default(),
        })
    }

    /// Does no I/O. The reason for a refusal is static, so it cannot quote the token.
    pub(crate) fn rights(&self, token: &str) -> std::result::Result<Rights, &'static str> {
        let trusted = Arc::clone(&lock(&self.trusted));
        let cached = lock(&trusted.cache).get(token).cloned();
        let (rights, expiry) = cached.map_or_else(|| trusted.verify(token), Ok)?;
        let (now, mut soonest) = (UnixTime::now().as_secs(), lock(&self.soonest));
        if expiry <= soonest.1 || now > soonest.0 + IN_USE {
            *soonest = (now, expiry, rights.database.clone());
        }
        (now < expiry).then_some(rights).ok_or(EXPIRED)
    }

    /// Returns the expiry and the database of the token in use that expires first.
    pub(crate) fn soonest(&self) -> Option<(u64, String)> {
        let (used, expiry, database) = lock(&self.soonest).clone();
        (UnixTime::now().as_secs() <= used + IN_USE).then_some((expiry, database))
    }

    pub(crate) fn renew(&self, certificates: &Certificates) {
        *lock(&self.trusted) = Trusted::new(certificates);
    }
}

impl Trusted {
    fn new(certificates: &Certificates) -> Arc<Self> {
        let [_, clients, readers] = certificates.pools();
        // Readers come first, so that an authority in both pools gives the fewer rights.
        let keys = readers
            .iter()
            .chain(&*clients)
            .filter_map(|it| Some((PublicKey::of(it)?, readers.contains(it))));
        Arc::new(Self {
            keys: keys.collect(),
            cache: Mutex::default(),
        })
    }

    fn verify(&self, token: &str) -> std::result::Result<(Rights, u64), &'static str> {
        if token.len() > LONGEST_TOKEN {
            return Err(UNKNOWN);
        }
        let signed = self
            .keys
            .iter()
            .find_map(|(key, is_read_only)| Some((key.claims(token)?, *is_read_only)));
        let (Claims { db: database, exp }, is_read_only) = signed.ok_or(UNKNOWN)?;
        check_database(&database).map_err(|_| BAD_DATABASE)?;
        let (rights, mut cache) = (Rights { database, is_read_only }, lock(&self.cache));
        if cache.len() >= CACHED_TOKENS {
            cache.clear();
        }
        cache.insert(token.to_owned(), (rights.clone(), exp));
        Ok((rights, exp))
    }
}
