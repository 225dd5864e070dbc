//! Holds the current certificates of a node or client, and reloads them when their files change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dqlitepy_trust::Rights;
use dqlitepy_trust::certificate::{Facts, common_name, now};
use parking_lot::{Mutex, RwLock};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConnection};

use super::expiring::{Clients, SOON, WARN_AGAIN};
use super::fault::Reason;
use super::loaded::{Identity, Loaded, internal};
use super::session::Session;
use super::signature;
use super::source::{self, Pem, Stamp};
use super::{PoolSource, Settings};
use crate::error::{Error, Result};
use crate::log;

/// The organizational unit (OU) that marks a certificate as having restricted rights. `dqlitepy certs` writes it into the
/// certificates of administrators and readers.
const RESTRICTED: &[u8] = b"dqlitepy restricted client";

/// The minimum interval between two checks for changed certificate files.
const LOOK: Duration = Duration::from_secs(1);

/// How long the second of two files that are being replaced may take to follow the first.
const SETTLE: Duration = Duration::from_millis(200);

/// The TLS configuration of a node or client: its certificate, its key and the certificates that it trusts.
pub struct Tls {
    sources: Sources,
    current: RwLock<Arc<Loaded>>,
    /// The number of times that the certificates have been reloaded.
    generation: AtomicU64,
    looked: Mutex<Look>,
    warned_at: AtomicI64,
    clients: Mutex<Clients>,
    accepts_plain: AtomicBool,
    handshakes: AtomicU64,
    failures: [AtomicU64; Reason::ALL.len()],
}

#[derive(Clone)]
struct Sources {
    certificate: Pem,
    key: Pem,
    pool: Option<Pem>,
    /// The sets of trusted certificates for peers that are not cluster members, each with the rights that it grants.
    others: Vec<(Rights, Pem)>,
    /// Those of `others` without which a start fails. For a running node, a missing file only trusts nobody.
    required: Vec<Pem>,
}

impl Sources {
    /// Returns the inode, size and change time of each certificate or key file, for detecting changes. The order is
    /// `certificate`, `key`, `pool`, then `others`.
    fn stamps(&self) -> Vec<Option<Stamp>> {
        let own = [Some(&self.certificate), Some(&self.key), self.pool.as_ref()];
        let others = self.others.iter().map(|(_, pem)| Some(pem));
        own.into_iter().chain(others).map(|pem| pem?.stamp()).collect()
    }

    fn identity(&self) -> Result<Arc<Identity>> {
        let read = || Identity::read(&self.certificate, &self.key, self.pool.as_ref());
        read().or_else(|error| match self.key.stamp() {
            // A key and its certificate cannot be replaced in one step.
            Some((_, _, changed, _)) if now().0.abs_diff(changed) <= 1 => {
                std::thread::sleep(SETTLE);
                read()
            }
            _ => Err(error),
        })
    }
}

/// The number of files that make up the node's own credentials: `certificate`, `key` and `pool`. They come first in the result of
/// `Sources::stamps`.
const OWN_STAMPS: usize = 3;

/// The record of the last check for changed certificate files: its time, and each file's inode, size and change time.
struct Look {
    at: Instant,
    stamps: Vec<Option<Stamp>>,
    /// Why the content of those files is not in use.
    refusal: Option<Error>,
}

impl Tls {
    /// Loads the certificates and the key specified in `settings`. Fails if any of them is unusable.
    pub fn new(settings: &Settings) -> Result<Arc<Self>> {
        let clients = settings.clients.iter().map(|pem| (Rights::Client, Pem::new(pem)));
        let sources = Sources {
            certificate: Pem::new(&settings.certificate),
            key: Pem::new(settings.key.expose()),
            pool: settings.pool.as_deref().map(Pem::new),
            required: clients.clone().map(|(_, pem)| pem).collect(),
            others: clients.collect(),
        };
        let stamps = sources.stamps();
        let identity = sources.identity()?;
        let others = sources.others.iter();
        let others = others.map(|(rights, pem)| Ok((*rights, source::pool(pem, false)?)));
        let loaded = Loaded::new(identity, others.collect::<Result<_>>()?)?;
        let tls = Self::with(sources, stamps, loaded, 0);
        tls.warn_of_expiry();
        Ok(tls)
    }

