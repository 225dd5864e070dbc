//! Chooses a node's TLS certificate from these sources, in order of precedence:
//!
//! 1. The certificate set on the node.
//! 2. The files `cluster.crt` and `cluster.key` in the node's data directory, as in MicroK8s.
//! 3. The process-wide certificate.

use std::env;
use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::{Detail, Error, Result};
use crate::log;
use crate::node::config::{Config, Pools, switch_of_environment};
use crate::node::directory::files::{self, Entry};
use crate::tls::{self, PoolSource, Rights, Settings, Tls};

/// The shortest interval between two log lines about unreachable members.
const TELL_AGAIN: Duration = Duration::from_secs(10);

const CERTIFICATE: &str = "cluster.crt";
pub(crate) const KEY: &str = "cluster.key";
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

/// A file in the data directory whose presence makes the node require TLS, unless a setting allows plain connections. Some builds
/// of libdqlitepy 0.2 recognize this file, but not the file `TLS_OPTIONAL`.
const TLS_ONLY: Mark = Mark {
    name: "tls-only",
    text: "The node on this directory takes connections with TLS only.\n",
};
const TLS_OPTIONAL: Mark = Mark {
    name: "tls-optional",
    text: "The node on this directory takes connections without TLS only as long as a setting says so.\n",
};

struct Mark {
    name: &'static str,
    text: &'static str,
}

impl Mark {
    fn is_in(&self, dir: &Path) -> bool {
        dir.join(self.name).exists()
    }

    /// Creates the file that `self` describes, and then removes the file of `other`. This order ensures that at least one of the
    /// two files exists after a crash.
    fn replace(&self, other: &Self, dir: &Path) -> io::Result<()> {
        if !self.is_in(dir) {
            fs::write(dir.join(self.name), self.text)?;
            File::open(dir)?.sync_all()?;
        }
        match other.is_in(dir) {
            true => fs::remove_file(dir.join(other.name)),
            false => Ok(()),
        }
    }
}

/// Returns a copy of `config` with the node's effective TLS settings.
pub(crate) fn decide(config: &Config) -> Result<Config> {
    let mut config = config.clone();
    let by_environment = config.accepts_plain.is_none();
    if by_environment {
        config.accepts_plain =
            switch_of_environment("DQLITEPY_TLS_PLAIN")?.or(config.options.requires_tls.then_some(false));
    }
    let (dir, plain, named) = (&config.dir, config.accepts_plain, &config.options.pools);
    config.tls = if let Some(set) = &config.tls {
        Some(set.for_node(pools(dir, named))?)
    } else if let Some(tls) = of_directory(dir, named)? {
        tls.set_accepts_plain(plain.is_none() && is_undecided(dir)?);
        Some(tls)
    } else if let Some(shared) = tls::of_process()? {
        // The clients of this process reach the members that have no TLS yet, as the node does.
        shared.set_accepts_plain(plain == Some(true));
        Some(shared.for_node(pools(dir, named))?)
    } else if config.options.requires_tls {
        return Err(lacks_certificate(&config, plain.filter(|_| !by_environment)));
    } else {
        check_not_demanded(by_environment && plain == Some(false), dir, named)?;
        None
    };
    if let (Some(tls), Some(plain)) = (&config.tls, plain) {
        tls.set_accepts_plain(plain);
    }
    Ok(config)
}

