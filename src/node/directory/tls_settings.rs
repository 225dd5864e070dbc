//! Chooses a node's TLS certificate from these sources, in order of precedence:
//!
//! 1. The certificate set on the node.
//! 2. The files `cluster.crt` and `cluster.key` in the node's data directory, as in MicroK8s.
//! 3. The process-wide certificate.

use std::env;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::{Detail, Error, Result};
use crate::log;
use crate::node::config::{Access, Config, Pools, switch_of_environment};
use crate::node::directory::access;
use crate::node::directory::files::Entry;
use crate::tls::{self, PoolSource, Rights, Settings, Tls};

/// The shortest interval between two log lines about unreachable members.
const TELL_AGAIN: Duration = Duration::from_secs(10);

const CERTIFICATE: &str = "cluster.crt";
pub(crate) const KEY: &str = "cluster.key";
/// A client's certificate and key, which a node with a TLS secret derives for the programs of its host.
const PROGRAM: &str = "program.pem";
/// The node's previous certificate and key. They only sign a recovery, and admit nobody.
const FORMER: &str = "former.pem";
/// The file with the certificates against which the node verifies its clients. Used only if the node's own certificate is in its
/// data directory.
const CLIENTS: &str = "clients.crt";
/// The optional sets of trusted certificates for peers that are not members. Each tuple holds:
///
/// - the rights that the set grants,
/// - the environment variable that names the set,
/// - the file in the data directory that is used if the variable is not set.
const POOLS: [(Rights, &str, &str); 2] = [
    (Rights::Administrator, "DQLITEPY_TLS_ADMIN_CA", "admins.crt"),
    (Rights::Reader, "DQLITEPY_TLS_READER_CA", "readers.crt"),
];