    /// Returns a copy of this configuration that additionally trusts the certificates in `pools`. Each node gets its own copy, so
    /// that its settings do not affect other nodes of the process.
    pub fn for_node(&self, pools: Vec<PoolSource>) -> Result<Arc<Self>> {
        let mut look = self.looked.lock();
        self.read_changed(&mut look);
        let (mut sources, mut stamps, current) = (self.sources.clone(), look.stamps.clone(), self.current());
        let refusal = look.refusal.clone();
        drop(look);
        let mut others = current.others.clone();
        for pool in pools {
            let pem = Pem::new(&pool.pem);
            stamps.push(pem.stamp());
            others.push((pool.rights, source::pool(&pem, pool.is_optional)?));
            sources.required.extend((!pool.is_optional).then(|| pem.clone()));
            sources.others.push((pool.rights, pem));
        }
        let loaded = Loaded::new(Arc::clone(&current.identity), others)?;
        warn_of_overlap(&loaded);
        let warned_at = self.warned_at.load(Ordering::Relaxed);
        let tls = Self::with(sources, stamps, loaded, warned_at);
        tls.looked.lock().refusal = refusal;
        Ok(tls)
    }

    fn with(sources: Sources, stamps: Vec<Option<Stamp>>, loaded: Arc<Loaded>, warned_at: i64) -> Arc<Self> {
        Arc::new(Self {
            sources,
            current: RwLock::new(loaded),
            generation: AtomicU64::new(0),
            looked: Mutex::new(Look {
                at: Instant::now(),
                stamps,
                refusal: None,
            }),
            warned_at: AtomicI64::new(warned_at),
            clients: Mutex::default(),
            accepts_plain: AtomicBool::new(false),
            handshakes: AtomicU64::new(0),
            failures: Default::default(),
        })
    }

    fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read())
    }

    /// Returns true if both present the same certificate and trust the same ones, also after their files have been renewed.
    pub(crate) fn acts_like(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.sources, &other.sources);
        (&ours.certificate, &ours.key, &ours.pool) == (&theirs.certificate, &theirs.key, &theirs.pool)
            && self.current().identity.pair.cert == other.current().identity.pair.cert
    }

    /// Returns a line that proves that the owner of this certificate has made the statement.
    pub(crate) fn sign(&self, statement: &str) -> Option<String> {
        signature::sign(&self.current(), statement)
    }

    pub(crate) fn is_signed_by_member(&self, statement: &str, proof: &str) -> bool {
        signature::signers_rights(&self.current(), statement, proof) == Some(Rights::Member)
    }

    /// Reloads changed files and warns if the certificate expires soon, at most once per second. May block on disk I/O. If a
    /// changed file is unusable, that is logged once and the previous content stays in use.
    pub fn refresh(&self) {
        let Some(mut look) = self.looked.try_lock() else { return };
        if look.at.elapsed() >= LOOK {
            self.read_changed(&mut look);
            self.warn_of_expiry();
            let due = self.clients.lock().take_due(now());
            for (name, expiry) in due {
                log::warn(format_args!(
                    "TLS: the certificate of the client {name} is valid only until {expiry}; renew it with `dqlitepy certs`"
                ));
            }
        }
    }

    /// Reloads changed files at once, and fails if a new process could not use them. May block on disk I/O.
    pub fn check_files(&self) -> Result<()> {
        let mut look = self.looked.lock();
        self.read_changed(&mut look);
        look.refusal.clone().map_or(Ok(()), Err)?;
        check_overlap(&self.current())?;
        let mut missing = self.sources.required.iter().filter(|pem| pem.stamp().is_none());
        missing.try_for_each(|pem| source::pool(pem, false).map(drop))
    }

    /// Reloads the certificate files that have changed.
    ///
    /// The node's own credentials and each set of trusted client certificates are reloaded independently. Removing a CA from one
    /// file therefore takes effect even if another file is invalid. What has failed is retried each time, because a cause
    /// such as a wrong clock or a lack of descriptors passes without a change of the files.
    fn read_changed(&self, look: &mut Look) {
        look.at = Instant::now();
        let stamps = self.sources.stamps();
        let (has_changed, has_failed) = (stamps != look.stamps, look.refusal.take().is_some());
        if !has_changed && !has_failed {
            return;
        }
        let is_renewed = stamps[..OWN_STAMPS] != look.stamps[..OWN_STAMPS];
        look.stamps = stamps;
        let mut replace = |loaded| {
            let Err(error) = self.replace(loaded) else { return true };
            if has_changed {
                log::warn(format_args!(
                    "TLS: the certificates that were read before stay in use, because the changed ones are not usable: {error}"
                ));
            }
            look.refusal.get_or_insert(error);
            false
        };
        if is_renewed || has_failed {
            let (identity, current) = (self.sources.identity(), self.current());
            let is_in_use = !is_renewed
                && identity
                    .as_ref()
                    .is_ok_and(|it| it.has_certificates_of(&current.identity));
            if !is_in_use && replace(identity.and_then(|identity| Loaded::new(identity, current.others.clone()))) {
                log::info(format_args!(
                    "TLS: read the changed certificate {}, valid until {}",
                    self.sources.certificate,
                    self.current().identity.facts.not_after
                ));
                self.warned_at.store(0, Ordering::Relaxed);
            }
        }
        // Reloads the pools from the highest rights down, so that an authority which leaves two pools at once does not seem to
        // gain rights.
        let mut pools = Vec::from_iter(self.sources.others.iter().enumerate());
        pools.sort_by_key(|(_, (rights, _))| std::cmp::Reverse(*rights));
        for (index, (rights, pem)) in pools {
            let current = self.current();
            let read = source::pool(pem, true);
            if read.as_ref().is_ok_and(|read| *read == current.others[index].1) {
                continue;
            }
            let loaded = read.and_then(|read| {
                let mut others = current.others.clone();
                others[index].1 = read;
                Loaded::new(Arc::clone(&current.identity), others)
            });
            if replace(loaded) {
                // Some of them may be locked out now. The others are noted again when they connect.
                if current.others[index]
                    .1
                    .iter()
                    .any(|it| !self.current().others[index].1.contains(it))
                {
                    *self.clients.lock() = Clients::default();
                }
                log::info(format_args!(
                    "TLS: the pool of the {}, {pem}, has changed; certificates in it: {}",
                    rights.owners(),
                    self.current().others[index].1.len()
                ));
            }
        }
    }

    /// Switches to the newly `loaded` certificates. Fails if loading has failed, or if the switch would raise a peer's rights.
    fn replace(&self, loaded: Result<Arc<Loaded>>) -> Result<()> {
        let loaded = loaded.and_then(|loaded| match loaded.pools.promotes(&self.current().pools) {
            Some((old, new)) => Err(Error::invalid(format!(
                "former {0} would become {1}, because the {1}' pool trusts their authority or its root; remove that from \
                 the {1}' pool",
                old.owners(),
                new.owners()
            ))),
            None => Ok(loaded),
        })?;
        warn_of_overlap(&loaded);
        *self.current.write() = loaded;
        self.generation.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Describes where the certificate and the pools come from, so that processes can compare their settings.
    pub fn origins(&self) -> String {
        let Sources {
            certificate,
            pool,
            others,
            ..
        } = &self.sources;
        let own = [certificate, pool.as_ref().unwrap_or(certificate)].map(Pem::origin);
        let others = others
            .iter()
            .map(|(rights, pem)| format!("{} {}", *rights as u8, pem.origin()));
        own.into_iter().chain(others).collect::<Vec<_>>().join("\n")
    }

    /// Returns a counter that increases whenever the certificates are replaced.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns true if the currently trusted certificates still grant the rights that the session's peer got in its handshake.
    pub fn still_grants(&self, session: &mut Session) -> bool {
        session.is_granted_by(&self.current().pools)
    }

    /// Returns true if our own certificate has restricted rights, because it was issued for an administrator or a reader. This
    /// client must then not use the Unix socket, which would bypass TLS and grant it all rights.
    pub(crate) fn is_restricted(&self) -> bool {
        memchr::memmem::find(&self.current().identity.facts.subject, RESTRICTED).is_some()
    }

    #[cfg(test)]
    pub(super) fn look_at_once(&self) {
        self.looked.lock().at = Instant::now() - LOOK;
    }

    fn warn_of_expiry(&self) {
        let (now, not_after) = (now(), self.current().identity.facts.not_after);
        let warned_at = self.warned_at.load(Ordering::Relaxed);
        if not_after.0 - now.0 > SOON || now.0 - warned_at < WARN_AGAIN {
            return;
        }
        self.warned_at.store(now.0, Ordering::Relaxed);
        let verb = if now > not_after { "expired" } else { "expires" };
        log::warn(format_args!(
            "TLS: the certificate {} {verb} on {not_after}; put a new one and its key in the place of the old files, and \
             they are read without a restart",
            self.sources.certificate
        ));
    }

    /// Creates the server-side TLS session for an incoming connection.
    pub fn accept(&self) -> Result<Session> {
        let current = self.current();
        let connection = ServerConnection::new(Arc::clone(&current.server)).map_err(internal)?;
        let (identity, pools) = (Arc::clone(&current.identity), Arc::clone(&current.pools));
        Ok(Session::new(connection.into(), identity, Some(pools)))
    }

    /// Returns the name for which the certificate of `host` has to be valid.
    pub fn server_name(host: &str) -> Result<ServerName<'static>> {
        ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned()).map_err(|_| {
            Error::invalid(format!(
                "{host} is no name that a certificate can be valid for. What to do: use a name whose last part is not a number, \
                 or the IP address"
            ))
        })
    }

    /// Creates the client-side TLS session for a connection to `host`, a DNS name or an IP address.
    pub fn dial(&self, host: &str) -> Result<Session> {
        let current = self.current();
        let name = Self::server_name(host)?;
        let connection = ClientConnection::new(Arc::clone(&current.client), name).map_err(internal)?;
        Ok(Session::new(connection.into(), Arc::clone(&current.identity), None))
    }

    /// Returns true if unencrypted connections are allowed, as needed while a cluster migrates to TLS. They are then accepted,
    /// and are also used to reach nodes without TLS.
    pub fn accepts_plain(&self) -> bool {
        self.accepts_plain.load(Ordering::Relaxed)
    }

    pub fn set_accepts_plain(&self, accepts: bool) {
        self.accepts_plain.store(accepts, Ordering::Relaxed);
    }

    /// Returns the expiry time of our own certificate, in seconds since 1970.
    pub fn not_after(&self) -> i64 {
        self.current().identity.facts.not_after.0
    }

    /// Returns the start and the end of the first certificate to expire in our chain, in seconds since 1970.
    pub fn validity(&self) -> (u64, u64) {
        let (start, end) = self.current().identity.validity;
        [start, end].map(|it| u64::try_from(it.0).unwrap_or_default()).into()
    }

    /// Returns the ids of the secrets behind the certificates, beginning with the one in use.
    pub fn secret_ids(&self) -> Vec<String> {
        self.current().identity.secret_ids.clone()
    }

    /// Describes each pool of clients by short digests of its authorities' keys, which stay the same when an authority's
    /// certificate is renewed.
    pub fn shared_pools(&self) -> [(&'static str, String); 3] {
        /// More digests would not fit into a `Setup`.
        const MOST: usize = 6;
        let mark = |key: &[u8]| {
            format!(
                "{:08x}",
                key.iter().fold(0_u32, |sum, it| sum.wrapping_mul(31) ^ u32::from(*it))
            )
        };
        let current = self.current();
        let pools = [
            ("admins.crt", Rights::Administrator),
            ("clients.crt", Rights::Client),
            ("readers.crt", Rights::Reader),
        ];
        pools.map(|(name, rights)| {
            let pool = current.others.iter().filter(|it| it.0 == rights).flat_map(|it| &it.1);
            let marks = BTreeSet::from_iter(pool.filter_map(|it| Some(mark(&Facts::read(it)?.key))));
            match marks.is_empty() {
                true => (name, "none".to_owned()),
                false => (name, Vec::from_iter(marks.into_iter().take(MOST)).join(",")),
            }
        })
    }

    /// Remembers when the certificate of an admitted client expires.
    pub fn note_client(&self, session: &Session) {
        if let Some(facts) = session.client_certificate() {
            let name = common_name(&facts.subject).or_else(|| facts.names.last().cloned());
            self.clients.lock().note(name.unwrap_or_default(), facts.not_after);
        }
    }

    /// Returns the name of the client whose certificate expires first, and that time in seconds since 1970.
    pub fn first_client_expiry(&self) -> Option<(String, u64)> {
        self.clients.lock().first()
    }

    /// Counts a handshake in the metrics. `failure` is None if it succeeded.
    pub fn count(&self, failure: Option<Reason>) {
        let counter = failure.map_or(&self.handshakes, |reason| &self.failures[reason as usize]);
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of successful handshakes.
    pub fn handshakes(&self) -> u64 {
        self.handshakes.load(Ordering::Relaxed)
    }

    /// Returns the number of handshakes that failed for `reason`.
    pub fn failures(&self, reason: Reason) -> u64 {
        self.failures[reason as usize].load(Ordering::Relaxed)
    }
}

fn check_overlap(loaded: &Loaded) -> Result<()> {
    loaded.pools.overlap().map_or(Ok(()), |(lower, higher)| {
        Err(Error::invalid(format!(
            "an authority is in the pools of both the {0} and the {1}, so the {0} become {1} at a start without their pool; \
             remove it from the {1}' pool",
            lower.owners(),
            higher.owners()
        )))
    })
}

fn warn_of_overlap(loaded: &Loaded) {
    if let Err(error) = check_overlap(loaded) {
        log::warn(format_args!("TLS: {error}"));
    }
    if let Some(rights) = loaded.pools.below_members() {
        log::warn(format_args!(
            "TLS: the members' pool trusts the root of the authority of the {0}, so the {0} have all rights on a node \
             that lacks their pool; remove that root from the members' pool (docs/operating/security.md)",
            rights.owners()
        ));
    }
}