fn lacks_certificate(config: &Config, accepts_plain: Option<bool>) -> Error {
    let others = config.cluster.iter().filter(|other| **other != config.address);
    let members: Vec<_> = [&config.address]
        .into_iter()
        .chain(others)
        .map(ToString::to_string)
        .collect();
    Error::invalid(format!(
        "the node at {} has no certificate, so everyone who reaches it would control the data. What to do: run `dqlitepy certs \
         certs {}` once, and copy the files of each host's folder in certs into its dir, here {}. On a trusted network, {}",
        config.address,
        members.join(" "),
        config.dir.display(),
        Config::way_without_tls(accepts_plain)
    ))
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

/// Fails if a setting demands TLS. Call it for a node without a certificate, which would otherwise silently accept
/// every client.
fn check_not_demanded(refuses_plain: bool, dir: &Path, named: &Pools) -> Result<()> {
    let mut names = POOLS.iter().map(|(_, name, _)| *name);
    let pool = names
        .find(|name| variable(name).is_some())
        .or(named.administrators.as_ref().and(Some("tls_admin_ca")))
        .or(named.readers.as_ref().and(Some("tls_reader_ca")));
    match pool.or(refuses_plain.then_some("DQLITEPY_TLS_PLAIN=0")) {
        Some(setting) => Err(Error::invalid(format!(
            "{setting} is set, but the node has no certificate and would accept everybody: put {CERTIFICATE} and {KEY} \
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

/// Returns true if it is unknown whether this node has required TLS so far. That is the case if the directory has Raft files, but
/// neither the file `TLS_ONLY` nor the file `TLS_OPTIONAL`. The node may then have run without TLS before, so it must still
/// accept plain connections. A warning is logged.
///
/// If the directory has no Raft files and neither of those two files, this writes `TLS_ONLY` and returns false.
fn is_undecided(dir: &Path) -> Result<bool> {
    if TLS_ONLY.is_in(dir) || TLS_OPTIONAL.is_in(dir) {
        return Ok(false);
    }
    if !files::has_raft_state(dir)? {
        // Before the engine writes anything, or a start after a crash would take the directory for one that was served.
        remember(&TLS_ONLY, &TLS_OPTIONAL, dir);
        return Ok(false);
    }
    log::warn(format_args!(
        "{} holds {CERTIFICATE}, so the node uses TLS. It may have served without TLS before, so it accepts connections \
         without it, too. Decide with DQLITEPY_TLS_PLAIN (API: dqlitepy_node_set_tls_plain): 0 refuses them",
        dir.display()
    ));
    Ok(true)
}

/// Writes the lost mark of a running node that requires TLS. Without a mark the next start would accept plain connections.
pub(crate) fn restore_mark(dir: &Path) -> Result<()> {
    if TLS_OPTIONAL.is_in(dir) {
        return Ok(());
    }
    TLS_ONLY
        .replace(&TLS_OPTIONAL, dir)
        .map_err(|error| Error::internal(format!("writing {}: {error}", text(dir, TLS_ONLY.name))))
}

fn remember(mark: &Mark, other: &Mark, dir: &Path) {
    if let Err(error) = mark.replace(other, dir) {
        log::warn(format_args!(
            "writing {}: {error}. Set DQLITEPY_TLS_PLAIN=0, or the next start may accept connections without TLS",
            text(dir, mark.name)
        ));
    }
}

/// Records in the data directory whether the running node requires TLS, and warns if it accepts unauthenticated connections.
/// `config` is the result of `decide`.
pub(crate) fn note(config: &Config, me: &Entry) {
    match config.tls.as_ref().map(|tls| tls.accepts_plain()) {
        Some(false) => remember(&TLS_ONLY, &TLS_OPTIONAL, &config.dir),
        Some(true) if config.accepts_plain.is_some() => remember(&TLS_OPTIONAL, &TLS_ONLY, &config.dir),
        // One start without the certificates must not open the later ones.
        None if TLS_ONLY.is_in(&config.dir) => remember(&TLS_OPTIONAL, &TLS_ONLY, &config.dir),
        _ => {}
    }
    let bound = config.bind.as_ref().unwrap_or(&config.address);
    if config.tls.is_none() && !bound.is_local() {
        log::warn_if(
            !config.options.waives_tls,
            format_args!(
                "node {} at {} does not use TLS: everyone who reaches {bound} can read and change every database and the members \
             (see --tls-secret in docs/operating/security.md)",
                me.id, me.address
            ),
        );
    }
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