/// Returns a copy of `config` with the node's effective TLS settings. Fails if it needs a certificate and has none.
pub(crate) fn decide(config: &Config) -> Result<Config> {
    let mut config = config.clone();
    let by_key = config.accepts_plain;
    if by_key.is_none() {
        config.accepts_plain = switch_of_environment("DQLITEPY_TLS_PLAIN")?;
    }
    config.options.access = config.options.access.or_environment()?;
    let (dir, plain, named) = (&config.dir, config.accepts_plain, &config.options.pools);
    config.tls = if let Some(set) = &config.tls {
        Some(set.for_node(pools(dir, named))?)
    } else if let Some(tls) = of_directory(dir, named)? {
        Some(tls)
    } else if let Some(shared) = tls::of_process()? {
        // The clients of this process reach the members that have no TLS yet, as the node does.
        shared.set_accepts_plain(plain == Some(true));
        Some(shared.for_node(pools(dir, named))?)
    } else if config.options.access == Access::Tls {
        return Err(access::lacks_certificate(&config, by_key));
    } else {
        check_not_demanded(by_key.is_none() && plain == Some(false), dir, named)?;
        access::check_without_certificate(&config)?;
        None
    };
    if let Some(tls) = &config.tls {
        tls.set_accepts_plain(plain == Some(true));
    }
    Ok(config)
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn text(dir: &Path, name: &str) -> String {
    dir.join(name).to_string_lossy().into_owned()
}

fn pools(dir: &Path, named: &Pools) -> Vec<PoolSource> {
    let source = |(rights, name, file)| {
        let set = match rights {
            Rights::Administrator => &named.administrators,
            _ => &named.readers,
        };
        let named = set.clone().or_else(|| variable(name));
        PoolSource {
            rights,
            is_optional: named.is_none(),
            pem: named.unwrap_or_else(|| text(dir, file)),
        }
    };
    POOLS.map(source).into()
}

/// Fails if a setting demands TLS. Call it for a node without a certificate, which would otherwise ignore the setting.
fn check_not_demanded(refuses_plain: bool, dir: &Path, named: &Pools) -> Result<()> {
    let mut names = POOLS.iter().map(|(_, name, _)| *name);
    let pool = names
        .find(|name| variable(name).is_some())
        .or(named.administrators.as_ref().and(Some("tls_admin_ca")))
        .or(named.readers.as_ref().and(Some("tls_reader_ca")));
    match pool.or(refuses_plain.then_some("DQLITEPY_TLS_PLAIN=0")) {
        Some(setting) => Err(Error::invalid(format!(
            "{setting} is set, but the node has no certificate: put {CERTIFICATE} and {KEY} \
             into {}, or set DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Loads the TLS settings from the certificate files in a data directory. Returns None if it has no certificate and no key.
pub(crate) fn of_directory(dir: &Path, named: &Pools) -> Result<Option<Arc<Tls>>> {
    // A link whose target is missing counts: the node must not start without TLS because a mount has failed.
    if [CERTIFICATE, KEY]
        .iter()
        .all(|name| dir.join(name).symlink_metadata().is_err())
    {
        return Ok(None);
    }
    let mut pools = pools(dir, named);
    pools.push(pool_file(dir, Rights::Client, CLIENTS));
    without_pools(dir)?.for_node(pools).map(Some)
}

/// Returns the directory's files with which an attached process connects. It prefers those with fewer rights.
pub(super) fn files_for_client(dir: &Path) -> Option<Settings> {
    let mut pairs = [(PROGRAM, PROGRAM), (CERTIFICATE, KEY)].into_iter();
    let (certificate, key) = pairs.find(|(name, _)| dir.join(name).symlink_metadata().is_ok())?;
    Some(Settings {
        certificate: text(dir, certificate),
        key: text(dir, key).into(),
        ..Settings::default()
    })
}

pub(super) fn load_for_client(files: &Settings) -> Result<Arc<Tls>> {
    let tls = Tls::new(files)?;
    tls.set_accepts_plain(switch_of_environment("DQLITEPY_TLS_PLAIN")? == Some(true));
    Ok(tls)
}

fn without_pools(dir: &Path) -> Result<Arc<Tls>> {
    Tls::new(&Settings {
        certificate: text(dir, CERTIFICATE),
        key: text(dir, KEY).into(),
        ..Settings::default()
    })
}

fn pool_file(dir: &Path, rights: Rights, file: &str) -> PoolSource {
    PoolSource {
        rights,
        pem: text(dir, file),
        is_optional: true,
    }
}

/// Returns the file for which `of_directory` fails, and the reason.
pub(super) fn unusable_file(dir: &Path) -> Option<(&'static str, Error)> {
    let error = of_directory(dir, &Pools::default()).err()?;
    if error.detail() == Detail::TlsKey {
        return Some((KEY, error));
    }
    let mut files = POOLS
        .into_iter()
        .map(|(rights, _, file)| (rights, file))
        .chain([(Rights::Client, CLIENTS)]);
    let of_pool = without_pools(dir).ok().and_then(|own| {
        files.find_map(|(rights, file)| Some((file, own.for_node(vec![pool_file(dir, rights, file)]).err()?)))
    });
    Some(of_pool.unwrap_or((CERTIFICATE, error)))
}

pub(crate) fn former(dir: &Path) -> Option<Arc<Tls>> {
    let settings = Settings {
        certificate: text(dir, FORMER),
        key: text(dir, FORMER).into(),
        ..Settings::default()
    };
    Tls::new(&settings).ok()
}

/// A rate limiter for warnings about members that are running but unreachable. Holds the time of the last warning.
#[derive(Default)]
pub(crate) struct Unreached(Mutex<Option<Instant>>);

impl Unreached {
    pub(crate) fn tell(&self, me: &Entry, why: &dyn Display) {
        let mut told = self.0.lock();
        if told.is_none_or(|told| told.elapsed() >= TELL_AGAIN) {
            *told = Some(Instant::now());
            log::warn(format_args!("node {} at {}: {why}", me.id, me.address));
        }
    }
}
